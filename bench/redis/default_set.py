"""Default tests of redis-benchmark, without pipelining and with it. bench/apps has GET and SET.

Elements and values have 3 bytes, as there. A test of a range pushes as many elements first as it has requests; its
figures are those of the ranges alone. What is taken away was put there by the test before.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack
from typing import Final

from bench.lib.comparison import Figures
from bench.lib.load import Command, Load, requests_for, run_load
from bench.lib.servers import Server, Side, in_turn, make_server

TAKEN_FROM: Final[dict[Command, Command]] = {"lpop": "lpush", "spop": "sadd", "zpopmin": "zadd"}
"""As many are taken as were put there."""
COMMANDS: Final[tuple[Command, ...]] = (
    "ping_mbulk", "incr", "mset", "hset", "lpush", "lpop", "sadd", "spop", "zadd", "zpopmin", "lrange_100",
)  # fmt: skip
PIPELINES: Final = (1, 16)
CLIENTS: Final = 50
ELEMENT_BYTES: Final = 3


def measure_default_set(rounds: int, seconds: float, figures: Figures, say: Callable[[str], None]) -> None:
    """Measure all loads with 50 clients; the servers take turns."""
    requests: dict[tuple[Command, int], int] = {}
    for round_number in range(rounds):
        with ExitStack() as stack:
            servers: dict[Side, Server] = {}
            for side in in_turn(round_number):
                servers[side] = stack.enter_context(make_server(side, "always"))
                servers[side].start()
            for pipeline in PIPELINES:
                for command in COMMANDS:
                    case = (TAKEN_FROM.get(command, command), pipeline)
                    if case not in requests:
                        requests[case] = requests_for(
                            servers["redis"].port, case[0], seconds, pipeline=pipeline, clients=CLIENTS
                        )
                    for side in in_turn(round_number):
                        load = run_load(
                            servers[side].port,
                            command,
                            requests=requests[case],
                            pipeline=pipeline,
                            clients=CLIENTS,
                            value_bytes=ELEMENT_BYTES,
                        )
                        name = command.upper().removesuffix("_MBULK") + (
                            f", pipeline {pipeline}" if pipeline > 1 else ""
                        )
                        _record(name, side, load, figures)
                        say(f"round {round_number + 1}: {side:5} {name}: {load.rate:,.0f}/s, p99 {load.p99_ms:.2f} ms")


def _record(name: str, side: Side, load: Load, figures: Figures) -> None:
    figures.add(side, load.rate, section="commands", name=name, unit="requests/s")
    figures.add(side, load.p99_ms, section="commands", name=f"{name}: p99", unit="ms")
