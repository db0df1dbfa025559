# cython: annotation_typing=False, nonecheck=True
"""Runs the calls of the compiled server in batches (grpc/call_batches), from their declarations (grpc/steps).

Order: check that the call is short, that its connection's credentials are cached, and the limits on calls and request
bytes → decode → run the declaration up to its command → batch → resume it with the reply → encode → update the metrics.
A call that fails one of the checks goes to its servicer, which runs it or produces the error. So does one whose first
step needs a session. For such a step later on, and to encode a long response, a call moves to a task.

Guarantees: a call has the same effect, response and metrics as through its servicer (grpc/calls, grpc/backend).
Leaves to the caller: flushing, after ``take``, the responses that were produced immediately.
"""

from __future__ import annotations

from asyncio import AbstractEventLoop
from collections.abc import Iterable
from functools import partial
from math import inf
from time import perf_counter_ns
from typing import Final

import cython
import grpc
from google.protobuf.message_factory import GetMessageClass

from kvservice.dispatch.connections import Connections
from kvservice.dispatch.limits.backpressure import SHORT_REQUEST_BYTES
from kvservice.dispatch.status import Timers, UniqueIds
from kvservice.errors import RedanError
from kvservice.grpc.backend import Answered, Backend, Declared
from kvservice.grpc.call_batches import CallBatches, Client
from kvservice.grpc.callers import address_in, user_of
from kvservice.grpc.calls import Decoder, Gate
from kvservice.grpc.cluster_ids import check_cluster
from kvservice.grpc.encoding import LONG_BYTES
from kvservice.grpc.front_context import DEADLINE_EXCEEDED, Call, ending_of, text_of
from kvservice.grpc.front_server import FrontServer, Method
from kvservice.grpc.generators import resume
from kvservice.grpc.session import Step, start_timeout
from kvservice.grpc.steps import Caller, Fields
from kvservice.grpc.unsent import ITERATION_BYTES, SHORT_BYTES_MAX
from kvservice.protocol.reply import Reply
from kvservice.protocol.reply_size import size_of

REQUEST_BYTES_MAX: Final = 16 * 1024
"""Longer requests are handled one by one, so that a batch cannot block the event loop."""


class BatchedMethod:
    """A declared method, and its calls that have begun or succeeded, and are not in the metrics yet."""

    def __init__(self, gate: Gate, declared: Declared) -> None:
        self.declared = declared
        self.declare = declared.steps
        self.encode = declared.layout.encode
        self.decoder = Decoder(declared.method.input_type)
        self.stats = gate.stats_of(declared.method)
        self.parse = GetMessageClass(declared.method.input_type).FromString
        self.begun = self.succeeded = 0


class Credentials:
    """What was found out about the calls of a connection that have one `authorization` header."""

    def __init__(self, client: Client, rules: object, *, is_restricted: bool) -> None:
        self.client = client
        self.is_restricted = is_restricted
        self.rules = rules
        """The authentication rules for which this holds."""


