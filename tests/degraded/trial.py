"""One cluster in one situation: its clients, what they observe, and the expectations that were not met.

Guarantees: times and elections count from the start of the situation until just before its faults end. Afterwards
every node, restarted if necessary, is searched for every acknowledged key.
"""

from __future__ import annotations

import math
import os
import re
import signal
import time
from collections.abc import Callable, Iterable
from contextlib import ExitStack, suppress
from functools import partial
from itertools import combinations, count, pairwise
from typing import Final, NamedTuple

from bench.lib import read_leases
from tests.degraded.clusters import FAILURES, NAMES, DegradedCluster, Finding
from tests.degraded.faults import NoEffectError, repeating, slow_links
from tests.degraded.waiting_clients import Address, Report, WaitingClients, waiting_clients
from tests.harness.waiting import TIMEOUT_S, until

WRITE_INTERVAL_S: Final = 0.05
STATUS_INTERVAL_S: Final = 0.5
FAULT_S: Final = 15.0
"""Longer than the 10 s after which an alarm or a hand-over is due."""
WRITES_MIN: Final = 2
BULK_VALUE_BYTES: Final = 250_000
BULK_KEYS: Final = 40
ALARMS_SHOWN: Final = 3
WAIT_S_MAX: Final = 10.0
"""The longest that a node may leave a client without an answer, and that a job may be delayed by it."""


class Write(NamedTuple):
    """An acknowledged write."""

    node: int
    key: bytes
    sent_s: float
    answered_s: float


def longest_pause_s(writes: Iterable[Write], began_s: float, ended_s: float) -> float:
    """Return the longest part of a period in which no write was acknowledged."""
    answers = sorted(write.answered_s for write in writes if began_s < write.answered_s < ended_s)
    return max(later - earlier for earlier, later in pairwise([began_s, *answers, ended_s]))


