"""LATENCY: events that took too long, and histograms by command.

Histograms count from a command's arrival to its answer, the wait for the disk included; their bounds are powers of two
in microseconds.
Reference: the Redis command pages of LATENCY; texts of redis-server 7.
"""

from __future__ import annotations

import time
from collections.abc import Iterable
from statistics import mean
from typing import Final

from kvservice.commands.base.declare import CommandGroup
from kvservice.errors import RequestError
from kvservice.node.ports import ServerCall
from kvservice.observability.latency_buckets import doublings
from kvservice.observability.latency_monitor import LatencyEvent, LatencyMonitor
from kvservice.observability.stats import CommandStats
from kvservice.protocol.reply import Reply, Verbatim
from kvservice.protocol.table import Args, CommandSpec, Plane

GRAPH_COLUMNS: Final = 80
GRAPH_ROWS: Final = 4
GRAPH_MARKS: Final = " _o#"

HELP: Final = """
DOCTOR
    Return a report of what took too long, and what to do about it.
GRAPH <event>
    Return the samples of <event> as a drawing in text.
HISTORY <event>
    Return the samples of <event>: time in seconds, duration in milliseconds.
HISTOGRAM [<command> ...]
    Return how long commands took to be answered, as cumulated counts.
LATEST
    Return the newest and the longest sample of every event.
RESET [<event> ...]
    Remove the samples of some events, or of all.
"""

ADVICE: Final = {
    "command": "SLOWLOG GET names the commands; large values and KEYS are the usual reason.",
    "fast-command": "A fast command that is slow means that the machine is busy: look at its CPU and memory pressure.",
    "aof-fsync-always": "The disk takes long to sync the log: look for other writers on it, or choose a faster one.",
    "snapshot": "A slice of a snapshot took long: large values are encoded whole.",
    "expire-cycle": "Many keys expire at one time: spread their deadlines.",
    "eviction-cycle": "maxmemory is reached and keys give way: raise it, or store less.",
    "event-loop": "The process did not get to run in time: look at the CPU of the machine, and at SLOWLOG.",
}

command = CommandGroup("server", plane=Plane.SERVER)

command.container("latency", "Commands about latency.", HELP, since="2.8.13")


@command(
    "latency|doctor", "admin noscript loading stale", since="2.8.13",
    tips="nondeterministic_output request_policy:all_nodes response_policy:special",
)  # fmt: skip
def doctor(call: ServerCall, _args: Args) -> Reply:
    """Returns a report on latency spikes, as text."""
    return Verbatim(report(call.node.stats.latency).encode("utf-8", "surrogateescape"))


@command(
    "latency|graph event", "admin noscript loading stale", since="2.8.13",
    tips="nondeterministic_output request_policy:all_nodes response_policy:special",
)  # fmt: skip
def graph(call: ServerCall, args: Args) -> Reply:
    """Returns a text chart of an event's latency."""
    name = _text(args[2])
    event = call.node.stats.latency.events.get(name)
    if event is None:
        raise RequestError(f"No samples available for event '{name}'")
    return Verbatim(drawing(name, event, int(time.time())).encode("utf-8", "surrogateescape"))


@command(
    "latency|histogram [command+]", "admin noscript loading stale", since="7.0.0",
    complexity="O(N) where N is the number of commands that ran",
    tips="nondeterministic_output request_policy:all_nodes response_policy:special",
)  # fmt: skip
def histogram(call: ServerCall, args: Args) -> Reply:
    """Returns the latency distribution of commands.

    The name of a container stands for its subcommands.
    """
    counted = call.node.stats.commands
    specs: Iterable[CommandSpec] = [spec for spec, _stats in call.node.stats.public_commands()]
    if len(args) > 2:
        chosen = [spec for name in args[2:] if (spec := call.node.table.named(name)) is not None]
        specs = [leaf for spec in chosen for leaf in (spec, *spec.subcommands.values())]
    reply: dict[Reply, Reply] = {}
    for spec in specs:
        stats = counted.get(spec)
        if stats is not None and any(stats.buckets):
            reply[spec.name.encode()] = _distribution(stats)
    return reply


