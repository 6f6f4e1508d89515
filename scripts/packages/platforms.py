"""Reads from a program on which systems it runs, in the terms of pip and npm."""

import os
import re
import struct
import subprocess
from dataclasses import dataclass
from pathlib import Path

# The processor in the header of a program, and its names for pip and for npm.
ELF_MACHINES = {62: ("x86_64", "x64"), 183: ("aarch64", "arm64")}
MACH_O_MACHINES = {0x0100_0007: ("x86_64", "x64"), 0x0100_000C: ("arm64", "arm64")}

# A manylinux wheel may expect these libraries on the system (PEP 599).
SYSTEM_LIBRARIES = re.compile(r"(lib(c|m|dl|rt|util|pthread|gcc_s)|ld-linux-.*)\.so\.\d")

# pip knows no older tag for both processors.
GLIBC_MIN = (2, 17)

# The first glibc that has the version GLIBC_ABI_DT_RELR.
GLIBC_WITH_RELR = (2, 36)

LC_VERSION_MIN_MACOSX = 0x24
LC_BUILD_VERSION = 0x32


class PackagingError(Exception):
    """Its text gives the cause and the next step."""


@dataclass(frozen=True)
class Platform:
    wheel_tag: str
    # The fields os, cpu and libc of package.json.
    npm_fields: dict[str, list[str]]

    @property
    def npm_suffix(self) -> str:
        """The end of its npm package's name, from `process.platform` and `process.arch`."""
        return "-".join(self.npm_fields["os"] + self.npm_fields["cpu"])

    @property
    def rust_target(self) -> str:
        machine = "x86_64" if self.npm_fields["cpu"] == ["x64"] else "aarch64"
        is_linux = self.npm_fields["os"] == ["linux"]
        return f"{machine}-unknown-linux-gnu" if is_linux else f"{machine}-apple-darwin"


def run_tool(*command: str | Path) -> str:
    """Run a tool of binutils, and return its output."""
    environment = {**os.environ, "LC_ALL": "C"}
    try:
        done = subprocess.run(command, env=environment, capture_output=True, text=True, check=True)
    except FileNotFoundError as error:
        raise PackagingError(f"{command[0]} is missing: install binutils") from error
    except subprocess.CalledProcessError as error:
        raise PackagingError(f"{command[0]} failed: {error.stderr.strip()}") from error
    return done.stdout


def platform_of(program: Path) -> Platform:
    content = program.read_bytes()
    if content.startswith(b"\x7fELF\x02\x01"):
        return linux(content, run_tool("readelf", "--wide", "--dynamic", "--version-info", program))
    if content.startswith(b"\xcf\xfa\xed\xfe"):
        return macos(content)
    raise PackagingError(f"{program} is no 64-bit program for Linux or macOS; build it with cargo")


def processor(machines: dict[int, tuple[str, str]], number: int) -> tuple[str, str]:
    if number not in machines:
        raise PackagingError("the program's processor is unknown; build for x86-64 or 64-bit Arm")
    return machines[number]


def linux(header: bytes, readelf: str) -> Platform:
    """`readelf` is what that tool prints of the dynamic section and the versions."""
    machine, cpu = processor(ELF_MACHINES, struct.unpack_from("<H", header, 18)[0])
    libraries = re.findall(r"\(NEEDED\).*\[(.+)\]", readelf)
    if "libc.so.6" not in libraries:
        raise PackagingError("the program does not use glibc; build it for a *-linux-gnu target")
    for library in libraries:
        if not SYSTEM_LIBRARIES.fullmatch(library):
            raise PackagingError(f"the program needs {library}, which users may lack; link it in")
    # The program also starts without the versions that are flagged as weak.
    needed = re.findall(r"Name: GLIBC_(\d+)\.(\d+)\S* +Flags: none", readelf)
    versions = [GLIBC_MIN, *((int(major), int(minor)) for major, minor in needed)]
    if "GLIBC_ABI_DT_RELR" in readelf:
        versions.append(GLIBC_WITH_RELR)
    major, minor = max(versions)
    fields = {"os": ["linux"], "cpu": [cpu], "libc": ["glibc"]}
    return Platform(f"manylinux_{major}_{minor}_{machine}", fields)


def macos(content: bytes) -> Platform:
    machine, cpu = processor(MACH_O_MACHINES, struct.unpack_from("<I", content, 4)[0])
    major, minor = oldest_macos(content)
    # From macOS 11 on, pip accepts only tags of whole versions.
    if major >= 11 and minor > 0:
        major += 1
        minor = 0
    return Platform(f"macosx_{major}_{minor}_{machine}", {"os": ["darwin"], "cpu": [cpu]})


def oldest_macos(content: bytes) -> tuple[int, int]:
    """Search the load commands, which follow the 32 bytes of the header."""
    offset = 32
    for _ in range(struct.unpack_from("<I", content, 16)[0]):
        command, size, first, second = struct.unpack_from("<4I", content, offset)
        if command in (LC_VERSION_MIN_MACOSX, LC_BUILD_VERSION):
            version = first if command == LC_VERSION_MIN_MACOSX else second
            return version >> 16, version >> 8 & 0xFF
        offset += size
    raise PackagingError("the program names no version of macOS; set MACOSX_DEPLOYMENT_TARGET")
