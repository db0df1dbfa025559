"""XPENDING, XCLAIM and XAUTOCLAIM: the entries that were delivered to consumers and not acknowledged yet.

Guarantees: errors are raised before anything has changed. Times are the timestamps of the log.
Reference: the Redis command pages of these commands; redis/src/t_stream.c for the order of the checks.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import Final, NamedTuple

from kvservice.commands.base.absolute_times import check_time
from kvservice.commands.base.arguments import SYNTAX_ERROR, at_least, integer
from kvservice.commands.base.collections import opened, read
from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.base.write_replies import fitting_count, is_full, too_many_entries
from kvservice.commands.streams.consumers import count_lookup, group_of, noted, one_more, quoted, seen
from kvservice.commands.streams.ids import first_of, id_of, last_of, shown
from kvservice.commands.streams.repeats import check_repeats
from kvservice.errors import RequestError
from kvservice.keyspace.pausing import each, pause
from kvservice.keyspace.values import INT64_MAX
from kvservice.protocol.reply import NULL_ARRAY, Reply
from kvservice.protocol.table import Args
from kvservice.state_machine.context import Context
from kvservice.structures import Stream
from kvservice.structures.entries import answer_of, answered
from kvservice.structures.streams import ID_MAX, Delivery, Group, PendingEntry, Released

PIECE: Final = 100
"""Pending entries are read in pieces of this size."""
CLAIMED_COUNT: Final = 100
LOOKED_AT_FACTOR: Final = 10
"""XAUTOCLAIM scans at most this many entries for each one that it may claim."""
COUNT_MAX: Final = INT64_MAX // 16
BAD_COUNT: Final = "COUNT must be > 0"
_OF_NAMED: Final = "O(N) where N is the number of IDs named"

command = CommandGroup("stream")


class PendingRange(NamedTuple):
    """Which pending entries the long form of XPENDING asks for."""

    first: int
    last: int
    count_max: int
    idle_ms: int
    consumer: bytes | None


def _range_of(args: Args) -> PendingRange:
    if not 6 <= len(args) <= 9:
        raise RequestError(SYNTAX_ERROR)
    at, idle_ms = 3, 0
    if args[3].upper() == b"IDLE":
        idle_ms = integer(args[4])
        if len(args) < 8:
            raise RequestError(SYNTAX_ERROR)
        at = 5
    count = max(0, integer(args[at + 2]))
    consumer = args[at + 3] if at + 3 < len(args) else None
    return PendingRange(first_of(args[at]), last_of(args[at + 1]), count, idle_ms, consumer)


@command(
    "xpending key:0 group [filters([IDLE=min-idle-time:integer@6.2.0] start end count:integer [consumer])]", "readonly",
    keys="RO access", since="5.0.0", shows_time=True,
    complexity="O(N) where N is the number of entries looked at, or of consumers", tips="nondeterministic_output",
)  # fmt: skip
def xpending(ctx: Context, args: Args) -> Reply:
    """Returns the entries that were delivered and not yet acknowledged."""
    wanted = None if len(args) == 3 else _range_of(args)
    group = group_of(read(ctx, args[1], Stream), args[1], args[2])
    if wanted is not None:
        return _pending_in(ctx, group, wanted)
    first, last = group.pending.first, group.pending.last
    if first is None or last is None:
        return [0, None, None, NULL_ARRAY]
    consumers = group.consumers.shared
    ctx.expect(len(consumers))
    shares: list[Reply] = [
        [name, b"%d" % count] for name in each(sorted(consumers)) if (count := len(consumers[name].pending))
    ]
    return [len(group.pending), shown(first), shown(last), shares]


def _pending_in(ctx: Context, group: Group, wanted: PendingRange) -> Reply:
    found: list[Reply] = []
    now_ms = ctx.clock.now_ms
    if wanted.count_max and (wanted.consumer is None or wanted.consumer in group.consumers):
        for looked_at, (entry_id, delivery) in enumerate(
            _deliveries(group, wanted.first, wanted.last, wanted.consumer, wanted.count_max)
        ):
            ctx.expect(looked_at)
            idle_ms, is_released = now_ms - delivery.time_ms, isinstance(delivery, Released)
            if wanted.idle_ms and idle_ms < wanted.idle_ms and not is_released:
                continue
            found.append([shown(entry_id), delivery.consumer, -1 if is_released else max(0, idle_ms), delivery.times])
            if len(found) == wanted.count_max:
                break
    return found


def _deliveries(
    group: Group, first: int, last: int, consumer: bytes | None, expected: int
) -> Iterator[tuple[int, PendingEntry]]:
    """Yield the pending entries in a range of ids, of one consumer or of all. The group may change meanwhile.

    ``expected`` is how many the caller is likely to take.
    """
    count = min(expected, PIECE)
    while first <= last:
        if consumer is None:
            piece = group.pending.between(first, last, count)
        else:
            ids = group.consumers[consumer].pending.between(first, last, count)
            piece = [(entry_id, delivery) for entry_id, _ in ids if (delivery := group.pending.get(entry_id))]
        if not piece:
            return
        yield from piece
        first, count = piece[-1][0] + 1, PIECE
        pause()


def delivered_again(ctx: Context, stream: Stream, group: Group, name: bytes, after_id: int, count: int) -> list[Reply]:
    """For XREADGROUP with an id, return a consumer's pending entries; a deleted entry has no fields."""
    ids = [entry_id for entry_id, _ in group.consumers[name].pending.between(after_id + 1, ID_MAX, count)]
    bodies = stream.entries.values_of(ids)
    there = [(entry_id, body) for entry_id, body in zip(ids, bodies, strict=True) if body is not None]
    now_ms, level = ctx.clock.now_ms, ctx.tables.level
    stream.deliver_again(
        group, [entry_id for entry_id, _ in there], lambda last: Delivery(name, now_ms, one_more(last.times, level))
    )
    answers = iter(answered(there))
    return [
        [shown(entry_id), NULL_ARRAY] if body is None else next(answers)
        for entry_id, body in zip(ids, bodies, strict=True)
    ]


