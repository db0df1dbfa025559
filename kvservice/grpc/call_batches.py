# cython: annotation_typing=False, nonecheck=True
"""Runs the commands of independent gRPC and HTTP calls in batches, without a task or a session for each call.

The commands of one user, database and read mode share a session: the reads one, and the writes another. To dispatch,
that is an ordinary pipeline. A command that could hold up the others runs in a batch of its own: one that may block,
wait or take long, and any command while the node refuses, delays or shows commands one by one. A call also leaves its
batch for a long reply, and if its command has not run because of another call's end, deadline or replies.

Another node limits the replies of a batch together. So it gets only quick reads, which can run again, and writes that
return no stored value.

Guarantees: a call gets the reply, and is subject to the permissions and limits, that a session of its own would give
it. It ends once: by ``answer``, ``fail``, ``expire`` or ``cancel``.
Leaves to the caller: authentication, the limits on calls and request memory, and refusing the commands that need a
connection (grpc/commands).
"""

from __future__ import annotations

from asyncio import AbstractEventLoop, TimerHandle
from collections.abc import Callable
from math import inf
from typing import Final, NamedTuple

import cython

from kvservice.commands.internal.request_ids import COMMAND_AT, GROWING, ONCE
from kvservice.commands.internal.txn import TXN, commands_in
from kvservice.dispatch.admission.plain_commands import is_plain
from kvservice.dispatch.connections import Connections
from kvservice.dispatch.status import Timers, UniqueIds
from kvservice.errors import CommitTimeout, DeadlinePassed, RedanError, RepliesTooLarge, ReplyTooLarge
from kvservice.grpc.session import ApiSession, SessionEnded
from kvservice.node.this_node import ThisNode
from kvservice.observability.logs import Event, Log
from kvservice.protocol.auditing import MANY_KEYS
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.protocol.returned_data import returns_data
from kvservice.protocol.session import Session
from kvservice.protocol.table import Args, CommandSpec
from kvservice.state_machine.machine import Machine
from replication.feature_level import NEWEST_LEVEL

SPARE_MAX: Final = 16
"""Sessions that are kept for further batches. Making one costs as much as several calls."""

log = Log("grpc")


class Client(NamedTuple):
    """Who makes a call. It is authenticated."""

    user: bytes
    address: str
    is_tls: bool


class Submission:
    """The command of one call. Subclasses receive its result, perhaps while an entry is applied."""

    def __init__(self, client: Client, due_s: float = inf, ends_s: float = inf) -> None:
        self.client = client
        self.args: Args = ()
        """The command, which must not be empty."""
        self.database = 0
        self.is_stale: bool | None = None
        """As in ``Session``."""
        self.due_s = due_s
        """After this time on ``Timers.now``, the command is no longer started."""
        self.ends_s = ends_s
        """The call's deadline."""
        self.batch: CallBatch | None = None
        """The batch from which it expects a reply."""
        self.is_cancelled = False

    def answer(self, reply: Reply, index: int) -> None:
        """Take the reply, which may be an error, and the log index of the state that it reflects."""
        raise NotImplementedError

    def fail(self, error: RedanError) -> None:
        """End the call without a reply."""
        raise NotImplementedError

    def expire(self) -> None:
        """End the call at its deadline. Its command may still be applied."""
        self.fail(CommitTimeout())

    def cancel(self) -> None:
        """Expect no reply any more, and withdraw the command if it is still held back or waiting for a leader."""
        self.is_cancelled = True
        if self.batch is not None:
            self.batch.remove(self)


class _Author(Session):
    """Stands for one call of a batch in the slow log and for CLIENT KILL."""

    kind = ApiSession.kind

    def __init__(self, batch: CallBatch, submission: Submission) -> None:
        super().__init__(batch.id, submission.client.address, batch.local_address, batch.created_s)
        self.user, self.db, self.protocol = batch.user, batch.db, batch.protocol
        self._submission = submission

    def close(self, after_replies: bool = True) -> None:
        """End the call."""
        self.is_closed = True
        submission = self._submission
        if submission.batch is not None:
            submission.batch.abort([submission], SessionEnded())
        elif not submission.is_cancelled:
            # It has left the batch because another call was ended, and waits to run again.
            submission.is_cancelled = True
            submission.fail(SessionEnded())


