"""What an installation does not show: tags, records and metadata. check.sh runs it."""

import base64
import csv
import hashlib
import json
import struct
import tarfile
import time
import zipfile
from dataclasses import replace

import build
import notices
import platforms
import pytest

X86_64_HEADER = bytes(18) + struct.pack("<H", 62)
LINUX = platforms.Platform("manylinux_2_34_x86_64", {"os": ["linux"], "cpu": ["x64"]})
BUILD = build.Build(LINUX, {"zeolite-relay": b"x", "zeolite-mirror": b"y"}, "notices")


def needs(library):
    return f" 0x1 (NEEDED)  Shared library: [{library}]\n"


@pytest.mark.parametrize(
    ("versions", "tag"),
    [
        ("Name: GLIBC_2.9  Flags: none\nName: GLIBC_2.34  Flags: none", "2_34"),
        ("Name: GLIBC_2.28  Flags: none\nName: GLIBC_2.39  Flags: WEAK", "2_28"),
        ("Name: GLIBC_2.34  Flags: none\nName: GLIBC_ABI_DT_RELR  Flags: none", "2_36"),
        ("Name: GLIBC_2.2.5  Flags: none", "2_17"),
    ],
)
def test_linux_tag_names_the_newest_glibc_that_is_needed(versions, tag):
    platform = platforms.linux(X86_64_HEADER, needs("libc.so.6") + versions)
    assert platform.wheel_tag == f"manylinux_{tag}_x86_64"
    assert platform.npm_fields == {"os": ["linux"], "cpu": ["x64"], "libc": ["glibc"]}


@pytest.mark.parametrize("readelf", ["", needs("libc.so.6") + needs("libzstd.so.1")])
def test_program_that_is_not_manylinux_is_refused(readelf):
    with pytest.raises(platforms.PackagingError):
        platforms.linux(X86_64_HEADER, readelf)


@pytest.mark.parametrize(
    ("cpu", "command", "tag"),
    [
        (0x0100_000C, (0x32, 16, 1, 0x0B_0000), "11_0_arm64"),
        (0x0100_000C, (0x32, 16, 1, 0x0D_0300), "14_0_arm64"),
        (0x0100_0007, (0x24, 16, 0x0A_0C00, 0), "10_12_x86_64"),
    ],
)
def test_macos_tag_names_a_system_that_runs_the_program(cpu, command, tag):
    header = struct.pack("<8I", 0xFEED_FACF, cpu, 0, 2, 2, 32, 0, 0)
    commands = struct.pack("<8I", 0x19, 16, 0, 0, *command)
    assert platforms.macos(header + commands).wheel_tag == f"macosx_{tag}"


def test_versions_are_spelled_for_python():
    versions = ["1.2.3", "1.2.3-rc.1", "1.2.3-beta.2"]
    assert [build.python_version(it) for it in versions] == ["1.2.3", "1.2.3rc1", "1.2.3b2"]


def test_record_lists_every_file_with_its_hash(tmp_path):
    with zipfile.ZipFile(build.write_wheel(build.read_project(), BUILD, tmp_path)) as wheel:
        *names, record = wheel.namelist()
        *rows, own_row = csv.reader(wheel.read(record).decode().splitlines())
        assert own_row == [record, "", ""]
        assert [name for name, _, _ in rows] == names
        for name, digest, size in rows:
            content = wheel.read(name)
            recorded = base64.urlsafe_b64decode(digest.removeprefix("sha256=") + "=")
            assert (recorded, int(size)) == (hashlib.sha256(content).digest(), len(content))


@pytest.mark.parametrize("repository", ["", "https://git.example/relay"])
def test_repository_is_named_only_if_it_is_set(tmp_path, repository):
    project = replace(build.read_project(), repository=repository)
    with zipfile.ZipFile(build.write_wheel(project, BUILD, tmp_path)) as wheel:
        metadata = next(wheel.read(it) for it in wheel.namelist() if it.endswith("METADATA"))
    with tarfile.open(build.write_npm_platform(project, BUILD, tmp_path)) as package:
        manifest = json.load(package.extractfile("package/package.json"))
    assert (b"Project-URL" in metadata) == bool(repository)
    assert manifest.get("repository") == (repository or None)


@pytest.mark.parametrize("write", [build.write_wheel, build.write_npm_platform])
def test_another_time_and_place_give_the_same_bytes(tmp_path, monkeypatch, write):
    first = write(build.read_project(), BUILD, tmp_path)
    (tmp_path / "other").mkdir()
    monkeypatch.setattr(time, "time", lambda: 2_000_000_000.0)
    second = write(build.read_project(), BUILD, tmp_path / "other")
    assert first.read_bytes() == second.read_bytes()


def test_missing_program_is_explained(tmp_path):
    with pytest.raises(platforms.PackagingError, match="cargo build"):
        build.build(tmp_path, tmp_path)


def test_launcher_depends_on_the_platforms_that_were_built(tmp_path):
    project = build.read_project()
    mac = platforms.Platform("macosx_11_0_arm64", {"os": ["darwin"], "cpu": ["arm64"]})
    for platform in [LINUX, mac]:
        build.write_npm_platform(project, replace(BUILD, platform=platform), tmp_path)
        launcher = build.write_npm_launcher(project, tmp_path)
    with tarfile.open(launcher) as package:
        manifest = json.load(package.extractfile("package/package.json"))
    names = ["zeolite-relay-darwin-arm64", "zeolite-relay-linux-x64"]
    assert manifest["optionalDependencies"] == dict.fromkeys(names, project.version)


def crate(folder, licence):
    manifest = str(folder / "Cargo.toml")
    return {"name": "a", "license": licence, "authors": ["Ada <a@b>"], "manifest_path": manifest}


def test_crate_without_a_file_gets_the_text_of_its_licence_beside_bundled_ones(tmp_path):
    (tmp_path / "vendor").mkdir()
    (tmp_path / "vendor/LICENSE").write_text("bundled")
    bundled, own = notices.licence_texts(crate(tmp_path, "MIT"))
    assert bundled == "bundled"
    assert own.startswith("Copyright (c) Ada\n\nPermission is hereby")
    with pytest.raises(platforms.PackagingError, match="no text"):
        notices.licence_texts(crate(tmp_path, "Zlib"))
