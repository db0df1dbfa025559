"""Completes the commands that took the ordinary path because this node did not know yet that slots would move.

Such a command can run after slots have left: it was under way when the plan changed, or it was forwarded by a follower
that lags. It is then refused with Moved, or, if it has no keys, covers only this shard. The replies of its session are
kept until none is outstanding, and those commands are relayed. A cluster client's Moved only waits until this node
knows that the slot has left, so that it can name the owner.

Guarantees: replies leave in the order of the commands. A command is repeated in the database for which it was sent. It
is not repeated behind a later one that it could affect or observe; it gets an error instead.
Leaves to the caller: calling ``follow`` when the plan changes.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from itertools import takewhile
from typing import Final

from kvservice.dispatch.admission.rules import ANSWERED
from kvservice.dispatch.connections import Connections
from kvservice.dispatch.execution.runner import Runner
from kvservice.dispatch.forwarding.forwarder import Forwarder
from kvservice.dispatch.holds import Holds
from kvservice.dispatch.scripts.shared_calls import SharedSession
from kvservice.dispatch.status import Timers
from kvservice.errors import Moved, NotAppliedError, OutcomeUnknownError, Overloaded, RedanError
from kvservice.keyspace.slots import NO_SLOT
from kvservice.protocol.reply import ErrorReply, Pending, Reply
from kvservice.protocol.session import Hold, Routing, Session
from kvservice.protocol.table import Args, CommandSpec
from kvservice.settings.config import Config
from kvservice.shards.keyless import KeylessCommands
from kvservice.shards.relay import Relay
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.slot_check import refusal_of_slots, slot_of_command

POLL_SECONDS: Final = 0.002


class _Answered:
    """A command and its reply."""

    __slots__ = ("args", "db", "is_repeated", "reply", "spec", "start")

    def __init__(self, db: int, spec: CommandSpec, args: Args, reply: Reply) -> None:
        self.db, self.spec, self.args, self.reply = db, spec, args, reply
        self.start: Callable[[], Pending] | None = None
        """Starts the command on all shards, if the reply covers only this one."""
        self.is_repeated = False

    @property
    def cause(self) -> RedanError | None:
        return self.reply.cause if type(self.reply) is ErrorReply else None


class _Kept:
    """The undelivered replies of a session."""

    def __init__(self, until_s: float) -> None:
        self.commands: list[_Answered] = []
        self.until_s = until_s
        """The end of a cluster client's wait."""
        self.leader_lacks_slots = False


