"""Joins the scripts of many connections into one call, which runs on this node or is forwarded to the leader.

The scripts of one name, database and user form a *group*. To the router, the forwarder and the leader, a group is a
pipeline of a ``SharedSession``, so it is ordered, retried and found in the log like any other. It takes further scripts
until it is *closed*: on a follower at the end of the turn, and on the leader when it is about to run.

A connection without pending scripts joins a group that begins a new session. It therefore never waits behind a call
that has begun, and gets BUSY like any other client. A connection with pending scripts stays in their session.

Guarantees: each connection's scripts run and are answered in order. A reply is passed on as soon as it arrives.
Leaves to the caller: adding only scripts that may write, from connections whose pending calls were all added here. A
script that cannot write is forwarded alone, because it is always safe to retry.
"""

from __future__ import annotations

from collections import deque
from typing import Final, Protocol

from kvservice.dispatch.batch import Call
from kvservice.dispatch.execution.runner import Runner
from kvservice.dispatch.limits.pipeline_parts import note_timeout
from kvservice.dispatch.router import Router
from kvservice.dispatch.status import Timers, UniqueIds
from kvservice.errors import NoLeader, OutcomeUnknownError
from kvservice.node.this_node import ThisNode
from kvservice.protocol.encoding import encode_commands
from kvservice.protocol.lanes import Lane
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.protocol.reply_size import SLICE_BYTES, size_of
from kvservice.protocol.session import CONNECTION, Kind, Session
from kvservice.protocol.table import Args, CommandSpec

CALL_BYTES_MAX: Final = 32 * 1024
"""No script is added to a group of this size."""


class ScriptGroup(Protocol):
    """The commands of one shared call. The compiled one is in gateway/front_scripts.pxi."""

    spec: CommandSpec
    commands: list[Args]

    def close(self) -> bytes:
        """Take no more commands, and return the RESP of all."""

    def sessions(self) -> list[Session]:
        """Return the connection of each command."""

    def answer(
        self, start: int, replies: list[Reply], may_write: bool, /
    ) -> tuple[list[tuple[Session, int]], list[Session]]:
        """Take the replies from position ``start`` on, and write them to their sockets if ``may_write``.

        Their connections share the work that the group's session has counted since the last replies.
        Return the connection and position of each reply that is left, and a connection for each submission that has
        ended and was counted as pending.
        """


class _ConnectionGroup:
    """A group of calls that have come through the Python side of their connections."""

    def __init__(self, spec: CommandSpec, shared: SharedSession) -> None:
        self.spec = spec
        self.shared = shared
        self.commands: list[Args] = []
        self.is_open = True
        self._payload = bytearray()
        self._sessions: list[Session] = []
        self._last_positions: set[int] = set()

    def add(self, call: Call, payload: bytes) -> None:
        self.commands += call.commands
        self._sessions += [call.session] * len(call.commands)
        self._last_positions.add(len(self.commands) - 1)
        self._payload += payload
        self.is_open = len(self._payload) < CALL_BYTES_MAX

    def close(self) -> bytes:
        self.is_open = False
        return bytes(self._payload)

    def sessions(self) -> list[Session]:
        return self._sessions

    def answer(
        self, start: int, replies: list[Reply], _may_write: bool, /
    ) -> tuple[list[tuple[Session, int]], list[Session]]:
        left = [(self._sessions[at], at) for at in range(start, start + len(replies))]
        each_ns = self.shared.take_work_ns() // len(replies)
        for session, _at in left:
            session.work_ns += each_ns
        return left, [session for session, at in left if at in self._last_positions]


