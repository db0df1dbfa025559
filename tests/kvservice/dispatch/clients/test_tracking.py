"""Tests of client-side caching while replies are pending. scripts/several covers the invalidation messages."""

from __future__ import annotations

import pytest

from kvservice.dispatch.clients import tracking
from kvservice.keyspace.expiry import expire_slice
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.encoding import encode_resp3
from kvservice.protocol.reply import OK, PushReply
from kvservice.protocol.tracking_mode import TrackingMode
from tests.kvservice.fake_node import FakeNode, Peer

GET = TABLE.by_name[b"GET"]


@pytest.fixture
def node() -> FakeNode:
    return FakeNode()


def reader(node: FakeNode, keys: int) -> Peer:
    """Return a client that has asked for keys and waits for the answers."""
    peer = node.peer()
    peer.protocol = 3
    node.replica.tracking.track(peer, TrackingMode())
    peer.pending = 1
    for number in range(keys):
        node.replica.tracking.remember(peer, GET, [b"GET", b"%d" % number])
    return peer


def test_full_tracking_table_evicts_keys_only_after_pending_replies_are_sent() -> None:
    node = FakeNode(tracking_table_max_keys=3)
    peer = reader(node, 9)
    assert node.replica.tracking.counts()[0] == 9
    peer.pending = 0
    node.replica.tracking.remember(peer, GET, [b"GET", b"last"])
    assert node.replica.tracking.counts()[0] == 3


def test_client_tracking_keeps_keys_on_flush_while_replies_to_their_reads_are_unsent(node: FakeNode) -> None:
    peer = reader(node, 5)
    node.replica.tracking.forget_all()
    assert node.replica.tracking.counts()[0] == 5
    peer.pending = 0
    node.replica.tracking.forget_all()
    assert node.replica.tracking.counts()[0] == 0


@pytest.mark.parametrize("is_broadcast", [False, True])
def test_tracking_invalidation_is_sent_after_reply_to_earlier_command(node: FakeNode, is_broadcast: bool) -> None:
    """The other way round, the client would cache the old value until the next change."""
    writer, peer = node.peer(), node.peer()
    node.run(writer, "RPUSH list" + " old" * 3000)
    mode = TrackingMode()
    mode.is_broadcast, mode.prefixes = is_broadcast, {b"": None} if is_broadcast else {}
    peer.protocol = 3
    replies_before: list[int] = []
    peer.push = lambda _encoded: replies_before.append(len(peer.taken()))
    node.replica.tracking.track(peer, mode)
    assert node.run(peer, "LRANGE list 0 -1") == [], "a long reply takes its time"
    assert node.run(writer, "DEL list") == [1]
    for _ in range(100):
        node.fire_timers()
        node.turn()
    assert replies_before == [1]
    assert node.run(peer, "LLEN list") == [0]


def tracking_client(node: FakeNode, options: str = "") -> Peer:
    peer = node.peer()
    node.run(peer, "HELLO 3", f"CLIENT TRACKING ON {options}")
    return peer


def invalidation(key: str) -> bytes:
    return encode_resp3([PushReply([b"invalidate", [key.encode()]])])


def test_lowering_tracking_table_limit_invalidates_oldest_keys_gradually(
    node: FakeNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tracking, "EVICTED_KEYS_MAX", 5)
    peer = tracking_client(node)
    node.run(peer, *[f"GET {number}" for number in range(20)])
    node.send(node.peer(), "CONFIG SET tracking-table-max-keys 1")
    node.turn()
    node.commit()
    assert node.replica.tracking.counts()[0] == 15
    node.turn()
    assert peer.taken() == [invalidation(str(number)) for number in range(19)]
    node.run(peer, "CONFIG SET tracking-table-max-keys 0", "MGET a b c")
    assert node.replica.tracking.counts()[0] == 4


@pytest.mark.parametrize(("command", "reply"), [("GETBIT big 0", 0), ("DEL other", 0)])
def test_tracking_client_is_told_of_evicted_key_before_its_next_reply(command: str, reply: int) -> None:
    node = FakeNode(maxmemory=500_000, maxmemory_policy="volatile-random")
    peer = tracking_client(node)
    node.run(peer, "SET v x EXAT 4000000000")
    node.run(peer, "GET v")
    assert node.run(peer, "SET big " + "x" * 600_000) == [OK]
    assert node.run(peer, command) == [invalidation("v"), reply]


@pytest.mark.parametrize(
    ("options", "commands"),
    [
        ("", ["MULTI", "GET k", "CLIENT ID", "EXEC"]),
        ("OPTIN", ["MULTI", "GET other", "CLIENT CACHING YES", "GET k", "EXEC", "GET other"]),
        ("NOLOOP", ["MULTI", "SET k 1", "GET k", "EXEC"]),
        ("NOLOOP", ["MULTI", "SET k 1", "GET k", "CLIENT ID", "EXEC"]),
    ],
)
def test_client_tracking_includes_keys_read_in_transaction(node: FakeNode, options: str, commands: list[str]) -> None:
    peer = tracking_client(node, options)
    for command in commands:
        assert invalidation("k") not in node.run(peer, command)
    node.run(node.peer(), "MSET other 2 k 2")
    assert peer.taken() == [invalidation("k")]


def test_noloop_tracking_client_is_notified_when_blocked_client_pops_element_that_it_pushed(node: FakeNode) -> None:
    node.run(node.peer(), "BLPOP list 0")
    assert node.run(tracking_client(node, "BCAST NOLOOP"), "RPUSH list 1") == [1, invalidation("list")]


def test_noloop_tracking_client_is_notified_of_expiry_triggered_by_its_own_read(node: FakeNode) -> None:
    peer = tracking_client(node, "NOLOOP")
    node.run(node.peer(), "SET k 1 PX 10")
    node.run(peer, "GET k")
    node.driver.now_ms += 20
    node.run(node.peer(), "DEL other")
    node.run(peer, "GET other")
    expire_slice(node.machine.databases, node.driver.now_ms, 100)
    node.turn()
    assert peer.taken() == [invalidation("k")]


def test_tracked_key_is_invalidated_when_write_finds_it_expired(node: FakeNode) -> None:
    peer = tracking_client(node)
    node.run(node.peer(), "SET k 1 PX 10")
    node.run(peer, "GET k")
    node.driver.now_ms += 20
    assert node.run(node.peer(), "DEL k") == [0]
    assert peer.taken() == [invalidation("k")]
