"""Decides which members are unfit to lead, and adapts this node's Raft core to slow disks and links.

Nodes send each other their `Condition` once a second. A voter is *unfit* if another one that responds is far better
(`is_far_better`), so a fault that all share makes none unfit. The core uses the result wherever a leader is chosen: an
unfit node campaigns last, and is the last choice as a successor. An unfit leader hands over.

The condition includes the node's lag (dispatch/execution/lag), and a node that lags sends it ten times a second. A
voter that is *behind* a fit one is a late choice too. If it is elected all the same, because only it had the
whole log, it hands over at once. The same reports drive dispatch/limits/flow_control, and those on the indexes drive
dispatch/limits/index_writers.

The condition also carries the node's wall clock (replication/log_time). A leader whose clock is wrong hands over to a
fit voter. It is not unfit itself, because it stamps entries with the majority's time, and so no election waits for it.

A leader with none of these faults hands over to a fit voter of higher priority, when cluster/priority says so.

Guarantees: Raft's safety never depends on this. A leader hands over only if a majority can store its votes. Slowness
moves the leadership at most once in QUIET_MS, and lag never undoes a transfer. A member whose version sends no
condition, or no lag, counts as healthy while it responds.
Leaves to the caller: carrying the conditions, calling ``check`` once a second, and ``tick`` after measuring the lag.
There is no clock, socket or event loop here, so the simulator runs this code unchanged.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

from msgspec import DecodeError, Struct, field, msgpack
from msgspec.structs import replace

from kvservice.cluster.priority import NO_CANDIDACY, Candidacy, Priorities
from kvservice.cluster.round_trips import RoundTrips
from kvservice.dispatch.execution.lag import BEHIND_MS, MEASURE_MS, NO_LAG, UNKNOWN_LAG, Lag, LagReport
from kvservice.dispatch.forwarding.forwarder import Forwarder
from kvservice.dispatch.limits.flow_control import FlowControl
from kvservice.dispatch.limits.index_writers import IndexWriters
from kvservice.dispatch.limits.pipeline_parts import PipelineParts
from kvservice.dispatch.limits.throttle import Throttle
from kvservice.dispatch.router import Router
from kvservice.dispatch.status import ReplicaStatus, Timers
from kvservice.observability.logs import Event, Log
from kvservice.settings.config import Config
from kvservice.state_machine.machine import Machine
from replication.core.quorum import is_granted
from replication.member_clocks import CLOSE_MS
from replication.node import TICK_MS, Node
from replication.sync_timer import HUNG_MS

CONDITION_CHECKS: Final = 3
"""A peer's condition is ignored once it has not been renewed for this many seconds."""
SLOW_FOR_MS: Final = 10_000
"""For how long a peer must have been far faster before the leader hands over."""
FULL_FOR_MS: Final = 5000
"""The same for a full disk. Equal disks fill at nearly the same time, and a snapshot may be about to make room."""
QUIET_MS: Final = 300_000
CLOCK_OFF_FOR_MS: Final = 2000
"""The same for a wrong clock. When a time service sets all clocks, the peers' readings show that a second later."""
RETRY_MS: Final = 5000
"""Between attempts to hand over, because writes wait during each."""
REFUSE_WRITES_MS: Final = 30_000
"""Without a commit for this long, writes are refused even though the disks of a majority make progress."""
SLOW_SYNC_MS: Final = 1000
SYNC_FACTOR: Final = 10
"""The followers commit without the leader's disk, so only a very slow one is worth an election."""
STARVED_SHARE: Final = 1 / 3
CORES_FACTOR: Final = 4
"""An overloaded leader is late too, but it uses as much processor time as a peer could get."""
SAMPLE_SECONDS_MIN: Final = 0.05
"""A nearly idle node counts as having used this much processor time, because its few waits say little."""

log = Log("cluster")


