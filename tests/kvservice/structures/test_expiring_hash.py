"""A hash with deadlines is compared with a simple model, however it stores them."""

from __future__ import annotations

import gc
import sys
import tracemalloc
from binascii import crc32
from random import Random

import pytest

from kvservice.structures import ExpiringHash, Hash
from kvservice.structures.expiring_hash import DEADLINE_MAX_MS
from tests.kvservice.structures.models import Rows

NAMES = [b"", b"n" * 255, *[b"%d" % number for number in range(400)]]
TIMES_MS = [1, 2, 1 << 16, 1 << 32, *range(1_800_000_000_000, 1_800_000_000_020), DEADLINE_MAX_MS]


def by_deadline(deadlines: dict[bytes, int]) -> list[tuple[bytes, int]]:
    return sorted(deadlines.items(), key=lambda pair: pair[::-1])


def check(ours: ExpiringHash, model: Rows, deadlines: dict[bytes, int]) -> None:
    items = [(name, value, deadlines.get(name, 0)) for name, value in model.items()]
    assert (ours.items(), ours.items(3, 5), len(ours)) == (items, items[3:8], len(items))
    assert ours.deadlines.range(0, len(ours)) == by_deadline(deadlines)
    loaded = ExpiringHash()
    loaded.extend(items)
    # The formula of the releases.
    weights = sum(crc32(name, crc32(time_ms.to_bytes(8, "little"))) for name, time_ms in deadlines.items())
    assert ours.digest() == loaded.digest() == weights % (1 << 32) << 32 | model.digest()


@pytest.mark.parametrize("share", [0.02, 0.7])
@pytest.mark.parametrize("size", [3, 20, 128, 400])
def test_expiring_hash_and_its_copies_match_reference_implementation(size: int, share: float) -> None:
    rng = Random(f"{size} {share}")
    ours, model, deadlines = ExpiringHash(), Rows(), dict[bytes, int]()
    for step in range(300 + size * 10):
        name, time_ms, roll = rng.choice(NAMES[:size]), rng.choice(TIMES_MS), rng.random()
        if roll < 0.7:
            assert ours.put(name, b"%d" % step) == model.put(name, b"%d" % step)
            deadlines.pop(name, None)
            for each_ms in (rng.choice(TIMES_MS), time_ms) if rng.random() < share else ():
                ours.set_deadline(name, each_ms)
                deadlines[name] = each_ms
        elif roll < 0.8:
            assert ours.persist(name) == (deadlines.pop(name, None) is not None)
        elif roll < 0.97:
            assert ours.remove(name) == model.remove(name)
            deadlines.pop(name, None)
        else:
            due = [name for name, each_ms in by_deadline(deadlines) if each_ms <= time_ms]
            assert set(ours.due_among(NAMES, time_ms)) == set(due)
            assert (ours.count_due(time_ms), ours.remove_due(time_ms, 3)) == (len(due), len(due[:3]))
            for gone in due[:3]:
                model.remove(gone)
                del deadlines[gone]
        assert ours.deadline_of(name) == deadlines.get(name)
        assert ours.earliest_ms == min(deadlines.values(), default=None)
        if step % (1 + size // 4) == 0:
            ours, old = ours.copy(), ours
            assert ours.cost == old.cost
            old.remove_due(DEADLINE_MAX_MS, 5)
            while old.free(2):
                pass
            check(ours, model, deadlines)


@pytest.mark.parametrize("size", [16, 17, 128, 129, 300])
def test_deadlines_of_the_first_fields_follow_them_when_others_are_removed(size: int) -> None:
    ours, model = ExpiringHash(), Rows()
    deadlines = {name: 1000 - at for at, name in enumerate(NAMES[: min(size, 128)])}
    ours.extend([(name, b"v", deadlines.get(name, 0)) for name in NAMES[:size]])
    for name in NAMES[:size]:
        model.put(name, b"v")
    for name in Random(size).sample(NAMES[:size], size):
        assert ours.remove(name) == model.remove(name)
        deadlines.pop(name, None)
        assert ours.items() == [(name, b"v", deadlines.get(name, 0)) for name in model.keys]
    check(ours, model, deadlines)


def test_freeing_an_expiring_hash_spares_a_plain_hash_that_is_still_in_use() -> None:
    fields = Hash()
    fields.extend([(name, b"v") for name in NAMES])
    before, ours = sys.getrefcount(fields), ExpiringHash(fields)
    ours.set_deadline(NAMES[-1], 5)
    while ours.free(1):
        pass
    del ours
    assert fields.items() == [(name, b"v") for name in NAMES]
    assert sys.getrefcount(fields) == before


@pytest.mark.parametrize("size", [2, 100, 200])
def test_cost_of_an_expiring_hash_is_what_it_allocates(size: int) -> None:
    items = [(b"field%d" % number, b"v" * 16, 1000 + number) for number in range(size)]
    hashes = [ExpiringHash()] * 200
    tracemalloc.start()
    try:
        for at in range(len(hashes)):
            hashes[at] = ExpiringHash()
            hashes[at].extend(items)
        allocated = tracemalloc.get_traced_memory()[0] / len(hashes)
    finally:
        tracemalloc.stop()
    assert not gc.is_tracked(hashes[0])
    assert hashes[0].cost == pytest.approx(allocated, rel=0.05)
    assert size > 128 or hashes[0].cost - hashes[0].fields.cost <= 34 + 7 * size
