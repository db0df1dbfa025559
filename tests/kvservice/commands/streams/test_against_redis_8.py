"""Random histories of one busy stream, in Redan and in Redis 8.8: replies, XINFO, and DUMP in both directions."""

from __future__ import annotations

from collections.abc import Iterator
from random import Random

import hiredis
import pytest

from kvservice.commands.generic.dump import payload_of
from kvservice.rdb.streams import stream_of, stream_pieces
from kvservice.structures import Stream
from replication.feature_level import NEWEST_LEVEL
from tests.harness.inprocess import InProcess
from tests.harness.oracle import REDIS_8_8, VALKEY_9_1, Oracle
from tests.harness.sizes import sized
from tests.kvservice.commands.newer.stream_calls import DECADES_MS

pytestmark = pytest.mark.tools

FUTURE_MS = 9_000_000_000_000
"""Ids begin here, so that ``*`` does not depend on the clock and no idempotent id expires."""
SETTINGS = [b"CONFIG", b"SET", b"stream-node-max-entries", b"4"]
FULL = [b"XINFO", b"STREAM", b"s", b"FULL", b"COUNT", b"0"]
IDEMPOTENCE = (b"idmp-duration", b"idmp-maxsize", b"pids-tracked", b"iids-tracked", b"iids-added", b"iids-duplicates")
UNUSED = dict(zip(IDEMPOTENCE, (100, 100, 0, 0, 0, 0), strict=True))


@pytest.fixture
def redis() -> Iterator[Oracle]:
    with Oracle(server=REDIS_8_8) as server:
        server.send([SETTINGS])
        yield server


@pytest.fixture
def valkey() -> Iterator[Oracle]:
    with Oracle(server=VALKEY_9_1) as server:
        yield server


def some_call(rng: Random, added: int) -> list[bytes]:
    pick = rng.choice

    def entry() -> str:
        return f"{FUTURE_MS}-{rng.randint(max(0, added - 12), added + 1)}"

    ids = [entry() for _ in range(rng.randint(1, 3))]
    counted = f"IDS {len(ids)} {' '.join(ids)}"
    group, name, policy = pick("ggh"), pick(["ann", "bob"]), pick(["", "KEEPREF", "DELREF", "ACKED", "ACKED"])
    bound = pick([f"MAXLEN {{}} {rng.randint(0, 12)}", f"MINID {{}} {entry()}"])
    trim = pick([bound.format("="), bound.format("~"), bound.format("~") + f" LIMIT {rng.randint(0, 9)}"])
    fields = pick(["f 1", "f 2", "f 1 g 2", "g 2 f 1", "f 1 f 1"])
    reading = f"XREADGROUP GROUP {group} {name} {pick(['', '', '', 'NOACK'])}"
    usual = [
        *[f"XADD s * {fields}"] * 4, f"XADD s IDMP {pick('pq')} {pick('abcde')} * {fields}",
        f"XADD s IDMPAUTO {pick('pq')} * {fields}", *[f"{reading} COUNT {pick('125')} STREAMS s >"] * 3,
        f"XACK s {group} {' '.join(ids)}", f"XACKDEL s {group} {policy} {counted}",
        f"XNACK s {group} {pick(['SILENT', 'FAIL', 'FATAL'])} {counted} {pick(['', '', 'FORCE', 'RETRYCOUNT 3'])}",
        f"{reading} COUNT {pick('013')} CLAIM {DECADES_MS.decode()} STREAMS s >",
    ]  # fmt: skip
    rare = [
        f"XADD s {policy} {trim} * {fields}", f"XTRIM s {trim} {policy}", f"XTRIM s {trim} ACKED",
        f"XDELEX s {policy} {counted}", f"XDEL s {entry()}", f"{reading} CLAIM 0 STREAMS s >", f"{reading} STREAMS s 0",
        f"XCLAIM s {group} {name} {pick([0, 9 * 10**12])} {' '.join(ids)} {pick(['', 'JUSTID', 'FORCE'])}",
        f"XAUTOCLAIM s {group} {name} {pick([0, 9 * 10**12])} 0 COUNT 2", f"XGROUP DELCONSUMER s {group} {name}",
        f"XGROUP SETID s {group} {pick([entry(), '0', '$'])} {pick(['', '', 'ENTRIESREAD 1'])}",
        f"XCFGSET s IDMP-MAXSIZE {pick('23')}", f"XIDMPRECORD s p {pick('abc')} {entry()}", "XREAD STREAMS s +",
        f"XSETID s {FUTURE_MS}-{added} ENTRIESADDED {rng.randint(1, 30)}", f"XPENDING s {group}",
    ]  # fmt: skip
    return pick(rare if rng.random() < 0.25 else usual).encode().split()


def answer(server: Oracle | InProcess, call: list[bytes]):
    """Return a reply without the times in it."""
    reader = hiredis.Reader()
    reader.feed(server.send([call])[0])
    reply = reader.gets()
    if isinstance(reply, Exception):
        return str(reply)
    if call is FULL:
        return described(reply)
    if b"CLAIM" in call and reply:
        entries = [(entry, fields, idle_ms > int(DECADES_MS), times) for entry, fields, idle_ms, times in reply[0][1]]
        # Entries that were delivered in one millisecond have no fixed order.
        return entries if DECADES_MS in call else sorted(entries)
    return reply


def named(flat: list) -> dict:
    return dict(zip(flat[::2], flat[1::2], strict=True))


