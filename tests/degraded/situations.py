"""The situations, and what is expected in each. In all of them, no node may exit and no acknowledged write be lost."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, NamedTuple

from bench.lib.chart import CHART_SETTINGS
from bench.lib.clusters import ClusterSide
from tests.degraded import lagging_followers
from tests.degraded.clusters import FAILURES, MIB, NAMES
from tests.degraded.faults import NoEffectError, throttled
from tests.degraded.large_data import many_keys, overload
from tests.degraded.trial import Trial
from tests.harness.waiting import TIMEOUT_S, until

HUNG_S: Final = 3600.0
MEGABITS: Final = 20
ROUND_TRIP_S: Final = 0.2
ADAPTING_S: Final = 10.0
"""Nodes need 8 s to get used to a longer round trip. A large value before that can cause an election."""
BEFORE_KILL_S: Final = 4.0
FAILOVER_ELECTIONS_MAX: Final = 4
"""Allows for split votes, and for timeouts that have yet to back off."""
VOLUME_BYTES: Final = 8192 * MIB
SMALL_VOLUME_BYTES: Final = 640 * MIB
"""Just large enough for an empty node to raise no alarm."""
FILLED_VOLUME_BYTES: Final = 256 * MIB
REFUSING_S: Final = 10.0
STANDING_STILL_S: Final = 30.0
"""Bulk writes fill the leader's window for a follower within seconds. Its clients must have left long before this."""


class Situation(NamedTuple):
    title: str
    run: Callable[[Trial], None]
    sides: Sequence[ClusterSide] = ("redan", "etcd")
    volume_bytes: int | None = VOLUME_BYTES
    options: Sequence[str] = ()
    run_baseline: Callable[[Trial], None] | None = None
    """Runs first, on the release of bench/lib/baseline.py, and sets ``Trial.figure``."""


def slow_leader_disk(trial: Trial) -> None:
    trial.add_waiting_clients()
    trial.delay_syncs([trial.leader], 0.2)
    trial.hold()
    trial.expect_writes(trial.nodes)
    trial.expect_waiting_clients_undisturbed()
    trial.expect_elections(at_most=1)


def slow_disks(trial: Trial, sync_s: float) -> None:
    trial.add_waiting_clients()
    trial.delay_syncs(trial.nodes, sync_s)
    _fail_over(trial, sync_s)


def slow_follower_disk(trial: Trial) -> None:
    trial.add_waiting_clients()
    trial.delay_syncs(trial.followers[:1], 2)
    trial.hold(STANDING_STILL_S)
    _expect_others_undisturbed(trial)
    trial.expect_waiting_clients_undisturbed()


def hung_follower_disk(trial: Trial) -> None:
    hung, other = trial.followers
    trial.add_waiting_clients()
    trial.delay_syncs([hung], HUNG_S)
    trial.add_bulk_writes(other)
    trial.hold(STANDING_STILL_S)
    _expect_others_undisturbed(trial)
    trial.expect_served_or_sent_away(hung)
    trial.expect_alarm("disk", [hung])


def full_follower_volume(trial: Trial) -> None:
    full, other = trial.followers
    trial.add_waiting_clients()
    trial.faults.enter_context(trial.cluster.filled_volume(full))
    trial.add_bulk_writes(other)
    until(partial(trial.cluster.count_events, full, "log_waits_for_space"), "the log to run out of space")
    trial.notes.append(f"the log waits at {trial.elapsed_s:.0f} s")
    trial.hold(trial.elapsed_s + STANDING_STILL_S)
    _expect_others_undisturbed(trial)
    trial.expect_served_or_sent_away(full)
    trial.expect_alarm("disk", [full])


def hung_leader_disk(trial: Trial) -> None:
    trial.add_waiting_clients()
    trial.delay_syncs([trial.leader], HUNG_S)
    trial.add_bulk_writes(trial.followers[1])
    _expect_hand_over(trial)
    trial.hold(STANDING_STILL_S)
    trial.expect_served_or_sent_away(trial.leader)
    trial.expect_alarm("disk", [trial.leader])


def two_hung_disks(trial: Trial) -> None:
    trial.add_waiting_clients()
    trial.delay_syncs(trial.followers, HUNG_S)
    hung_s = time.monotonic()
    trial.hold()
    trial.expect_alarm("disk", trial.followers)
    try:
        trial.cluster.put(trial.leader, b"refused", b"1")
        trial.failures.append("a write was acknowledged without a majority")
    except FAILURES as error:
        trial.expect(not isinstance(error, TimeoutError), "a new write got no error")
    trial.verify_delay(hung_s, HUNG_S)
    trial.expect_nobody_disconnected()
    trial.expect_elections(at_most=FAILOVER_ELECTIONS_MAX)