class Condition(Struct, frozen=True, omit_defaults=True):
    """What a node broadcasts with its digest. Unknown fields are ignored, so versions may differ."""

    is_disk_hung: bool = False
    is_disk_full: bool = False
    sync_ms: int | None = None
    """How long writes to the log take; None if there were none lately."""
    is_starved: bool = False
    """Whether the event loop was late for a large share of each of the last two seconds. One pause is not enough."""
    cores: float = 1.0
    """The processor time that the node got if it is starved, and otherwise what it could get; at most 1."""
    is_stalled: bool = False
    has_handed_over: bool = False
    """Whether it gave up the leadership because of slowness within QUIET_MS."""
    lag: LagReport = NO_LAG
    reports_lag: bool = False
    slows_writes: bool = False
    index_backlogs_ms: dict[int, int] = field(default_factory=dict, name="index_lags_ms")
    """See dispatch/limits/index_writers. The name in messages is that of 0.5.0."""
    sent_ms: int = 0
    echoes_ms: dict[str, int] = {}
    """See cluster/round_trips."""
    clock_ms: int = 0
    """The wall clock when the condition was sent."""
    is_clock_off: bool = False
    candidacy: Candidacy = NO_CANDIDACY

    @property
    def may_be_hung(self) -> bool:
        """Whether the disk hangs, or may by now. A condition is up to two seconds old, and disks can hang together."""
        return self.is_disk_hung or (self.sync_ms or 0) >= HUNG_MS // 2

    @property
    def expected_lag(self) -> LagReport:
        """The lag that counts when this node is to be preferred to another."""
        return self.lag if self.reports_lag else UNKNOWN_LAG

    @property
    def disk_faults(self) -> tuple[bool, bool]:
        """A value that is greater for a worse disk."""
        return self.is_disk_hung, self.is_disk_full


class Resources(NamedTuple):
    """What the caller measures. The times are totals since the start."""

    late_seconds: float = 0.0
    """How long the event loop has been stalled."""
    processor_seconds: float = 0.0
    run_queue_seconds: float = 0.0
    """How long the event loop has waited for a processor."""
    cores_max: float = 1.0
    is_short_of_memory: bool = False


def available_cores(before: Resources, now: Resources) -> float:
    """Estimate the processor time that a node could get: its limit, or its share of a busy machine."""
    used_seconds = max(SAMPLE_SECONDS_MIN, now.processor_seconds - before.processor_seconds)
    waited_seconds = max(0.0, now.run_queue_seconds - before.run_queue_seconds)
    return min(now.cores_max, used_seconds / (used_seconds + waited_seconds))


def is_far_better(one: Condition, other: Condition) -> bool:
    """Return whether ``one`` would be a far better leader than ``other``."""
    if one.disk_faults != other.disk_faults:
        return one.disk_faults < other.disk_faults
    return _is_far_faster(one, other) and not _is_far_faster(other, one)


def _is_far_faster(one: Condition, other: Condition) -> bool:
    if other.is_starved and not one.is_starved and one.cores >= CORES_FACTOR * other.cores:
        return True
    return one.sync_ms is not None and (other.sync_ms or 0) >= max(SLOW_SYNC_MS, SYNC_FACTOR * one.sync_ms)


