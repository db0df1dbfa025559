"""The wrapper around every gRPC method: admission, decoding, metrics, and mapping errors to a status.

Order: admission (cluster id, deadline, number of running calls, password or protected mode, request memory) → counting
the fields → decoding → the method → encoding → metrics.
Methods are registered with raw bytes in both directions, so that a malformed request gets a proper error instead of a
stack trace in the log, and so that Pipeline can write its own wire format.

Both grpc.aio and the compiled front (grpc/front_server) run these handlers. Servicers therefore use only ``peer``,
``time_remaining``, ``invocation_metadata``, ``auth_context`` and ``abort_with_status`` of the context, and in streams
``read``, ``write`` and ``send_initial_metadata``. A call's task is cancelled when its client disconnects or its
deadline passes.

Guarantees: a call ends with a response or with a status that has details, and releases everything it reserved.
Leaves to the caller: health, reflection, and calls whose headers have no valid credentials (grpc/unauthenticated).
"""

from __future__ import annotations

from asyncio import CancelledError, InvalidStateError, create_task, shield, sleep
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import AbstractContextManager, aclosing, contextmanager, suppress
from time import perf_counter_ns
from typing import Any, Protocol

import grpc
from google.protobuf.descriptor import Descriptor, MethodDescriptor
from google.protobuf.message import DecodeError
from google.protobuf.message_factory import GetMessageClass
from grpc_status import rpc_status  # type: ignore[import-untyped]

from kvservice.dispatch.limits.backpressure import SHORT_REQUEST_BYTES
from kvservice.errors import DeadlinePassed, Overloaded, RedanError, RequestError, WrongPassword, forget_frames
from kvservice.grpc.callers import address_of, authorization_of, await_new_password, certificate_user_of, user_of
from kvservice.grpc.cluster_ids import check_cluster, cluster_named_by
from kvservice.grpc.decoded_memory import FIELD_BYTES
from kvservice.grpc.field_counts import count_fields, layout_of
from kvservice.grpc.front_context import FrontContext
from kvservice.grpc.request_memory import RequestMemory
from kvservice.grpc.session import ApiSession
from kvservice.grpc.status import InvalidField, status_of
from kvservice.grpc.transport_errors import UnknownMethod
from kvservice.grpc.unsent import SHORT_BYTES_MAX, UnsentAnswers
from kvservice.node.acl.users import Permissions
from kvservice.observability.latency_buckets import bucket_of, new_histogram
from kvservice.protocol.reply import Pending
from kvservice.settings.config import Config
from kvservice.state_machine.defects import InternalError
from replication.wiring import unconnected

type CallContext = grpc.aio.ServicerContext[bytes, bytes]
type UnaryCall = Callable[[Any, CallContext], Awaitable["Response"]]
type StreamingCall = Callable[[Any, CallContext], "AsyncGenerator[Response]"]
type BytesCall = Callable[[CallContext], Awaitable[None]]


class Response(Protocol):
    """A protobuf message, or a response that is already encoded."""

    def SerializeToString(self) -> bytes:  # noqa: N802 - protobuf's name
        """Return the response in wire format."""


class NotAMessage(RequestError):  # noqa: N818 - named like the other errors
    """The request cannot be decoded as a message of its type."""

    reason = "MALFORMED_MESSAGE"


