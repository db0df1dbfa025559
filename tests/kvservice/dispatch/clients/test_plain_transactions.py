"""The shortcuts for transactions and for tracking clients do what general admission does."""

from __future__ import annotations

from random import Random
from unittest.mock import patch

import pytest

from kvservice.protocol.encoding import encode_resp3
from tests.kvservice.fake_node import FakeNode, resp

CONTROL = ["MULTI", "MULTI", "multi", "EXEC", "EXEC", "exec", "WATCH a", "watch a b", "UNWATCH", "DISCARD"]
PLAIN = ["INCR a", "SET b text", "INCR b", "GET a", "MGET a b", "DEL a b", "PING", "RENAME a b", "LMPOP 9 a LEFT"]
OTHERS = ["WATCH", "MULTI now", "GET", "NOSUCH", "APPEND b x", "CLIENT GETNAME", "SELECT 1", "SELECT 0"]
OTHERS += ["GET " + "k" * 200, "WATCH " + "k" * 200, "SINTERCARD 9 a", "CLIENT CACHING YES"]
SETUPS = {
    "default": [],
    "restricted": ["ACL SETUSER u on nopass ~a +@all -del", "AUTH u x"],
    "without WATCH and EXEC": ["ACL SETUSER u on nopass ~* +@all -watch -exec", "AUTH u x"],
    "full": ["CONFIG SET maxmemory 1"],
    "tracking": ["HELLO 3", "CLIENT TRACKING ON"],
    "tracking on request": ["HELLO 3", "CLIENT TRACKING ON OPTIN"],
}


def pieces_of(rng: Random) -> list[tuple[int, list[str]]]:
    """Return what two clients send, piece by piece."""
    pieces = []
    for _ in range(150):
        lines = [rng.choice(rng.choices([CONTROL, PLAIN, OTHERS], [5, 6, 1])[0]) for _ in range(rng.choice([1, 1, 3]))]
        pieces.append((rng.randrange(2), ["MULTI", *lines, "EXEC"] if rng.random() < 0.2 else lines))
    return pieces


def observed(setup: list[str], pieces: list[tuple[int, list[str]]]) -> list[object]:
    node = FakeNode(key_bytes_max=128)
    peers = [node.peer(), node.peer()]
    node.run(peers[0], *setup or ["PING"])
    seen: list[object] = []
    for number, lines in pieces:
        node.connections.submit(peers[number], [line.encode().split() for line in lines], resp(*lines))
        for _ in range(2 * len(lines) + 2):
            node.turn()
            node.commit()
        node.connections.check_invariants()
        seen.append((lines, [encode_resp3(peer.taken()) for peer in peers], [peer.keys_watched for peer in peers]))
    counted = [node.stats.of(node.machine.table.by_name[name]) for name in (b"MULTI", b"WATCH", b"UNWATCH", b"INCR")]
    return [*seen, [*node.machine.databases[0].items()], [each.calls for each in counted]]


@pytest.mark.parametrize("setup", SETUPS)
@pytest.mark.parametrize("seed", range(2))
def test_random_transactions_get_the_same_replies_with_and_without_shortcuts(setup: str, seed: int) -> None:
    pieces = pieces_of(Random(seed))
    with patch("kvservice.dispatch.admission.shortcuts.Shortcuts.are_open", lambda _self: False):
        expected = observed(SETUPS[setup], pieces)
    for ours, theirs in zip(observed(SETUPS[setup], pieces), expected, strict=True):
        assert ours == theirs


@pytest.mark.parametrize("setup", ["default", "restricted"])
def test_plain_transaction_is_not_admitted_command_by_command_however_it_arrives(setup: str) -> None:
    node = FakeNode()
    peer = node.peer()
    node.run(peer, *SETUPS[setup] or ["PING"])
    with patch.object(node.replica.admitter, "refusal_of", side_effect=AssertionError):
        for line in ("WATCH a", "MULTI", "INCR a", "EXEC", "UNWATCH"):
            node.run(peer, line)
        node.run(peer, "WATCH a", "GET a")
        assert node.run(peer, "MULTI", "INCR a", "EXEC")[-1] == [2]


def test_exec_is_refused_if_the_user_has_lost_a_queued_command() -> None:
    node = FakeNode()
    peer = node.peer()
    node.run(peer, *SETUPS["restricted"])
    node.run(peer, "MULTI", "INCR a")
    node.run(node.peer(), "ACL SETUSER u -incr")
    [reply] = node.run(peer, "EXEC")
    assert reply.text.startswith(b"EXECABORT")
