"""Groups of consumers: what scripts/commands/stream_groups.txt does not show, such as times, memory and events."""

from __future__ import annotations

from random import Random

import pytest

from kvservice.keyspace.values import EXPIRY_BYTES, cost_of, key_cost
from kvservice.protocol.reply import NULL_ARRAY, MapReply, Reply
from kvservice.structures import Stream
from kvservice.structures.id_map import FULL
from tests.harness.inprocess import START_MS, InProcess
from tests.harness.sizes import sized
from tests.kvservice.commands.strategies import pool_of, stores

CALLS = ("xgroup", "xreadgroup", "xack", "xclaim", "xautoclaim", "xadd", "xdel", "xtrim")


@pytest.fixture
def ours() -> InProcess:
    """Three entries, and a group that has read none."""
    server = InProcess()
    for number in (1, 2, 3):
        server.say(f"XADD s 1-{number} n {number}")
    server.say("XGROUP CREATE s g 0")
    return server


def stream_of(ours: InProcess) -> Stream:
    value = ours.databases[0].get(b"s")
    assert isinstance(value, Stream)
    return value


def described(ours: InProcess, command: str) -> dict[Reply, Reply]:
    """Return the last of the groups or consumers that a command tells of."""
    reply = ours.say(command)
    assert isinstance(reply, list)
    last = reply[-1]
    assert isinstance(last, dict)
    return last


def test_xinfo_consumers_counts_idle_from_last_request_and_inactive_from_last_delivery(ours: InProcess) -> None:
    ours.say("XREADGROUP GROUP g ann COUNT 1 STREAMS s >")
    ours.pass_ms(1000)
    ours.say("XREADGROUP GROUP g ann STREAMS s 0")
    ours.pass_ms(500)
    assert described(ours, "XINFO CONSUMERS s g") == {b"name": b"ann", b"pending": 1, b"idle": 500, b"inactive": 1500}
    ours.say("XREADGROUP GROUP g bob NOACK STREAMS s >")
    assert described(ours, "XINFO CONSUMERS s g") == {b"name": b"bob", b"pending": 0, b"idle": 0, b"inactive": -1}


def test_idle_time_of_pending_stream_entry_is_measured_by_leader_timestamps(ours: InProcess) -> None:
    ours.say("XREADGROUP GROUP g ann STREAMS s >")
    ours.pass_ms(100)
    assert ours.say("XPENDING s g IDLE 100 - + 1") == [[b"1-1", b"ann", 100, 1]]
    assert ours.say("XPENDING s g IDLE 101 - + 1") == []
    assert ours.say("XCLAIM s g bob 101 1-1") == []
    assert ours.say("XCLAIM s g bob 100 1-1 IDLE 40 JUSTID") == [b"1-1"]
    assert ours.say("XPENDING s g - + 1") == [[b"1-1", b"bob", 40, 1]]
    assert ours.say(f"XCLAIM s g bob 0 1-1 TIME {START_MS + 99} JUSTID") == [b"1-1"]
    assert ours.say("XPENDING s g - + 1") == [[b"1-1", b"bob", 1, 1]]
    assert ours.say("XAUTOCLAIM s g eve 100 - JUSTID") == [b"0-0", [b"1-2", b"1-3"], []]


def test_xautoclaim_scans_at_most_ten_times_count_entries(ours: InProcess) -> None:
    for number in range(4, 31):
        ours.say(f"XADD s 1-{number} n {number}")
    ours.say("XREADGROUP GROUP g ann STREAMS s >")
    assert ours.say("XAUTOCLAIM s g bob 1000 0 COUNT 2") == [b"1-21", [], []]
    assert ours.say("XAUTOCLAIM s g bob 1000 1-21 COUNT 2") == [b"0-0", [], []]


def test_stream_entry_redelivered_after_setid_belongs_only_to_new_consumer(ours: InProcess) -> None:
    ours.say("XREADGROUP GROUP g ann STREAMS s >")
    ours.say("XGROUP SETID s g 1-1")
    ours.say("XREADGROUP GROUP g bob STREAMS s >")
    assert ours.say("XPENDING s g") == [3, b"1-1", b"1-3", [[b"ann", b"1"], [b"bob", b"2"]]]


def test_xreadgroup_accepts_same_stream_twice(ours: InProcess) -> None:
    reply = ours.say("XREADGROUP GROUP g ann COUNT 2 STREAMS s s > >")
    assert isinstance(reply, MapReply)
    assert [len(entries) for entries in reply[1::2] if isinstance(entries, list)] == [2, 1]
    assert ours.say("XREADGROUP GROUP g ann STREAMS s s > >") is NULL_ARRAY


