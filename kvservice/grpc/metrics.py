"""Prometheus metrics of gRPC calls.

Guarantees: a call only increments integers (grpc/calls). A method that was never called has no samples.
Leaves to the caller: rendering and serving the metrics (http/admin).
Reference: Prometheus naming practice; grpc.StatusCode for the values of the label ``code``.
"""

from __future__ import annotations

from collections.abc import Iterator

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily
from prometheus_client.metrics_core import Metric
from prometheus_client.registry import Collector

from kvservice.grpc.calls import Gate
from kvservice.node.metrics import cumulated


class CallMetrics(Collector):
    """Collects call counts by method and status code, call durations, and request memory."""

    def __init__(self, gate: Gate) -> None:
        self._gate = gate

    def collect(self) -> Iterator[Metric]:
        """Yield all families."""
        calls = CounterMetricFamily(
            "redan_grpc_calls",
            "Finished calls; the code is CANCELLED if the client disconnected.",
            labels=["method", "code"],
        )
        running = GaugeMetricFamily("redan_grpc_calls_running", "Calls in progress.", labels=["method"])
        durations = HistogramMetricFamily(
            "redan_grpc_call_duration_seconds",
            "Time from the arrival of a unary call to its end, the wait for the log included.",
            labels=["method"],
        )
        for name, stats in sorted(self._gate.methods.items()):
            for code, count in sorted(stats.by_code.items()):
                calls.add_metric([name, code], count)
            if stats.running or stats.by_code:
                running.add_metric([name], stats.running)
            if any(stats.buckets):
                durations.add_metric([name], cumulated(stats.buckets), stats.nanoseconds / 1e9)
        yield calls
        yield running
        yield durations
        held = GaugeMetricFamily("redan_grpc_request_bytes", "Bytes of requests that have not been answered.")
        held.add_metric([], self._gate.requests.size_bytes + self._gate.requests.decoded.size_bytes)
        yield held
