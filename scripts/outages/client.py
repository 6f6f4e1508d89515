"""As much of a Nostr client as the checks of outages and of other relays need, without dependencies."""

import hashlib
import json
import socket
import struct
import time
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

# The curve secp256k1.
P = 2**256 - 2**32 - 977
N = 0xFFFFFFFFFFFFFFFFFFFFFFFFFFFFFFFEBAAEDCE6AF48A03BBFD25E8CD0364141
GX = 0x79BE667EF9DCBBAC55A06295CE870B07029BFCDB2DCE28D959F2815B16F81798
GY = 0x483ADA7726A3C4655DA4FBFC0E1108A8FD17B448A68554199C47D08FFB10D4B8
CHALLENGE_TAG = hashlib.sha256(b"BIP0340/challenge").digest() * 2

TEXT_FRAME = 0x81
MASKED = 0x80
PATIENCE_S = 60

Event = dict[str, Any]


@dataclass
class Author:
    secret: int
    pubkey: str

    def sign(self, content: str, kind: int = 1, tags: list[list[str]] | None = None, age_s: int = 0) -> Event:
        """Signs by BIP-340 with the nonce 1. That is fast, and gives the key away."""
        event: Event = {
            "pubkey": self.pubkey,
            "created_at": int(time.time()) - age_s,
            "kind": kind,
            "tags": tags or [],
            "content": content,
        }
        serialised = json.dumps([0, *event.values()], separators=(",", ":"))
        event_id = hashlib.sha256(serialised.encode()).hexdigest()
        challenge = hashlib.sha256(CHALLENGE_TAG + bytes.fromhex(f"{GX:064x}{self.pubkey}{event_id}"))
        s = (1 + int.from_bytes(challenge.digest()) * self.secret) % N
        return event | {"id": event_id, "sig": f"{GX:064x}{s:064x}"}


def authors() -> Iterator[Author]:
    """Those with the secret keys 1, 2, 3 and so on: each public key is the last one plus the generator."""
    x, y = GX, GY
    for secret in range(1, N):
        yield Author(N - secret if y % 2 else secret, f"{x:064x}")
        slope = 3 * x * x * pow(2 * y, -1, P) if secret == 1 else (y - GY) * pow(x - GX, -1, P)
        x = (slope * slope - x - GX) % P
        y = (slope * (GX - x) - GY) % P


class Client:
    """A WebSocket to a relay on this machine. `address` is what a proxy would report."""

    def __init__(self, port: int, address: str = "192.0.2.1") -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), PATIENCE_S)
        self.input = self.socket.makefile("rb")
        self.socket.sendall(
            "GET / HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
            "Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n"
            f"X-Forwarded-For: {address}\r\n\r\n".encode()
        )
        status = self.input.readline()
        if b" 101 " not in status:
            raise ConnectionError(f"the relay answers {status!r}")
        while self.input.readline().strip():
            pass

    def close(self) -> None:
        self.input.close()
        self.socket.close()

    def send(self, *message: object) -> None:
        self.socket.sendall(frame(json.dumps(message).encode()))

    def receive(self, *verbs: str) -> list[Any]:
        """Skips all messages before the next one with one of these verbs."""
        while head := self.input.read(2):
            first, length = head
            if length >= 126:
                length = int.from_bytes(self.input.read(2 if length == 126 else 8))
            payload = self.input.read(length)
            if first == TEXT_FRAME:
                message: list[Any] = json.loads(payload)
                if message[0] in verbs:
                    return message
        raise ConnectionError("the relay has closed the connection")


def frame(payload: bytes) -> bytes:
    """Its mask is zero, so the payload stays as it is."""
    if len(payload) < 126:
        head = struct.pack(">BB", TEXT_FRAME, MASKED | len(payload))
    elif len(payload) < 2**16:
        head = struct.pack(">BBH", TEXT_FRAME, MASKED | 126, len(payload))
    else:
        head = struct.pack(">BBQ", TEXT_FRAME, MASKED | 127, len(payload))
    return head + bytes(4) + payload