def full_volumes(trial: Trial) -> None:
    cluster, value = trial.cluster, os.urandom(MIB)
    trial.add_waiting_clients()
    trial.faults.callback(cluster.resize_volumes, VOLUME_BYTES)
    cluster.resize_volumes(FILLED_VOLUME_BYTES)
    cluster.put(trial.leader, b"kept", value)
    keys = _fill_volumes(trial)
    trial.expect_alarm("no disk space|is full")
    reads = list(cluster.ask_all(partial(cluster.get, key=b"kept")).values()).count(value)
    trial.expect(reads == len(trial.nodes), f"{reads} of the nodes answered a read")
    if reads < len(trial.nodes):
        return
    for key in keys:
        cluster.delete(trial.leader, key)
    trial.expect_writes(trial.nodes)
    trial.expect_waiting_clients_undisturbed()
    trial.expect_elections(at_most=1)


def long_round_trips(trial: Trial) -> None:
    trial.slow_down_links(round_trip_s=ROUND_TRIP_S)
    _fail_over(trial, ROUND_TRIP_S)


def slow_follower_link(trial: Trial) -> None:
    slow, other = trial.followers
    trial.slow_down_links(megabits=MEGABITS, of=slow)
    trial.add_bulk_writes(other)
    _expect_others_undisturbed(trial)


def largest_value(trial: Trial, *, through_leader: bool) -> None:
    trial.add_waiting_clients()
    trial.slow_down_links(megabits=MEGABITS)
    _write_largest_value(trial, trial.leader if through_leader else trial.followers[0])
    trial.hold()
    trial.expect_writes(trial.nodes)
    trial.expect_waiting_clients_undisturbed()
    trial.expect_elections(at_most=0)


def all_slow(trial: Trial) -> None:
    trial.slow_down_links(round_trip_s=ROUND_TRIP_S, megabits=MEGABITS)
    trial.delay_syncs(trial.nodes, 2)
    trial.hold(ADAPTING_S)
    trial.add_waiting_clients()
    _write_largest_value(trial, trial.leader)
    trial.expect_alarm("large write", [trial.leader])
    _fail_over(trial, 2 + ROUND_TRIP_S)


def cut_link(trial: Trial) -> None:
    links, ends = trial.cluster.links, [trial.leader, trial.followers[0]]
    leader, follower = (NAMES[node] for node in ends)
    trial.faults.callback(links.heal)
    links.cut(leader, follower)
    links.cut(follower, leader)
    _expect_others_undisturbed(trial)
    trial.expect_alarm("reach|link", ends)
    advice = " ".join(finding.advice for finding in list(trial.findings))
    trial.expect("ctl remove" not in advice, "the status advised removing a running node")


def throttled_leader(trial: Trial) -> None:
    trial.faults.enter_context(throttled(trial.cluster.pids[trial.leader], running_s=0.05, period_s=0.35))
    _expect_hand_over(trial)


def throttled_follower(trial: Trial) -> None:
    trial.faults.enter_context(throttled(trial.cluster.pids[trial.followers[0]], running_s=0.005, period_s=0.1))
    trial.add_bulk_writes(trial.followers[1])
    _expect_others_undisturbed(trial)


def _fill_volumes(trial: Trial) -> list[bytes]:
    """Add keys until the refusals last, since a snapshot can make room again; return those that were written."""
    keys, written_s = [], trial.elapsed_s
    while trial.elapsed_s < written_s + REFUSING_S:
        if len(keys) * MIB > FILLED_VOLUME_BYTES:
            raise NoEffectError("the volumes took more than their size")
        if trial.cluster.put_anywhere(trial.nodes, key := b"filler:%d" % len(keys), os.urandom(MIB)):
            keys.append(key)
            written_s = trial.elapsed_s
        else:
            time.sleep(0.5)
    trial.notes.append(f"full at {written_s:.0f} s, with {len(keys)} MiB")
    return keys


def _fail_over(trial: Trial, write_s_min: float) -> None:
    """Expect the cluster to keep its leader, and to elect another one when that is killed."""
    since_s = time.monotonic()
    trial.expect_writes(trial.nodes, "before the kill", TIMEOUT_S / 2)
    trial.hold(BEFORE_KILL_S)
    trial.expect_elections(at_most=0, when="before the kill")
    # An election that takes longer than cut_off_after_ms sends clients away, as it is meant to.
    trial.expect_nobody_disconnected()
    trial.kill_leader()
    trial.hold()
    trial.expect_writes(trial.cluster.running())
    trial.expect_elections(at_most=FAILOVER_ELECTIONS_MAX)
    trial.verify_delay(since_s, write_s_min)


