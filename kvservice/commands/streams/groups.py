"""XGROUP: creates, changes and deletes consumer groups and their consumers.

Guarantees: errors are raised before anything has changed.
Reference: the Redis command pages of XGROUP; redis/src/t_stream.c, xgroupCommand, for the order of the checks.
"""

from __future__ import annotations

from typing import Final

from kvservice.commands.base.arguments import integer
from kvservice.commands.base.collections import closed, opened
from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.streams.consumers import added, bad_syntax, named_group, noted
from kvservice.commands.streams.ids import id_of
from kvservice.errors import GroupExists, RequestError
from kvservice.keyspace.events import STREAM
from kvservice.keyspace.pausing import PIECE, paced
from kvservice.protocol.reply import OK, Reply
from kvservice.protocol.table import Args
from kvservice.state_machine.context import Context
from kvservice.structures import LARGE_BYTES, Stream
from kvservice.structures.streams import ID_MAX, Group

NO_KEY: Final = (
    "The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM option to "
    "create an empty stream automatically."
)
NOT_A_COUNT: Final = "value for ENTRIESREAD must be positive or -1"
CREATE_ARGUMENTS_MAX: Final = 8
SETID_ARGUMENTS: Final = (5, 7)
"""The valid argument counts. Redis refuses a repeated option only because the count is then wrong."""
HELP_LINES: Final = """
CREATE <key> <groupname> <id|$> [MKSTREAM] [ENTRIESREAD <count>]
    Add a group that gets the entries behind an id. MKSTREAM makes the stream if there is none;
    ENTRIESREAD says how many entries the group counts as read.
CREATECONSUMER <key> <groupname> <consumer>
    Add a consumer to a group.
DELCONSUMER <key> <groupname> <consumer>
    Remove a consumer from a group, with its pending entries.
DESTROY <key> <groupname>
    Remove a group.
SETID <key> <groupname> <id|$> [ENTRIESREAD <count>]
    Let a group go on behind another id.
"""
_OF_PENDING: Final = "O(N) where N is the number of entries that are pending there"

command = CommandGroup("stream")


def _options_of(args: Args, *, may_make_stream: bool) -> tuple[bool, int | None]:
    """Return whether MKSTREAM was given, and the count of ENTRIESREAD, None if it is unknown. Raise RequestError."""
    makes_stream, read = False, -1
    at = 5
    while at < len(args):
        word = args[at].upper()
        if may_make_stream and word == b"MKSTREAM":
            makes_stream = True
            at += 1
        elif word == b"ENTRIESREAD" and at + 1 < len(args):
            read = integer(args[at + 1])
            if read < -1:
                raise RequestError(NOT_A_COUNT)
            at += 2
        else:
            raise bad_syntax("XGROUP", args)
    return makes_stream, None if read == -1 else read


def _stream_at(ctx: Context, key: bytes) -> Stream:
    """Return the stream at a key, to be changed. Raise RequestError if there is none."""
    stream = opened(ctx, key, Stream)
    if ctx.db.get(key) is None:
        raise RequestError(NO_KEY)
    return stream


def _notify(ctx: Context, name: bytes, key: bytes) -> None:
    if ctx.on_event is not None:
        ctx.on_event(STREAM, name, key)


command.container("xgroup", "Commands that change consumer groups.", HELP_LINES, since="5.0.0", has_key=True)


@command(
    "xgroup|create key:0 groupname id<id | $=new_id:token> [MKSTREAM] [ENTRIESREAD=entries_read:integer]",
    "write denyoom", keys="RW insert", since="5.0.0",
)  # fmt: skip
def create(ctx: Context, args: Args) -> Reply:
    """Creates a consumer group."""
    key, name = args[2], args[3]
    makes_stream, read = _options_of(args, may_make_stream=True)
    stream = opened(ctx, key, Stream) if makes_stream else _stream_at(ctx, key)
    if len(args) > CREATE_ARGUMENTS_MAX:
        raise bad_syntax("XGROUP", args)
    first = stream.last_id if args[4] == b"$" else id_of(args[4])
    if name in stream.groups:
        raise GroupExists
    cost = stream.cost
    stream.add_group(name, Group(first, read))
    if ctx.db.get(key) is None:
        closed(ctx, key, stream, cost)
    else:
        noted(ctx, stream, cost)
    _notify(ctx, b"xgroup-create", key)
    return OK


@command("xgroup|createconsumer key:0 groupname consumername", "write denyoom", keys="RW insert", since="6.2.0")
def create_consumer(ctx: Context, args: Args) -> Reply:
    """Adds a consumer to a group."""
    key, name = args[2], args[4]
    stream = _stream_at(ctx, key)
    group = named_group(stream, key, args[3])
    if name in group.consumers:
        return 0
    added(ctx, key, stream, group, name)
    return 1


@command(
    "xgroup|delconsumer key:0 groupname consumername", "write", keys="RW delete", since="5.0.0",
    complexity=_OF_PENDING,
)  # fmt: skip
def delete_consumer(ctx: Context, args: Args) -> Reply:
    """Removes a consumer from a group."""
    key, name = args[2], args[4]
    stream = _stream_at(ctx, key)
    group = named_group(stream, key, args[3])
    if name not in group.consumers:
        return 0
    consumer, cost = group.consumers[name], stream.cost
    unconfirmed = len(consumer.pending)
    ctx.expect(unconfirmed)
    for _ in paced(range(0, unconfirmed, PIECE)):
        stream.drop_pending(group, consumer, PIECE)
    stream.remove_consumer(group, name)
    noted(ctx, stream, cost)
    _notify(ctx, b"xgroup-delconsumer", key)
    return unconfirmed


@command("xgroup|destroy key:0 groupname", "write", keys="RW delete", since="5.0.0", complexity=_OF_PENDING)
def destroy(ctx: Context, args: Args) -> Reply:
    """Removes a consumer group."""
    key = args[2]
    stream = _stream_at(ctx, key)
    cost = stream.cost
    if args[3] not in stream.groups:
        return 0
    group = stream.remove_group(args[3])
    if group.cost > LARGE_BYTES:
        ctx.db.free_lazily([group])
    noted(ctx, stream, cost)
    _notify(ctx, b"xgroup-destroy", key)
    if ctx.db.blocked_clients is not None:
        # Wake the clients that are blocked on this group, so that they get an error.
        ctx.db.blocked_clients.filled(ctx.db.index, key)
    return 1


@command(
    "xgroup|setid key:0 groupname id<id | $=new_id:token> [ENTRIESREAD=entries_read:integer]", "write",
    keys="RW update", since="5.0.0",
)  # fmt: skip
def set_id(ctx: Context, args: Args) -> Reply:
    """Sets the ID after which a consumer group continues reading."""
    key = args[2]
    _, read = _options_of(args, may_make_stream=False)
    stream = _stream_at(ctx, key)
    group = named_group(stream, key, args[3])
    if len(args) not in SETID_ARGUMENTS:
        raise bad_syntax("XGROUP", args)
    places = {b"$": stream.last_id, b"-": 0, b"+": ID_MAX}
    group.last_id = places[args[4]] if args[4] in places else id_of(args[4])
    group.read = read
    noted(ctx, stream, stream.cost)
    _notify(ctx, b"xgroup-setid", key)
    return OK
