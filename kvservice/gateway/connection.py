"""One RESP connection: parses the client's input, submits its commands and writes the replies.

A connection moves only forward through the values of ``Phase``. ``_go_on`` makes every step that has to wait for
commands or replies, and runs whenever one of these has ended.

Many clients send a whole pipeline before they read any reply, so the node must keep its commands or its replies until
then. Either can be far larger than the other, so it keeps as much of each: commands wait while the unread output
exceeds the waiting input by ``WRITE_BUFFER_BYTES``, or exceeds ``output_buffer_bytes_max``. Meanwhile the node
*receives ahead* from a client that has stopped reading, up to ``query_buffer_bytes_max``. A client that goes on reading
is only slowed down.

Guarantees: replies are sent in command order. Large ones are encoded only as fast as the client reads, and are queued
as Python values until then (gateway/unsent). A client that has reached either limit is disconnected once it neither
reads nor sends. If a reply cannot be encoded or sent, the connection is closed and nothing is raised.
Leaves to the caller: running the commands (dispatch) and accepting connections (gateway/listener).
Bounds: reading pauses when more than ``PENDING_MAX`` submissions await a commit or more than ``BACKLOG_MAX`` input
slices are queued. A slice is 16 KiB, or the rest of one argument. One more socket read of 256 KiB (front.pyx) may
be buffered. Parsing, and with it reading, also pauses for lack of memory (gateway/buffered_session). Until a client has
authenticated, slices are shorter, a command that waits pauses reading, and a full write buffer closes the connection.
A client whose writes are slowed, or whose long pipeline runs in parts, is not read until it has the replies.
Commands that only wait for their turn when the socket breaks still run, as on Redis, up to a blocking one.
"""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import Callable
from contextlib import suppress
from enum import Enum, auto
from functools import partial
from itertools import chain, takewhile
from typing import Final, cast

from kvservice.dispatch.clients.blocked import BlockedClients
from kvservice.dispatch.connections import Connections
from kvservice.dispatch.holds import Holds
from kvservice.dispatch.limits.backpressure import SHORT_REQUEST_BYTES, Backpressure
from kvservice.dispatch.node_commands import NodeCommands
from kvservice.dispatch.router import Router
from kvservice.dispatch.status import UniqueIds
from kvservice.errors import RedanError, RequestError
from kvservice.gateway.broken_transport import BrokenTransport
from kvservice.gateway.buffered_session import BufferedSession
from kvservice.gateway.lingering_close import linger
from kvservice.gateway.logins import Logins
from kvservice.gateway.outbox import Outbox
from kvservice.gateway.output_limit import OutputLimit
from kvservice.gateway.stall import CHECK_SECONDS, Stall
from kvservice.node.acl.certificate_users import user_named_by
from kvservice.node.this_node import ThisNode
from kvservice.observability.logs import Event, Log
from kvservice.protocol.encoding import encode_resp2, encode_resp3
from kvservice.protocol.lanes import NO_LANE
from kvservice.protocol.limits import UNAUTHENTICATED_BULK_BYTES_MAX, Limits
from kvservice.protocol.parser import Parsed, Parser
from kvservice.protocol.reply import ErrorReply, PushReply, Reply, Several
from kvservice.protocol.reply_size import SLICE_BYTES, size_of
from kvservice.protocol.session import CONNECTION, Hold, Routing
from kvservice.protocol.table import Args
from kvservice.security.protected_mode import DENIED, denies
from persistence.portable import send_queue_bytes, set_keepalive

PENDING_MAX: Final = 64
BACKLOG_MAX: Final = 16
READ_SLICE_BYTES: Final = 16 * 1024
"""Input parsed and run per connection and event-loop iteration, as in Redis: a few milliseconds of small commands.

One read brings up to 256 KiB, so without this limit one flooding client would stall the others.
"""
UNAUTHENTICATED_SLICE_BYTES: Final = 1024
"""Every two bytes of input can cause an error reply, which takes a kilobyte of memory until it is encoded."""
LOGIN_SLICES_MAX: Final = 2 * UNAUTHENTICATED_BULK_BYTES_MAX // UNAUTHENTICATED_SLICE_BYTES
"""This many such slices are parsed at once while they complete no command: the longest password, with room to spare."""
ITERATION_BYTES: Final = 1024 * 1024
"""Approximate output per connection and event-loop iteration, for a client that reads as fast as it is written to."""
OUT_BYTES_MAX: Final = 64 * 1024
"""Larger output is written immediately. If the kernel leaves this much unsent, later replies are queued."""
WRITE_BUFFER_BYTES: Final = 1024 * 1024
"""Unread output up to which a client's commands always run."""
EOF_POLL_SECONDS: Final = 0.05
CLOSING_SECONDS: Final = 5.0
"""How long a closing connection may send nothing, beyond the time that commands may wait for a leader and a commit."""
TURN_TAKING: Final = frozenset({Hold.CALLS, Hold.PIPELINE, Hold.TURN, Hold.LONG_ENTRY})
"""The holds that end as soon as the node has done the work before them."""
ABANDONED: Final = "the client closed its sending side during this blocking command, so the later commands were not run"

