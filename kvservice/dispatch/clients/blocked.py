"""This node's clients that are blocked in BLPOP, XREAD and the like.

A blocking command goes into the log as a *wait* with a unique name (commands/internal/blocked_clients). The end of the
wait is decided by the log too, so this node answers its clients as it applies entries, and a failover only delays them.
If the command finds data at once, the leader's reply may arrive before the entry.

The compiled front sends the waits of its clients itself (gateway/front_waits.pxi), and answers those that find data. A
client that blocks stays there for the time being (``in_front``), because a busy queue serves it within moments. It
is handed over (``adopt``) as soon as anything else happens to it or asks about it, and by ``tidy`` at the latest.

XREAD changes nothing, so it first runs as an ordinary read, and goes into the log only if it finds nothing.

States of a client::

    SENT ── no data ──► WAITING ── served, timed out, unblocked ──► answered
      │                 └── a move is woken ──► a second entry resumes it, if the client is still there
      ├── served at once, or refused ──► answered
      └── outcome unknown ──► a second entry finds out whether it waits; if it never began, it is sent again

A node that installs a snapshot from the leader never sees the entries that the snapshot replaces. The snapshot has the
replies to the pops among them. A client whose command has no reply there gets an "outcome unknown" error.

When a client disconnects, an entry ends its wait. An element that was popped for it in the meantime is put back
(dispatch/clients/undelivered). That also works if this node's log stands still, because the log keeps each reply until
the node has confirmed it (dispatch/clients/confirmations).

A follower must not deliver an element that the leader puts back because it takes the follower for dead. The leader
withholds commits from it until that entry is committed, except with a snapshot, with a change of members, or after a
long stall. In those cases the follower first sends an entry of its own through the log, which *fences* the reply.

Guarantees: each client is answered once. Blocked clients are not polled.
Leaves to the caller: holding the client's later commands (dispatch/node_commands), and calling ``tidy`` periodically.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, Protocol, cast

from kvservice.commands.internal.blocked_clients import (
    COMMAND_AT,
    DELIVERED,
    DOUBT,
    LOOK,
    PREFIX,
    RESUME,
    UNWAIT,
    UNWAIT_LEFT,
    UNWAIT_NODE,
)
from kvservice.dispatch.clients.confirmations import Confirmations
from kvservice.dispatch.clients.due_keys import DueKeys
from kvservice.dispatch.clients.needed_keys import NeededKeys
from kvservice.dispatch.clients.undelivered import RETRY_SECONDS, UndeliveredElements
from kvservice.dispatch.execution.runner import Runner
from kvservice.dispatch.internal_client import InternalClient, InternalSession
from kvservice.dispatch.leader.dead_nodes import DeadNodes
from kvservice.dispatch.slicing.long_replies import encode_ahead
from kvservice.dispatch.status import ReplicaStatus, Timers, UniqueIds
from kvservice.errors import LeadershipLost, Moved, RedanError, RequestError
from kvservice.protocol.encoding import decode_commands
from kvservice.protocol.reply import ErrorReply, Pending, Reply
from kvservice.protocol.reply_size import SLICE_BYTES, size_of
from kvservice.protocol.session import Routing, Session
from kvservice.protocol.table import Args, CommandSpec
from kvservice.state_machine.behaviour_levels import MOVES_ARE_FINAL
from kvservice.state_machine.tables.blocked_clients import (
    KEPT,
    LEFT,
    NEVER_MS,
    OFFERED,
    ONCE,
    WAITS,
    BlockedClientTable,
    Place,
    of_leader,
)
from kvservice.state_machine.tables.request_ids import may_be_pending
from kvservice.state_machine.tables.watched_keys import SEPARATOR
from replication.node import Node

LATE_SECONDS: Final = 0.005
"""How often a follower with replies to deliver checks whether it has caught up."""
SYNC_SECONDS: Final = 0.001
"""The same, if only its disk is missing. That is usually about as fast as the disks that have made the commit."""
OLD_MS: Final = 300
"""A node that applies an entry of this age has been cut off or has stood still."""
RETURNED_SECONDS: Final = 0.1
"""Such a node resumes a move only after this long, in which it notices the connections that were closed meanwhile."""
WITHDRAW_SECONDS: Final = 1.0
"""How long a node waits for its own log to end the waits of clients that have left, before it withdraws them."""


class BlockedInFront(Protocol):
    """A client whose wait has begun, and of which only the compiled front knows."""

    def answer(self, reply: Reply, /) -> bool:
        """Send the reply; return False if the client has to be handed over for that."""

    def hand_over(self) -> None:
        """Have the client adopted."""


class BlockedClient:
    """One client and its blocking command."""

    __slots__ = (
        "args", "args_as_sent", "follows_end_of_input", "has_left", "is_in_log", "name", "pending", "request",
        "session", "since_s", "snapshots", "spec",
    )  # fmt: skip

    def __init__(self, session: Session, spec: CommandSpec, args: Args, since_s: float) -> None:
        self.session = session
        self.spec = spec
        self.args = self.args_as_sent = args
        self.since_s = since_s
        self.name = b""
        self.pending = Pending()
        self.request: Session | None = None
        """The session of the last command that was sent for the client."""
        self.is_in_log = False
        """Whether the wait is known to have begun."""
        self.has_left = False
        self.follows_end_of_input = session.has_input_ended
        self.snapshots = 0
        """How many snapshots this node has installed since the command was sent under this name."""

    @property
    def is_move(self) -> bool:
        """Whether the command is a move, which is never undone."""
        return self.spec.blocking is not None and self.spec.blocking.is_move


class BlockedClients:
    """Sends the blocking commands of this node's clients, and answers them from the log."""

    def __init__(
        self,
        runner: Runner,
        status: ReplicaStatus,
        ids: UniqueIds,
        timers: Timers,
        internal: InternalClient,
        move_time: Callable[[], None],
    ) -> None:
        self._runner = runner
        self._machine = machine = runner.machine
        self._status = status
        self._ids = ids
        self._timers = timers
        self._internal = internal
        self._move_time = move_time
        self._clients: dict[bytes, BlockedClient] = {}
        """By the name of the wait."""
        self._by_session: dict[Session, BlockedClient] = {}
        self.in_front: dict[bytes, BlockedInFront] = {}
        """By the name of the wait. Only the front adds and removes them."""
        self._late: dict[bytes, Reply] = {}
        """Replies that a follower keeps until it has applied every entry that it then knew to be committed."""
        self._snapshots = 0
        """How many snapshots this node has installed."""
        self._unfenced: set[bytes] = set()
        """Those of ``_late`` that wait for their fence."""
        self._fenced_at = self._snapshots, machine.configuration
        """The snapshots and members as of the last fence, or of the last time that this node had no waits."""
        self._has_begun_pops = False
        """Whether the front may have waits in flight that are not among ``_clients``."""
        self.undelivered = UndeliveredElements(machine.table, ids, timers, internal)
        self._is_withdrawal_due = self._is_stopping = False
        self._confirmations = Confirmations(machine, ids, timers, internal, self._is_open)
        self._left_while_stopping: list[bytes] = []
        """The waits whose elements ``undelivered`` cannot put back, because this node refuses its commands."""
        self._dead_nodes = DeadNodes(status, ids, timers)
        self._needed = NeededKeys(machine, internal)
        self._due_keys = DueKeys(machine, internal)
        self.on_moved: Callable[[BlockedClient], Pending] | None = None
        """Makes a relayed client whose slot has moved wait at the next owner (shards/routing)."""
        self._armed_ms = NEVER_MS
        """When the timer for the earliest timeout fires."""
        self._table = table = machine.context.tables.of(BlockedClientTable)
        table.on_end = self._ended
        table.on_take_back = self._taken_back
        table.on_refuse = self._refused
        table.on_wake = self._woken
        table.on_due = self._arm
        table.on_taken = self._snapshot_installed
        runner.before_admin_command = self.adopt_all
        runner.stats.collectors.append(self.adopt_all)

    def wait(self, session: Session, spec: CommandSpec, args: Args) -> Pending:
        """Start a blocking command. The reply comes when there is data for it, or when it times out."""
        client = BlockedClient(session, spec, args, self._timers.now() - session.waited_s)
        self._register(client)
        if spec.blocking is not None and spec.blocking.fixed is not None:
            self._try_as_read(client)
        else:
            self._send(client)
        return client.pending

    def _register(self, client: BlockedClient) -> None:
        session, blocking, args = client.session, client.spec.blocking, client.args
        assert blocking is not None
        self._by_session[session] = client
        session.add_recheck(self._recheck)
        # The front does not check the arguments. If they are wrong, the command only gets its error.
        if blocking.needs_key and blocking.may_wait(args):
            self._needed.add(session, blocking.keys(args))
            if blocking.is_due is not None and (is_due := blocking.is_due(args)):
                self._due_keys.add(session, blocking.keys(args), is_due)

    def begin_pop(self) -> tuple[bytes, int]:
        """Return the name for a wait that the front sends, and the ``snapshots`` for ``adopt``. Hot path."""
        self._has_begun_pops = True
        return self._new_name(), self._snapshots

    def _new_name(self) -> bytes:
        """Return the name for the wait of a client that is connected to this node. The log keeps its reply."""
        node = self._status.node
        return self._ids.new_name() + (of_leader(node.term) if node.is_leader else KEPT)

    def adopt(self, session: Session, wait: Args, snapshots: int) -> tuple[Pending, Session]:
        """Take over a REDAN.WAIT that is on its way. Return the client's reply, and the session for the wait's."""
        args = wait[COMMAND_AT:]
        client = BlockedClient(session, self._machine.table.spec_for(args), args, self._timers.now())
        client.name = wait[1]
        client.snapshots = self._snapshots - snapshots
        self._clients[client.name] = client
        self._register(client)
        # Its ACL rules may have changed since the front admitted the command.
        self._recheck(session)
        client.request = caller = self._internal.new_session(session.db)
        caller.waiting.append((1, partial(self._leader_replied, client.name)))
        return client.pending, caller

    def run_logged_read(self, db: int, text: bytes) -> Reply:
        """Apply the front's REDAN.WAIT of an XREAD; return None, with nothing changed, if it fails or is long."""
        machine = self._machine
        [wait] = decode_commands(text)
        try:
            reply = machine.delegate(machine.select(db), machine.table.spec_for(wait), wait)
        except Exception:
            return None
        if size_of(reply) > SLICE_BYTES:
            return None
        machine.digests.answered((reply,))
        return reply

    def adopt_all(self) -> None:
        """Take over the clients that are blocked in the front, so that their sessions show it."""
        for client in [*self.in_front.values()]:
            client.hand_over()

    def waits(self, session: Session) -> bool:
        """Return whether a session is blocked. One that the front has counts only after ``adopt_all``."""
        return session in self._by_session

    def has_found_no_data(self, session: Session) -> bool:
        """Return whether a session's blocking command is known to wait for data."""
        return (client := self._by_session.get(session)) is not None and client.is_in_log

    def may_lose_element(self, session: Session) -> bool:
        """Return whether a session whose input has ended has a pop under way, and has more likely gone than not.

        A node cannot tell a closed socket from a half-closed one until it has written to it. So a pop goes on only in
        the middle of a pipeline, of which earlier commands were answered after the end of the input.
        """
        client = self._by_session.get(session)
        if client is None or client.spec.blocking is None or client.spec.blocking.give_back is None:
            return False
        return not (client.follows_end_of_input and session.backlog)

    def key_counts(self) -> tuple[int, int]:
        """Return how many keys this node's clients are blocked on, and how many of those XREADGROUP needs to exist."""
        places: set[Place] = set()
        for session, client in self._by_session.items():
            assert client.spec.blocking is not None
            # A command with wrong arguments is among the clients until its error comes back.
            with suppress(RequestError):
                places.update((session.db, bytes(key)) for key in client.spec.blocking.keys(client.args))
        return len(places), len(self._needed)

    def disconnected(self, session: Session) -> None:
        """End the wait of a session, if it has one, without answering."""
        client = self._by_session.pop(session, None)
        if client is not None:
            client.has_left = True
            self._needed.remove(session)
            self._due_keys.remove(session)
            if client.name in self._clients:
                self.undelivered.wait_abandoned(client.name)
                self._withdraw_later()
            if client.is_move and client.request is not None:
                # What still waits for a leader or a pause must not move an element long after the client has gone.
                client.request.due_s = 0.0
                if client.request.holds:
                    client.request.close()
            if self._table.woken(client.name) is not None:
                self._timers.soon(self._withdraw)
            # If the command is still in flight, ``_note_waiting`` ends the wait once it has begun. For a move, that is
            # too late, because a push may come in between.
            elif client.is_in_log or client.is_move:
                self._end(client.name, b"TIMEOUT")

    def _withdraw_later(self) -> None:
        if not self._is_withdrawal_due:
            self._is_withdrawal_due = True
            self._timers.after(WITHDRAW_SECONDS, self._withdraw)

    def _withdraw(self) -> None:
        """Leave the waits of clients that have left to the log, which keeps their replies."""
        self._is_withdrawal_due = False
        names = []
        for name, client in [*self._clients.items()]:
            if client.has_left:
                names.append(name)
                del self._clients[name]
        if names:
            self.undelivered.withdraw(names)

    def _is_open(self, name: bytes) -> bool:
        return name in self._clients or name in self.in_front or name in self.undelivered.withdrawing

    def unblock(self, session: Session, *, by_error: bool) -> Pending:
        """End the wait of a blocked session, for CLIENT UNBLOCK. The reply is 0 if something else ended it first."""
        ended = Pending()
        command = [UNWAIT, b"ERROR" if by_error else b"TIMEOUT", self._by_session[session].name]
        self._internal.ask(0, [command], lambda replies: ended.resolve(replies[0]))
        return ended

    def _recheck(self, session: Session) -> None:
        """End the wait of a client whose ACL rules no longer allow its command."""
        client = self._by_session.get(session)
        if client is None or client.has_left or session.forbids is None:
            return
        if (error := session.forbids(client.spec, client.args)) is not None:
            # The next command of the log could serve the client. The rest waits until no entry is being applied.
            client.has_left = True
            self._timers.after(0, partial(self._refuse, client, error))

    def _refuse(self, client: BlockedClient, error: RedanError) -> None:
        if self._by_session.get(client.session) is client:
            self.disconnected(client.session)
        self._runner.stats.rejected(client.spec, error)
        client.pending.resolve(ErrorReply(error))

    # -- sending ------------------------------------------------------------------------------------------------------

    def _try_as_read(self, client: BlockedClient) -> None:
        """Run a command that changes nothing as a read, and begin a wait only if it finds nothing."""

        def answered(replies: list[Reply]) -> None:
            if client.has_left:
                return
            match replies[0]:
                case [0, list(command)]:
                    # Nothing yet. This command has "$" replaced by an id, so it misses nothing added from now on.
                    client.args = cast("Args", command)
                    self._send(client)
                case [1, reply]:
                    encoded = self._encoded_ahead(client, reply)
                    if self._by_session.get(client.session) is client:
                        self._answer_to(client, encoded)
                case refusal:
                    self._answer_to(client, refusal)

        command = [LOOK + client.spec.name.upper().encode(), *client.args]
        self._ask_for(client, command, answered)

    def _send(self, client: BlockedClient) -> None:
        """Send the command under a new name. The time that the client has already waited counts toward its timeout."""
        if not client.session.offers_pops:
            client.name = self._new_name()
        elif client.spec.blocking is not None and client.spec.blocking.is_pop:
            client.name = client.session.offer = self._ids.new_name() + OFFERED
        else:
            client.name = self._ids.new_name() + KEPT
        client.is_in_log = False
        client.snapshots = 0
        self._clients[client.name] = client
        waited_ms = int((self._timers.now() - client.since_s) * 1000)
        name = client.spec.name.upper().encode()
        command = [PREFIX + name, client.name, b"%d" % waited_ms, name, *client.args[1:]]
        self._ask_for(client, command, partial(self._leader_replied, client.name))

    def _ask_for(self, client: BlockedClient, command: Args, answered: Callable[[list[Reply]], None]) -> None:
        client.request = caller = self._internal.new_session(client.session.db)
        caller.logged_as = client.session, client.args_as_sent
        self._internal.ask(client.session.db, [command], answered, caller)

    def _leader_replied(self, name: bytes, replies: list[Reply]) -> None:
        [reply] = replies
        client = self._clients.get(name)
        if client is None:
            # This node's own log was faster than the leader's reply.
            return
        # After a snapshot, WAITS may be out of date: the wait may have ended in the entries that were skipped.
        if may_be_pending(reply) or (reply == WAITS and client.snapshots):
            self._resolve_doubt(name)
        elif reply == WAITS:
            self._note_waiting(client)
        else:
            is_kept = name.endswith(KEPT) and self.undelivered.has_taken(client.args, reply)
            is_ahead = is_kept and name not in self._late
            self._answer(name, self._encoded_ahead(client, reply))
            if is_ahead and not self._is_open(name):
                self._confirmations.ahead_of_log.append(name)

    def _may_encode_ahead(self, client: BlockedClient) -> bool:
        """Return whether a long entry is running the client's own command, and the reply will never be put back."""
        running = self._runner.running
        blocking = client.spec.blocking
        if running is None or not (self._runner.long_entries.is_long and self._machine.context.applying):
            return False
        asked_by = running.session.logged_as if isinstance(running.session, InternalSession) else None
        is_own = asked_by is not None and asked_by[0] is client.session and self._runner.applying is not None
        return is_own and blocking is not None and blocking.give_back is None

    def _encoded_ahead(self, client: BlockedClient, reply: Reply) -> Reply:
        """Encode the reply of a long command while its entry can pause. The client may leave meanwhile."""
        replies = [reply]
        if self._may_encode_ahead(client):
            encode_ahead(client.session, replies)
        return replies[0]

    def _note_waiting(self, client: BlockedClient) -> None:
        client.is_in_log = True
        blocking = client.spec.blocking
        client.pending.is_timed = blocking is not None and blocking.timeout_ms(client.args) > 0
        # As in Redis, a client that is blocked after the end of its input has gone. Its connection notices that later.
        client.has_left |= client.session.has_input_ended
        if client.has_left:
            self._end(client.name, b"TIMEOUT")

    def _resolve_doubt(self, name: bytes) -> None:
        """Find out through the log whether a wait has begun. If it has not, that entry ensures that it never will."""
        client = self._clients.get(name)
        if client is None:
            return
        snapshots = client.snapshots

        def answered(replies: list[Reply]) -> None:
            if name not in self._clients:
                return
            if isinstance(replies[0], ErrorReply) or client.snapshots != snapshots:
                # There is no answer, or another snapshot may have made it out of date.
                self._timers.after(RETRY_SECONDS, partial(self._resolve_doubt, name))
            elif replies[0]:
                self._note_waiting(client)
            # Otherwise there is no such wait, and ``_refused`` is called when this node applies the entry.

        self._internal.ask(0, [[DOUBT, name]], answered)

    def _end(self, name: bytes, reason: bytes) -> None:
        def answered(replies: list[Reply]) -> None:
            if isinstance(replies[0], ErrorReply) and name in self._clients:
                self._timers.after(RETRY_SECONDS, partial(self._end, name, reason))

        self._internal.ask(0, [[UNWAIT, reason, name]], answered)

    # -- woken moves --------------------------------------------------------------------------------------------------

    def _woken(self, name: bytes) -> None:
        """Resume a move once the entry that has woken it is applied. The table reports the waits of all nodes."""
        if name not in self._clients and name not in self.in_front:
            return
        if self._is_entry_old():
            self._timers.after(RETURNED_SECONDS, partial(self._ask_client, name))
        else:
            self._timers.soon(partial(self._ask_client, name))

    def _is_entry_old(self) -> bool:
        return self._timers.wall_clock_ms() - self._machine.clock.stamp_ms >= OLD_MS

    def _ask_client(self, name: bytes) -> None:
        if name in self.in_front:
            self.in_front[name].hand_over()
        if (client := self._clients.get(name)) is None or self._table.woken(name) is None:
            return
        if client.has_left or client.session.is_closed:
            client.has_left = True
            self._withdraw()
        else:
            client.session.if_connected(partial(self._resume, name))

    def _resume(self, name: bytes) -> None:
        client = self._clients.get(name)
        if client is None or client.has_left:
            return

        def answered(replies: list[Reply]) -> None:
            if isinstance(replies[0], ErrorReply):
                self._timers.after(RETRY_SECONDS, partial(self._ask_client, name))

        client.request = caller = self._internal.new_session(client.session.db)
        self._internal.ask(client.session.db, [[RESUME, name, *client.spec.keys_of(client.args)]], answered, caller)

    # -- what applied entries report ----------------------------------------------------------------------------------

    def _ended(self, name: bytes, reply: Reply) -> None:
        """Take the reply to a wait that has ended. The table reports the waits of all nodes. Hot path."""
        if name in self.in_front:
            if type(reply) is not ErrorReply and self._status.node.is_own_entry(self._machine.index):
                self._answer(name, reply)
                return
            if type(reply) is not ErrorReply and name.endswith(KEPT):
                self._answer_when_caught_up(name, reply)
                return
            self.in_front[name].hand_over()
        if name not in self._clients:
            return
        if type(reply) is ErrorReply:
            # Every node runs the command again, and only the client's node counts its error (state_machine/ready_keys).
            self._runner.stats.failed(self._clients[name].spec, reply.cause)
        elif isinstance(reply, list) and self._may_encode_ahead(self._clients[name]):
            # The digest still needs the reply. ``_leader_replied`` gets it next, when the command has returned.
            return
        is_final = self._clients[name].is_move and reply is not LEFT and self._machine.tables.level >= MOVES_ARE_FINAL
        if is_final or self._status.node.is_own_entry(self._machine.index):
            self._answer(name, reply)
        else:
            self._answer_when_caught_up(name, reply)

    def _answer_when_caught_up(self, name: bytes, reply: Reply) -> None:
        """If this follower was cut off, a later entry may declare it dead, and give the element to another client."""
        if not self._late:
            self._timers.after(0, self._answer_late)
        self._late[name] = reply
        has_changed = self._fenced_at != (self._snapshots, self._machine.configuration)
        is_doubtful = has_changed or self._status.node.has_unapplied_configuration or self._is_entry_old()
        # Only a list or a string can have elements that are put back.
        if is_doubtful and type(reply) in (list, bytes) and name not in self._unfenced:
            self._unfenced.add(name)
            self._timers.soon(partial(self._fence, name))

    def _fence(self, name: bytes) -> None:
        """Log an entry that calls ``_refused``. One that puts the element back either precedes it, or spares it."""

        def answered(replies: list[Reply]) -> None:
            if isinstance(replies[0], ErrorReply):
                self._timers.after(RETRY_SECONDS, partial(self._fence, name))

        if name not in self._clients and name not in self.in_front:
            self._unfenced.discard(name)
        elif name in self._unfenced:
            self._internal.ask(0, [[DOUBT, name]], answered)

    def _answer_late(self, names: Sequence[bytes] = (), index: int = 0) -> None:
        """Deliver all kept replies if this node has caught up, and otherwise ``names`` once it has reached ``index``.

        An entry counts only when it is on this node's disk, which after a restart shows what may have been delivered.
        """
        node = self._status.node
        # An entry of an earlier term that declares this node dead may not be committed yet.
        is_known = node.has_commit_of_term and not (node.is_restoring or node.has_inherited_entries)
        lag = node.lag_entries if is_known else None
        # Nothing waits for a disk that hangs, because the node may not count as cut off.
        unsynced = 0 if node.is_disk_hung else node.unsynced_entries
        due: Sequence[bytes] = ()
        if lag is None:
            names = ()
            index = 0
        elif not lag and not unsynced:
            due, names = [*self._late], ()
        elif node.applied_index - unsynced >= index:
            # Under load a follower may never catch up, so a reply waits only for the entries that are committed now.
            due, names = names, [*self._late]
            index = node.applied_index + lag
        late = {name: self._late.pop(name) for name in due if name in self._late and name not in self._unfenced}
        if self._late:
            seconds = SYNC_SECONDS if lag == 0 and unsynced else LATE_SECONDS
            self._timers.after(seconds, partial(self._answer_late, names, index))
        for name, reply in late.items():
            if node.is_disk_hung and node.unsynced_entries:
                self._send_away(name, reply)
            self._answer(name, reply)

    def _send_away(self, name: bytes, reply: Reply) -> None:
        """Close the session of a client whose popped elements this node cannot deliver, so that they are put back."""
        if name in self.in_front:
            self.in_front[name].hand_over()
        if (client := self._clients.get(name)) is not None and self.undelivered.has_popped(client.args, reply):
            client.has_left = True
            client.session.close(after_replies=False)

    def _taken_back(self, name: bytes) -> None:
        """Discard a reply that was not delivered yet, because its element has been pushed back."""
        if name in self._clients or name in self.in_front:
            self._answer_when_caught_up(name, LEFT)

    def _answer(self, name: bytes, reply: Reply) -> None:
        if (in_front := self.in_front.get(name)) is not None:
            is_plain = reply is not LEFT and size_of(reply) <= SLICE_BYTES and not self._runner.meter.logs_all
            if is_plain and in_front.answer(reply):
                self._runner.write_answered(None)
                return
            in_front.hand_over()
        client = self._clients.pop(name, None)
        if client is None:
            return
        if client.has_left or client.session.is_closed:
            self.undelivered.wait_ended(name)
            if self._is_stopping:
                self._left_while_stopping.append(name)
            else:
                self.undelivered.put_back(client.session.db, client.args, reply, name)
        elif reply == LEFT:
            # The wait ended, or never began, without a result for the client, which is still there.
            self._send(client)
        else:
            self._answer_to(client, reply)

    def _answer_to(self, client: BlockedClient, reply: Reply) -> None:
        del self._by_session[client.session]
        self._needed.remove(client.session)
        self._due_keys.remove(client.session)
        if not isinstance(reply, ErrorReply):
            self._runner.write_answered(None)
        elif isinstance(reply.cause, Moved) and client.session.routing is Routing.RELAYED:
            # Not at once, because an entry may be being applied.
            self._timers.soon(partial(self._wait_elsewhere, client, reply))
            return
        if self._runner.meter.logs_all:
            # Not at once, so that it follows the command that has served it. The time spent blocked does not count.
            self._timers.soon(partial(self._runner.meter.log, client.args_as_sent, 0, client.session))
        client.pending.resolve(reply)

    def _wait_elsewhere(self, client: BlockedClient, refusal: Reply) -> None:
        if self.on_moved is None or client.session.is_closed or client.pending.is_resolved:
            client.pending.resolve(refusal)
        else:
            self.on_moved(client).then(client.pending.resolve)

    def _refused(self, name: bytes) -> None:
        """Handle a wait that ``_resolve_doubt`` did not find: the command was lost, or a snapshot hides its end."""
        if name in self._unfenced:
            self._unfenced.remove(name)
            self._fenced_at = self._snapshots, self._machine.configuration
        client = self._clients.get(name)
        if client is None or name in self._late:
            # It was not found because it had ended, and its reply has been or is about to be delivered.
            return
        self._ended(name, self._outcome_by_snapshot(client) if client.snapshots else LEFT)

    def _snapshot_installed(self) -> None:
        """End the waits that ended in entries which this node has skipped."""
        self.adopt_all()
        self._snapshots += 1
        for name, client in list(self._clients.items()):
            client.snapshots += 1
            # A command that is still in flight is not in the table either. ``_leader_replied`` takes care of it.
            is_decided = client.is_in_log or name in self._late or self._table.is_refused(name)
            if is_decided and name not in self._table:
                self._ended(name, self._outcome_by_snapshot(client))
            elif self._table.woken(name) is not None:
                self._woken(name)
        # Their fences may be among the skipped entries.
        for name in sorted(self._unfenced):
            self._timers.soon(partial(self._fence, name))

    def _outcome_by_snapshot(self, client: BlockedClient) -> Reply:
        """Return the reply for a client that is not waiting, and whose command may have run in skipped entries."""
        if (given := self._table.given_to(client.name)) is not None:
            return given.reply
        # A command that changes nothing, or has a request id, is safe to run again.
        blocking = client.spec.blocking
        is_repeatable = (blocking is not None and blocking.fixed is not None) or client.args[0].startswith(ONCE)
        return LEFT if is_repeatable else ErrorReply(LeadershipLost())

    # -- dead nodes ---------------------------------------------------------------------------------------------------

    def tidy(self) -> None:
        """End the waits of clients whose node is dead, whose stream has expired, or that have something to claim."""
        self.adopt_all()
        self._needed.check()
        self._due_keys.check(self._timers.now())
        lives = self._table.lives
        if self._ids.incarnation not in lives:
            self._fenced_at = self._snapshots, self._machine.configuration
        with_replies: list[bytes] = []
        if self._status.refusal is None:
            self._confirmations.send_if_due()
            with_replies = self._table.lives_with_replies()
        for incarnation, index in self._dead_nodes.among([*lives | dict.fromkeys(with_replies)]):
            if incarnation in lives:
                self._declare_dead(incarnation, index)
            elif self._dead_nodes.is_gone_for_good(incarnation):
                self._internal.ask(0, [[DELIVERED, incarnation, b"%d" % NEVER_MS]], lambda _replies: None)

    def end_all(self) -> None:
        """End all waits of this node, which is about to stop. Of what was served, only offers are pushed back."""
        self.adopt_all()
        if self._is_withdrawal_due:
            self._withdraw()
        if self._clients or self._has_begun_pops or self._table.offer_count:
            self._end_incarnation(self._ids.incarnation, NEVER_MS)
        self.undelivered.flush()
        self._is_stopping = True

    def take_undelivered(self) -> Args | None:
        """After ``end_all``, deliver no more replies. Return the command that puts back the elements of the rest."""
        self.adopt_all()
        names = [*self._clients, *sorted(self.undelivered.withdrawing), *self._left_while_stopping]
        if not names:
            return None
        self._clients.clear()
        return [UNWAIT_LEFT, *names]

    def _declare_dead(self, incarnation: bytes, index: int) -> None:
        """End the waits of another incarnation, which has applied no entry after ``index``."""
        if incarnation.startswith(self._ids.node):
            self._end_incarnation(incarnation, index)
            return
        node = cast("Node", self._status.node)
        if not node.has_commit_of_term:
            return
        # If that node returns, it must learn of this entry together with those whose elements it puts back.
        release = node.hold_commits(incarnation.partition(SEPARATOR)[0].decode())
        caller = self._internal.new_session(0)
        # Another leader may have let that node apply more.
        caller.stays_here = True
        self._internal.ask(0, [[UNWAIT_NODE, incarnation, b"%d" % index]], lambda _replies: release(), caller)
        if caller.holds:
            # That node must not wait for the end of a pause. If it stays silent, ``tidy`` tries again.
            caller.close()
            release()

    def _end_incarnation(self, incarnation: bytes, index: int) -> None:
        self._internal.ask(0, [[UNWAIT_NODE, incarnation, b"%d" % index]], lambda _replies: None)

    # -- timeouts -----------------------------------------------------------------------------------------------------

    def _arm(self) -> None:
        """Set the timer for the earliest timeout of any node's client."""
        due_ms = self._table.due_ms
        if due_ms not in (self._armed_ms, NEVER_MS):
            self._armed_ms = due_ms
            left_ms = max(0, due_ms - self._timers.wall_clock_ms())
            self._timers.after(left_ms / 1000, partial(self._due, due_ms))

    def _due(self, due_ms: int) -> None:
        """Have the leader propose an entry with a new timestamp, because waits time out only by the log's time."""
        if due_ms != self._armed_ms:
            # A newer timer has replaced this one.
            return
        self._armed_ms = NEVER_MS
        if self._table.due_ms > self._timers.wall_clock_ms():
            # That wait has ended in the meantime, or the timer fired early.
            self._arm()
            return
        self._move_time()
        # The entry may be lost, or this node may become the leader only later.
        self._armed_ms = self._table.due_ms
        self._timers.after(RETRY_SECONDS, partial(self._due, self._armed_ms))