@command(
    "latency|history event", "admin noscript loading stale", since="2.8.13",
    tips="nondeterministic_output request_policy:all_nodes response_policy:special",
)  # fmt: skip
def history(call: ServerCall, args: Args) -> Reply:
    """Returns the latency samples of an event."""
    event = call.node.stats.latency.events.get(_text(args[2]))
    return [] if event is None else [[sample.unix_s, sample.milliseconds] for sample in event.samples]


@command(
    "latency|latest", "admin noscript loading stale", since="2.8.13",
    tips="nondeterministic_output request_policy:all_nodes response_policy:special",
)  # fmt: skip
def latest(call: ServerCall, _args: Args) -> Reply:
    """Returns the newest latency sample of every event."""
    return [
        [name.encode(), event.samples[-1].unix_s, event.samples[-1].milliseconds, event.max_ms]
        for name, event in call.node.stats.latency.events.items()
    ]


@command(
    "latency|reset [event+]", "admin noscript loading stale", since="2.8.13",
    tips="request_policy:all_nodes response_policy:all_succeeded",
)  # fmt: skip
def reset(call: ServerCall, args: Args) -> Reply:
    """Removes latency samples."""
    return call.node.stats.latency.forget([_text(name) for name in args[2:]])


def _distribution(stats: CommandStats) -> Reply:
    steps: dict[Reply, Reply] = dict(doublings(stats.buckets))
    return {b"calls": sum(stats.buckets), b"histogram_usec": steps}


def drawing(name: str, event: LatencyEvent, now_s: int) -> str:
    """Return the graph of LATENCY GRAPH: a column for each recent sample, with its age written below."""
    samples = list(event.samples)[-GRAPH_COLUMNS:]
    times = [sample.milliseconds for sample in samples]
    low, high = min(times), max(times)
    # A column is GRAPH_ROWS characters high. Each character has three marks, so that a height is one of twelve.
    steps = GRAPH_ROWS * (len(GRAPH_MARKS) - 1)
    heights = [1 + (steps - 1) * (ms - low) // (high - low) if high > low else 1 for ms in times]
    lines = [f"{name} - high {high} ms, low {low} ms (all time high {event.max_ms} ms)", "-" * GRAPH_COLUMNS]
    # The drawing begins with its upper row. A character is full where the column goes on above it.
    for row in reversed(range(GRAPH_ROWS)):
        filled = [min(max(height - row * (len(GRAPH_MARKS) - 1), 0), len(GRAPH_MARKS) - 1) for height in heights]
        lines.append("".join(GRAPH_MARKS[level] for level in filled).rstrip())
    ages = [short_age(now_s - sample.unix_s) for sample in samples]
    lines.append("")
    # Ages are written downwards, one character below the other, so that each stays under its column.
    lines += ["".join(age[at : at + 1] or " " for age in ages).rstrip() for at in range(max(map(len, ages)))]
    return "\n".join(lines) + "\n"


def short_age(seconds: int) -> str:
    """Return an age in its largest unit: 42s, 5m, 3h, 2d."""
    for unit, size in (("d", 86_400), ("h", 3600), ("m", 60)):
        if seconds >= size:
            return f"{seconds // size}{unit}"
    return f"{max(0, seconds)}s"


def report(monitor: LatencyMonitor) -> str:
    """Return what took too long, with advice."""
    if not monitor.threshold_ms and not monitor.events:
        return (
            "Latency monitoring is off, so there is nothing to report. Turn it on with\n"
            '"CONFIG SET latency-monitor-threshold <milliseconds>"; 100 is a good start.\n'
        )
    if not monitor.events:
        return f"No event took {monitor.threshold_ms} ms or longer since monitoring began.\n"
    lines = ["These events took too long:", ""]
    for number, (name, event) in enumerate(monitor.events.items(), start=1):
        times = [sample.milliseconds for sample in event.samples]
        span_s = event.samples[-1].unix_s - event.samples[0].unix_s
        lines.append(
            f"{number}. {name}: {len(times)} samples in {span_s} s, mean {mean(times):.0f} ms, "
            f"longest {event.max_ms} ms."
        )
        if name in ADVICE:
            lines.append(f"   {ADVICE[name]}")
    return "\n".join(lines) + "\n"


def _text(name: bytes) -> str:
    return name.decode("utf-8", "surrogateescape")
