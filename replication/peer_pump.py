"""Drives an open stream between nodes with callbacks, on either transport and on either side of the call.

``on_message`` is called with each message that arrives. ``next_message`` is asked for the next one to send after
``flush``, and again whenever the stream has room, until it returns None. On the compiled transport a message needs no
task or future, and ``flush`` writes to the socket before it returns. On grpc.aio a task writes in the next turn.

Guarantees: ``flush`` never blocks, and calls back nothing but ``next_message``. One message at a time is being sent, so
what a slow peer does not read stays with the caller. No callback is made after ``run`` has ended or was cancelled. An
exception in a callback ends ``run``, which raises it.
Leaves to the caller: the greetings before, bounding what waits to be sent, and ending the call afterwards. A client's
call on grpc.aio is cancelled if ``run`` ends during a read.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, Final, Protocol

import grpc

from replication.http2.calls import CallSide

TURN_BYTES: Final = 1024 * 1024
"""Delivered or sent by one stream before the event loop has its turn. A longer message goes alone."""
MESSAGE_COST_BYTES: Final = 1024
"""Counted for each message on top of its size, so that a backlog of short ones is spread over turns too."""

OnMessage = Callable[[Any], object]
Parse = Callable[[bytes], object]
NextMessage = Callable[[], bytes | None]


class Pump(Protocol):
    """Carries the messages of one stream."""

    async def run(self) -> None:
        """Carry messages until the other side has ended the stream, or is gone."""

    def flush(self) -> None:
        """Send what ``next_message`` has, as far as there is room."""

    def offer(self, message: bytes, /) -> bool:
        """Send a message now, if nothing else waits or is being sent; return whether that was so."""

    def finish(self) -> None:
        """On a client, end the requests once ``next_message`` has no more."""


def pump_of(
    call: object, on_message: OnMessage, next_message: NextMessage = lambda: None, parse: Parse | None = None
) -> Pump:
    """Return the pump for a client's call or a server's context, after the first message in each direction.

    With ``parse``, ``on_message`` gets what that returns. The bytes, which may be many, are freed before it is called.
    """
    if isinstance(call, CallSide):
        return _CompiledPump(call, on_message, next_message, parse)
    return _TaskPump(call, on_message, next_message, parse)


def _end_with(ended: asyncio.Future[None], error: Exception) -> None:
    if ended.done():
        ended.get_loop().call_exception_handler({"message": "a stream to a peer has failed", "exception": error})
    else:
        ended.set_exception(error)


class _CompiledPump:
    """The pump of the compiled transport."""

    def __init__(self, call: CallSide, on_message: OnMessage, next_message: NextMessage, parse: Parse | None) -> None:
        assert call.stream is not None
        self._call = call
        self._stream = call.stream
        self._on_message = on_message
        self._parse = parse
        self._next_message = next_message
        self._loop = asyncio.get_running_loop()
        self._ended: asyncio.Future[None] = self._loop.create_future()
        """Cancelling the task of ``run`` cancels this at once, which stops the callbacks."""
        self._has_output = True
        """Whether ``next_message`` may have more."""
        self._is_finishing = False
        self._is_resume_due = False

    async def run(self) -> None:
        before, self._call.on_news = self._call.on_news, self._advance
        self._resume_soon()
        try:
            await self._ended
        finally:
            self._call.on_news = before

    def _advance(self) -> None:
        """Deliver what has arrived, and send what had to wait. Hot path."""
        stream, ended, budget = self._stream, self._ended, TURN_BYTES
        try:
            while not ended.done():
                if budget <= 0:
                    self._resume_soon()
                    break
                message: Any = stream.take()
                if message is None:
                    if stream.is_input_ended or self._call.is_over:
                        ended.set_result(None)
                    break
                budget -= len(message) + MESSAGE_COST_BYTES
                if self._parse is not None:
                    message = self._parse(message)
                self._on_message(message)
        except Exception as error:
            _end_with(ended, error)
        if self._has_output:
            self.flush()

    def flush(self) -> None:
        stream, ended, budget = self._stream, self._ended, TURN_BYTES
        self._has_output = True
        try:
            while not stream.is_sending and not ended.done():
                if budget <= 0:
                    self._resume_soon()
                    break
                message = self._next_message()
                if message is None:
                    self._has_output = False
                    if self._is_finishing:
                        stream.end()
                    break
                budget -= len(message) + MESSAGE_COST_BYTES
                stream.write(message)
        except Exception as error:
            _end_with(ended, error)

    def offer(self, message: bytes, /) -> bool:
        if self._has_output or self._is_finishing or self._stream.is_sending or self._ended.done():
            return False
        try:
            self._stream.write(message)
        except Exception as error:
            _end_with(self._ended, error)
        return True

    def finish(self) -> None:
        self._is_finishing = True
        self.flush()

    def _resume_soon(self) -> None:
        if not self._is_resume_due:
            self._is_resume_due = True
            self._loop.call_soon(self._resume)

    def _resume(self) -> None:
        self._is_resume_due = False
        self._advance()


class _TaskPump:
    """The pump of grpc.aio."""

    def __init__(self, call: Any, on_message: OnMessage, next_message: NextMessage, parse: Parse | None) -> None:
        self._call = call
        self._on_message = on_message
        self._parse = parse
        self._next_message = next_message
        self._has_output = asyncio.Event()
        self._is_finishing = False
        self._ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        """Cancelling the task of ``run`` cancels this at once, which stops the callbacks."""
        self._reader: asyncio.Task[None] | None = None
        """Never cancelled (see replication/aio_reads). It ends with its next message, or with the call."""

    async def run(self) -> None:
        writer = asyncio.create_task(self._write())
        self._reader = asyncio.create_task(self._deliver())
        try:
            await self._ended
        finally:
            writer.cancel()
            if isinstance(self._call, grpc.aio.Call) and not self._reader.done():
                self._call.cancel()

    async def _deliver(self) -> None:
        ended = self._ended
        try:
            while not ended.done() and (message := await self._read()) is not None and not ended.done():
                parsed, message = message if self._parse is None else self._parse(message), None
                self._on_message(parsed)
                del parsed  # the next message may be long in coming
        except asyncio.CancelledError:
            ended.cancel()  # a client's read raises this once its call is cancelled
            raise
        except Exception as error:
            _end_with(ended, error)
        if not ended.done():
            ended.set_result(None)

    async def _read(self) -> bytes | None:
        try:
            message: object = await self._call.read()
        except grpc.aio.BaseError, grpc.aio.AioRpcError, asyncio.InvalidStateError:
            return None
        return message if isinstance(message, bytes) else None

    async def _write(self) -> None:
        try:
            while True:
                self._has_output.clear()
                while not self._ended.done() and (message := self._next_message()) is not None:
                    await self._call.write(message)
                if self._is_finishing:
                    await self._call.done_writing()
                    return
                await self._has_output.wait()
        except grpc.aio.BaseError, grpc.aio.AioRpcError, asyncio.InvalidStateError:
            pass  # the stream has ended, which the reader learns too
        except Exception as error:
            _end_with(self._ended, error)

    def flush(self) -> None:
        self._has_output.set()

    def offer(self, _message: bytes, /) -> bool:
        return False

    def finish(self) -> None:
        self._is_finishing = True
        self._has_output.set()
