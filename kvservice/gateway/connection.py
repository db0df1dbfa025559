"""One RESP connection: bytes in, commands to the service, replies out.

States: open → closing (an answer is still on its way out; input is ignored) → closed.

Guarantees: replies leave in the order of the commands; a client that does not read is not read from either, and what
is kept for it is bounded by ``output_buffer_bytes_max`` plus one slice of replies; replies not yet encoded refer to
the keyspace's own values and cost nothing.
Leaves to the caller: which commands exist and what they do (service), accepting connections (gateway/listener).
Bounds: ``PENDING_MAX`` submissions wait for a commit and ``BACKLOG_MAX`` slices are held before reading pauses; a slice
is 16 KiB, or the rest of one argument, and one read of 256 KiB (uvloop's size) waits beside them.
"""

from __future__ import annotations

import asyncio
import os
import socket
from collections import deque
from contextlib import suppress
from typing import Final, cast

from kvservice.dispatch.service import Service
from kvservice.errors import RequestError
from kvservice.gateway.long_replies import SLICE_REPLIES_MAX, TURN_BYTES, is_long, unrolled
from kvservice.gateway.outbox import Outbox
from kvservice.gateway.output_limit import OutputLimit
from kvservice.gateway.parting import part
from kvservice.observability.logs import Event, Log
from kvservice.protocol.encoding import encode_resp2, encode_resp3
from kvservice.protocol.limits import Limits
from kvservice.protocol.parser import Parser
from kvservice.protocol.reply import Encoded, PushReply, Reply
from kvservice.protocol.session import Session
from kvservice.security.protected_mode import DENIED, denies