def _expect_others_undisturbed(trial: Trial) -> None:
    trial.hold()
    trial.expect_writes([trial.leader, trial.followers[1]])
    trial.expect_elections(at_most=0)


def _expect_hand_over(trial: Trial) -> None:
    if trial.eventually(lambda: trial.cluster.leader() in trial.followers, "no other node took over"):
        trial.notes.append(f"new leader at {trial.elapsed_s:.0f} s")
        trial.hold()
        trial.expect_writes(trial.followers)
    trial.expect_elections(at_most=2)


def _write_largest_value(trial: Trial, node: int) -> None:
    value = os.urandom(trial.cluster.value_bytes_max())
    size, transfer_s = f"{len(value) / MIB:.3g} MiB", len(value) * 8 / (MEGABITS * 1e6)
    sent_s = time.monotonic()
    try:
        # From a follower, the value crosses two links.
        trial.cluster.put(node, b"largest", value, TIMEOUT_S + 2 * transfer_s)
    except FAILURES as error:
        trial.failures.append(f"the write of {size} failed: {error}")
        return
    took_s = time.monotonic() - sent_s
    if took_s < transfer_s:
        raise NoEffectError(f"{size} were replicated in {took_s:.1f} s")
    trial.notes.append(f"{size} written in {took_s:.1f} s")
    trial.eventually(lambda: trial.cluster.get(node, b"largest") == value, "the value was not read back")


def situations(overload_s: int, keys: int, updates_s: int) -> dict[str, Situation]:
    """Return the situations by name. In their titles, A is the first leader, and B and C are its followers."""
    only_redan = partial(Situation, sides=("redan",))
    return {
        "slow-leader-disk": Situation("A's syncs take 200 ms", slow_leader_disk),
        "syncs-350ms": Situation("All syncs take 350 ms; leader killed", partial(slow_disks, sync_s=0.35)),
        "syncs-2s": Situation("All syncs take 2 s; leader killed", partial(slow_disks, sync_s=2)),
        "slow-follower-disk": only_redan("B's syncs take 2 s", slow_follower_disk),
        "hung-follower-disk": Situation("B's disk hangs; bulk writes", hung_follower_disk),
        "hung-leader-disk": Situation("A's disk hangs; bulk writes", hung_leader_disk),
        "two-hung-disks": Situation("B's and C's disks hang", two_hung_disks),
        "full-follower-volume": only_redan(
            "Another program fills B's volume; bulk writes", full_follower_volume, volume_bytes=SMALL_VOLUME_BYTES
        ),
        "full-volumes": Situation(
            f"Volumes shrink to {FILLED_VOLUME_BYTES // MIB} MiB and fill up; deletes 10 s later",
            full_volumes,
            volume_bytes=SMALL_VOLUME_BYTES,
        ),
        "round-trips": Situation("Round trips of 200 ms; leader killed", long_round_trips),
        "slow-follower-link": Situation("B's links at 20 Mbit/s; bulk writes", slow_follower_link),
        "value-at-leader": Situation("20 Mbit/s; largest value through A", partial(largest_value, through_leader=True)),
        "value-at-follower": Situation(
            "20 Mbit/s; largest value through B", partial(largest_value, through_leader=False)
        ),
        "all-slow": Situation("2 s syncs, 200 ms and 20 Mbit/s; largest value; leader killed", all_slow),
        "cut-link": Situation("The link between A and B is cut", cut_link),
        "throttled-leader": only_redan("A runs for 50 ms in every 350", throttled_leader),
        "throttled-follower": only_redan("B runs for 5 ms in every 100; bulk writes", throttled_follower),
        "one-slow-follower": only_redan(
            f"B has 40 % of a core; updates for {updates_s} s; leader stopped, next one killed",
            partial(lagging_followers.one_slow_follower, seconds=updates_s),
            run_baseline=partial(lagging_followers.rate_with_one_slow_follower, seconds=updates_s),
        ),
        "two-slow-followers": only_redan(
            f"B and C have 40 % of a core; updates for {updates_s} s; leader killed",
            partial(lagging_followers.two_slow_followers, seconds=updates_s),
        ),
        "restarted-follower": only_redan(
            f"B misses updates for {updates_s} s, and restarts when C is killed",
            partial(lagging_followers.restarted_follower, seconds=updates_s),
            run_baseline=partial(lagging_followers.pause_with_restarted_follower, seconds=updates_s),
        ),
        "overload": only_redan(
            f"Overload at maxmemory for {overload_s} s",
            partial(overload, seconds=overload_s),
            volume_bytes=None,
            options=CHART_SETTINGS,
        ),
        "many-keys": only_redan(
            f"{keys:,} keys; bulk writes; D joins; rolling restart", partial(many_keys, keys=keys), volume_bytes=None
        ),
    }
