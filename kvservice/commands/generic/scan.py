"""SCAN and KEYS: iterating over the keyspace.

A cursor is a position and needs no state on the server: the slot times 2^32, plus a position inside the slot. A key's
position is the CRC-32 of its name, so both parts depend on the name alone. A key that exists throughout is therefore
found when the scan passes its position, whatever other keys are added or removed, on any node, and across failovers.

Guarantees: SCAN returns every key that exists from the start of an iteration to its end. A call returns about COUNT
keys before filtering. Keys with the same position are returned together, so that the next cursor can point past them.
Leaves to the caller: nothing; any client may use a cursor at any time.
Reference: the Redis command pages of SCAN and KEYS.
"""

from __future__ import annotations

import re
from binascii import crc32
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from typing import Final

from kvservice.commands.base.arguments import SYNTAX_ERROR, integer
from kvservice.commands.base.declare import CommandGroup
from kvservice.errors import RequestError
from kvservice.keyspace.database import Database
from kvservice.keyspace.large_slots import walks_of
from kvservice.keyspace.pausing import PIECE, each, each_of, pause
from kvservice.keyspace.slots import SLOTS, key_in_slot
from kvservice.keyspace.value_types import type_of
from kvservice.protocol.glob import is_literal, matcher
from kvservice.protocol.reply import Reply
from kvservice.protocol.table import Args, CheckedAs, Walk
from kvservice.state_machine.context import Context
from kvservice.state_machine.slot_check import check_no_moves
from kvservice.state_machine.tables.shards import ShardTable
from kvservice.structures.untracked import untracked

SCAN_OWNED: Final = b"REDAN.SCAN"
AT_ONCE_KEYS: Final = 5_000
"""Up to this many keys are read without a pause: a few ms."""
POSITION_BITS: Final = 32
COUNT_DEFAULT: Final = 10
CURSOR_MAX: Final = (1 << 64) - 1
CURSOR_FORM: Final = re.compile(rb"[+-]?[0-9]+")

command = CommandGroup("generic")


def parse_cursor(text: bytes) -> int:
    """Parse a cursor as C's strtoul does. Raise RequestError."""
    if not text:
        return 0
    if not CURSOR_FORM.fullmatch(text) or len(text) > 64:
        raise RequestError("invalid cursor")
    cursor = int(text)
    if abs(cursor) > CURSOR_MAX:
        raise RequestError("invalid cursor")
    return cursor & CURSOR_MAX


def options_of(args: Args, start: int, *, has_type: bool = True) -> tuple[int, bytes | None, bytes | None]:
    """Return COUNT, the pattern and the type of a scan; None stands for all. Raise RequestError."""
    count, pattern, type_name = COUNT_DEFAULT, None, None
    for position in range(start, len(args), 2):
        word = args[position].upper()
        if position + 1 == len(args):
            raise RequestError(SYNTAX_ERROR)
        text = args[position + 1]
        if word == b"COUNT":
            count = integer(text)
            if count < 1:
                raise RequestError(SYNTAX_ERROR)
        elif word == b"MATCH":
            pattern = None if text == b"*" else text
        elif word == b"TYPE" and has_type:
            type_name = text.lower()
        else:
            raise RequestError(SYNTAX_ERROR)
    return count, pattern, type_name


def walk(db: Database, cursor: int, count: int, end: int = SLOTS) -> tuple[int, list[bytes]]:
    """Scan about ``count`` keys from ``cursor``. Return the next cursor, 0 at the end, and the unexpired keys.

    The walk stops before the slot ``end``.
    """
    slot, position = cursor >> POSITION_BITS, cursor & ((1 << POSITION_BITS) - 1)
    found: list[bytes] = []
    values = db.values
    wanted, paused_at = count, 0
    while slot < end:
        if size := len(values[slot]):
            if wanted <= 0:
                return slot << POSITION_BITS, found
            if position == 0 and size <= wanted:
                found += db.live_keys(slot)
                wanted -= size
            else:
                page, last = _page(db, slot, position, wanted)
                found += page
                wanted -= len(page)
                if last is not None:
                    return (slot << POSITION_BITS) + last + 1, found
        slot += 1
        position = 0
        if len(found) - paused_at > PIECE:
            paused_at = len(found)
            pause()
    return end % SLOTS << POSITION_BITS, found


