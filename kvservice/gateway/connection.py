"""One RESP connection: bytes in, commands to the service, replies out.

States: open → closing (an answer is still on its way out; input is ignored) → closed.

Guarantees: replies leave in the order of the commands. They are encoded only as fast as the client reads, and wait as
values until then (gateway/unsent); all that waits counts in the node's budget (node/client_buffers). A client
with more than ``WRITE_BUFFER_BYTES`` unread is not read from. One with more than ``output_buffer_bytes_max`` unread is
closed when it stops reading. If a reply cannot be encoded or sent, the connection is closed and nothing is raised.
Leaves to the caller: which commands exist and what they do (service), accepting connections (gateway/listener).
Bounds: ``PENDING_MAX`` submissions wait for a commit and ``BACKLOG_MAX`` slices are held before reading pauses; a slice
is 16 KiB, or the rest of one argument, and one read of 256 KiB (uvloop's size) waits beside them.
"""

from __future__ import annotations

import asyncio
import os
import socket
from contextlib import suppress
from typing import Final, cast

from kvservice.dispatch.service import Service
from kvservice.errors import RequestError
from kvservice.gateway.lingering_close import part
from kvservice.gateway.outbox import Outbox
from kvservice.gateway.output_limit import OutputLimit
from kvservice.gateway.unsent import Unsent
from kvservice.observability.logs import Event, Log
from kvservice.protocol.encoding import encode_resp2, encode_resp3
from kvservice.protocol.limits import Limits
from kvservice.protocol.parser import Parser
from kvservice.protocol.reply import PushReply, Reply
from kvservice.protocol.reply_size import SLICE_BYTES, size_of
from kvservice.protocol.session import Session
from kvservice.security.protected_mode import DENIED, denies

PENDING_MAX: Final = 64
BACKLOG_MAX: Final = 16
READ_SLICE_BYTES: Final = 16 * 1024
"""What of one connection is parsed and run in one turn of the event loop, as in Redis: some ms of small commands.
uvloop brings up to 32 times 256 KiB in one turn: with one client flooding, a PING of another took 2.5 s, now 4 ms."""
TURN_BYTES: Final = 1024 * 1024
"""A client that reads as fast as it is written to gets about so much in one turn of the event loop."""
OUT_BYTES_MAX: Final = 64 * 1024
"""More than this is written at once. If the kernel leaves more than this unsent, further replies wait as values."""
WRITE_BUFFER_BYTES: Final = 1024 * 1024
"""A client may send on with so much unread: many read only when they have sent a whole pipeline."""
EOF_LOOK_SECONDS: Final = 0.05
LOOK_SECONDS: Final = 1.0
IDLE_LOOKS_MAX: Final = 3
"""A client beyond its limit is closed when so many looks in a row find that it has read nothing. Looks are counted,
and not seconds, because a client cannot read while this node's event loop is held."""

log = Log("gateway")