class Trial:
    """A situation is a function that takes a trial, adds faults to it, and states its expectations."""

    def __init__(self, cluster: DegradedCluster, baseline: float = math.nan) -> None:
        self.cluster = cluster
        self.figure = math.nan
        """What a trial of the earlier release has measured. The trial of this checkout gets it as ``baseline``."""
        self.baseline = baseline
        until(lambda: not cluster.findings(), lambda: f"a healthy cluster: {cluster.findings()}")
        self.leader = cluster.leader()
        """The leader at the start."""
        self.followers = [number for number in cluster.numbers if number != self.leader]
        self.nodes = [self.leader, *self.followers]
        self.faults = ExitStack()
        self.writes: list[Write] = []
        self.findings: dict[Finding, float] = {}
        """What the status has said, with the seconds after which it first did."""
        self.notes: list[str] = []
        self.failures: list[str] = []
        self.elections = 0
        self.peak_bytes = 0
        self.lost: int | None = None
        self._clients = ExitStack()
        self._waiting: WaitingClients | None = None
        self._key_numbers = count()
        self._killed: set[int] = set()
        self._first_term = cluster.term()
        self._began_s = self._ended_s = time.monotonic()

    def run(self, situation: Callable[[Trial], None], *, counts_lost: bool = True, has_readers: bool = False) -> None:
        """Go through a situation, end its faults, and look for lost writes."""
        # The faults end first, so that no client has to wait for its timeout.
        with self._clients, self.faults:
            for node in self.nodes:
                self._clients.enter_context(repeating(partial(self._write_small, node), WRITE_INTERVAL_S))
            self.expect_writes(self.nodes)
            if has_readers:
                self._clients.enter_context(read_leases.reading_at(self.resp_addresses()))
            self._began_s = time.monotonic()
            with repeating(self._observe, STATUS_INTERVAL_S):
                try:
                    situation(self)
                except FAILURES as error:
                    self.failures.append(f"a command failed: {error}")
                self._ended_s = time.monotonic()
            self.count_elections()
            self.measure_memory()
            stopped = set(self.cluster.numbers) - set(self.cluster.running())
            self.expect(stopped <= self._killed, f"{len(stopped - self._killed)} of the nodes exited")
        if not counts_lost:
            return
        for node in set(self.cluster.numbers) - set(self.cluster.running()):
            self.cluster.start_node(node)
        self.eventually(self._count_lost, "not every node answered reads after the faults")
        self.expect(not self.lost, "acknowledged writes were lost")

    # Faults and loads

    def delay_syncs(self, nodes: Iterable[int], sync_s: float) -> None:
        for node in nodes:
            self.faults.enter_context(self.cluster.disks[node].slow(sync_s))

    def slow_down_links(self, *, round_trip_s: float = 0, megabits: int = 1000, of: int | None = None) -> None:
        """Slow down all links between nodes, or those of one node."""
        pairs = [(NAMES[one], NAMES[other]) for one, other in combinations(self.nodes, 2) if of in (None, one, other)]
        self.faults.enter_context(slow_links(self.cluster.links, pairs, round_trip_s, megabits))

    def kill_leader(self) -> None:
        """Kill the current leader, or the first one if there is none."""
        leader = self.cluster.leader()
        victim = self.leader if leader is None else leader
        self.end_node(victim)
        self.notes.append(f"{NAMES[victim]} killed at {self.elapsed_s:.0f} s")

    def end_node(self, node: int, how: signal.Signals = signal.SIGKILL) -> None:
        """End a node with SIGKILL or SIGTERM, and wait until it has exited."""
        self.measure_memory()
        self._killed.add(node)
        if how is signal.SIGKILL:
            self.cluster.kill(node)
        else:
            self.expect(self.cluster.stop(node, TIMEOUT_S) == 0, f"{NAMES[node]} did not stop in order")

    def add_bulk_writes(self, *nodes: int) -> None:
        """Overwrite 10 MB of data at up to 5 MB/s, through the first of the nodes that takes the write."""
        numbers = count()

        def overwrite() -> None:
            self.cluster.put_anywhere(nodes, b"bulk:%d" % (next(numbers) % BULK_KEYS), os.urandom(BULK_VALUE_BYTES))

        self._clients.enter_context(repeating(overwrite, WRITE_INTERVAL_S))

    def add_waiting_clients(self) -> None:
        """Connect clients that wait for the log to every node of Redan, and start the situation's time anew."""
        if (cluster := self.cluster).side == "redan":
            # No situation harms the last node alone, so the writes for these clients go through that.
            nodes = [
                Address(NAMES[node], cluster.hosts[node], cluster.resp_ports[node], cluster.client_ports[node])
                for node in reversed(self.nodes)
            ]
            waiting = self._waiting = self._clients.enter_context(waiting_clients(nodes))
            until(lambda: all(waiting.report().served.values()), lambda: f"all to be served: {waiting.report()}")
        self._began_s = time.monotonic()

    def hold(self, seconds: float = FAULT_S) -> None:
        """Let the situation last until so many seconds after its start."""
        time.sleep(max(0, seconds - self.elapsed_s))

    # Expectations

    def expect(self, is_met: object, otherwise: str) -> None:
        if not is_met:
            self.failures.append(otherwise)

    def eventually(self, condition: Callable[[], object], otherwise: str, timeout_s: float = TIMEOUT_S) -> bool:
        """Wait for a condition; return whether it was met."""
        try:
            until(condition, ignoring=FAILURES, timeout_s=timeout_s)
        except TimeoutError:
            self.failures.append(f"{otherwise} within {timeout_s:.0f} s")
            return False
        return True

    def expect_writes(self, nodes: list[int], when: str = "", timeout_s: float = TIMEOUT_S) -> None:
        """Expect each of the nodes to acknowledge writes that are sent from now on."""
        now_s = time.monotonic()

        def all_have_written() -> bool:
            writers = [write.node for write in self.writes_since(now_s)]
            return all(writers.count(node) >= WRITES_MIN for node in nodes)

        self.eventually(all_have_written, f"writes did not resume {when}".strip(), timeout_s)

    def expect_elections(self, at_most: int, when: str = "in all") -> None:
        self.expect(self.count_elections() <= at_most, f"elections {when}: {self.elections}, above {at_most}")

    def expect_alarm(self, resource: str, nodes: Iterable[int] = ()) -> None:
        """Expect that alarms have named a resource and each of the nodes."""
        texts = [f"{each.title} {each.advice}" for each in list(self.findings) if each.is_alarm]
        relevant = " ".join(text for text in texts if re.search(resource, text, re.IGNORECASE))
        is_named = relevant and all(NAMES[node] in relevant for node in nodes)
        # The health check of etcd gives no causes.
        self.expect(is_named or self.cluster.side == "etcd", "no alarm named the cause")

    def expect_served_or_sent_away(self, node: int) -> None:
        """Expect that no waiting client was left without an answer, and that only one node has disconnected any."""
        if (report := self._expect_all_jobs()) is None:
            return
        self.expect_nobody_disconnected(but_by=node)
        longest_s, longest = max((seconds, name) for name, seconds in report.waited_s.items())
        self.expect(longest_s <= WAIT_S_MAX, f"the {longest} got nothing for {longest_s:.0f} s")
        self.expect(report.job_delays_s[0] <= WAIT_S_MAX, f"a job was delayed by {report.job_delays_s[0]:.0f} s")
        waits = f"waits of up to {longest_s:.1f} s, and {report.job_delays_s[0]:.1f} s for one of {report.jobs} jobs"
        self.notes.append(f"{len(report.disconnected)} of {len(report.served)} waiting clients sent away; {waits}")

    def expect_waiting_clients_undisturbed(self) -> None:
        """Expect that all waiting clients have kept their connections, and that every job has reached one worker."""
        self._expect_all_jobs()
        self.expect_nobody_disconnected()

    def expect_nobody_disconnected(self, but_by: int | None = None) -> None:
        spared = "" if but_by is None else f" of {NAMES[but_by]}"
        names = [] if self._waiting is None else self._waiting.report().disconnected
        names = [name for name in names if not (spared and name.endswith(spared))]
        self.expect(not names, f"disconnected: {', '.join(names)}")

    def _expect_all_jobs(self) -> Report | None:
        if (waiting := self._waiting) is None:
            return None
        self.eventually(
            lambda: not waiting.report(keeps_producing=False).jobs_missing, "not every job reached a worker", FAULT_S
        )
        report = waiting.report()
        self.expect(not report.jobs_repeated, f"{report.jobs_repeated} jobs were delivered twice")
        return report

    def verify_delay(self, since_s: float, delay_s: float) -> None:
        """Raise NoEffectError if a write was quicker than the faults allow. A busy machine cannot cause that."""
        if early := [write for write in self.writes_since(since_s) if write.answered_s - write.sent_s < delay_s]:
            raise NoEffectError(f"{len(early)} writes were acknowledged in less than {delay_s} s")

    # Observations

    @property
    def elapsed_s(self) -> float:
        return time.monotonic() - self._began_s

    def resp_addresses(self) -> list[read_leases.Address]:
        """Return the addresses of Redan's running nodes, in the order A, B, C."""
        cluster = self.cluster
        return [(cluster.resp_ports[node], cluster.hosts[node]) for node in self.nodes if node in cluster.running()]

    def writes_since(self, since_s: float) -> list[Write]:
        return [write for write in self.writes if write.sent_s >= since_s]

    def count_elections(self) -> int:
        self.elections = max(self.elections, self.cluster.term() - self._first_term)
        return self.elections

    def measure_memory(self) -> int:
        self.peak_bytes = max(self.cluster.peak_bytes(), self.peak_bytes)
        return self.peak_bytes

    def longest_pause_s(self) -> float:
        return longest_pause_s(self.writes, self._began_s, self._ended_s)

    def status_text(self) -> str:
        """Return the first thing that the status said, and its first kinds of alarms, each with its time."""
        shown: dict[str, str] = {}
        for finding, after_s in self.findings.items():
            if finding.is_alarm or not shown:
                # A title that differs only in a figure or a node is the same kind of alarm.
                shown.setdefault(re.sub(r"\d[\d.,]*", "", finding.title), f"{finding.title} ({after_s:.0f} s)")
        return self.by_role("; ".join(list(shown.values())[: 1 + ALARMS_SHOWN])) or "Healthy"

    def by_role(self, text: str) -> str:
        """Call the first leader A, its followers B and C, and a new member D, so that rows can be compared."""
        for node, letter in zip([*self.nodes, len(self.nodes)], "ABCD", strict=True):
            text = re.sub(rf"\b{NAMES[node]}\b", letter, text)
        return text

    def _write_small(self, node: int) -> None:
        key, sent_s = b"checked:%d" % next(self._key_numbers), time.monotonic()
        with suppress(*FAILURES):
            self.cluster.put(node, key, b"1")
            self.writes.append(Write(node, key, sent_s, time.monotonic()))

    def _observe(self) -> None:
        self.measure_memory()
        for finding in self.cluster.findings():
            self.findings.setdefault(finding, self.elapsed_s)

    def _count_lost(self) -> bool:
        keys = [write.key for write in self.writes]
        self.lost = len(set().union(*(self.cluster.missing(node, keys) for node in self.cluster.numbers)))
        return True
