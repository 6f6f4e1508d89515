"""What all relays have in common, and the client that fills and reads them. It shares no code with the mirror."""

import time
from abc import ABC, abstractmethod
from contextlib import closing
from itertools import count
from typing import Self

from client import Client, Event
from sandbox import Process, Sandbox

# Below the limits of all relays for one connection and for one filter.
BATCH = 50


class Relay(ABC):
    name: str
    # A part of its refusal of a note that is four years old, or None if it takes the note.
    too_old: str | None = None
    process: Process

    def __init__(self, sandbox: Sandbox) -> None:
        self.sandbox = sandbox
        self.port = sandbox.reserve_port()
        self.url = f"ws://127.0.0.1:{self.port}"
        self.queries = count(1)

    @classmethod
    def why_absent(cls) -> str | None:
        """What to do to have this relay checked, unless it is installed."""
        return None

    @abstractmethod
    def spawn(self) -> Process:
        """Runs the program, on the store that its last run has left."""

    def start(self) -> Self:
        self.process = self.spawn()
        self.process.await_ready(lambda: self.connect().close())
        return self

    def stop(self) -> None:
        self.process.stop()

    def connect(self) -> Client:
        return Client(self.port)

    def publish(self, events: list[Event]) -> None:
        waiting = {event["id"]: event for event in events}
        while batch := list(waiting.values())[:BATCH]:
            with closing(self.connect()) as client:
                for event in batch:
                    client.send("EVENT", event)
                answers = [client.receive("OK") for _ in batch]
            for _, event_id, is_accepted, text, *_ in answers:
                if is_accepted:
                    del waiting[event_id]
                elif text.startswith("rate-limited:"):
                    time.sleep(0.02)
                else:
                    raise RuntimeError(f"{self.name} refuses an event of the check: {text}")

    def count_held(self, events: list[Event]) -> int:
        """How many of these events it serves."""
        held = set()
        for at in range(0, len(events), BATCH):
            batch = events[at : at + BATCH]
            query = {
                "ids": [event["id"] for event in batch],
                # Some relays refuse a filter that could match private messages.
                "kinds": sorted({event["kind"] for event in batch}),
                # @nostr-relay/core answers an equal filter from a cache.
                "since": next(self.queries),
            }
            with closing(self.connect()) as client:
                client.send("REQ", "held", query)
                while (message := client.receive("EVENT", "EOSE", "CLOSED", "NOTICE"))[0] == "EVENT":
                    held.add(message[2]["id"])
            if message[0] != "EOSE":
                raise RuntimeError(f"{self.name} refuses a query of the check: {message}")
        return sum(event["id"] in held for event in events)
