"""Relays, mirrors and Prometheus as processes that listen on loopback."""

import os
import signal
import socket
import subprocess
import time
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

from client import PATIENCE_S, Client, Event, authors

# Below the ports that the system hands out, so that one stays free while its process is down.
PORTS = iter(range(30_000, 32_768))


def free_port() -> int:
    for port in PORTS:
        try:
            with socket.create_server(("127.0.0.1", port)):
                return port
        except OSError:
            continue
    raise RuntimeError("no port is free")


class Server:
    """A program that answers HTTP at `monitor_port`."""

    def __init__(self, directory: Path) -> None:
        directory.mkdir()
        self.directory = directory
        self.monitor_port = free_port()
        self.process: subprocess.Popen[bytes] | None = None

    def launch(self, *command: str | Path) -> None:
        log = self.directory / "log"
        with log.open("ab") as output:
            # SIGXFSZ stays ignored as in Python, so that a write beyond the limit on file sizes only fails.
            self.process = subprocess.Popen(
                command,
                cwd=self.directory,
                env={"PATH": os.environ["PATH"]},
                stdout=output,
                stderr=output,
                restore_signals=False,
            )
        deadline = time.monotonic() + PATIENCE_S
        while self.process.poll() is None and time.monotonic() < deadline:
            try:
                self.get("/metrics")
                return
            except OSError:
                time.sleep(0.1)
        raise RuntimeError(f"{command[0]} does not start:\n{log.read_text()}")

    def kill(self, by: signal.Signals = signal.SIGKILL) -> None:
        if self.process:
            self.process.send_signal(by)
            self.process.wait()

    def get(self, path: str) -> str:
        with closing(HTTPConnection("127.0.0.1", self.monitor_port, timeout=PATIENCE_S)) as connection:
            connection.request("GET", path)
            return connection.getresponse().read().decode()


class Relay(Server):
    def __init__(self, programs: Path, directory: Path) -> None:
        super().__init__(directory)
        self.programs = programs
        self.program = programs / "zeolite-relay"
        self.port = free_port()
        self.url = f"ws://127.0.0.1:{self.port}"
        self.authors = authors()
        self.peers: list[Relay] = []

    def add_peer(self) -> "Relay":
        """Another relay, which Prometheus does not watch."""
        self.peers.append(Relay(self.programs, self.directory / f"peer-{len(self.peers)}"))
        return self.peers[-1]

    def configure(self, *settings: str) -> None:
        common = [
            "db = 'db'",
            f"listen = '127.0.0.1:{self.port}'",
            f"metrics.listen = '127.0.0.1:{self.monitor_port}'",
            f"relay.urls = ['{self.url}']",
            "clients.trusted_proxies = ['127.0.0.1']",
            "server.ping_s = 3600",
            "search.enabled = false",
            # Dozens of relays share the disk, which must not make the healthy ones slow.
            "store.durability = 'fast'",
        ]
        (self.directory / "relay.toml").write_text("\n".join([*common, *settings]))

    def start(self, *settings: str) -> "Relay":
        self.configure(*settings)
        self.launch(self.program, "--config", "relay.toml")
        return self

    def reload(self, *settings: str) -> None:
        self.configure(*settings)
        self.run("reload")

    def run(self, *arguments: str) -> None:
        command = [str(self.program), "--config", "relay.toml", *arguments]
        ran = subprocess.run(command, cwd=self.directory, env={}, capture_output=True, text=True, check=False)
        if ran.returncode != 0:
            raise RuntimeError(ran.stderr)

    def metric(self, name: str) -> float:
        return float(self.get("/metrics").split(f"\n{name} ")[1].split()[0])

    def publish(self, event: Event) -> bool:
        with closing(Client(self.port)) as client:
            client.send("EVENT", event)
            return bool(client.receive("OK")[2])

    def publish_note(self, size: int = 10) -> bool:
        """With a new key, on a new connection."""
        return self.publish(next(self.authors).sign("." * size))

    def query(self) -> None:
        with closing(Client(self.port)) as client:
            client.send("REQ", "notes", {"limit": 50})
            client.receive("EOSE")
