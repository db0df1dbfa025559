"""Paces the encoding of large gRPC responses, and limits their memory until they are sent.

The compiled front accounts for its queued responses itself and can drop them (grpc/front.pyx). grpc.aio cannot take a
message back, so its messages are counted here until they are sent. A call that only reads fails if there is no room for
its response. One that has written fails only if the process would die of it (node/reply_memory).

Guarantees: about ITERATION_BYTES of large responses is encoded per event-loop iteration, so other clients are served in
between, and a call that is cancelled meanwhile is never encoded.
Leaves to the caller: accounting for replies that are not encoded yet (grpc/session).
"""

from __future__ import annotations

from asyncio import CancelledError, get_running_loop, sleep
from collections.abc import Callable
from functools import partial
from typing import Final

import grpc

from kvservice.errors import ReplyTooLarge
from kvservice.grpc.convert import UNREAD
from kvservice.grpc.front_context import FrontContext
from kvservice.node.client_buffers import ClientBuffers
from kvservice.node.reply_memory import MEASURED_EVERY_BYTES, ReplyMemory
from kvservice.settings.config import Config

SHORT_BYTES_MAX: Final = 4096
"""Responses up to this size are not tracked; the limit on calls bounds their memory."""
ITERATION_BYTES: Final = 4 * 1024 * 1024
POLL_SECONDS: Final = 0.02
"""How often a stream checks whether its client is back under the output limit."""
TOO_MUCH_UNREAD: Final = f"the command was executed, but {UNREAD}"


class UnsentAnswers:
    """Tracks the large unsent responses of one server."""

    def __init__(self, config: Config, buffers: ClientBuffers, replies: ReplyMemory) -> None:
        self._config = config
        self._buffers = buffers
        self._replies = replies
        self._iteration_bytes = 0
        self._by_peer: dict[str, int] = {}
        """Bytes that grpc.aio has not sent yet, by connection."""

    async def wait_to_encode(
        self,
        context: grpc.aio.ServicerContext[bytes, bytes],
        size_bytes: int,
        *,
        has_written: bool,
        is_stream: bool = False,
    ) -> None:
        """Wait until a response may be encoded. Raise ReplyTooLarge if there is no room for it.

        If the client is over its output limit, a stream waits, while a unary call that only reads fails.
        """
        if size_bytes <= SHORT_BYTES_MAX:
            return
        while True:
            if is_stream and self._is_backed_up(context):
                await sleep(POLL_SECONDS)
            elif self._iteration_bytes >= ITERATION_BYTES:
                await sleep(0)
            else:
                break
        if not has_written:
            self._check_read(context, size_bytes)
        # A stream of the compiled front sends long strings without copying them.
        elif not (is_stream and isinstance(context, FrontContext)) and self._replies.would_die(0, size_bytes):
            raise ReplyTooLarge
        self.claim(size_bytes)

    def _check_read(self, context: grpc.aio.ServicerContext[bytes, bytes], size_bytes: int) -> None:
        if self._is_backed_up(context) or not self._may_pin(context, size_bytes):
            raise ReplyTooLarge(TOO_MUCH_UNREAD)
        if size_bytes > MEASURED_EVERY_BYTES and not self._replies.has_room(0, size_bytes):
            raise ReplyTooLarge

    def _may_pin(self, context: grpc.aio.ServicerContext[bytes, bytes], size_bytes: int) -> bool:
        return size_bytes <= SHORT_BYTES_MAX or isinstance(context, FrontContext) or self._buffers.may_pin(size_bytes)

    def claim_at_once(self, unsent_bytes: int, size_bytes: int) -> bool:
        """Like ``claim``, and also False if the connection has so many unsent bytes that a read would fail."""
        return unsent_bytes < self._config.output_buffer_bytes_max and self.claim(size_bytes)

    def claim(self, size_bytes: int) -> bool:
        """Count a response that is encoded now; return False if it has to wait for a later iteration instead."""
        if self._iteration_bytes >= ITERATION_BYTES:
            return False
        if not self._iteration_bytes:
            get_running_loop().call_soon(self._reset_budget)
        self._iteration_bytes += size_bytes
        return True

    def count(self, context: grpc.aio.ServicerContext[bytes, bytes], size_bytes: int) -> Callable[[], None] | None:
        """Account for a message before grpc.aio gets it; return a callback for when it is sent."""
        if size_bytes <= SHORT_BYTES_MAX or isinstance(context, FrontContext):
            return None
        peer = context.peer()
        self._by_peer[peer] = self._by_peer.get(peer, 0) + size_bytes
        self._buffers.pin(size_bytes)
        return partial(self._sent, peer, size_bytes)

    async def write_read(self, context: grpc.aio.ServicerContext[bytes, bytes], message: bytes) -> None:
        """Send one message of a stream that only reads. Raise ReplyTooLarge."""
        if not self._may_pin(context, len(message)):
            raise ReplyTooLarge(TOO_MUCH_UNREAD)
        await self._write(context, message)

    async def write_parts(self, context: grpc.aio.ServicerContext[bytes, bytes], parts: list[bytes]) -> None:
        """Send the message for which ``wait_to_encode`` has found room. This empties the list."""
        if isinstance(context, FrontContext):
            await context.write_parts(parts)
        else:
            message = b"".join(parts)
            parts.clear()
            await self._write(context, message)

    async def _write(self, context: grpc.aio.ServicerContext[bytes, bytes], message: bytes) -> None:
        sent = self.count(context, len(message))
        try:
            await context.write(message)
        except CancelledError:
            # grpc.aio keeps the message until the client reads it or goes.
            if (at_end := sent) is not None:
                sent = None
                context.add_done_callback(lambda _context: at_end())  # type: ignore[arg-type]  # the stubs want a class
            raise
        finally:
            if sent is not None:
                sent()

    def _is_backed_up(self, context: grpc.aio.ServicerContext[bytes, bytes]) -> bool:
        unsent = context.unsent_bytes if isinstance(context, FrontContext) else self._by_peer.get(context.peer(), 0)
        return unsent >= self._config.output_buffer_bytes_max

    def _sent(self, peer: str, size_bytes: int) -> None:
        self._buffers.unpin(size_bytes)
        self._by_peer[peer] -= size_bytes
        if not self._by_peer[peer]:
            del self._by_peer[peer]

    def _reset_budget(self) -> None:
        self._iteration_bytes = 0
