"""Generates the lists of docs/reference/alarms.md from the kinds of alarm and from the rules for Prometheus.

An alarm words its advice from the state of the cluster, so each kind is raised in an example, and quoted.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from textwrap import fill
from typing import Any, Final

import yaml

from kvservice.health.alarms import DAY_SECONDS, KINDS, REMOVAL_SECONDS, causes
from kvservice.health.answers import Alarm
from kvservice.health.facts import BrokenLink, Facts, MemberFacts
from kvservice.health.progress import SCRIPT
from kvservice.health.report import Progress, Report
from kvservice.node.shard_summary import ShardsSummary, ShardSummary
from kvservice.settings.config import GB

ALERTS: Final = Path(__file__).resolve().parents[1] / "helm" / "redan" / "files" / "alerts.yaml"
NOW: Final = 1_000_000_000
UNQUOTED: Final = frozenset({"no_majority", "diverged", "slow"})
"""Their advice differs too much from case to case, so the page has a procedure or links to one."""


def parts() -> dict[str, str]:
    """Return the alarms and alerts of each section, by its anchor."""
    examples: dict[str, Alarm] = {}
    for facts in _examples():
        for alarm in causes(facts):
            examples.setdefault(alarm.kind, alarm)
    sections: dict[str, str] = defaultdict(str)
    for name, kind in KINDS.items():
        delay = f", after {kind.delay_s} s" if kind.delay_s else ""
        sections[kind.section] += f"- Alarm `{name}`{delay}: {kind.meaning}\n"
        if name not in UNQUOTED:
            assert name in examples, f"no example raises the alarm {name}"
            sections[kind.section] += _quoted(examples[name])
    [group] = yaml.safe_load(ALERTS.read_text(encoding="utf-8"))["groups"]
    for rule in group["rules"]:
        delay = "" if rule["for"] == "0m" else f", after {rule['for']}"
        section = rule["annotations"]["runbook"].removeprefix("#")
        sections[section] += f"- Alert `{rule['alert']}` ({rule['labels']['severity']}{delay})\n"
    return sections


def _quoted(alarm: Alarm) -> str:
    commands = ", ".join(f"`{' '.join(command.split())}`" for command in alarm.commands)
    text = f"{alarm.title}. {alarm.text} {commands}"
    return fill(text, 120, initial_indent="  > ", subsequent_indent="  > ", break_on_hyphens=False) + "\n"


def _cluster(n1: Report, n2: Report | None, *, leader: str | None = "n1", votes: bool = True, **more: Any) -> Facts:
    """Return what n1 knows of three nodes. Without a report, n2 is down."""
    members = [
        MemberFacts("n1", is_voter=True, is_up=True, silent_s=0, report=n1),
        MemberFacts("n2", is_voter=votes, is_up=n2 is not None, silent_s=0 if n2 else REMOVAL_SECONDS, report=n2),
        MemberFacts("n3", is_voter=True, is_up=True, silent_s=0, report=Report()),
    ]
    return Facts(NOW, "n1", n1, members, leader, "", "", **more)


def _examples() -> Iterator[Facts]:
    well = Report()
    yield _cluster(well, None)
    yield _cluster(well, well, leader=None)
    yield _cluster(well, well, votes=False)
    yield _cluster(well, well, broken_links=[BrokenLink("n2", "n3", "no route")], backup_s=NOW - 3 * DAY_SECONDS)
    yield _cluster(Report(needs_password=True), Report(needs_password=False))
    for of_leader in (
        Report(not_ready=["not a member"]),
        Report(progress=Progress(commit_age_s=6, is_stalled=True)),
        Report(progress=Progress(blocked_by=SCRIPT, is_limiting_clients=True, log_ahead_s=7200)),
        Report(progress=Progress(is_disk_full=True, writes_refused_for=("n1",))),
        Report(memory_bytes=GB, memory_bytes_max=GB, memory_limit_bytes=GB, policy="noeviction"),
    ):
        yield _cluster(of_leader, well)
    for of_follower in (
        Report(progress=Progress(sync_age_s=6, is_disk_hung=True, clock_off_s=7200)),
        Report(progress=Progress(lag_s=9), not_ready=["catching up"]),
        Report(memory_bytes=GB, oversized_bytes=3 * GB, indexes_given_up=("boats",)),
        Report(write_defect_s=NOW, script_too_large_s=NOW, failed_duties=("snapshots",), snapshot_failed=True),
        Report(certificate_ends=dict.fromkeys(("clients", "peers"), NOW + 20 * DAY_SECONDS)),
        Report(rotating=["requirepass_alternate"], is_peer_port_open=True),
        Report(spells_json_differently=True, has_ignored_acl_rules=True, is_upgrade_held=True),
    ):
        yield _cluster(well, of_follower)
    shards = [
        ShardSummary(0, "active", 8192, 8192, outbox_slots=256, outbox_seconds=60),
        ShardSummary(1, "active", 7936, 8192, problem="no leader"),
    ]
    yield _cluster(well, well, shards=ShardsSummary(0, is_done=False, slots_to_move=256, shards=shards), moved_s=0)
