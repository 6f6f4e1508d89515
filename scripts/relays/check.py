"""Runs the mirror against relays of other makers on loopback, and compares what it reports with what they hold.

Start it by run.sh, which installs three of the relays. The exit code is 1 if a verdict is wrong.
"""

import argparse
import shutil
import signal
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path

from others import Core, NostrRelay, Sdk
from relay import Relay
from sandbox import Sandbox, interrupted
from scenarios import SCENARIOS, Row, Scenario, restore_many

# Scenarios mostly wait, but relays that start at the same time compete for the CPU.
SIDE_BY_SIDE = 12


@dataclass
class Job:
    scenario: Scenario
    make: type[Relay]
    rows: list[Row] = field(default_factory=list)

    def is_quick(self) -> bool:
        return issubclass(self.make, (Core, Sdk, NostrRelay)) and self.scenario is not restore_many

    def run(self, programs: Path, directory: Path) -> None:
        name = self.scenario.__name__
        start = time.monotonic()
        with ExitStack() as cleanup:
            sandbox = Sandbox(programs, directory / f"{self.make.name.replace('/', '-')}-{name}", cleanup)
            try:
                relay = self.make(sandbox).start()
                start = time.monotonic()
                for row in self.scenario(relay):
                    self.add(row, time.monotonic() - start)
                    start = time.monotonic()
            except (OSError, RuntimeError) as error:
                self.add(Row(name, 0, 0, "the scenario broke off", [str(error)]), time.monotonic() - start)

    def add(self, row: Row, seconds: float) -> None:
        self.rows.append(row)
        line = f"{'WRONG' if row.faults else 'ok':6}{self.make.name:27}{row.step:31}{row.held:4} of {row.total:<5}"
        # One write, so that the lines of threads do not mix.
        print(f"{line}{seconds:4.0f} s  {'; '.join([row.said, *row.faults])}\n", end="", flush=True)


def print_table(jobs: list[Job]) -> None:
    """In Markdown, with a line for each step and a column for each relay."""
    names = list(dict.fromkeys(job.make.name for job in jobs))
    cells: dict[str, dict[str, str]] = {}
    for job in jobs:
        for row in job.rows:
            verdict = "WRONG" if row.faults else "ok"
            cells.setdefault(row.step, {})[job.make.name] = f"{verdict} {row.held}/{row.total}"
    lines = [["step", *names], ["---"] * (1 + len(names))]
    lines += [[step, *(by_name.get(name, "-") for name in names)] for step, by_name in cells.items()]
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    print()
    for line in lines:
        print("|", " | ".join(map(str.ljust, line, widths)), "|")


def parse_arguments() -> tuple[Path, list[Job]]:
    jobs = [Job(scenario, make) for scenario, makes in SCENARIOS.items() for make in makes]
    relays = {job.make.name for job in jobs}
    scenarios = {job.scenario.__name__ for job in jobs}
    epilog = f"Relays: {', '.join(sorted(relays))}. Scenarios: {', '.join(sorted(scenarios))}."
    parser = argparse.ArgumentParser(prog="run.sh", description=__doc__, epilog=epilog)
    parser.add_argument("programs", type=Path, help="the directory with zeolite-relay and zeolite-mirror")
    parser.add_argument("names", nargs="*", help="only these relays and scenarios")
    parser.add_argument("--quick", action="store_true", help="as in CI: the three relays, and no wait for a rate limit")
    arguments = parser.parse_intermixed_args()
    for program in ["zeolite-relay", "zeolite-mirror"]:
        if not (arguments.programs / program).is_file():
            parser.error(f"{arguments.programs} has no {program}; `cargo build` puts it into target/debug")
    names = set(arguments.names)
    if unknown := names - relays - scenarios:
        parser.error(f"there is no relay or scenario {', '.join(unknown)}; --help lists them")

    jobs = [job for job in jobs if job.make.name in (names & relays or relays)]
    jobs = [job for job in jobs if job.scenario.__name__ in (names & scenarios or scenarios)]
    jobs = [job for job in jobs if job.is_quick() or not arguments.quick]
    absent = {job.make.name: why for job in jobs if (why := job.make.why_absent())}
    for name, why in absent.items():
        if name in names:
            parser.error(f"{name} is not there: {why}")
        print(f"SKIPPED: {name}: {why}")
    jobs = [job for job in jobs if job.make.name not in absent]
    if not jobs:
        parser.error("none of these scenarios runs with one of these relays")
    return arguments.programs.resolve(), jobs


def main() -> None:
    programs, jobs = parse_arguments()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    signal.signal(signal.SIGHUP, signal.default_int_handler)
    directory = Path(tempfile.mkdtemp(prefix="relays-"))
    # At nostr-relay, each first run waits 30 s for an answer to NEG-OPEN.
    longest_first = sorted(jobs, key=lambda job: (job.scenario is not restore_many, job.make is not NostrRelay))
    print(f"{'':6}{'relay':27}{'step':31}{'arrived':13}{'time':>6}  zeolite says", flush=True)
    with ThreadPoolExecutor(SIDE_BY_SIDE) as pool:
        try:
            list(pool.map(lambda job: job.run(programs, directory), longest_first))
        except KeyboardInterrupt:
            sys.exit(f"interrupted; the logs are in {directory}")
        finally:
            interrupted.set()

    print_table(jobs)
    rows = [row for job in jobs for row in job.rows]
    wrong = sum(bool(row.faults) for row in rows)
    print(f"\n{wrong} of {len(rows)} verdicts are wrong", flush=True)
    if wrong:
        sys.exit(f"the logs are in {directory}")
    shutil.rmtree(directory)


if __name__ == "__main__":
    main()
