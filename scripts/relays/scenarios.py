"""What the mirror does with each relay. A scenario gets a new, empty relay, and yields a row for each of its steps."""

import json
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import count, islice

from client import Author, Event, authors
from others import (
    Core,
    CoreWithLogins,
    Nosfry,
    Nostream,
    NostrRelay,
    Sdk,
    SdkAuthDm,
    SdkPaid,
    Strfry,
    StrfryHidingMessages,
    StrfrySomeKinds,
)
from ours import Report, Run, Store, Zeolite, part_of
from relay import Relay
from sandbox import wait_until

DAY_S = 86_400
ME, FRIEND, *CROWD = islice(authors(), 52)
COLLECT = ("--people", ME.pubkey, "--follows", "--allow-private")
RESTORE = (*COLLECT, "--restore")
serial_numbers = count()


@dataclass
class Row:
    """`held` of the `total` events are at their destination. `said` is what zeolite reports."""

    step: str
    held: int
    total: int
    said: str
    faults: list[str]


def unmet(conditions: dict[str, bool]) -> list[str]:
    return [f"expected {what}" for what, is_met in conditions.items() if not is_met]


def note(author: Author, age_s: int = 0) -> Event:
    return author.sign(f"note {next(serial_numbers)}", age_s=age_s)


def my_notes(number: int, age_days: int = 1) -> list[Event]:
    """One an hour."""
    return [note(ME, age_days * DAY_S + at * 3600) for at in range(number)]


