"""The relays of other makers. Each has its default limits, and a subclass changes one setting."""

import json
import os
import shutil
import signal
import socket
import sys
from pathlib import Path

from client import Client
from relay import Relay
from sandbox import Process, Sandbox, wait_until

SCRIPTS = Path(__file__).resolve().parent
# Filled by run.sh.
INSTALLED = SCRIPTS.parents[1] / "target/relays"
PYTHON_ENV = {"PYTHONPATH": str(INSTALLED / "python")}


def find_program(name: str) -> str | None:
    """A variable such as STRFRY_BIN wins over PATH, also if it is wrong: then the relay fails to start."""
    path = os.environ.get(f"{name.upper()}_BIN") or shutil.which(name)
    return path and os.path.abspath(path)


class Strfry(Relay):
    name = "strfry"
    too_old = "created_at too early"
    settings = ""

    @classmethod
    def why_absent(cls) -> str | None:
        return None if find_program("strfry") else "put strfry on PATH, or set STRFRY_BIN"

    def spawn(self) -> Process:
        (self.sandbox.directory / "strfry-db").mkdir(exist_ok=True)
        # Without `nofiles = 0` it does not start where it may open fewer than 524,288 files.
        config = f'relay {{\nbind = "127.0.0.1"\nport = {self.port}\nnofiles = 0\n{self.settings}\n}}\n'
        (self.sandbox.directory / "strfry.conf").write_text(config)
        return self.sandbox.spawn([str(find_program("strfry")), "--config=strfry.conf", "relay"])


class StrfryHidingMessages(Strfry):
    name = "strfry+restrictedReadKinds"
    settings = 'auth {\nrestrictedReadKinds = "4, 1059"\n}'

    @classmethod
    def why_absent(cls) -> str | None:
        program = Path(find_program("strfry") or "")
        if program.is_file() and b"restrictedReadKinds" not in program.read_bytes():
            return "this strfry lacks the setting; use a build of its development branch"
        return super().why_absent()

    def show_private_kinds(self) -> None:
        self.stop()
        self.settings = 'auth {\nrestrictedReadKinds = ""\n}'
        self.start()


class StrfrySomeKinds(Strfry):
    name = "strfry+allowedKinds"
    settings = 'filterValidation {\nenabled = true\nallowedKinds = "0,1,3,5,7,10002"\n}'


class Nosfry(Relay):
    name = "nosfry"
    too_old = "too far in the past"

    @classmethod
    def why_absent(cls) -> str | None:
        return None if find_program("nosfry") else "put nosfry on PATH, or set NOSFRY_BIN"

    def spawn(self) -> Process:
        config = f"db.path = 'nosfry-db'\n[[relay.listen]]\naddress = '127.0.0.1:{self.port}'\n"
        (self.sandbox.directory / "nosfry.toml").write_text(config)
        return self.sandbox.spawn([str(find_program("nosfry")), "relay"])


class Core(Relay):
    name = "@nostr-relay/core"
    arguments: tuple[str, ...] = ()

    def spawn(self) -> Process:
        return self.sandbox.spawn(["node", INSTALLED / "serve-core.mjs", self.port, *self.arguments])


class CoreWithLogins(Core):
    """Refuses filters that name kind 4."""

    name = "@nostr-relay/core+hostname"
    arguments = ("127.0.0.1",)


class Sdk(Relay):
    name = "nostr-sdk"
    arguments: tuple[str, ...] = ()

    def spawn(self) -> Process:
        return self.sandbox.spawn([sys.executable, SCRIPTS / "serve_sdk.py", self.port, *self.arguments], PYTHON_ENV)


class SdkAuthDm(Sdk):
    """Refuses filters that can match gift wraps."""

    name = "nostr-sdk+auth_dm"
    arguments = ("--auth-dm",)


class SdkPaid(Sdk):
    name = "nostr-sdk+paid"
    arguments = ("--paid",)


