"""No client is left waiting, whichever function raises while a whole node handles its request.

The functions are not listed by hand: they are those that a run without a defect has called.
"""

import asyncio
import gc
import json
import shutil
import sys
from contextlib import suppress
from pathlib import Path

import grpc
import pytest

import kvservice
from redan.kv.v1 import kv_pb2, kv_pb2_grpc
from tests.harness.local_server import WAIT_SECONDS, LocalServer

# Interrupted code leaves sockets to the garbage collector, and some exceptions are raised while a generator is freed.
pytestmark = pytest.mark.filterwarnings(
    "ignore::ResourceWarning",
    "ignore::pytest.PytestUnraisableExceptionWarning",
    "ignore:coroutine .* was never awaited",
)

SOURCE = str(Path(kvservice.__file__).parent)
PACKAGES = tuple(
    f"{SOURCE}/{name}/" for name in ("dispatch", "gateway", "grpc", "http", "node", "protocol", "snapshots")
)
NOT_INJECTED = {
    # The exception is raised before a function's first line. These begin with the `try` that is being tested.
    "Connection._guarded.<locals>.run",
    "FrontContext._arrive",
    "FrontServer._begin",
    "FrontServer._run",
    "Listener._serve",
    "Pipeline._read",
    # Its first line clears the flag that lets it run again.
    "FrontServer._flush",
    # These handle no request.
    "Caller.connection_made",
    "_NodeUvicorn.main_loop",
}
LONG_LIST = "RPUSH list" + " element" * 2500
PIPELINES = [
    ["SET key 1"],
    ["GET key"],
    ["EVAL return(redis.call('INCR','key')) 0"],
    [LONG_LIST, "LRANGE list 0 -1", "EVAL return(1) 0", "KEYS *", "BLPOP empty 0.01"],
    ["WATCH key", "MULTI", "INCR key", "CLIENT ID", "EXEC", "SUBSCRIBE news", "UNSUBSCRIBE", "WAIT 0 0", "SAVE"],
]


@pytest.fixture(autouse=True)
def _unfrozen_nodes():
    """A node freezes its objects once it has started. Hundreds of nodes would keep their descriptors for ever."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(gc, "freeze", lambda: None)
        yield
    # Captured log records keep a few nodes alive. Freeing their sockets must not fail a later test.
    gc.freeze()


async def use_resp(node):
    reader, writer = await asyncio.open_connection("127.0.0.1", node.ports[0], limit=1 << 20)
    try:
        for lines in PIPELINES:
            is_single = len(lines) == 1
            for words in [line.encode().split() for line in (lines if is_single else [*lines, "RESET"])]:
                writer.write(b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words))
            if is_single:
                if (await reader.readline()).startswith(b"$1"):
                    await reader.readline()
                continue
            # Twice, because the defect may turn one of the two replies into an error.
            writer.write(b"ECHO end%d\r\n" % len(lines) * 2)
            await reader.readuntil(b"end%d" % len(lines))
    finally:
        writer.close()


async def use_grpc(node):
    async with grpc.aio.insecure_channel(f"127.0.0.1:{node.ports[1]}") as channel:
        stub = kv_pb2_grpc.KVServiceStub(channel)
        # From the second call on, a connection takes the fast path.
        for _ in range(2):
            await stub.Set(kv_pb2.SetRequest(key=b"key", value=b"1"))
        await stub.Get(kv_pb2.GetRequest(key=b"key"))
        commands = [kv_pb2.Command(args=line.encode().split()) for line in (LONG_LIST, "LRANGE list 0 -1")]
        assert len([each async for each in stub.Pipeline([kv_pb2.PipelineRequest(commands=commands)])]) == 1


async def use_http(node):
    reader, writer = await asyncio.open_connection("127.0.0.1", node.ports[2])
    try:
        body = json.dumps({"command": ["INCR", "key"]})
        head = "POST /v1/command HTTP/1.1\r\nhost: 127.0.0.1\r\ncontent-type: application/json\r\nconnection: close"
        writer.write(f"{head}\r\ncontent-length: {len(body)}\r\n\r\n{body}".encode())
        assert not (await reader.read()).startswith(b"HTTP/1.1 4")
    finally:
        writer.close()


async def run(folder, use, on_call):
    """Run two clients in turn on a new node, and return whether both got their replies or were disconnected."""

    def profile(frame, event, _argument):
        if event == "call" and frame.f_code.co_filename.startswith(PACKAGES):
            on_call(frame.f_code)

    node = LocalServer(folder, shutdown_timeout_seconds=1)
    (await node.connect())[1].close()
    server = node.server
    node.ports = server.listener.port, server.planes.grpc_address.port, server.planes._admin.address.port
    sys.setprofile(profile)
    try:
        async with asyncio.timeout(WAIT_SECONDS):
            # The second client shows that the defect has not left the node unable to answer.
            for _ in range(2):
                with suppress(ConnectionError, asyncio.IncompleteReadError, grpc.aio.AioRpcError):
                    await use(node)
    except TimeoutError:
        return False
    finally:
        sys.setprofile(None)
        await node.stopped()
        shutil.rmtree(folder)
    return True


def functions_that_leave_a_client_waiting(folder, use, is_chosen):
    called = {}
    assert asyncio.run(run(folder / "clean", use, called.setdefault))
    chosen = [code for code in called if is_chosen(code.co_qualname)]
    assert chosen
    found = []
    for number, broken in enumerate(chosen):

        def fail(code, broken=broken):
            # Python removes a profile function that raises, so this happens once.
            if code is broken:
                raise RuntimeError("a defect")

        if not asyncio.run(run(folder / str(number), use, fail)):
            found.append(broken.co_qualname)
        gc.collect()
    return found


@pytest.mark.slow
@pytest.mark.parametrize("use", [use_resp, pytest.param(use_grpc, marks=pytest.mark.uncompiled), use_http])
def test_exception_injected_into_reply_delivery_leaves_no_client_waiting(tmp_path, use):
    names = (
        "LongReplies.",
        "Connections.submit",
        "Connections.resume",
        "CallBatch.run_commands",
        "PubSub._settle",
        "PubSub._send_report",
    )
    assert functions_that_leave_a_client_waiting(tmp_path, use, lambda name: name.startswith(names)) == []


@pytest.mark.nightly
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("use", [use_resp, use_grpc, use_http])
def test_exception_injected_into_any_request_function_leaves_no_client_waiting(tmp_path, use):
    assert functions_that_leave_a_client_waiting(tmp_path, use, lambda name: name not in NOT_INJECTED) == []
