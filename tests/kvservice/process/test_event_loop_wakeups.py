"""grpc.aio delivers many events in a few iterations of a node's event loop, also if the iterations are slow."""

import subprocess
import sys

from tests.harness.process import ROOT

# In a process of its own, because grpc.aio has one wakeup socket for all event loops of a process.
PROGRAM = """
import asyncio, time
import grpc, uvloop
from kvservice.process.event_loop import EventLoop

async def count_iterations():
    async with grpc.aio.insecure_channel("unix:no-such-socket") as channel:
        calls = asyncio.gather(*[channel.unary_unary("/a/b")(b"").code() for _ in range(2000)])
        iterations = 0
        while not calls.done():
            time.sleep(0.01)
            await asyncio.sleep(0)
            iterations += 1
        assert set(calls.result()) == {grpc.StatusCode.UNAVAILABLE}
        print(iterations)

uvloop.run(count_iterations(), loop_factory=EventLoop)
"""


def test_async_grpc_handles_many_completed_operations_in_one_event_loop_iteration():
    command = [sys.executable, "-c", PROGRAM]
    iterations = int(subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.PIPE, timeout=100).stdout)
    # With one event per iteration, after the few hundred that fit into the socket, it would take over 1,500.
    assert iterations < 1000
