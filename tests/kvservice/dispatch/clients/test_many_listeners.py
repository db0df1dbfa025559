"""The work of a command does not grow with the subscribers, prefixes and watches that it does not concern."""

from __future__ import annotations

import pytest

from kvservice.dispatch.clients import tracking
from kvservice.node.commands.registry import TABLE
from kvservice.protocol import glob
from kvservice.protocol.reply import OK
from kvservice.protocol.tracking_mode import TrackingMode
from tests.harness.work import steps_of
from tests.kvservice.fake_node import FakeNode, texts

FEW, MANY = 20, 600
"""MANY is beyond the caches of protocol/glob and of the module re."""


def steps_of_run(node, peer, *lines):
    """Return the work of some commands once they have run before."""
    node.run(peer, *lines)
    return steps_of(lambda: node.run(peer, *lines))


def assert_flat(work):
    few, many = work(FEW), work(MANY)
    assert many < few + 100, (few, many)


def client(node, *lines):
    peer = node.peer()
    peer.protocol = 3
    node.run(peer, *lines)
    return peer


@pytest.mark.parametrize("pattern", ["room:{}:*", "room:{}:[a-z]?*", "room:{}:news"])
def test_publish_checks_only_patterns_whose_prefix_matches_channel(pattern):
    def work(count):
        node = FakeNode()
        subscriber = client(node, "PSUBSCRIBE " + " ".join(map(pattern.format, range(count))))
        assert node.run(node.peer(), "PUBLISH room:7:news hello") == [1]
        assert len(subscriber.taken()) == 1
        return steps_of_run(node, node.peer(), "PUBLISH room:7:news hello")

    assert_flat(work)


@pytest.mark.parametrize(("pattern", "compiled_max"), [("*:{}:news", 2), ("[r]oom:{}:*", 2 * MANY)])
def test_psubscribe_pattern_is_compiled_once_and_only_if_it_may_match(pattern, compiled_max, monkeypatch):
    compiled, split = [], glob.segments_of
    monkeypatch.setattr(glob, "segments_of", lambda text, *options: compiled.append(text) or split(text, *options))
    node = FakeNode()
    client(node, "PSUBSCRIBE " + " ".join(map(pattern.format, range(MANY))))
    assert node.run(node.peer(), *["PUBLISH room:7:news hello"] * 3) == [1] * 3
    assert len(compiled) <= compiled_max


def test_cost_of_disconnect_does_not_grow_with_number_of_clients_waiting_to_subscribe():
    def work(count):
        node = FakeNode()
        peers = [node.peer() for _ in range(count)]
        for peer in peers:
            node.send(peer, f"SUBSCRIBE {peer.id}")
        return steps_of(lambda: node.connections.disconnected(peers[-1]))

    assert_flat(work)


@pytest.mark.parametrize(
    "lines",
    [
        ["SET p7:key v"],
        ["SET other v"],
        ["LPUSH other v"],
        ["WATCH w", "MULTI", "SET w 1", "EXEC"],
        ["CLIENT TRACKING ON BCAST PREFIX q:", "CLIENT TRACKING OFF"],
    ],
    ids=lambda lines: lines[0],
)
def test_cost_of_command_does_not_grow_with_number_of_client_tracking_prefixes(lines):
    def work(count):
        node = FakeNode()
        peers = [client(node, f"CLIENT TRACKING ON BCAST PREFIX p{number}:") for number in range(count)]
        steps = steps_of_run(node, node.peer(), *lines)
        assert [number for number, peer in enumerate(peers) if peer.taken()] == ([7] if "p7" in lines[0] else [])
        return steps

    assert_flat(work)


def test_checking_client_tracking_prefixes_for_overlap_takes_less_than_quadratic_time():
    def tracked(numbers):
        return "CLIENT TRACKING ON BCAST " + " ".join(f"PREFIX p{number}:" for number in numbers)

    node = FakeNode()
    peer = node.peer()
    assert steps_of(lambda: node.send(peer, tracked(range(MANY)), tracked(range(MANY, 2 * MANY)))) < 400 * MANY
    assert peer.taken() == [OK, OK]
    for prefix, other in (("p7:x", "p7:"), ("p7", "p700:"), ("p", "p0:"), ("p999:", "p999:")):
        [error] = texts(node.run(peer, f"CLIENT TRACKING ON BCAST PREFIX {prefix}"))
        assert f"Prefix '{prefix}' overlaps with an existing prefix '{other}'" in error


@pytest.mark.parametrize("pending", [0, 1])
def test_full_tracking_table_is_not_scanned_on_every_read(pending, monkeypatch):
    monkeypatch.setattr(tracking, "EVICTED_SHARE", 10)
    searches, islice = [], tracking.islice
    monkeypatch.setattr(tracking, "islice", lambda *args: searches.append(args) or islice(*args))
    node = FakeNode(tracking_table_max_keys=1000)
    table, peer = node.replica.tracking, node.peer()
    table.track(peer, TrackingMode())
    peer.pending = pending
    for number in range(1500):
        table.remember(peer, TABLE.by_name[b"GET"], [b"GET", b"%d" % number])
        assert pending or table.counts()[0] <= 1000
    assert len(searches) <= 5


def test_tracking_table_counts_keys_and_key_client_pairs():
    node = FakeNode()
    counts = node.replica.tracking.counts
    first = client(node, "CLIENT TRACKING ON", "MGET a b a")
    second = client(node, "CLIENT TRACKING ON", "MGET b c")
    assert counts() == (3, 4, 0)
    node.run(node.peer(), "SET b 1")
    assert counts() == (2, 2, 0)
    second.pending = 1
    node.run(first, "FLUSHALL")
    assert counts() == (1, 1, 0)
