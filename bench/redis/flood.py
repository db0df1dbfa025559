"""How long a PING takes while another client floods the server: no client has more than its slice of a turn."""

from __future__ import annotations

import subprocess
from collections.abc import Callable
from contextlib import ExitStack
from time import monotonic, perf_counter, sleep
from typing import Final

from bench.lib.comparison import Figures
from bench.lib.report import median
from bench.lib.servers import Server, in_turn, make_server

PIPELINE: Final = 1000
REQUESTS: Final = 100_000_000
"""More than there is time for: the flood is ended when the PINGs are counted."""


def measure_flood(rounds: int, seconds: float, figures: Figures, say: Callable[[str], None]) -> None:
    """Measure PINGs under floods of GET and of SET, and without one."""
    for round_number in range(rounds):
        with ExitStack() as stack:
            for side in in_turn(round_number):
                server = stack.enter_context(make_server(side, "always"))
                server.start()
                with server.client() as client:
                    client.fill(1000)
                quiet_ms = _median_ping_ms(server, seconds / 2)
                for command in ("get", "set"):
                    delay_ms = _under_flood(server, command, seconds) - quiet_ms
                    say(f"round {round_number + 1}: {side:5} PING is {delay_ms:.2f} ms later under {command.upper()}")
                    name = f"{command.upper()}, pipeline {PIPELINE:,}: delay of a PING at the median"
                    figures.add(side, max(delay_ms, 0.0), section="flood", name=name, unit="ms")


def _under_flood(server: Server, command: str, seconds: float) -> float:
    line = ["redis-benchmark", "-h", "127.0.0.1", "-p", str(server.port), "-t", command, "-q", "-c", "1"]
    line += ["-n", str(REQUESTS), "-P", str(PIPELINE), "-d", "64", "-r", "1000"]
    flood = subprocess.Popen(line, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    try:
        sleep(0.2)
        return _median_ping_ms(server, seconds)
    finally:
        flood.kill()
        flood.wait()


def _median_ping_ms(server: Server, seconds: float) -> float:
    taken_ms: list[float] = []
    with server.client() as client:
        ends_s = monotonic() + seconds
        while monotonic() < ends_s:
            started_s = perf_counter()
            client.call(b"PING")
            taken_ms.append((perf_counter() - started_s) * 1000)
            sleep(0.001)
    return median(taken_ms)