class SharedSession(Session):
    """Stands for the connections whose scripts run together."""

    kind = Kind.PROXY
    is_shared = True
    client_lane: Lane | None = None
    """The lane of the connections in its ``_ConnectionGroup``s."""

    def __init__(self, calls: SharedCalls, session_id: int) -> None:
        super().__init__(session_id, "", "", 0.0)
        self._calls = calls
        self.groups: deque[ScriptGroup] = deque()
        """The groups that lack replies, oldest first."""
        self.unsent: deque[tuple[ScriptGroup, int]] = deque()
        """The last of them, which the router does not have yet, each with the time of its arrival."""
        self.arrived_ns = 0
        self._answered = 0
        """How many replies the first group has got."""

    def deliver(self, replies: list[Reply]) -> None:
        """Give each connection its replies. Hot path."""
        while replies and not self.is_closed:
            group = self.groups[0]
            start = self._answered
            missing = len(group.commands) - start
            own, replies = (replies, []) if len(replies) <= missing else (replies[:missing], replies[missing:])
            self._answered += len(own)
            if len(own) == missing:
                self.groups.popleft()
                self._answered = 0
            left, counted = group.answer(start, own, size_of(own) <= SLICE_BYTES)
            for session, at in left:
                reply = own[at - start]
                if type(reply) is ErrorReply and isinstance(reply.cause, OutcomeUnknownError):
                    session.is_in_doubt = True
                elif type(reply) is ErrorReply and isinstance(reply.cause, NoLeader):
                    note_timeout(session)
                self._calls.runner.deliver(session, self.db, [group.spec], [group.commands[at]], [reply])
            for session in counted:
                session.remove_pending()
                session.advance()
        self._calls.answered(self)

    def clients(self) -> list[Session]:
        """Return the connections that wait for replies."""
        return [session for group in self.groups for session in group.sessions()][self._answered :]

    def author_of(self, args: Args | None, /) -> Session:
        """Return the connection that has sent a pending command, or the running one."""
        if args is None and (running := self._calls.router.scripts.running_script) is not None:
            args = running[0]
        for group in self.groups:
            for at, each in enumerate(group.commands):
                if each is args:
                    return group.sessions()[at]
        return self

    def authors_of(self, commands: list[Args], /) -> list[Session]:
        """Return the connection of each command of a pending call. Hot path."""
        for group in reversed(self.groups):
            if group.commands is commands:
                return group.sessions()
        return [*map(self.author_of, commands)]

    def close(self, after_replies: bool = True) -> None:
        """Close the connections after a bug, because it is not known which of their replies are lost."""
        self.is_closed = True
        for group in self.groups:
            group.close()
        for session in self.clients():
            session.close(after_replies=False)
        self.groups.clear()
        self.unsent.clear()
        self._calls.answered(self)


