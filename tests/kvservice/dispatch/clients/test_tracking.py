"""Clients that cache what they read, while answers are on their way; scripts/several has what they are told."""

from __future__ import annotations

import pytest

from kvservice.dispatch.clients import tracking
from kvservice.node.commands.registry import TABLE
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


def test_a_full_table_makes_room_once_nobody_waits_for_the_answers(
    bench: Bench, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tracking, "KEYS_MAX", 3)
    peer = reader(bench, 9)
    assert bench.connections.tracking.counts()[0] == 9
    peer.pending = 0
    bench.connections.tracking.remember(peer, GET, [b"GET", b"last"])
    assert bench.connections.tracking.counts()[0] == 3


def test_keys_are_remembered_when_all_are_flushed_before_the_answer(bench: Bench) -> None:
    peer = reader(bench, 5)
    bench.connections.tracking.forget_all()
    assert bench.connections.tracking.counts()[0] == 5
    peer.pending = 0
    bench.connections.tracking.forget_all()
    assert bench.connections.tracking.counts()[0] == 0


@pytest.mark.parametrize("is_broadcast", [False, True])
def test_a_change_is_told_behind_a_reply_that_is_older(bench: Bench, is_broadcast: bool) -> None:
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