PENDING_MAX: Final = 64
BACKLOG_MAX: Final = 16
READ_SLICE_BYTES: Final = 16 * 1024
"""What of one connection is parsed and run in one turn of the event loop, as in Redis: some ms of small commands.
uvloop brings up to 32 times 256 KiB in one turn: with one client flooding, a PING of another took 2.5 s, now 4 ms."""
SLICE_BYTES: Final = 256 * 1024
"""Replies are encoded in slices of about this size."""
OUT_BYTES_MAX: Final = 64 * 1024
"""More than this waits for nothing."""
WRITE_BUFFER_BYTES: Final = 1024 * 1024
"""Encoded replies beyond this wait as values: four slices keep a fast reader busy, and a thousand deaf clients cost
1 GiB at the most."""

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
        self._waiting: deque[Reply] = deque()
        """Replies not yet encoded, because the client does not read."""
        self._outbox = outbox
        self._out: list[bytes] = []
        """Encoded replies that leave with their batch, or at the end of the turn."""
        self._out_bytes = 0
        self._slice = 4
        """How many replies are encoded together; adapted so that a slice is about SLICE_BYTES."""
        self._is_write_paused = False
        self._is_read_paused = False
        self._buffered_bytes = 0
        """What the bound of all connections counts of this one."""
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
        transport.set_write_buffer_limits(high=min(WRITE_BUFFER_BYTES, self._service.config.output_buffer_bytes_max))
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
        self._waiting.clear()
        self._out.clear()
        self._unread = memoryview(b"")
        self._limits.buffered_bytes -= self._buffered_bytes
        self._buffered_bytes = 0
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

        Whoever waits for a key is taken to have gone, as in Redis.
        """
        self._is_closing = True
        if self._service.blocked.waits(self):
            self.backlog.clear()
            self._end()
        else:
            self._end_if_answered()
        return not self.is_closed

    def pause_writing(self) -> None:
        """Stop encoding and reading: the client does not read."""
        self._is_write_paused = True
        self._count_buffers()
        self._pause_reading()

    def resume_writing(self) -> None:
        """Go on with the replies that wait."""
        self._is_write_paused = False
        self._count_buffers()
        self._send_waiting()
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
        """Bytes of replies not yet handed to the kernel."""
        return self._out_bytes + (self._transport.get_write_buffer_size() if self._transport is not None else 0)

    def plain_protocol(self) -> int:
        """Return the protocol in which the front may answer plain commands; 0 while only this object may."""
        if (
            self.pending
            or self.held
            or self.db
            or not self.is_plain_but_for_rights
            or self.no_touch
            or self.reply_mode != "on"
            or self._waiting
            or self._is_closing
            or self._unread
            or not self._parser.is_between_commands
        ):
            return 0
        self.flush()
        return self.protocol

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
        if len(replies) == 1 and is_long(replies[0]):
            replies = unrolled(cast("list[Reply]", replies[0]))
        if len(replies) > self._slice or self._is_write_paused or self._waiting:
            self._waiting.extend(replies)
            if not self._is_write_paused:
                self._send_waiting()
        elif replies:
            self._write(replies)
        if self._is_closing:
            self._end_if_answered()
        elif self._is_read_paused:
            self._resume_reading()

    def push(self, encoded: bytes) -> None:
        """Send a subscriber messages in its protocol: whole replies, which may come between any others. Hot."""
        if self.is_closed or self._transport is None:
            return
        if self._waiting:
            # A long reply may be half on its way.
            self._waiting.append(cast("Reply", Encoded(encoded)))
        else:
            if not self._out:
                self._outbox.add(self)
            self._out.append(encoded)
            self._out_bytes += len(encoded)
            if self._out_bytes > OUT_BYTES_MAX:
                self.flush()
        if self._is_write_paused:
            unread = self.output_buffer_bytes + sum([len(each) for each in self._waiting if type(each) is Encoded])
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
        else:
            self._end_if_answered()

    def _count_buffers(self) -> None:
        """Count what is held for this client; if all connections hold too much, end the one that holds most."""
        limits = self._limits
        size = self._parser.partial_bytes + (self.output_buffer_bytes if self._is_write_paused else 0)
        if self.transaction is not None:
            size += self.transaction.bytes
        limits.buffered_bytes += size - self._buffered_bytes
        self._buffered_bytes = size
        if limits.buffered_bytes > limits.buffered_bytes_max:
            connections = (each for each in self._service.this_node.sessions.values() if isinstance(each, Connection))
            largest = max(connections, key=lambda each: each._buffered_bytes, default=self)
            log.warning(Event.BUFFERS_FULL, address=largest.address, bytes=largest._buffered_bytes)
            limits.buffered_bytes -= largest._buffered_bytes
            largest._buffered_bytes = 0
            largest.close(after_replies=False)

    # -- details ------------------------------------------------------------------------------------------------------

    def _write(self, replies: list[Reply]) -> None:
        assert self._transport is not None
        encoded = encode_resp2(replies) if self.protocol == 2 else encode_resp3(replies)
        size = len(encoded)
        if size > SLICE_BYTES:
            self._slice = max(1, SLICE_BYTES * len(replies) // size)
        elif len(replies) >= self._slice < SLICE_REPLIES_MAX:
            self._slice *= 2
        self._service.stats.net_output_bytes += size
        self._service.stats.writes += 1
        if not self._out:
            self._outbox.add(self)
        self._out.append(encoded)
        self._out_bytes += size
        if self._out_bytes > OUT_BYTES_MAX:
            self.flush()

    def flush(self) -> None:
        """Hand the encoded replies to the transport."""
        out = self._out
        if out and self._transport is not None:
            encoded = out[0] if len(out) == 1 else b"".join(out)
            self._out = []
            self._out_bytes = 0
            self._transport.write(encoded)

    def _send_waiting(self) -> None:
        waiting, stats = self._waiting, self._service.stats
        end = stats.net_output_bytes + TURN_BYTES
        while waiting and not self._is_write_paused and self._transport is not None:
            if stats.net_output_bytes > end:
                self._loop.call_soon(self._send_more)
                return
            count = min(self._slice, len(waiting))
            self._write([waiting.popleft() for _ in range(count)])

    def _send_more(self) -> None:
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
        """Let the connection outlive its transport (gateway/parting)."""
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
            and not self._is_write_paused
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
