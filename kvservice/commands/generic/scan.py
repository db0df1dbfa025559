"""SCAN and KEYS: iterating over the keyspace.

A cursor is a position and needs no state on the server: the slot times 2^32, plus a position inside the slot. A key's
position is the CRC-32 of its name, so both parts depend on the name alone. A key that exists throughout is therefore
found when the scan passes its position, whatever other keys are added or removed, on any node, and across failovers.

Guarantees: SCAN returns every key that exists from the start of an iteration to its end. A call returns about COUNT
keys before filtering. Keys whose positions differ only in the low 10 bits come together, as the table does not
order them. A call pauses if a client has made many such keys.
Leaves to the caller: nothing; any client may use a cursor at any time.
Reference: the Redis command pages of SCAN and KEYS.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from typing import Final

from kvservice.commands.base.arguments import SYNTAX_ERROR, integer
from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.generic.key_selection import Selection
from kvservice.errors import RequestError
from kvservice.keyspace.database import Database
from kvservice.keyspace.key_table import PLACES, SLOT_PLACES
from kvservice.keyspace.key_table import Walk as TableWalk
from kvservice.keyspace.slots import SLOTS, key_in_slot
from kvservice.keyspace.value_types import VALUE_TYPES
from kvservice.protocol.glob import is_literal, matcher
from kvservice.protocol.reply import Reply
from kvservice.protocol.table import Args, CheckedAs, Walk
from kvservice.state_machine.context import Context
from kvservice.state_machine.slot_check import check_no_moves
from kvservice.state_machine.tables.shards import ShardTable
from kvservice.structures.untracked import untracked

SCAN_OWNED: Final = b"REDAN.SCAN"
AT_ONCE_KEYS: Final = 5_000
"""Up to this many keys are read without a pause: a few ms with the slowest patterns."""
POSITION_BITS: Final = 32
GROUP_BITS: Final = 10
GROUP_PLACES: Final = SLOT_PLACES >> POSITION_BITS - GROUP_BITS
"""The places in the table of the keys whose positions differ only in the low ``GROUP_BITS``."""
COUNT_DEFAULT: Final = 10
CURSOR_MAX: Final = (1 << 64) - 1
CURSOR_FORM: Final = re.compile(rb"[+-]?[0-9]+")
CLASSES_BY_TYPE: Final = {
    name.lower(): frozenset(each for each, kind in VALUE_TYPES.items() if kind.type_name == name)
    for name, *_ in VALUE_TYPES.values()
}

command = CommandGroup("generic")


def parse_cursor(text: bytes) -> int:
    """Parse a cursor as C's strtoul does. Raise RequestError."""
    if not text:
        return 0
    if not (text.isdigit() or CURSOR_FORM.fullmatch(text)) or len(text) > 64:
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


def _selection(
    db: Database, pattern: bytes | None, type_name: bytes | None, expect: Callable[[int], None] | None
) -> Selection:
    matches = None if pattern is None or pattern == b"*" else matcher(pattern)
    classes = None if type_name is None else CLASSES_BY_TYPE.get(type_name, ())
    return Selection(db.table, db.clock, matches, classes, expect)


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
    selection = _selection(db, pattern, None, ctx.expect)
    selection.take(0, PLACES)
    return selection.found


def begin_scan(ctx: Context, args: Args) -> Walk | None:
    """Start SCAN as a read in steps if COUNT is large."""
    is_long = ctx.db.key_count > AT_ONCE_KEYS and options_of(args, 2)[0] > AT_ONCE_KEYS
    return LongScan(ctx, args) if is_long else None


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
    db = ctx.db
    count = min(count, count_max)
    if count > AT_ONCE_KEYS:
        ctx.expect(min(count, db.key_count))
    selection = _selection(db, pattern, type_name, ctx.expect)
    return [b"%d" % selection.scan(cursor, count, end), selection.found]


class Listing:
    """KEYS in steps. The reply has the keys that existed at the start."""

    def __init__(self, ctx: Context, pattern: bytes) -> None:
        ctx.db.require_logged_expiries()
        self._walk = TableWalk(ctx.db.table)
        matches = None if pattern == b"*" else matcher(pattern)
        self._selection = Selection(ctx.db.table, ctx.clock.copy(), matches, None, None)
        untracked(self._selection.found)
        self.used: Sequence[bytes] = ()

    def save_before(self, slot: int, key: bytes) -> None:
        """Read the bucket of a key early, because it is about to change."""
        if span := self._walk.take_around(key):
            self._selection.take(*span)

    def step(self, budget_keys: int) -> bool:
        """Read the next keys."""
        if not self._walk.is_done:
            self._selection.take(*self._walk.take_next(budget_keys))
        return self._walk.is_done

    def reply(self) -> Reply:
        """Return the keys."""
        return list(self._selection.found)


class LongScan:
    """SCAN with a large COUNT, in steps."""

    def __init__(self, ctx: Context, args: Args) -> None:
        self._place = min(PLACES, (parse_cursor(args[1]) >> GROUP_BITS) * GROUP_PLACES)
        self._end = PLACES
        ctx.db.require_logged_expiries()
        self._db = ctx.db
        self._left, self._pattern, self._type_name = options_of(args, 2)
        self._found: list[Reply] = untracked([])
        self.used: Sequence[bytes] = ()

    def save_before(self, _slot: int, _key: bytes) -> None:
        """Save nothing: SCAN promises only the keys that exist throughout."""

    def step(self, budget_keys: int) -> bool:
        """Scan the next keys."""
        count = min(self._left, budget_keys) if self._left > 0 else budget_keys
        first, self._place = self._place, self._db.table.advance(self._place, self._end, count)
        selection = _selection(self._db, self._pattern, self._type_name, None)
        self._left -= selection.take(first, self._place)
        self._found += selection.found
        if self._left <= 0:
            # No cursor can point into a group.
            self._end = min(self._end, self._place + -self._place % GROUP_PLACES)
        return self._place == self._end

    def reply(self) -> Reply:
        """Return the next cursor and the keys."""
        return [b"%d" % (self._end % PLACES // GROUP_PLACES << GROUP_BITS), list(self._found)]
