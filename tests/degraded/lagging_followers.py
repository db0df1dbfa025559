"""Situations in which followers store the log at once, but apply it more slowly than a saturated leader writes it.

An update of a large document makes a short entry that takes long to apply, so no limit in bytes holds it back.
"""

from __future__ import annotations

import json
import signal
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from functools import partial
from statistics import median
from threading import Event
from typing import Final

from bench.lib.baseline import COMMIT
from bench.lib.read_leases import local_shares, reads_at
from bench.lib.resp_client import encode
from bench.lib.servers import cpu_seconds
from tests.degraded.clusters import FAILURES, NAMES
from tests.degraded.faults import NoEffectError, repeating, throttled
from tests.degraded.trial import STATUS_INTERVAL_S, WRITE_INTERVAL_S, Trial, longest_pause_s
from tests.harness.waiting import TIMEOUT_S, until

DOCUMENT: Final = json.dumps({"lines": [{"sku": f"item-{n}", "count": 1, "note": "x" * 50} for n in range(1000)]})
UPDATE: Final = encode(b"JSON.NUMINCRBY", b"order", b"$.lines[5].count", b"1")
CLIENTS: Final = 8
PIPELINE: Final = 10
CORE_SHARE: Final = 0.4
PERIOD_S: Final = 0.1
SHORT_LOAD_S: Final = 4.0
"""Gives a limited follower about twice as many seconds of work."""
RESUME_NOISE_S: Final = 0.25
"""Two runs of one program differ by this much: the random part of an election timeout, and the writers' interval."""
PAUSE_S_MAX: Final = 5.0
"""The timeout that the manual recommends for clients."""


def rate_with_one_slow_follower(trial: Trial, seconds: int) -> None:
    trial.faults.enter_context(_limited(trial, trial.followers[0]))
    with _updating(trial, trial.leader) as updates:
        trial.figure = _hold_load(trial, updates, seconds)


def one_slow_follower(trial: Trial, seconds: int) -> None:
    cluster, slow = trial.cluster, trial.followers[0]
    trial.faults.enter_context(_limited(trial, slow))
    with _updating(trial, trial.leader) as updates:
        _expect_rate(trial, _hold_load(trial, updates, seconds), 0.9, trial.baseline, f"of {COMMIT}")
        _end_leader(trial, signal.SIGTERM, resume_s_max=1)
    # The slow follower keeps most of its backlog meanwhile, so the second failover needs no second long load.
    cluster.start_node(trial.leader)
    until(partial(cluster.is_ready, trial.leader), "the former leader to be ready")
    if (leader := _leader(trial)) == slow:
        trial.failures.append("the slow follower leads, so SIGKILL was not tried")
        return
    _wait_until_applied(trial, trial.leader, _index(trial, leader, "commit"))
    with _updating(trial, leader):
        time.sleep(SHORT_LOAD_S)
        _end_leader(trial, signal.SIGKILL, resume_s_max=1)


def two_slow_followers(trial: Trial, seconds: int) -> None:
    cluster, unready = trial.cluster, set()
    possible_rate = _rate_of_applying(trial, trial.followers[0])
    until(lambda: not cluster.findings() and all(map(cluster.is_ready, trial.nodes)), "a healthy cluster")
    trial.add_waiting_clients()
    trial.findings.clear()
    for node in trial.followers:
        trial.faults.enter_context(_limited(trial, node))

    def probe() -> None:
        unready.update(NAMES[node] for node in trial.followers if not cluster.is_ready(node))

    with _updating(trial, trial.leader) as updates:
        pid = cluster.pids[trial.followers[0]]
        used_s = cpu_seconds(pid)
        with repeating(probe, STATUS_INTERVAL_S):
            rate = _hold_load(trial, updates, seconds)
        # The machine may have been slower before the load, so the follower's speed during the load counts too.
        possible_rate = max(possible_rate, CORE_SHARE * rate * seconds / (cpu_seconds(pid) - used_s))
        _expect_rate(trial, rate, 0.7, possible_rate, "that a follower can apply")
        trial.expect(not unready, f"not always ready: {', '.join(sorted(unready))}")
        trial.expect_nobody_disconnected()
        _end_leader(trial, signal.SIGKILL, resume_s_max=3)


