#!/usr/bin/env python3
"""Print the licences of all third-party code in the programs. Every package ships this text.

It reads them from the sources that Cargo has downloaded, and needs Python 3.11.
"""

import argparse
import json
import re
import subprocess
import sys
from collections import defaultdict
from pathlib import Path
from typing import Any

from platforms import PackagingError

ROOT = Path(__file__).resolve().parent.parent.parent
FILE_NAME = "THIRD-PARTY-NOTICES.txt"

LICENCE_FILE = re.compile(r"licen[sc]e|copying|copyright|notice|unlicense", re.IGNORECASE)

# Folders whose code is in no program, and the GPL that zstd offers beside its BSD licence.
UNUSED_PATH = re.compile(r"^(benches|examples|tests)/|^zstd/COPYING$")

INTRODUCTION = """\
Third-party notices

zeolite-relay and zeolite-mirror contain the code that is listed here, and the standard library of
Rust, which is licensed under MIT or Apache-2.0. Where code offers a choice of licences, all of
their texts are given.
"""

Package = dict[str, Any]


def cargo(*arguments: str) -> str:
    command = ["cargo", *arguments, "--locked"]
    try:
        return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True).stdout
    except FileNotFoundError as error:
        raise PackagingError("cargo is missing; it finds the licences of the crates") from error
    except subprocess.CalledProcessError as error:
        raise PackagingError(f"cargo {arguments[0]} failed: {error.stderr.strip()}") from error


def linked_packages(target: str) -> list[Package]:
    selection = ["--package", "zeolite-cli", "--edges", "normal,no-proc-macro", "--target", target]
    tree = cargo("tree", *selection, "--prefix", "none", "--format", "{p}")
    linked = {tuple(line.split()[:2]) for line in tree.splitlines()}
    metadata = json.loads(cargo("metadata", "--format-version", "1", "--filter-platform", target))
    packages: list[Package] = metadata["packages"]
    return [
        package
        for package in sorted(packages, key=lambda package: (package["name"], package["version"]))
        if package["source"] and (package["name"], f"v{package['version']}") in linked
    ]


def standard_text(package: Package) -> str:
    """Return the text of the licence that a crate names, and has no file for."""
    licence = package["license"] or ""
    if "AND" not in licence and "Apache-2.0" in licence:
        return (ROOT / "LICENSE-APACHE").read_text("utf-8")
    if licence == "MIT":
        ours = (ROOT / "LICENSE-MIT").read_text("utf-8")
        authors = [re.sub(r" *<.*>", "", author) for author in package["authors"]]
        holders = ", ".join(authors) or f"the authors of {package['name']}"
        return f"Copyright (c) {holders}\n\n{ours[ours.index('Permission is hereby') :]}"
    raise PackagingError(f"{package['name']} has no text of its licence; add one to notices.py")


def licence_texts(package: Package) -> list[str]:
    """Return the crate's own texts, and those of the code that it bundles, such as LMDB."""
    folder = Path(package["manifest_path"]).parent
    files = [
        path
        for path in sorted(folder.rglob("*"))
        if LICENCE_FILE.match(path.name)
        and path.is_file()
        and not UNUSED_PATH.search(path.relative_to(folder).as_posix())
    ]
    texts = [path.read_text("utf-8", errors="replace") for path in files]
    if not any(path.parent == folder for path in files):
        texts.append(standard_text(package))
    return texts


def page_library() -> str:
    """Return the licences at the top of the page's bundled JavaScript."""
    bundles = sorted((ROOT / "crates/relay/templates/vendor").glob("*.min.js"))
    codes = [bundle.read_text("utf-8") for bundle in bundles]
    return "\n\n".join(code[code.index("== ") : code.index("\n*/")] for code in codes)


def notices(target: str) -> str:
    """Give each text once, after the names of all crates that have it."""
    users: dict[str, list[str]] = defaultdict(list)
    for package in linked_packages(target):
        for text in licence_texts(package):
            users[text.strip()].append(f"{package['name']} {package['version']}")
    users[page_library().strip()].append("the JavaScript of the relay's page")
    rule = "=" * 100
    parts = ["\n".join([rule, *names, rule, "", text, ""]) for text, names in users.items()]
    return "\n".join([INTRODUCTION, *parts])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("target", help="the target of the programs, as x86_64-unknown-linux-gnu")
    try:
        sys.stdout.buffer.write(notices(parser.parse_args().target).encode())
    except (PackagingError, OSError) as error:
        sys.exit(f"notices.py: {error}")


if __name__ == "__main__":
    main()
