"""Summarizes the cluster in three sentences: its health, the failures it tolerates, and its latency. Does no I/O.

Guarantees: a missing member or leader changes the summary immediately, before an alarm is raised.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from kvservice.health.alarms import awaited
from kvservice.health.answers import Alarm, State
from kvservice.health.facts import Facts
from kvservice.health.speed import speed_in_words

_FAILURES: Final = {0: "no further failure", 1: "one failure", 2: "two failures", 3: "three failures"}


class Verdict(NamedTuple):
    """The summary fields of `ClusterState`."""

    state: State
    headline: str
    spare: str
    speed: str = ""


def verdict_of(facts: Facts, alarms: list[Alarm]) -> Verdict:
    """Return the summary. ``alarms`` are the raised alarms, the most severe first."""
    if "loading" in facts.own.not_ready:
        return Verdict("attention", "Starting", f"{facts.node} is loading its data or waiting for the other nodes.")
    if not facts.can_judge:
        return Verdict("attention", "Not a member", f"{facts.node} does not belong to the cluster. Use another node.")
    if not facts.reaches_majority:
        counts = f"{len(facts.reachable_voters)} of {len(facts.voters)} can vote, {facts.majority} are needed"
        advice = "No acknowledged write is lost if you restart the nodes with their data."
        if facts.has_lost_majority:
            who = "The only voter has lost its" if len(facts.voters) == 1 else "Too many voters have lost their"
            advice = f"{who} data, so a restart does not help."
        return Verdict("down", "Not serving", f"No majority: {counts}.", advice)
    if facts.is_stalled:
        return Verdict(
            "down", "Writes fail", f"They are waiting for {awaited(facts)}.", "No acknowledged write is lost."
        )
    if facts.leader is None:
        if any(alarm.kind == "no_leader" for alarm in alarms):
            return Verdict("down", "Not serving", "A majority is reachable, but no leader is elected.")
        return Verdict("attention", "Electing a new leader", "Commands are waiting. This usually takes under a second.")
    return Verdict(
        *_while_serving(facts, alarms), _spare(facts) + _shard(facts) + _import(facts), speed_in_words(facts)
    )


def _while_serving(facts: Facts, alarms: list[Alarm]) -> tuple[State, str]:
    if alarms and alarms[0].level == "down":
        return "down", alarms[0].title
    missing = [member.name for member in facts.members if not member.is_up]
    not_ready = [member.name for member in facts.members if member.not_ready]
    # A node that takes no clients may still vote, and then counts among the failures that are tolerated.
    missing = missing or [name for name in not_ready if name != facts.leader and name not in facts.working_voters]
    if missing:
        return "attention", f"Serving without {_listed(missing)}"
    if not_ready:
        return "attention", f"{_listed(not_ready)} {'are' if not_ready[1:] else 'is'} not ready"
    if any(alarm.kind == "slow" for alarm in alarms):
        return "attention", "Serving, but slow"
    return ("attention", "Serving, but needs attention") if alarms else ("well", "Healthy")


def _listed(names: list[str]) -> str:
    return " and ".join(names) if len(names) < 3 else f"{len(names)} nodes"


def _shard(facts: Facts) -> str:
    if (shards := facts.shards) is None:
        return ""
    slots = sum(each.slots for each in shards.shards if each.number == shards.own)
    active = sum(each.state == "active" for each in shards.shards)
    moving = "" if shards.is_done else f" {shards.slots_to_move:,} slots have yet to move."
    in_use = "1 shard is" if active == 1 else f"{active} shards are"
    return f" This is shard {shards.own}, with {slots:,} slots; {in_use} active.{moving}"


def _import(facts: Facts) -> str:
    """Describe a running import. It is no alarm, because nothing is wrong."""
    if facts.importing is None:
        return ""
    if facts.importing.address:
        what = "An import follows a server: writes get READONLY, and keys do not expire. If it was killed, run it again"
    else:
        what = "An import replays files: keys do not expire. If it was killed, run it again with --flush"
    return f" {what}, or end it with `redan import --release-deadlines`."


def _spare(facts: Facts) -> str:
    if len(facts.voters) == 1:
        return f"Single {'node' if len(facts.members) == 1 else 'voter'}: if it fails, the service is down."
    return f"Tolerates {_FAILURES.get(facts.may_fail, f'{facts.may_fail} failures')}."