# -- claiming ---------------------------------------------------------------------------------------------------------


class Terms(NamedTuple):
    """The parameters of a claim."""

    idle_ms: int
    """An entry that has been idle for less than this is not claimed."""
    wants_ids: bool
    """JUSTID: the reply has only the ids, and the delivery count is not raised."""
    time_ms: int
    """The new delivery time."""
    times: int = -1
    """The new delivery count; -1 raises it by one."""


class Claim:
    """One XCLAIM or XAUTOCLAIM in progress."""

    def __init__(self, ctx: Context, args: Args, stream: Stream, group: Group, terms: Terms) -> None:
        self.claimed: list[Reply] = []
        self.deleted: list[Reply] = []
        self.answered_bytes = 0
        self._ctx = ctx
        self._now_ms, self._level = ctx.clock.now_ms, ctx.level
        self._stream = stream
        self._group = group
        self._terms = terms
        self._name = args[3]
        self._consumer = seen(ctx, args[1], stream, group, args[3])
        self._cost = stream.cost

    def take(self, entry_id: int, delivery: PendingEntry | None) -> None:
        """Claim an entry, pending or not. If it was deleted from the stream, drop it from the pending entries."""
        stream, group, terms = self._stream, self._group, self._terms
        body = stream.entries.get(entry_id)
        if body is None:
            if stream.confirm(group, entry_id):
                self.deleted.append(shown(entry_id))
            return
        times = 1
        if delivery is not None:
            is_recent = terms.idle_ms > 0 and self._now_ms - delivery.time_ms < terms.idle_ms
            if is_recent and not isinstance(delivery, Released):
                return
            times = delivery.times
        if terms.times >= 0:
            times = terms.times
        elif not terms.wants_ids:
            times = one_more(times, self._level)
        stream.deliver(group, entry_id, Delivery(self._name, terms.time_ms, times))
        self._consumer.active_ms = self._now_ms
        self.answered_bytes += 0 if terms.wants_ids else len(body)
        self.claimed.append(shown(entry_id) if terms.wants_ids else answer_of(entry_id, body))

    def end(self) -> int:
        """Update the accounting; return the number of entries that were claimed or dropped."""
        changes = len(self.claimed) + len(self.deleted)
        if changes:
            noted(self._ctx, self._stream, self._cost, changes)
        return changes


