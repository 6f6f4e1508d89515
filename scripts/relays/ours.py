"""zeolite's two programs, and what they report."""

import json
import signal
import subprocess
from dataclasses import dataclass
from typing import Any

from client import Event
from relay import Relay
from sandbox import Process, Sandbox, wait_until

# Only a failing check waits this long. A scenario with a rate limit gives its own time.
RUN_S_MAX = 240

Report = dict[str, Any]


def run_command(sandbox: Sandbox, *arguments: str, stdin: str = "", codes: tuple[int, ...] = (0,)) -> str:
    """Returns the output of a command of zeolite-relay."""
    command = [str(sandbox.programs / "zeolite-relay"), *arguments]
    ran = subprocess.run(
        command, cwd=sandbox.directory, env={}, input=stdin, capture_output=True, text=True, check=False
    )
    if ran.returncode not in codes:
        raise RuntimeError(f"zeolite-relay {arguments[0]}: {ran.stderr}")
    return ran.stdout


class Zeolite(Relay):
    """`mirror` has the members of its [[mirror]] table, if it has one."""

    name = "zeolite"

    def __init__(self, sandbox: Sandbox, **mirror: object) -> None:
        super().__init__(sandbox)
        self.config = f"zeolite-{self.port}.toml"
        lines = [f"db = 'zeolite-{self.port}'", f"listen = '127.0.0.1:{self.port}'", "search.enabled = false"]
        if mirror:
            lines += ["[[mirror]]", *(f"{key} = {json.dumps(value)}" for key, value in mirror.items())]
        (sandbox.directory / self.config).write_text("\n".join(lines))

    def spawn(self) -> Process:
        return self.sandbox.spawn([self.sandbox.programs / "zeolite-relay", "--config", self.config])

    def stop(self) -> None:
        """Lets the mirror save what it has learned."""
        self.process.stop(signal.SIGTERM)

    def mirror_status(self) -> Report:
        # 3 stands for a relay that is not healthy.
        text = run_command(self.sandbox, "status", "--config", self.config, "--json", codes=(0, 3))
        mirrors = (json.loads(text).get("relay") or {}).get("mirrors")
        return dict(mirrors[0]) if mirrors else {}

    def state_of(self, upstream: Relay) -> str:
        return str(part_of(self.mirror_status(), upstream).get("state", "unknown"))


def part_of(report: Report, relay: Relay) -> Report:
    """What a summary or a status says about one relay."""
    return next((part for part in report.get("upstreams", []) if part["url"].rstrip("/") == relay.url), {})


@dataclass
class Run:
    """A run of zeolite-mirror. `code` is None if it did not end, and `summary` is empty without --json."""

    code: int | None
    output: str
    summary: Report

    def causes(self) -> list[str]:
        return sorted({finding["cause"] for finding in self.summary.get("findings", [])})

    def describe(self) -> str:
        return "no end" if self.code is None else " ".join([f"exit {self.code}", *self.causes()])


class Store:
    """The directory into which zeolite-mirror copies."""

    def __init__(self, sandbox: Sandbox) -> None:
        self.sandbox = sandbox

    def add(self, events: list[Event]) -> None:
        run_command(self.sandbox, "import", "--db", "copy", "-", stdin="\n".join(map(json.dumps, events)))

    def count_held(self, events: list[Event]) -> int:
        held = {json.loads(line)["id"] for line in run_command(self.sandbox, "export", "--db", "copy").splitlines()}
        return sum(event["id"] in held for event in events)

    def mirror(self, upstream: Relay, *flags: str, as_json: bool = True, seconds_max: int = RUN_S_MAX) -> Run:
        program = str(self.sandbox.programs / "zeolite-mirror")
        command = [program, "--from", upstream.url, "--db", "copy", "--once", *flags]
        process = self.sandbox.spawn([*command, "--json"] if as_json else command)
        wait_until(process.has_ended, seconds_max)
        code = process.child.poll()
        process.stop()
        output = process.log.read_text()
        reports = [json.loads(line) for line in output.splitlines() if line.startswith("{")]
        return Run(code, output, next((report for report in reports if report["type"] == "summary"), {}))
