"""Counts the requests of gRPC and HTTP in the memory budget, and slows their readers (dispatch/limits/backpressure).

One connection carries many calls, so reading less is not always enough. A request that finds no room is refused.

Guarantees: a refused request has not run. A short request, such as a status call or a delete, always finds room.
Leaves to the caller: giving back all that it takes.
"""

from __future__ import annotations

from asyncio import Event, Semaphore, Timeout, get_running_loop, timeout
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Final
from weakref import WeakValueDictionary, ref

import grpc

from kvservice.dispatch.limits.backpressure import LONG_REQUEST_BYTES, SHORT_REQUEST_BYTES, Backpressure, Reader
from kvservice.errors import Overloaded
from kvservice.grpc.decoded_memory import DecodedMemory
from kvservice.grpc.front_context import FrontContext
from kvservice.node.memory_budget import MemoryBudget
from replication.aio_reads import shielded

TURN_SECONDS: Final = 2.0
"""A request that takes longer to arrive no longer delays others."""
MEASURE_SECONDS: Final = 0.02
"""grpc.aio receives some tens of megabytes in this time."""


class RequestMemory:
    """The unanswered gRPC and HTTP requests of one node."""

    def __init__(self, budget: MemoryBudget, backpressure: Backpressure, holds_calls: Callable[[], bool]) -> None:
        self._budget = budget
        self._backpressure = backpressure
        self._holds_calls = holds_calls
        self.size_bytes = 0
        """Their size on the wire."""
        self.decoded = DecodedMemory(budget)
        self._starting_bytes = 0
        self._queued_bytes = 0
        """The last count of the requests that the node finishes by itself, and all that were expected since."""
        self._woken: dict[Reader, int] = {}
        """The size of each request whose turn has come, until its task goes on. Its room is not free meanwhile."""
        self._arriving: dict[Timeout, int] = {}
        """The messages that grpc.aio is receiving, oldest first, and the resident memory when each was first seen."""
        self._is_measuring = False
        self._user_turns_max = budget.unseen_requests_max
        self._user_turns: WeakValueDictionary[bytes, Semaphore] = WeakValueDictionary()
        self._turns = Semaphore(self._user_turns_max + 1)
        """One more than a user may take, so that calls which send nothing do not hold up other users."""

    @property
    def is_full(self) -> bool:
        """Whether readers have to wait for room."""
        return self._backpressure.is_full

    def take(self, size_bytes: int, earlier_bytes: int = 0) -> None:
        """Reserve memory for a request, or for a further part. Hot path. Raise Overloaded if others leave no room."""
        is_short = earlier_bytes + size_bytes <= SHORT_REQUEST_BYTES
        if not is_short and 0 < self.size_bytes > self._budget.request_bytes_max - size_bytes:
            self._budget.note_limited()
            allowed = f"{self._budget.request_bytes_max} (query-buffer-bytes-max, process-memory-max)"
            raise Overloaded(f"requests of {self.size_bytes} bytes are already waiting, the limit is {allowed}")
        self.size_bytes += size_bytes
        if not is_short:
            self.expect(size_bytes)

    def give_back(self, size_bytes: int) -> None:
        """Release the memory reserved for a request."""
        self.size_bytes -= size_bytes

    def expect(self, size_bytes: int) -> None:
        """Count input that is about to be queued."""
        self._starting_bytes = size_bytes
        self._queued_bytes += size_bytes
        self._backpressure.add(size_bytes, self._count_queued)
        self._starting_bytes = 0

    def _count_queued(self) -> int:
        # The log counts neither a paused entry nor the calls that are held or slowed, so the estimate stands then.
        if not self._holds_calls():
            # Other requests may wait for a client, as a lock does. They still have to be asked for again.
            self._queued_bytes = self._backpressure.count_log_bytes() + self._starting_bytes + 1
        self._queued_bytes = min(self.size_bytes, self._queued_bytes)
        return self._queued_bytes + sum(self._woken.values())

    def may_read(self, reader: Reader, announced_bytes: int, received_bytes: int) -> bool:
        """Return False if a reader, whose incomplete requests have this full size, has to wait for ``read_on``."""
        backpressure = self._backpressure
        if announced_bytes <= LONG_REQUEST_BYTES:
            backpressure.release(reader)
        elif not backpressure.reserve(reader, announced_bytes, received_bytes):
            return False
        if backpressure.is_full and announced_bytes + received_bytes > SHORT_REQUEST_BYTES:
            backpressure.wait(reader)
            return False
        return True

    async def receive_in_turn(self, context: grpc.aio.ServicerContext[bytes, bytes], user: bytes) -> object:
        """Like ``receive``, for the only message of a call. grpc.aio receives few of those at a time."""
        if isinstance(context, FrontContext):
            return await context.read()
        with ExitStack() as turn:
            for turns in (self._user_turns.setdefault(user, Semaphore(self._user_turns_max)), self._turns):
                await turns.acquire()
                turn.callback(turns.release)
            await self.wait_for_room(LONG_REQUEST_BYTES)
            timer = get_running_loop().call_later(TURN_SECONDS, turn.close)
            try:
                message = await self.receive(context)
            finally:
                timer.cancel()
            if isinstance(message, bytes) and len(message) > LONG_REQUEST_BYTES:
                # Another turn may have filled the room. Here a request is one copy; once it runs, it is several.
                await self.wait_for_room(len(message))
            return message

    async def wait_for_room(self, size_bytes: int) -> None:
        """Wait until a request of about this size may be read."""
        if self._backpressure.is_full:
            with self.reading() as wait:
                await wait(0, size_bytes)

    async def receive(self, context: grpc.aio.ServicerContext[bytes, bytes]) -> object:
        """Return a call's next message, or EOF. Raise Overloaded.

        grpc.aio tells nothing of a message before all of it has arrived. So the calls
        that it is receiving are refused if memory is short and has grown meanwhile.
        """
        if isinstance(context, FrontContext):
            return await context.read()
        scope = timeout(None)
        self._arriving[scope] = 0
        self._measure_later()
        try:
            async with scope:
                return await shielded(self._read(context, ref(scope)))
        except TimeoutError:
            raise Overloaded("too many long requests are arriving (process-memory-max)") from None
        finally:
            self._arriving.pop(scope, None)
            # A cancelled task keeps this frame, and the scope refers to the task. The cycle would keep the call's data.
            del scope

    async def _read(self, context: grpc.aio.ServicerContext[bytes, bytes], scope: ref[Timeout]) -> object:
        """Read a message. Once it is here it must not be refused, although a busy node resumes its call much later."""
        message = await context.read()
        if (waiting := scope()) is not None:
            self._arriving.pop(waiting, None)
        return message

    def _measure_later(self) -> None:
        if self._arriving and not self._is_measuring:
            self._is_measuring = True
            get_running_loop().call_later(MEASURE_SECONDS, self._measure)

    def _measure(self) -> None:
        self._is_measuring = False
        budget = self._budget
        budget.measure()
        # The oldest may go on.
        for scope, before_bytes in [*self._arriving.items()][1:]:
            if not before_bytes:
                self._arriving[scope] = budget.resident_bytes
            elif budget.is_short and budget.resident_bytes - before_bytes > budget.queued_bytes_max:
                budget.note_limited()
                del self._arriving[scope]
                scope.reschedule(0)
        self._measure_later()

    def _begin_turn(self, reader: Reader, size_bytes: int) -> None:
        self._woken[reader] = size_bytes
        self._backpressure.add(size_bytes, self._count_queued)

    @contextmanager
    def reading(self) -> Iterator[Callable[[int, int], Awaitable[None]]]:
        """Yield ``may_read`` for a task, as a function that waits."""
        reader = _Task()

        async def wait_for_room(announced_bytes: int, received_bytes: int) -> None:
            if not self.may_read(reader, announced_bytes, received_bytes):
                reader.expect = lambda: self._begin_turn(reader, received_bytes)
                reader.clear()
                await reader.wait()
                del self._woken[reader]

        try:
            yield wait_for_room
        finally:
            self._woken.pop(reader, None)
            self._backpressure.forget(reader)


class _Task(Event):
    """A task that waits for its turn to read."""

    expect: Callable[[], None]

    def read_on(self) -> None:
        self.expect()
        self.set()