class CallBatch(ApiSession):
    """The session of some calls that have one command each."""

    def __init__(self, batches: CallBatches) -> None:
        super().__init__(
            batches.machine, batches.this_node, batches.ids, batches.timers, batches.connections, "", batches.loop
        )
        self.batches = batches
        self.submissions: list[Submission] = []
        self.may_write = False
        self.is_reusable = True
        """Whether nothing refers to the session once it has its replies."""
        self._answered = 0
        """How many replies have been delivered."""
        self._open = 0
        """How many calls expect a reply."""
        self._submitted_index = 0
        self._timer: TimerHandle | None = None

    @cython.locals(each=Submission, due_s=cython.double)
    def open(self, submissions: list[Submission], *, may_write: bool) -> list[Args]:
        """Become the session of some calls, and return their commands. Hot path."""
        user, self.address, self.is_tls = submissions[0].client
        self.submissions, self.may_write = submissions, may_write
        self.is_batch = len(submissions) > 1
        self._answered, self._open = 0, len(submissions)
        self._submitted_index = self._machine.finished_index
        self.created_s = self._loop.time()
        # The permission for another database is checked for each batch.
        self.db = 0
        self.begin(user)
        commands: list[Args] = []
        due_s = inf
        for each in submissions:
            each.batch = self
            commands.append(each.args)
            due_s = min(due_s, each.due_s)
        self.due_s = due_s
        return commands

    def run_commands(self, commands: list[Args]) -> None:
        """Submit the commands of the calls. Hot path."""
        first = self.submissions[0]
        try:
            self.choose(first.database, first.is_stale)
        except RedanError as error:
            # The denial is in ACL LOG under the first client. The others get entries of their own.
            for each in self.submissions[1:]:
                self.remove(each)
                self.batches.run_again(each)
            self.abort(self.submissions, error)
            return
        self._connections.submit(self, commands, None)
        self.watch_deadlines()

    def watch_deadlines(self) -> None:
        """Set a timer for the first deadline, unless all calls have ended."""
        if self._open and self.due_s < inf and self._timer is None:
            self._timer = self._loop.call_later(self.due_s - self._timers.now(), self._check_deadlines)

    def _check_deadlines(self) -> None:
        self._timer = None
        if self.holds and self.backlog.command_count == len(self.submissions) - self._answered:
            # They were held back, for whatever reason, and none has been applied.
            self.backlog.clear()
            self.deliver([ErrorReply(DeadlinePassed())] * (len(self.submissions) - self._answered))
            return
        self._withdraw_held()
        now_s, next_s = self._timers.now(), inf
        for each in self._unanswered():
            if each.ends_s <= now_s:
                self.remove(each)
                each.expire()
            else:
                next_s = min(next_s, each.due_s if each.due_s > now_s else each.ends_s)
        if next_s < inf:
            self._timer = self._loop.call_later(next_s - now_s, self._check_deadlines)
        self.batches.on_answered()

    @cython.locals(each=Submission)
    def deliver(self, replies: list[Reply]) -> None:
        """Give the next calls their replies. Hot path."""
        if self.is_closed:
            return
        index = self._machine.index if self.may_write else max(self.read_at_index, self._submitted_index)
        self.read_at_index = 0
        at = self._answered
        self._answered += len(replies)
        for each, reply in zip(self.submissions[at:] if at else self.submissions, replies, strict=False):
            if each.batch is not self:
                continue
            each.batch = None
            self._open -= 1
            try:
                if type(reply) is ErrorReply and self.is_batch and self._is_caused_by_others(each, reply.cause):
                    self.batches.run_again(each)
                else:
                    each.answer(reply, index)
            except Exception as error:
                # An entry that is being applied must not fail because of a response.
                log.error(Event.REPLY_FAILED, address=each.client.address, error=repr(error), exc_info=error)
                each.fail(SessionEnded())
        if not self._open:
            self._end()
        self.batches.on_answered()

    def _is_caused_by_others(self, submission: Submission, error: RedanError) -> bool:
        """Return whether a command has had no effect, and might succeed in a batch of its own."""
        if error.reason == DeadlinePassed.reason:
            return self._timers.now() < submission.due_s
        return error.reason == RepliesTooLarge.reason or (error.reason == ReplyTooLarge.reason and not self.may_write)

    def evict(self) -> None:
        """Give up the replies that have arrived. Reads run again, so that only those with long replies can fail."""
        if self.is_batch and not self.may_write:
            for each in self._unanswered():
                self.remove(each)
                self.batches.run_again(each)
        super().evict()

    def set_aside(self, position: int, /) -> Session | None:
        """Give a call a session of its own, so that its long reply counts for it alone and delays no other."""
        if self.is_closed or (submission := self.submissions[self._answered + position]).batch is not self:
            return None
        self._open -= 1
        alone = CallBatch(self.batches)
        alone.open([submission], may_write=self.may_write)
        alone.db, alone.read_at_index, alone._submitted_index = self.db, self.read_at_index, self._submitted_index
        alone.watch_deadlines()
        return alone

    def _end(self) -> None:
        """Let the next batch have the session, or close it."""
        spare = self.batches.spare
        # Dispatch may be in the middle of the commands, and have one of a call that has left, which nothing counts yet.
        is_idle = self._answered == len(self.submissions) and not (
            self.pending or self.holds or self.is_in_doubt or self.is_slowed or self.coming_bytes
        )
        if not (is_idle and self.is_reusable and len(spare) < SPARE_MAX) or self.is_closed:
            self.forget()
            return
        self._release()
        self._this_node.calls.pop(self.id, None)
        self.rechecks = ()
        spare.append(self)

    def _release(self) -> None:
        self.submissions = []
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def forget(self) -> None:
        """Close the session."""
        self._release()
        super().forget()

    def _unanswered(self) -> list[Submission]:
        return [each for each in self.submissions if each.batch is self]

    def remove(self, submission: Submission) -> None:
        """Take out a call that no longer expects its reply."""
        submission.batch = None
        self._open -= 1
        if self.is_closed:
            return
        if not self._open:
            self.forget()
        elif self.may_write:
            # Dispatch now fails the commands that it has not forwarded yet, and those of the other calls run again.
            self.due_s = 0.0
            self._withdraw_held()

    def _withdraw_held(self) -> None:
        """Drop the commands that wait in the backlog. Those that are still wanted run again, each in its own batch."""
        if not (count := self.backlog.command_count):
            return
        self.backlog.clear()
        for each in self.submissions[-count:]:
            if each.batch is not self:
                continue
            each.batch = None
            self._open -= 1
            if self._timers.now() < each.due_s:
                self.batches.run_again(each)
            else:
                each.is_cancelled = True
                each.fail(DeadlinePassed())
        if not self._open:
            self.forget()
        self.batches.on_answered()

    def abort(self, submissions: list[Submission], error: RedanError) -> None:
        """End some calls with an error. Their commands may still be applied."""
        for each in submissions:
            if each.batch is self:
                self.remove(each)
                each.fail(error)
        self.batches.on_answered()

    def fail(self, error: RedanError, /) -> None:
        """End all calls after a bug."""
        self.error_when_closed = error
        self.close()

    def _kill(self) -> None:
        super()._kill()
        self.abort(self.submissions, self.error_after_kill())

    def callers(self) -> list[Session]:
        """Return a session for each call that waits."""
        return [_Author(self, each) for each in self._unanswered()] if self.is_batch else [self]

    def author_of(self, args: Args | None, /) -> Session:
        """Return the client that has sent a command."""
        for each in self.submissions if self.is_batch else ():
            if each.args is args:
                return _Author(self, each)
        return self


