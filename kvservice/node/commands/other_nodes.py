"""Lets CLIENT LIST, KILL, UNBLOCK, PAUSE and UNPAUSE, and CONFIG SET, reach other nodes.

A command that names a client by its id always looks for it in the whole cluster. For the others, ``client_scope``
decides. The caller's node has checked the permissions, and asks the other members of its shard
(cluster/client_requests) and one node of each other shard, which asks its own members.

Guarantees: the replies of other nodes come within ``WAIT_SECONDS``. Nodes that are known to be down are left out.
A command that stops clients then waits for their earlier writes.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kvservice.commands.base.declare import CommandGroup
from kvservice.errors import OutcomeUnknownError
from kvservice.node.cluster_shape import is_clustered
from kvservice.node.ports import ServerCall
from kvservice.protocol.reply import ErrorReply, Pending, Reply
from kvservice.protocol.table import Args, Plane

ASK_SHARD: Final = b"REDAN.CLIENTS"
MEMBER_SECONDS: Final = 1.0
"""How long the members of a shard have to answer."""
WAIT_SECONDS: Final = MEMBER_SECONDS + 0.5
EARLIER_WRITES_SECONDS_MAX: Final = 60.0
"""How long a command that stops clients waits for their writes under way (dispatch/clients/earlier_writes)."""
WRITES_REMAIN: Final = ErrorReply(
    OutcomeUnknownError("outcome: the command has taken effect, but earlier writes of its clients may still be applied")
)

command = CommandGroup("connection", plane=Plane.SERVER)


def has_other_nodes(call: ServerCall) -> bool:
    """Return whether a command has other nodes to ask. It has none if another node has sent it."""
    return not call.session.is_for_peer and (len(call.node.group.members()) > 1 or bool(_other_shards(call)))


def covers_cluster(call: ServerCall, *, is_repeatable: bool) -> bool:
    """Return whether a command that names no client id applies to other nodes too.

    A Redis Cluster client sends a command to every node. ``is_repeatable`` is False if it would then list clients
    several times, or close its own connections to the other nodes.
    """
    scope = call.node.config.client_scope
    if scope == "auto" and not is_repeatable and is_clustered(call.node, call.session):
        return False
    return scope != "node" and has_other_nodes(call)


def _other_shards(call: ServerCall) -> list[int]:
    shard_map = call.node.shard_map
    reports = [shard_map.report_of(shard.number) for shard in shard_map.plan.shards] if shard_map.plan else []
    return [each.number for each in reports if each and each.number != shard_map.number]


def ask_others(call: ServerCall, args: Args, combine: Callable[[list[Reply]], Reply]) -> Pending:
    """Run a command on all other nodes. ``combine`` gets their replies, and an error for each silent one."""
    pending, replies = Pending(), list[Reply]()
    missing = {call.node.shard_map.number, *_other_shards(call)}

    def finish() -> None:
        if not pending.is_resolved:
            pending.resolve(combine(replies + [no_answer(f"shard {number}") for number in sorted(missing)]))

    def answered(number: int, reply: Reply) -> None:
        if isinstance(reply, list):
            replies.extend(reply)
        else:
            replies.append(no_answer(f"shard {number}"))
        missing.remove(number)
        if not missing:
            finish()

    call.service.after(WAIT_SECONDS, finish)
    for number in _other_shards(call):
        call.node.shards.ask(number, 0, [[ASK_SHARD, *args]], lambda found, it=number: answered(it, found[0]))  # type: ignore[misc]
    call.node.members.ask(args, False, lambda found: answered(call.node.shard_map.number, found))
    return pending


def after_earlier_writes(call: ServerCall, reply: Reply | Pending, *, has_asked_others: bool) -> Reply | Pending:
    """Delay the reply to a command that has stopped clients, until none of their earlier writes can be applied."""
    # A node that has sent the command asks for these writes afterwards, with more patience.
    if call.session.is_for_peer:
        return reply
    pending = Pending()

    def wait(found: Reply) -> None:
        def finish(have_ended: bool) -> None:
            pending.resolve(found if have_ended else WRITES_REMAIN)

        if has_asked_others and not isinstance(found, ErrorReply):
            call.node.members.await_nodes(0, finish)
        else:
            call.service.earlier_writes.then(finish)

    if isinstance(reply, Pending):
        reply.then(wait)
    else:
        wait(reply)
    return pending


def no_answer(who: str) -> ErrorReply:
    """Return what stands for the reply of a node or shard that has not answered."""
    return ErrorReply(OutcomeUnknownError(f"{who} did not answer, so the command may not have reached it"))


def first_error(replies: list[Reply]) -> ErrorReply | None:
    """Return the first error among some replies, or None."""
    return next((reply for reply in replies if isinstance(reply, ErrorReply)), None)


def total(replies: list[Reply]) -> int:
    """Return the sum of the integers among some replies."""
    return sum(reply for reply in replies if isinstance(reply, int))


@command.internal(ASK_SHARD, -3, "stale")
def ask_this_shard(call: ServerCall, args: Args) -> Pending:
    """Run a command on all members of this shard, for a node of another shard, and return their replies."""
    pending = Pending()
    call.node.members.ask(args[1:], True, pending.resolve)
    return pending