class MethodStats:
    """The metrics of one gRPC method."""

    __slots__ = ("buckets", "by_code", "nanoseconds", "running")

    def __init__(self) -> None:
        self.running = 0
        """Calls that have begun and not ended."""
        self.by_code: dict[str, int] = {}
        """Calls that have ended, by the name of their status code."""
        self.buckets = new_histogram()
        """Histogram of unary call durations (observability/latency_buckets). Streams are not timed."""
        self.nanoseconds = 0
        """Sum of these durations."""

    def lasted(self, nanoseconds: int, calls: int = 1) -> None:
        """Count the duration of a unary call, or of several that began and ended together."""
        self.nanoseconds += nanoseconds * calls
        self.buckets[bucket_of(nanoseconds // 1000)] += calls

    def ended(self, code: str, started_ns: int, calls: int = 1) -> None:
        """Count the end of unary calls that began together."""
        self.running -= calls
        self.by_code[code] = self.by_code.get(code, 0) + calls
        self.lasted(perf_counter_ns() - started_ns, calls)


class Gate:
    """Admission control and metrics for all calls of a server."""

    def __init__(
        self,
        config: Config,
        permissions: Permissions,
        catch_up: Callable[[], Pending],
        unsent: UnsentAnswers,
        on_defect: Callable[[str, BaseException], None],
    ) -> None:
        self.unsent = unsent
        self._config = config
        self._permissions = permissions
        self._catch_up = catch_up
        self._on_defect = on_defect
        """Called with the method name and the exception when a method fails unexpectedly."""
        self.open_call: Callable[[CallContext, bytes], AbstractContextManager[ApiSession]]
        """Gives an admitted call of a user its session (grpc/backend). The server sets it when it starts."""
        self.cluster_id: Callable[[], str] = unconnected(str)
        """Returns the id of the node's cluster; empty while it is in none. The server sets it."""
        self.methods: dict[str, MethodStats] = {}
        """Metrics by full method name, such as `redan.kv.v1.KVService/Get`."""
        self.running = 0
        """Calls that have begun and not ended."""
        self.requests: RequestMemory
        """The server sets it."""

    def stats_of(self, method: MethodDescriptor) -> MethodStats:
        """Return the metrics of a method."""
        return self.methods.setdefault(f"{method.containing_service.full_name}/{method.name}", MethodStats())

    def check_cluster(self, context: CallContext) -> None:
        """Raise WrongCluster if a call names another cluster."""
        check_cluster(cluster_named_by(context), self.cluster_id())

    async def admit(self, context: CallContext) -> bytes:
        """Admit a call that is already counted as running, and return the name of its user.

        Raise WrongCluster, DeadlinePassed, Overloaded, NoAuthentication, WrongPassword or ProtectedMode.
        """
        self.check_cluster(context)
        if context.time_remaining() == 0:
            raise DeadlinePassed
        if self.running > self._config.maxclients:
            raise Overloaded(f"{self.running} calls are running, the limit is {self._config.maxclients} (maxclients)")
        authorization, address = authorization_of(context), address_of(context)
        if authorization is not None:
            await await_new_password(self._permissions, self._catch_up, authorization, address)
        return user_of(
            self._permissions, self._config, authorization, address, certificate_user_of(self._config, context)
        )

    @property
    def message_bytes_max(self) -> int:
        """The maximum size of a response message."""
        return self._config.grpc_max_message_bytes

    def as_error(self, method: str, exception: Exception) -> RedanError:
        """Convert an exception from a method into the error for the client, and report it if it is unexpected.

        Re-raises the exception if it means that the client has disconnected.
        """
        if isinstance(exception, grpc.aio.InternalError):
            raise exception
        if isinstance(exception, RedanError):
            forget_frames(exception)
            return exception
        self._on_defect(method, exception)
        return InternalError(f"internal error in {method}: {type(exception).__name__}")


class Outcome:
    """The status code of a call, for the metrics."""

    __slots__ = ("code",)

    def __init__(self) -> None:
        self.code = "OK"


@contextmanager
def counted(gate: Gate, stats: MethodStats) -> Any:
    """Count one call in the metrics, however it ends."""
    outcome = Outcome()
    stats.running += 1
    gate.running += 1
    try:
        yield outcome
    except (CancelledError, grpc.aio.InternalError) as gone:
        # The client went away or its deadline passed; the two look the same here, and a write to a client that has
        # just gone is an InternalError.
        outcome.code = "CANCELLED"
        forget_frames(gone)
        raise CancelledError from gone
    finally:
        stats.running -= 1
        gate.running -= 1
        stats.by_code[outcome.code] = stats.by_code.get(outcome.code, 0) + 1


async def delay_refusal(context: CallContext, error: RedanError) -> None:
    """Wait before refusing a client that has sent several wrong passwords."""
    if isinstance(error, WrongPassword) and error.delay_seconds:
        # Shorten the wrong-password delay so that the client gets the real error before its deadline.
        seconds_left: float | None = context.time_remaining()
        await sleep(error.delay_seconds if seconds_left is None else min(error.delay_seconds, seconds_left / 2))


async def send_headers(context: CallContext) -> None:
    """Send the response headers. A call that the node may cancel must do so before its first ``write``.

    grpc.aio records that it has sent the headers only once that operation is complete. If it is cancelled, the status
    includes them again and is refused, so that the call never ends.
    """
    if isinstance(context, FrontContext):
        await context.send_initial_metadata(())
        return
    sending = create_task(context.send_initial_metadata(()))
    try:
        await shield(sending)
    except CancelledError:
        # Headers are not subject to flow control. An error means that the call is over already.
        with suppress(grpc.aio.BaseError, InvalidStateError):
            await sending
        raise


async def end_with(context: CallContext, error: RedanError) -> None:
    """End a call with an error; does not return."""
    await delay_refusal(context, error)
    try:
        await context.abort_with_status(rpc_status.to_status(status_of(error)))
    except grpc.aio.InternalError:
        # The client has just disconnected, so end the call as cancelled.
        raise CancelledError from None


class AnyMethod(grpc.GenericRpcHandler):
    """The catch-all handler, which refuses calls to unknown methods."""

    def service(self, _details: grpc.HandlerCallDetails) -> Any:
        """Return the refusing handler for any method name."""
        return grpc.stream_stream_rpc_method_handler(_refuse_method)


async def _refuse_method(_requests: AsyncIterator[bytes], context: CallContext) -> None:
    await end_with(context, UnknownMethod())


class Decoder:
    """Measures and decodes the requests of one type."""

    def __init__(self, kind: Descriptor) -> None:
        self._kind = kind
        self._layout = layout_of(kind)
        self._parse = GetMessageClass(kind).FromString

    def memory_of(self, raw: bytes, fields_max: int) -> int:
        """Return how much a request will grow when it is decoded. Raise NotAMessage, InvalidField."""
        try:
            count, number = count_fields(raw, self._layout, fields_max)
        except ValueError:
            raise self._malformed() from None
        if count > fields_max:
            field = self._kind.fields_by_number.get(number)
            raise InvalidField(
                "request" if field is None else field.name,
                f"has too many elements; a request may have {fields_max} in all, nested ones included "
                "(query-buffer-bytes-max, process-memory-max)",
            )
        return count * FIELD_BYTES

    def decode(self, raw: bytes) -> Any:
        """Return the message. Raise NotAMessage."""
        try:
            return self._parse(raw)
        except DecodeError:
            raise self._malformed() from None

    def _malformed(self) -> NotAMessage:
        return NotAMessage(f"the request is not a {self._kind.full_name}")


async def _take_decoded(gate: Gate, decoder: Decoder, raw: bytes) -> int:
    """Reserve the memory for decoding a request, and return its size. Raise NotAMessage, InvalidField, Overloaded."""
    decoded = gate.requests.decoded
    size_bytes = decoder.memory_of(raw, decoded.fields_max)
    await decoded.take(size_bytes)
    return size_bytes


def encoded(gate: Gate, context: CallContext, response: Response) -> bytes:
    """Encode the response of a unary call."""
    message = response.SerializeToString()
    if (sent := gate.unsent.count(context, len(message))) is not None:
        context.add_done_callback(lambda _context: sent())  # type: ignore[arg-type]  # the stubs want a class
    return message


def unary(gate: Gate, method: MethodDescriptor, call: UnaryCall) -> Any:
    """Return the handler of a call with one request and one response."""
    decoder, stats = Decoder(method.input_type), gate.stats_of(method)

    async def handle(raw: bytes, context: CallContext) -> bytes:
        started_ns = perf_counter_ns()
        taken = decoded_bytes = 0
        with counted(gate, stats) as outcome:
            try:
                user = await gate.admit(context)
                gate.requests.take(len(raw))
                taken = len(raw)
                with gate.open_call(context, user):
                    if taken > SHORT_REQUEST_BYTES:
                        decoded_bytes = await _take_decoded(gate, decoder, raw)
                    running = call(decoder.decode(raw), context)
                    raw = b""  # the decoded message is a copy
                    response = await running
                return encoded(gate, context, response)
            except Exception as exception:
                error = gate.as_error(method.name, exception)
                outcome.code = error.grpc_status
            finally:
                gate.requests.give_back(taken)
                if decoded_bytes:
                    gate.requests.decoded.give_back(decoded_bytes)
                stats.lasted(perf_counter_ns() - started_ns)
        # grpc.aio keeps the frames of an aborted call until the next garbage collection.
        del raw
        await end_with(context, error)
        raise AssertionError("abort_with_status returned")

    return grpc.unary_unary_rpc_method_handler(handle)


def server_streaming(gate: Gate, method: MethodDescriptor, call: StreamingCall) -> Any:
    """Return the handler of a call with one request and a stream of responses. It must change no data."""
    decoder, stats = Decoder(method.input_type), gate.stats_of(method)

    async def handle(raw: bytes, context: CallContext) -> None:
        taken = decoded_bytes = 0
        with counted(gate, stats) as outcome:
            try:
                user = await gate.admit(context)
                # A short request is not counted, or an idle Watch would keep out a request that needs the whole limit.
                if len(raw) > SHORT_BYTES_MAX:
                    gate.requests.take(len(raw))
                    taken = len(raw)
                with gate.open_call(context, user) as session:
                    session.only_reads = True
                    if len(raw) > SHORT_REQUEST_BYTES:
                        decoded_bytes = await _take_decoded(gate, decoder, raw)
                    async with aclosing(call(decoder.decode(raw), context)) as responses:
                        is_first = True
                        async for response in responses:
                            if is_first:
                                is_first = False
                                await send_headers(context)
                            await gate.unsent.write_read(context, response.SerializeToString())
                return
            except Exception as exception:
                error = gate.as_error(method.name, exception)
                outcome.code = error.grpc_status
            finally:
                gate.requests.give_back(taken)
                gate.requests.decoded.give_back(decoded_bytes)
        await end_with(context, error)

    return grpc.unary_stream_rpc_method_handler(handle)


def bidirectional(gate: Gate, method: MethodDescriptor, call: BytesCall) -> Any:
    """Return the handler of a bidirectional stream whose method reads and writes raw bytes."""
    stats = gate.stats_of(method)

    async def handle(_requests: AsyncIterator[bytes], context: CallContext) -> None:
        with counted(gate, stats) as outcome:
            try:
                with gate.open_call(context, await gate.admit(context)):
                    await call(context)
                return
            except Exception as exception:
                error = gate.as_error(method.name, exception)
                outcome.code = error.grpc_status
        await end_with(context, error)

    return grpc.stream_stream_rpc_method_handler(handle)
