"""Decides whether commands are slow, and names the likely cause. Does no I/O.

Latencies are rounded to 1, 2, 5, 10 …, because a screen reader would otherwise repeat the sentence at every poll.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from kvservice.health.facts import Facts
from kvservice.health.traffic import latency_of

SLOW_MS: Final = 50
"""A p99 latency above this is slow, unless it is normal for this cluster, for example across distant regions."""
TIMES_USUAL: Final = 3
ALWAYS_SLOW_MS: Final = 500
"""About an election timeout."""
COMMANDS_MIN: Final = 20
"""One command per second. With fewer, a single command would determine the p99."""
CAUSE_SHARE: Final = 0.25
"""A delay explains a latency if it is at least this share: a write may wait for two syncs, measured within 2x."""
SLOWED: Final = "Writes are slowed to the speed at which {} applies them"
STEPS_MS: Final[tuple[int, ...]] = tuple(digit * 10**power for power in range(7) for digit in (1, 2, 5))


class Slowness(NamedTuple):
    """The symptom and cause of high latency, and what to do about it."""

    symptom: str
    cause: str
    advice: str
    commands: list[str]


def speed_in_words(facts: Facts) -> str:
    """Return a sentence that summarizes the current latency."""
    if (slow := slowness_of(facts)) is not None:
        usual = f" Normally under {_above(facts.usual_ms)} ms." if facts.usual_ms is not None else ""
        return f"Slow: {slow.symptom}.{usual} {slow.cause}."
    if member := facts.of_leader.progress.writes_slowed_for:
        return f"{SLOWED.format(member)}."
    latency = latency_of(facts.recent)
    if latency is None:
        if facts.leader not in facts.reports:
            return "The leader has not reported its latency."
        return "Latency is not measured." if facts.recent.reads or facts.recent.writes else "No recent commands."
    if latency.p99_ms > SLOW_MS and latency.commands < COMMANDS_MIN:
        return f"Few commands; the slowest took over {_below(latency.p99_ms)} ms."
    return f"p99 latency is under {_above(latency.p99_ms)} ms."


def slowness_of(facts: Facts) -> Slowness | None:
    """Return a diagnosis if commands are slow, or None."""
    latency, usual_ms = latency_of(facts.recent), facts.usual_ms
    if latency is None:
        return None
    limit_ms = min(ALWAYS_SLOW_MS, max(SLOW_MS, TIMES_USUAL * (usual_ms or 0)))
    if latency.commands >= COMMANDS_MIN and latency.p99_ms > limit_ms:
        return _explained(facts, f"p99 latency is over {_below(latency.p99_ms)} ms", latency.p99_ms)
    # While a node is stalled, commands wait in socket buffers, where their latency is not measured.
    stall_ms = max([report.stall_ms for report in facts.reports.values()], default=0)
    if stall_ms > ALWAYS_SLOW_MS:
        return _explained(facts, f"a node stalled for over {_below(stall_ms)} ms", stall_ms)
    return None


def _explained(facts: Facts, symptom: str, latency_ms: float) -> Slowness:
    if member := facts.of_leader.progress.writes_slowed_for:
        advice = f"That keeps a failover short. Unless {member} is only catching up, give it as much CPU as the leader."
        return Slowness(symptom, SLOWED.format(member), advice, [])
    least_ms = latency_ms * CAUSE_SHARE
    # Check the leader first, because every command passes through it.
    reports = sorted(facts.reports.items(), key=lambda pair: pair[0] != facts.leader)
    for name, report in reports:
        if report.command_ms >= least_ms:
            advice = f"One command ran for {report.command_ms} ms and blocked all others. See the slow log."
            return Slowness(symptom, f"Long commands are blocking {name}", advice, [])
    # A write waits only for the fastest majority of disks, so one slow disk out of three delays nothing.
    voters = {voter.name for voter in facts.voters}
    # A sync also takes longer while its process stands still. A single node may sync on its event loop, so there either
    # can be the cause of the other.
    is_single = len(facts.members) == 1
    syncs = {name: report.sync_ms - (0 if is_single else report.stall_ms) for name, report in reports if name in voters}
    leader_stall_ms = facts.of_leader.stall_ms
    disks = {name: ms for name, ms in syncs.items() if ms >= max(min(least_ms, ALWAYS_SLOW_MS), leader_stall_ms / 2)}
    if len(disks) > max(0, facts.may_fail):
        what = "disk or CPU" if is_single and leader_stall_ms >= least_ms else "disk"
        cause = f"Writes are waiting for the {what} of {' and '.join(disks)}"
        advice = f"A sync of the log took over {max(disks.values())} ms. "
        advice += "On each of these machines, check what else is using the disk."
        return Slowness(symptom, cause, advice, ["iostat -x 1 5"])
    for name, report in reports:
        if report.stall_ms >= least_ms:
            advice = f"It stalled for {report.stall_ms} ms. Give it a dedicated CPU core, or reduce the load."
            can_hand_over = name == facts.leader and len(voters) > 1
            commands = [f"redan ctl transfer {facts.ctl_options}"] if can_hand_over else []
            return Slowness(symptom, f"{name} is short of CPU", advice, commands)
    cause = "The network or the load is the likely cause" if len(voters) > 1 else "The load is the likely cause"
    return Slowness(symptom, cause, "No slow disk, long command or lack of CPU explains it.", [])


def _above(milliseconds: float) -> int:
    return next((step for step in STEPS_MS if step > milliseconds), STEPS_MS[-1])


def _below(milliseconds: float) -> int:
    return max(step for step in STEPS_MS if step < milliseconds)
