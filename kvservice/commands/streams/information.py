"""XINFO: describes a stream, its consumer groups and their consumers.

Redis also reports the size of its radix tree. Redan has no such tree, and reports the number of stream nodes plus one
for the root.

Clients such as go-redis reject fields that they do not know. So a stream has the fields of Redis 8 about idempotent
XADD only once it uses that, and a group has ``nacked-count`` only while it has released entries.

Guarantees: the same values as in Redis after the same commands, except ``radix-tree-nodes`` of a long stream.
Reference: the Redis command pages of XINFO.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from itertools import chain
from typing import Final

from kvservice.commands.base.arguments import integer
from kvservice.commands.base.collections import read
from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.base.sliced_reads import LONG_FROM, later, spans
from kvservice.commands.streams.consumers import bad_syntax, named_group
from kvservice.commands.streams.ids import shown
from kvservice.commands.streams.progress import lag_of
from kvservice.commands.streams.reading import entries_after
from kvservice.errors import RequestError
from kvservice.keyspace.pausing import each, paced, pieces
from kvservice.protocol.reply import Reply
from kvservice.protocol.table import Args
from kvservice.state_machine.context import Context
from kvservice.structures import Stream
from kvservice.structures.entries import answered
from kvservice.structures.id_map import ALL, IdMap
from kvservice.structures.idempotence import Idempotence
from kvservice.structures.streams import ID_MAX, Consumer, Group

SHOWN_COUNT: Final = 10
NO_KEY: Final = "no such key"
HELP_LINES: Final = """
CONSUMERS <key> <groupname>
    Tell who reads for a group.
GROUPS <key>
    Tell which groups a stream has, and how far they are.
STREAM <key> [FULL [COUNT <count>]]
    Tell what a stream has; with FULL also its groups and their consumers.