def history(number: int) -> list[Event]:
    """Notes of many authors. Seven share a second, so that pages end inside of one."""
    return [note(CROWD[at % len(CROWD)], DAY_S + at // 7 * 3600) for at in range(number)]


def new_notes() -> list[Event]:
    return [note(author) for author in CROWD[:5]]


def mentions(age_s: int) -> list[Event]:
    return [CROWD[0].sign("hello", 1, [["p", person.pubkey]], age_s) for person in (ME, FRIEND)]


def profile_and_list(*write_relays: Relay) -> list[Event]:
    return [
        ME.sign('{"name":"Me"}', 0, age_s=30 * DAY_S),
        ME.sign("", 10002, [["r", relay.url] for relay in write_relays], age_s=30 * DAY_S),
    ]


def follow_friend(relay: Relay) -> tuple[Event, Event]:
    """My contact list, and the friend's relay list. The filter for a follow's mentions names kinds, also kind 4."""
    return ME.sign("", 3, [["p", FRIEND.pubkey]]), FRIEND.sign("", 10002, [["r", relay.url]])


def start_collector(indexer: Relay, restore: bool = False) -> Zeolite:
    mirror = {"urls": [indexer.url], "people": [ME.pubkey], "follows": True, "allow_private": True, "restore": restore}
    return Zeolite(indexer.sandbox, **mirror).start()


def start_indexer(beside: Relay, events: list[Event]) -> Zeolite:
    indexer = Zeolite(beside.sandbox).start()
    indexer.publish(events)
    return indexer


def judge_transfer(step: str, run: Run, to: Relay | Store, events: list[Event], **counts: int) -> Row:
    """All events must have arrived, and the summary must have these counts."""
    held = to.count_held(events)
    conditions = {"all events": held == len(events), "exit 0": run.code == 0}
    conditions |= {f"{number} {name}": run.summary.get(name) == number for name, number in counts.items()}
    said = [f"{run.summary.get(name)} {name}" for name in counts]
    return Row(step, held, len(events), ", ".join([*said, run.describe()]), unmet(conditions))


def judge_account(step: str, report: Report, relay: Relay, events: list[Event], refused: int, why: str) -> Row:
    """The relay must have all but `refused` events, and the report must say so, with the words `why`."""
    held = relay.count_held(events)
    account = part_of(report, relay).get("restore") or {}
    explained = sum(number for reason, number in account.get("lacking", {}).items() if why in reason)
    conditions = {
        f"{len(events) - refused} events": held == len(events) - refused,
        f"'has {held} of {len(events)}'": (account.get("present"), account.get("events")) == (held, len(events)),
        f"'lacks {refused}: {why}'": explained == refused,
    }
    said = f"has {account['present']} of {account['events']}" if account else "no count"
    return Row(step, held, len(events), said, unmet(conditions))


def judge_restore(
    step: str, run: Run, relay: Relay, events: list[Event], *, code: int = 0, refused: int = 0, why: str = ""
) -> Row:
    row = judge_account(step, run.summary, relay, events, refused, why)
    row.said += f", {run.describe()}"
    row.faults += unmet({f"exit {code}": run.code == code})
    return row


def judge_live(step: str, ours: Zeolite, relay: Relay, down: list[Event], up: list[Event], missed: list[Event]) -> Row:
    """Publishes `down` there and `up` here, once the status is `live`. Both relays must get them and `missed`."""
    wait_until(lambda: ours.state_of(relay) == "live")
    relay.publish(down)
    ours.publish(up)
    events = down + up + missed

    def count_on_both() -> int:
        return min(ours.count_held(events), relay.count_held(events))

    wait_until(lambda: count_on_both() == len(events))
    held = count_on_both()
    is_live = wait_until(lambda: ours.state_of(relay) == "live")
    said = "live" if is_live else ours.state_of(relay)
    return Row(step, held, len(events), said, unmet({"all events": held == len(events), "'live'": is_live}))


def copy(relay: Relay) -> Iterator[Row]:
    store = Store(relay.sandbox)
    # More than a page of 500, the usual limit.
    events = history(520)
    relay.publish(events)
    yield judge_transfer("copy", store.mirror(relay), store, events, stored=len(events))
    new = new_notes()
    relay.publish(new)
    yield judge_transfer("copy again", store.mirror(relay), store, events + new, stored=len(new))


def upload(relay: Relay) -> Iterator[Row]:
    store = Store(relay.sandbox)
    events = history(50)
    store.add(events)
    relay.publish(events[:10])
    yield judge_transfer("upload", store.mirror(relay, "--dir", "up"), relay, events, sent=40)
    yield judge_transfer("upload again", store.mirror(relay, "--dir", "up"), relay, events, sent=0)
    newer = ME.sign("{}", 0)
    relay.publish([newer])
    store.add([ME.sign("{}", 0, age_s=DAY_S)])
    yield judge_transfer("upload an outdated profile", store.mirror(relay, "--dir", "up"), relay, [newer])


def live(relay: Relay) -> Iterator[Row]:
    missed = history(10)
    relay.publish(missed)
    ours = Zeolite(relay.sandbox, url=relay.url, dir="both", private=False).start()
    yield judge_live("live, both ways", ours, relay, new_notes(), new_notes(), missed)

    ours.stop()
    missed = new_notes()
    relay.publish(missed)
    ours.start()
    yield judge_live("live, mirror restarted", ours, relay, new_notes(), new_notes(), missed)

    relay.stop()
    has_noticed = wait_until(lambda: ours.state_of(relay) != "live")
    missed = new_notes()
    ours.publish(missed)
    relay.start()
    row = judge_live("live, relay restarted", ours, relay, new_notes(), new_notes(), missed)
    row.faults += unmet({"another state while the relay is down": has_noticed})
    yield row


def collect(relay: Relay) -> Iterator[Row]:
    store = Store(relay.sandbox)
    lists = [*profile_and_list(relay), *follow_friend(relay)]
    indexer = start_indexer(relay, lists)
    notes = [*my_notes(20), note(FRIEND, DAY_S), *mentions(DAY_S)]
    relay.publish(notes + history(5))
    events = lists + notes
    yield judge_transfer("collect", store.mirror(indexer, *COLLECT), store, events, stored=len(events))

    ours = start_collector(indexer)
    new = [note(ME), note(FRIEND), *mentions(0)]
    yield judge_live("collect, live", ours, relay, new, [], notes)


def collect_notes(relay: Relay) -> Iterator[Row]:
    """The relay is the indexer too."""
    store = Store(relay.sandbox)
    events = profile_and_list(relay) + my_notes(20)
    relay.publish(events)
    run = store.mirror(relay, *COLLECT, "--filter", json.dumps({"kinds": [1]}))
    yield judge_transfer("collect kind 1", run, store, events, stored=len(events))


def restore(relay: Relay) -> Iterator[Row]:
    store = Store(relay.sandbox)
    contacts, list_of_friend = follow_friend(relay)
    # The whole scenario stays below the rate limits for an author.
    events = [*profile_and_list(relay), contacts, *my_notes(5)]
    wallet = ME.sign("secret", 37375, [["d", "wallet"]])
    indexer = start_indexer(relay, [*events, wallet, list_of_friend])
    row = judge_restore("restore", store.mirror(indexer, *RESTORE), relay, events)
    row.faults += unmet({"no wallet there": relay.count_held([wallet]) == 0})
    yield row

    old = my_notes(3, age_days=4 * 365)
    indexer.publish(old)
    events += old
    refused = len(old) if relay.too_old else 0
    run = store.mirror(indexer, *RESTORE)
    why = relay.too_old or ""
    yield judge_restore("restore old notes", run, relay, events, code=1 if refused else 0, refused=refused, why=why)


def restore_with_key(relay: Relay) -> Iterator[Row]:
    """As the summary advises. Several of the relays refuse every login."""
    key_file = relay.sandbox.directory / "key"
    key_file.touch(0o600)
    key_file.write_text(f"{ME.secret:064x}")
    events = profile_and_list(relay) + my_notes(5)
    indexer = start_indexer(relay, events)
    run = Store(relay.sandbox).mirror(indexer, *RESTORE, "--auth-key-file", "key", "--auth-at", "people")
    yield judge_restore("restore with key", run, relay, events)


def restore_refused(relay: Relay) -> Iterator[Row]:
    store = Store(relay.sandbox)
    why = "for paying members"
    events = profile_and_list(relay) + my_notes(20)
    indexer = start_indexer(relay, events)
    run = store.mirror(indexer, *RESTORE)
    yield judge_restore("restore", run, relay, events, code=1, refused=len(events), why=why)

    run = store.mirror(indexer, *RESTORE, as_json=False)
    conditions = {repr(text): text in run.output for text in [f"has 0 of {len(events)} events", why]}
    faults = unmet(conditions | {"exit 1": run.code == 1})
    yield Row("restore again, as text", relay.count_held(events), len(events), run.describe(), faults)

    ours = start_collector(indexer, restore=True)

    def judge_status() -> Row:
        return judge_account("restore, status", ours.mirror_status(), relay, events, len(events), why)

    wait_until(lambda: not judge_status().faults)
    yield judge_status()
    ours.stop()

    events[1] = ME.sign("", 10002, [["r", relay.url], ["r", indexer.url]])
    indexer.publish([events[1]])
    run = store.mirror(indexer, *RESTORE)
    yield judge_restore("restore, another relay has all", run, relay, events, refused=len(events), why=why)


def restore_many(relay: Relay) -> Iterator[Row]:
    """More than the rate limits of nostream and nostr-sdk let through at once."""
    events = profile_and_list(relay) + my_notes(100)
    run = Store(relay.sandbox).mirror(start_indexer(relay, events), *RESTORE, seconds_max=1800)
    yield judge_restore("restore 100 notes", run, relay, events)


def late_deletion(relay: Relay) -> Iterator[Row]:
    """A deletion with an old date reaches the relay between two runs. A second write relay is empty."""
    store = Store(relay.sandbox)
    second = Zeolite(relay.sandbox).start()
    lists = profile_and_list(relay, second)
    indexer = start_indexer(relay, lists)
    deleted = note(ME, 200 * DAY_S)
    kept = lists + my_notes(20) + my_notes(20, age_days=300)
    relay.publish([*kept, deleted])
    store.mirror(indexer, *COLLECT)
    was_copied = store.count_held([deleted]) == 1
    kept.append(ME.sign("", 5, [["e", deleted["id"]]], age_s=199 * DAY_S))
    relay.publish(kept[-1:])
    row = judge_restore("restore after a late deletion", store.mirror(indexer, *RESTORE), second, kept)
    copies = second.count_held([deleted]) + relay.count_held([deleted])
    row.faults += unmet({"the note in the first copy": was_copied, "the deleted note on no relay": copies == 0})
    yield row


def lifted_restriction(relay: Relay) -> Iterator[Row]:
    assert isinstance(relay, StrfryHidingMessages)
    store = Store(relay.sandbox)
    public = history(20)
    private = [ME.sign(f"message {at}", 4, [["p", FRIEND.pubkey]], age_s=2 * DAY_S + at) for at in range(1200)]
    relay.publish(public + private)
    run = store.mirror(relay)
    row = judge_transfer("copy, private kinds withheld", run, store, public, stored=len(public))
    row.faults += unmet({"the note 'withheld'": "withheld" in run.causes()})
    yield row
    relay.show_private_kinds()
    yield judge_transfer("copy, restriction lifted", store.mirror(relay), store, private, stored=len(private))


Scenario = Callable[[Relay], Iterator[Row]]
AS_SHIPPED: list[type[Relay]] = [Strfry, Nosfry, Nostream, Core, Sdk, NostrRelay]
GUARDING_MESSAGES: list[type[Relay]] = [CoreWithLogins, SdkAuthDm]

SCENARIOS: dict[Scenario, list[type[Relay]]] = {
    copy: AS_SHIPPED + GUARDING_MESSAGES,
    upload: AS_SHIPPED + GUARDING_MESSAGES,
    live: AS_SHIPPED + GUARDING_MESSAGES,
    collect: AS_SHIPPED + GUARDING_MESSAGES,
    restore: AS_SHIPPED + GUARDING_MESSAGES,
    restore_with_key: AS_SHIPPED + GUARDING_MESSAGES,
    restore_many: AS_SHIPPED,
    # @nostr-relay/core stores no deletions, so no client can see one there.
    late_deletion: [make for make in AS_SHIPPED if make is not Core],
    restore_refused: [SdkPaid],
    collect_notes: [StrfrySomeKinds],
    lifted_restriction: [StrfryHidingMessages],
}
