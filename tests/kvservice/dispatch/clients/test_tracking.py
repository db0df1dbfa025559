"""Tests of client-side caching while replies are pending. scripts/several covers the invalidation messages."""

from __future__ import annotations

import pytest

from kvservice.dispatch.clients import tracking
from kvservice.keyspace.expiry import expire_slice
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.encoding import encode_resp3
from kvservice.protocol.reply import OK, PushReply
from kvservice.protocol.tracking_mode import TrackingMode
from tests.kvservice.fake_node import Bench, Peer

GET = TABLE.by_name[b"GET"]


@pytest.fixture
def bench() -> Bench:
    return Bench()


def reader(bench: Bench, keys: int) -> Peer:
    """Return a client that has asked for keys and waits for the answers."""
    peer = bench.peer()
    peer.protocol = 3
    bench.connections.tracking.track(peer, TrackingMode())
    peer.pending = 1
    for number in range(keys):
        bench.connections.tracking.remember(peer, GET, [b"GET", b"%d" % number])
    return peer


def test_full_tracking_table_evicts_keys_only_after_pending_replies_are_sent() -> None:
    bench = Bench(tracking_table_max_keys=3)
    peer = reader(bench, 9)
    assert bench.connections.tracking.counts()[0] == 9
    peer.pending = 0
    bench.connections.tracking.remember(peer, GET, [b"GET", b"last"])
    assert bench.connections.tracking.counts()[0] == 3


def test_flush_keeps_tracked_keys_whose_replies_are_still_pending(bench: Bench) -> None:
    peer = reader(bench, 5)
    bench.connections.tracking.forget_all()
    assert bench.connections.tracking.counts()[0] == 5
    peer.pending = 0
    bench.connections.tracking.forget_all()
    assert bench.connections.tracking.counts()[0] == 0


@pytest.mark.parametrize("is_broadcast", [False, True])
def test_invalidation_is_sent_after_earlier_pending_reply(bench: Bench, is_broadcast: bool) -> None:
    """The other way round, the client would cache the old value until the next change."""
    writer, peer = bench.peer(), bench.peer()
    bench.run(writer, "RPUSH list" + " old" * 3000)
    mode = TrackingMode()
    mode.is_broadcast, mode.prefixes = is_broadcast, {b"": None} if is_broadcast else {}
    peer.protocol = 3
    replies_before: list[int] = []
    peer.push = lambda _encoded: replies_before.append(len(peer.taken()))
    bench.connections.tracking.track(peer, mode)
    assert bench.run(peer, "LRANGE list 0 -1") == [], "a long reply takes its time"
    assert bench.run(writer, "DEL list") == [1]
    for _ in range(100):
        bench.fire_timers()
        bench.turn()
    assert replies_before == [1]
    assert bench.run(peer, "LLEN list") == [0]


def tracking_client(bench: Bench, options: str = "") -> Peer:
    peer = bench.peer()
    bench.run(peer, "HELLO 3", f"CLIENT TRACKING ON {options}")
    return peer


def invalidation(key: str) -> bytes:
    return encode_resp3([PushReply([b"invalidate", [key.encode()]])])


def test_lowering_tracking_table_limit_invalidates_oldest_keys_gradually(
    bench: Bench, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tracking, "EVICTED_KEYS_MAX", 5)
    peer = tracking_client(bench)
    bench.run(peer, *[f"GET {number}" for number in range(20)])
    bench.send(bench.peer(), "CONFIG SET tracking-table-max-keys 1")
    assert bench.connections.tracking.counts()[0] == 15
    bench.turn()
    assert peer.taken() == [invalidation(str(number)) for number in range(19)]
    bench.run(peer, "CONFIG SET tracking-table-max-keys 0", "MGET a b c")
    assert bench.connections.tracking.counts()[0] == 4


@pytest.mark.parametrize(("command", "reply"), [("GETBIT big 0", 0), ("DEL other", 0)])
def test_evicted_key_is_invalidated_before_next_reply(command: str, reply: int) -> None:
    bench = Bench(maxmemory=500_000, maxmemory_policy="volatile-random")
    peer = tracking_client(bench)
    bench.run(peer, "SET v x EXAT 4000000000")
    bench.run(peer, "GET v")
    assert bench.run(peer, "SET big " + "x" * 600_000) == [OK]
    assert bench.run(peer, command) == [invalidation("v"), reply]


@pytest.mark.parametrize(
    ("options", "commands"),
    [
        ("", ["MULTI", "GET k", "CLIENT ID", "EXEC"]),
        ("OPTIN", ["MULTI", "GET other", "CLIENT CACHING YES", "GET k", "EXEC", "GET other"]),
        ("NOLOOP", ["MULTI", "SET k 1", "GET k", "EXEC"]),
        ("NOLOOP", ["MULTI", "SET k 1", "GET k", "CLIENT ID", "EXEC"]),
    ],
)
def test_client_tracking_includes_keys_read_in_transaction(bench: Bench, options: str, commands: list[str]) -> None:
    peer = tracking_client(bench, options)
    for command in commands:
        assert invalidation("k") not in bench.run(peer, command)
    bench.run(bench.peer(), "MSET other 2 k 2")
    assert peer.taken() == [invalidation("k")]


def test_tracking_noloop_still_reports_pop_by_blocked_client_that_own_push_served(bench: Bench) -> None:
    bench.run(bench.peer(), "BLPOP list 0")
    assert bench.run(tracking_client(bench, "BCAST NOLOOP"), "RPUSH list 1") == [1, invalidation("list")]


def test_tracking_noloop_still_reports_expiry_after_own_read(bench: Bench) -> None:
    bench.replica.runner.wall_clock_ms = lambda: bench.node.now_ms
    peer = tracking_client(bench, "NOLOOP")
    bench.run(bench.peer(), "SET k 1 PX 10")
    bench.run(peer, "GET k")
    bench.node.now_ms += 20
    bench.run(bench.peer(), "DEL other")
    bench.run(peer, "GET other")
    expire_slice(bench.machine.databases, bench.node.now_ms, 100)
    bench.turn()
    assert peer.taken() == [invalidation("k")]


def test_tracked_key_is_invalidated_when_write_finds_it_expired(bench: Bench) -> None:
    bench.replica.runner.wall_clock_ms = lambda: bench.node.now_ms
    peer = tracking_client(bench)
    bench.run(bench.peer(), "SET k 1 PX 10")
    bench.run(peer, "GET k")
    bench.node.now_ms += 20
    assert bench.run(bench.peer(), "DEL k") == [0]
    assert peer.taken() == [invalidation("k")]
