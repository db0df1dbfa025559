"""The Prometheus metrics of a node, built from the node's own counters at the time of a scrape.

Guarantees: commands only update plain integers and lists, and never touch a metric object. Metrics use base units
(seconds, bytes), counters end in _total, and every family has HELP; p50, p95 and p99 can be derived from the
histograms. A counter restarts at zero with the process, and after CONFIG RESETSTAT.
Leaves to the caller: rendering and serving (http/admin). Scrapes run on the thread of the event loop.
Layout: gauges and counters are declared in node/info_fields; histograms are built here.
Reference: Prometheus naming practice. observability/latency_buckets has four buckets for each doubling of the latency;
they are merged into one here, so that a command takes 24 lines instead of 104.
"""

import platform
from collections.abc import Collection, Iterator, Sequence
from itertools import accumulate, chain
from typing import Final

from prometheus_client import CollectorRegistry, GCCollector, ProcessCollector
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily
from prometheus_client.metrics_core import Metric
from prometheus_client.registry import Collector

from kvservice.node.info_fields import FIGURES, REDAN_VERSION, LabeledFigure
from kvservice.node.info_sample import Reading, Value
from kvservice.node.this_node import ThisNode
from kvservice.observability.latency_buckets import BUCKET_ENDS_US, BUCKETS
from kvservice.observability.loop_lag import LoopLag

OF_THE_LOG: Final = frozenset({"Persistence", "Replication", "Raft"})
"""The INFO sections that have no values before the log is open."""
# From 16 us, which no durable write beats, to 67 s, where every client has given up: 23 bounds.
FIRST_BOUND_BITS: Final = 4
LAST_BOUND_BITS: Final = 26
_BOUNDS: Final = tuple(
    (bits, repr((1 << bits) / 1e6)) for bits in range(FIRST_BOUND_BITS, LAST_BOUND_BITS + 1)
)  # fmt: skip
# Sums count each latency as the middle of its bucket. That is off by an eighth at most, and the errors tend to cancel.
_BUCKET_STARTS_US: Final = (0, *(end + 1 for end in BUCKET_ENDS_US[:-1]))
_BUCKET_MIDDLES_US: Final = tuple(
    (start + end) / 2 for start, end in zip(_BUCKET_STARTS_US, BUCKET_ENDS_US, strict=True)
)


class _LabeledByShard(CollectorRegistry):
    """Gives every sample the label ``shard`` once the cluster is prepared, so that rules can tell Raft groups apart."""

    def __init__(self, node: ThisNode) -> None:
        super().__init__()
        self._node = node

    def collect(self) -> Iterator[Metric]:
        """Yield every family."""
        shard_map = self._node.shard_map
        label = {"shard": str(shard_map.number)} if shard_map.plan is not None else {}
        for family in super().collect():
            if label:
                family.samples = [sample._replace(labels=sample.labels | label) for sample in family.samples]
            yield family


def node_registry(node: ThisNode, loop_lag: LoopLag) -> CollectorRegistry:
    """Return a registry with the metrics that exist from the start, also while the data is loading."""
    registry = _LabeledByShard(node)
    registry.register(NodeMetrics(node, loop_lag))
    ProcessCollector(registry=registry)
    GCCollector(registry=registry)
    return registry


def add_log_metrics(registry: CollectorRegistry, node: ThisNode) -> None:
    """Add the metrics of the log, snapshots and Raft. Call it once, when they exist and before the replay."""
    registry.register(LogMetrics(node))


class NodeMetrics(Collector):
    """Metrics of process, commands, clients and keyspace."""

    def __init__(self, node: ThisNode, loop_lag: LoopLag) -> None:
        self._node = node
        self._loop_lag = loop_lag

    def collect(self) -> Iterator[Metric]:
        """Yield every family."""
        labels = {"version": REDAN_VERSION, "python": platform.python_version(), "node": self._node.config.name}
        build = GaugeMetricFamily("redan_build_info", "Version of the program; always 1.", labels=list(labels))
        build.add_metric(list(labels.values()), 1)
        yield build
        lag = HistogramMetricFamily(
            "redan_event_loop_lag_seconds",
            "How late timers fire; above 10 ms, a slow command or a lack of CPU is delaying the node.",
        )
        lag.add_metric([], cumulated(self._loop_lag.histogram), self._loop_lag.total_seconds)
        yield lag
        latency = HistogramMetricFamily(
            "redan_command_duration_seconds",
            "Time from the arrival of a command to its reply, including the wait for the log; the sum is an estimate.",
            labels=["command"],
        )
        for spec, counts in self._node.stats.public_commands():
            if any(counts.buckets):
                estimate = sum(map(float.__mul__, _BUCKET_MIDDLES_US, map(float, counts.buckets))) / 1e6
                latency.add_metric([spec.name], cumulated(counts.buckets), estimate)
        yield latency
        yield from figures(self._node, FIGURES.keys() - OF_THE_LOG)


class LogMetrics(Collector):
    """Metrics of log, snapshots and consensus."""

    def __init__(self, node: ThisNode) -> None:
        self._node = node

    def collect(self) -> Iterator[Metric]:
        """Yield every family."""
        wal = self._node.wal_stats
        # Bucket b of the log's own counts holds durations of b bits of microseconds: less than 1 << b.
        below = list(accumulate(wal.sync_buckets))
        steps = [(bound, float(below[bits])) for bits, bound in _BOUNDS if bits < len(below) - 1]
        fsync = HistogramMetricFamily("redan_wal_fsync_duration_seconds", "How long the disk takes to sync the log.")
        fsync.add_metric([], [*steps, ("+Inf", float(below[-1]))], wal.sync_seconds)
        yield fsync
        yield from figures(self._node, OF_THE_LOG)


def figures(node: ThisNode, sections: Collection[str]) -> Iterator[Metric]:
    """Yield the metrics that node/info_fields declares in the given sections."""
    reading = Reading(node)
    for figure in chain.from_iterable(FIGURES[section] for section in FIGURES if section in sections):
        if isinstance(figure, LabeledFigure):
            by_label = (figure.read_public or figure.read)(reading)
            for part, (name, text) in figure.metrics.items():
                if by_label is None:
                    break
                family = _family(name, text, [figure.label])
                for label, parts in by_label.items():
                    family.add_metric([label], _in_base_units(part, parts[part]))
                yield family
        elif figure.metric and (value := figure.read(reading)) is not None:
            family = _family(figure.metric, figure.help, [])
            family.add_metric([], float(value))
            yield family


def _family(name: str, text: str, labels: list[str]) -> CounterMetricFamily | GaugeMetricFamily:
    kind = CounterMetricFamily if name.endswith("_total") else GaugeMetricFamily
    return kind(name, text, labels=labels)


def _in_base_units(part: str, value: Value) -> float:
    """Return a value of INFO in the units of Prometheus."""
    assert value is not None
    return float(value) / 1e6 if part == "usec" else float(value)


def cumulated(histogram: Sequence[int]) -> list[tuple[str, float]]:
    """Merge a latency histogram to one bucket for each doubling; return (bound in seconds, count below it)."""
    below = list(accumulate(histogram))
    # The latencies below 1 << bits are those in the buckets before 4 * (bits - 1).
    steps = [(bound, float(below[4 * (bits - 1) - 1])) for bits, bound in _BOUNDS if 4 * (bits - 1) <= BUCKETS]
    return [*steps, ("+Inf", float(below[-1]))]
