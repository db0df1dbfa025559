"""The Pipeline call: a bidirectional stream of command batches, for high throughput.

A reader task validates and submits batches while a writer sends their responses in the same order, so many batches can
wait for the same commit. On the compiled server, a short batch of an idle stream wakes neither: it is submitted as it
arrives, and a short response is sent as soon as the replies are there.

Guarantees: each batch gets one response, in order, with one value per command. A stream error is reported after the
responses to all earlier batches. At most ``BATCHES_MAX`` batches, of ``BATCH_BYTES`` in total (plus the last one), are
in the stream's window. A client may send many more before it reads, so an answered batch leaves the window early if
node/reply_memory has room for its replies. No batch is run while ``output_buffer_bytes_max`` of replies are unsent.
A stream reads ahead only while its decoded commands take less than half of the room that is left for them
(grpc/decoded_memory). A stream that is closed from outside stops immediately, and its client gets the status after the
response that is being sent.
From its first ``ordered`` batch on, a stream stops at a temporary failure (protocol/ordering, grpc/pipeline_order).
Leaves to the caller: admitting the call and sending its status.
"""

from __future__ import annotations

from asyncio import AbstractEventLoop, Event, Future, Queue, Task, timeout, wait
from collections import deque
from collections.abc import Coroutine
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import repeat
from typing import Any, Final, cast

import grpc

from kvservice.errors import RedanError
from kvservice.grpc.backend import Backend
from kvservice.grpc.calls import CallContext, Decoder, Gate, send_headers
from kvservice.grpc.commands import check_database, known, refusals
from kvservice.grpc.convert import HEADER_BYTES
from kvservice.grpc.encoding import BATCH, LONG_BYTES, encode_short_values, encode_values
from kvservice.grpc.field_counts import strings_in
from kvservice.grpc.front_context import FrontContext
from kvservice.grpc.pipeline_order import PipelineOrder, Refused, with_checks
from kvservice.grpc.request_ids import age_ms_of
from kvservice.grpc.session import IS_STALE, ApiSession, SessionEnded, Submitted
from kvservice.grpc.status import InvalidField
from kvservice.grpc.unsent import POLL_SECONDS, SHORT_BYTES_MAX
from kvservice.protocol.reply import Reply
from kvservice.protocol.reply_size import size_of
from kvservice.protocol.table import Args
from redan.kv.v1 import kv_pb2

BATCHES_MAX: Final = 64
"""The same limit as for the pending submissions of a RESP connection."""
BATCH_BYTES: Final = 16 * 1024 * 1024
COMMANDS_MAX: Final = 10_000
"""A larger batch would hold the event loop for more than 20 ms."""
AT_ONCE_BYTES_MAX: Final = 64 * 1024
"""For a longer batch, waking the tasks costs next to nothing."""
REFUSAL_BYTES: Final = 512
"""The error of a refused command, which is kept until its response is written."""
UNREAD_BATCH_BYTES: Final = 1024
"""What an answered batch takes beside its replies."""
MESSAGE_BYTES_MAX: Final = 1023 * 1024 * 1024
"""Of the response to a batch that has written. The client packages take 1 GiB."""
CHECK_SECONDS: Final = 0.5
"""How long the response to resent reads waits for the next batch. A client may send none until it has the response."""

_DECODER: Final = Decoder(kv_pb2.DESCRIPTOR.message_types_by_name["PipelineRequest"])
_COMMANDS: Final = kv_pb2.PipelineRequest.COMMANDS_FIELD_NUMBER
_ARGS: Final = kv_pb2.Command.ARGS_FIELD_NUMBER
_REQUEST_ID: Final = kv_pb2.Command.REQUEST_ID_FIELD_NUMBER


@dataclass(slots=True)
class Batch:
    """A batch that was submitted and waits for its replies."""

    batch_id: int
    size_bytes: int
    decoded_bytes: int
    submitted: Submitted
    refused: Refused
    resent: list[Args] | None
    """What was submitted, if it is a resent batch of an ordered stream."""
    response: list[Reply] | None = None


