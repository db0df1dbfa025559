"""Transactions and scripts, durable beside durable: MULTI with ten SETs, and a rate limiter by EVALSHA."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack
from random import Random
from typing import Final, NamedTuple

from bench.lib.comparison import Figures
from bench.lib.load import VALUE_BYTES
from bench.lib.resp_client import encode
from bench.lib.servers import Server, Side, in_turn, make_server
from bench.lib.steady_load import run_steady

RATE_TARGET: Final = 0.6
REQUESTS: Final = 10_000
"""Different ones, which are sent over and over."""
TRIAL: Final = 2000
SETS: Final = 10
LIMITER: Final = b"""
local count = redis.call('INCR', KEYS[1])
if count == 1 then redis.call('EXPIRE', KEYS[1], ARGV[1]) end
return count <= tonumber(ARGV[2]) and 1 or 0
"""


class Case(NamedTuple):
    """One load."""

    name: str
    requests: list[bytes]
    reply: bytes


def cases(digest: bytes, keys: int) -> list[Case]:
    """Return the loads; ``digest`` names the rate limiter."""
    chance = Random(1)
    value = b"x" * VALUE_BYTES

    def key() -> bytes:
        return b"key:%012d" % chance.randrange(keys)

    def transaction() -> bytes:
        sets = b"".join(encode(b"SET", key(), value) for _ in range(SETS))
        return encode(b"MULTI") + sets + encode(b"EXEC")

    answer = b"+OK\r\n" + b"+QUEUED\r\n" * SETS + b"*%d\r\n" % SETS + b"+OK\r\n" * SETS
    limiter = [encode(b"EVALSHA", digest, b"1", b"limit:" + key(), b"3600", b"1000000000") for _ in range(REQUESTS)]
    return [
        Case(f"MULTI of {SETS} SETs, durable", [transaction() for _ in range(REQUESTS)], answer),
        Case("EVALSHA of a rate limiter, durable", limiter, b":1\r\n"),
    ]


def measure_transactions(rounds: int, seconds: float, keys: int, figures: Figures, say: Callable[[str], None]) -> None:
    """Measure both loads with 50 clients; the servers take turns."""
    counts: dict[str, int] = {}
    for round_number in range(rounds):
        with ExitStack() as stack:
            servers: dict[Side, Server] = {}
            digest = b""
            for side in in_turn(round_number):
                servers[side] = server = stack.enter_context(make_server(side, "always"))
                server.start()
                with server.client() as client:
                    client.fill(keys)
                    digest = client.call(b"SCRIPT", b"LOAD", LIMITER)  # type: ignore[assignment]  # a text
            for case in cases(digest, keys):
                if case.name not in counts:
                    trial = run_steady(servers["redis"].port, case.requests, case.reply, count=TRIAL)
                    counts[case.name] = max(TRIAL, int(trial.rate * seconds))
                for side in in_turn(round_number):
                    load = run_steady(servers[side].port, case.requests, case.reply, count=counts[case.name])
                    _record(case.name, side, load.rate, load.p50_ms, load.p99_ms, figures)
                    say(f"round {round_number + 1}: {side:5} {case.name}: {load.rate:,.0f}/s, p99 {load.p99_ms:.2f} ms")


def _record(name: str, side: Side, rate: float, p50_ms: float, p99_ms: float, figures: Figures) -> None:
    section = "transactions"
    figures.add(side, rate, section=section, name=name, unit="requests/s", better="higher", target=RATE_TARGET)
    figures.add(side, p50_ms, section=section, name=f"{name}: p50", unit="ms")
    figures.add(side, p99_ms, section=section, name=f"{name}: p99", unit="ms")
