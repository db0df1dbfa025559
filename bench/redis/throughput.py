"""SET and GET with a memory limit, beside listeners, and with thousands of connections; both servers take turns.

Both servers of a round are up at the same time and the idle one does next to nothing; each load runs on one, then on
the other. How many requests a load has is found once, on redis-server, and is the same for both and for all rounds.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass, field
from select import select
from typing import Final

from bench.lib.comparison import Figures
from bench.lib.load import KEYS, Command, Load, requests_for, run_load
from bench.lib.servers import Redan, Server, Side, in_turn, make_server
from bench.lib.watch_streams import WatchConnection
from redan.kv.v1 import kv_pb2

MEMORY_LIMITS: Final = {
    "maxmemory": ("--maxmemory", "512mb"),
    "allkeys-lru": ("--maxmemory", "512mb", "--maxmemory-policy", "allkeys-lru"),
}
"""Far above what the load stores: what is measured is the price of having a limit, and of noting the use of keys."""
LISTENERS: Final = "beside WATCH, tracking and a subscriber"
"""Three more clients listen to keys and a channel that the load leaves alone."""
EVENTS: Final = "beside a subscriber to keyspace events"
"""Notifications of all classes are on, and a client listens to those of a prefix that the load leaves alone."""
WATCHER: Final = "beside a gRPC Watch"
"""A client watches such a prefix, so the node keeps the history of all keys. Redis has no such client."""
LISTENING: Final = {
    LISTENERS: [(b"WATCH watched",), (b"HELLO 3", b"CLIENT TRACKING ON", b"GET cached"), (b"SUBSCRIBE channel",)],
    EVENTS: [(b"CONFIG SET notify-keyspace-events KEA", b"PSUBSCRIBE __keyspace@0__:heard:*")],
}
"""What each of these clients sends."""
REQUESTS_A_CONNECTION_MIN: Final = 5


@dataclass(frozen=True)
class Case:
    """One load."""

    section: str
    command: Command
    pipeline: int
    clients: int
    condition: str = ""
    """Under which it runs, in the section about limits: one of MEMORY_LIMITS, of the listeners, or "no limit"."""

    @property
    def name(self) -> str:
        """Return the case as a table shows it."""
        return f"{self.command.upper()}, {self.condition or f'{self.clients:,} connections'}"


@dataclass
class Plan:
    """What is run, and for how long."""

    rounds: int
    seconds: float
    connections: tuple[int, ...] = (1000, 10_000)
    keys: int = KEYS
    requests: dict[Case, int] = field(default_factory=dict)
    """Requests of each case, found in the first round."""


def connection_cases(plan: Plan) -> list[Case]:
    """Return the loads of many clients."""
    commands: tuple[Command, Command] = ("set", "get")
    return [Case("connections", command, 1, count) for count in plan.connections for command in commands]


def measure_limits(plan: Plan, figures: Figures, say: Callable[[str], None]) -> None:
    """Measure loads of 50 clients on servers that have a limit of memory, and beside clients that listen."""
    commands: tuple[Command, Command] = ("set", "get")
    for round_number in range(plan.rounds):
        for condition in ("no limit", *MEMORY_LIMITS, LISTENERS, EVENTS, WATCHER):
            cases = [Case("limits", command, 16, 50, condition) for command in commands]
            _round(plan, cases, round_number, figures, say)


def measure_connections(plan: Plan, figures: Figures, say: Callable[[str], None]) -> None:
    """Measure all loads of many clients."""
    for round_number in range(plan.rounds):
        _round(plan, connection_cases(plan), round_number, figures, say)


def _round(plan: Plan, cases: list[Case], round_number: int, figures: Figures, say: Callable[[str], None]) -> None:
    with ExitStack() as stack:
        servers: dict[Side, Server] = {}
        for side in in_turn(round_number):
            servers[side] = server = stack.enter_context(
                make_server(side, "always", MEMORY_LIMITS.get(cases[0].condition, ()))
            )
            server.start()
            with server.client() as client:
                client.fill(plan.keys)
            _listen(server, cases[0].condition, stack)
        for case in cases:
            for side in in_turn(round_number):
                load = _run(plan, case, servers[side], servers["redis"])
                _record(case, side, load, figures)
                say(f"round {round_number + 1}: {side:5} {case.name}: {load.rate:,.0f}/s, p99 {load.p99_ms:.2f} ms")


def _listen(server: Server, condition: str, stack: ExitStack) -> None:
    """Connect the clients of a condition, who stay until the round ends."""
    if condition == WATCHER and isinstance(server, Redan):
        watcher = WatchConnection(server.grpc_port, kv_pb2.WatchRequest(prefix=b"watched:").SerializeToString(), 1)
        stack.callback(watcher.close)
        while not all(stream.responses for stream in watcher.streams.values()):
            if not select([watcher], [], [], 10)[0]:
                raise RuntimeError("the Watch does not begin")
            watcher.read()
    for lines in LISTENING.get(condition, ()):
        client = stack.enter_context(server.client())
        for line in lines:
            if isinstance(reply := client.call(*line.split()), Exception):
                raise reply


def _run(plan: Plan, case: Case, server: Server, redis: Server) -> Load:
    if case not in plan.requests:
        # Some requests on each connection at least, or the latencies were those of the first burst alone.
        least = REQUESTS_A_CONNECTION_MIN * case.clients
        plan.requests[case] = requests_for(
            redis.port, case.command, plan.seconds, pipeline=case.pipeline, clients=case.clients, requests_min=least
        )
    return run_load(
        server.port,
        case.command,
        requests=plan.requests[case],
        pipeline=case.pipeline,
        clients=case.clients,
        keys=plan.keys,
    )


def _record(case: Case, side: Side, load: Load, figures: Figures) -> None:
    name, section = case.name, case.section
    figures.add(side, load.rate, section=section, name=name, unit="requests/s")
    figures.add(side, load.p99_ms, section=section, name=f"{name}: p99", unit="ms")
