"""HyperLogLogs are stored as in Redis, and PFCOUNT changes nothing."""

from __future__ import annotations

from random import Random

import pytest

from kvservice.commands.hyperloglog import estimates, registers
from kvservice.commands.hyperloglog.registers_compiled import (
    estimate_of,
    registers_of,
    united,
    with_elements,
    with_registers,
)
from kvservice.protocol.reply import OK, ErrorReply
from tests.harness.inprocess import InProcess
from tests.harness.oracle import Oracle
from tests.harness.resp2 import bulk_of

USUAL_BYTES_MAX = 3000


def elements_of(rng: Random, count: int) -> list[bytes]:
    """Return texts of all lengths around the eight bytes that are hashed at a time."""
    return [rng.randbytes(rng.choice([0, 1, 3, 7, 8, 9, 15, 16, 17, 40])) for _ in range(count)]


@pytest.mark.slow
@pytest.mark.parametrize("sparse_bytes_max", [0, 18, 19, 40, 300, USUAL_BYTES_MAX, 20_000])
def test_hyperloglog_is_stored_and_merged_as_in_redis_under_any_sparse_limit(sparse_bytes_max: int) -> None:
    rng, text = Random(sparse_bytes_max), registers.EMPTY
    with Oracle() as redis:
        redis.send([[b"CONFIG", b"SET", b"hll-sparse-max-bytes", b"%d" % sparse_bytes_max]])
        for count in (1, 2, 5, 30, 200, 700, 3000, 20_000):
            elements = elements_of(rng, count)
            redis.send([[b"PFADD", b"h", *elements], [b"DEL", b"merged"], [b"PFMERGE", b"merged", b"h"]])
            added, merged = map(bulk_of, redis.send([[b"GET", b"h"], [b"GET", b"merged"]]))
            raised = bytes(with_elements(text, elements, 0, sparse_bytes_max)[0])
            assert raised[registers.HEAD_BYTES :] == added[registers.HEAD_BYTES :]
            values, dense = registers_of(raised), united(None, raised)
            assert dense is not None
            assert registers_of(merged) == registers_of(dense) == values
            assert united(dense.copy(), text) == dense
            assert [b":%d\r\n" % estimate_of(each) for each in (raised, dense)] == redis.send([[b"PFCOUNT", b"h"]] * 2)
            rebuilt = with_registers(registers.EMPTY, dense, sparse_bytes_max)
            assert registers_of(rebuilt) == values
            if raised[registers.ENCODING_AT] == registers.SPARSE:
                assert rebuilt[registers.HEAD_BYTES :] == merged[registers.HEAD_BYTES :]
            text = raised


@pytest.mark.slow
def test_sparse_hyperloglog_is_corrupt_unless_its_runs_cover_exactly_all_registers() -> None:
    rng = Random(1)
    sound = 0
    for _ in range(3000):
        body = bytearray(with_elements(registers.EMPTY, elements_of(rng, 20), 0, USUAL_BYTES_MAX)[0])
        for _ in range(rng.randrange(4)):
            body[rng.randrange(registers.HEAD_BYTES, len(body))] = rng.randrange(256)
        text = bytes(body[: len(body) - rng.choice([0, 0, 1, 2])])
        values = b"".join(bytes([max(value, 0)]) * run for value, run in registers.runs_of(text))
        is_sound = len(values) == registers.REGISTERS
        assert registers_of(text) == (values if is_sound else None)
        assert (estimate_of(text) is not None) == is_sound
        elements = elements_of(rng, 3)
        raised, changes = with_elements(text, elements, 0, 60)
        if is_sound:
            alone = with_elements(registers.EMPTY, elements, 0, USUAL_BYTES_MAX)[0]
            assert registers_of(raised) == registers_of(united(united(None, text), alone))
        else:
            assert raised == text if changes < 0 else registers_of(raised) is None
        sound += is_sound
    assert 0 < sound < 3000


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_hyperloglog_bytes_and_estimate_match_redis(ours: InProcess, oracle: Oracle, seed: int) -> None:
    rng = Random(seed)
    oracle.send([[b"FLUSHALL"]])
    added = 0
    while added < 60_000:
        elements = elements_of(rng, rng.choice([1, 1, 2, 10, 100, 1 + added]))
        added += len(elements)
        changed, text = oracle.send([[b"PFADD", b"h", *elements], [b"GET", b"h"]])
        assert b":%d\r\n" % ours.run(b"PFADD", b"h", *elements) == changed  # type: ignore[str-format]
        mine = ours.run(b"GET", b"h")
        assert isinstance(mine, bytes)
        theirs = bulk_of(text)
        # Redis has noted its estimate, and keeps it with a mark once it is out of date.
        assert mine[:8] + mine[16:] == theirs[:8] + theirs[16:]
        if changed == b":1\r\n":
            assert mine[15] == theirs[15] == registers.OUT_OF_DATE
        (estimate,) = oracle.send([[b"PFCOUNT", b"h"]])
        assert b":%d\r\n" % ours.run(b"PFCOUNT", b"h") == estimate  # type: ignore[str-format]
    assert mine[4] == registers.DENSE


