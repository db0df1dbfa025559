"""XDELEX and XACKDEL: delete entries by a policy for the references of consumer groups (references.py).

Guarantees: errors are raised before anything has changed.
Reference: the Redis command pages of these commands.
"""

from __future__ import annotations

from typing import Final

from kvservice.commands.base.arguments import SYNTAX_ERROR, at_least
from kvservice.commands.base.collections import closed, found, opened
from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.streams.consumers import count_lookup, noted
from kvservice.commands.streams.ids import id_of
from kvservice.commands.streams.references import KEEPREF, POLICIES, cleared
from kvservice.errors import RequestError
from kvservice.keyspace.events import STREAM
from kvservice.keyspace.pausing import each
from kvservice.protocol.reply import Reply
from kvservice.protocol.table import Args
from kvservice.state_machine.context import Context
from kvservice.structures import Stream

NOT_FOUND, DELETED, STILL_REFERENCED = -1, 1, 2
"""The reply for one id."""
_SYNTAX: Final = "[condition<KEEPREF | DELREF | ACKED>] IDS=ids(numids:integer id+)"
_OF_NAMED: Final = "O(N) where N is the number of IDs named"

command = CommandGroup("stream")


def _options_of(args: Args, at: int) -> tuple[bytes, Args]:
    """Parse the arguments from a position on; return the policy and the texts of the ids. Raise RequestError."""
    policy, texts = None, None
    while at < len(args):
        word = args[at].upper()
        if word in POLICIES and policy is None:
            policy = word
            at += 1
        elif word == b"IDS" and at + 1 < len(args):
            count = at_least(1, args[at + 1], "Number of IDs must be a positive integer")
            at += 2 + count
            if at > len(args):
                raise RequestError("The `numids` parameter must match the number of arguments")
            texts = args[at - count : at]
        else:
            raise RequestError(SYNTAX_ERROR)
    if texts is None:
        raise RequestError("IDS option is required")
    return policy or KEEPREF, texts


def _end(ctx: Context, key: bytes, stream: Stream, cost: int, deleted: int, changes: int) -> None:
    """Record what a command has done. As in Redis, only a deleted entry breaks a WATCH and is notified."""
    if deleted:
        closed(ctx, key, stream, cost, changes)
        if ctx.on_event is not None:
            ctx.on_event(STREAM, b"xdel", key)
    elif stream.cost != cost:
        noted(ctx, stream, cost, changes)


@command(f"xdelex key:0 {_SYNTAX}", "write fast", keys="RW delete", since="8.2.0", complexity=_OF_NAMED)
def xdelex(ctx: Context, args: Args) -> Reply:
    """Deletes entries of a stream, with a choice of what happens to those that groups still need."""
    key = args[1]
    is_missing = found(ctx, key, Stream) is None
    policy, texts = _options_of(args, 2)
    if is_missing:
        return [NOT_FOUND] * len(texts)
    ids = [id_of(text) for text in each(texts)]
    stream = opened(ctx, key, Stream)
    cost = stream.cost
    reply: list[Reply] = []
    for entry_id in each(ids):
        if cleared(stream, entry_id, policy):
            reply.append(DELETED if stream.remove(entry_id) else NOT_FOUND)
        else:
            reply.append(STILL_REFERENCED)
    deleted = reply.count(DELETED)
    _end(ctx, key, stream, cost, deleted, deleted)
    return reply


@command(
    f"xackdel key:0 group {_SYNTAX}", "write fast", keys="RW update delete", since="8.2.0",
    complexity=_OF_NAMED,
)  # fmt: skip
def xackdel(ctx: Context, args: Args) -> Reply:
    """Acknowledges entries for a group, and deletes them from the stream."""
    key = args[1]
    count_lookup(ctx, key)
    stream = opened(ctx, key, Stream)
    policy, texts = _options_of(args, 3)
    group = stream.groups.get(args[2])
    if group is None:
        return [NOT_FOUND] * len(texts)
    ids = [id_of(text) for text in each(texts)]
    cost, deleted = stream.cost, 0
    reply: list[Reply] = []
    for entry_id in each(ids):
        if not stream.confirm(group, entry_id):
            reply.append(NOT_FOUND)
        elif cleared(stream, entry_id, policy):
            deleted += stream.remove(entry_id)
            reply.append(DELETED)
        else:
            reply.append(STILL_REFERENCED)
    _end(ctx, key, stream, cost, deleted, len(reply) - reply.count(NOT_FOUND))
    return reply