"""


command = CommandGroup("stream")


def _stream_at(ctx: Context, key: bytes) -> Stream:
    stream = read(ctx, key, Stream)
    if stream is None:
        raise RequestError(NO_KEY)
    return stream


def _count_of(args: Args) -> int:
    """Parse ``FULL [COUNT count]``; return how many entries of each list to show. Raise RequestError."""
    if len(args) not in (4, 6) or args[3].upper() != b"FULL" or (len(args) == 6 and args[4].upper() != b"COUNT"):
        raise bad_syntax("XINFO", args)
    count = integer(args[5]) if len(args) == 6 else SHOWN_COUNT
    return SHOWN_COUNT if count < 0 else count or ALL


def _first_of[Held](pending: IdMap[Held], count: int) -> Iterator[tuple[int, Held]]:
    """Yield up to ``count`` ids with their values, pausing between pieces."""
    for places in pieces(range(min(count, len(pending)))):
        yield from pending.items(places[0], len(places)) if places else ()


def _in_name_order[Item](named: Mapping[bytes, Item]) -> Iterator[tuple[bytes, Item]]:
    return ((name, named[name]) for name in each(sorted(named)))


def _about_producers(ctx: Context, idempotence: Idempotence) -> dict[Reply, Reply]:
    ctx.expect(len(idempotence) * idempotence.ids_max)
    is_live = idempotence.lowest_id(ctx.clock.now_ms).__le__
    counts = [sum(map(is_live, ids.values())) for _, ids in paced(idempotence.producers())]
    return {
        b"idmp-duration": idempotence.duration_s,
        b"idmp-maxsize": idempotence.ids_max,
        b"pids-tracked": len(counts) - counts.count(0),
        b"iids-tracked": sum(counts),
        b"iids-added": idempotence.added,
        b"iids-duplicates": idempotence.duplicates,
    }


def _whole_group(ctx: Context, stream: Stream, name: bytes, group: Group, count: int) -> Reply:
    pending = _first_of(group.pending, count)
    released: dict[Reply, Reply] = {b"nacked-count": len(group.released)} if group.released else {}
    return {
        b"name": name,
        b"last-delivered-id": shown(group.last_id),
        b"entries-read": group.read,
        b"lag": lag_of(stream, group, ctx.tables.level),
        b"pel-count": len(group.pending),
        **released,
        b"pending": [[shown(entry_id), last.consumer, last.time_ms, last.times] for entry_id, last in pending],
        b"consumers": [
            _whole_consumer(group, owner, consumer, count) for owner, consumer in _in_name_order(group.consumers.shared)
        ],
    }


def _whole_consumer(group: Group, name: bytes, consumer: Consumer, count: int) -> Reply:
    pending: list[Reply] = []
    for entry_id, _ in _first_of(consumer.pending, count):
        delivery = group.pending.get(entry_id)
        assert delivery is not None, "what a consumer has not confirmed its group knows"
        pending.append([shown(entry_id), delivery.time_ms, delivery.times])
    return {
        b"name": name,
        b"seen-time": consumer.seen_ms,
        b"active-time": consumer.active_ms,
        b"pel-count": len(consumer.pending),
        b"pending": pending,
    }


command.container("xinfo", "Commands that describe streams.", HELP_LINES, since="5.0.0", has_key=True)


def _by_name[Item](
    stream: Stream, named_in: Callable[[Stream], Mapping[bytes, Item]], about: Callable[[Stream, bytes, Item], Reply]
) -> Reply:
    """Describe groups or consumers in the order of their names, as a long reply if they are many."""

    def described(source: Stream) -> Iterator[list[Reply]]:
        named = named_in(source)
        names = sorted(named)
        for first, length in spans(0, len(names)):
            yield [about(source, name, named[name]) for name in names[first : first + length]]

    count = len(named_in(stream))
    if count < LONG_FROM:
        return [*chain.from_iterable(described(stream))]
    reply = later(list, stream, described)
    reply.size = count
    return reply


@command(
    "xinfo|consumers key:0 groupname", "readonly", keys="RO access", since="5.0.0", shows_time=True,
    complexity="O(N) where N is the number of consumers", tips="nondeterministic_output", sliced=True,
)  # fmt: skip
def about_consumers(ctx: Context, args: Args) -> Reply:
    """Describes the consumers of a group."""
    now_ms = ctx.clock.now_ms

    def about(_stream: Stream, name: bytes, consumer: Consumer) -> Reply:
        return {
            b"name": name,
            b"pending": len(consumer.pending),
            b"idle": max(0, now_ms - consumer.seen_ms),
            b"inactive": -1 if consumer.active_ms == -1 else now_ms - consumer.active_ms,
        }

    return _by_name(
        _stream_at(ctx, args[2]), lambda stream: named_group(stream, args[2], args[3]).consumers.shared, about
    )


@command(
    "xinfo|groups key:0", "readonly", keys="RO access", since="5.0.0",
    complexity="O(N) where N is the number of groups", sliced=True,
)  # fmt: skip
def about_groups(ctx: Context, args: Args) -> Reply:
    """Describes the consumer groups of a stream."""
    level = ctx.tables.level

    def about(stream: Stream, name: bytes, group: Group) -> Reply:
        return {
            b"name": name,
            b"consumers": len(group.consumers),
            b"pending": len(group.pending),
            b"last-delivered-id": shown(group.last_id),
            b"entries-read": group.read,
            b"lag": lag_of(stream, group, level),
        }

    return _by_name(_stream_at(ctx, args[2]), lambda stream: stream.groups.shared, about)


@command(
    "xinfo|stream key:0 [FULL=full([COUNT=count:integer])]", "readonly", keys="RO access", since="5.0.0",
    complexity="O(N) where N is the number of groups, consumers and entries returned", shows_time=True,
)  # fmt: skip
def about_stream(ctx: Context, args: Args) -> Reply:
    """Describes a stream."""
    stream = _stream_at(ctx, args[2])
    count = _count_of(args) if len(args) > 3 else None
    entries = stream.entries
    nodes = len(entries.nodes())
    figures: dict[Reply, Reply] = {
        b"length": len(entries),
        b"radix-tree-keys": nodes,
        b"radix-tree-nodes": nodes + 1,
        b"last-generated-id": shown(stream.last_id),
        b"max-deleted-entry-id": shown(stream.deleted_id),
        b"entries-added": stream.added,
        b"recorded-first-entry-id": shown(entries.first or 0),
    }
    if stream.idempotence is not None:
        figures |= _about_producers(ctx, stream.idempotence)
    if count is None:
        first = answered(stream.entries.between(0, ID_MAX, 1))
        last = answered(stream.entries.between_reversed(ID_MAX, 0, 1))
        return figures | {
            b"groups": len(stream.groups),
            b"first-entry": first[0] if first else None,
            b"last-entry": last[0] if last else None,
        }
    groups = stream.groups.shared.values()
    ctx.expect(sum([1 + len(group.consumers) + min(count, len(group.pending)) for group in groups]))
    return figures | {
        b"entries": entries_after(ctx, stream, 0, count),
        b"groups": [
            _whole_group(ctx, stream, name, group, count) for name, group in _in_name_order(stream.groups.shared)
        ],
    }