@command(
    "xclaim key:0 group consumer min-idle-time id+ [IDLE=ms:integer] [TIME=unix-time-milliseconds:unix-time] "
    "[RETRYCOUNT=count:integer] [FORCE] [JUSTID] [LASTID=id]", "write fast", keys="RW update", since="5.0.0",
    complexity=_OF_NAMED, tips="nondeterministic_output",
)  # fmt: skip
def xclaim(ctx: Context, args: Args) -> Reply:
    """Transfers pending entries to another consumer."""
    count_lookup(ctx, args[1])
    stream = opened(ctx, args[1], Stream)
    group = group_of(stream, args[1], args[2])
    idle_ms = integer(args[4], "Invalid min-idle-time argument for XCLAIM")
    ids: list[int] = []
    for text in each(args[5:]):
        try:
            ids.append(id_of(text))
        except RequestError:
            break  # The options begin.
    options = _options_of(args, 5 + len(ids), ctx)
    if not options.wants_ids and len(set(ids)) < len(ids):
        check_repeats(ctx, _named_again(stream, ids))
    if not options.wants_ids and len(ids) > 1 and fitting_count(ctx, map(stream.entries.get, each(ids))) is not None:
        raise too_many_entries("name fewer IDs")
    is_further = options.last_id > group.last_id
    if is_further:
        group.last_id = options.last_id
    claim = Claim(ctx, args, stream, group, Terms(idle_ms, options.wants_ids, options.time_ms, options.times))
    for entry_id in each(ids):
        delivery = group.pending.get(entry_id)
        if delivery is not None or options.is_forced:
            claim.take(entry_id, delivery)
    if not claim.end() and is_further:
        noted(ctx, stream, stream.cost)
    return claim.claimed


def _named_again(stream: Stream, ids: list[int]) -> Iterator[tuple[bytes, int]]:
    for entry_id, times in each([*Counter(ids).items()]):
        if times > 1 and (body := stream.entries.get(entry_id)) is not None:
            yield body, times - 1


class ClaimOptions:
    """The options of XCLAIM."""

    def __init__(self, now_ms: int) -> None:
        self.time_ms = now_ms
        self.times = -1
        self.last_id = 0
        self.is_forced = False
        """FORCE: also claim entries that are not pending."""
        self.wants_ids = False


def _options_of(args: Args, at: int, ctx: Context) -> ClaimOptions:
    now_ms = ctx.clock.now_ms
    options = ClaimOptions(now_ms)
    words = iter(args[at:])
    for word in words:
        name = word.upper()
        if name == b"FORCE":
            options.is_forced = True
        elif name == b"JUSTID":
            options.wants_ids = True
        elif name not in (b"IDLE", b"TIME", b"RETRYCOUNT", b"LASTID") or (text := next(words, None)) is None:
            raise RequestError(f"Unrecognized XCLAIM option '{quoted(word)}'")
        elif name == b"LASTID":
            options.last_id = id_of(text)
        else:
            number = integer(text, f"Invalid {name.decode()} option argument for XCLAIM")
            if name == b"RETRYCOUNT":
                options.times = number
            elif name == b"IDLE":
                options.time_ms = now_ms - number
            else:
                check_time(ctx, number)
                options.time_ms = number
    if not 0 <= options.time_ms <= now_ms:
        # The clocks of clients may differ from the log's.
        options.time_ms = now_ms
    return options


@command(
    "xautoclaim key:0 group consumer min-idle-time start [COUNT=count:integer] [JUSTID]", "write fast",
    keys="RW delete", since="6.2.0", complexity="O(N) where N is the number of entries looked at",
    tips="nondeterministic_output",
)  # fmt: skip
def xautoclaim(ctx: Context, args: Args) -> Reply:
    """Transfers entries that have been pending too long to another consumer."""
    count_lookup(ctx, args[1])
    idle_ms = integer(args[4], "Invalid min-idle-time argument for XAUTOCLAIM")
    first = first_of(args[5])
    count, wants_ids = CLAIMED_COUNT, False
    words = iter(args[6:])
    for word in words:
        if word.upper() == b"JUSTID":
            wants_ids = True
        elif word.upper() == b"COUNT" and (text := next(words, None)) is not None:
            count = at_least(1, text, BAD_COUNT)
            if count > COUNT_MAX:
                raise RequestError(BAD_COUNT)
        else:
            raise RequestError(SYNTAX_ERROR)
    stream = opened(ctx, args[1], Stream)
    group = group_of(stream, args[1], args[2])
    ctx.expect(min(count * LOOKED_AT_FACTOR, len(group.pending)))
    claim = Claim(ctx, args, stream, group, Terms(idle_ms, wants_ids, ctx.clock.now_ms))
    next_id = 0
    for looked_at, (entry_id, delivery) in enumerate(_deliveries(group, first, ID_MAX, None, count + 1)):
        has_enough = len(claim.claimed) + len(claim.deleted) == count or is_full(ctx, claim.answered_bytes)
        if has_enough or looked_at == count * LOOKED_AT_FACTOR:
            next_id = entry_id
            break
        claim.take(entry_id, delivery)
    claim.end()
    return [shown(next_id), claim.claimed, claim.deleted]