log = Log("gateway")


class Phase(Enum):
    """The life cycle of a connection."""

    OPEN = auto()
    INPUT_ENDED = auto()
    """The client has closed its sending side. All its commands still run, however long they take."""
    CLOSING = auto()
    """The node has decided to close. It ignores input, and waits a limited time for the outstanding replies."""
    CLOSED = auto()
    """Nothing more is written. The transport may still be sending what it has."""


OPEN: Final = Phase.OPEN
"""For the hot path: a member of an enum is slow to look up."""


class Connection(BufferedSession, asyncio.Protocol):
    """The session and asyncio protocol of one Redis client."""

    may_subscribe = True
    sends_pipelines = True
    kind = CONNECTION
    routing = Routing.RELAYED

    def __init__(
        self,
        this_node: ThisNode,
        ids: UniqueIds,
        router: Router,
        holds: Holds,
        backpressure: Backpressure,
        blocked: BlockedClients,
        connections: Connections,
        node_commands: NodeCommands,
        limits: Limits,
        loop: asyncio.AbstractEventLoop,
        outbox: Outbox,
        logins: Logins | None = None,
    ) -> None:
        self._config = this_node.config
        self._stats = this_node.stats
        self._router = router
        self._holds = holds
        self._blocked = blocked
        self._node_commands = node_commands
        super().__init__(this_node, ids, backpressure, connections, limits, logins, loop.time())
        this_node.permissions.begin(self)
        self._loop = loop
        self._is_slice_due = False
        self._is_sending_due = False
        self._is_end_due = False
        self._stall: Stall | None = None
        """None while the client keeps up with its replies."""
        self._is_stall_check_due = False
        self._written_bytes = 0
        """Total bytes handed to the transport."""
        self._outbox = outbox
        self._is_read_paused = False
        self._is_receiving_ahead = False
        """Whether the transport reads although ``_is_read_paused``. Its input is then not parsed."""
        self._is_eof_ahead = False
        """Whether the end of the input was received ahead. Like the rest of the input, it waits for its turn."""
        self._output_limit = OutputLimit(this_node.config)
        self._phase = OPEN
        self._failure = b""
        """The error line for a protocol error, sent after all other replies."""
        self._lingering: socket.socket | None = None
        """A duplicate of the socket for a lingering close, so that a client that is still sending gets the error."""

    # -- asyncio ------------------------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Register the session, unless protected mode denies the client."""
        transport = cast(asyncio.Transport, transport)  # the front's transport does not inherit from this class
        self._transport = transport
        sock: socket.socket | None = transport.get_extra_info("socket")
        self.is_unix = sock is not None and sock.family == socket.AF_UNIX
        self.is_tls = transport.get_extra_info("sslcontext") is not None
        self.local_address = _format_address(transport.get_extra_info("sockname"))
        # Clients of a Unix socket have no address; Redis shows the server's.
        self.address = self.local_address if self.is_unix else _format_address(transport.get_extra_info("peername"))
        permissions = self._this_node.permissions
        if not self.is_unix and permissions.default.needs_no_password and denies(self._config, self.address):
            self._deny(transport)
            return
        self._stats.connections_received += 1
        if sock is not None:
            self.fd = sock.fileno()
            if not self.is_unix:
                keep_alive(sock, self._config.tcp_keepalive)
        transport.set_write_buffer_limits(high=OUT_BYTES_MAX)
        self._this_node.sessions[self.id] = self
        log.debug(Event.CLIENT_CONNECTED, protocol="resp", client=self.id, address=self.address)
        if self.is_tls and (name := user_named_by(self._config, transport.get_extra_info("peercert"))):
            permissions.log_in_by_certificate(self, name)
        self._track_login()

    def _deny(self, transport: asyncio.Transport) -> None:
        """Send the protected-mode error and close, without registering a session."""
        self._stats.rejected_connections += 1
        self._enter(Phase.CLOSED)
        transport.write(f"-{DENIED}\r\n".encode())
        self._keep_socket()
        transport.close()

    def connection_lost(self, exc: Exception | None) -> None:
        """Unregister the session and release its buffers, unless it has commands left to run."""
        take_held_input = getattr(self._transport, "take_held_input", None)
        held = b"" if take_held_input is None else take_held_input()
        if (held or self._unread or self.backlog) and self._waits_only_for_its_turn:
            self._run_without_socket(held)
            return
        self._enter(Phase.CLOSED)
        self._transport = None
        self._track_login()
        if self._lingering is not None:
            linger(self._loop, self._lingering)
            self._lingering = None
        if self.awaited is not None:
            self.awaited.resolve(None)
        self._connections.disconnected(self)
        self._drop_buffers()
        if self._this_node.sessions.pop(self.id, None) is not None:
            log.debug(Event.CLIENT_DISCONNECTED, client=self.id, address=self.address)

    @property
    def _waits_only_for_its_turn(self) -> bool:
        """Whether the client's next commands wait for nothing that may take long, such as a pause or an element."""
        is_served = self._phase in (OPEN, Phase.INPUT_ENDED) and self.authenticated
        return is_served and not self.waits_for_memory and TURN_TAKING.issuperset(self.holds)

    def _run_without_socket(self, held: bytes) -> None:
        """Treat a broken socket like a half-close. It breaks at the first reply if a client closes without reading."""
        self._transport = BrokenTransport(self, self._loop)
        self.fd = -1
        self._unsent.clear()
        self._is_write_paused = self._is_receiving_ahead = False
        # An entry may be being applied, so the commands go on in a later turn.
        self._holds.hold_until_answered(self)
        self._pause_reading()
        if held:
            self._keep_input(held)
        kept = self._before_first_blocking([*chain.from_iterable(self.backlog)])
        self.backlog.clear()
        if kept:
            self.backlog.append(kept)
        self._resume_reading()
        if not self.has_input_ended:
            self.eof_received()

    def _before_first_blocking(self, commands: list[Args]) -> list[Args]:
        """Return the commands to run for a client that has gone. If one blocks, also drop the input behind them.

        A blocking pop promises to take nothing for such a client.
        """
        find = self._this_node.table.find
        kept = [*takewhile(lambda args: (spec := find(args[0])) is None or spec.blocking is None, commands)]
        if len(kept) < len(commands):
            self._drop_input()
        return kept

    def data_received(self, data: bytes) -> None:
        """Parse a chunk of input and submit its commands. Hot path."""
        if self._phase is not OPEN:
            return
        stats = self._stats
        size = len(data)
        stats.net_input_bytes += size
        stats.reads += 1
        self.last_active_s = self._loop.time()
        if self._unread or self._is_receiving_ahead:
            # Unless the node receives ahead, the front had read this before reading was paused.
            self._keep_input(data)
            if self._stall is not None:
                self._stall.note_sent(size)
                self._resume_reading()
        elif (self._incomplete_bytes or self._backpressure.is_full) and self._wait_for_memory(size):
            self._pause_reading()
            self._keep_input(data)
        elif size <= (READ_SLICE_BYTES if self._logins is None else UNAUTHENTICATED_SLICE_BYTES):
            self._submit(self._parser.feed(data, self.authenticated), size)
        elif self.authenticated and (parsed := self._parser.read_long_command(data)) is not None:
            self._submit(parsed, size)
        else:
            # A large read is parsed one slice per event-loop iteration, so that other clients are not starved.
            self._unread = memoryview(data)
            self._pause_reading()
            self._parse_slice()
        if self._logins is not None:
            self._track_login()

    def _submit(self, parsed: Parsed, size_bytes: int) -> None:
        """Submit the commands of some input. Hot path."""
        if parsed.commands:
            self.last_name = parsed.commands[-1][0]
            self._connections.submit(self, parsed.commands, parsed.raw)
        # Skip the accounting in the common case: a few complete commands, nothing buffered before, and no long MULTI.
        if (
            size_bytes > SHORT_REQUEST_BYTES
            or self._buffered_bytes
            or self._incomplete_bytes
            or not parsed.commands
            or (self.transaction is not None and self.transaction.bytes > SHORT_REQUEST_BYTES)
        ):
            self._count_input(parsed, size_bytes)
        if parsed.error is not None:
            # The valid commands before the error were submitted above, and are answered first.
            self._reject_input(parsed.error)
        elif self.pending > PENDING_MAX or (len(self.backlog) > BACKLOG_MAX if self.authenticated else self.holds):
            # Backpressure: the client sends faster than its commands complete. Or its AUTH waits, and the outcome
            # decides how long its next commands may be.
            self._pause_reading()
        elif self.is_slowed and self._awaits_slowed_writes:
            self._pause_reading()

    def _read_slice(self) -> None:
        self._is_slice_due = False
        if self._unread and not self._wait_for_memory(len(self._unread)):
            self._parse_slice()

    def read_on(self) -> None:
        """Go on after waiting for memory."""
        self.waits_for_memory = False
        self._guarded(self._parse_slice)()

    def _parse_slice(self) -> None:
        """Parse the next slice of buffered input. The rest of a long argument is taken whole, which is cheap."""
        if not self._unread:
            # The connection has begun to close.
            return
        # A long password that has arrived is checked now, or the input behind it would count in gateway/logins.
        slices = 1 if self._logins is None else LOGIN_SLICES_MAX
        while True:
            parser = self._parser
            missing_bytes = self._parser.missing_bytes
            length = max(READ_SLICE_BYTES if self._logins is None else UNAUTHENTICATED_SLICE_BYTES, missing_bytes)
            data = self._take_input(length)
            if length == missing_bytes:
                parsed = parser.continue_argument(data, self.authenticated)
            else:
                parsed = parser.feed(bytes(data), self.authenticated)
            if isinstance(self._transport, BrokenTransport):
                parsed = Parsed(self._before_first_blocking(parsed.commands), None, parsed.error)
            self._submit(parsed, len(data))
            slices -= 1
            if not slices or parsed.commands or not self._unread:
                break
        self._track_login()
        if not self._unread and Hold.PIPELINE in self.holds:
            # The compiled front can take a client back only when all its commands are answered.
            self.is_slowed = True
        self._go_on()

    def eof_received(self) -> bool:
        """Handle a half-close: answer the commands already received, then close (``echo SET a b | nc``).

        As in Redis, a client that is blocked on a key, or in WAIT without a timeout, is treated as disconnected.
        """
        if self._is_receiving_ahead:
            self._is_eof_ahead = True
            return True
        self.has_input_ended = True
        self._enter(Phase.INPUT_ENDED)
        self._end_after_eof()
        return not self.is_closed

    def _end_after_eof(self) -> None:
        awaited = self.awaited
        waits_for_copies = awaited is not None and awaited.give_up is not None and not awaited.is_timed
        if self.is_closed:
            return
        blocked = self._blocked
        # The replies to its earlier commands go out first.
        is_sending = self._is_write_paused or bool(self._waiting)
        is_blocked = blocked.has_found_no_data(self)
        if not is_sending and (is_blocked or waits_for_copies or blocked.may_lose_element(self)):
            if self.backlog and not is_blocked:
                self.deliver([ErrorReply(RequestError(ABANDONED))])
            self.backlog.clear()
            self._end()
        else:
            self._end_if_answered()
        if not self.is_closed:
            # Poll, because a queued command may block later, and the connection is not notified when that happens. The
            # socket would otherwise stay open until a keepalive probe fails.
            self._loop.call_later(EOF_POLL_SECONDS, self._guarded(self._end_after_eof))

    def pause_writing(self) -> None:
        """Stop encoding replies: the transport's write buffer is full."""
        self._is_write_paused = True
        self._apply_output_limits()

    def resume_writing(self) -> None:
        """Continue with the queued replies."""
        self._is_write_paused = False
        # As in Redis, a client that reads is not idle.
        self.last_active_s = self._loop.time()
        self._stall = None
        self._send_waiting()
        self._count_buffers()
        self._go_on()

    # -- session ------------------------------------------------------------------------------------------------------

    @property
    def is_backed_up(self) -> bool:
        """Whether the client's unread output exceeds ``output_buffer_bytes_max``."""
        return self.output_buffer_bytes > self._config.output_buffer_bytes_max

    @property
    def has_batched_pop(self) -> bool:
        """Whether the compiled front has a blocking write of this client, in a batch or blocked."""
        return getattr(self._transport, "has_pop", False)

    def fast_path_protocol(self) -> int:
        """Return the RESP version in which the compiled front may serve this client on the fast path, or 0."""
        return 0 if self.pending else self._protocol_for_front()

    def protocol_behind_calls(self) -> int:
        """Likewise for commands that join the log behind the client's pending calls, if nothing else can."""
        is_in_log = self.lane is self._router.lanes.writes and not (self.forwarded_calls or self.deferred)
        return self._protocol_for_front() if is_in_log and not (self.watch or self._is_read_paused) else 0

    def flush_for_front(self) -> bool:
        """Hand over the replies to earlier calls, so that the front's can follow; False if some may still be queued."""
        self.flush()
        return self.holds in ((), (Hold.PIPELINE,)) and not (self.deferred or self._waiting or self._is_write_paused)

    def _protocol_for_front(self) -> int:
        # The front knows only default session options, and it writes straight to the socket's buffer. So no earlier
        # input may be unparsed and no earlier reply outstanding.
        if (
            self.holds
            # If its slot moves, a command that the front has batched cannot always be sent again (shards/unrouted).
            or (self._connections.may_lose_slots and self.routing is Routing.RELAYED)
            or not self.takes_fast_path_but_for_permissions
            or self.no_touch
            or (self.watch and self._may_read_before_watch)
            # Only a write on the general path ends the doubt, and lets WAIT count replicas again.
            or self.is_in_doubt
            or self.reply_mode != "on"
            or self._waiting
            or self._is_write_paused
            or self._phase is not OPEN
            or self._unread
            or not self._parser.is_between_commands
        ):
            return 0
        # Replies that are already encoded must precede the front's. Flushing them may fill the transport.
        self.flush()
        return 0 if self._is_write_paused else self.protocol

    @property
    def _may_read_before_watch(self) -> bool:
        """Whether the front may answer a read from an older state than that at which the leader began a watch."""
        read_mode = self._config.read_mode
        return read_mode == "stale" or (read_mode == "follower-lease" and self._router.is_forwarding)

    def permissions_changed(self) -> None:
        """Make the compiled front fetch the user's ACL rules again; it caches them per connection."""
        if (recheck_fast_path := getattr(self._transport, "recheck_fast_path", None)) is not None:
            recheck_fast_path()

    def add_pending_batches(self, count: int, is_round: bool, are_scripts: bool) -> None:
        """Count this client's batches in the front as pending, so that its later commands are ordered after them."""
        lanes = self._router.lanes
        self.has_command_batches = True
        self.add_pending(NO_LANE if are_scripts else lanes.reads if is_round else lanes.writes, count)

    def count_scripts(self) -> None:
        """Include in ``pending`` the scripts that the front has grouped. Unlike its batches, they may take long."""
        if (count_scripts := getattr(self._transport, "count_scripts", None)) is not None:
            count_scripts()

    def deliver(self, replies: list[Reply]) -> None:
        """Send replies. Hot path."""
        if self.is_closed:
            return
        if self.reply_mode != "on":
            replies = self._filter_by_reply_mode(replies)
        try:
            if self.coming_bytes or size_of(replies) > SLICE_BYTES:
                # Encoding these in one go would block the event loop.
                self.coming_bytes = 0
                if replies:
                    self._unsent.add_replies(replies, self.protocol)
                self._send_waiting()
                self._apply_output_limits()
            elif replies:
                encoded = encode_resp2(replies) if self.protocol == 2 else encode_resp3(replies)
                if self._is_write_paused or self._waiting:
                    self._unsent.add_encoded(encoded)
                    self._send_waiting()
                    self._apply_output_limits()
                else:
                    # The common case: small replies for a client that keeps up.
                    self._stats.net_output_bytes += len(encoded)
                    self._stats.writes += 1
                    self._write(encoded)
        except Exception as error:
            self.reply_failed(error)
        # These replies may be the last ones that a close, or paused reading, was waiting for.
        if self._phase is not OPEN or self._is_read_paused:
            self._go_on()

    def advance(self) -> None:
        """Go on after a hold has ended. The commands that were held may have left the backlog or the transaction."""
        self._track_login()
        if self._buffered_bytes:
            self._count_unblocked()
        self._go_on()

    def _go_on(self) -> None:
        """Resume reading or finish closing, if the outstanding commands and replies allow it."""
        if self._phase is OPEN or self._unread:
            self._resume_reading()
        elif not (self.is_closed or self._owes_replies or self._is_end_due):
            # The caller may be in the middle of this client's commands, and have further ones that nothing counts.
            self._is_end_due = True
            self._loop.call_soon(self._guarded(self._end_if_answered))

    def _end_if_answered(self) -> None:
        self._is_end_due = False
        if not (self.is_closed or self._owes_replies or self._unread):
            self._end()

    def check_invariants(self) -> None:
        """Also assert that the connection does not wait for something that has already happened."""
        super().check_invariants()
        assert not self._waiting or self._is_write_paused or self._is_sending_due, "nothing sends the queued replies"
        if self._phase is not OPEN and not self._unread:
            assert self._owes_replies or self._is_end_due, "a connection that has all its replies has not closed"
        elif self._is_read_paused:
            assert self._is_slice_due or self._is_write_paused or not self._may_read, "nothing resumes reading"

    def push(self, encoded: bytes) -> None:
        """Send complete, already encoded push messages. They may go between any two replies. Hot path."""
        if self.is_closed or self._transport is None:
            return
        if self._is_write_paused or self._waiting or len(encoded) > SLICE_BYTES:
            self._unsent.add_push(encoded)
            self._send_waiting()
            self._apply_output_limits()
        else:
            self._write(encoded)
        # Pausing input does not slow down the publishers, so a slow subscriber has to be disconnected.
        if self._is_write_paused and not self.is_closed:
            unread = self._encoded_bytes + self._unsent.pushed_bytes
            if self._output_limit.check(unread, self._loop.time()):
                log.warning(Event.SUBSCRIBER_TOO_SLOW, address=self.address, bytes=unread)
                self._stats.subscribers_closed += 1
                self.close(after_replies=False)

    def close(self, after_replies: bool = True) -> None:
        """Close the connection; with ``after_replies``, only once the outstanding replies have been sent."""
        self.backlog.clear()
        if not after_replies and self._transport is not None:
            self._enter(Phase.CLOSED)
            self._transport.abort()
            self._drop_buffers()
        else:
            self.count_scripts()
            if self.has_batched_pop:
                self._blocked.adopt_all()
            self._close_after_replies()

    def revoke(self, _error: RedanError, /) -> None:
        """Close the connection because its user has lost access. If it is changing users itself, it gets that reply."""
        is_changing_users = self.awaited is not None and self.last_command.startswith("acl|")
        if is_changing_users:
            # Not at once, because an entry is being applied.
            self._loop.call_soon(self._node_commands.end_feeds, self)
        self.close(after_replies=is_changing_users)

    def reply_failed(self, error: Exception) -> None:
        """Close the connection. Part of the reply may have been sent already, so an error line cannot follow it."""
        self.close(after_replies=False)
        log.error(Event.REPLY_FAILED, address=self.address, error=repr(error), exc_info=error)

    # -- limits -------------------------------------------------------------------------------------------------------

    def _apply_output_limits(self) -> None:
        """Apply backpressure and the output limits to a client with unread replies."""
        self._count_buffers()
        if self.is_closed or not (self._waiting or self._is_write_paused):
            return
        if self._is_write_paused and self._awaits_login:
            self.close(after_replies=False)
            return
        # Otherwise the compiled front would write its replies ahead of those queued here, or into the middle of one.
        if (leave_fast_path := getattr(self._transport, "leave_fast_path", None)) is not None:
            leave_fast_path()
        if self._waits_for_client:
            self._pause_reading()
        self._watch_stall()

    @property
    def _waits_for_client(self) -> bool:
        """Whether the client has to read, or to send more, before further commands of it run."""
        bytes_max = min(WRITE_BUFFER_BYTES + self._kept_input_bytes, self._config.output_buffer_bytes_max)
        return self.output_buffer_bytes > bytes_max

    @property
    def _is_input_full(self) -> bool:
        return self._kept_input_bytes >= self._this_node.budget.request_bytes_max

    @property
    def _may_receive_ahead(self) -> bool:
        if self._phase is Phase.CLOSING:
            # The input is dropped. The client may have to get rid of it before it reads its last replies.
            return self._is_read_paused and self._is_write_paused
        stall = self._stall
        if stall is None or self._phase is not OPEN or not self._waits_for_client or self._is_input_full:
            return False
        # A client that only reads slowly must get nobody evicted. For one that cannot go on, the node chooses whom.
        return stall.has_long_stopped_reading if self._this_node.replies.is_nearly_full else stall.has_stopped_reading

    def _watch_stall(self) -> None:
        """Begin or stop to receive ahead, and check on the client for as long as that may change something."""
        if self._transport is None or self.is_closed:
            return
        if self._is_read_paused and self._is_receiving_ahead != self._may_receive_ahead:
            self._is_receiving_ahead = not self._is_receiving_ahead
            if self._is_receiving_ahead:
                self._transport.resume_reading()
            else:
                self._transport.pause_reading()
        is_stuck = self._phase is OPEN and self._waits_for_client and not self._is_receiving_ahead
        if self._is_write_paused and (is_stuck or self.is_backed_up) and not self._is_stall_check_due:
            self._is_stall_check_due = True
            if self._stall is None:
                self._stall = Stall(self._taken_bytes)
            self._loop.call_later(CHECK_SECONDS, self._guarded(partial(self._check_stall, self._stall)))

    def _check_stall(self, stall: Stall) -> None:
        """Disconnect a client that has reached a limit, and has gone silent."""
        self._is_stall_check_due = False
        stall.check(self._taken_bytes)
        is_at_limit = self.is_backed_up or (self._is_input_full and self._waits_for_client)
        if stall is self._stall and stall.is_silent and is_at_limit and not self.is_closed:
            unread_bytes = self.output_buffer_bytes + self._kept_input_bytes
            log.warning(Event.CLIENT_TOO_SLOW, address=self.address, bytes=unread_bytes)
            self._stats.subscribers_closed += 1
            self.close(after_replies=False)
        else:
            # The kernel may have taken enough output for the commands to go on, and too little for resume_writing.
            self._resume_reading()

    @property
    def taken_bytes(self) -> int | None:
        """The output that has reached the client; None while the node is not waiting for it to read."""
        return self._taken_bytes if self._is_write_paused else None

    @property
    def _taken_bytes(self) -> int:
        """The output that has reached the client. The kernel asks for more only once a megabyte or so has."""
        return self._sent_bytes - send_queue_bytes(self.fd)

    @property
    def _sent_bytes(self) -> int:
        return self._written_bytes + self._out_bytes - self._encoded_bytes

    # -- details ------------------------------------------------------------------------------------------------------

    def _write(self, encoded: bytes) -> None:
        if not self._out:
            self._outbox.add(self)
        self._out.append(encoded)
        self._out_bytes += len(encoded)
        if self._out_bytes > OUT_BYTES_MAX:
            self.flush()

    def flush(self) -> None:
        """Hand the encoded replies to the transport."""
        out = self._out
        if out and self._transport is not None:
            self._written_bytes += self._out_bytes
            self._out = []
            self._out_bytes = 0
            try:
                self._transport.write(out[0] if len(out) == 1 else b"".join(out))
            except Exception as error:
                self.reply_failed(error)

    def _send_waiting(self) -> None:
        """Encode and write queued replies until the transport is full or this iteration's byte budget is spent."""
        stats = self._stats
        left_bytes = ITERATION_BYTES
        while self._waiting and not (self._is_write_paused or self._is_sending_due):
            if left_bytes <= 0:
                # Yield to other clients and continue in the next event-loop iteration.
                self._is_sending_due = True
                self._loop.call_soon(self._guarded(self._send_more))
                return
            try:
                encoded = self._unsent.next_slice()
            except Exception as error:
                self.reply_failed(error)
                return
            if encoded:
                left_bytes -= len(encoded)
                stats.net_output_bytes += len(encoded)
                stats.writes += 1
                self._write(encoded)

    def _send_more(self) -> None:
        self._is_sending_due = False
        if not (self._is_write_paused or self.is_closed):
            self.resume_writing()

    def _filter_by_reply_mode(self, replies: list[Reply]) -> list[Reply]:
        """Drop the replies that CLIENT REPLY suppresses. Push messages are always sent."""
        kept: list[Reply] = []
        for reply in replies:
            mode = self.reply_mode
            if mode == "on" or isinstance(reply, (PushReply, Several)):
                kept.append(reply)
            if mode == "skip-next":
                self.reply_mode = "skip"
            elif mode == "skip":
                self.reply_mode = "on"
        return kept

    def _reject_input(self, text: str) -> None:
        """Send a protocol error after all outstanding replies, then close. An empty ``text`` closes silently."""
        if text:
            self._stats.rejected(None, RequestError(text))
            log.warning(Event.PROTOCOL_BROKEN, address=self.address, error=text)
        self._failure = b"-ERR " + text.encode("latin-1") + b"\r\n" if text else b""
        self._pause_reading()
        self._close_after_replies()

    def _keep_socket(self) -> None:
        """Duplicate the socket so that it outlives the transport (gateway/lingering_close)."""
        connected = self._transport.get_extra_info("socket") if self._transport is not None else None
        if connected is not None:
            with suppress(OSError):  # out of file descriptors
                self._lingering = socket.socket(fileno=os.dup(connected.fileno()))

    def _enter(self, phase: Phase) -> bool:
        """Move to a phase, unless the connection has reached or passed it; return whether it has moved."""
        if phase.value <= self._phase.value:
            return False
        self._phase = phase
        self.is_closed = phase is Phase.CLOSED
        if phase is not Phase.INPUT_ENDED:
            self._drop_input()
        return True

    def _close_after_replies(self) -> None:
        if self._enter(Phase.CLOSING):
            self._end_if_answered()
            if not self.is_closed:
                self._watch_stall()
                self._check_closing(None)

    def _check_closing(self, sent_bytes: int | None) -> None:
        """Abort a closing connection that has sent nothing since the last check."""
        if self._sent_bytes == sent_bytes:
            self.close(after_replies=False)
        elif self._transport is not None:
            config = self._config
            seconds = CLOSING_SECONDS + (config.leader_wait_ms + config.outcome_timeout_ms) / 1000
            self._loop.call_later(seconds, self._guarded(partial(self._check_closing, self._sent_bytes)))

    def _guarded(self, work: Callable[[], object]) -> Callable[[], None]:
        """Return a callback for the event loop that closes the connection if its work raises an exception."""

        def run() -> None:
            try:
                work()
            except Exception as error:
                self._connections.fail(self, error)

        return run

    def _end(self) -> None:
        if self._transport is None:
            return
        self.flush()
        if self._failure:
            self._transport.write(self._failure)
            self._keep_socket()
        self._enter(Phase.CLOSED)
        self._transport.close()

    def _pause_reading(self) -> None:
        if not self._is_read_paused and self._transport is not None:
            self._is_read_paused = True
            self._transport.pause_reading()

    @property
    def _awaits_slowed_writes(self) -> bool:
        # Reading ahead would fill the node's share of input, and other clients would then be read at the slowed rate.
        # A blocked client is read nevertheless, because the node must notice if it disconnects.
        return self.is_slowed and self.awaited is None and bool(self.pending or self.backlog)

    @property
    def _may_read(self) -> bool:
        # Reading resumes at half of the command limits, so that it does not toggle with every reply.
        return (
            (self._phase is OPEN or bool(self._unread))
            and not self.waits_for_memory
            and not self._awaits_slowed_writes
            and self.pending <= PENDING_MAX // 2
            and (len(self.backlog) <= BACKLOG_MAX // 2 if self.authenticated else not self.holds)
            and not self._waits_for_client
            and self._transport is not None
            and not self._transport.is_closing()
        )

    def _resume_reading(self) -> None:
        if self._is_read_paused and self._transport is not None and self._may_read:
            self.is_slowed = False
            if not self._unread:
                self._return_incomplete_command()
                self._is_read_paused = self._is_receiving_ahead = False
                if self._is_eof_ahead:
                    self._is_eof_ahead = False
                    self._loop.call_soon(self._guarded(self.eof_received))
                else:
                    self._transport.resume_reading()
            elif not self._is_slice_due:
                # Buffered input is parsed before the socket is read again.
                self._is_slice_due = True
                self._loop.call_soon(self._guarded(self._read_slice))
        if self._is_write_paused or self._is_receiving_ahead:
            self._watch_stall()

    def _return_incomplete_command(self) -> None:
        """Let the compiled front see the next command from its start. Reads of a long pipeline end in the middle."""
        take_back = getattr(self._transport, "take_back", None)
        is_idle = not self._owes_replies and self.takes_fast_path_but_for_permissions
        if take_back is None or not is_idle or not 0 < self._parser.partial_bytes <= READ_SLICE_BYTES:
            return
        if take_back(incomplete := self._parser.incomplete_command()):
            self._parser = Parser(self._limits)
            # These bytes are counted when they come again.
            self._stats.net_input_bytes -= len(incomplete)
            self._count_input(Parsed([], None), 0)


def keep_alive(sock: socket.socket, seconds: int) -> None:
    """Enable TCP keepalive after ``seconds`` of idleness, as Redis does. 0 leaves it off."""
    if seconds:
        set_keepalive(sock, seconds, interval_seconds=max(1, seconds // 3), probes=3)


def _format_address(address: object) -> str:
    """Return a socket address as Redis shows it."""
    if isinstance(address, tuple) and len(address) >= 2:
        host = f"[{address[0]}]" if ":" in str(address[0]) else address[0]
        return f"{host}:{address[1]}"
    return f"{address}:0" if address else ""