def _page(db: Database, slot: int, position: int, wanted: int) -> tuple[list[bytes], int | None]:
    """Return unexpired keys of a slot from a position on, and the last position read if the slot has more."""
    crowded = db.large_slots.get(slot)
    if crowded is not None:
        ordered = crowded.from_position(position, wanted)
    else:
        ordered = sorted([(place, key) for key in db.values[slot] if (place := crc32(key)) >= position])
    last = None
    if len(ordered) > wanted:
        last = ordered[wanted - 1][0]
        while wanted < len(ordered) and ordered[wanted][0] == last:
            wanted += 1
        ordered = ordered[:wanted]
    return db.live_among(slot, [key for _place, key in ordered]), last


def begin_keys(ctx: Context, args: Args) -> Walk | None:
    """Start KEYS as a read in steps if the database is large."""
    check_no_moves(ctx.tables.of(ShardTable), "KEYS")
    return None if ctx.db.key_count <= AT_ONCE_KEYS or is_literal(args[1]) else Listing(ctx, args[1])


@command(
    "keys pattern:pattern", "readonly", since="1.0.0", categories="keyspace dangerous",
    complexity="O(N) where N is the number of keys in the database",
    tips="request_policy:all_shards nondeterministic_output_order", begin=begin_keys,
    reads_node_state=True,
)  # fmt: skip
def keys(ctx: Context, args: Args) -> Reply:
    """Lists the keys that match a pattern."""
    check_no_moves(ctx.tables.of(ShardTable), "KEYS")
    db, pattern = ctx.db, args[1]
    if is_literal(pattern):
        return [pattern] if db.get(pattern) is not None else []
    ctx.expect(db.key_count)
    live = each_of(key for slot in db.filled_slots() for some in _live_pieces(db, slot) for key in some)
    matching: Iterable[bytes] = live if pattern == b"*" else filter(matcher(pattern), live)
    return [*matching]


def _live_pieces(db: Database, slot: int) -> Iterator[list[bytes]]:
    stored = iter(db.values[slot])
    while some := [*islice(stored, AT_ONCE_KEYS)]:
        yield db.live_among(slot, some)


def begin_scan(ctx: Context, args: Args) -> Walk | None:
    """Start SCAN as a read in steps if COUNT is large."""
    parse_cursor(args[1])
    count, _pattern, _type_name = options_of(args, 2)
    return None if min(count, ctx.db.key_count) <= AT_ONCE_KEYS else LongScan(ctx, args)


@command(
    "scan cursor:integer [MATCH=pattern:pattern] [COUNT=count:integer] [TYPE=type@6.0.0]", "readonly", since="2.8.0",
    complexity="O(N) where N is COUNT", tips="nondeterministic_output request_policy:special",
    reads_node_state=True,
    begin=begin_scan,
)  # fmt: skip
def scan(ctx: Context, args: Args) -> Reply:
    """Returns one page of keys and a cursor for the next."""
    return _scan(ctx, args, SLOTS, CURSOR_MAX)


def _key_at_cursor(args: Args) -> Sequence[bytes]:
    slot = parse_cursor(args[1]) >> POSITION_BITS
    return [key_in_slot(slot)] if slot < SLOTS else []


@command.internal(SCAN_OWNED, -2, "readonly", counts_as=b"SCAN", checked_as=CheckedAs("scan"), slot_keys=_key_at_cursor)
def scan_owned(ctx: Context, args: Args) -> Reply:
    """Like SCAN, but stop at the first slot of another shard, where the scan of a whole cluster has to continue."""
    owned = ctx.tables.of(ShardTable).owned or b""
    end = owned.find(0, parse_cursor(args[1]) >> POSITION_BITS)
    return _scan(ctx, args, SLOTS if end < 0 else end, AT_ONCE_KEYS)


