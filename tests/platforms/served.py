"""The check that every platform and set of versions gets: a node keeps writes from Redis and gRPC through kill -9."""

from __future__ import annotations

import os
import signal
import subprocess
import time
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import grpc
import redis

from redan.kv.v1 import kv_pb2, kv_pb2_grpc
from tests.harness.cluster_processes import free_ports
from tests.harness.process import PLANES, TIMEOUT_S

START_SECONDS_MAX = 1200
"""The first start may install and compile everything."""

Launch = Callable[[dict[str, str]], subprocess.Popen]
"""Starts a node, always on the same data, in a process group of its own, with these variables added."""


def check_writes_survive_a_kill(launch: Launch, log: Path, uses_grpc_aio: bool = False) -> None:
    """Write through both protocols, kill the node, and read it all again. ``log`` is where ``launch`` sends output."""
    ports = dict(zip(PLANES, free_ports(len(PLANES)), strict=True))
    with _serving(launch, ports, log) as (client, stub):
        assert client.set("from redis", "1")
        stub.Set(kv_pb2.SetRequest(key=b"from grpc", value=b"2"), timeout=TIMEOUT_S)
        assert client.eval("return redis.call('INCRBY', KEYS[1], 3)", 1, "from a script") == 3
        assert client.xadd("stream", {"field": "4"}, "1-1") == b"1-1"
        assert ("using_grpc_aio" in log.read_text()) == uses_grpc_aio
        for path, text in (("metrics", b"redan_commands_total"), ("readyz", b""), ("openapi.json", b"/v1/command")):
            with urllib.request.urlopen(f"http://127.0.0.1:{ports['admin']}/{path}", timeout=TIMEOUT_S) as response:
                assert text in response.read()
    with _serving(launch, ports, log) as (client, stub):
        assert client.mget("from redis", "from grpc", "from a script") == [b"1", b"2", b"3"]
        assert client.xrange("stream") == [(b"1-1", {b"field": b"4"})]
        assert stub.Get(kv_pb2.GetRequest(key=b"from redis"), timeout=TIMEOUT_S).value == b"1"


@contextmanager
def _serving(
    launch: Launch, ports: dict[str, int], log: Path
) -> Iterator[tuple[redis.Redis, kv_pb2_grpc.KVServiceStub]]:
    starts = log.read_text().count("node_ready") if log.exists() else 0
    process = launch({f"REDAN_{plane.upper()}_ADDR": f"127.0.0.1:{port}" for plane, port in ports.items()})
    try:
        deadline = time.monotonic() + START_SECONDS_MAX
        while log.read_text().count("node_ready") == starts:
            assert process.poll() is None, f"the node has ended:\n{log.read_text()[-3000:]}"
            assert time.monotonic() < deadline, f"the node is not ready:\n{log.read_text()[-3000:]}"
            time.sleep(0.1)
        with (
            redis.Redis(port=ports["resp"], socket_timeout=TIMEOUT_S) as client,
            grpc.insecure_channel(f"127.0.0.1:{ports['grpc']}") as channel,
        ):
            yield client, kv_pb2_grpc.KVServiceStub(channel)
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait(TIMEOUT_S)
