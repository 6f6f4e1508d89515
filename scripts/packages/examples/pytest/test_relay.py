import json

import pytest
from websockets.sync.client import connect
from zeolite_relay import temporary_relay


def test_seeded_note_is_served(relay_url):
    with connect(relay_url, proxy=None) as socket:
        socket.send(json.dumps(["REQ", "notes", {"kinds": [1]}]))
        _, _, event = json.loads(socket.recv(timeout=60))
        assert event["content"] == "This note was generated for a test."
        assert json.loads(socket.recv(timeout=60)) == ["EOSE", "notes"]


def test_missing_seed_is_an_error():
    with pytest.raises(RuntimeError, match="exit code 1"), temporary_relay("--seed", "missing"):
        pass