def _scan(ctx: Context, args: Args, end: int, count_max: int) -> Reply:
    cursor = parse_cursor(args[1])
    count, pattern, type_name = options_of(args, 2)
    count = min(count, count_max)
    ctx.expect(min(count, ctx.db.key_count))
    next_cursor, keys = _filtered_walk(ctx.db, cursor, count, end, pattern, type_name)
    return [b"%d" % next_cursor, keys]


def _filtered_walk(
    db: Database, cursor: int, count: int, end: int, pattern: bytes | None, type_name: bytes | None
) -> tuple[int, list[Reply]]:
    next_cursor, keys = walk(db, cursor, count, end)
    if pattern is not None:
        matches = matcher(pattern)
        keys = [key for key in each(keys) if matches(key)]
    if type_name is not None:
        get = db.get
        keys = [
            key
            for key in each(keys)
            if (value := get(key)) is not None and type_of(value).type_name.lower() == type_name
        ]
    return next_cursor, list(keys)


class Listing:
    """KEYS in steps. The reply has the keys that existed at the start."""

    def __init__(self, ctx: Context, pattern: bytes) -> None:
        ctx.db.require_logged_expiries()
        self._values, self._expires = list(ctx.db.values), list(ctx.db.expires)
        self._walks = walks_of(ctx.db.large_slots, self._values)
        self._is_expired = ctx.clock.copy().is_expired
        self._matches = None if pattern == b"*" else matcher(pattern)
        self._slot = 0
        self._early: dict[int, list[bytes]] = {}
        """The matches of slots that changed before the read reached them."""
        self._found: list[bytes] = untracked([])
        self.used: Sequence[bytes] = ()

    def save_before(self, slot: int, key: bytes) -> None:
        """Read a slot early, or the part of a large one with this key, because it is about to change."""
        if slot in self._walks:
            self._found += self._matching(slot, self._walks[slot].take_around(key))
        elif slot >= self._slot and slot not in self._early:
            self._early[slot] = self._matching(slot, self._values[slot])

    def step(self, budget_keys: int) -> bool:
        """Read the next slots."""
        while self._slot < SLOTS and budget_keys > 0:
            slot = self._slot
            if slot in self._walks:
                self._found += self._matching(slot, self._walks[slot].take_next(budget_keys))
                self._slot += self._walks[slot].is_done
                break
            if size := len(self._values[slot]):
                budget_keys -= size
            if size or slot in self._early:
                early = self._early.pop(slot, None)
                self._found += self._matching(slot, self._values[slot]) if early is None else early
            self._slot += 1
        return self._slot == SLOTS

    def reply(self) -> Reply:
        """Return the keys."""
        return list(self._found)

    def _matching(self, slot: int, keys: Iterable[bytes]) -> list[bytes]:
        found, expiries, is_expired = list(keys), self._expires[slot], self._is_expired
        if self._matches is not None:
            found = list(filter(self._matches, found))
        return [key for key in found if key not in expiries or not is_expired(expiries[key])] if expiries else found


class LongScan:
    """SCAN with a large COUNT, run as a series of smaller pages."""

    def __init__(self, ctx: Context, args: Args) -> None:
        ctx.db.require_logged_expiries()
        self._db = ctx.db
        self._cursor = parse_cursor(args[1])
        self._left, self._pattern, self._type_name = options_of(args, 2)
        self._found: list[Reply] = []
        self.used: Sequence[bytes] = ()

    def save_before(self, _slot: int, _key: bytes) -> None:
        """Save nothing: SCAN promises only the keys that exist throughout."""

    def step(self, budget_keys: int) -> bool:
        """Scan the next keys."""
        count = min(self._left, budget_keys)
        self._cursor, keys = _filtered_walk(self._db, self._cursor, count, SLOTS, self._pattern, self._type_name)
        self._found += keys
        self._left -= count
        return self._left <= 0 or self._cursor == 0

    def reply(self) -> Reply:
        """Return the next cursor and the keys."""
        return [b"%d" % self._cursor, self._found]