class UnroutedCommands:
    """The sessions of one node that have such commands."""

    def __init__(
        self,
        config: Config,
        machine: Machine,
        timers: Timers,
        runner: Runner,
        forwarder: Forwarder,
        holds: Holds,
        connections: Connections,
        relay: Relay,
        keyless: KeylessCommands,
    ) -> None:
        self._config = config
        self._timers = timers
        self._runner = runner
        self._holds = holds
        self._connections = connections
        self._table = machine.shards
        self._relay = relay
        self._keyless = keyless
        self._kept: dict[Session, _Kept] = {}
        forwarder.on_partial_answer = self._leader_answered

    def follow(self) -> None:
        """Intercept replies only while that can be needed, so that one shard pays nothing."""
        self._runner.intercept = self._intercept if self._connections.has_other_shards or self._kept else None

    def check_invariants(self) -> None:
        """Assert that only the sessions whose replies are kept here are held for that."""
        assert self._holds.sessions(Hold.REROUTING) <= self._kept.keys(), "a session is held without replies"

    def forget(self, session: Session) -> None:
        """Drop what is kept for a session."""
        if self._kept.pop(session, None) is not None:
            self.follow()

    def _keep(self, session: Session) -> _Kept:
        if session not in self._kept:
            self._kept[session] = _Kept(self._timers.now() + self._config.leader_wait_ms / 1000)
            self._holds.hold(session, Hold.REROUTING)
            # Not at once, because an entry may be being applied.
            self._timers.soon(partial(self._check, session))
            self.follow()
        return self._kept[session]

    def _leader_answered(self, session: Session, replies: list[Reply]) -> None:
        """Note the replies of a leader that lacks slots, before they are delivered."""
        is_ahead = any(map(self._is_ahead, replies))
        clients = [session]
        if isinstance(session, SharedSession):
            # A script runs on one shard, so only a refused one has to be repeated.
            clients = session.clients() if ErrorReply in map(type, replies) else []
        for client in clients:
            is_kept = client.routing is Routing.RELAYED or (is_ahead and client.routing is Routing.REDIRECTED)
            if is_kept and not client.is_closed:
                self._keep(client).leader_lacks_slots = True

    def _is_ahead(self, reply: Reply) -> bool:
        """Return whether a reply is Moved for a slot of which this node does not even know that it is to leave."""
        if type(reply) is not ErrorReply or not isinstance(reply.cause, Moved):
            return False
        table, slot = self._table, reply.cause.slot
        return table.owns(slot) and (table.plan is None or table.plan.goal[slot] == table.number)

    def _intercept(
        self, session: Session, db: int, specs: list[CommandSpec], commands: list[Args], replies: list[Reply]
    ) -> bool:
        """Return whether the replies to the first of some commands are kept, and must not be delivered. Hot path."""
        # Without other shards, a session still submits on the ordinary path, where its next command could overtake
        # a reply that is kept. It needs no keeping then, unless its leader has said so.
        is_needed = session.routing is Routing.RELAYED and self._connections.has_other_shards
        if not (is_needed or session in self._kept) or session.is_closed:
            return False
        kept = self._keep(session)
        is_partial = session.routing is Routing.RELAYED and (kept.leader_lacks_slots or self._table.lacks_slots)
        for each in map(partial(_Answered, db), specs, commands, replies):
            if is_partial and each.spec is not ANSWERED and each.cause is None:
                each.start = self._keyless.start_of_all(session, each.spec, each.args)
            kept.commands.append(each)
        # Its call has ended without a delivery, so a connection may be able to read again.
        session.advance()
        return True

    def _check(self, session: Session) -> None:
        """Repeat the kept commands once the session has no others pending. One check per session is under way."""
        kept, timers = self._kept.get(session), self._timers
        if kept is None:
            return
        is_relayed = session.routing is Routing.RELAYED
        may_wait_for_plan = not is_relayed and timers.now() < kept.until_s
        if session.pending or (may_wait_for_plan and any(self._is_ahead(each.reply) for each in kept.commands)):
            timers.after(POLL_SECONDS, partial(self._check, session))
            return
        if is_relayed:
            _choose(kept.commands)
        commands, kept.commands = kept.commands, []
        session.add_pending()
        self._repeat(session, commands, [each for each in commands if each.is_repeated])

    def _repeat(self, session: Session, commands: list[_Answered], left: list[_Answered]) -> None:
        """Repeat the commands that are ``left``: those with keys of one database together, and the others alone."""
        if not left or session.is_closed:
            self._deliver(session, commands)
            return

        # The relay takes the database from the session, which is held until the last of them is answered.
        selected, session.db = session.db, left[0].db

        def answered(replies: list[Reply]) -> None:
            session.db = selected
            for each, reply in zip(left, replies, strict=False):
                each.reply = reply
            self._repeat(session, commands, left[len(replies) :])

        if left[0].start is not None:
            left[0].start().then(lambda reply: answered([reply]))
        else:
            together = takewhile(lambda each: each.start is None and each.db == session.db, left)
            self._relay.route(session, [each.args for each in together], answered)

    def _deliver(self, session: Session, commands: list[_Answered]) -> None:
        session.remove_pending()
        # The compiled front does not count its batches as pending, so more replies may have come.
        if (kept := self._kept.get(session)) is None or not kept.commands:
            self.forget(session)
            self._holds.release_soon(session, Hold.REROUTING)
        else:
            self._timers.soon(partial(self._check, session))
        session.is_in_doubt |= any(isinstance(each.cause, OutcomeUnknownError) for each in commands)
        if commands:
            specs, args = [each.spec for each in commands], [each.args for each in commands]
            self._runner.long_replies.deliver(session, specs, args, [each.reply for each in commands])


def _choose(commands: list[_Answered]) -> None:
    """Mark the commands that are to be repeated, and give an error to those that need it and cannot be."""
    passed: set[int] = set()
    """The slots of later commands that may have run, and will not be repeated."""
    has_written = False
    for each in reversed(commands):
        spec, cause = each.spec, each.cause
        if isinstance(cause, Moved):
            each.is_repeated = cause.slot not in passed
            each.reply = ErrorReply(Overloaded(f"slot {cause.slot} is moving to another shard"))
        elif each.start is not None and not spec.is_write:
            each.is_repeated = not has_written
            each.reply = ErrorReply(Overloaded("the cluster has just got more shards"))
        elif each.start is not None:
            # A second FUNCTION LOAD would be refused by this shard, and not reach the others.
            each.is_repeated = not passed and not spec.name.startswith("function|")
            each.reply = ErrorReply(OutcomeUnknownError("the command has run on shard 0 only; send it again"))
        has_run = spec is not ANSWERED and spec.needs_leader and not isinstance(each.cause, NotAppliedError)
        if has_run and not each.is_repeated:
            passed.add(NO_SLOT if refusal_of_slots(spec, each.args) else slot_of_command(spec, each.args))
            has_written |= spec.is_write or spec.is_script
