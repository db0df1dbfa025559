"""Internal commands for key ranges, which implement Range and DeleteRange of the gRPC API.

A range is two keys: its inclusive start and its exclusive end, which is empty for an open range::

    REDAN.RANGE <first> <end> <count> <KEYS | VALUES> <UP | DOWN>
    REDAN.INORDER <first> <end>                                in the log: every node with room sorts its keys
    REDAN.ORDERED <first> <end>                                answers once this node has done so
    REDAN.DELETERANGE <first> <end> <count, or 0 for all>      in the log

REDAN.RANGE answers the key to continue after (nil at the end), then type, key and value of each key. A value is nil if
it is not a string or was not requested, and 0 if it is too long for a page.

Guarantees: REDAN.DELETERANGE removes the same keys on every node, whether or not the node has sorted its keys: those
that are unexpired at the entry's timestamp. Expired keys are not counted.
Leaves to the caller: delaying a REDAN.RANGE until the keys are sorted or, on a node without room for that, until a
pass over all keys has found its page (dispatch/slicing/key_orders).
"""

from __future__ import annotations

from heapq import nsmallest
from itertools import chain
from typing import Final

from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.base.lookup import raw_of
from kvservice.commands.generic.keys import remove_keys
from kvservice.errors import RequestError
from kvservice.keyspace.database import Database
from kvservice.keyspace.key_order import PageQuery, RangePass
from kvservice.keyspace.pausing import paced, pause, pieces
from kvservice.keyspace.read_caches import ReadCaches
from kvservice.keyspace.value_types import type_of
from kvservice.keyspace.values import STRING_TYPES
from kvservice.protocol.auditing import Audit
from kvservice.protocol.reply import OK, Reply
from kvservice.protocol.table import KEY_RANGE, Args, CheckedAs
from kvservice.state_machine.context import Context
from kvservice.state_machine.slot_check import of_range
from kvservice.state_machine.tables.blocked_clients import BlockedClientTable

RANGE: Final = b"REDAN.RANGE"
IN_ORDER: Final = b"REDAN.INORDER"
ORDERED: Final = b"REDAN.ORDERED"
DELETE_RANGE: Final = b"REDAN.DELETERANGE"
VALUES: Final = b"VALUES"
KEYS: Final = b"KEYS"
UP: Final = b"UP"
DOWN: Final = b"DOWN"
STRING: Final = b"string"
TOO_LONG: Final = 0
"""Stands for a value that does not fit into a page."""

PAGE_KEYS_MAX: Final = 5_000
"""The most keys read for one page: a few ms."""
PAGE_BYTES_MAX: Final = 2 * 1024 * 1024
"""Keeps a page under 4 MiB, the largest message that gRPC clients accept by default. A page has at least one key,
however long."""
DELETED_MAX: Final = 100_000
"""The most keys that one entry removes. Later entries wait for it: a fifth of a second on a busy node."""
AT_ONCE_KEYS: Final = 5_000
"""Up to this many keys are sorted without a pause: a few ms."""
ORDERED_SHARE: Final = 8
"""Scanning all keys takes as long as sorting one in this many."""
ALL: Final = 1 << 60

command = CommandGroup()


class RangeTooLong(RequestError):  # noqa: N818 - named as the rest of the tree
    """More keys would be removed at once than may be."""

    grpc_status = "FAILED_PRECONDITION"
    reason = "RANGE_TOO_LONG"
    default_text = f"the range has more than {DELETED_MAX:,} keys; set a limit, and ask until nothing is left"


def prefix_end(prefix: bytes) -> bytes | None:
    """Return the smallest key that sorts after all keys with this prefix, or None if there is none."""
    head = prefix.rstrip(b"\xff")
    return head[:-1] + bytes([head[-1] + 1]) if head else None


def query_of(args: Args) -> PageQuery:
    """Return the keys that a REDAN.RANGE needs: its page, and one more to tell whether the range goes on."""
    return PageQuery(args[1], args[2] or None, min(int(args[3]), PAGE_KEYS_MAX) + 1, args[5] != UP)


def _find_page(caches: ReadCaches, db: Database, query: PageQuery) -> tuple[list[bytes], bytes | None]:
    """Return the stored keys for a query, and the key to continue after if they are too few but the range goes on."""
    scan = caches.finished_pass
    if scan is None or scan.table is not db.table or scan.query != query:
        if (order := caches.order_of(db, ALL)) is not None:
            return (order.from_last if query.reverse else order.from_first)(*query[:3]), None
        scan = RangePass(db.table, query)
        while not scan.go_on(AT_ONCE_KEYS + 1):
            pause()
    else:
        # The reply may make the client send the same query again at once, after a write.
        caches.finished_pass = None
    return scan.found(), scan.last


