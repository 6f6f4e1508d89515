"""Causes outages beside a real Prometheus, and checks that the right alerts fire and no others.

All scenarios run at once, each on its own relay. The rules are the packaged ones with shorter times.
"""

import argparse
import json
import re
import shutil
import signal
import sys
import tempfile
import threading
import time
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

from processes import Relay, Server
from scenarios import SCENARIOS, Steps

MONITORING = Path(__file__).resolve().parents[1] / "deploy/monitoring"

# A minute of the rules takes three seconds, and no rule waits for more than FOR_S_MAX.
SECONDS = {"m": 3, "h": 3 * 60, "d": 3 * 60 * 24}
FOR_S_MAX = 30
# Long enough for any wrong alert to fire.
WATCH_S = FOR_S_MAX + 10
OUTAGE_S_MAX = 150


def shorten(rules: str) -> str:
    rules = re.sub(r"\b(\d+)([mhd])\b", lambda found: f"{int(found[1]) * SECONDS[found[2]]}s", rules)
    return re.sub(r"for: (\d+)s", lambda found: f"for: {min(int(found[1]), FOR_S_MAX)}s", rules)


class Prometheus(Server):
    def start(self, rules: str, relays: dict[str, Relay]) -> None:
        targets = [
            {"targets": [f"127.0.0.1:{relay.monitor_port}"], "labels": {"instance": name}}
            for name, relay in relays.items()
        ]
        config = {
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": ["alerts.yml"],
            "scrape_configs": [{"job_name": "zeolite", "static_configs": targets}],
        }
        (self.directory / "alerts.yml").write_text(shorten(rules))
        (self.directory / "prometheus.yml").write_text(json.dumps(config))
        listen = f"--web.listen-address=127.0.0.1:{self.monitor_port}"
        self.launch("prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=data", listen)

    def query(self, expression: str) -> list[dict[str, Any]]:
        answer = json.loads(self.get("/api/v1/query?" + urlencode({"query": expression})))
        if answer["status"] != "success":
            raise RuntimeError(f"{expression}: {answer['error']}")
        return list(answer["data"]["result"])

    def fired(self, name: str) -> set[str]:
        """All alerts that have fired for a scenario so far."""
        series = self.query(f'count_over_time(ALERTS{{alertstate="firing",instance="{name}"}}[1h])')
        return {one["metric"]["alertname"] for one in series}

    def health_tile(self, name: str) -> list[str]:
        """The values of the dashboard's first panel. Fails if the query of any panel does."""
        dashboard = (MONITORING / "dashboard.json").read_text()
        dashboard = dashboard.replace("$instance", name).replace("$__rate_interval", "10s")
        targets = [target for panel in json.loads(dashboard)["panels"] for target in panel.get("targets", [])]
        results = [self.query(target["expr"]) for target in targets]
        return [one["value"][1] for one in results[0]]


def report(name: str, relay: Relay, prometheus: Prometheus) -> bool:
    """Prints the result of a scenario, and returns whether it is right."""
    scenario = SCENARIOS[name]
    fired = prometheus.fired(name)
    faults = [f"{alert} is missing" for alert in scenario.alerts - fired]
    faults += [f"{alert} is wrong" for alert in fired - scenario.alerts]
    if scenario.health and scenario.health not in (health := relay.get("/health")):
        faults.append(f"/health says {health!r}")
    expected_tile = {None: "-1", "ok": "1", "live": "1"}.get(scenario.health, "0")
    if (tile := prometheus.health_tile(name)) != [expected_tile]:
        faults.append(f"the dashboard shows the health {tile}")
    print(f"{'FAILED' if faults else 'ok':7}{name:31}{', '.join(faults or sorted(fired)) or 'no alert'}")
    return not faults


def play(steps: Steps, stop: threading.Event) -> None:
    for _ in steps:
        if stop.wait(1):
            return


def let_play(playing: list[Future[None]], seconds: int) -> None:
    """Raises the error of a scenario that has failed."""
    time.sleep(seconds)
    for scenario in playing:
        if scenario.done():
            scenario.result()


def check(rules: str, relays: dict[str, Relay], prometheus: Prometheus) -> bool:
    scripts = [SCENARIOS[name].script(relay) for name, relay in relays.items()]
    for steps in scripts:
        next(steps)
    prometheus.start(rules, relays)
    print(f"watching {len(relays)} healthy relays", flush=True)
    time.sleep(WATCH_S)
    if early := {name: fired for name in relays if (fired := prometheus.fired(name))}:
        print(f"FAILED: alerts before any outage: {early}")
        return False

    print("causing the outages", flush=True)
    stop = threading.Event()
    with ThreadPoolExecutor(len(scripts)) as pool:
        try:
            playing = [pool.submit(play, steps, stop) for steps in scripts]
            deadline = time.monotonic() + OUTAGE_S_MAX
            for name in relays:
                while SCENARIOS[name].alerts - prometheus.fired(name) and time.monotonic() < deadline:
                    let_play(playing, 1)
            let_play(playing, WATCH_S)
            results = [report(name, relay, prometheus) for name, relay in relays.items()]
        finally:
            stop.set()
    return all(results)


def kill_with_peers(relay: Relay) -> None:
    for server in [relay, *relay.peers]:
        server.kill()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path, help="the directory with zeolite-relay and zeolite-mirror")
    parser.add_argument("scenarios", nargs="*", help=f"by default all: {', '.join(SCENARIOS)}")
    arguments = parser.parse_args()
    if unknown := set(arguments.scenarios) - set(SCENARIOS):
        parser.error(f"there is no scenario {', '.join(unknown)}; --help lists them")
    if not shutil.which("prometheus"):
        sys.exit("prometheus is not on PATH; on Debian, run: apt install prometheus")
    rules = (MONITORING / "alerts.yml").read_text()
    caused = {alert for scenario in SCENARIOS.values() for alert in scenario.alerts}
    if untested := set(re.findall(r"alert: (\w+)", rules)) - caused:
        sys.exit(f"no scenario causes {', '.join(untested)}; add one to scenarios.py")

    signal.signal(signal.SIGTERM, signal.default_int_handler)
    directory = Path(tempfile.mkdtemp(prefix="outages-"))
    names = arguments.scenarios or SCENARIOS
    relays = {name: Relay(arguments.programs.resolve(), directory / name) for name in names}
    prometheus = Prometheus(directory / "prometheus")
    with ExitStack() as cleanup:
        cleanup.callback(prometheus.kill)
        for relay in relays.values():
            cleanup.callback(kill_with_peers, relay)
        if not check(rules, relays, prometheus):
            sys.exit(f"the logs are in {directory}")
    shutil.rmtree(directory)


if __name__ == "__main__":
    main()
