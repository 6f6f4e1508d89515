"""The outages, each with the alerts that it must cause, and states that must cause none.

A scenario is a generator. Up to its first `yield` it sets up a healthy relay. It is resumed for the outage,
and then about once a second. Its relay runs on after it has ended.
"""

import mmap
import resource
import secrets
import signal
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass

from client import Client, frame
from processes import Relay, free_port

Steps = Iterator[None]
Script = Callable[[Relay], Steps]


@dataclass
class Scenario:
    script: Script
    alerts: set[str]
    # A part of what /health must say in the end.
    health: str | None


SCENARIOS: dict[str, Scenario] = {}

SMALL_STORE = "store.map_bytes = '6 MiB'\nstore.head_bytes_max = '1 MiB'"
LARGE_NOTE = 50_000

# It accepts every event, after it has run the commands in the file `fault`.
POLICY = r"""
while read -r line; do
  . ./fault
  id=${line#*\"id\":\"}
  printf '{"id":"%.64s","action":"accept"}\n' "$id"
done
"""


def fires(*alerts: str, health: str | None = "ok") -> Callable[[Script], Script]:
    def register(script: Script) -> Script:
        SCENARIOS[script.__name__] = Scenario(script, {f"Zeolite{alert}" for alert in alerts}, health)
        return script

    return register


def keep_publishing(relay: Relay, notes_per_step: int = 1) -> Steps:
    while True:
        for _ in range(notes_per_step):
            relay.publish_note()
        yield


def fill(relay: Relay) -> None:
    while relay.publish_note(LARGE_NOTE):
        pass


def break_policy(relay: Relay, fault: str, *settings: str) -> Steps:
    (relay.directory / "policy.sh").write_text(POLICY)
    (relay.directory / "fault").touch()
    relay.start("policy.plugin = 'sh policy.sh'", *settings)
    assert relay.publish_note()
    yield
    (relay.directory / "fault").write_text(fault)
    yield from keep_publishing(relay)


def mirror_of(upstream: Relay) -> str:
    return f"[[mirror]]\nurl = '{upstream.url}'"


def cluster_of(*nodes: Relay) -> str:
    key = nodes[0].directory / "cluster.key"
    key.touch(mode=0o600)
    key.write_text(secrets.token_hex(32))
    return f"[cluster]\nnodes = {[node.url for node in nodes]}\nkey_file = '{key}'"


@fires()
def healthy(relay: Relay) -> Steps:
    relay.start()
    while True:
        yield
        assert relay.publish_note()
        relay.query()


@fires()
def healthy_after_reloads(relay: Relay) -> Steps:
    """The first one removes a mirror."""
    relay.start(mirror_of(relay.add_peer().start()))
    for number in range(6):
        yield
        relay.reload(f"relay.name = 'number {number}'")


@fires()
def healthy_after_emptying(relay: Relay) -> Steps:
    fill(relay.start(SMALL_STORE))
    relay.run("delete", '{"kinds":[1]}')
    yield


@fires()
def healthy_busy_mirror(relay: Relay) -> Steps:
    upstream = relay.add_peer().start()
    relay.start(mirror_of(upstream))
    yield
    yield from keep_publishing(upstream, 10)


@fires(health="live")
def healthy_mirror_between_relays(relay: Relay) -> Steps:
    source = relay.add_peer().start()
    sink = relay.add_peer().start()
    flags = ["--from", source.url, "--into", sink.url, "--listen", f"127.0.0.1:{relay.monitor_port}"]
    relay.launch(relay.programs / "zeolite-mirror", *flags)
    yield from keep_publishing(source)


@fires("Down", health=None)
def killed(relay: Relay) -> Steps:
    relay.start()
    yield
    relay.kill()


@fires("Restarting")
def restarting(relay: Relay) -> Steps:
    relay.start()
    for _ in range(6):
        yield
        relay.kill()
        relay.start()
        yield


@fires("StoreNearlyFull")
def store_nearly_full(relay: Relay) -> Steps:
    relay.start(SMALL_STORE)
    yield
    while relay.metric("zeolite_store_room_bytes") > 6 * LARGE_NOTE:
        assert relay.publish_note(LARGE_NOTE)


@fires("Unhealthy", "StoreNotWritable", "StoreNearlyFull", health="the store is full")
def store_full(relay: Relay) -> Steps:
    relay.start(SMALL_STORE)
    yield
    fill(relay)


@fires("UsersAffected")
def search_stalls(relay: Relay) -> Steps:
    relay.start()
    yield
    (relay.directory / "db/search").write_text("not a directory")
    yield from keep_publishing(relay)


@fires("LastingWarning")
def messages_become_public(relay: Relay) -> Steps:
    relay.start()
    yield
    relay.reload("auth.private_kinds = []")


@fires("Unhealthy", "StoreNotWritable", health="writing fails")
def disk_fails(relay: Relay) -> Steps:
    relay.start()
    yield
    assert relay.process
    resource.prlimit(relay.process.pid, resource.RLIMIT_FSIZE, (0, 0))
    yield from keep_publishing(relay)