class BatchedCall(Caller):
    """A call that runs without a task."""

    def begin(self, fast_path: FastPath, call: Call, method: BatchedMethod, started_ns: int) -> bool:
        """Run the declaration up to its first command. Return False if the servicer has to. Hot path."""
        raw = call.request
        size_bytes = len(raw)
        if size_bytes > REQUEST_BYTES_MAX:
            return False
        self._decoded_bytes = 0
        try:
            steps = method.declare(method.parse(raw), self)
            step = next(steps)
            if callable(step) or (size_bytes > SHORT_REQUEST_BYTES and not self._reserve(fast_path.gate, method, raw)):
                return False
        except Exception:
            # The servicer meets the same error, and reports it.
            return False
        self.args, self._steps = step, steps
        self._fast_path, self._call, self._method, self._started_ns = fast_path, call, method, started_ns
        self._size_bytes, self._is_counted = size_bytes, True
        fast_path.count_begun(method, 0 if size_bytes > SHORT_REQUEST_BYTES else size_bytes)
        call.on_closed = self.cancel
        return True

    def _reserve(self, gate: Gate, method: BatchedMethod, raw: bytes) -> bool:
        """Reserve the memory of a request that is not short; return False if it has to wait. Raise Overloaded."""
        decoded = gate.requests.decoded
        self._decoded_bytes = method.decoder.memory_of(raw, decoded.fields_max)
        if decoded.must_wait(self._decoded_bytes):
            return False
        gate.requests.take(len(raw))
        decoded.size_bytes += self._decoded_bytes
        return True

    def answer(self, reply: Reply, index: int) -> None:
        """Resume the declaration, and send its response. Hot path."""
        fast_path = self._fast_path
        self.index = index
        size_bytes = size_of(reply)
        if size_bytes > SHORT_BYTES_MAX and not (
            (size_bytes <= LONG_BYTES or (type(reply) is bytes and size_bytes <= ITERATION_BYTES))
            and size_bytes <= fast_path.message_bytes_max
            and fast_path.gate.unsent.claim_at_once(self._call.unsent_bytes, size_bytes)
        ):
            self._go_on_in_task(Answered(self.args, reply))
            return
        try:
            step = resume(self._steps, reply)
        except Exception as exception:
            self.fail(fast_path.gate.as_error(self._method.declared.method.name, exception))
            return
        if isinstance(step, dict):
            self._respond(step)
        elif callable(step):
            self._go_on_in_task(step)
        else:
            self.args = step
            fast_path.batches.add(self)
            fast_path.batches.flush_soon()

    def _respond(self, fields: Fields) -> None:
        fast_path = self._fast_path
        try:
            message = self._method.encode(fields, fast_path.header_at(self.index))
        except Exception as exception:
            self.fail(fast_path.gate.as_error(self._method.declared.method.name, exception))
            return
        if self._call.answer(message):
            self._release()
            fast_path.count_success(self._method, self._size_bytes, self._started_ns)
        else:
            self._end("CANCELLED")

    def fail(self, error: RedanError) -> None:
        """End the call with a status."""
        self._call.finish(*ending_of(error))
        self._end(error.grpc_status)

    def expire(self) -> None:
        """End the call at its deadline. The metrics cannot tell that from a cancellation, as with a servicer."""
        self._call.finish(*DEADLINE_EXCEEDED)
        self._end("CANCELLED")

    def cancel(self) -> None:
        """Forget a call whose client has gone."""
        Caller.cancel(self)
        self._end("CANCELLED")

    def _release(self) -> None:
        self._is_counted = False
        self._call.on_closed = None
        if self._decoded_bytes:
            self._fast_path.gate.requests.decoded.give_back(self._decoded_bytes)

    def _end(self, code: str, _task: object = None) -> None:
        if self._is_counted:
            self._release()
            self._fast_path.gate.running -= 1
            self._fast_path.gate.requests.give_back(self._size_bytes)
            self._method.stats.ended(code, self._started_ns)
            # The declaration refers to this object.
            self._steps.close()

    def _go_on_in_task(self, step: Step | Answered) -> None:
        fast_path, declared = self._fast_path, self._method.declared
        handle = partial(fast_path.backend.go_on, fast_path.gate, declared, self, self._steps, step, self._end)
        method = Method(self._call.method.path, grpc.unary_unary_rpc_method_handler(handle))
        task = fast_path.server.start_task(self._call, method, self.ends_s - self._timers.now())
        task.add_done_callback(partial(self._end, "CANCELLED"))


