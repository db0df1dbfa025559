"""The checkers' clock skew affects only Redan's own code, not the deadlines of gRPC."""

import struct
import subprocess
import sys
from pathlib import Path

PROGRAM = """
import runpy, sys, time
true_time = time.time
runpy.run_path(sys.argv[1])["skew_wall_clock"](sys.argv[2])
from grpc.aio._utils import _timeout_to_deadline
print(round((time.time() - true_time()) / 3600), round((_timeout_to_deadline(0) - true_time()) / 3600))
"""


def test_injected_backward_clock_skew_does_not_expire_outgoing_grpc_deadlines(tmp_path):
    clock = tmp_path / "clock"
    clock.write_bytes(struct.pack("q", -3600 * 10**9))
    command = [sys.executable, "-c", PROGRAM, Path(__file__).with_name("start_node.py"), clock]
    assert subprocess.run(command, capture_output=True, text=True, check=True).stdout.split() == ["-1", "0"]


SERVER = """
import asyncio, runpy, sys
runpy.run_path(sys.argv[1])["skew_wall_clock"](sys.argv[2])
import grpc

async def answer(_request, context):
    return b"%d" % round(context.time_remaining() / 60)

async def main():
    server = grpc.aio.server()
    methods = {"Left": grpc.unary_unary_rpc_method_handler(answer)}
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("test", methods)])
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    async with grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel:
        print(int(await channel.unary_unary("/test/Left")(b"", timeout=600)))
    await server.stop(None)

asyncio.run(main())
"""


def test_injected_forward_clock_skew_does_not_shorten_incoming_grpc_deadlines(tmp_path):
    clock = tmp_path / "clock"
    clock.write_bytes(struct.pack("q", 3600 * 10**9))
    command = [sys.executable, "-c", SERVER, Path(__file__).with_name("start_node.py"), clock]
    assert subprocess.run(command, capture_output=True, text=True, check=True).stdout.split() == ["10"]
