"""Commands without keys on the plain Redis port, gRPC and HTTP, where they mean the whole cluster.

    DBSIZE, KEYS, SCRIPT EXISTS                 ask every shard in turn, and combine the replies
    RANDOMKEY, SCRIPT SHOW, … KILL              ask the shards in turn, until one has an answer
    FLUSHDB, FLUSHALL, SCRIPT and FUNCTION      run on every shard in turn, and stop at the first error
    SCAN                                        goes to the owner of the cursor's slot

Guarantees: nothing here is atomic. A write that has run on some shards only is reported as UNKNOWN, and can be
repeated. A scan returns every key that exists throughout, also while slots move.
Leaves to the caller: admission, and waiting for the session's earlier commands (shards/routing).
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from itertools import chain
from typing import Any, Final

from kvservice.commands.generic.scan import SCAN_OWNED
from kvservice.commands.internal.request_ids import COMMAND_AT, ONCE
from kvservice.errors import OutcomeUnknownError, RequestError
from kvservice.protocol.reply import OK, ErrorReply, Pending, Reply
from kvservice.protocol.session import Session
from kvservice.protocol.table import Args, CommandSpec
from kvservice.shards.relay import Relay
from kvservice.state_machine.shard_plan import HOME

COMBINED: Final[dict[str, Callable[[list[Any]], Reply]]] = {
    "dbsize": sum,
    "keys": lambda replies: [*chain.from_iterable(replies)],
    "script|exists": lambda replies: [*map(min, zip(*replies, strict=True))],
}
FIRST_FOUND: Final = frozenset({"randomkey", "script|show", "script|kill", "function|kill"})
WRITES: Final = frozenset({
    "flushdb", "flushall", "script|load", "script|flush", "function|load", "function|restore", "function|delete",
    "function|flush",
})  # fmt: skip
OF_LIBRARIES: Final = frozenset({"function|list", "function|dump", "fcall", "fcall_ro"})
"""A shard gets the libraries with its first slots, so one without slots asks shard 0."""
ALL_SHARDS: Final = frozenset({*COMBINED, *FIRST_FOUND, *WRITES})


class KeylessCommands:
    """Decides which shards a command without keys goes to."""

    def __init__(self, relay: Relay) -> None:
        self._relay = relay
        self._table = relay.replica.table
        self._draws = 0

    def start_of(self, session: Session, spec: CommandSpec, args: Args) -> Callable[[], Pending] | None:
        """Return what starts an admitted command; None if it is about this shard only."""
        # With a request id, each shard remembers its own reply, so a retry completes what is missing.
        name = self._table.spec_for(args[COMMAND_AT:]).name if _has_request_id(spec, args) else spec.name
        if name == "scan":
            return partial(self._scan, session, args)
        if name in ALL_SHARDS:
            return partial(self._ask_all, session, name, args)
        if name in OF_LIBRARIES and 1 not in (self._relay.replica.machine.shards.owned or b""):
            return lambda: _InTurn(self._relay, session, name, args, [HOME]).pending
        return None

    def _scan(self, session: Session, args: Args) -> Pending:
        pending = Pending()
        self._relay.route(session, [[SCAN_OWNED, *args[1:]]], lambda replies: pending.resolve(replies[0]))
        return pending

    def _ask_all(self, session: Session, name: str, args: Args) -> Pending:
        plan = self._relay.map.plan
        shards = [HOME] if plan is None else [shard.number for shard in plan.shards if shard.may_own]
        if name == "randomkey":
            self._draws += 1
            first = self._draws % len(shards)
            shards = shards[first:] + shards[:first]
        return _InTurn(self._relay, session, name, args, shards).pending


class _InTurn:
    """One command on its way through some shards."""

    def __init__(self, relay: Relay, session: Session, name: str, args: Args, shards: list[int]) -> None:
        self._ask: Callable[[int], None] = lambda shard: relay.ask(shard, session, [args], self._answered)
        self._name = name
        self._shards = shards
        self._replies: list[Reply] = []
        self.pending = Pending()
        self._ask(shards[0])

    def _answered(self, replies: list[Reply]) -> None:
        self._replies += replies
        if len(self._replies) < len(self._shards) and self._goes_on(replies[0]):
            self._ask(self._shards[len(self._replies)])
        else:
            self.pending.resolve(self._result())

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
        if self._name in COMBINED:
            return last if errors else COMBINED[self._name](replies)
        done = [str(shard) for shard, reply in zip(self._shards, replies, strict=False) if reply not in errors]
        if not done or not isinstance(last, ErrorReply):
            return last
        if self._was_deleted_before(last):
            return OK
        advice = " with REPLACE" if self._name in ("function|load", "function|restore") else ""
        text = (
            f"the command has run on shard {', '.join(done)}, but shard {self._shards[len(replies) - 1]} answered "
            f"'{last.cause.line}'; send it again{advice}"
        )
        return ErrorReply(OutcomeUnknownError(text))


def _has_request_id(spec: CommandSpec, args: Args) -> bool:
    return spec.take_apart is not None and args[0].startswith(ONCE)
