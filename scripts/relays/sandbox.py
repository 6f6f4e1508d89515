"""The directory, the ports and the processes of one scenario."""

import os
import signal
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path

# Only a failing check waits this long.
WAIT_S_MAX = 120

Command = Sequence[str | int | Path]
interrupted = threading.Event()


def wait_until(condition: Callable[[], bool], seconds_max: float = WAIT_S_MAX) -> bool:
    """Polls less often the longer it takes, and returns whether the condition came true."""
    start = time.monotonic()
    while not condition():
        waited_s = time.monotonic() - start
        if waited_s > seconds_max:
            return False
        if interrupted.wait(min(0.05 + waited_s / 10, 2)):
            raise KeyboardInterrupt
    return True


class Process:
    """A program and its children. `log` gets all of their output."""

    def __init__(self, command: Command, log: Path, env: Mapping[str, str], user: str | None) -> None:
        self.log = log
        with log.open("wb") as output:
            self.child = subprocess.Popen(
                [str(word) for word in command],
                cwd=log.parent,
                env={"PATH": os.environ["PATH"], **env},
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                process_group=0,
                user=user,
            )

    def has_ended(self) -> bool:
        return self.child.poll() is not None

    def stop(self, by: signal.Signals = signal.SIGKILL) -> None:
        if not self.has_ended():
            os.killpg(self.child.pid, by)
            self.child.wait()

    def await_success(self) -> None:
        if not wait_until(self.has_ended) or self.child.returncode != 0:
            raise RuntimeError(f"a command fails; see {self.log}")

    def await_ready(self, probe: Callable[[], object]) -> None:
        """Waits until `probe` raises no OSError."""

        def is_ready() -> bool:
            with suppress(OSError):
                probe()
                return True
            return False

        if not wait_until(lambda: self.has_ended() or is_ready()) or self.has_ended():
            raise RuntimeError(f"a server does not start; see {self.log}")


class Sandbox:
    """`programs` is the directory with zeolite's programs. Closing `cleanup` ends all processes."""

    def __init__(self, programs: Path, directory: Path, cleanup: ExitStack) -> None:
        directory.mkdir()
        self.programs = programs
        self.directory = directory
        self.cleanup = cleanup
        self.started = 0

    def reserve_port(self) -> int:
        """Linux lets a server listen beside this socket, and hands the port to nobody else while the server is down."""
        holder = self.cleanup.enter_context(socket.socket())
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind(("127.0.0.1", 0))
        return int(holder.getsockname()[1])

    def spawn(self, command: Command, env: Mapping[str, str] | None = None, user: str | None = None) -> Process:
        self.started += 1
        log = self.directory / f"{self.started}-{Path(str(command[0])).name}.log"
        process = Process(command, log, env or {}, user)
        self.cleanup.callback(process.stop)
        return process