@command.internal(
    RANGE, 6, "readonly", counts_as=b"SCAN", needs_order=True, checked_as=CheckedAs("get", KEY_RANGE),
    slot_keys=of_range,
)  # fmt: skip
def read_range(context: Context, args: Args) -> Reply:
    """Return a page of keys."""
    db, query = context.db, query_of(args)
    wanted = query.count_max - 1
    found, last = _find_page(context.index_limits.caches, db, query)
    page: list[Reply] = [last]
    size = 0
    if len(found) > wanted:
        page[0] = found[wanted - 1]
    get, has_values = db.get, args[4] == VALUES
    for key in found[:wanted]:
        value = get(key)
        if value is None:
            continue
        size += len(key)
        text: Reply = None
        if has_values and type(value) in STRING_TYPES:
            stored = value if type(value) is bytes else raw_of(value)
            if len(stored) > PAGE_BYTES_MAX:
                text = TOO_LONG
            else:
                text = stored if type(stored) is bytes else bytes(stored)
                size += len(stored)
        if size > PAGE_BYTES_MAX and len(page) > 1:
            page[0] = found[found.index(key) - 1]
            break
        page += (STRING if text is not None else type_of(value).type_name, key, text)
    return page


@command.internal(IN_ORDER, 3, "write", checked_as=CheckedAs("del", KEY_RANGE), slot_keys=of_range)
def begin_order(context: Context, _args: Args) -> Reply:
    """Make this node sort its keys, if it has room. It does so in the background (slicing/key_orders)."""
    context.index_limits.caches.order_of(context.db)
    context.db.range_logged_ms = context.clock.stamp_ms
    return OK


@command.internal(ORDERED, 3, "readonly", needs_order=True, checked_as=CheckedAs("del", KEY_RANGE), slot_keys=of_range)
def confirm_ordered(_context: Context, _args: Args) -> Reply:
    """Return OK. Dispatch runs this only when the node is not sorting its keys, or has only few."""
    return OK


@command.internal(
    DELETE_RANGE,
    4,
    "write",
    counts_as=b"DEL",
    checked_as=CheckedAs("del", KEY_RANGE),
    slot_keys=of_range,
    audit=Audit("DeleteRange", lambda args: args[1:3]),
)
def delete_range(context: Context, args: Args) -> Reply:
    """Remove the first keys of a range, or all of them, and return their number."""
    db, count = context.db, int(args[3])
    db.range_logged_ms = context.clock.stamp_ms
    keys = first_live(context.index_limits.caches, db, args[1], args[2] or None, count or DELETED_MAX + 1)
    if not count and len(keys) > DELETED_MAX:
        raise RangeTooLong
    # Blocked clients may have emptied further keys. With a limit, the range ends at the last key that is removed.
    end = keys[-1] + b"\0" if count and len(keys) == count else args[2]
    context.tables.of(BlockedClientTable).popped.delete_if(
        lambda origin: origin.db == db.index and args[1] <= origin.key and (not end or origin.key < end)
    )
    with db.deleting_range(keys):
        return remove_keys(context, [DELETE_RANGE, *keys])


def first_live(caches: ReadCaches, db: Database, first: bytes, end: bytes | None, count: int) -> list[bytes]:
    """Return the first ``count`` unexpired keys of a range, sorted. For use while an entry is applied."""
    order = caches.order_of(db, ALL if db.key_count <= AT_ONCE_KEYS else 0)
    for piece in pieces(range(db.key_count // ORDERED_SHARE)) if order is None and db.order is not None else ():
        order = db.in_order(len(piece))
    if order is None:
        # There is no room for the index, or it is not ready and the entry cannot wait: a scan finds the same keys.
        inside = ([key for key in keys if first <= key and (end is None or key < end)] for keys in paced(db.batches()))
        return nsmallest(count, chain.from_iterable(map(db.live_among, inside)))
    live: list[bytes] = []
    while len(live) < count:
        some = order.from_first(first, end, count)
        live += [key for key in some if db.get(key) is not None] if db.expiry_count else some
        if len(some) < count:
            break
        first = some[-1] + b"\0"
    return live[:count]