class CallBatches:
    """Collects the commands of calls, and submits them."""

    def __init__(
        self,
        machine: Machine,
        this_node: ThisNode,
        ids: UniqueIds,
        timers: Timers,
        connections: Connections,
        loop: AbstractEventLoop,
        on_answered: Callable[[], object],
    ) -> None:
        self.machine = machine
        self.this_node = this_node
        self.ids = ids
        self.timers = timers
        self.connections = connections
        self.loop = loop
        self.on_answered = on_answered
        """Called after some calls have got their results."""
        self.spare: list[CallBatch] = []
        self._table = table = this_node.table
        self._sharing = {
            name: spec
            for spec in [*table.specs, *table.internal_specs]
            if _may_share(spec)
            for name in (spec.name.upper().encode(), spec.name.encode())
        }
        self._groups: dict[tuple[bytes, int, bool | None, bool], list[Submission]] = {}
        """The calls that may share a batch, by user, database, read mode and whether they write."""
        self._alone: list[Submission] = []
        self._is_flush_due = False

    def add(self, submission: Submission) -> None:
        """Take a command for the next ``flush``. Hot path."""
        args = submission.args
        spec = self._sharing_spec(args)
        # A longer command may be audited, which needs a session of its client's own.
        if spec is None or len(args) > MANY_KEYS:
            self._alone.append(submission)
            return
        key = (submission.client.user, submission.database, submission.is_stale, spec.is_write)
        group = self._groups.get(key)
        if group is None:
            self._groups[key] = [submission]
        else:
            group.append(submission)

    def _sharing_spec(self, args: Args) -> CommandSpec | None:
        """Return the spec by which a command is batched, also with a request id; None if it must run alone."""
        name = args[0]
        if (spec := self._sharing.get(name)) is not None:
            return spec
        if name in (GROWING, ONCE):
            return self._sharing_spec(args[COMMAND_AT:])
        if name not in (TXN.growing, TXN.writing):
            return None
        for command in commands_in(args):
            spec = self._sharing.get(command[0])
            # Other reads could build replies of any size, which only a session of their own limits.
            if spec is None or not (spec.is_write or spec.name == "get"):
                return None
        return self._table.find_any(name)

    def flush_soon(self) -> None:
        """Call ``flush`` at the end of this turn of the event loop."""
        if not self._is_flush_due:
            self._is_flush_due = True
            self.loop.call_soon(self.flush)

    def flush(self) -> None:
        """Submit the commands that were added. Hot path."""
        groups, alone = self._groups, self._alone
        self._groups, self._alone = {}, []
        if self._is_flush_due:
            # They have waited, so their clients may have gone.
            self._is_flush_due = False
            groups = {key: left for key, group in groups.items() if (left := _still_wanted(group))}
            alone = _still_wanted(alone)
        # The calls are concurrent, so any order is valid.
        for key, group in groups.items():
            may_write = key[3]
            if len(group) == 1:
                self._run(group, may_write=may_write, is_reusable=True)
            elif self._runs_here(may_write=may_write):
                self._run(group, may_write=may_write, is_reusable=True, stays_here=True)
            elif together := self._sort_out(group, alone, may_write=may_write):
                self._run(together, may_write=may_write, is_reusable=True)
        for each in alone:
            spec = self._table.find_any(each.args[0])
            is_read = spec is not None and spec.is_data and not (spec.is_write or spec.is_script or spec.blocking)
            self._run([each], may_write=self._table.may_write(each.args), is_reusable=is_read)

    def _runs_here(self, *, may_write: bool) -> bool:
        """Return whether this node takes commands freely now, and computes their replies itself. Hot path."""
        connections = self.connections
        reads_at_once, reads_in_rounds, writes = connections.prepare_fast_path()
        return not connections.has_other_shards and (writes if may_write else reads_at_once or reads_in_rounds)

    def _sort_out(self, group: list[Submission], alone: list[Submission], *, may_write: bool) -> list[Submission]:
        """Return those of some calls that can share a batch although not ``_runs_here``, and append the others."""
        connections = self.connections
        if (
            connections.checks_each_command
            # Slowed writes wait one by one, each for its own client's turn and until its own deadline.
            or (may_write and not connections.shortcuts.take_writes())
            # A shard that cannot be reached would hold up the calls for all others.
            or (connections.has_other_shards and self.this_node.shard_map.problems)
        ):
            alone += group
            return []
        # Another node may run the batch, and answers it as a whole.
        together: list[Submission] = []
        for each in group:
            spec = self._sharing_spec(each.args)
            may_share = spec is not None and spec.is_quick and spec.keys.first and not _returns_value(spec, each.args)
            (together if may_share else alone).append(each)
        return together

    def _batch(self) -> CallBatch:
        if not self.spare:
            return CallBatch(self)
        batch = self.spare.pop()
        batch.id = self.ids.next_session_id()
        return batch

    def _run(
        self, submissions: list[Submission], *, may_write: bool, is_reusable: bool, stays_here: bool = False
    ) -> None:
        batch = self._batch()
        batch.is_reusable, batch.stays_here = is_reusable, stays_here
        commands = batch.open(submissions, may_write=may_write)
        try:
            batch.run_commands(commands)
        except Exception as error:
            self.connections.fail(batch, error)

    def run_again(self, submission: Submission) -> None:
        """Run a command alone that has had no effect."""
        self._alone.append(submission)
        self.flush_soon()

    def end_all(self) -> None:
        """End every call that waits for its reply."""
        for session in [*self.this_node.calls.values()]:
            if type(session) is CallBatch and session.batches is self:
                session.close()


def _may_share(spec: CommandSpec) -> bool:
    """Return whether a command never holds its session while the node takes commands freely."""
    return is_plain(spec, NEWEST_LEVEL) and spec.needs_leader


def _returns_value(spec: CommandSpec, args: Args) -> bool:
    """Return whether a quick command, which may have a request id, is a write whose reply may be long."""
    return spec.is_write and returns_data(spec, args[COMMAND_AT:] if args[0] in (GROWING, ONCE) else args)


def _still_wanted(submissions: list[Submission]) -> list[Submission]:
    return [each for each in submissions if not each.is_cancelled]