def pause_with_restarted_follower(trial: Trial, seconds: int) -> None:
    with _updating(trial, trial.leader) as updates:
        trial.figure = _restart_far_behind(trial, updates, seconds)


def restarted_follower(trial: Trial, seconds: int) -> None:
    with _updating(trial, trial.leader) as updates:
        late_s = _restart_far_behind(trial, updates, seconds) - trial.baseline
        trial.expect(late_s <= RESUME_NOISE_S, f"writes resumed {late_s:.2f} s later than on {COMMIT}")
        since_s, behind = time.monotonic(), trial.followers[0]

        def has_caught_up() -> bool:
            committed = _index(trial, trial.leader, "commit")
            time.sleep(1)
            return _index(trial, behind, "applied") >= committed and trial.cluster.is_ready(behind)

        if trial.eventually(has_caught_up, f"{NAMES[behind]} did not catch up", TIMEOUT_S + 2 * seconds):
            trial.notes.append(f"{NAMES[behind]} caught up in {time.monotonic() - since_s:.0f} s")
        trial.notes.append(f"meanwhile {_rate(updates, since_s):.0f} updates/s, {_latencies(trial, since_s)}")
        pause_s = longest_pause_s(trial.writes, since_s, time.monotonic())
        trial.expect(pause_s <= PAUSE_S_MAX, f"writes stopped again for {pause_s:.1f} s")


def _restart_far_behind(trial: Trial, updates: list[float], seconds: int) -> float:
    """Let one follower miss the load, and then take the other's place; return the seconds until writes resume."""
    behind, other = trial.followers
    trial.end_node(behind)
    _hold_load(trial, updates, seconds)
    trial.end_node(other)
    since_s = time.monotonic()
    trial.cluster.start_node(behind)
    pause_s = _pause_s(trial, since_s)
    trial.notes.append(f"writes resumed {pause_s:.2f} s after the restart")
    return pause_s


def _limited(trial: Trial, node: int) -> AbstractContextManager[None]:
    # The followers take turns. On two cores, they would otherwise compete, and get 30 % each instead of 40 %.
    offset_s = PERIOD_S / 2 * trial.followers.index(node)
    return throttled(trial.cluster.pids[node], CORE_SHARE * PERIOD_S, PERIOD_S, offset_s)


@contextmanager
def _updating(trial: Trial, node: int) -> Iterator[list[float]]:
    """Saturate a node with updates; yield the growing list of the times at which they were acknowledged."""
    updates: list[float] = []
    stopping = Event()

    def update_until_error() -> None:
        try:
            with trial.cluster.client(node) as client:
                while not stopping.is_set():
                    client.socket.sendall(UPDATE * PIPELINE)
                    for _ in range(PIPELINE):
                        if not isinstance(client.reply(), bytes):
                            return
                        updates.append(time.monotonic())
        except FAILURES:
            return

    trial.cluster.call(node, b"JSON.SET", b"order", b"$", DOCUMENT.encode())
    with ExitStack() as clients:
        for _ in range(CLIENTS):
            clients.enter_context(repeating(update_until_error, WRITE_INTERVAL_S))
        clients.callback(stopping.set)
        yield updates
    if not updates:
        raise NoEffectError("no update was acknowledged")