class NostrRelay(Relay):
    name = "nostr-relay"
    too_old = "is too old"

    def spawn(self) -> Process:
        shipped = (INSTALLED / "python/nostr_relay/config.yaml").read_text()
        (self.sandbox.directory / "config.yaml").write_text(shipped.replace("6969", str(self.port)))
        program = INSTALLED / "python/bin/nostr-relay"
        return self.sandbox.spawn([sys.executable, program, "-c", "config.yaml", "serve", "--use-uvicorn"], PYTHON_ENV)


class Nostream(Relay):
    """With a PostgreSQL and a Redis of its own, which outlive its restarts."""

    name = "nostream"

    @classmethod
    def why_absent(cls) -> str | None:
        if os.environ.get("NOSTREAM_DIR"):
            return None
        return "set NOSTREAM_DIR to a built checkout, and put initdb, postgres and redis-server on PATH"

    def __init__(self, sandbox: Sandbox) -> None:
        super().__init__(sandbox)
        self.checkout = Path(os.environ["NOSTREAM_DIR"]).resolve()
        self.env = {
            "RELAY_PORT": str(self.port),
            "NOSTR_CONFIG_DIR": str(sandbox.directory),
            "NODE_ENV": "production",
            "WORKER_COUNT": "1",
            "SECRET": "only for this check",
            "REDIS_URI": f"redis://127.0.0.1:{start_redis(sandbox)}",
            "DB_HOST": "127.0.0.1",
            "DB_PORT": str(start_postgres(sandbox)),
            "DB_USER": "postgres",
            "DB_NAME": "postgres",
        }
        # The check's own client gives this address. It must not use up the mirror's rate limits.
        exempt = ["192.0.2.1"]
        settings = {
            "network": {"remoteIpHeader": "x-forwarded-for"},
            "limits": {
                "connection": {"ipWhitelist": exempt},
                "message": {"ipWhitelist": exempt},
                "event": {"whitelists": {"ipAddresses": exempt}},
            },
        }
        (sandbox.directory / "settings.yaml").write_text(json.dumps(settings))
        (sandbox.directory / "resources").symlink_to(self.checkout / "resources")
        knex = self.checkout / "node_modules/.bin/knex"
        sandbox.spawn([knex, "--cwd", self.checkout, "migrate:latest"], self.env).await_success()

    def spawn(self) -> Process:
        program = self.checkout / "dist/src/index.js"
        return self.sandbox.spawn(["node", "--import", SCRIPTS / "loopback.mjs", program], self.env)

    def connect(self) -> Client:
        client = super().connect()
        # It drops the messages that come before it has sent its challenge.
        client.receive("AUTH")
        return client


def start_redis(sandbox: Sandbox) -> int:
    port = sandbox.reserve_port()
    redis = sandbox.spawn(["redis-server", "--bind", "127.0.0.1", "--port", port, "--save", ""])
    redis.await_ready(lambda: socket.create_connection(("127.0.0.1", port)).close())
    return port


def start_postgres(sandbox: Sandbox) -> int:
    port = sandbox.reserve_port()
    data = sandbox.directory / "postgres"
    data.mkdir()
    # It refuses to run as root.
    user = "nobody" if os.geteuid() == 0 else None
    if user:
        shutil.chown(data, user)
        sandbox.directory.parent.chmod(0o711)
    flags = ["--no-sync", "--auth=trust", "--username=postgres", "--encoding=UTF8"]
    sandbox.spawn(["initdb", *flags, data], user=user).await_success()
    postgres = sandbox.spawn(["postgres", "-D", data, "-h", "127.0.0.1", "-p", port, "-k", "", "-F"], user=user)
    # A kill would leave its shared memory behind.
    sandbox.cleanup.callback(postgres.stop, signal.SIGQUIT)
    if not wait_until(lambda: "ready to accept connections" in postgres.log.read_text()):
        raise RuntimeError(f"PostgreSQL does not start; see {postgres.log}")
    return port
