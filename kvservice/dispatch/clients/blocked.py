"""This node's clients that wait for a key: what they ask for, and what becomes of it.

A blocking command goes into the log under a name (commands/internal/blocked_clients), whoever leads. What becomes of it
stands in the log as well, so it is this node's own log that answers its clients, and a failover is a pause for them.
The leader's reply may come first, if the command finds something at once.

XREAD changes nothing, so it looks as any read does and goes into the log only if there is nothing yet.

States of a client that waits::

    ASKED ── nothing there ──► WAITING ── served, timed out, unblocked ──► answered
      │                           │
      ├── served at once ─────────┼──► answered
      ├── refused ──► answered    │
      └── outcome unknown ──► the log says in which of these states it is, or that it never will be: then it asks anew

A node that loads a snapshot of the leader does not see the entries that it replaces. A client whose command may have
taken something there is told that the outcome is unknown, unless the snapshot says what it got.

Who leaves meanwhile is taken out of the queue by an entry. What that came too late for is given back.

Guarantees: each client is answered once. Who waits costs nothing until something happens.
Leaves to the caller: holding back what the client sends meanwhile (dispatch/service).
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final, cast

from kvservice.commands.internal import request_ids
from kvservice.commands.internal.blocked_clients import (
    DOUBT,
    GIVE_BACK,
    LOOK,
    PREFIX,
    TOGETHER,
    UNWAIT,
    UNWAIT_NODE,
    WAITS,
)
from kvservice.dispatch.batch import Batch
from kvservice.dispatch.clients.needed_keys import NeededKeys
from kvservice.dispatch.leader.dead_nodes import DeadNodes
from kvservice.errors import LeadershipLost, OutcomeUnknownError
from kvservice.protocol.encoding import encode_commands
from kvservice.protocol.reply import ErrorReply, Pending, Reply, Status
from kvservice.protocol.reply_codec import encode_replies
from kvservice.protocol.session import Session
from kvservice.protocol.table import Args, CommandSpec
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables.blocked_clients import LEFT, NEVER_MS, ONCE, BlockedClientTable, is_null

if TYPE_CHECKING:
    from kvservice.dispatch.service import Service

RETRY_SECONDS: Final = 0.05
"""After this what the log did not take is asked again; without a leader each attempt waits for one besides."""
LATE_SECONDS: Final = 0.005
OLD_MS: Final = 300
RETURNED_SECONDS: Final = 0.1
"""A node that learns something so late was cut off, and waits so long before it passes it on: if the leader took it to
be gone just now, it hears of that by then."""


class BlockedClient:
    """One of them."""

    __slots__ = ("args", "has_left", "is_in_log", "name", "pending", "session", "since_s", "snapshots", "spec")

    def __init__(self, session: Session, spec: CommandSpec, args: Args, since_s: float) -> None:
        self.session = session
        self.spec = spec
        self.args = args
        self.since_s = since_s
        self.name = b""
        self.pending = Pending()
        self.is_in_log = False
        """Whether it is known to wait."""
        self.has_left = False
        self.snapshots = 0
        """How many snapshots this node has loaded since the command was sent under this name."""


class BlockedClients:
    """Those of one node."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._clients: dict[bytes, BlockedClient] = {}
        """By the names of their waits."""
        self._by_session: dict[Session, BlockedClient] = {}
        self._late: dict[bytes, Reply] = {}
        """Replies of the log that wait until this node has applied all that it knows to be committed."""
        self._gone = DeadNodes(service)
        self._needed = NeededKeys(service)
        self._armed_ms = NEVER_MS
        """When the timer of the first deadline is due."""
        self._table = table = service.machine.context.tables.of(BlockedClientTable)
        table.on_end = self._ended
        table.on_take_back = self._taken_back
        table.on_refuse = self._refused
        table.on_due = self._arm
        table.on_taken = self._look_again
        service.this_node.rights.on_change.append(self._rights_changed)

    def wait(self, session: Session, spec: CommandSpec, args: Args) -> Pending:
        """Run a blocking command of a client; the reply comes when there is something for it, or its time is over."""
        client = BlockedClient(session, spec, args, self._service.forwarder.now())
        self._by_session[session] = client
        if spec.blocking is not None and spec.blocking.needs_key:
            self._needed.add(session, spec.blocking.keys(args))
        if spec.blocking is not None and spec.blocking.fixed is not None:
            self._look(client)
        else:
            self._ask(client)
        return client.pending

    def waits(self, session: Session) -> bool:
        """Tell whether a client waits."""
        return session in self._by_session

    def left(self, session: Session) -> None:
        """Learn that a client has gone."""
        client = self._by_session.pop(session, None)
        if client is not None:
            client.has_left = True
            self._needed.remove(session)
            if client.is_in_log:
                self._end(client.name, b"TIMEOUT")

    def unblock(self, session: Session, *, by_error: bool) -> Pending:
        """End the wait of a client that waits; the reply is 0 if something else ended it first."""
        ended = Pending()
        command = [UNWAIT, b"ERROR" if by_error else b"TIMEOUT", self._by_session[session].name]
        self._service.ask(0, [command], lambda replies: ended.resolve(replies[0]))
        return ended

    def _rights_changed(self) -> None:
        # Not at once: an entry is being applied.
        if self._by_session:
            self._service.after(0, self._refuse_forbidden)

    def _refuse_forbidden(self) -> None:
        """End the waits of clients that have lost the right to what they wait for."""
        for session, client in [*self._by_session.items()]:
            # The session of a gRPC or HTTP call still has the rights with which it began.
            self._service.this_node.rights.represent(session, session.user)
            if session.forbids is not None and (error := session.forbids(client.spec, client.args)) is not None:
                self.left(session)
                client.pending.resolve(ErrorReply(error))

    # -- asking -------------------------------------------------------------------------------------------------------

    def _look(self, client: BlockedClient) -> None:
        """Let a command that changes nothing run as a read, and wait if there is nothing for it."""

        def looked(replies: list[Reply]) -> None:
            if client.has_left:
                return
            match replies[0]:
                case [0, list(command)]:
                    client.args = cast("Args", command)
                    self._ask(client)
                case [1, reply]:
                    self._answer_to(client, reply)
                case refusal:
                    self._answer_to(client, refusal)

        command = [LOOK + client.spec.name.upper().encode(), *client.args]
        self._service.ask(client.session.db, [command], looked)

    def _ask(self, client: BlockedClient) -> None:
        service = self._service
        client.name = service.watching.new_name()
        client.is_in_log, client.snapshots = False, 0
        self._clients[client.name] = client
        waited_ms = int((service.forwarder.now() - client.since_s) * 1000)
        command = [PREFIX + client.spec.name.upper().encode(), client.name, b"%d" % waited_ms, *client.args]
        service.ask(client.session.db, [command], partial(self._came, client.name))

    def _came(self, name: bytes, replies: list[Reply]) -> None:
        """Take the leader's reply, which the log may have told already."""
        [reply] = replies
        client = self._clients.get(name)
        if client is None:
            return
        is_unknown = isinstance(reply, ErrorReply) and isinstance(reply.cause, OutcomeUnknownError)
        # The end of the wait may have been among the entries that a snapshot has replaced.
        if is_unknown or (reply == WAITS and client.snapshots):
            self._doubt(name)
        elif reply == WAITS:
            self._note_waiting(client)
        else:
            self._answer(name, reply)

    def _note_waiting(self, client: BlockedClient) -> None:
        client.is_in_log = True
        blocking = client.spec.blocking
        client.pending.is_timed = blocking is not None and blocking.timeout_ms(client.args) > 0
        if client.has_left:
            self._end(client.name, b"TIMEOUT")

    def _doubt(self, name: bytes) -> None:
        """Let the log say what became of a command; it may still come to it, but no more after that."""
        client = self._clients.get(name)
        if client is None:
            return
        snapshots = client.snapshots

        def answered(replies: list[Reply]) -> None:
            if name not in self._clients:
                return
            if isinstance(replies[0], ErrorReply) or client.snapshots != snapshots:
                self._service.after(RETRY_SECONDS, partial(self._doubt, name))
            elif replies[0]:
                self._note_waiting(client)

        self._service.ask(0, [[DOUBT, name]], answered)

    def _end(self, name: bytes, reason: bytes) -> None:
        def answered(replies: list[Reply]) -> None:
            if isinstance(replies[0], ErrorReply) and name in self._clients:
                self._service.after(RETRY_SECONDS, partial(self._end, name, reason))

        self._service.ask(0, [[UNWAIT, reason, name]], answered)

    # -- what the log says --------------------------------------------------------------------------------------------

    def _ended(self, name: bytes, reply: Reply) -> None:
        """Take what the log says of a client; of other nodes' clients nothing is known here."""
        if name not in self._clients:
            return
        if self._service.node.is_leader:
            self._answer(name, reply)
            return
        # A node that was cut off may learn next that it was taken to be gone, and that others got this.
        if not self._late:
            service = self._service
            age_ms = service.runner.wall_clock_ms() - service.machine.clock.stamp_ms
            service.after(RETURNED_SECONDS if age_ms >= OLD_MS else 0, self._answer_late)
        self._late[name] = reply

    def _answer_late(self) -> None:
        if self._service.node.lag_entries != 0 or self._service.node.is_restoring:
            self._service.after(LATE_SECONDS, self._answer_late)
            return
        late, self._late = self._late, {}
        for name, reply in late.items():
            self._answer(name, reply)

    def _taken_back(self, name: bytes) -> None:
        if name in self._clients:
            self._late[name] = LEFT

    def _answer(self, name: bytes, reply: Reply) -> None:
        client = self._clients.pop(name, None)
        if client is None:
            return
        if client.has_left or client.session.is_closed:
            blocking = client.spec.blocking
            is_taken = blocking is not None and blocking.give_back is not None
            if is_taken and not is_null(reply) and not isinstance(reply, (ErrorReply, Status)):
                self._give_back(client, reply)
        elif reply == LEFT:
            self._ask(client)
        else:
            self._answer_to(client, reply)

    def _answer_to(self, client: BlockedClient, reply: Reply) -> None:
        del self._by_session[client.session]
        self._needed.remove(client.session)
        if not isinstance(reply, ErrorReply):
            self._service.runner.on_write_answered(None)
        client.pending.resolve(reply)

    def _give_back(self, client: BlockedClient, reply: Reply) -> None:
        """Put back what nobody is there to take; a request id lets it be sent again until it has happened."""
        service = self._service
        command = [GIVE_BACK, encode_replies([reply]), *client.args]
        spec = service.table.find_any(GIVE_BACK)
        assert spec is not None

        def answered(replies: list[Reply]) -> None:
            if isinstance(replies[0], ErrorReply):
                service.after(RETRY_SECONDS, partial(self._give_back, client, reply))

        service.ask(client.session.db, [request_ids.wrapped(client.name, spec, command)], answered)

    def _refused(self, name: bytes) -> None:
        """Ask anew what was lost on its way; not what the log has told of before, which is about to be answered."""
        client = self._clients.get(name)
        if client is None or name in self._late:
            return
        self._ended(name, self._outcome_by_snapshot(client) if client.snapshots else LEFT)

    def _look_again(self) -> None:
        """Learn that the state was replaced, and with it perhaps what would have ended some waits."""
        for name, client in list(self._clients.items()):
            client.snapshots += 1
            has_come = client.is_in_log or name in self._late or self._table.is_refused(name)
            if has_come and name not in self._table:
                self._ended(name, self._outcome_by_snapshot(client))

    def _outcome_by_snapshot(self, client: BlockedClient) -> Reply:
        """Return the reply for a client that does not wait, and whose command may have run in entries never seen."""
        if (given := self._table.given_to(client.name)) is not None:
            return given.reply
        # A command that changes nothing, or has a request id, may run again.
        blocking = client.spec.blocking
        is_repeatable = (blocking is not None and blocking.fixed is not None) or client.args[0].startswith(ONCE)
        return LEFT if is_repeatable else ErrorReply(LeadershipLost())

    # -- nodes that are gone ------------------------------------------------------------------------------------------

    def tidy(self) -> None:
        """End the waits of clients whose node is gone, and of those whose stream has expired."""
        self._needed.look()
        for life, index in self._gone.among(self._table.lives):
            self._end_life(life, index)

    def send_away(self) -> None:
        """Let this node's clients wait here no more: it is about to stop. What they got they keep."""
        if self._clients:
            self._end_life(self._service.watching.life, NEVER_MS)

    def _end_life(self, life: bytes, index: int) -> None:
        self._service.ask(0, [[UNWAIT_NODE, life, b"%d" % index]], lambda _replies: None)

    # -- deadlines ----------------------------------------------------------------------------------------------------

    def _arm(self) -> None:
        """Look when the first deadline is due."""
        due_ms = self._table.due_ms
        if due_ms not in (self._armed_ms, NEVER_MS):
            self._armed_ms = due_ms
            left_ms = max(0, due_ms - self._service.runner.wall_clock_ms())
            self._service.after(left_ms / 1000, partial(self._due, due_ms))

    def _due(self, due_ms: int) -> None:
        """Bring time into the log if a deadline has passed, and this node leads."""
        if due_ms != self._armed_ms:
            return
        self._armed_ms = NEVER_MS
        service = self._service
        if self._table.due_ms > service.runner.wall_clock_ms():
            self._arm()
            return
        service.move_time()
        self._armed_ms = self._table.due_ms
        service.after(RETRY_SECONDS, partial(self._due, self._armed_ms))


def let_wait(machine: Machine, batch: Batch) -> None:
    """Let nobody be served before the end of an entry of scripts: all of it has run, and each has found what it did."""
    if len(machine.tables.of(BlockedClientTable)):
        batch.payload.insert(0, encode_commands([[TOGETHER]]))
        batch.written.insert(0, (0, [machine.table.spec_for([TOGETHER])], [[TOGETHER]]))
