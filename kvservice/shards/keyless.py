"""Commands without keys on the plain Redis port, gRPC and HTTP, where they mean the whole cluster.

    DBSIZE, KEYS, SCRIPT EXISTS                 ask every shard in turn, and combine the replies
    PUBSUB                                      likewise, but only the shards that have a link, as messages need one
    RANDOMKEY, SCRIPT SHOW, … KILL              ask the shards in turn, until one has an answer
    FLUSHDB, FLUSHALL, SCRIPT and FUNCTION      run on every shard in turn, and stop at the first error
    SCAN                                        goes to the owner of the cursor's slot

This node's copy of the plan may be old, so the shards are taken from shard 0's, which is read before and after.

Guarantees: only PUBSUB leaves out a shard, but nothing here is atomic. A write that has run on some shards only gets
UNKNOWN, and can be repeated. A scan returns every key that exists throughout, also while slots move.
Leaves to the caller: admission, and waiting for the session's earlier commands (shards/routing).
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from itertools import chain
from typing import Any, Final

from kvservice.commands.generic.scan import SCAN_OWNED
from kvservice.commands.internal.request_ids import COMMAND_AT, ONCE
from kvservice.commands.internal.shard_plans import READ
from kvservice.dispatch.clients.subscriber_counts import MERGED
from kvservice.dispatch.internal_client import InternalClient
from kvservice.errors import OutcomeUnknownError, RequestError
from kvservice.node.shard_map import ShardMap
from kvservice.protocol.reply import OK, ErrorReply, Pending, Reply
from kvservice.protocol.session import Session
from kvservice.protocol.table import Args, CommandSpec, CommandTable
from kvservice.shards.relay import Relay
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.shard_plan import HOME, Plan, ShardState
from kvservice.state_machine.slot_check import refusal_during_moves

COMBINED: Final[dict[str, Callable[[list[Any]], Reply]]] = {
    "dbsize": sum,
    "keys": lambda replies: [*chain.from_iterable(replies)],
    "script|exists": lambda replies: [*map(min, zip(*replies, strict=True))],
}
KILLS: Final = frozenset({"script|kill", "function|kill"})
"""They go by this node's copy of the plan, because shard 0 may be busy with the very script."""
FIRST_FOUND: Final = frozenset({"randomkey", "script|show", *KILLS})
WRITES: Final = frozenset({
    "flushdb", "flushall", "script|load", "script|flush", "function|load", "function|restore", "function|delete",
    "function|flush",
})  # fmt: skip
NOT_DURING_MOVES: Final = WRITES - {"script|load", "script|flush"} | {"keys"}
OF_LIBRARIES: Final = frozenset({"function|list", "function|dump", "fcall", "fcall_ro"})
"""A shard gets the libraries with its first slots, so one without slots asks shard 0."""
ALL_SHARDS: Final = frozenset({*COMBINED, *MERGED, *FIRST_FOUND, *WRITES})


class KeylessCommands:
    """Decides which shards a command without keys goes to."""

    def __init__(self, table: CommandTable, machine: Machine, client: InternalClient, relay: Relay) -> None:
        self._machine = machine
        self._client = client
        self._relay = relay
        self._table = table
        self._draws = 0

    def start_of(self, session: Session, spec: CommandSpec, args: Args) -> Callable[[], Pending] | None:
        """Return what starts an admitted command without keys; None if it is about this shard only."""
        if self._name_of(spec, args) in OF_LIBRARIES and not self._machine.shards.has_slots:
            return partial(self._ask_home, session, args)
        return self.start_of_all(session, spec, args)

    def _name_of(self, spec: CommandSpec, args: Args) -> str:
        # With a request id, each shard remembers its own reply, so a retry completes what is missing.
        return self._table.spec_for(args[COMMAND_AT:]).name if _has_request_id(spec, args) else spec.name

    def start_of_all(self, session: Session, spec: CommandSpec, args: Args) -> Callable[[], Pending] | None:
        """Return what starts an admitted command that needs all shards; None for any other."""
        name = self._name_of(spec, args)
        if name == "scan":
            return partial(self._scan, session, args)
        if name in ALL_SHARDS:
            return partial(self._ask_all, session, name, args)
        return None

    def _scan(self, session: Session, args: Args) -> Pending:
        pending = Pending()
        self._relay.route(session, [[SCAN_OWNED, *args[1:]]], lambda replies: pending.resolve(replies[0]))
        return pending

    def _ask_home(self, session: Session, args: Args) -> Pending:
        pending = Pending()
        self._relay.round_on(HOME, session, args, lambda replies: pending.resolve(replies[0])).send()
        return pending

    def _ask_all(self, session: Session, name: str, args: Args) -> Pending:
        self._draws += name == "randomkey"
        return _InTurn(
            self._client, self._relay, session, name, args, self._draws if name == "randomkey" else 0
        ).pending


