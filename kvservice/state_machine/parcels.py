"""The content of a parcel: what leaves a shard with some slots, and how the next shard loads it.

Layout: a sequence of frames, each an 8-byte length and a msgpack array. The sequence is cut into chunks of
``CHUNK_BYTES`` wherever that falls, so that no value is too long for a log entry. The frames are, in this order:

    head        the number of databases that the keys need, the greatest key version so far, and whether the parcel is
                the first for its target
    forgotten   from feature level 8 on: the log's time, and that of the newest forgotten request id
    retried     the ids of the slots that a retry has run under (state_machine/tables/retries)
    library     a function library: only in a first parcel
    script      a cached script that the target may lack
    unplaced    answers to request ids from before there were slots to record: only in a first parcel
    answers     answers to request ids of the slots
    held        one reply of the slots that is held for a retry
    popped      from feature level 9 on: receipts for elements that may be put back (state_machine/tables/popped_keys)
    keys        a part of a slot, as in a snapshot (state_machine/snapshot)

Guarantees: every node packs the same content, whichever expired keys it still has. Both directions pause. Packing
removes no live key and no answer, so a failure there loses nothing.
Leaves to the caller: ownership and epochs (commands/internal/shard_moves).
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Sequence
from typing import Any, Final, cast

import msgspec

from kvservice.keyspace.database import Database, TooFewDatabases
from kvservice.keyspace.pausing import PIECE, paced, pause, pieces
from kvservice.keyspace.sliced_sort import sorted_with_pauses
from kvservice.keyspace.slots import NO_SLOT
from kvservice.keyspace.value_types import type_of
from kvservice.keyspace.values import Value
from kvservice.state_machine.behaviour_levels import RETRIES_HAVE_AGES
from kvservice.state_machine.context import Context
from kvservice.state_machine.snapshot import Part, SnapshotLoader
from kvservice.state_machine.snapshot_values import CHUNK_BYTES, PLAIN, InPieces, Other, PieceReader, Plain, has_pieces
from kvservice.state_machine.tables.blocked_clients import BlockedClientTable
from kvservice.state_machine.tables.held_replies import HeldReplies
from kvservice.state_machine.tables.libraries import Libraries
from kvservice.state_machine.tables.popped_keys import RECEIPT_MS
from kvservice.state_machine.tables.registry import Record
from kvservice.state_machine.tables.request_ids import Answer
from kvservice.state_machine.tables.retries import RetryTable
from kvservice.state_machine.tables.scripts import Scripts
from kvservice.state_machine.tables.versions import VersionTable
from kvservice.structures.untracked import untracked

LENGTH_BYTES: Final = 8
FRAME_BYTES: Final = 32 * 1024
"""A frame of keys ends at this size: a few milliseconds of work, if it is made of small elements."""

Frame = Sequence[Any]
LiveKeys = list[tuple[Database, int, list[bytes]]]
"""The live keys of each database and slot that has some."""

_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(list[Any]).decode


def pack(
    context: Context, slots: Sequence[int], known_scripts: Container[bytes] | None, *, is_first: bool
) -> tuple[list[bytes], LiveKeys]:
    """Return the keys and the answers of some slots as chunks, and the keys for ``remove``.

    ``known_scripts`` are the digests of the scripts that the target has. With None, only a first parcel has scripts.
    """
    chunks: list[bytes] = []
    rest = bytearray()
    places = [(db, slot) for db in context.databases if db.key_count for slot in slots if db.table.count_in_slot(slot)]
    live = [(db, slot, keys) for db, slot in places if (keys := _live_keys(db, slot))]
    has_scripts = is_first or known_scripts is not None
    scripts = context.tables.of(Scripts).records_except(known_scripts or ()) if has_scripts else []
    for frame in paced(_frames(context, slots, live, scripts, is_first)):
        encoded = _encode(frame)
        rest += len(encoded).to_bytes(LENGTH_BYTES, "big")
        rest += encoded
        while len(rest) > CHUNK_BYTES:
            chunks.append(bytes(rest[:CHUNK_BYTES]))
            del rest[:CHUNK_BYTES]
            pause()
    chunks.append(bytes(rest))
    return chunks, live


def remove(context: Context, slots: Sequence[int], live: LiveKeys) -> None:
    """Remove what ``pack`` has packed. That empties the lists of ``live``, so that they are freed in pieces too."""
    context.request_ids.remove_slots(slots)
    context.tables.of(HeldReplies).remove_slots(frozenset(slots))
    context.tables.of(BlockedClientTable).forget_origins({*slots})
    for db, _slot, keys in paced(live):
        for _ in paced(range(0, len(keys), PIECE)):
            for key in keys[-PIECE:]:
                db.remove(key)
            del keys[-PIECE:]


def _frames(
    context: Context, slots: Sequence[int], live: LiveKeys, scripts: list[Record], is_first: bool
) -> Iterator[Frame]:
    tables = context.tables
    databases = max([db.index + 1 for db, _slot, _keys in live], default=0)
    yield "head", databases, tables.of(VersionTable).last, is_first
    if tables.level >= RETRIES_HAVE_AGES:
        retries = tables.of(RetryTable)
        yield "forgotten", context.clock.stamp_ms, retries.forgotten_ms
        yield from (("retried", some) for some in pieces(retries.retried_in({*slots, *[NO_SLOT] * is_first})))
    if is_first:
        yield from (("library", record) for record in tables.of(Libraries).records())
    yield from (("script", record) for record in scripts)
    if is_first:
        unplaced = [answer for answer in context.request_ids.answers() if answer.slot == NO_SLOT]
        yield from (("unplaced", some) for some in pieces(unplaced))
    yield from (("answers", some) for some in pieces(context.request_ids.answers_of(slots)))
    for held in tables.of(HeldReplies).of_slots({*slots, *[NO_SLOT] * is_first}):
        yield "held", held.request_id, held.arguments, held.reply, held.slot
    yield from (("popped", record) for record in tables.of(BlockedClientTable).receipts_for({*slots}))
    for db, slot, keys in live:
        yield from _frames_of_slot(db, slot, keys, tables.level)


def _live_keys(db: Database, slot: int) -> list[bytes]:
    """Remove the expired keys of a slot, and return the others. They are sorted, because their order is node-local."""
    live: list[bytes] = untracked([])
    stamp_ms, has_times = db.clock.expired_ms, db.table.count_in_slot(slot, True) > 0
    for key in sorted_with_pauses(db.batches(slot)):
        if has_times and db.peek(key, stamp_ms) is None:
            db.reclaim(key)
        else:
            live.append(key)
    return live


def _frames_of_slot(db: Database, slot: int, keys: list[bytes], level: int) -> Iterator[Frame]:
    values, has_times = db.table, db.table.count_in_slot(slot, True) > 0
    plain: Plain = {}
    others: list[Other] = []
    size_bytes = 0
    for key in keys:
        value = values[key]
        rest: Iterator[tuple[int, Any]] = iter(())
        if type(value) in PLAIN:
            plain[key] = cast("bytes | int", value)
            # Where a frame ends is part of the parcel, so these sizes are the same in every version.
            size_bytes += (len(value) + 48) & -16 if type(value) is bytes else 32
        else:
            rest = _pieces_of(value, level)
            plain[key] = None
            others.append((key, *next(rest)))
            # Not the cost, which for a collection differs between nodes.
            size_bytes += len(_encode(others[-1]))
        following = next(rest, None)
        if following is not None or len(plain) == PIECE or size_bytes >= FRAME_BYTES or key is keys[-1]:
            yield "keys", db.index, slot, plain, [*map(db.stored_expiry, plain)] if has_times else None, others
            plain, others, size_bytes = {}, [], 0
        while following is not None:
            yield "keys", db.index, slot, {key: None}, None, [(key, *following)]
            following = next(rest, None)


def _pieces_of(value: Value, level: int) -> Iterator[tuple[int, Any]]:
    """Yield the code and the frozen form of a value, in as many pieces as it needs."""
    if not has_pieces(value, level):
        yield type_of(value).code, type_of(value).frozen(value)
        return
    reader = PieceReader(cast("InPieces", value))
    while not reader.is_done:
        yield reader.next_piece(PIECE)


def put_in(context: Context, chunks: Iterable[bytes], *, has_slots: bool) -> None:
    """Load a parcel. Raise TooFewDatabases before anything has changed; the node must then stop."""
    tables, frames = context.tables, paced(_decoded(chunks))
    _head, databases, last_version, is_first = next(frames)
    if databases > len(context.databases):
        raise TooFewDatabases(databases - 1, len(context.databases))
    tables.of(VersionTable).continue_after(last_version)
    # Another shard's first parcel may have come before this one, and clients may have changed things since.
    is_new = is_first and not has_slots
    if is_new:
        tables.of(Libraries).clear()
    loader = SnapshotLoader(context.databases, context.request_ids, tables)
    retries = tables.of(RetryTable) if tables.level >= RETRIES_HAVE_AGES else RetryTable()
    # A source below feature level 8 may have forgotten any request id.
    forgotten_ms, shift_ms = context.clock.stamp_ms, 0
    for kind, *fields in frames:
        if kind == "keys":
            loader.load_parts([cast("Part", fields)])
        elif kind == "answers" or (kind == "unplaced" and is_new):
            for answer in map(Answer._make, fields[0]):
                if not context.request_ids.knows(answer.request_id):
                    context.request_ids.load(answer._replace(stamp_ms=answer.stamp_ms + shift_ms))
        elif kind == "forgotten" and tables.level >= RETRIES_HAVE_AGES:
            # The two logs have different clocks. The parcel's time on the way makes its answers seem newer, which is
            # the safe side.
            shift_ms = context.clock.stamp_ms - fields[0]
            forgotten_ms = fields[1] and fields[1] + shift_ms
        elif kind == "retried":
            for request_id, slot in fields[0]:
                retries.note_retried(request_id, slot)
        elif kind != "library" or is_new:
            _load_record(context, kind, fields)
    retries.note_forgotten(forgotten_ms)


def _load_record(context: Context, kind: str, fields: list[Any]) -> None:
    """Load a frame that is one record of a table."""
    tables, stamp_ms = context.tables, context.clock.stamp_ms
    if kind == "held":
        request_id, arguments, reply, slot = fields
        tables.of(HeldReplies).add(request_id, arguments, reply, slot, stamp_ms)
    elif kind == "popped":
        tables.of(BlockedClientTable).load_receipt(fields[0], stamp_ms + RECEIPT_MS)
    elif kind == "script":
        tables.of(Scripts).load(fields[0])
    elif kind == "library":
        tables.of(Libraries).load(fields[0])


def _decoded(chunks: Iterable[bytes]) -> Iterator[Frame]:
    rest = bytearray()
    for chunk in paced(chunks):
        rest += chunk
        while len(rest) >= (end := LENGTH_BYTES + int.from_bytes(rest[:LENGTH_BYTES], "big")):
            yield _decode(rest[LENGTH_BYTES:end])
            del rest[:end]
