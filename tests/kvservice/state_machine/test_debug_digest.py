"""The digest of a dataset: a large collection comes in pieces, and counts as if it had come whole."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from kvservice.keyspace.database import Clock, Database
from kvservice.keyspace.value_types import type_of
from kvservice.state_machine.debug_digest import DatasetDigest
from kvservice.state_machine.snapshot import SnapshotWalk
from kvservice.structures import Collection, Hash, List, Set, SortedSet

NOW_MS = 1000
NAMES = [b"%d" % number for number in range(100)]
ITEMS: list[tuple[type[Collection], list[Any]]] = [
    (List, NAMES),
    (Set, NAMES),
    (Hash, [(name, name) for name in NAMES]),
    (SortedSet, [(name, float(name)) for name in NAMES]),
]


def part(key: bytes, value_class: type[Collection], items: list[Any], due_ms: int | None = None, db: int = 0) -> object:
    """Return a part of a walk that has one collection, or a piece of one."""
    return db, 7, {key: None}, None if due_ms is None else [due_ms], [(key, type_of(value_class()).code, [1, items])]


def digest_of(*chunks: list[object]) -> int:
    digest = DatasetDigest(NOW_MS)
    for parts in chunks:
        digest.add(msgspec.msgpack.encode((parts, [], None)))
    return digest.total()


@pytest.mark.parametrize(("value_class", "items"), ITEMS, ids=lambda each: getattr(each, "__name__", ""))
@pytest.mark.parametrize("due_ms", [None, NOW_MS + 1, NOW_MS])
def test_debug_digest_of_collection_in_pieces_equals_digest_of_whole(
    value_class: type[Collection], items: list[Any], due_ms: int | None
) -> None:
    other = part(b"other", List, [b"x"])
    whole = digest_of([part(b"k", value_class, items, due_ms), other])
    first, *rest = (items[at : at + 30] for at in range(0, len(items), 30))
    # The first piece alone has the deadline.
    pieces = [part(b"k", value_class, first, due_ms), *(part(b"k", value_class, some) for some in rest)]
    assert digest_of([*pieces, other]) == whole
    assert digest_of([other, pieces[0]], *([piece] for piece in pieces[1:])) == whole
    assert (whole == digest_of([other])) == (due_ms == NOW_MS)


def test_debug_digest_distinguishes_same_key_in_different_databases() -> None:
    one, same = part(b"k", List, [b"x"]), part(b"k", List, [b"x"], db=1)
    assert digest_of([one, same]) == digest_of([one], [same])
    assert len({digest_of([one, same]), digest_of([one, one]), digest_of([one]), digest_of([same])}) == 4


@pytest.mark.slow
@pytest.mark.parametrize(("value_class", "items"), ITEMS, ids=lambda each: getattr(each, "__name__", ""))
def test_debug_digest_is_independent_of_scan_step_size(value_class: type[Collection], items: list[Any]) -> None:
    db = Database(3, Clock())
    for number in range(5):
        value = value_class()
        for copy in range(40 if number % 2 else 1):
            value.extend([other_item(item, copy) for item in items])
        db.set(b"{tag}%d" % number, value)
        db.set(b"{tag}text%d" % number, b"x")
    db.set_expiry(b"{tag}1", NOW_MS + 1)
    found = []
    for budget in (7, 1000, 1_000_000):
        walk, digest, chunks = SnapshotWalk([db]), DatasetDigest(NOW_MS), 0
        while (chunk := walk.next_slice(budget)) is not None:
            digest.add(chunk)
            chunks += 1
        found.append((digest.total(), chunks > 100))
    assert found == [(found[0][0], True), (found[0][0], False), (found[0][0], False)]


def other_item(item: Any, copy: int) -> Any:
    """Return an item with another text."""
    return b"%d:%b" % (copy, item) if type(item) is bytes else (b"%d:%b" % (copy, item[0]), item[1])
