"""Paces the encoding of large gRPC responses, and limits their memory until they are sent.

The compiled front accounts for its queued responses itself and can drop them (grpc/front.pyx). grpc.aio cannot take a
message back, so its messages are counted here until they are sent, and a new one is refused if there is no room.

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

from kvservice.grpc.convert import ReplyDropped
from kvservice.grpc.front_context import FrontContext
from kvservice.node.client_buffers import ClientBuffers
from kvservice.settings.config import Config

SHORT_BYTES_MAX: Final = 4096
"""Responses up to this size are not tracked; the limit on calls bounds their memory."""
ITERATION_BYTES: Final = 4 * 1024 * 1024
POLL_SECONDS: Final = 0.02
"""How often a stream checks whether its client is back under the output limit."""


class UnsentAnswers:
    """Tracks the large unsent responses of one server."""

    def __init__(self, config: Config, buffers: ClientBuffers) -> None:
        self._config = config
        self._buffers = buffers
        self._iteration_bytes = 0
        self._by_peer: dict[str, int] = {}
        """Bytes that grpc.aio has not sent yet, by connection."""

    async def wait_to_encode(
        self, context: grpc.aio.ServicerContext[bytes, bytes], size_bytes: int, *, is_stream: bool = False
    ) -> None:
        """Wait until a response may be encoded. Raise ReplyDropped if there is no room for it.

        If the client is over its output limit, a stream waits, while a unary call fails.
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
        if self._is_backed_up(context) or not (isinstance(context, FrontContext) or self._buffers.may_pin(size_bytes)):
            raise ReplyDropped
        self.claim(size_bytes)

    def claim(self, size_bytes: int) -> bool:
        """Count a response that is encoded now; return False if it has to wait for a later iteration instead."""
        if self._iteration_bytes >= ITERATION_BYTES:
            return False
        if not self._iteration_bytes:
            get_running_loop().call_soon(self._reset_budget)
        self._iteration_bytes += size_bytes
        return True

    def count(self, context: grpc.aio.ServicerContext[bytes, bytes], size_bytes: int) -> Callable[[], None] | None:
        """Account for a message before grpc.aio gets it; return a callback for when it is sent. Raise ReplyDropped."""
        if size_bytes <= SHORT_BYTES_MAX or isinstance(context, FrontContext):
            return None
        if not self._buffers.may_pin(size_bytes):
            raise ReplyDropped
        peer = context.peer()
        self._by_peer[peer] = self._by_peer.get(peer, 0) + size_bytes
        self._buffers.pin(size_bytes)
        return partial(self._sent, peer, size_bytes)

    async def write(self, context: grpc.aio.ServicerContext[bytes, bytes], message: bytes) -> None:
        """Send one message of a stream. Raise ReplyDropped."""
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
