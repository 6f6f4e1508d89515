#!/usr/bin/env python3
"""Pack the built programs into a Python wheel and npm packages, and print their paths.

npm gets one package for the platform of the programs, and one that depends on those of all
platforms in the folder of --out. So build all platforms into one folder.

It needs Python 3.11, Cargo and binutils. For programs of another processor, name its strip in the
variable STRIP. The same programs and sources give the same bytes.
"""

import argparse
import base64
import gzip
import hashlib
import io
import json
import os
import re
import stat
import sys
import tarfile
import tempfile
import tomllib
import zipfile
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from notices import FILE_NAME as NOTICES_FILE
from notices import notices
from platforms import PackagingError, Platform, platform_of, run_tool

NAME = "zeolite-relay"
PROGRAMS = (NAME, "zeolite-mirror")
MODULE = "zeolite_relay"
HERE = Path(__file__).resolve().parent
ROOT = HERE.parent.parent

# All files have the earliest date that a zip archive can hold, here in both forms.
ZIP_DATE = (1980, 1, 1, 0, 0, 0)
TAR_DATE = 315_532_800

# A higher level takes several times as long for one percent.
COMPRESSION_LEVEL = 6


@dataclass(frozen=True)
class Project:
    version: str
    description: str
    license: str
    # It is empty while the project has no public repository.
    repository: str


@dataclass(frozen=True)
class File:
    path: str
    content: bytes
    mode: int = 0o644


@dataclass(frozen=True)
class Build:
    platform: Platform
    # The content of each program, by its name.
    programs: dict[str, bytes]
    notices: str


def read_project() -> Project:
    workspace = tomllib.loads((ROOT / "Cargo.toml").read_text("utf-8"))["workspace"]["package"]
    relay = tomllib.loads((ROOT / "crates/relay/Cargo.toml").read_text("utf-8"))["package"]
    return Project(
        version=workspace["version"],
        description=relay["description"],
        license=workspace["license"],
        repository=workspace.get("repository", ""),
    )


def licences(folder: str) -> list[File]:
    paths = sorted(ROOT.glob("LICENSE-*"))
    return [File(f"{folder}/{path.name}", path.read_bytes()) for path in paths]


def third_party_notices(folder: str, build: Build) -> File:
    return File(f"{folder}/{NOTICES_FILE}", build.notices.encode())


def program_files(folder: str, build: Build) -> list[File]:
    return [File(f"{folder}/{name}", content, 0o755) for name, content in build.programs.items()]


def stripped(program: Path) -> bytes:
    """Return the program without debug information. Symbols stay, for readable backtraces."""
    with tempfile.TemporaryDirectory() as folder:
        copy = Path(folder, NAME)
        run_tool(os.environ.get("STRIP", "strip"), "-S", "-o", copy, program)
        return copy.read_bytes()


def python_version(version: str) -> str:
    """Spell a version of Cargo as PEP 440 does: 1.0.0-rc.1 is 1.0.0rc1."""
    match = re.fullmatch(r"(\d+\.\d+\.\d+)(?:-(alpha|beta|rc)\.?(\d+))?", version)
    if match is None:
        raise PackagingError(f"a wheel cannot have the version {version}; use 1.2.3 or 1.2.3-rc.1")
    release, stage, number = match.groups("")
    return release + {"alpha": "a", "beta": "b"}.get(stage, stage) + number


def text_file(path: str, lines: list[str]) -> File:
    return File(path, "".join(f"{line}\n" for line in lines).encode())


def record_line(file: File) -> str:
    digest = base64.urlsafe_b64encode(hashlib.sha256(file.content).digest()).rstrip(b"=")
    return f"{file.path},sha256={digest.decode()},{len(file.content)}"


