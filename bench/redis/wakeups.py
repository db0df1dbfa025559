"""From a push to the answer of the client that waits for it, durable beside durable."""

from __future__ import annotations

from collections.abc import Callable
from statistics import quantiles
from time import monotonic, perf_counter, sleep
from typing import Final

from bench.lib.comparison import Figures
from bench.lib.resp_client import encode
from bench.lib.servers import Server, in_turn, make_server

SETTLE_SECONDS: Final = 0.004
"""Between BLPOP and the push. Redan writes the wait to its log, which is not to be measured."""
PUSHES_MIN: Final = 100


def measure_wakeups(rounds: int, seconds: float, figures: Figures, say: Callable[[str], None]) -> None:
    """Measure one client that waits and one that pushes; the servers take turns."""
    for round_number in range(rounds):
        for side in in_turn(round_number):
            with make_server(side, "always") as server:
                server.start()
                percentiles = quantiles(_wakeups_ms(server, seconds), n=100)
            for percent in (50, 99):
                name = f"LPUSH until BLPOP is answered: p{percent}"
                figures.add(side, percentiles[percent - 1], section="wakeups", name=name, unit="ms")
            say(f"round {round_number + 1}: {side:5} BLPOP is answered {percentiles[49]:.2f} ms after the push")


def _wakeups_ms(server: Server, seconds: float) -> list[float]:
    taken_ms: list[float] = []
    with server.client() as waiter, server.client() as pusher:
        ends_s = monotonic() + seconds
        while monotonic() < ends_s or len(taken_ms) < PUSHES_MIN:
            waiter.socket.sendall(encode(b"BLPOP", b"queue", b"0"))
            sleep(SETTLE_SECONDS)
            started_s = perf_counter()
            pusher.socket.sendall(encode(b"LPUSH", b"queue", b"job"))
            reply = waiter.reply()
            taken_ms.append((perf_counter() - started_s) * 1000)
            if (reply, pusher.reply()) != ([b"queue", b"job"], 1):
                raise RuntimeError(f"BLPOP answered {reply!r}")
    return taken_ms