class FastPath:
    """Picks the calls of declared methods out of each poll."""

    def __init__(
        self,
        server: FrontServer,
        backend: Backend,
        gate: Gate,
        methods: Iterable[Declared],
        ids: UniqueIds,
        timers: Timers,
        connections: Connections,
        loop: AbstractEventLoop,
    ) -> None:
        self.server = server
        self.backend = backend
        self.gate = gate
        self.batches = CallBatches(backend.machine, backend.this_node, ids, timers, connections, loop, self._answered)
        self.message_bytes_max = gate.message_bytes_max
        self._timers = timers
        for declared in methods:
            found = server.find(f"/{declared.method.containing_service.full_name}/{declared.method.name}".encode())
            assert found is not None
            found.batched = BatchedMethod(gate, declared)
        self._is_taking = False
        """Whether ``take`` is running, after which the front flushes anyway."""
        self._rules = ("", False, 0)
        self._header = b""
        self._header_index = -1
        """The index for which ``_header`` was encoded while the current batch is answered."""
        self._begun: list[BatchedMethod] = []
        self._begun_bytes = self._succeeded_bytes = 0
        self._succeeded: list[BatchedMethod] = []
        self._succeeded_since_ns = 0
        """The methods with successes that are not in the metrics yet, and when all those calls began."""

    @cython.locals(method=BatchedMethod, credentials=Credentials, batched=BatchedCall)
    @cython.locals(room=cython.Py_ssize_t, now_s=cython.double, seconds=cython.double)
    def take(self, calls: list[Call]) -> list[Call]:
        """Start the calls that can run in batches, and return all others. Hot path."""
        gate, config, machine, timers = self.gate, self.backend.config, self.backend.machine, self._timers
        rules = (config.requirepass, config.protected_mode, self.backend.this_node.permissions.version)
        if rules != self._rules:
            self._rules = rules
        rules, room = self._rules, config.maxclients - gate.running
        self.message_bytes_max = config.grpc_max_message_bytes
        started_ns, now_s = perf_counter_ns(), timers.now()
        others: list[Call] = []
        self._is_taking = True
        try:
            for call in calls:
                method, credentials = call.method.batched, call.credentials
                if method is None or call.is_limited:
                    others.append(call)
                    continue
                if credentials is None or credentials.rules is not rules:
                    # The servicer records what is wrong with them. Later calls with the same ones are batched.
                    self._cache_credentials(call)
                    others.append(call)
                    continue
                seconds = call.timeout_s
                due_s = inf if seconds == inf else now_s + start_timeout(seconds)
                batched = BatchedCall(
                    machine, timers, credentials.client, credentials.is_restricted, due_s, now_s + seconds
                )
                if seconds and room > 0 and batched.begin(self, call, method, started_ns):
                    room -= 1
                    self.batches.add(batched)
                else:
                    others.append(call)
        finally:
            self._record_begun()
            self.batches.flush()
            self._is_taking = False
        return others

    def _cache_credentials(self, call: Call) -> None:
        """Remember the user of a call that is authenticated, and names no other cluster."""
        permissions, config = self.backend.this_node.permissions, self.backend.config
        authorization = None if call.authorization is None else text_of(call.authorization)
        address = address_in(call.peer)
        try:
            name = user_of(permissions, config, authorization, address, call.certificate_user, is_noted=False)
            # A node learns its cluster once, and keeps it.
            check_cluster(text_of(call.cluster_id or b""), self.backend.cluster_id)
        except RedanError:
            return
        if (user := permissions.find(name)) is not None:
            client = Client(name, address, call.is_tls)
            call.credentials = Credentials(client, self._rules, is_restricted=not user.is_unlimited)

    def header_at(self, index: int) -> bytes:
        """Return the encoded header for a response of the batch that is being answered. Hot path."""
        if index != self._header_index:
            self._header_index, self._header = index, self.backend.encoded_header(index)
        return self._header

    def count_begun(self, method: BatchedMethod, size_bytes: int) -> None:
        """Count a call of this poll, and the bytes of its request that are not reserved yet. Hot path."""
        if not method.begun:
            self._begun.append(method)
        method.begun += 1
        self._begun_bytes += size_bytes

    def _record_begun(self) -> None:
        for method in self._begun:
            self.gate.running += method.begun
            method.stats.running += method.begun
            method.begun = 0
        self._begun.clear()
        self.gate.requests.size_bytes += self._begun_bytes
        self._begun_bytes = 0

    def count_success(self, method: BatchedMethod, size_bytes: int, started_ns: int) -> None:
        """Count a call, together with those that began and end at the same time. Hot path."""
        if started_ns != self._succeeded_since_ns:
            self._record_successes()
            self._succeeded_since_ns = started_ns
        if not method.succeeded:
            self._succeeded.append(method)
        method.succeeded += 1
        self._succeeded_bytes += size_bytes

    def _record_successes(self) -> None:
        if not self._succeeded:
            return
        for method in self._succeeded:
            self.gate.running -= method.succeeded
            method.stats.ended("OK", self._succeeded_since_ns, method.succeeded)
            method.succeeded = 0
        self._succeeded.clear()
        self.gate.requests.size_bytes -= self._succeeded_bytes
        self._succeeded_bytes = 0

    def _answered(self) -> None:
        self._header_index = -1
        self._record_successes()
        if not self._is_taking:
            self.server.flush_soon()