def test_pfcount_does_not_modify_key(ours: InProcess) -> None:
    ours.run(b"PFADD", b"h", b"a", b"b")
    before, changes = ours.run(b"GET", b"h"), ours.context.db.changes
    assert ours.run(b"PFCOUNT", b"h") == 2
    assert (ours.run(b"GET", b"h"), ours.context.db.changes) == (before, changes)


def test_union_of_dense_hyperloglogs_has_the_higher_of_every_two_register_values() -> None:
    def dense(values: list[int]) -> bytearray:
        bits = int("".join(f"{value:06b}" for value in reversed(values)), 2)
        return bytearray(registers.MAGIC + bytes(12) + bits.to_bytes(len(values) * 6 // 8, "little"))

    pairs = [divmod(number % 4096, 64) for number in range(registers.REGISTERS)]
    Random(2).shuffle(pairs)
    ours, theirs = map(list, zip(*pairs, strict=True))
    assert registers_of(dense(ours)) == bytes(ours)
    assert united(dense(ours), dense(theirs)) == dense([*map(max, pairs)])


@pytest.mark.parametrize("count", [200, 5000])
@pytest.mark.parametrize(
    "change",
    ["PFADD h u v w x y z", "PFMERGE h other", "RENAME other h", "SETRANGE h 16 ~~~~~~", "BITFIELD h SET u32 128 -1"],
)
def test_pfcount_notices_every_change_of_a_key_that_it_has_counted(ours: InProcess, change: str, count: int) -> None:
    ours.run(b"PFADD", b"h", *(b"%d" % number for number in range(count)))
    ours.run(b"PFADD", b"other", *(b"o%d" % number for number in range(count + 50)))
    before = ours.say("PFCOUNT h")
    ours.say(change)
    assert ours.say("PFCOUNT h") == ours.say("PFCOUNT h h") != before


def test_kept_estimates_are_reused_and_take_bounded_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    kept, text, counted = estimates.Estimates(), united(None, registers.EMPTY), []
    monkeypatch.setattr(estimates, "estimate_of", lambda text: counted.append(text) or 7)
    for number in range(1000):
        assert [kept.fetch(b"%d" % number, text) for _ in range(2)] == [7, 7]
    assert len(counted) == 1000
    assert sum(len(each) for each, _ in kept._known.values()) < kept.size_bytes <= estimates.BYTES_MAX


def test_pfcount_returns_cardinality_cached_by_redis(ours: InProcess) -> None:
    ours.run(b"SET", b"h", registers.EMPTY[:8] + (77).to_bytes(8, "little") + registers.EMPTY[16:])
    assert ours.run(b"PFCOUNT", b"h") == 77
    assert ours.run(b"PFADD", b"h", b"a") == 1
    assert ours.run(b"PFCOUNT", b"h") == 1


def test_pfadd_rejects_corrupt_hyperloglog_and_leaves_it_unchanged(ours: InProcess) -> None:
    text = registers.EMPTY[:-1] + b"\x00"
    ours.run(b"SET", b"h", text)
    # The first element has its register within what is left, and the last one has not.
    reply = ours.run(b"PFADD", b"h", *(b"%d" % number for number in range(1000)))
    assert isinstance(reply, ErrorReply)
    assert reply.text == b"INVALIDOBJ Corrupted HLL object detected"
    assert ours.run(b"GET", b"h") == text


def test_pfselftest_detects_wrong_estimates(ours: InProcess, monkeypatch: pytest.MonkeyPatch) -> None:
    assert ours.run(b"PFSELFTEST") == OK
    monkeypatch.setattr("kvservice.commands.hyperloglog.hyperloglog.estimate_of", lambda text: estimate_of(text) // 2)
    reply = ours.run(b"PFSELFTEST")
    assert isinstance(reply, ErrorReply)
    assert reply.text.startswith(b"ERR TESTFAILED")
