"""Finds the program zeolite-relay of this package, and runs it for tests."""

from __future__ import annotations

import contextlib
import importlib.metadata
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

__all__ = ["program", "temporary_relay"]

_NAME = "zeolite-relay"


def program() -> Path:
    """Return the path of the program, whether or not it is on PATH."""
    files = importlib.metadata.files(_NAME) or []
    recorded = [Path(file.locate()) for file in files if file.name == _NAME]
    # `pip install --target` puts it here, and records another place.
    beside = Path(__file__).parent.parent / "bin" / _NAME
    for path in [beside, *recorded]:
        if path.is_file():
            return path.resolve()
    raise FileNotFoundError(f"the program {_NAME} is missing; install its wheel again")


@contextlib.contextmanager
def temporary_relay(*arguments: str | os.PathLike[str]) -> Iterator[str]:
    """Run `zeolite-relay --temporary` with these arguments, and give its URL.

    The relay logs to standard error. RuntimeError is raised if it does not start.
    """
    command = [program(), "--temporary", *arguments]
    with subprocess.Popen(
        command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True
    ) as relay:
        try:
            assert relay.stdout is not None
            url = relay.stdout.readline().strip()
            if not url:
                raise RuntimeError(
                    f"{_NAME} did not start (exit code {relay.wait()}); its standard error says why"
                )
            yield url
        finally:
            relay.terminate()