@fires("Unhealthy", "StoreNotWritable", health="is damaged")
def page_damaged(relay: Relay) -> Steps:
    relay.start()
    assert relay.publish_note(100)
    # These fill further pages, so that a start does not need the first one.
    for _ in range(30):
        assert relay.publish(next(relay.authors).sign("," * 1_000))
    yield
    # After a kill the start itself would read the page, and fail.
    relay.kill(signal.SIGTERM)
    file = relay.directory / "db/data.mdb"
    data = bytearray(file.read_bytes())
    for page in range(0, len(data), mmap.PAGESIZE):
        if b"." * 100 in data[page : page + mmap.PAGESIZE]:
            # A page begins with its number.
            data[page] ^= 1
    file.write_bytes(data)
    relay.start()
    client = Client(relay.port)
    while True:
        client.send("REQ", "notes", {})
        yield


@fires("HistoryShrinking")
def history_displaced(relay: Relay) -> Steps:
    exempt = "clients.exempt = ['127.0.0.1']"
    relay.start("store.events_bytes_max = '1 MiB'", "store.retention_s = 1", exempt)
    yield
    for _ in range(28):
        relay.publish_note(LARGE_NOTE)


@fires("Unhealthy", "PolicyProgramFailing", health="the policy program fails")
def policy_dies(relay: Relay) -> Steps:
    yield from break_policy(relay, "echo exit 1 > policy.sh; exit 1")


@fires("Unhealthy", "PolicyProgramFailing", health="the policy program fails")
def policy_hangs(relay: Relay) -> Steps:
    yield from break_policy(relay, "continue", "policy.plugin_answer_ms_max = 400")


@fires("PublishingSlow", "DeliverySlow")
def policy_slow(relay: Relay) -> Steps:
    yield from break_policy(relay, "sleep 1.2")


@fires("EventFlood")
def spam_within_the_rate(relay: Relay) -> Steps:
    relay.start("clients.events_per_s = 20")
    yield
    yield from keep_publishing(relay, 10)


@fires("EventFlood")
def spam_above_the_rate(relay: Relay) -> Steps:
    relay.start("clients.events_per_s = 1", "clients.events_burst = 1")
    yield
    yield from keep_publishing(relay, 10)


@fires("QueriesSlow")
def queries_slow(relay: Relay) -> Steps:
    """The results are larger than an outbox, so the query waits for its client's rate."""
    relay.start("clients.sent_bytes_per_s = '600 kB'", "clients.sent_bytes_burst = '1 KiB'")
    for _ in range(50):
        assert relay.publish_note(LARGE_NOTE)
    while True:
        yield
        relay.query()


@fires("ConnectionsNearLimit")
def connections_run_out(relay: Relay) -> Steps:
    relay.start("server.connections_max = 20")
    yield
    _held = [Client(relay.port, f"192.0.2.{number}") for number in range(19)]
    while True:
        yield


@fires("ClientsShed")
def memory_runs_out(relay: Relay) -> Steps:
    relay.start("server.client_memory_bytes_max = '1 MiB'")
    yield
    unfinished = frame(b" " * 400_000)[:-1]
    while True:
        clients = [Client(relay.port) for _ in range(4)]
        for client in clients:
            with suppress(ConnectionError):
                client.socket.sendall(unfinished)
        yield


@fires("MirrorDisconnected")
def upstream_killed(relay: Relay) -> Steps:
    upstream = relay.add_peer().start()
    relay.start(mirror_of(upstream))
    yield
    upstream.kill()


@fires("MirrorBehind")
def upstream_slow(relay: Relay) -> Steps:
    upstream = relay.add_peer().start()
    for _ in range(100):
        assert upstream.publish_note(5_000)
    upstream.reload("clients.sent_bytes_per_s = 1024", "clients.sent_bytes_burst = 1024", "server.compression = false")
    relay.start()
    yield
    relay.reload(mirror_of(upstream), "timeout_s = 3600")


@fires("UpstreamUnread")
def one_of_two_upstreams_killed(relay: Relay) -> Steps:
    upstreams = [relay.add_peer().start() for _ in range(2)]
    relay.start(f"[[mirror]]\nurls = {[upstream.url for upstream in upstreams]}")
    yield
    upstreams[0].kill()


@fires("PersonUnread")
def relay_of_a_person_killed(relay: Relay) -> Steps:
    indexer = relay.add_peer().start()
    home = relay.add_peer().start()
    person = next(relay.authors)
    assert indexer.publish(person.sign("", kind=10002, tags=[["r", home.url]]))
    relay.start(mirror_of(indexer), f"people = ['{person.pubkey}']", "allow_private = true")
    yield
    home.kill()


@fires("NodeUnreachable")
def node_killed(relay: Relay) -> Steps:
    other = relay.add_peer()
    cluster = cluster_of(relay, other)
    other.start(cluster)
    relay.start(cluster)
    yield
    other.kill()


@fires("NodeNotReady", health="the stream is away")
def nats_unreachable(relay: Relay) -> Steps:
    relay.start()
    yield
    relay.kill()
    relay.start(cluster_of(relay), f"nats = ['nats://127.0.0.1:{free_port()}']")
