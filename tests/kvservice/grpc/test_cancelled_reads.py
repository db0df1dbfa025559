"""grpc.aio never frees a message that arrives after its read was cancelled. No reader of a node may cause that."""

import asyncio

import grpc
import pytest

from kvservice.grpc import unauthenticated
from kvservice.grpc.request_memory import RequestMemory
from persistence.portable import resident_bytes
from replication import peer_servicer
from replication.peer_pump import pump_of
from tests.kvservice.fake_node import FakeNode

MESSAGE_BYTES = 8 * 1024 * 1024
CALLS = 24
OPTIONS = [("grpc.max_receive_message_length", -1), ("grpc.http2.bdp_probe", 0), ("grpc.enable_http_proxy", 0)]


def read_request(context):
    replica = FakeNode().replica
    return RequestMemory(replica.this_node.budget, replica.backpressure, bool).receive(context)


READERS = {
    "request": read_request,
    "request_without_credentials": unauthenticated._read,
    "request_of_peer": peer_servicer._next_request,
    "stream_of_peer": lambda context: pump_of(context, len).run(),
}


@pytest.mark.parametrize("read", READERS.values(), ids=READERS)
async def test_grpc_message_that_arrives_after_its_read_was_cancelled_is_freed(read):
    cancelled, arrived = asyncio.Queue(), asyncio.Queue()

    async def cancel_read(_requests, context):
        reading = asyncio.create_task(read(context))
        for _ in range(3):
            await asyncio.sleep(0)
        reading.cancel()
        cancelled.put_nowait(None)
        await arrived.get()
        return b""

    async def send_after_cancellation():
        await cancelled.get()
        yield bytes(MESSAGE_BYTES)
        arrived.put_nowait(None)

    server = grpc.aio.server(options=OPTIONS)
    handlers = {"Call": grpc.stream_unary_rpc_method_handler(cancel_read)}
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("Test", handlers)])
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    try:
        async with grpc.aio.insecure_channel(f"127.0.0.1:{port}", OPTIONS) as channel:
            sizes = []
            for _ in range(CALLS):
                await channel.stream_unary("/Test/Call")(send_after_cancellation())
                sizes.append(resident_bytes())
    finally:
        await server.stop(None)
    assert sizes[-1] - sizes[0] < CALLS * MESSAGE_BYTES // 2
