"""A proxy that speaks gRPC, so that a test can disturb single calls and messages between a client and a real node.

Guarantees: unless it is told otherwise, it passes on messages, metadata and errors unchanged.
Leaves to the caller: ``close``. It carries unary calls and Pipeline, and no other streams.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from queue import SimpleQueue
from typing import Any, Final

import grpc
from grpc_status import rpc_status

from kvservice.errors import NoLeader, NotAppliedError
from kvservice.grpc.status import status_of
from redan.kv.v1 import kv_pb2
from tests.harness.cluster_processes import free_ports
from tests.harness.process import TIMEOUT_S

THREADS: Final = 16
ANY_LENGTH: Final = (("grpc.max_receive_message_length", -1),)
Forward = Callable[[], Any]


class Lost(Exception):  # noqa: N818 - what happens to a call
    """Ends a call as a broken connection does."""

    def __init__(self, code: grpc.StatusCode = grpc.StatusCode.UNAVAILABLE) -> None:
        super().__init__()
        self.code = code


class Proxy(grpc.GenericRpcHandler):
    """Listens at once, and leads to the address in ``target``."""

    def __init__(self) -> None:
        self.address = f"127.0.0.1:{free_ports(1)[0]}"
        self.target = ""
        self._channels: dict[str, grpc.Channel] = {}
        self.reset()
        self._listen()

    def reset(self) -> None:
        """Disturb nothing any more."""
        self.is_refusing = False
        """Whether it answers every call itself, with NO_LEADER."""
        self.on_write: Callable[[Any, Forward], Any] = lambda _request, forward: forward()
        """Returns the response to an Increment or to a message of a pipeline. May raise Lost or NotAppliedError."""
        self.writes: list[Any] = []
        """The requests that ``on_write`` got."""

    def cut(self) -> None:
        """End all connections of clients."""
        self._server.stop(None).wait()
        self._listen()

    def close(self) -> None:
        self._server.stop(None).wait()
        for channel in self._channels.values():
            channel.close()

    def _listen(self) -> None:
        self._server = grpc.server(ThreadPoolExecutor(THREADS), [self], options=ANY_LENGTH)
        self._server.add_insecure_port(self.address)
        self._server.start()

    def service(self, handler_call_details: Any) -> Any:
        method = handler_call_details.method

        def carry(requests: Iterator[bytes], context: grpc.ServicerContext) -> Iterator[bytes]:
            try:
                if self.is_refusing:
                    raise NoLeader
                yield from self._carry(method, requests, context.invocation_metadata())
            except Lost as lost:
                context.abort(lost.code, "the connection is lost")
            except NotAppliedError as error:
                context.abort_with_status(rpc_status.to_status(status_of(error)))
            except grpc.RpcError as error:
                if isinstance(error, grpc.Call):  # else the client has gone
                    context.set_trailing_metadata(error.trailing_metadata())
                    context.abort(error.code(), error.details())

        # On the wire, a unary call is a stream of one message.
        return grpc.stream_stream_rpc_method_handler(carry)

    def _carry(self, method: str, requests: Iterator[bytes], metadata: Any) -> Iterator[bytes]:
        if self.target not in self._channels:
            self._channels[self.target] = grpc.insecure_channel(self.target, ANY_LENGTH)
        channel, name = self._channels[self.target], method.rpartition("/")[2]
        options = {"metadata": [pair for pair in metadata if pair[0].startswith("redan-")], "timeout": TIMEOUT_S}
        if name != "Pipeline":
            request = next(requests)

            def call() -> bytes:
                return channel.unary_unary(method)(request, **options)

            yield self._write(kv_pb2.IncrementRequest.FromString(request), call) if name == "Increment" else call()
            return
        onward: SimpleQueue[bytes | None] = SimpleQueue()
        responses = channel.stream_stream(method)(iter(onward.get, None), **options)
        try:
            for message in requests:

                def forward(message: bytes = message) -> bytes:
                    onward.put(message)
                    return next(responses)

                yield self._write(kv_pb2.PipelineRequest.FromString(message), forward)
        finally:
            onward.put(None)
            responses.cancel()

    def _write(self, request: Any, forward: Forward) -> Any:
        self.writes.append(request)
        return self.on_write(request, forward)
