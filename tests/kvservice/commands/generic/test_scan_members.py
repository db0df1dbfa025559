"""HSCAN, SSCAN and ZSCAN return every member that exists from the beginning to the end of the iteration."""

from __future__ import annotations

import random
from typing import Any

import pytest

from kvservice.commands.generic.scan_members import in_their_places, page
from kvservice.structures import Set, SortedSet, packed


def paged(members: Any, cursor: int, count: int) -> tuple[int, list[Any]]:
    """Return the next cursor and the items of a page."""
    first, length = page(len(members), cursor, count)
    return first, members.items(first, length)


def add(members: Any, name: bytes) -> None:
    """Add a member, whatever the collection has beside it."""
    members.put(name, *{"Hash": (b"value",), "SortedSet": (float(name),)}.get(type(members).__name__, ()))


def names_of(items: list[Any]) -> list[bytes]:
    return [item if isinstance(item, bytes) else item[0] for item in items]


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["Hash", "Set", "SortedSet"])
@pytest.mark.parametrize("seed", range(150))
def test_scan_of_changing_collection_returns_every_member_that_exists_throughout(kind: str, seed: int) -> None:
    rng = random.Random(seed)
    members = getattr(packed, kind)()
    size = rng.choice((1, 3, 15, 16, 17, 18, 40, 200))
    for number in range(size):
        add(members, b"%d" % number)
    staying = {b"%d" % number for number in range(size)}
    met: set[bytes] = set()
    cursor, added = 0, size
    while True:
        cursor, items = paged(members, cursor, rng.choice((1, 2, 10)))
        met.update(names_of(items))
        if cursor == 0:
            break
        for _ in range(rng.choice((0, 1, 5, 30))):
            if rng.random() < 0.6:
                gone = names_of([members.at(rng.randrange(len(members)))])[0] if len(members) > 1 else b""
                members.remove(gone)
                staying.discard(gone)
            else:
                add(members, b"%d" % added)
                added += 1
        if rng.random() < 0.2:
            members = members.copy()
        if (
            type(members) in (Set, SortedSet) and rng.random() < 0.2
        ):  # Another collection takes the place, as with SUNIONSTORE.
            wanted = {name: None for name in names_of(members.items()) if rng.random() < 0.8}
            wanted |= {b"%d" % number: None for number in range(added, added + 5)}
            staying.intersection_update(wanted)
            new = type(members)()
            for name in rng.sample(list(wanted), len(wanted)):
                add(new, name)
            members, added = in_their_places(members, new), added + 5
    assert staying <= met


def test_scan_of_unchanged_collection_returns_each_element_once() -> None:
    members = packed.Set()
    members.extend([b"%d" % number for number in range(1000)])
    cursor, met, calls = 0, [], 0
    while cursor or not calls:
        cursor, items = paged(members, cursor, 10)
        met += items
        calls += 1
    assert sorted(met) == sorted(members.items())
    assert calls == 100


def test_collection_scan_tolerates_stale_or_out_of_range_cursor() -> None:
    members = packed.Set()
    members.extend([b"a", b"b"])
    assert paged(members, (1 << 64) - 1, 10) == (0, [b"a", b"b"])
    assert paged(members, 1, 1 << 62) == (0, [b"a"])
    assert paged(packed.Set(), 5, 10) == (0, [])
