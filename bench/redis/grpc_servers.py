"""Unary calls of one durable node, served by the compiled server and by grpc.aio, in one run.

The client is h2load (Debian's nghttp2-client), which costs less than either server: 50 connections with one call in
flight on each. It cannot tell a status of gRPC, so the node's own count of commands says whether the calls did
anything.

Guarantees: both servers get the same loads in each round, and who goes first alternates.
Leaves to the caller: a machine that does nothing else.
"""

from __future__ import annotations

import re
import shutil
import subprocess
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Final

from bench.lib.comparison import Figures
from bench.lib.servers import Redan, cpu_seconds
from redan.kv.v1 import kv_pb2

SECTION: Final = "grpc"
CONNECTIONS: Final = 50
KEY: Final = b"key:000000000001"
REQUESTS: Final = {
    "Get": kv_pb2.GetRequest(key=KEY).SerializeToString(),
    "Set": kv_pb2.SetRequest(key=KEY, value=b"v" * 64).SerializeToString(),
}
SERVERS: Final = {"yes": "compiled server", "no": "grpc.aio"}
"""By the setting `grpc_front`."""
SPARE_SECONDS: Final = 30.0


def measure_servers(rounds: int, seconds: float, figures: Figures, say: Callable[[str], None]) -> None:
    """Measure both servers; without h2load, say so."""
    if shutil.which("h2load") is None:
        say("unary calls are not compared: h2load is missing (Debian's nghttp2-client)")
        return
    for number in range(rounds):
        rates: dict[str, dict[str, float]] = {}
        for front in list(SERVERS)[:: 1 if number % 2 == 0 else -1]:
            with Redan("always", ("--grpc-front", front)) as server:
                server.start()
                rates[front] = {call: _measure(server, front, call, seconds, figures) for call in REQUESTS}
            told = ", ".join(f"{rate:,.0f} {call}s/s" for call, rate in rates[front].items())
            say(f"round {number + 1}: {SERVERS[front]}: {told}")


def _measure(server: Redan, front: str, call: str, seconds: float, figures: Figures) -> float:
    """Load a node; return the calls a second."""
    with server.client() as client:
        client.call(b"SET", KEY, b"v" * 64)
        before, used = _commands(client.call(b"INFO", b"stats")), cpu_seconds(server.pid)
        rate, done = run_h2load(server.grpc_port, call, seconds)
        used = cpu_seconds(server.pid) - used
        ran = _commands(client.call(b"INFO", b"stats")) - before
    if ran < done:
        raise RuntimeError(f"{done} calls were answered and only {ran} commands have run")
    name = f"Unary {call}, {SERVERS[front]}"
    figures.add("redan", rate, section=SECTION, name=name, unit="calls/s")
    figures.add("redan", used / done * 1e6, section=SECTION, name=f"{name}: its processor time", unit="us/call")
    return rate


def _commands(told: object) -> int:
    assert isinstance(told, bytes)
    found = re.search(rb"total_commands_processed:(\d+)", told)
    assert found is not None
    return int(found[1])


def run_h2load(port: int, call: str, seconds: float) -> tuple[float, int]:
    """Load a port with one kind of call; return calls a second, and how many were answered."""
    with tempfile.TemporaryDirectory() as folder:
        body = Path(folder) / "body"
        request = REQUESTS[call]
        body.write_bytes(b"\0" + len(request).to_bytes(4, "big") + request)
        command = ["h2load", "--threads=1", f"--clients={CONNECTIONS}", "--max-concurrent-streams=1"]
        command += [f"--duration={round(seconds * 1000)}ms", f"--data={body}"]
        command += ["--header=content-type: application/grpc", "--header=te: trailers"]
        command += [f"http://127.0.0.1:{port}/redan.kv.v1.KVService/{call}"]
        ran = subprocess.run(command, capture_output=True, text=True, check=True, timeout=seconds + SPARE_SECONDS)
    found = re.search(r"([\d.]+) req/s.*requests: .* (\d+) succeeded, 0 failed", ran.stdout, re.DOTALL)
    if found is None or found[2] == "0":
        raise RuntimeError(f"h2load found no answers:\n{ran.stdout}")
    return float(found[1]), int(found[2])