class Fitness:
    """The conditions of the members as one node knows them."""

    def __init__(
        self,
        config: Config,
        machine: Machine,
        status: ReplicaStatus,
        timers: Timers,
        router: Router,
        forwarder: Forwarder,
        pipeline_parts: PipelineParts,
        throttle: Throttle,
        index_writers: IndexWriters,
        lag: Lag,
        node: Node,
        is_contained: Callable[[str], bool],
        now_ms: Callable[[], int],
    ) -> None:
        self._status = status
        self._router = router
        self._forwarder = forwarder
        self._pipeline_parts = pipeline_parts
        self._throttle = throttle
        self._index_writers = index_writers
        self._lag = lag
        self._node = node
        self._raft = node.raft
        self._is_contained = is_contained
        self._now_ms = now_ms
        self._own = Condition(reports_lag=True)
        self._peers: dict[str, tuple[int, Condition]] = {}
        """The last condition of each member, and the value of ``_checks`` when it came."""
        self._checks = 0
        self._round_trips = RoundTrips()
        self._measured = now_ms(), Resources()
        self._was_late = False
        self._fit_at_ms = self._clock_right_at_ms = self._retry_at_ms = self._quiet_until_ms = now_ms()
        self._committed = 0
        """The commit index at the previous check."""
        self._last_leader = ""
        self._lag_due_ms = 0
        self._is_stopping = False
        self.priorities = Priorities(config.leader_priority, node.raft, now_ms)
        self.flow_control = FlowControl(config, machine, timers, throttle, lag, node)
        index_writers.deciding_backlogs_ms = self._deciding_index_backlogs_ms

    @property
    def has_handed_over(self) -> bool:
        """Whether this node gave up the leadership because of slowness within QUIET_MS."""
        return self._now_ms() < self._quiet_until_ms

    def is_leader_stalled(self) -> bool:
        """Return whether another node leads, and has lately reported that its entries do not commit."""
        return self._of_leader().is_stalled

    def _of_leader(self) -> Condition:
        checks, condition = self._peers.get(self._raft.leader or "", (0, None))
        return condition if condition is not None and self._checks - checks <= CONDITION_CHECKS else Condition()

    def condition(self) -> bytes:
        """Return this node's condition, to be sent now."""
        now_ms = self._now_ms()
        echoes_ms = self._round_trips.echoes(now_ms)
        is_stalled, clock_ms = self._node.is_stalled, self._node.log_time.reading_ms()
        return msgpack.encode(
            replace(self._own, is_stalled=is_stalled, sent_ms=now_ms, echoes_ms=echoes_ms, clock_ms=clock_ms)
        )

    def received(self, peer: str, content: bytes) -> None:
        """Take a member's condition. One that cannot be decoded counts as none."""
        try:
            condition = msgpack.decode(content, type=Condition)
        except DecodeError, UnicodeDecodeError:
            self._peers.pop(peer, None)
            return
        self._peers[peer] = self._checks, condition
        self.priorities.received(peer, condition.candidacy)
        now_ms, echo_ms = self._now_ms(), condition.echoes_ms.get(self._raft.name)
        self._round_trips.received(peer, condition.sent_ms, echo_ms, now_ms)
        # A reading that has waited in a queue would make the peer's clock seem behind, and this node's ahead.
        if echo_ms is None or now_ms - echo_ms <= CLOSE_MS:
            self._node.log_time.heard(peer, condition.clock_ms)
        self._compare_lags()
        if condition.index_backlogs_ms:
            self._index_writers.check()

    def tick(self) -> bool:
        """Act on this node's lag; return whether its condition is to be sent now."""
        own, node = self._own, self._node
        if node.is_stopped or not (self._raft.peers or own.slows_writes):
            return False
        self.flow_control.note_work()
        if own.lag.lag_ms and node.has_inherited_entries and not self._raft.is_transfer:
            self._hand_over_backlog()
        if (now_ms := self._now_ms()) < self._lag_due_ms:
            return False
        self._lag_due_ms = now_ms + MEASURE_MS
        lag, slows_writes = self._lag.report(), self._throttle.rate > 0
        index_backlogs_ms = self._index_writers.own_backlogs_ms()
        has_changed = (lag, slows_writes, index_backlogs_ms) != (own.lag, own.slows_writes, own.index_backlogs_ms)
        if has_changed or slows_writes:
            self._own = replace(own, lag=lag, slows_writes=slows_writes, index_backlogs_ms=index_backlogs_ms)
            self._compare_lags()
        # Without a leader, entries cannot arrive, and the lag could grow and be reported for ever.
        return has_changed and (node.leader_id is not None or lag.applied_index != own.lag.applied_index)

    def _compare_lags(self) -> None:
        raft, voters = self._raft, self._responding_voters()
        fit = [its.expected_lag for name, its in self._candidates(voters).items() if name not in raft.unfit]
        self._node.set_behind({name for name, its in voters.items() if any(map(its.lag.is_behind, fit))})
        self.flow_control.update({name: its.lag for name, its in voters.items() if name != raft.name})
        # A follower's fast paths join the writes of many clients, which the leader could then not tell apart.
        self._status.set_slows_writes(self._throttle.rate > 0 or self._of_leader().slows_writes)

    def _deciding_index_backlogs_ms(self) -> dict[int, int]:
        """Return for each index its backlog on the leader or on the fastest majority, whichever is larger."""
        reports = {name: its.index_backlogs_ms for name, its in self._responding_voters().items()}
        reports[self._raft.name] = self._index_writers.own_backlogs_ms()
        deciding = {}
        for index_id in sorted({index_id for report in reports.values() for index_id in report}):
            backlogs_ms = {name: report.get(index_id, 0) for name, report in reports.items()}
            backlog_ms = max(backlogs_ms.get(self._raft.leader or "", 0), self._of_fastest_majority(backlogs_ms))
            if backlog_ms:
                deciding[index_id] = backlog_ms
        return deciding

    def _of_fastest_majority(self, times_ms: dict[str, int]) -> int:
        names = set()
        for name in sorted(times_ms, key=times_ms.__getitem__):
            names.add(name)
            if self._is_majority(names):
                return times_ms[name]
        return 0

    def _candidates(self, voters: dict[str, Condition]) -> dict[str, Condition]:
        """Return the voters that may lead next. Waiting for a better one that has just died would delay a failover."""
        self._last_leader = self._raft.leader or self._last_leader
        return {name: its for name, its in voters.items() if name != self._last_leader and not self._is_contained(name)}

    def check(self, resources: Resources) -> None:
        """Measure this node, compare the voters, and act on the result."""
        node, raft = self._node, self._raft
        if node.is_stopped:
            return
        self._checks += 1
        self._own = replace(self._measure(resources), is_clock_off=node.log_time.off_ms() != 0)
        self._lag.is_disk_slow = (self._own.sync_ms or 0) >= SLOW_SYNC_MS
        self._peers = {peer: known for peer, known in self._peers.items() if peer in raft.peers}
        voters = self._responding_voters()
        candidates = self._candidates(voters).values()
        node.set_unfit({name for name, its in voters.items() if any(is_far_better(other, its) for other in candidates)})
        self._compare_lags()
        self._adapt_timeouts(voters)
        self._compare_priorities(voters, resources)
        with_disks = {name for name, condition in voters.items() if not condition.is_disk_hung}
        if not node.is_leader or raft.name not in raft.unfit:
            self._fit_at_ms = self._now_ms()
        elif self._is_majority({name for name, condition in voters.items() if not condition.may_be_hung}):
            self._hand_over(voters)
        if not node.is_leader or not self._own.is_clock_off:
            self._clock_right_at_ms = self._now_ms()
        elif self._now_ms() - self._clock_right_at_ms >= CLOCK_OFF_FOR_MS:
            self._hand_over_clock(voters)
        if node.is_leader:
            self._hand_over_for_priority(voters)
            is_able = self._is_majority(with_disks & {raft.name, *self._peers})
            if node.progress_age_ms >= (REFUSE_WRITES_MS if is_able else HUNG_MS):
                self._stall()
        elif self._own.is_disk_hung or self.is_leader_stalled():
            self._forwarder.stop_waiting_for_log()
        self._committed = node.commit_index

    def set_disk_full(self, is_full: bool) -> None:
        """Change this node's condition at once, because the leader must soon stop sending it more data."""
        self._own = replace(self._own, is_disk_full=is_full)

    def set_stopping(self) -> None:
        """Change this node's condition at once, so that its priority no longer draws the leadership to it."""
        self._is_stopping = True
        if self._own.candidacy.able_ms:
            self._own = replace(self._own, candidacy=replace(self._own.candidacy, able_ms=0))

    def keep_leader(self) -> None:
        """Note an operator's choice of the leader, and change this node's condition at once."""
        self.priorities.keep_leader()
        if self._own.candidacy != NO_CANDIDACY:
            self._own = replace(self._own, candidacy=replace(self._own.candidacy, chosen_term=self._raft.term))

    def full_disks(self) -> tuple[str, ...]:
        """Return the voters with full disks, if the leader is among them or the others are no majority."""
        raft, voters = self._raft, self._responding_voters()
        full = {name for name, condition in voters.items() if condition.is_disk_full}
        # Only the leader knows whether a member responds that sends no condition.
        unknown = set() if self._node.is_leader else set(raft.peers) - self._peers.keys()
        if not full or (raft.leader not in full and self._is_majority(voters.keys() - full | unknown)):
            return ()
        return tuple(sorted(full))

    def _measure(self, resources: Resources) -> Condition:
        now_ms = self._now_ms()
        (before_ms, before), self._measured = self._measured, (now_ms, resources)
        seconds = max(1, now_ms - before_ms) / 1000
        late_share = (resources.late_seconds - before.late_seconds) / seconds
        is_late = late_share >= STARVED_SHARE
        is_starved, self._was_late = is_late and self._was_late, is_late
        used_cores = (resources.processor_seconds - before.processor_seconds) / seconds
        sync_ms = self._node.syncs.recent_ms
        if sync_ms and is_starved:
            # It is counted in ticks, which leave out stalls. The disk would seem to make up for the processor.
            sync_ms = int(sync_ms / max(1 - late_share, 1 / SYNC_FACTOR))
        return replace(
            self._own,
            is_disk_hung=self._node.is_disk_hung,
            sync_ms=sync_ms,
            is_starved=is_starved,
            cores=min(1.0, used_cores if is_starved else available_cores(before, resources)),
            has_handed_over=self.has_handed_over,
        )

    def _responding_voters(self) -> dict[str, Condition]:
        raft = self._raft
        found = {peer: Condition() for peer, progress in raft.progress.items() if progress.is_active}
        for peer, (checks, condition) in self._peers.items():
            if peer in found or (not raft.progress and self._checks - checks <= CONDITION_CHECKS):
                found[peer] = condition
        found[raft.name] = self._own
        return {name: condition for name, condition in found.items() if raft.configuration.is_voter(name)}

    def _is_majority(self, names: set[str]) -> bool:
        configuration = self._raft.configuration
        return is_granted(configuration.voters, names, configuration.outgoing)

    def _adapt_timeouts(self, voters: dict[str, Condition]) -> None:
        """Tell the core the round trip to the leader and to the nearest majority, and how long voters take to sync."""
        raft, round_trips = self._raft, self._round_trips
        round_trips.sample(raft.peers)
        nearest = sorted(map(round_trips.to, voters))[: len(raft.configuration.voters) // 2 + 1]
        round_trip_ms = max([*nearest, round_trips.to(raft.leader or "")])
        sync_ticks = {name: (its.sync_ms or 0) // TICK_MS for name, its in voters.items() if not its.is_disk_hung}
        raft.set_delays(round_trip_ms // TICK_MS, sync_ticks)
        # Syncs are timed in ticks, so one may take almost a tick longer than reported.
        sync_ms = self._of_fastest_majority({name: its.sync_ms or 0 for name, its in voters.items()}) + TICK_MS
        self._pipeline_parts.set_delays(round_trip_ms, sync_ms)

    def _compare_priorities(self, voters: dict[str, Condition], resources: Resources) -> None:
        raft, own, status = self._raft, self._own, self._status
        heard = {peer for peer, (checks, _) in self._peers.items() if self._checks - checks <= CONDITION_CHECKS}
        serves = status.refusal is None and not (status.is_cut_off or self._node.is_restoring or self._is_stopping)
        # With most of these it would soon hand over again.
        has_fault = own.is_disk_full or own.is_clock_off or own.has_handed_over or resources.is_short_of_memory
        can_vote = not (own.may_be_hung or raft.is_quarantined)
        candidacy = self.priorities.candidacy(heard, is_able=serves and not has_fault, can_vote=can_vote)
        self._own = replace(own, candidacy=candidacy)

        def is_fit(peer: str) -> bool:
            its = voters[peer]
            is_behind = raft.progress[peer].match < self._committed or its.lag.is_behind(own.lag) or peer in raft.behind
            return not (is_behind or peer in raft.unfit or is_far_better(own, its) or self._is_contained(peer))

        self.priorities.check(heard, is_fit)

    def _hand_over_for_priority(self, voters: dict[str, Condition]) -> None:
        node, raft = self._node, self._raft
        if not node.is_leader or node.is_stalled or raft.transferee is not None or self._now_ms() < self._retry_at_ms:
            return
        can_elect = self._is_majority({name for name, its in voters.items() if not its.may_be_hung})
        if can_elect and (target := self.priorities.due()):
            self.priorities.asked(target)
            log.info(Event.LEADER_PREFERRED, successor=target, priority=self.priorities.of(target))
            node.transfer(target)

    def _hand_over(self, voters: dict[str, Condition]) -> None:
        raft, own, now_ms = self._raft, self._own, self._now_ms()

        def is_excluded(peer: str) -> bool:
            # Writes would wait while a peer that lags catches up.
            is_behind = raft.progress[peer].match < self._committed
            is_behind |= voters[peer].lag.is_behind(own.lag) and own.disk_faults <= voters[peer].disk_faults
            is_unable = self._is_contained(peer) or voters[peer].may_be_hung
            return is_behind or is_unable or not is_far_better(voters[peer], own)

        target = self.priorities.successor(raft, is_excluded)
        if not target or raft.transferee is not None or now_ms < self._retry_at_ms:
            return
        if own.disk_faults > voters[target].disk_faults:
            has_room = self._is_majority({name for name, its in voters.items() if not its.is_disk_full})
            if not own.is_disk_hung and not (has_room and now_ms - self._fit_at_ms >= FULL_FOR_MS):
                return
            reason = "its disk hangs" if own.is_disk_hung else "its disk is full"
        else:
            # This node's own last attempt may have failed, and then it tries again.
            has_moved = any(its.has_handed_over for name, its in voters.items() if name != raft.name)
            if has_moved or now_ms - self._fit_at_ms < SLOW_FOR_MS:
                return
            self._fit_at_ms, self._quiet_until_ms = now_ms, now_ms + QUIET_MS
            reason = "it gets too little processor time" if own.is_starved else "its disk is slow"
        self._transfer(target, reason)

    def _hand_over_clock(self, voters: dict[str, Condition]) -> None:
        """Let a voter lead whose clock is right, if it is no worse in any other way."""
        raft = self._raft

        def is_excluded(peer: str) -> bool:
            its = voters[peer]
            is_unable = self._is_contained(peer) or its.may_be_hung or is_far_better(self._own, its)
            is_behind = raft.progress[peer].match < self._committed or its.lag.is_behind(self._own.lag)
            return is_unable or is_behind or peer in raft.unfit or its.is_clock_off or its.has_handed_over

        can_elect = self._is_majority({name for name, its in voters.items() if not its.may_be_hung})
        is_due = can_elect and raft.transferee is None and self._now_ms() >= self._retry_at_ms
        if is_due and (target := self.priorities.successor(raft, is_excluded)):
            self._transfer(target, "its clock is wrong")

    def _hand_over_backlog(self) -> None:
        """Let a voter lead that has applied the entries which this node would have to apply before any write."""
        raft, voters = self._raft, self._responding_voters()

        def is_excluded(peer: str) -> bool:
            its = voters[peer]
            is_unable = self._is_contained(peer) or its.may_be_hung or is_far_better(self._own, its)
            lacks_entries = raft.progress[peer].match < raft.term_start_index
            return is_unable or lacks_entries or its.expected_lag.lag_ms + BEHIND_MS > self._own.lag.lag_ms

        is_due = raft.transferee is None and self._now_ms() >= self._retry_at_ms
        if is_due and (target := self.priorities.successor(raft, is_excluded)):
            self._transfer(target, "it is behind with applying the log")

    def _transfer(self, target: str, reason: str) -> None:
        self._retry_at_ms = self._now_ms() + RETRY_MS
        log.warning(Event.LEADER_UNFIT, successor=target, reason=reason)
        self._node.transfer(target)

    def _stall(self) -> None:
        """Refuse writes until the next commit, and stop waiting for those that are pending."""
        was_stalled = self._node.is_stalled
        self._node.stall()
        if not was_stalled:
            log.warning(Event.WRITES_STALLED, seconds=self._node.commit_age_ms // 1000)
            self._router.admit_again()


NewFitness = Callable[[Node, Callable[[str], bool], Callable[[], int]], Fitness]
"""Builds a Fitness from the arguments that are not parts of the node (kvservice/assembly)."""
