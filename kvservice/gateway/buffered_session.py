"""The buffers of one RESP connection, and how they count towards the node's memory.

Guarantees: replies count in node/reply_memory, and all other buffers in node/client_buffers. Input waits while the
requests of all clients fill their share (dispatch/limits/backpressure). A client that has not authenticated does not
wait for memory, and its buffers count in gateway/logins instead, so that they evict no authenticated client.
Leaves to the subclass (gateway/connection): filling and emptying the buffers, and having them counted afterwards.
"""

from asyncio import Transport
from itertools import chain
from typing import Final

from kvservice.dispatch.connections import Connections
from kvservice.dispatch.limits.backpressure import LONG_REQUEST_BYTES, SHORT_REQUEST_BYTES, Backpressure
from kvservice.dispatch.status import UniqueIds
from kvservice.gateway.logins import Logins
from kvservice.gateway.unparsed import Unparsed
from kvservice.gateway.unsent import Unsent
from kvservice.node.this_node import ThisNode
from kvservice.protocol.limits import ARGUMENT_OVERHEAD_BYTES, Limits
from kvservice.protocol.parser import Parsed, Parser
from kvservice.protocol.session import Session

NO_INPUT: Final = memoryview(b"")


class BufferedSession(Session):
    """A session with buffers. It is a base class so that the hot path reaches them without another lookup or call."""

    def __init__(
        self,
        this_node: ThisNode,
        ids: UniqueIds,
        backpressure: Backpressure,
        connections: Connections,
        limits: Limits,
        logins: Logins | None,
        created_s: float,
    ) -> None:
        super().__init__(ids.next_session_id(), "", "", created_s)
        self._this_node = this_node
        self._connections = connections
        self._limits = limits
        self._logins = logins
        """None once the client has authenticated."""
        self._parser = Parser(limits)
        self._transport: Transport | None = None
        self._backpressure = backpressure
        self.waits_for_memory = False
        """Whether ``_unread`` is not parsed before ``read_on``."""
        self.has_reservation = False
        """Whether it has asked to reserve memory for the long command or transaction that is arriving."""
        self._incomplete_bytes = 0
        """The size of the incomplete command and of the open transaction, as last counted."""
        self._submitted: list[int] = []
        """The sizes of the latest submissions, except for short ones. Some may have been answered, so this estimate
        may slow clients down but never closes one."""
        self._blocked_bytes = 0
        """The measured size of the backlog behind a blocked command, which ``_submitted`` then leaves out."""
        self._unread = NO_INPUT
        """Received bytes left for later event-loop iterations to parse. Reading is paused while there are any."""
        self._unparsed: Unparsed | None = None
        """The input behind ``_unread``, if there is any."""
        self._unsent = Unsent()
        self._waiting = self._unsent.deliveries
        """Replies that are queued, because they are large or the client is not reading."""
        self._out: list[bytes] = []
        """Encoded replies, written when their batch is done or at the end of the event-loop iteration."""
        self._out_bytes = 0
        self._is_write_paused = False
        self._buffered_bytes = self._reply_bytes = 0
        """The memory of all its buffers, and of the replies among them, as last reported."""

    @property
    def input_bytes(self) -> int:
        """Memory used by input that has been received but not yet run."""
        return super().input_bytes if self.backlog or self._unread or self._parser.partial_bytes else 0

    @property
    def query_buffer_bytes(self) -> int:
        """Bytes received and not yet parsed."""
        return self._parser.unread_bytes + self._kept_input_bytes

    @property
    def _kept_input_bytes(self) -> int:
        return len(self._unread) + (self._unparsed.size_bytes if self._unparsed is not None else 0)

    def _keep_input(self, received: bytes) -> None:
        """Put input behind all that waits to be parsed."""
        if not self._unread:
            self._unread = memoryview(received)
        else:
            if self._unparsed is None:
                self._unparsed = Unparsed()
            self._unparsed.add(received)
        self._count_buffers()

    def _take_input(self, size_bytes: int) -> memoryview:
        """Remove and return the oldest input that waits to be parsed, up to a size."""
        # An empty view would keep the whole read in memory.
        taken, self._unread = self._unread[:size_bytes], self._unread[size_bytes:] or NO_INPUT
        if not self._unread and self._unparsed is not None:
            self._unread = memoryview(self._unparsed.take())
            if not self._unparsed.size_bytes:
                self._unparsed = None
        return taken

    def _drop_input(self) -> None:
        self._unread, self._unparsed = NO_INPUT, None

    @property
    def query_room_bytes(self) -> int:
        """Free space in the query buffer."""
        return self._parser.room_bytes

    @property
    def argument_bytes(self) -> int:
        """Bytes of parsed arguments whose commands are incomplete or have not run yet."""
        return self._parser.argument_bytes + super().argument_bytes

    @property
    def reply_buffer_bytes(self) -> int:
        """Bytes of encoded replies that will be written at the end of this event-loop iteration."""
        return self._out_bytes

    @property
    def output_buffer_bytes(self) -> int:
        """Bytes of replies not yet handed to the kernel, encoded or not."""
        return self._encoded_bytes + self._unsent.size_bytes

    @property
    def _encoded_bytes(self) -> int:
        return self._out_bytes + (self._transport.get_write_buffer_size() if self._transport is not None else 0)

    @property
    def _owes_replies(self) -> bool:
        return bool(self.pending or self.holds or self.backlog or self._waiting)

    def _track_login(self) -> None:
        if self._logins is None:
            return
        if self.authenticated or self._transport is None:
            self._logins.discard(self)
            self._logins = None
            self._count_buffers()
        else:
            # A view keeps the whole read in memory, also the part that is parsed.
            parsed_bytes = memoryview(self._unread.obj).nbytes - len(self._unread)
            self._logins.update(self, self.input_bytes + parsed_bytes + self.output_buffer_bytes)

    @property
    def _awaits_login(self) -> bool:
        return self._logins is not None and not self.authenticated

    def read_on(self) -> None:
        """Go on after waiting for memory."""
        raise NotImplementedError

    def _wait_for_memory(self, size_bytes: int) -> bool:
        """Reserve memory for some input, or begin to wait for it; return whether parsing waits for ``read_on``."""
        if self._awaits_login:
            # Its commands are refused, except for AUTH. While that is unparsed, gateway/logins may close it.
            return False
        backpressure = self._backpressure
        announced_bytes = self._incomplete_bytes + self._parser.missing_bytes
        if announced_bytes > LONG_REQUEST_BYTES and self.authenticated:
            self.has_reservation = True
            self.waits_for_memory = not backpressure.reserve(self, announced_bytes, size_bytes)
        if backpressure.is_full and not self.waits_for_memory:
            self.waits_for_memory = announced_bytes + size_bytes > SHORT_REQUEST_BYTES or self._owes_replies
            if self.waits_for_memory:
                backpressure.wait(self)
        return self.waits_for_memory

    def _count_input(self, parsed: Parsed, size_bytes: int) -> None:
        """Account for input that has just been parsed and submitted."""
        before = self._incomplete_bytes
        self._incomplete_bytes = self._parser.partial_bytes + (self.transaction.bytes if self.transaction else 0)
        if self.has_reservation and self._incomplete_bytes < before:
            self.has_reservation = False
            self._backpressure.release(self)
        if parsed.commands and (self.pending or self.holds):
            overhead_bytes = sum(map(len, parsed.commands)) * ARGUMENT_OVERHEAD_BYTES
            queued_bytes = max(0, before + size_bytes + overhead_bytes - self._incomplete_bytes)
            self._submitted.append(queued_bytes)
            self._forget_answered()
            self._backpressure.add(queued_bytes, self._count_queued)
        self._count_buffers()

    def _forget_answered(self) -> None:
        unanswered = self.pending + len(self.backlog) + (self.awaited is not None)
        del self._submitted[: max(0, len(self._submitted) - unanswered)]

    def _count_queued(self) -> int:
        """Estimate the memory of the commands that the node will answer without any client's help."""
        if self.awaited is not None and self._submitted:
            # All earlier commands are answered. The table of blocked clients, or the log, bounds the awaited one.
            self._submitted.clear()
            arguments = [*chain.from_iterable(chain.from_iterable(self.backlog))]
            self._blocked_bytes = sum(map(len, arguments)) + len(arguments) * ARGUMENT_OVERHEAD_BYTES
            self._count_buffers()
        self._forget_answered()
        return sum(self._submitted)

    def _count_unblocked(self) -> None:
        blocked_bytes, self._blocked_bytes = self._blocked_bytes, 0
        self._count_buffers()
        if blocked_bytes and self._owes_replies:
            self._submitted.insert(0, blocked_bytes)
            self._backpressure.add(blocked_bytes, self._count_queued)

    def count_coming(self, size_bytes: int) -> None:
        """Account for part of a reply that is delivered later. The client memory limit may close the connection."""
        self.coming_bytes += size_bytes
        self._count_buffers()

    @property
    def taken_bytes(self) -> int | None:
        """The output that has reached the client; None while the node is not waiting for it to read."""
        raise NotImplementedError

    def evict(self) -> None:
        """Close the connection because the node's client memory limit is exceeded."""
        self.close(after_replies=False)

    def _count_buffers(self) -> None:
        """Report this connection's buffer memory to the node-wide limit, which may evict clients."""
        other_bytes = reply_bytes = 0
        if not (self.is_closed or self._awaits_login):
            unsent = self._unsent
            other_bytes = self._parser.partial_bytes + self._kept_input_bytes + self._blocked_bytes
            other_bytes += unsent.push_memory_bytes + (self.transaction.bytes if self.transaction is not None else 0)
            reply_bytes = unsent.memory_bytes - unsent.push_memory_bytes + self.coming_bytes
            reply_bytes += self._encoded_bytes if self._is_write_paused else 0
        if (other_bytes + reply_bytes, reply_bytes) == (self._buffered_bytes, self._reply_bytes):
            return
        self._buffered_bytes, self._reply_bytes = other_bytes + reply_bytes, reply_bytes
        self._this_node.buffers.hold(self, other_bytes)
        # That may have closed the connection.
        self._this_node.replies.hold(self, self._reply_bytes)

    def _drop_buffers(self) -> None:
        self._backpressure.forget(self)
        # Pending calls may keep this object for long.
        self._drop_input()
        self._parser = Parser(self._limits)
        self._unsent.clear()
        self._out = []
        self._out_bytes = 0
        self._count_buffers()
