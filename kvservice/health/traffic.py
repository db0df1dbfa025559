"""Command counts and latency histograms that can be summed across nodes and over time.

A command is counted on the node that ran it, so a forwarded command counts once. Only data commands count, not PING or
INFO. Blocking commands such as BLPOP are left out of the latencies.

Leaves to the caller: counting (observability/stats, which the compiled fronts also update).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import Final, NamedTuple

from msgspec import Struct

from kvservice.observability.latency_buckets import BUCKETS, percentiles_us
from kvservice.observability.stats import Stats


class Traffic(Struct, frozen=True, omit_defaults=True):
    """The traffic of some period. The histograms map the buckets of observability/latency_buckets to counts."""

    reads: int = 0
    writes: int = 0
    evicted: int = 0
    refused: int = 0
    """The number of OOM replies."""
    errors: int = 0
    """The number of all error replies."""
    ran: dict[int, int] = {}
    """Latencies at the node that ran the commands."""
    forwarded: dict[int, int] = {}
    """Latencies of forwarded commands at the node where they arrived."""


NO_TRAFFIC: Final = Traffic()


class Latency(NamedTuple):
    """Latency percentiles, and the number of commands that they are based on."""

    commands: int
    p50_ms: float
    p99_ms: float


def traffic_of(stats: Stats) -> Traffic:
    """Return what a node has counted since its start, or since CONFIG RESETSTAT."""
    public = [
        (spec, counts) for spec, counts in stats.public_commands() if spec.needs_leader and spec.counts_as is None
    ]
    timed = [counts for spec, counts in public if spec.blocking is None]
    return Traffic(
        reads=sum(counts.calls for spec, counts in public if not spec.is_write),
        writes=sum(counts.calls for spec, counts in public if spec.is_write),
        evicted=stats.evicted_keys,
        refused=stats.errors.get("OOM", 0),
        errors=stats.error_replies,
        ran=_summed(counts.buckets for counts in timed),
        forwarded=_summed([stats.forwarded_buckets]),
    )


def growth(before: Traffic, now: Traffic) -> Traffic:
    """Return the traffic between two readings of one node. A counter that was reset in between adds nothing."""
    return Traffic(
        reads=max(0, now.reads - before.reads),
        writes=max(0, now.writes - before.writes),
        evicted=max(0, now.evicted - before.evicted),
        refused=max(0, now.refused - before.refused),
        errors=max(0, now.errors - before.errors),
        ran=_less(now.ran, before.ran),
        forwarded=_less(now.forwarded, before.forwarded),
    )


def combined(one: Traffic, other: Traffic) -> Traffic:
    """Return the sum."""
    return Traffic(
        reads=one.reads + other.reads,
        writes=one.writes + other.writes,
        evicted=one.evicted + other.evicted,
        refused=one.refused + other.refused,
        errors=one.errors + other.errors,
        ran=dict(Counter(one.ran) + Counter(other.ran)),
        forwarded=dict(Counter(one.forwarded) + Counter(other.forwarded)),
    )


def latency_of(traffic: Traffic) -> Latency | None:
    """Return the latency seen by the clients of all nodes, or None if there were no commands.

    A forwarded command is in both histograms, and its client saw the longer time. The leader does not record which of
    its latencies belong to forwarded commands, so its histogram is scaled down to the share of the direct commands.
    """
    ran, forwarded = sum(traffic.ran.values()), sum(traffic.forwarded.values())
    if not ran and not forwarded:
        return None
    direct, scale = max(0, ran - forwarded), max(1, ran)
    weights = [traffic.ran.get(at, 0) * direct + traffic.forwarded.get(at, 0) * scale for at in range(BUCKETS)]
    p50_us, p99_us = percentiles_us(weights, (50, 99))
    return Latency(direct + forwarded, p50_us / 1000, p99_us / 1000)


def _summed(histograms: Iterable[list[int]]) -> dict[int, int]:
    return {at: count for at, count in enumerate(map(sum, zip(*histograms, strict=True))) if count}


def _less(histogram: dict[int, int], part: dict[int, int]) -> dict[int, int]:
    return {at: left for at, count in histogram.items() if (left := count - part.get(at, 0)) > 0}