def test_consumer_group_commands_emit_same_keyspace_events_as_redis(ours: InProcess) -> None:
    told: list[tuple[bytes, bytes, bytes]] = []
    ours.context.on_event = lambda *event: told.append(event)
    for line, events in {
        "XGROUP CREATE s h 0": "xgroup-create",
        "XGROUP CREATE t g 0 MKSTREAM": "xgroup-create",
        "XGROUP SETID s g 0": "xgroup-setid",
        "XGROUP CREATECONSUMER s g c": "xgroup-createconsumer",
        "XREADGROUP GROUP g c COUNT 1 STREAMS s >": "",
        "XREADGROUP GROUP g new STREAMS s t > >": "xgroup-createconsumer xgroup-createconsumer",
        "XACK s g 1-1": "",
        "XCLAIM s g c2 0 1-2": "xgroup-createconsumer",
        "XAUTOCLAIM s g c3 0 0": "xgroup-createconsumer",
        "XGROUP DELCONSUMER s g c": "xgroup-delconsumer",
        "XGROUP DELCONSUMER s g nobody": "",
        "XGROUP DESTROY s g": "xgroup-destroy",
        "XGROUP DESTROY s nothing": "",
    }.items():
        told.clear()
        ours.say(line)
        assert (line, " ".join(name.decode() for _, name, _ in told)) == (line, events)
        assert {kind for kind, _, _ in told} <= {b"t"}


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(sized(2, 4)))
def test_memory_accounted_for_streams_stays_exact_after_random_commands(seed: int) -> None:
    ours, rng = InProcess(), Random(seed)
    calls = [call for name in CALLS for call in pool_of(name)]
    db = ours.databases[0]
    for step in range(1500):
        ours.run(*rng.choice(calls if step % 4 else stores("groups")))
        keys = list(db.items())
        stored = sum(key_cost(key) + cost_of(value) for key, value in keys)
        assert db.bytes_used == stored + EXPIRY_BYTES * db.expiry_count, f"step {step}"
        if step % 50 == 0:
            for _, value in keys:
                assert isinstance(value, Stream)
                again = Stream()
                again.extend(value.items())
                assert (again.digest(), again.cost) == (value.digest(), value.cost), f"step {step}"


def test_consumer_can_reread_many_pending_entries_and_delconsumer_removes_them() -> None:
    ours = InProcess()
    ours.say("XGROUP CREATE s g 0 MKSTREAM")
    for number in range(1, 6 * FULL + 1):
        ours.say(f"XADD s 1-{number} n {number}")
    # Ann has whole blocks, and parts of others.
    for name, count in (("bob", 30), ("ann", 3 * FULL), ("bob", 1), ("ann", 9), ("bob", FULL + 60), ("ann", FULL)):
        ours.say(f"XREADGROUP GROUP g {name} COUNT {count} STREAMS s >")
    of_ann = [*range(31, 3 * FULL + 31), *range(3 * FULL + 32, 3 * FULL + 41), *range(5 * FULL + 1, 6 * FULL + 1)]
    ours.say("XDEL s 1-150")
    ours.say("XCLAIM s g ann 0 1-160 RETRYCOUNT 7")
    ours.say("COPY s before")
    before, of_bob = ours.say("XPENDING before g - + 1000"), ours.say("XPENDING s g - + 1000 bob")
    again = [[b"1-%d" % number, NULL_ARRAY if number == 150 else [b"n", b"%d" % number]] for number in of_ann]
    assert ours.say("XREADGROUP GROUP g ann STREAMS s 0") == [b"s", again]
    times = {150: 1, 160: 8}
    assert ours.say("XPENDING s g - + 1000 ann") == [[b"1-%d" % each, b"ann", 0, times.get(each, 2)] for each in of_ann]
    assert ours.say("XGROUP DELCONSUMER s g ann") == len(of_ann)
    assert ours.say("XPENDING s g - + 1000") == of_bob
    assert ours.say("XPENDING s g") == [FULL + 91, b"1-1", b"1-500", [[b"bob", b"191"]]]
    assert ours.say("XACK s g 1-30 1-31 1-331 1-500 1-501") == 3
    assert ours.say("XPENDING before g - + 1000") == before, "a copy shares its blocks and stays as it was"