def _hold_load(trial: Trial, updates: list[float], seconds: int) -> float:
    """Let the load run, note what other clients see of it, and return its rate."""
    addresses = trial.resp_addresses()
    reads = reads_at(addresses)
    since_s, elections = time.monotonic(), trial.count_elections()
    time.sleep(seconds)
    rate = _rate(updates, since_s)
    trial.notes.append(f"{rate:.0f} updates/s, {_latencies(trial, since_s)}")
    if shares := local_shares(reads_at(addresses, reads)):
        trial.notes.append(f"local reads {shares}")
    if trial.cluster.count_events(trial.leader, "writes_slowed"):
        trial.notes.append("the leader slowed the writes")
    elections = trial.count_elections() - elections
    trial.notes.append(f"during the load: {elections} elections, status [{trial.status_text()}]")
    trial.expect(not elections, "the load caused an election")
    titles = [finding.title for finding in list(trial.findings)]
    trial.expect(not any("disk" in title.lower() for title in titles), "the status blamed a disk")
    return rate


def _rate_of_applying(trial: Trial, node: int) -> float:
    """Return how many updates a second a limited follower applies from a backlog, while the other nodes are idle."""
    trial.cluster.signal(node, signal.SIGSTOP)
    with _updating(trial, trial.leader) as updates:
        time.sleep(SHORT_LOAD_S)
    committed = _index(trial, trial.leader, "commit")
    with _limited(trial, node):
        since_s = time.monotonic()
        _wait_until_applied(trial, node, committed)
        rate = len(updates) / (time.monotonic() - since_s)
    if trial.cluster.count_events(node, "snapshot_received"):
        raise NoEffectError("the follower got a snapshot instead of a backlog")
    return rate


def _expect_rate(trial: Trial, rate: float, share_min: float, full_rate: float, whose: str) -> None:
    trial.notes.append(f"{rate / full_rate:.2f} of the {full_rate:.0f} updates/s {whose}")
    trial.expect(rate >= share_min * full_rate, f"the rate is below {share_min} of that")


def _end_leader(trial: Trial, how: signal.Signals, resume_s_max: float) -> None:
    leader, slow = _leader(trial), trial.followers[0]
    lag = max(0, _index(trial, leader, "commit") - _index(trial, slow, "applied"))
    since_s = time.monotonic()
    trial.end_node(leader, how)
    pause_s = _pause_s(trial, since_s)
    trial.notes.append(f"{how.name} with {NAMES[slow]} {lag} entries behind: no write for {pause_s:.2f} s")
    trial.expect(pause_s <= resume_s_max, f"writes did not resume within {resume_s_max} s of {how.name}")


def _pause_s(trial: Trial, since_s: float) -> float:
    """Wait for a write that is sent from now on; return the longest time without one since an earlier moment."""
    now_s = time.monotonic()
    trial.eventually(partial(trial.writes_since, now_s), "writes did not resume")
    return longest_pause_s(trial.writes_since(since_s), since_s, time.monotonic())


def _rate(updates: list[float], since_s: float) -> float:
    return sum(at_s >= since_s for at_s in updates) / (time.monotonic() - since_s)


def _latencies(trial: Trial, since_s: float) -> str:
    """Describe the acknowledged SETs of the trial's occasional writer at each running node."""
    writes, running, texts = trial.writes_since(since_s), trial.cluster.running(), []
    for node in filter(running.__contains__, trial.nodes):
        times_ms = [1000 * (write.answered_s - write.sent_s) for write in writes if write.node == node]
        figures = f"{median(times_ms):.0f}/{max(times_ms):.0f} of {len(times_ms)}" if times_ms else "none"
        texts.append(f"{NAMES[node]} {figures}")
    return f"SET in ms (median/max) at {', '.join(texts)}"


def _leader(trial: Trial) -> int:
    return until(lambda: {trial.cluster.leader()} - {None}, "a leader").pop()


def _wait_until_applied(trial: Trial, node: int, index: int) -> None:
    until(lambda: _index(trial, node, "applied") >= index, f"{NAMES[node]} to apply its backlog", ignoring=FAILURES)


def _index(trial: Trial, node: int, kind: str) -> int:
    with trial.cluster.client(node) as client:
        return int(client.info(b"raft")[f"raft_{kind}_index"])