class SharedCalls:
    """The shared sessions of one node."""

    def __init__(self, runner: Runner, router: Router, node: ThisNode, ids: UniqueIds, timers: Timers) -> None:
        self.runner = runner
        self.router = router
        self._node = node
        self._ids = ids
        self._timers = timers
        self._unsent: dict[SharedSession, None] = {}
        """The sessions that have unsent groups."""
        self._queued: list[tuple[ScriptGroup, Call]] = []
        """The open groups whose calls wait in the scheduler."""
        self._first: dict[tuple[CommandSpec, int, bytes], _ConnectionGroup] = {}
        """By name, database and user, the group of this turn for connections without pending scripts."""
        self._newest: dict[Lane, _ConnectionGroup] = {}
        """By their lane, the group for the other connections."""
        self._is_flush_due = False
        self._spare: SharedSession | None = None
        """A session of an unrestricted user that has all its replies, for the next group."""
        self._spare_version = 0
        """The version of the ACL rules when that session stopped following them."""
        router.scripts.close_groups = self._close_queued
        router.count_unsent = self._unsent.__len__

    def check_invariants(self) -> None:
        """Assert that something is going to send every group."""
        assert self._is_flush_due or all(shared.pending for shared in self._unsent), "nothing sends a group of scripts"
        assert not self._queued or self.router.scripts.has_calls, "a group has left the scheduler while it was open"

    def submit(self, call: Call, raw: bytes | None) -> bool:
        """Take an admitted pipeline of one script command; return False if it could overtake a pending call."""
        session = call.session
        spec = call.specs[0]
        router = self.router
        may_share = router.is_forwarding and _may_share_call(session, spec)
        group = self._newest.get(session.lane) if session.pending else self._first.get((spec, call.db, session.user))
        if not may_share or (session.pending and group is None):
            if may_enter := session.may_enter(router.lanes.scripts):
                router.enqueue_scripts(call)
            return may_enter
        if group is None or not group.is_open or group.spec is not spec:
            if group is not None and session.pending:
                group = _ConnectionGroup(spec, group.shared)
            else:
                group = _ConnectionGroup(spec, self.new_session(call.db, session.user))
                self._first[spec, call.db, session.user] = group
            group.shared.client_lane = group.shared.client_lane or Lane("shared scripts")
            self._newest[group.shared.client_lane] = group
            self.add(group.shared, group, call.arrived_ns)
        assert group.shared.client_lane is not None
        session.add_call(call, group.shared.client_lane)
        group.add(call, raw or encode_commands(call.commands))
        return True

    def new_session(self, db: int, user: bytes) -> SharedSession:
        """Return the session for a group. It follows the changes of its user until it has all replies. Hot path."""
        shared, self._spare = self._spare, None
        if shared is None or shared.user != user or self._spare_version != self._node.permissions.version:
            shared = SharedSession(self, 0)
            self._node.permissions.represent(shared, user)
        shared.id = self._ids.next_session_id()
        shared.db = db
        self._node.calls[shared.id] = shared
        return shared

    def add(self, shared: SharedSession, group: ScriptGroup, arrived_ns: int) -> None:
        """Take a new, open group. Hot path."""
        # The forwarder orders a session's calls by their arrival, so no two may have the same.
        shared.arrived_ns = arrived_ns if arrived_ns > shared.arrived_ns else shared.arrived_ns + 1
        shared.groups.append(group)
        shared.unsent.append((group, shared.arrived_ns))
        if not self.router.is_forwarding:
            self._send(shared)
        if shared.unsent:
            self._unsent[shared] = None
            self._flush_soon()

    def answered(self, shared: SharedSession) -> None:
        """Continue with a session that has got replies, or forget it if it has them all. Hot path."""
        if shared in self._unsent:
            # Not at once, because an entry may be being applied.
            self._flush_soon()
        if not shared.groups:
            self._node.calls.pop(shared.id, None)
            if shared.client_lane is not None:
                self._newest.pop(shared.client_lane, None)
            elif not (shared.is_closed or shared.pending or shared.holds or shared.is_in_doubt or shared.forbids):
                self._spare = shared
                self._spare_version = self._node.permissions.version

    def _flush_soon(self) -> None:
        if not self._is_flush_due:
            self._is_flush_due = True
            self._timers.soon(self._flush)

    def _flush(self) -> None:
        self._is_flush_due = False
        self._first.clear()
        for shared in [*self._unsent]:
            self._send(shared)
            if not shared.unsent:
                del self._unsent[shared]

    def _send(self, shared: SharedSession) -> None:
        """Hand a session's groups to the router, unless they could overtake its pending calls."""
        router = self.router
        while shared.unsent and shared.may_enter(router.lanes.scripts):
            group, arrived_ns = shared.unsent.popleft()
            # The call has the group's own list of commands, which grows until the group is closed.
            call = Call(shared, shared.db, [], group.commands, arrived_ns, group.spec)
            if router.is_forwarding:
                router.enqueue_scripts(call, _close(group, call))
            else:
                self._queued.append((group, call))
                router.enqueue_scripts(call)

    def _close_queued(self) -> None:
        for group, call in self._queued:
            _close(group, call)
        self._queued.clear()


def _close(group: ScriptGroup, call: Call) -> bytes:
    """Complete the call of a group, and return its RESP."""
    call.specs.extend([group.spec] * len(group.commands))
    return group.close()


def _may_share_call(session: Session, spec: CommandSpec) -> bool:
    """Return whether the leader needs to know no more of a client than its database and user, to run its script."""
    return (
        spec.is_write
        and not spec.deny_oom
        and session.kind is CONNECTION
        and not (session.no_touch or session.is_in_doubt)
        and session.on_script_reads is None
    )