def write_wheel(project: Project, build: Build, out: Path) -> Path:
    version = python_version(project.version)
    stem = f"{MODULE}-{version}"
    tag = f"py3-none-{build.platform.wheel_tag}"
    info = f"{stem}.dist-info"
    texts = [*licences(f"{info}/licenses"), third_party_notices(f"{info}/licenses", build)]
    metadata = [
        "Metadata-Version: 2.4",
        f"Name: {NAME}",
        f"Version: {version}",
        f"Summary: {project.description}",
        f"License-Expression: {project.license}",
        *(f"License-File: {Path(text.path).name}" for text in texts),
        "Requires-Python: >=3.9",
    ]
    if project.repository:
        metadata.append(f"Project-URL: Repository, {project.repository}")
    wheel = ["Wheel-Version: 1.0", f"Generator: {NAME}", "Root-Is-Purelib: false", f"Tag: {tag}"]
    files = [
        File(f"{MODULE}/__init__.py", (HERE / "python" / MODULE / "__init__.py").read_bytes()),
        File(f"{MODULE}/py.typed", b""),
        # pip puts the programs themselves on PATH, so no wrapper stands between them and a signal.
        *program_files(f"{stem}.data/scripts", build),
        *texts,
        text_file(f"{info}/METADATA", metadata),
        text_file(f"{info}/WHEEL", wheel),
    ]
    record = f"{info}/RECORD"
    files.append(text_file(record, [*map(record_line, files), f"{record},,"]))

    path = out / f"{stem}-{tag}.whl"
    with zipfile.ZipFile(path, "w") as archive:
        for file in files:
            entry = zipfile.ZipInfo(file.path, ZIP_DATE)
            entry.external_attr = (stat.S_IFREG | file.mode) << 16
            archive.writestr(entry, file.content, zipfile.ZIP_DEFLATED, COMPRESSION_LEVEL)
    return path


def write_npm_platform(project: Project, build: Build, out: Path) -> Path:
    fields = {"name": f"{NAME}-{build.platform.npm_suffix}", **build.platform.npm_fields}
    files = [*program_files("package/bin", build), third_party_notices("package", build)]
    return write_npm_package(project, fields, files, out)


def write_npm_launcher(project: Project, out: Path) -> Path:
    """Name only the platforms that were built: anybody could publish under the other names."""
    ending = f"-{project.version}.tgz"
    built = sorted(path.name.removesuffix(ending) for path in out.glob(f"{NAME}-*{ending}"))
    fields = {
        "name": NAME,
        "bin": {name: f"bin/{name}" for name in PROGRAMS},
        "main": "index.cjs",
        "types": "types.d.ts",
        "optionalDependencies": dict.fromkeys(built, project.version),
    }
    launcher = (HERE / "npm/launch.sh").read_text("utf-8")
    files = [
        File("package/index.cjs", (HERE / "npm/index.cjs").read_bytes()),
        File("package/types.d.ts", (HERE / "npm/types.d.ts").read_bytes()),
        *(File(f"package/bin/{name}", launcher.encode(), 0o755) for name in PROGRAMS),
    ]
    return write_npm_package(project, fields, files, out)


def write_npm_package(
    project: Project, fields: Mapping[str, object], content: list[File], out: Path
) -> Path:
    manifest = {
        **fields,
        "version": project.version,
        "description": project.description,
        "license": project.license,
    }
    if project.repository:
        manifest["repository"] = project.repository
    files = [
        text_file("package/package.json", [json.dumps(manifest, indent=2)]),
        *content,
        *licences("package"),
    ]

    path = out / f"{fields['name']}-{project.version}.tgz"
    with (
        gzip.GzipFile(path, "wb", COMPRESSION_LEVEL, mtime=0) as compressed,
        tarfile.TarFile(fileobj=compressed, mode="w") as archive,
    ):
        for file in files:
            entry = tarfile.TarInfo(file.path)
            entry.size = len(file.content)
            entry.mode = file.mode
            entry.mtime = TAR_DATE
            archive.addfile(entry, io.BytesIO(file.content))
    return path


def build(programs: Path, out: Path) -> list[Path]:
    paths = [programs / name for name in PROGRAMS]
    for path in paths:
        if not path.is_file():
            advice = "run `cargo build --release`, or name its folder"
            raise PackagingError(f"{path} is missing: {advice}")
    project = read_project()
    # The programs may need different versions of the system. Its numbers have equal lengths.
    platform = max(map(platform_of, paths), key=lambda platform: platform.wheel_tag)
    contents = {path.name: stripped(path) for path in paths}
    built = Build(platform, contents, notices(platform.rust_target))
    out.mkdir(parents=True, exist_ok=True)
    return [
        write_wheel(project, built, out),
        write_npm_platform(project, built, out),
        write_npm_launcher(project, out),
    ]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "programs",
        nargs="?",
        type=Path,
        default=ROOT / "target/release",
        help="the folder of the built programs (default: target/release)",
    )
    parser.add_argument(
        "--out",
        type=Path,
        default=ROOT / "target/dist",
        help="the folder for the packages (default: target/dist)",
    )
    arguments = parser.parse_args()
    try:
        for path in build(arguments.programs, arguments.out):
            print(path)
    except (PackagingError, OSError) as error:
        sys.exit(f"build.py: {error}")


if __name__ == "__main__":
    main()