class _InTurn:
    """One command on its way through all shards."""

    def __init__(
        self, client: InternalClient, relay: Relay, session: Session, name: str, args: Args, first: int
    ) -> None:
        self._client = client
        self._relay, self._session, self._name, self._args, self._first = relay, session, name, args, first
        self._plan: Plan | None = None
        self._shards: list[int] = []
        self._replies: list[Reply] = []
        self.pending = Pending()
        if name in KILLS:
            self._begin(relay.map.plan)
        elif name in MERGED:
            self._shards = _linked_shards(relay.map)
            self._ask_next()
        else:
            self._read_plan(self._begin, self.pending.resolve)

    def _read_plan(self, then: Callable[[Plan | None], None], failed: Callable[[Reply], None]) -> None:
        def answered(replies: list[Reply]) -> None:
            [reply] = replies
            if isinstance(reply, ErrorReply):
                failed(reply)
            else:
                then(Plan.decode(reply) if isinstance(reply, bytes) else None)

        # The client's user may have no right to this.
        caller = self._client.new_session(0)
        caller.due_s, caller.is_stale = self._session.due_s, False if self._name in WRITES else self._session.is_stale
        self._relay.round_on(HOME, caller, [READ], answered).send()

    def _begin(self, plan: Plan | None) -> None:
        if plan is not None and not plan.is_done and self._name in NOT_DURING_MOVES:
            self.pending.resolve(ErrorReply(refusal_during_moves(self._name.replace("|", " ").upper())))
            return
        shards = [HOME] if plan is None else [shard.number for shard in plan.shards if shard.may_own]
        first = self._first % len(shards)
        self._plan, self._shards, self._replies = plan, shards[first:] + shards[:first], []
        self._ask_next()

    def _ask_next(self) -> None:
        number = self._shards[len(self._replies)]
        asking = self._relay.round_on(number, self._session, self._args, self._answered)
        asking.is_obsolete = partial(self._has_retired, number)
        asking.send()

    def _has_retired(self, number: int) -> bool:
        own = self._relay.map.plan
        if own is None or self._plan is None or own.version <= self._plan.version:
            return False
        return (shard := own.shard(number)) is None or not shard.may_own

    def _answered(self, replies: list[Reply]) -> None:
        self._replies += replies
        if len(self._replies) < len(self._shards) and self._goes_on(replies[0]):
            self._ask_next()
        elif self._name in {*KILLS, *MERGED} or (
            self._name in WRITES and set(map(type, self._replies)) == {ErrorReply}
        ):
            self.pending.resolve(self._result())
        else:
            self._read_plan(self._confirm, self._not_confirmed)

    def _confirm(self, plan: Plan | None) -> None:
        """Answer, unless the plan has changed since the start: keys may have gone to a shard that was not asked."""
        if _stage_of(plan) == _stage_of(self._plan):
            self.pending.resolve(self._result())
        elif self._name in WRITES and self._name in NOT_DURING_MOVES:
            self._resolve_unknown("slots began to move while the command ran")
        else:
            self._begin(plan)

    def _not_confirmed(self, error: Reply) -> None:
        if isinstance(result := self._result(), ErrorReply):
            self.pending.resolve(result)
        elif self._name in WRITES:
            self._resolve_unknown(f"shard {HOME} has not confirmed that the command has reached all shards")
        else:
            self.pending.resolve(error)

    def _resolve_unknown(self, why: str) -> None:
        self.pending.resolve(ErrorReply(OutcomeUnknownError(f"{why}; send it again{self._advice}")))

    @property
    def _advice(self) -> str:
        return " with REPLACE" if self._name in ("function|load", "function|restore") else ""

    def _goes_on(self, reply: Reply) -> bool:
        if self._name in FIRST_FOUND:
            return reply is None or isinstance(reply, ErrorReply)
        return not isinstance(reply, ErrorReply) or self._was_deleted_before(reply)

    def _was_deleted_before(self, reply: ErrorReply) -> bool:
        """Return whether a shard lacks the library to delete, as after an attempt that reached some shards only."""
        return self._name == "function|delete" and type(reply.cause) is RequestError

    def _result(self) -> Reply:
        replies, last = self._replies, self._replies[-1]
        errors = [reply for reply in replies if isinstance(reply, ErrorReply)]
        if self._name in FIRST_FOUND:
            if not self._goes_on(last) or not errors:
                return last
            # A shard that could not be asked matters more than those that have nothing.
            return next((error for error in errors if not isinstance(error.cause, RequestError)), errors[0])
        if self._name in MERGED:
            args = self._args[COMMAND_AT:] if self._args[0].startswith(ONCE) else self._args
            return last if errors else MERGED[self._name](args, replies)
        if self._name in COMBINED:
            return last if errors else COMBINED[self._name](replies)
        done = [str(shard) for shard, reply in zip(self._shards, replies, strict=False) if reply not in errors]
        if not done or not isinstance(last, ErrorReply):
            return last
        if self._was_deleted_before(last):
            return OK
        text = (
            f"the command has run on shard {', '.join(done)}, but shard {self._shards[len(replies) - 1]} answered "
            f"'{last.cause.line}'; send it again{self._advice}"
        )
        return ErrorReply(OutcomeUnknownError(text))


def _linked_shards(shard_map: ShardMap) -> list[int]:
    """Return this shard and those that it exchanges messages with. One without slots can have subscribers too."""
    shards = shard_map.plan.shards if shard_map.plan else ()
    numbers = [each.number for each in shards if each.state is not ShardState.RETIRED]
    return sorted({shard_map.number, *filter(shard_map.is_reachable, numbers)})


def _stage_of(plan: Plan | None) -> tuple[int, bool] | None:
    return None if plan is None else (plan.goal_version, plan.is_done)


def _has_request_id(spec: CommandSpec, args: Args) -> bool:
    return spec.take_apart is not None and args[0].startswith(ONCE)
