"""Redan's Python client beside redis-py, both at Redan."""

from __future__ import annotations

import random
import time
from collections.abc import Callable
from typing import Any, Final

import redis

from bench.breadth import servers as start
from bench.breadth.commands import STRINGS, hashes, lists
from bench.breadth.jobs import BASE
from bench.breadth.loads import encoded, with_values
from bench.breadth.run import Labels, Run
from bench.breadth.servers import CaseError, Servers
from bench.lib.servers import Redan
from redan_client import Client

CALLS: Final = 150


def python(run: Run) -> None:
    """The client package beside redis-py, both at Redan."""
    with (
        start.single(Redan("always")) as servers,
        Client(servers.grpc) as ours,
        redis.Redis("127.0.0.1", servers.ports[0]) as theirs,
    ):
        servers.send(encoded(STRINGS + hashes(10) + lists(100)))
        for name, operations in _operations(ours, theirs).items():
            if not run.wants(name):
                continue
            with run.attempt(f"python, {name}"):
                # The first round warms up.
                rounds = [[_time_calls(servers, one) for one in operations] for _ in range(1 + run.rounds)][1:]
                for unit in rounds[0][0]:
                    figures = ([times[unit] for times in side] for side in zip(*rounds, strict=True))
                    run.add(Labels("python", "1 client", "python", name, "", unit, "redis-py"), *figures)


def _operations(ours: Client, theirs: redis.Redis) -> dict[str, tuple[Callable[[int], Any], ...]]:
    """Return each operation in both libraries. Its argument is a number below 1,000, and its result must be true."""
    value = with_values("<64>")

    def hundred_sets(pipeline: Any) -> bool:
        for number in range(100):
            pipeline.set(f"str:{BASE + number}", value)
        return all(pipeline.execute())

    def locked(client: Any, number: int) -> bool:
        with client.lock(f"lock:{number}"):
            return True

    def both(operation: Callable[[Any, int], Any]) -> tuple[Callable[[int], Any], ...]:
        return lambda n: operation(ours, n), lambda n: operation(theirs, n)

    return {
        "get": both(lambda client, n: client.get(f"str:{BASE + n}") == value.encode()),
        "set": both(lambda client, n: client.set(f"str:{BASE + n}", value)),
        "set with ttl": (lambda n: ours.set(f"s:{n}", value, ttl=3600), lambda n: theirs.set(f"s:{n}", value, ex=3600)),
        "increment": (lambda n: ours.increment(f"count:{n}"), lambda n: theirs.incr(f"count:{n}")),
        "hash of 10": (lambda n: ours.hash_get_all(f"hash:{BASE + n}"), lambda n: theirs.hgetall(f"hash:{BASE + n}")),
        "list range of 100": (
            lambda n: ours.list_range(f"list:{BASE + n}", 0, 99),
            lambda n: theirs.lrange(f"list:{BASE + n}", 0, 99),
        ),
        "list push": (lambda _: ours.list_push("queue", value), lambda _: theirs.rpush("queue", value)),
        "pipeline of 100 sets": (
            lambda _: hundred_sets(ours.pipeline()),
            lambda _: hundred_sets(theirs.pipeline(transaction=False)),
        ),
        "lock and unlock": both(locked),
    }


def _time_calls(servers: Servers, operation: Callable[[int], Any]) -> dict[str, float]:
    def now() -> dict[str, float]:
        client_us, clock_us = time.process_time() * 1e6, time.monotonic() * 1e6
        return {"client µs": client_us, "clock µs": clock_us, "server µs": servers.cpu_us()}

    earlier = now()
    if not all(operation(random.randrange(1000)) for _ in range(CALLS)):
        raise CaseError("a call had the wrong result")
    return {unit: (us - earlier[unit]) / CALLS for unit, us in now().items()}
