"""HyperLogLogs are stored as in Redis, and PFCOUNT changes nothing."""

from __future__ import annotations

from random import Random

import pytest

from kvservice.commands.hyperloglog import registers
from kvservice.commands.hyperloglog.registers_compiled import histogram, united, with_elements, with_registers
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
            values = united(registers.NO_REGISTERS, raised)
            assert values is not None
            assert united(values, text) == united(registers.NO_REGISTERS, merged) == values
            assert histogram(values) == [values.count(value) for value in range(64)]
            rebuilt = with_registers(registers.EMPTY, values, sparse_bytes_max)
            assert united(registers.NO_REGISTERS, rebuilt) == values
            if raised[registers.ENCODING_AT] == registers.SPARSE:
                assert rebuilt[registers.HEAD_BYTES :] == merged[registers.HEAD_BYTES :]
            text = raised


@pytest.mark.slow
def test_sparse_hyperloglog_is_corrupt_unless_its_runs_cover_exactly_all_registers() -> None:
    rng = Random(1)
    sound = 0
    for _ in range(3000):
        body = with_elements(registers.EMPTY, elements_of(rng, 20), 0, USUAL_BYTES_MAX)[0]
        for _ in range(rng.randrange(4)):
            body[rng.randrange(registers.HEAD_BYTES, len(body))] = rng.randrange(256)
        text = bytes(body[: len(body) - rng.choice([0, 0, 1, 2])])
        values = b"".join(bytes([max(value, 0)]) * run for value, run in registers.runs_of(text))
        is_sound = len(values) == registers.REGISTERS
        assert united(registers.NO_REGISTERS, text) == (values if is_sound else None)
        elements = elements_of(rng, 3)
        raised, changes = with_elements(text, elements, 0, 60)
        if is_sound:
            alone = with_elements(registers.EMPTY, elements, 0, USUAL_BYTES_MAX)[0]
            assert united(registers.NO_REGISTERS, raised) == united(values, alone)
        else:
            assert raised == text if changes < 0 else united(registers.NO_REGISTERS, raised) is None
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
    monkeypatch.setattr("kvservice.commands.hyperloglog.hyperloglog.estimated", lambda counts: counts[1])
    reply = ours.run(b"PFSELFTEST")
    assert isinstance(reply, ErrorReply)
    assert reply.text.startswith(b"ERR TESTFAILED")