class Connection(Session, asyncio.Protocol):
    """A client connected to the RESP plane."""

    may_subscribe = True

    def __init__(self, service: Service, limits: Limits, loop: asyncio.AbstractEventLoop, outbox: Outbox) -> None:
        super().__init__(service.next_session_id(), "", "", loop.time())
        service.this_node.rights.begin(self)
        self._service = service
        self._loop = loop
        self._limits = limits
        self._parser = Parser(limits)
        self._transport: asyncio.Transport | None = None
        self._unread = memoryview(b"")
        """Received bytes that later turns parse; reading is paused while there are any."""
        self._is_slice_due = False
        self._unsent = Unsent()
        self._waiting = self._unsent.deliveries
        """Empty unless replies wait as values, because they are large or the client does not read."""
        self._is_sending_due = False
        self._is_look_due = False
        self._written_bytes = 0
        """All that the transport was given."""
        self._outbox = outbox
        self._out: list[bytes] = []
        """Encoded replies that leave with their batch, or at the end of the turn."""
        self._out_bytes = 0
        self._is_write_paused = False
        self._is_read_paused = False
        self._buffered_bytes = 0
        """What the budget of all clients counts of this one."""
        self._output_limit = OutputLimit(service.config)
        self._is_closing = False
        self._failure = b""
        """Error line of a broken protocol, sent last."""
        self._parting: socket.socket | None = None
        """The socket once more, for a client that may still be sending when it is told the last."""

    # -- asyncio ------------------------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Register with the service."""
        transport = cast(asyncio.Transport, transport)  # uvloop's is none by class
        self._transport = transport
        sock: socket.socket | None = transport.get_extra_info("socket")
        self.is_unix = sock is not None and sock.family == socket.AF_UNIX
        self.is_tls = transport.get_extra_info("sslcontext") is not None
        self.local_address = _spelled(transport.get_extra_info("sockname"))
        # Clients have no name there; Redis shows that of the server.
        self.address = self.local_address if self.is_unix else _spelled(transport.get_extra_info("peername"))
        rights = self._service.this_node.rights
        if not self.is_unix and rights.default.needs_no_password and denies(self._service.config, self.address):
            self._deny(transport)
            return
        self._service.stats.connections_received += 1
        if sock is not None:
            self.fd = sock.fileno()
            if not self.is_unix:
                keep_alive(sock, self._service.config.tcp_keepalive)
        transport.set_write_buffer_limits(high=OUT_BYTES_MAX)
        self._service.this_node.sessions[self.id] = self

    def _deny(self, transport: asyncio.Transport) -> None:
        """Say why this caller is not served, and close; it never becomes a session."""
        self._service.stats.rejected_connections += 1
        self._is_closing = self.is_closed = True
        transport.write(f"-{DENIED}\r\n".encode())
        self._keep_socket()
        transport.close()

    def connection_lost(self, exc: Exception | None) -> None:
        """Forget the session."""
        self.is_closed = True
        self._transport = None
        if self._parting is not None:
            part(self._loop, self._parting)
            self._parting = None
        if self.awaited is not None:
            self.awaited.resolve(None)
        self._service.left(self)
        self.backlog.clear()
        self._unread = memoryview(b"")
        self._drop_buffers()
        self._service.this_node.sessions.pop(self.id, None)

    def data_received(self, data: bytes) -> None:
        """Parse a chunk and submit its commands; hot."""
        if self._is_closing:
            return
        service = self._service
        stats = service.stats
        size = len(data)
        stats.net_input_bytes += size
        stats.reads += 1
        self.last_active_s = self._loop.time()
        if size > READ_SLICE_BYTES:
            self._unread = memoryview(data)
            self._pause_reading()
            self._read_slice()
        else:
            self._read(data)

    def _read(self, data: bytes) -> None:
        """Parse bytes and submit their commands; hot."""
        parsed = self._parser.feed(data, self.authenticated)
        if parsed.commands:
            self.last_name = parsed.commands[-1][0]
            self._service.submit(self, parsed.commands, parsed.raw, parsed.are_alike)
        if self._buffered_bytes or not parsed.commands or self.transaction is not None:
            self._count_buffers()
        if parsed.error is not None:
            self._fail(parsed.error)
        elif self.pending > PENDING_MAX or len(self.backlog) > BACKLOG_MAX:
            self._pause_reading()

    def _read_slice(self) -> None:
        """Read what one turn may take of the bytes received; an argument under way is taken whole, that is cheap."""
        self._is_slice_due = False
        if self._is_closing or self.is_closed:
            self._unread = memoryview(b"")
            return
        length = max(READ_SLICE_BYTES, self._parser.missing_bytes)
        data, self._unread = bytes(self._unread[:length]), self._unread[length:]
        self._read(data)
        self._resume_reading()

    def eof_received(self) -> bool:
        """Close when the client has closed its side, once what it asked before is answered: ``echo SET a b | nc``.

        Whoever waits for a key, or for copies without a time limit, is taken to have gone, as in Redis.
        """
        self._is_closing = True
        self._end_after_eof()
        return not self.is_closed

    def _end_after_eof(self) -> None:
        awaited = self.awaited
        waits_for_copies = awaited is not None and awaited.give_up is not None and not awaited.is_timed
        if self.is_closed:
            return
        if waits_for_copies or self._service.blocked.waits(self):
            self.backlog.clear()
            self._end()
        else:
            self._end_if_answered()
        if not self.is_closed:
            # A command that has not run yet may begin to wait, and a session is let go without telling its connection.
            # The socket would stay open then until a keep-alive probe fails.
            self._loop.call_later(EOF_LOOK_SECONDS, self._end_after_eof)

    def pause_writing(self) -> None:
        """Stop encoding: the client does not read."""
        self._is_write_paused = True
        self._hold_back()

    def resume_writing(self) -> None:
        """Go on with the replies that wait."""
        self._is_write_paused = False
        self._send_waiting()
        self._count_buffers()
        if self._is_closing:
            self._end_if_answered()
        else:
            self._resume_reading()

    # -- session ------------------------------------------------------------------------------------------------------

    @property
    def input_bytes(self) -> int:
        """Memory of all that was received and has not run."""
        return super().input_bytes if self.backlog or self._unread or self._parser.partial_bytes else 0

    @property
    def query_buffer_bytes(self) -> int:
        """Bytes received and not yet parsed."""
        return self._parser.unread_bytes + len(self._unread)

    @property
    def query_room_bytes(self) -> int:
        """Bytes that the buffer for them has beyond that."""
        return self._parser.room_bytes

    @property
    def argument_bytes(self) -> int:
        """Bytes of arguments that wait to be run, or for the rest of their command."""
        return self._parser.argument_bytes + super().argument_bytes

    @property
    def reply_buffer_bytes(self) -> int:
        """Bytes of replies that leave at the end of this turn."""
        return self._out_bytes

    @property
    def output_buffer_bytes(self) -> int:
        """Bytes of replies not yet handed to the kernel, encoded or not."""
        return self._encoded_bytes + self._unsent.size_bytes

    @property
    def _encoded_bytes(self) -> int:
        return self._out_bytes + (self._transport.get_write_buffer_size() if self._transport is not None else 0)

    @property
    def is_backed_up(self) -> bool:
        """Whether more than ``output_buffer_bytes_max`` waits for the client."""
        return self.output_buffer_bytes > self._service.config.output_buffer_bytes_max

    def plain_protocol(self) -> int:
        """Return the protocol in which the front may answer plain commands; 0 while only this object may."""
        if (
            self.pending
            or self.held
            or self.db
            or not self.takes_fast_path_but_for_rights
            or self.no_touch
            or self.reply_mode != "on"
            or self._waiting
            or self._is_write_paused
            or self._is_closing
            or self._unread
            or not self._parser.is_between_commands
        ):
            return 0
        self.flush()
        return 0 if self._is_write_paused else self.protocol

    def rights_changed(self) -> None:
        """Tell the compiled front, which would go on serving plain commands without a look at the session."""
        if (ask_again := getattr(self._transport, "ask_again", None)) is not None:
            ask_again()

    def lend(self, count: int, is_round: bool) -> None:
        """Count groups of the front that have commands of this client, so that what it asks now stays behind them."""
        self.pending += count
        self.lane = self._service.router.lane + is_round

    def deliver(self, replies: list[Reply]) -> None:
        """Send replies; hot."""
        if self.is_closed:
            return
        if self.reply_mode != "on":
            replies = self._kept(replies)
        try:
            if self._is_write_paused or self._waiting or self.coming_bytes or size_of(replies) > SLICE_BYTES:
                self.coming_bytes = 0
                if replies:
                    self._unsent.add_replies(replies, self.protocol)
                self._send_waiting()
                self._hold_back()
            elif replies:
                encoded = encode_resp2(replies) if self.protocol == 2 else encode_resp3(replies)
                self._service.stats.net_output_bytes += len(encoded)
                self._service.stats.writes += 1
                self._write(encoded)
        except Exception as error:
            self.reply_failed(error)
        if self._is_closing:
            self._end_if_answered()
        elif self._is_read_paused:
            self._resume_reading()

    def push(self, encoded: bytes) -> None:
        """Send a subscriber messages in its protocol: whole replies, which may come between any others. Hot."""
        if self.is_closed or self._transport is None:
            return
        if self._is_write_paused or self._waiting or len(encoded) > SLICE_BYTES:
            self._unsent.add_push(encoded)
            self._send_waiting()
            self._hold_back()
        else:
            self._write(encoded)
        if self._is_write_paused and not self.is_closed:
            unread = self._encoded_bytes + self._unsent.pushed_bytes
            if self._output_limit.is_passed(unread, self._loop.time()):
                log.warning(Event.SUBSCRIBER_TOO_SLOW, address=self.address, bytes=unread)
                self._service.stats.subscribers_closed += 1
                self.close(after_replies=False)

    def close(self, after_replies: bool = True) -> None:
        """End the connection, after what was delivered has left if ``after_replies``."""
        self._is_closing = True
        self.backlog.clear()
        if not after_replies and self._transport is not None:
            self.is_closed = True
            self._transport.abort()
            self._drop_buffers()
        else:
            self._end_if_answered()

    def count_coming(self, size_bytes: int) -> None:
        """Count a part of a reply that will be delivered later; without room the connection is closed."""
        self.coming_bytes += size_bytes
        self._count_buffers()

    def reply_failed(self, error: Exception) -> None:
        """Close: a part of the reply may have left already, so no error line could follow it."""
        self.close(after_replies=False)
        log.error(Event.REPLY_FAILED, address=self.address, error=repr(error), exc_info=error)

    def evict(self) -> None:
        """Close, because all clients together hold too much."""
        self.close(after_replies=False)

    # -- limits -------------------------------------------------------------------------------------------------------

    def _count_buffers(self) -> None:
        """Tell the budget of all clients what is held for this one."""
        size = 0
        if not self.is_closed:
            size = self._parser.partial_bytes + self._unsent.memory_bytes + self.coming_bytes
            size += self._encoded_bytes if self._is_write_paused else 0
            size += self.transaction.bytes if self.transaction is not None else 0
        if size != self._buffered_bytes:
            self._buffered_bytes = size
            self._service.this_node.buffers.hold(self, size)

    def _drop_buffers(self) -> None:
        self._unsent.clear()
        self._out, self._out_bytes = [], 0
        self._count_buffers()

    def _hold_back(self) -> None:
        """Apply the limits to what the client has not read."""
        self._count_buffers()
        if self.is_closed or not (self._waiting or self._is_write_paused):
            return
        # The compiled front would write its replies ahead of those that wait here, or into the middle of one.
        if (leave_replies := getattr(self._transport, "leave_replies", None)) is not None:
            leave_replies()
        if self.output_buffer_bytes > WRITE_BUFFER_BYTES:
            self._pause_reading()
        if self.is_backed_up and not self._is_look_due:
            self._look_later(0)

    def _look_later(self, idle_looks: int) -> None:
        self._is_look_due = True
        self._loop.call_later(LOOK_SECONDS, self._look, self._sent_bytes, idle_looks)

    def _look(self, sent_bytes: int, idle_looks: int) -> None:
        """Close a client that stays beyond its limit without reading."""
        self._is_look_due = False
        if self.is_closed or not self.is_backed_up:
            return
        idle_looks = idle_looks + 1 if self._sent_bytes == sent_bytes else 0
        if idle_looks < IDLE_LOOKS_MAX:
            self._look_later(idle_looks)
            return
        log.warning(Event.CLIENT_TOO_SLOW, address=self.address, bytes=self.output_buffer_bytes)
        self._service.stats.subscribers_closed += 1
        self.close(after_replies=False)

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
        """Encode and write what waits, as far as the client has room and this turn has time."""
        stats, left_bytes = self._service.stats, TURN_BYTES
        while self._waiting and not (self._is_write_paused or self._is_sending_due):
            if left_bytes <= 0:
                self._is_sending_due = True
                self._loop.call_soon(self._send_more)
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

    def _kept(self, replies: list[Reply]) -> list[Reply]:
        """Drop what CLIENT REPLY has switched off; pushes always go."""
        kept: list[Reply] = []
        for reply in replies:
            mode = self.reply_mode
            if isinstance(reply, PushReply) or mode == "on":
                kept.append(reply)
            elif mode == "skip-next":
                self.reply_mode = "skip"
            elif mode == "skip":
                self.reply_mode = "on"
        return kept

    def _fail(self, text: str) -> None:
        """Answer a protocol error behind everything else, then close."""
        if text:
            self._service.stats.rejected(None, RequestError(text))
            log.warning(Event.PROTOCOL_BROKEN, address=self.address, error=text)
        self._failure = b"-ERR " + text.encode("latin-1") + b"\r\n" if text else b""
        self._is_closing = True
        self._pause_reading()
        self._end_if_answered()

    def _keep_socket(self) -> None:
        """Let the connection outlive its transport (gateway/lingering_close)."""
        connected = self._transport.get_extra_info("socket") if self._transport is not None else None
        if connected is not None:
            with suppress(OSError):  # no file is left
                self._parting = socket.socket(fileno=os.dup(connected.fileno()))

    def _end_if_answered(self) -> None:
        """Close a connection that is closing once nothing is left to answer."""
        if not (self.pending or self.held or self.backlog or self._waiting or self.is_closed):
            self._end()

    def _end(self) -> None:
        if self._transport is None:
            return
        self.flush()
        if self._failure:
            self._transport.write(self._failure)
            self._keep_socket()
        self.is_closed = True
        self._transport.close()

    def _pause_reading(self) -> None:
        if not self._is_read_paused and self._transport is not None:
            self._is_read_paused = True
            self._transport.pause_reading()

    def _resume_reading(self) -> None:
        if (
            self._is_read_paused
            and self.output_buffer_bytes <= WRITE_BUFFER_BYTES
            and not self._is_closing
            and self.pending <= PENDING_MAX // 2
            and len(self.backlog) <= BACKLOG_MAX // 2
            and self._transport is not None
            and not self._transport.is_closing()
        ):
            if not self._unread:
                self._is_read_paused = False
                self._transport.resume_reading()
            elif not self._is_slice_due:
                self._is_slice_due = True
                self._loop.call_soon(self._read_slice)


def keep_alive(sock: socket.socket, seconds: int) -> None:
    """Let the kernel probe a silent peer after ``seconds``, as Redis does; 0 = off."""
    if seconds:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, seconds)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, max(1, seconds // 3))
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, 3)


def _spelled(address: object) -> str:
    """Return a socket address as Redis shows it."""
    if isinstance(address, tuple) and len(address) >= 2:
        host = f"[{address[0]}]" if ":" in str(address[0]) else address[0]
        return f"{host}:{address[1]}"
    return f"{address}:0" if address else ""
