"""The commands of nodes about ranges of keys, which gRPC's Range and DeleteRange become.

A range is two keys: the first one, and the one behind the last, empty for no end::

    REDAN.RANGE <first> <end> <count> <KEYS | VALUES> <UP | DOWN>
    REDAN.INORDER <first> <end>                                in the log: this range will be removed
    REDAN.ORDERED <first> <end>                                answers when the keys are in order
    REDAN.DELETERANGE <first> <end> <count, or 0 for all>      in the log

REDAN.RANGE answers where to go on, nil at the end, and type, key and value of each key in turn. A value is nil where it
is no string or was not asked for, and 0 where it is too long for a page.

Guarantees: REDAN.DELETERANGE removes the same keys on every node, whether that has its keys in order or not: those that
are live by the stamp of the entry. Keys whose deadline has passed are not counted.
Leaves to the caller: letting a REDAN.RANGE wait until the keys are in order (dispatch/slicing/key_orders).
"""

from __future__ import annotations

from heapq import nsmallest
from typing import Final

from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.base.lookup import raw_of
from kvservice.commands.generic.keys import delete
from kvservice.errors import RequestError
from kvservice.keyspace.database import Database
from kvservice.keyspace.pausing import each_of
from kvservice.keyspace.value_types import type_of
from kvservice.keyspace.values import STRING_TYPES
from kvservice.protocol.reply import OK, Reply
from kvservice.protocol.table import KEY_RANGE, Args, CheckedAs
from kvservice.state_machine.context import Context

RANGE: Final = b"REDAN.RANGE"
IN_ORDER: Final = b"REDAN.INORDER"
ORDERED: Final = b"REDAN.ORDERED"
DELETE_RANGE: Final = b"REDAN.DELETERANGE"
VALUES: Final = b"VALUES"
KEYS: Final = b"KEYS"
UP: Final = b"UP"
DOWN: Final = b"DOWN"
TOO_LONG: Final = 0
"""Stands for a value that does not fit into a page."""

PAGE_KEYS_MAX: Final = 5_000
"""So many are looked at for a page: some ms."""
PAGE_BYTES_MAX: Final = 2 * 1024 * 1024
"""Keys and values of a page: it stays under 4 MiB, the longest message clients take by default. A page has one key at
least, whatever its length."""
DELETED_MAX: Final = 100_000
"""Removed by one entry, behind which all others wait: a fifth of a second on a busy node."""
AT_ONCE_KEYS: Final = 5_000
"""So many keys are put in order without a break: some ms."""
ORDERED_SHARE: Final = 8
"""Looking at all keys takes as long as the work of putting one in so many in order."""
ALL: Final = 1 << 60

command = CommandGroup()


class RangeTooLong(RequestError):  # noqa: N818 - named as the rest of the tree
    """More keys would be removed at once than may be."""

    grpc_status = "FAILED_PRECONDITION"
    reason = "RANGE_TOO_LONG"
    default_text = f"the range has more than {DELETED_MAX:,} keys; set a limit, and ask until nothing is left"


def behind_prefix(prefix: bytes) -> bytes | None:
    """Return the first key behind all that begin with a prefix; None if there is none."""
    head = prefix.rstrip(b"\xff")
    return head[:-1] + bytes([head[-1] + 1]) if head else None


@command.internal(
    RANGE, 6, "readonly", level=2, counts_as=b"SCAN", needs_order=True, checked_as=CheckedAs("get", KEY_RANGE)
)
def read_range(context: Context, args: Args) -> Reply:
    """Answer a page of keys."""
    _, first, end, count, what, direction = args
    db = context.db
    order = db.in_order(ALL)
    assert order is not None
    some = order.from_first if direction == UP else order.from_last
    wanted = min(int(count), PAGE_KEYS_MAX)
    found = some(first, end or None, wanted + 1)
    page: list[Reply] = [None]
    size = 0
    for position, key in enumerate(found):
        if position == wanted:
            page[0] = found[position - 1]
            break
        value = db.get(key)
        if value is None:
            continue
        text: Reply = None
        if what == VALUES and type(value) in STRING_TYPES:
            stored = raw_of(value)
            text = bytes(stored) if len(stored) <= PAGE_BYTES_MAX else TOO_LONG
        size += len(key) + (len(text) if isinstance(text, bytes) else 0)
        if size > PAGE_BYTES_MAX and len(page) > 1:
            page[0] = found[position - 1]
            break
        page += (type_of(value).type_name, key, text)
    return page


@command.internal(IN_ORDER, 3, "write", level=2, checked_as=CheckedAs("del", KEY_RANGE))
def begin_order(context: Context, _args: Args) -> Reply:
    """Let this node put its keys in order, if they are not: it takes its time for that (slicing/key_orders)."""
    context.db.in_order()
    context.db.range_logged_ms = context.clock.stamp_ms
    return OK


@command.internal(ORDERED, 3, "readonly", level=2, needs_order=True, checked_as=CheckedAs("del", KEY_RANGE))
def tell_ordered(_context: Context, _args: Args) -> Reply:
    """Say that the keys are in order, or so few that it does not matter: who asks has waited for that."""
    return OK


@command.internal(DELETE_RANGE, 4, "write", level=2, counts_as=b"DEL", checked_as=CheckedAs("del", KEY_RANGE))
def delete_range(context: Context, args: Args) -> Reply:
    """Remove the first keys of a range, or all; answer how many there were."""
    db, count = context.db, int(args[3])
    keys = first_live(db, args[1], args[2] or None, count or DELETED_MAX + 1)
    if not count and len(keys) > DELETED_MAX:
        raise RangeTooLong
    # Taking them out of the order together is a tenth of the work.
    order, db.order = db.order, None
    deleted = delete(context, [DELETE_RANGE, *keys])
    if order is not None:
        order.discard_all(keys)
        db.order = order
        db.range_logged_ms = context.clock.stamp_ms
    return deleted


def first_live(db: Database, first: bytes, end: bytes | None, count: int) -> list[bytes]:
    """Return the first live keys of a range in order, while an entry is applied."""
    order = db.in_order(ALL if db.key_count <= AT_ONCE_KEYS else db.key_count // ORDERED_SHARE)
    if order is None:
        found: list[bytes] = []
        for slot, keys in each_of(enumerate(db.values)):
            if inside := [key for key in keys if first <= key and (end is None or key < end)]:
                found += db.live_among(slot, inside)
        return nsmallest(count, each_of(found))
    live: list[bytes] = []
    while len(live) < count:
        some = order.from_first(first, end, count)
        live += [key for key in some if db.get(key) is not None] if db.expiry_count else some
        if len(some) < count:
            break
        first = some[-1] + b"\0"
    return live[:count]
