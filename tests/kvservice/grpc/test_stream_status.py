"""With grpc.aio, a stream that the node ends while its first response is being sent still gets its status."""

import asyncio
from contextlib import contextmanager
from unittest.mock import AsyncMock, MagicMock

import grpc
import pytest

from kvservice.grpc.calls import server_streaming
from kvservice.grpc.session import SessionEnded
from redan.kv.v1 import kv_pb2
from tests.harness.waiting import TIMEOUT_S
from tests.kvservice.grpc.every_call import METHODS


@contextmanager
def open_call(_context, _user):
    try:
        yield MagicMock()
    except asyncio.CancelledError:
        raise SessionEnded from None


async def status_of_a_stream_cancelled_after(iterations):
    def cancel(task, left):
        if left:
            task.get_loop().call_soon(cancel, task, left - 1)
        else:
            task.cancel()

    async def watch(_request, _context):
        cancel(asyncio.current_task(), iterations)
        yield kv_pb2.WatchResponse()
        await asyncio.Event().wait()

    gate = MagicMock(admit=AsyncMock(), open_call=open_call, as_error=lambda _name, error: error)
    gate.unsent.write_read = lambda context, message: context.write(message)
    handlers = {"Watch": server_streaming(gate, METHODS["Watch"], watch)}
    server = grpc.aio.server(handlers=[grpc.method_handlers_generic_handler("KV", handlers)])
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    try:
        async with grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel:
            try:
                async for _response in channel.unary_stream("/KV/Watch")(b"", timeout=TIMEOUT_S):
                    pass
            except grpc.aio.AioRpcError as error:
                return error.code().name
    finally:
        await server.stop(None)


@pytest.mark.parametrize("iterations", [0, 1, 2, 5, 20])
def test_grpc_aio_stream_cancelled_during_first_response_still_sends_status(iterations):
    assert asyncio.run(status_of_a_stream_cancelled_after(iterations)) == SessionEnded().grpc_status
