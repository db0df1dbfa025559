"""The internal commands that `redan import` puts into the log (grpc/migration).

In the log: REDAN.IMPORT.KEYS and REDAN.IMPORT.PIECE <flags> <key_bytes_max> <value_bytes_max> <RDB records>, which both
answer [number of expired keys, [[key, reason], …]]; and REDAN.IMPORT.RELEASE <slot>. The limits are arguments because
nodes may have different settings.

REDAN.IMPORT.STAGE has the arguments of PIECE and then the name of a staging key, in the same slot. It collects the
pieces there, and the last one moves the collection to its key. So no client sees a part of it, a client's write to the
key is not mixed with it, and an interrupted import leaves only the staging key, which expires. It needs level 8.

REDAN.IMPORT.REPLAY and its variant .GROWING have the arguments of a REDAN.EXEC, and take its place once the cluster is
prepared for shards. Each command inside must be within one owned slot, but they need not all be in the same.

REPLAY runs the commands of an import that has no record (commands/internal/import_record). RELEASE and the flag HOLD
serve the expiry times that an old import has held (commands/internal/held_deadlines).

Guarantees: a key is stored, counted as expired, or refused with a reason. Only the flag REPLACE overwrites a key.
Leaves to the caller: sending the pieces of a key in order, each once.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

from kvservice.commands.base.absolute_times import check_import
from kvservice.commands.base.arguments import integer
from kvservice.commands.base.collections import closed, dropped, opened
from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.base.growth import adding
from kvservice.commands.base.nested import Variants, transaction_fields
from kvservice.commands.generic.dump import BAD_FORMAT
from kvservice.commands.internal import transactions
from kvservice.commands.internal.held_deadlines import (
    HELD_SPAN_MS,
    HOLD_MS,
    held,
    held_ranks,
    hold_fields,
    release_fields,
    with_held_fields,
)
from kvservice.errors import PlanRefused, RequestError
from kvservice.keyspace.database import Database
from kvservice.keyspace.events import GENERIC
from kvservice.keyspace.pausing import pieces
from kvservice.keyspace.sliced_sort import sorted_with_pauses
from kvservice.keyspace.slots import SLOTS, slot_of
from kvservice.keyspace.values import Value, compact
from kvservice.protocol.auditing import Audit
from kvservice.protocol.reply import Reply
from kvservice.protocol.table import EVERY_KEY, Args, CheckedAs, CommandSpec, CommandTable
from kvservice.rdb import expiring_hashes
from kvservice.rdb.collections import CLASSES, HASHTABLE, LARGE, collection_of, node_limits
from kvservice.rdb.compiled import Storing
from kvservice.rdb.documents import is_document, read_document
from kvservice.rdb.file import Key, head_at, keys_in, string_bytes
from kvservice.rdb.footprint import bytes_of_records
from kvservice.rdb.streams import TYPES as STREAMS
from kvservice.rdb.streams import extend_stream
from kvservice.rdb.strings import BadPayload
from kvservice.rdb.values import READERS, STRING
from kvservice.rdb.versions import NEWER_TYPES
from kvservice.state_machine.behaviour_levels import (
    DOCUMENTS_ARE_READ,
    HELD_EXPIRY_IS_RELEASED_BY_SLOT,
    RDB_OF_REDIS_8_IS_READ,
)
from kvservice.state_machine.context import Context
from kvservice.state_machine.slot_check import in_any_slots
from kvservice.state_machine.tables.shards import ShardTable
from kvservice.structures import Collection, ExpiringHash, Set, Stream

KEYS: Final = b"REDAN.IMPORT.KEYS"
PIECE: Final = b"REDAN.IMPORT.PIECE"
STAGE: Final = b"REDAN.IMPORT.STAGE"
RELEASE: Final = b"REDAN.IMPORT.RELEASE"
REPLAY: Final = Variants(b"REDAN.IMPORT.REPLAY")
REPLACE, HOLD, FIRST, LAST = 1, 2, 4, 8

KEYS_MAX: Final = 10_000
"""The most keys in one command: the same limit as for the commands of a Txn."""
RELEASED_KEYS_MAX: Final = 5_000
RELEASED_SLOTS_MAX: Final = 1024
"""With these limits, one RELEASE takes about 20 ms, unless a single slot has more. It then pauses."""
UNLIMITED: Final = 1 << 60
STAGED_MS: Final = 120_000
"""How long a staging key outlives its last piece: several times the longest failover that an import waits for."""

EXISTS: Final = "the key exists already (--replace overwrites it)"
DAMAGED: Final = "its value is damaged or empty"
GONE: Final = "the key was evicted or changed while it was imported"


command = CommandGroup()


class _Import:
    """The options of one import command, and the keys that it has skipped."""

    def __init__(self, ctx: Context, args: Args) -> None:
        check_import(ctx)
        self._ctx = ctx
        self.flags, self.key_bytes_max, self.value_bytes_max = map(int, args[1:4])
        self._expired = 0
        self._refusals: list[Reply] = []

    @property
    def reply(self) -> Reply:
        return [self._expired, self._refusals]

    def refuse(self, key: bytes, reason: str) -> None:
        self._refusals.append([key, reason.encode()])

    def is_live(self, expiry_ms: int | None) -> bool:
        """Return whether a key is unexpired; an expired key is counted."""
        if expiry_ms is None or self.flags & HOLD or not self._ctx.clock.is_due(expiry_ms):
            return True
        self._expired += 1
        return False

    def has_live_fields(self, value: Collection) -> bool:
        """Return False for a hash whose fields have all expired, which is counted as an expired key."""
        if isinstance(value, ExpiringHash) and value.count_due(self._ctx.clock.expired_ms) == len(value):
            self._expired += 1
            return False
        return True

    def admits(self, key: bytes) -> bool:
        """Return whether a key may be created; if not, record the reason."""
        if len(key) > self.key_bytes_max:
            self.refuse(key, f"the key has {len(key)} bytes, allowed are {self.key_bytes_max} (key-bytes-max)")
        elif not self.flags & REPLACE and self._ctx.db.get(key) is not None:
            self.refuse(key, EXISTS)
        else:
            return True
        return False

    def add_string(self, expiry_ms: int | None, key: bytes, text: bytes) -> None:
        if self.is_live(expiry_ms) and self.admits(key):
            self._store(key, compact(text), expiry_ms)

    def add_other(self, expiry_ms: int | None, key: bytes, body: bytes) -> None:
        """Store a collection or document, or refuse a string that exceeds the limits."""
        if not (self.is_live(expiry_ms) and self.admits(key)):
            return
        if body[0] == STRING:
            size = string_bytes(body, 1)
            self.refuse(key, f"the string has {size} bytes, allowed are {self.value_bytes_max} (value-bytes-max)")
            return
        if is_document(body):
            self._add_document(expiry_ms, key, body)
            return
        try:
            value = collection_of(body, self._ctx.thresholds, self._ctx.tables.level)
        except BadPayload:
            self.refuse(key, DAMAGED)
            return
        if isinstance(value, ExpiringHash) and self.flags & HOLD:
            hold_fields(value)
        elif not self.has_live_fields(value):
            return
        self._store(key, value, expiry_ms)

    def _add_document(self, expiry_ms: int | None, key: bytes, body: bytes) -> None:
        try:
            document = read_document(body)
        except BadPayload:
            self.refuse(key, DAMAGED)
        except RequestError as error:
            self.refuse(key, error.text)
        else:
            self._store(key, document, expiry_ms)

    def _store(self, key: bytes, value: Value, expiry_ms: int | None) -> None:
        self._ctx.db.set(key, value)
        self.complete(key, expiry_ms)

    def complete(self, key: bytes, expiry_ms: int | None) -> None:
        if expiry_ms is not None:
            self._ctx.db.set_expiry(key, held(expiry_ms) if self.flags & HOLD else expiry_ms)
        if self._ctx.on_event is not None:
            self._ctx.on_event(GENERIC, b"restore", key)


def _bytes_imported(args: Args) -> int:
    """Estimate the memory that KEYS or PIECE needs."""
    return bytes_of_records(bytes(args[4]), string_bytes_max=integer(args[3]))


@command.internal(
    KEYS, 5, "write denyoom", checked_as=CheckedAs("restore", EVERY_KEY), sizes_after=adding(_bytes_imported),
    audit=Audit("ImportKeys", lambda _args: [b"REPLACE"], applies=lambda args: bool(int(args[1]) & REPLACE)),
)  # fmt: skip
def import_keys(ctx: Context, args: Args) -> Reply:
    """Store whole keys."""
    run = _Import(ctx, args)
    try:
        strings, others = keys_in(args[4], KEYS_MAX, run.key_bytes_max, run.value_bytes_max)
    except BadPayload:
        raise RequestError(BAD_FORMAT) from None
    # Earlier releases could not parse these records, so this error comes before any other.
    if ctx.tables.level < DOCUMENTS_ARE_READ and any(is_document(body) for _expiry_ms, _key, body in others):
        raise RequestError(BAD_FORMAT)
    _check_owned(ctx, (key for keys in (strings, others) for _expiry_ms, key, _value in keys))
    if ctx.tables.level < RDB_OF_REDIS_8_IS_READ and any(body[0] in NEWER_TYPES for _expiry_ms, _key, body in others):
        raise RequestError(BAD_FORMAT)
    storing = _storing(ctx, run)
    for keys, add in ((strings, run.add_string), (others, run.add_other)):
        if storing is not None:
            storing.store(keys, keys is strings, add)
        else:
            for key in keys:
                add(*key)
    return run.reply


def _check_owned(ctx: Context, keys: Iterable[bytes]) -> None:
    """Raise PlanRefused for a key of another shard. These commands span slots, so the usual check skips them."""
    owned = ctx.tables.of(ShardTable).owned
    if owned is not None and not all(owned[slot_of(key)] for key in keys):
        raise PlanRefused("a key belongs to another shard; run the import again once no slots are moving")


def _storing(ctx: Context, run: _Import) -> Storing | None:
    """Return the compiled loop over the keys; None for a speculation, or if a listener needs an event per key."""
    db, limits = ctx.db, ctx.thresholds
    listeners = (ctx.on_event, db.watches, db.blocked_clients, db.notifications)
    if type(db) is not Database or any(listener is not None for listener in listeners):
        return None
    return Storing(
        db, limits, node_limits(limits.list_max_listpack_size), run.key_bytes_max, bool(run.flags & REPLACE),
        HOLD_MS if run.flags & HOLD else 0, HELD_SPAN_MS,
    )  # fmt: skip


@command.internal(
    PIECE, 5, "write denyoom", checked_as=CheckedAs("restore", EVERY_KEY), sizes_after=adding(_bytes_imported)
)
def import_piece(ctx: Context, args: Args) -> Reply:
    """Begin, continue or complete a large collection."""
    run = _Import(ctx, args)
    expiry_ms, key, body = _piece_of(ctx, args[4])
    if _add_piece(ctx, run, (expiry_ms, key, body), key) is not None and run.flags & LAST:
        run.complete(key, expiry_ms)
    return run.reply


@command.internal(
    STAGE, 6, "write denyoom", checked_as=CheckedAs("restore", EVERY_KEY), sizes_after=adding(_bytes_imported),
)  # fmt: skip
def stage_piece(ctx: Context, args: Args) -> Reply:
    """Add a piece to a staging key; after the last one, move the collection to its own key."""
    run, db, staging = _Import(ctx, args), ctx.db, bytes(args[5])
    expiry_ms, key, body = _piece_of(ctx, args[4])
    if staging == key or slot_of(staging) != slot_of(key):
        raise RequestError("the staging key must be another key of the same slot")
    if (value := _add_piece(ctx, run, (expiry_ms, key, body), staging)) is None:
        return run.reply
    if not run.flags & LAST:
        db.set_expiry(staging, ctx.clock.stamp_ms + STAGED_MS)
    # A client may have created the key since the first piece.
    elif run.has_live_fields(value) and run.admits(key):
        db.signal_modified(staging)
        db.remove(staging)
        db.replace(key, value, None)
        run.complete(key, expiry_ms)
    else:
        dropped(ctx, staging)
    return run.reply


def _piece_of(ctx: Context, record: bytes) -> Key:
    """Return the expiry time, the key and the body of a piece. Raise RequestError, PlanRefused."""
    try:
        (expiry_ms, kind, key), at = head_at(record, 0)
        _class_of(kind)
    except BadPayload, KeyError:
        raise RequestError(BAD_FORMAT) from None
    _check_owned(ctx, [key])
    if kind in NEWER_TYPES and ctx.tables.level < RDB_OF_REDIS_8_IS_READ:
        raise RequestError(BAD_FORMAT)
    return expiry_ms, key, bytes((kind,)) + record[at:]


def _add_piece(ctx: Context, run: _Import, piece: Key, place: bytes) -> Collection | None:
    """Add a piece to the collection at the key ``place``, and return that; None if it is refused or has expired."""
    expiry_ms, key, body = piece
    wanted = _class_of(body[0])
    if run.flags & FIRST:
        if not (run.is_live(expiry_ms) and run.admits(key)):
            return None
        ctx.db.delete(place)
    elif type(ctx.db.get(place)) is not wanted:
        run.refuse(key, GONE)
        return None
    value: Collection = opened(ctx, place, wanted)
    cost = value.cost
    is_valid = _extend(value, body, run.flags, ctx.tables.level)
    closed(ctx, place, value, cost)
    if not is_valid:
        run.refuse(key, DAMAGED)
    if is_valid and run.is_live(expiry_ms):
        return value
    dropped(ctx, place)
    return None


def _class_of(rdb_type: int) -> type[Collection]:
    if rdb_type in STREAMS:
        return Stream
    return ExpiringHash if rdb_type in expiring_hashes.TYPES else CLASSES[READERS[rdb_type].type_name]


def _extend_expiring(value: ExpiringHash, body: bytes, flags: int) -> int:
    """Add the fields of a piece, and return how many it has. Raise BadPayload."""
    count = 0
    for fields in expiring_hashes.fields_of(body):
        # The first field is always held until the last piece, or expiry could remove the key between two pieces.
        value.extend(with_held_fields(fields, len(fields) if flags & HOLD else int(not len(value))))
        count += len(fields)
    if flags & LAST and not flags & HOLD:
        release_fields(value, held_ranks(value))
    return count


def _extend(value: Collection, body: bytes, flags: int, level: int) -> bool:
    """Add the elements of a piece to a collection, and return whether the piece was valid."""
    count = len(value)
    items: Any  # of the kind that the class takes
    try:
        if isinstance(value, Stream):
            extend_stream(value, body, is_last=bool(flags & LAST), level=level)
            return True
        value.encoding = HASHTABLE if isinstance(value, Set) else LARGE
        if isinstance(value, ExpiringHash):
            count += _extend_expiring(value, body, flags)
        else:
            for items in READERS[body[0]].read(body, 1):
                count += len(items)
                value.extend(items)
    except BadPayload:
        return False
    return 0 < count == len(value)


@command.derived
def _replay_specs(table: CommandTable) -> list[CommandSpec]:
    fields: dict[str, Any] = transaction_fields(table, transactions.commands_in) | {"slot_keys": in_any_slots}
    specs = REPLAY.specs(transactions.run, transactions.run_scripted, -2, group="transactions", **fields)
    return [specs[REPLAY.writing], specs[REPLAY.growing]]


@command.internal(RELEASE, 2, "write", checked_as=CheckedAs("restore", EVERY_KEY))
def release(ctx: Context, args: Args) -> Reply:
    """Release held expiry times from a slot on, and return the slot at which to continue."""
    db, first, budget = ctx.db, int(args[1]), RELEASED_KEYS_MAX
    end = min(SLOTS, first + RELEASED_SLOTS_MAX)
    # Continuing inside a slot has to search it again, which takes quadratic time for the keys of one hash tag.
    takes_whole_slots = ctx.tables.level >= HELD_EXPIRY_IS_RELEASED_BY_SLOT
    for slot in range(first, end):
        limit = UNLIMITED if takes_whole_slots else budget
        count = _release_keys(ctx, slot, limit) if db.table.count_in_slot(slot, True) else 0
        if count <= limit and len(db.expiring_hashes):
            count += _release_fields(ctx, slot, limit - count)
        budget -= count
        if budget < 0:
            return slot + 1 if takes_whole_slots else slot
    return end


def _release_keys(ctx: Context, slot: int, budget: int) -> int:
    """Release up to ``budget`` expiry times of keys in a slot; return how many, or more than that if some are left."""
    db, count = ctx.db, 0
    held = ([key for key in keys if 0 <= db.table.time_of(key) - HOLD_MS < HELD_SPAN_MS] for keys in db.batches(slot))
    for key in sorted_with_pauses(held):
        count += 1
        if count > budget:
            break
        held_ms = db.table.time_of(key)
        if ctx.clock.is_due(held_ms - HOLD_MS):
            dropped(ctx, key)
        else:
            db.postpone(key, held_ms, held_ms - HOLD_MS)
    return count


def _release_fields(ctx: Context, slot: int, budget: int) -> int:
    """Release up to ``budget`` deadlines of fields in a slot; return how many, or more than that if some are left."""
    db, count = ctx.db, 0
    hashes = ([key for key in keys if type(db.table.object_at(key)) is ExpiringHash] for keys in db.batches(slot))
    for key in sorted_with_pauses(hashes):
        # A key that has expired is still stored on some nodes.
        value = db.get(key)
        if isinstance(value, ExpiringHash) and (ranks := held_ranks(value)):
            value = opened(ctx, key, ExpiringHash)
            cost = value.cost
            for piece in pieces(ranks[: budget - count]):
                release_fields(value, held_ranks(value)[: len(piece)])
            closed(ctx, key, value, cost)
            count += len(ranks)
            if count > budget:
                break
    return count