class Pipeline:
    """One Pipeline stream."""

    def __init__(self, backend: Backend, gate: Gate, context: CallContext, loop: AbstractEventLoop) -> None:
        self._backend = backend
        self._gate = gate
        self._context = context
        self._loop = loop
        self._batches: Queue[Batch | RedanError | None] = Queue()
        """Submitted batches in order. An error or None ends the stream."""
        self._window: deque[Batch] = deque()
        """The latest batches whose responses have not been written. They count as requests."""
        self._bytes = 0
        """The size of those, and of the batch that is being submitted."""
        self._decoded = gate.requests.decoded
        self._decoded_bytes = 0
        """What the commands that are not answered yet take beyond that."""
        self._room = Event()
        self._read_mode = kv_pb2.READ_MODE_UNSPECIFIED
        """The session's current read mode."""
        self._last: Future[list[Reply]] | None = None
        """The replies to the last batch that had commands to run."""
        self._is_last_resent = False
        self._order = PipelineOrder(backend.table)
        self._unanswered: deque[Batch] = deque()
        """The batches that have no ``response`` yet."""
        self._has_read = Event()
        self._may_check = True
        """Whether a further batch can be expected in time to check the reads before it."""
        self._outstanding = 0
        """How many submitted batches have not had their responses written."""
        self._direct: Batch | None = None
        """The only such batch, as long as the writer does not know of it."""

    async def serve(self) -> None:
        """Run the stream to its end. Raise the client's error, if any, or SessionEnded."""
        await send_headers(self._context)
        sessions = self._backend.this_node.sessions
        session = self._backend.session(self._context)
        session.sends_pipelines = True
        # CLIENT LIST shows a pipeline like a connection.
        sessions[session.id] = session
        reader: Task[None] = self._loop.create_task(self._read(session))
        context = self._context if isinstance(self._context, FrontContext) else None
        if context is not None:
            session.count_taken_bytes = context.count_taken_bytes
            session.on_complete = partial(self._respond_at_once, context, session)
            context.take_at_once = partial(self._take_at_once, context, session, reader)
        try:
            await self._write(session)
        finally:
            if context is not None:
                session.on_complete = context.take_at_once = None
            sessions.pop(session.id, None)
            reader.cancel()
            self._gate.requests.give_back(self._bytes)
            self._give_back_decoded(self._decoded_bytes)

    def _take_at_once(self, context: FrontContext, session: ApiSession, reader: Task[None], raw: bytes) -> bool:
        """Submit a short batch of an idle stream, and return whether it is one. Hot path."""
        if self._outstanding or len(raw) > AT_ONCE_BYTES_MAX or session.is_closed or self._gate.requests.is_full:
            return False
        try:
            decoded_bytes = _DECODER.memory_of(raw, self._decoded.fields_max)
            if self._decoded.must_wait(decoded_bytes):
                return False
            self._direct = batch = _without_waiting(self._submit(session, raw, decoded_bytes))
        except Exception as exception:
            context.take_at_once = None
            reader.cancel()
            self._batches.put_nowait(self._gate.as_error("Pipeline", exception))
            return True
        if batch.submitted.replies.done():
            self._respond_at_once(context, session)
        elif session.holds:
            # The deadline may end the hold without replies.
            self._leave_to_writer()
        return True

    def _respond_at_once(self, context: FrontContext, session: ApiSession) -> None:
        """Send the response to the batch that was taken at once, if it is short and the client reads. Hot path."""
        batch = self._direct
        if batch is None or session.is_closed:
            return
        # The writer meets the same error, and reports it.
        with suppress(Exception):
            if batch.resent is None and session.kept_bytes <= LONG_BYTES and context.unsent_bytes <= LONG_BYTES:
                self._answer_next()
                assert batch.response is not None
                size_bytes, limit_bytes = size_of(batch.response), self._gate.message_bytes_max - HEADER_BYTES
                may_encode = size_bytes <= SHORT_BYTES_MAX or (
                    size_bytes <= LONG_BYTES and self._gate.unsent.claim(size_bytes)
                )
                if may_encode and (values := encode_short_values(batch.response, limit_bytes)) is not None:
                    context.write_at_once(self._head_of(batch) + values)
                    self._direct = None
                    self._give_back_decoded(batch.decoded_bytes)
                    self._end(session, batch)
        self._leave_to_writer()

    def _leave_to_writer(self) -> None:
        if (batch := self._direct) is not None:
            self._direct = None
            self._batches.put_nowait(self._watched(batch))

    def _watched(self, batch: Batch) -> Batch:
        """Return a batch for the writer. Its commands are freed when it has its replies, whenever those are sent."""
        batch.submitted.replies.add_done_callback(partial(self._give_back_decoded, batch.decoded_bytes))
        return batch

    async def _read(self, session: ApiSession) -> None:
        receive, put = self._gate.requests.receive, self._batches.put
        try:
            while True:
                raw: object = await receive(self._context)
                self._leave_to_writer()
                if not isinstance(raw, bytes):  # grpc.aio.EOF
                    self._may_check = False
                    self._has_read.set()
                    await put(None)
                    return
                decoded_bytes = _DECODER.memory_of(raw, self._decoded.fields_max)
                await put(self._watched(await self._submit(session, raw, decoded_bytes)))
                # An idle stream must not keep its last batch.
                size_bytes, raw = len(raw), None
                # Backpressure: wait until the writer has sent earlier responses. A batch that was read and is not
                # submitted would count nowhere, so the next one is taken to be as long as this one.
                while self._outstanding and not self._has_room(session, size_bytes, decoded_bytes):
                    if self._may_leave_window():
                        self._keep_replies(session, self._leave_window())
                    else:
                        await self._wait_for_change()
                await self._gate.requests.wait_for_room(size_bytes)
        except grpc.aio.InternalError:
            await put(SessionEnded())  # the client has gone
        except Exception as exception:
            # Queue the error, so that the earlier batches are answered first.
            await put(self._gate.as_error("Pipeline", exception))

    def _has_room(self, session: ApiSession, size_bytes: int, decoded_bytes: int) -> bool:
        """Return whether a batch of this size may be read before the earlier ones are done."""
        return (
            len(self._window) < BATCHES_MAX
            and (not self._window or self._bytes + size_bytes <= BATCH_BYTES)
            and session.kept_bytes < self._backend.config.output_buffer_bytes_max
            and (not self._decoded_bytes or self._decoded_bytes + decoded_bytes <= self._decoded.free_bytes // 2)
        )

    async def _wait_for_change(self) -> None:
        """Wait until a batch is answered or written. Nothing reports that other clients have freed their buffers."""
        self._room.clear()
        with suppress(TimeoutError):
            async with timeout(POLL_SECONDS if self._backend.this_node.replies.is_nearly_full else None):
                await self._room.wait()

    def _may_leave_window(self) -> bool:
        """Return whether the oldest batch of the window has its replies, and the node has room to keep them."""
        if not self._window or self._backend.this_node.replies.is_nearly_full:
            return False
        replies = self._window[0].submitted.replies
        return replies.done() and not replies.cancelled() and replies.exception() is None

    def _leave_window(self) -> Batch:
        batch = self._window.popleft()
        self._bytes -= batch.size_bytes
        self._gate.requests.give_back(batch.size_bytes)
        return batch

    def _keep_replies(self, session: ApiSession, batch: Batch) -> None:
        """Count an answered batch as the client's memory. Its session has counted long replies already."""
        replies = batch.submitted.replies
        size_bytes = UNREAD_BATCH_BYTES + min(size_of(replies.result()), SHORT_BYTES_MAX)
        if batch.resent or batch.refused or batch.submitted.commands:
            size_bytes += batch.size_bytes + batch.decoded_bytes
        session.keep_bytes(replies, size_bytes)

    def _take(self, size_bytes: int) -> None:
        self._gate.requests.take(size_bytes)
        self._bytes += size_bytes

    def _give_back_decoded(self, size_bytes: int, _replies: object = None) -> None:
        # A stream that has ended has given back everything, before its batches are cancelled.
        size_bytes = min(size_bytes, self._decoded_bytes)
        self._decoded_bytes -= size_bytes
        self._decoded.give_back(size_bytes)
        self._room.set()

    async def _submit(self, session: ApiSession, raw: bytes, decoded_bytes: int) -> Batch:
        """Decode a batch once there is room for it, check it and submit it."""
        size_bytes = len(raw)
        self._take(size_bytes)
        # The reader has not waited for room after a batch that was taken at once.
        while self._outstanding and session.kept_bytes >= self._backend.config.output_buffer_bytes_max:
            self._room.clear()
            await self._room.wait()
        await self._decoded.take(decoded_bytes)
        self._decoded_bytes += decoded_bytes
        request, commands, request_ids = _read_batch(raw)
        config = self._backend.config
        database = check_database(request.database, self._backend.machine)
        refused = refusals(commands, size_bytes, config, self._backend.table)
        age_ms = age_ms_of(request)
        wrong = {position for position, _error in refused} if refused else ()
        if any(request_ids):
            for at, request_id in enumerate(request_ids):
                if at not in wrong:
                    field = f"commands[{at}].request_id"
                    commands[at] = session.once(commands[at], request_id, field, age_ms=age_ms)
        if refused:
            self._take(len(refused) * REFUSAL_BYTES)
            size_bytes += len(refused) * REFUSAL_BYTES
            # The other commands still run. The writer puts the errors back at their positions.
            commands = [args for position, args in enumerate(commands) if position not in wrong]
        if request.read_mode or self._read_mode:
            await self._read_as(session, request.read_mode, commands)
        # The leader takes pending calls as all ordered, or all not. And that a request id has expired shows only when
        # its entry is applied, which is too late for a batch behind it.
        if self._last is not None and (request.ordered > session.is_ordered or self._is_last_resent):
            await wait([self._last])
        session.is_ordered |= request.ordered
        resent = None
        if session.is_ordered and age_ms:
            commands = resent = with_checks(self._backend.table, commands)
        if commands:
            # Earlier batches may still be queued, and must run in their own database.
            if database != session.db and self._last is not None:
                await wait([self._last])
            session.select(database)
            submitted = session.submit(commands)
            self._last = submitted.replies
            self._is_last_resent = resent is not None
        else:
            submitted = Submitted([], self._backend.machine.index, self._loop.create_future())
            submitted.replies.set_result([])
        self._outstanding += 1
        batch = Batch(request.batch_id, size_bytes, decoded_bytes, submitted, refused, resent)
        self._unanswered.append(batch)
        self._window.append(batch)
        self._has_read.set()
        return batch

    async def _read_as(self, session: ApiSession, read_mode: kv_pb2.ReadMode, commands: list[Args]) -> None:
        """Switch to a batch's read mode, after all earlier batches are answered. Raise InvalidField."""
        known(IS_STALE, read_mode, "read_mode")
        if read_mode == kv_pb2.READ_MODE_STALE and any(map(self._backend.table.may_write, commands)):
            # A batch with writes needs the leader anyway.
            read_mode = kv_pb2.READ_MODE_UNSPECIFIED
        if read_mode != self._read_mode:
            if self._last is not None:
                await wait([self._last])
            self._read_mode = read_mode
            session.read_as(read_mode)

    async def _write(self, session: ApiSession) -> None:
        # One function call per batch, so that an idle stream keeps no reference to its last batch.
        while await self._write_next(session):
            pass

    async def _write_next(self, session: ApiSession) -> bool:
        """Send the response to the next batch; return False at the end of the stream."""
        batch = await self._batches.get()
        if batch is None:
            return False
        if isinstance(batch, RedanError):
            raise batch
        await batch.submitted.replies
        if batch.response is None:
            self._answer_next()
        replies = batch.response
        assert replies is not None
        if self._order.is_unchecked(replies):
            await self._await_check(replies)
        self._order.note_sent(replies)
        has_written, unsent = batch.submitted.has_written, self._gate.unsent
        limit_bytes = MESSAGE_BYTES_MAX if has_written else self._gate.message_bytes_max - HEADER_BYTES
        size_bytes = min(size_of(replies), limit_bytes)
        await unsent.wait_to_encode(self._context, size_bytes, has_written=has_written, is_stream=True)
        parts = await encode_values(replies, limit_bytes, self._head_of(batch))
        # The server counts the message from now on, and the client may never read it.
        replies.clear()
        session.release(batch.submitted.replies)
        await unsent.write_parts(self._context, parts)
        self._end(session, batch)
        return True

    def _head_of(self, batch: Batch) -> bytes:
        return BATCH.encode({"batch_id": batch.batch_id}, self._backend.encoded_header(batch.submitted.index))

    def _end(self, session: ApiSession, batch: Batch) -> None:
        """Release what a batch holds, once its response is written."""
        self._outstanding -= 1
        session.release(batch.submitted.replies)
        if self._last is batch.submitted.replies:
            self._last = None
        if self._window and self._window[0] is batch:
            self._leave_window()
        self._room.set()

    def _answer_next(self) -> None:
        """Make the response to the oldest unanswered batch, whose replies have come."""
        batch = self._unanswered.popleft()
        submitted = batch.submitted
        replies = submitted.replies.result()
        commands = batch.resent or submitted.commands
        batch.response = self._order.response_to(commands, replies, batch.refused, batch.resent is not None)
        if batch.response is not replies:
            replies.clear()
        batch.resent, submitted.commands = None, []

    async def _await_check(self, response: list[Reply]) -> None:
        """Answer further batches until one shows whether the last reads of a response have seen a later write."""
        with suppress(TimeoutError):
            async with timeout(CHECK_SECONDS):
                while self._order.is_unchecked(response) and (self._unanswered or self._may_check):
                    if not self._unanswered:
                        self._has_read.clear()
                        await self._has_read.wait()
                        continue
                    replies = self._unanswered[0].submitted.replies
                    await wait([replies])
                    if replies.cancelled() or replies.exception() is not None:
                        break
                    self._answer_next()
                return
        self._may_check = False


def _without_waiting(submitting: Coroutine[Any, Any, Batch]) -> Batch:
    """Return the result of a coroutine that is known to have nothing to wait for."""
    try:
        submitting.send(None)
    except StopIteration as end:
        return cast("Batch", end.value)
    submitting.close()
    raise AssertionError("a batch of an idle stream has had to wait")


def _read_batch(raw: bytes) -> tuple[kv_pb2.PipelineRequest, list[Args], list[str]]:
    """Decode a batch into the request, its commands and their request ids (may be empty). Raise NotAMessage."""
    request: kv_pb2.PipelineRequest = _DECODER.decode(raw)
    _check_count(len(request.commands))
    # The generated classes would make two more objects for each command, which takes five times as long.
    messages = strings_in(raw, _COMMANDS)
    commands: list[Args] = [strings_in(message, _ARGS) for message in messages]
    has_ids = any(map(strings_in, messages, repeat(_REQUEST_ID)))
    return request, commands, [message.request_id for message in request.commands] if has_ids else []


def _check_count(count: int) -> None:
    """Raise InvalidField if a batch has too many commands."""
    if count > COMMANDS_MAX:
        raise InvalidField("commands", f"must have at most {COMMANDS_MAX} commands, got {count}")