def described(reply: list) -> dict:
    stream = UNUSED | named(reply) | {b"radix-tree-keys": None, b"radix-tree-nodes": None}
    stream[b"groups"] = [{b"nacked-count": 0} | named(group) for group in stream[b"groups"]]
    for group in stream[b"groups"]:
        group[b"pending"] = [(entry, name, time_ms > 0, times) for entry, name, time_ms, times in group[b"pending"]]
        group[b"consumers"] = {
            consumer[b"name"]: [entry for entry, *_ in consumer[b"pending"]]
            for consumer in map(named, group[b"consumers"])
        }
    return stream


@pytest.mark.parametrize("seed", range(sized(3, 6)))
def test_random_stream_commands_and_dump_payloads_are_compatible_with_redis_8(
    redis: Oracle, valkey: Oracle, seed: int
) -> None:
    rng = Random(seed)
    for _ in range(4):
        ours, history = InProcess(), []
        ours.context.thresholds.stream_node_max_entries = 4
        first = ["DEL s", f"XADD s {FUTURE_MS}-0 f 0", "XGROUP CREATE s g 0", "XGROUP CREATE s h 0"]
        for server in (ours, redis):
            server.send([line.encode().split() for line in first])
        for _ in range(120):
            call = some_call(rng, ours.databases[0].get(b"s").last_id & 0xFFFF)
            history.append(b" ".join(call).decode())
            assert answer(ours, call) == answer(redis, call), history
            assert answer(ours, FULL) == answer(redis, FULL), history
        check_dumps(ours, redis, valkey)


def check_dumps(ours: InProcess, redis: Oracle, valkey: Oracle) -> None:
    expected, stream = answer(ours, FULL), ours.databases[0].get(b"s")
    theirs = InProcess()
    theirs.databases[0].set(b"s", stream_of(answer(redis, [b"DUMP", b"s"])[:-10], NEWEST_LEVEL))
    assert answer(theirs, FULL) == expected
    for server, portable in ((redis, False), (valkey, True)):
        payload = payload_of(b"".join(stream_pieces(stream, portable=portable)))
        assert answer(server, [b"RESTORE", b"s", b"0", payload, b"REPLACE"]) == b"OK"
    assert answer(redis, FULL) == expected
    exported = answer(valkey, FULL)
    assert exported[b"entries"] == expected[b"entries"]
    assert [group[b"pending"] for group in exported[b"groups"]] == [group[b"pending"] for group in expected[b"groups"]]
    for call in (b"XADD s IDMPAUTO p * f 1 g 2", b"XREADGROUP GROUP g eve CLAIM %b STREAMS s >" % DECADES_MS):
        assert answer(ours, call.split()) == answer(theirs, call.split()) == answer(redis, call.split())


def usual_call(rng: Random, added: int) -> str:
    """Return what a consumer may say next, or what changes the stream under it."""
    entry = f"1-{rng.randint(0, added + 1)}"
    options = rng.choice(["", "COUNT 1", "count 2 noack", "COUNT 0", "NOACK COUNT 130", "BLOCK 1 COUNT 40", "COUNT 01"])
    name = rng.choice(["ann", "bob"])
    rare = [
        f"XDEL s {entry}", f"XGROUP SETID s g {entry}", f"XGROUP DELCONSUMER s g {name}", "COPY s t REPLACE",
        f"XREADGROUP GROUP g {name} COUNT 3 STREAMS t >", f"XACK t g {entry}", "XACK s g 1-01 1 1-", "XACK s none 1-1",
        f"XTRIM s MINID 1-{added // 4}", "XREADGROUP GROUP g ann COUNT STREAMS s >",
        f"XREADGROUP GROUP g {name} COUNT 2 CLAIM {DECADES_MS.decode()} STREAMS t >",
        "XACK none g 1-1", "XACK text g 1-1",
        "XREADGROUP GROUP g ann STREAMS text >", f"XNACK s g FAIL IDS 1 {entry} FORCE",
    ]  # fmt: skip
    acked = " ".join(f"1-{number}" for number in range(max(1, added - rng.randint(1, 150)), added + 1))
    usual = [f"XREADGROUP GROUP g {name} {options} STREAMS s >"] * 4 + [f"XACK s g {entry}", f"XACK s g {acked} 0-1"]
    return rng.choice(rare if rng.random() < 0.2 else usual)


@pytest.mark.parametrize("seed", range(sized(1, 3)))
def test_consumers_of_a_long_stream_get_the_replies_of_redis_8(redis: Oracle, seed: int) -> None:
    ours, rng, added = InProcess(), Random(seed), 0
    ours.context.thresholds.stream_node_max_entries = 4
    for server in (ours, redis):
        server.send([b"XGROUP CREATE s g 0 MKSTREAM".split(), b"SET text 1".split()])
    for step in range(500):
        numbers = range(added + 1, added + 1 + rng.choice([0, 0, 0, 1, 3, 30]))
        added += len(numbers)
        for server in (ours, redis) if numbers else ():
            server.send([f"XADD s 1-{number} n {number}".encode().split() for number in numbers])
        call = usual_call(rng, added).encode().split()
        assert answer(ours, call) == answer(redis, call), call
        if step % 50 == 49:
            assert answer(ours, FULL) == answer(redis, FULL)
            stream, loaded = ours.databases[0].get(b"s"), Stream()
            loaded.extend(stream.items())
            assert (loaded.digest(), loaded.heap, len(loaded)) == (stream.digest(), stream.heap, len(stream))
