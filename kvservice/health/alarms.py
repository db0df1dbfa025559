"""Derives alarms from `Facts`: what needs an operator's attention, what to do, and since when. Does no I/O.

Guarantees: an alarm is raised only after its cause has lasted for the delay of its kind, so a restart or an election
    raises none. It clears as soon as the cause is gone. Its text contains no key, client, path or secret.
Leaves to the caller: calling `Alarms.update` every few seconds, and every second while an alarm is pending.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from msgspec.structs import replace

from kvservice.cluster.cluster_meta import recovery_point
from kvservice.cluster.overview import IF_STOPPED
from kvservice.cluster.peer_plane import OPEN_PORT_ADVICE
from kvservice.cluster.readiness import AWAITING_PROMOTION
from kvservice.dispatch.execution.lag import NOT_READY_MS
from kvservice.documents import spelling
from kvservice.health.answers import Alarm, Level
from kvservice.health.facts import Facts, MemberFacts, running
from kvservice.health.progress import CLIENT_PAUSE, LARGE_WRITE, SCRIPT
from kvservice.health.report import Report
from kvservice.health.speed import ALWAYS_SLOW_MS, slowness_of
from kvservice.node.info_sample import human_size
from kvservice.node.memory_budget import maxmemory_within
from kvservice.node.shard_summary import ShardsSummary
from kvservice.observability.time_spans import span_text

DAY_SECONDS: Final = 86_400
CERTIFICATE_SECONDS: Final = 30 * DAY_SECONDS
BACKUP_SECONDS: Final = 26 * 3600
"""One day between daily backups, plus two hours for a backup to run."""
SCRIPT_TOO_LARGE_SECONDS: Final = 600
MEMORY_SHARE: Final = 0.9
DISK_MARGIN: Final = 2
OUTBOX_SECONDS: Final = 10
"""A move takes milliseconds, and a failover of either shard a few seconds."""
STUCK_SECONDS: Final = 60
REMOVAL_SECONDS: Final = 300
"""A member that has been silent for less than this is probably restarting, so its removal is not suggested."""
START: Final = {"systemd": "systemctl start {unit}", "kubernetes": "kubectl describe pod {name}"}
DISABLE: Final = {"systemd": "systemctl disable --now {unit}"}
SNAPSHOT_LOG: Final = {
    "systemd": "journalctl -u {unit} -g snapshot",
    "kubernetes": "kubectl logs {name} | grep snapshot",
}
"""These three are commands by supervisor. For a node that was started in another way, no command is known."""


class Kind(NamedTuple):
    """The delay and documentation of one kind of alarm."""

    delay_s: int
    section: str
    """The anchor in docs/reference/alarms.md."""
    meaning: str


KINDS: Final = {
    "no_majority": Kind(2, "the-majority-is-lost", "This node cannot reach a majority of the voters."),
    "no_leader": Kind(4, "writes-do-not-commit", "A majority is reachable, but no leader is elected."),
    "writes_stalled": Kind(
        0, "writes-do-not-commit", "A majority is reachable, but has committed nothing for 5 to 7 s."
    ),
    "disk_hung": Kind(0, "a-disk-hangs", "A member's disk has not finished a write of the log for 5 s."),
    "link_down": Kind(0, "a-link-is-down", "For 3 s, a member has not reached another one that is running."),
    "clock_off": Kind(0, "a-clock-is-wrong", "A member's clock differs from the majority's by more than 2 s."),
    "time_ahead": Kind(0, "a-clock-is-wrong", "The cluster's time is more than 5 s ahead of the voters' clocks."),
    "blocked": Kind(
        3, "commands-are-blocked", "Commands wait for a script, a long command, a large write or CLIENT PAUSE."
    ),
    "member_behind": Kind(0, "a-node-is-not-ready", "A follower is 5 s or more behind the leader."),
    "removed": Kind(8, "a-node-is-not-ready", "This node was removed from the cluster."),
    "member_down": Kind(8, "one-node-is-down", "A member is not responding."),
    "member_not_ready": Kind(60, "a-node-is-not-ready", "A member responds, but is not ready for clients."),
    "learner_waiting": Kind(30, "a-learner-has-no-vote", "A learner has caught up, but is not a voter."),
    "diverged": Kind(0, "divergence", "A member's data differs from the other members'."),
    "write_defect": Kind(0, "a-write-has-hit-a-bug", "A bug has interrupted a write within the last day."),
    "duty_failed": Kind(0, "periodic-work-has-hit-a-bug", "A bug has interrupted periodic work within the last hour."),
    "script_too_large": Kind(
        0, "a-script-writes-too-much", "A script was refused for the size of its writes within the last 10 minutes."
    ),
    "slow": Kind(30, "it-is-slow", "Commands are slow."),
    "memory": Kind(0, "clients-see-oom", "Memory use has reached 90 % of `maxmemory`."),
    "maxmemory_too_high": Kind(
        5, "maxmemory-is-too-high", "`maxmemory` leaves too little of a member's memory limit for the rest."
    ),
    "index_memory": Kind(0, "an-index-does-not-fit", "A member has too little memory for an index."),
    "overloaded": Kind(5, "a-node-is-overloaded", "A member slows down or refuses clients to save memory."),
    "oversized_process": Kind(
        60, "a-process-is-far-larger-than-its-data", "A member uses far more memory than its data needs."
    ),
    "disk": Kind(0, "disk-full", "Free space is below twice `redan_disk_needed_bytes`."),
    "disk_full": Kind(0, "disk-full", "Writes that add data are refused for lack of disk space."),
    "snapshot_failed": Kind(0, "disk-full", "A member could not write its last snapshot."),
    "client_certificate": Kind(0, "a-certificate-ends", "A certificate or CA for clients expires within 30 days."),
    "peer_certificate": Kind(0, "a-certificate-ends", "A certificate or CA for peers expires within 30 days."),
    "rotation": Kind(0, "a-rotation-is-not-finished", "A member accepts a second credential, or peers without one."),
    "peer_port_open": Kind(0, "the-peer-port-is-open", "Other machines can join without a cluster secret or TLS."),
    "password_missing": Kind(
        10, "only-some-nodes-need-a-password", "Some members ask clients for a password, and others do not."
    ),
    "json_library": Kind(0, "a-node-cannot-write-json", "A member's msgspec writes JSON in an unexpected way."),
    "acl_rules_ignored": Kind(0, "acl-rules-are-ignored", "An ACL file's rules about JSON or search are not in force."),
    "upgrade_held": Kind(0, "an-upgrade-is-held", "`feature_level_max` holds back the feature level."),
    "backup_old": Kind(0, "the-last-backup-is-old", "The last backup is more than 26 hours old."),
    "shard_unreachable": Kind(8, "a-shard-is-unreachable", "Another shard has no leader, or cannot be reached."),
    "outbox": Kind(0, "slots-do-not-move", "Slots have been on their way to another shard for 10 s."),
    "plan_stuck": Kind(0, "slots-do-not-move", "The plan of the shards is not done, and no slot has moved for 60 s."),
}
SHARD_KINDS: Final = frozenset({"shard_unreachable", "outbox", "plan_stuck"})
"""These exist only in a cluster that is prepared for shards."""
_CERTIFICATES: Final = {
    "clients": ("client_certificate", "tls_cert"),
    "peers": ("peer_certificate", "peer_tls_cert"),
}
_MAKE_ROOM: Final = "Enlarge the volume or delete keys, but do not delete anything in wal/ or snapshots/."
_UNBLOCK: Final = {
    CLIENT_PAUSE: "CLIENT UNPAUSE ends the pause",
    SCRIPT: "SCRIPT KILL or FUNCTION KILL ends it",
    LARGE_WRITE: "other writes resume once a majority has received it",
}


class Alarms:
    """Tracks how long the cause of each alarm has lasted."""

    def __init__(self) -> None:
        self.is_pending = False
        """Whether there is a cause that has not lasted long enough yet."""
        self._since: dict[tuple[str, str], float] = {}

    def update(self, facts: Facts) -> list[Alarm]:
        """Return the currently raised alarms, the most severe first."""
        before, self._since = self._since, {}
        raised = []
        for alarm in causes(facts):
            key = alarm.kind, alarm.node
            since_s = self._since[key] = min(facts.now_s, before.get(key, alarm.since or facts.now_s))
            if facts.now_s - since_s >= KINDS[alarm.kind].delay_s:
                raised.append(replace(alarm, since=int(since_s)))
        self.is_pending = len(raised) < len(self._since)
        return sorted(raised, key=lambda alarm: alarm.level != "down")


def causes(facts: Facts) -> Iterator[Alarm]:
    """Yield an alarm for every current problem, ignoring delays. ``since`` is 0 unless the facts give the start."""
    if facts.can_judge:
        yield from _of_outage(facts)
        yield from _of_members(facts)
        for member in facts.members:
            yield from _of_progress(member, facts)
        yield from _of_service(facts)
        yield from _of_passwords(facts)
        if facts.shards is not None:
            yield from _of_shards(facts, facts.shards)
    elif "not a member" in facts.own.not_ready:
        text = f"Stop the node on {facts.node}'s machine, and point its clients at a member of the cluster."
        yield _alarm("removed", facts.node, f"{facts.node} is not a member", text, *_for(facts, DISABLE, facts.node))
    for name, report in facts.reports.items():
        yield from _of_files(name, report, facts)
        yield from _of_memory_limit(name, report, facts)
        yield from _of_documents(name, report)
        if report.oversized_bytes:
            yield _oversized(name, report)
        yield from _of_background_work(name, report)
        if report.rotating:
            yield _rotation(name, report.rotating)
        if report.is_peer_port_open:
            yield _alarm("peer_port_open", name, f"The peer port of {name} is open to anyone", OPEN_PORT_ADVICE)
    if holding := [name for name, report in facts.reports.items() if report.is_upgrade_held]:
        text = f"New features stay off. To finish the upgrade, restart {', '.join(holding)} without feature_level_max."
        yield _alarm("upgrade_held", "", "The upgrade is held", text)


def _alarm(kind: str, node: str, title: str, text: str, *commands: str, level: Level = "attention") -> Alarm:
    return Alarm(KINDS[kind].section, kind, node, level, title, text, list(commands))


def _for(facts: Facts, commands: Mapping[str, str], name: str) -> list[str]:
    """Return the one of ``commands`` that fits the supervisor, for the member ``name``; nothing if none fits."""
    return [commands[facts.supervisor].format(name=name, unit=facts.unit)] if facts.supervisor in commands else []


def _of_outage(facts: Facts) -> Iterator[Alarm]:
    status = f"redan ctl status {facts.ctl_options}"
    if not facts.reaches_majority:
        yield _no_majority(facts)
    elif facts.is_stalled:
        text = f"{facts.majority} of {len(facts.voters)} nodes must store each write. "
        text += "Writes resume by themselves once they do. Do not delete any data."
        yield _alarm("writes_stalled", "", f"Writes are waiting for {awaited(facts)}", text, status, level="down")
    elif facts.leader is None:
        text = f"A majority is reachable. Check {awaited(facts)}."
        yield _alarm("no_leader", "", "No leader: writes fail", text, status, level="down")


def awaited(facts: Facts) -> str:
    """Name the nodes and resources that keep a reachable majority from committing or electing."""
    voters, alive = facts.voters, running(facts.members)
    full = [voter.name for voter in voters if voter.progress.is_waiting_for_space]
    suspects = {
        "the full disk of": full,
        "the disk of": [voter.name for voter in voters if voter.is_sync_overdue and voter.name not in full],
        "the link between": sorted({" and ".join(sorted(link[:2])) for link in facts.broken_links}),
        "the process or network of": [voter.name for voter in voters if voter.name not in alive],
        "the CPU of": [name for name, report in facts.reports.items() if report.stall_ms > ALWAYS_SLOW_MS],
    }
    if found := [f"{resource} {', '.join(names)}" for resource, names in suspects.items() if names]:
        return " and ".join(found)
    # No member reports a cause.
    lags = facts.of_leader.lags
    late = [voter for voter in voters if lags.get(voter.name)] or voters
    return f"the disk or network of {', '.join(voter.name for voter in late)}"


def _of_progress(member: MemberFacts, facts: Facts) -> Iterator[Alarm]:
    name, progress = member.name, member.progress
    if progress.is_disk_hung and not progress.is_waiting_for_space:
        text = f"A write of its log has not finished for {progress.sync_age_s} s, so it acknowledges nothing. "
        text += f"Check the volume and the kernel's log on {name}'s machine. It catches up when the disk answers."
        commands = _for(facts, START, name) if facts.supervisor == "kubernetes" else ["iostat -x 1 5", "dmesg"]
        alarm = _alarm("disk_hung", name, f"The disk of {name} hangs", text, *commands)
        yield replace(alarm, since=int(facts.now_s - progress.sync_age_s))
    elif 1000 * progress.lag_s >= NOT_READY_MS and facts.leader not in (None, name):
        text = f"It is {progress.lag_s} s behind, and its clients wait as long. "
        text += f"Unless it has just started, check {_bottleneck(member)}."
        yield _alarm("member_behind", name, f"{name} is far behind the leader", text)
    if links := [link for link in facts.broken_links if link.source == name]:
        title = f"{name} cannot reach {' and '.join(link.target for link in links)}"
        text = "".join(f"{link.target} is running. Last error: {link.error}. " for link in links)
        text += "Check the network between their peer ports in both directions, their certificates and their secrets."
        yield _alarm("link_down", name, title, text)
    if off_s := progress.clock_off_s:
        title = f"The clock of {name} is {span_text(abs(off_s))} {'ahead' if off_s > 0 else 'behind'}"
        text = f"Keys and leases do not follow it. Check the time service on {name}'s machine."
        yield _alarm("clock_off", name, title, text)
    if progress.is_limiting_clients:
        text = "Their commands and replies use up its memory budget. That is expected during a bulk load. "
        text += "Otherwise reduce the load, or give the node more memory."
        yield _alarm("overloaded", name, f"{name} limits its clients to save memory", text)
    if cause := progress.blocked_by:
        text = f"On {name}, {_UNBLOCK.get(cause, 'SLOWLOG GET shows it once it has ended')}."
        level: Level = "attention" if cause == CLIENT_PAUSE else "down"
        yield _alarm("blocked", name, f"{name} is blocked by {cause}", text, level=level)


def _bottleneck(member: MemberFacts) -> str:
    report = member.report or Report()
    if member.is_sync_overdue:
        return "its disk"
    if max(report.stall_ms, report.sync_ms) <= ALWAYS_SLOW_MS:
        return "its link from the leader, and the rate of writes"
    return "its disk" if report.sync_ms > 2 * report.stall_ms else "its CPU"


def _link_errors(facts: Facts, names: list[str]) -> str:
    errors = facts.own.progress.link_errors
    return "".join(f"{facts.node} cannot reach {name}: {errors[name]}. " for name in names if name in errors)


def _member_down(member: MemberFacts, facts: Facts) -> Alarm:
    name = member.name
    text, commands = _link_errors(facts, [name]), _for(facts, START, name)
    if facts.supervisor == "kubernetes":
        text += f"{IF_STOPPED} check why its pod is not running. It will catch up when it is back."
    else:
        text += f"{IF_STOPPED} start it with the same settings and data on {name}'s machine, and it will catch up."
        if member.silent_s >= REMOVAL_SECONDS:
            text += " If that machine is permanently lost, remove the member and add a new one."
            commands.append(f"redan ctl remove {name} {facts.ctl_options}")
    alarm = _alarm("member_down", name, f"{name} is not responding", text, *commands)
    return replace(alarm, since=int(facts.now_s - member.silent_s))


def _of_members(facts: Facts) -> Iterator[Alarm]:
    alive, status = running(facts.members), f"redan ctl status {facts.ctl_options}"
    for member in facts.members:
        name = member.name
        if name not in alive and facts.reaches_majority:
            yield _member_down(member, facts)
        elif _is_waiting_learner(member) and facts.leader is not None:
            yield _learner_waiting(member, facts)
        elif member.not_ready and facts.leader is not None and name not in facts.diverged:
            text = f"It reports: {', '.join(member.not_ready)}. If it makes no progress, check its disk and network."
            yield _alarm("member_not_ready", name, f"{name} is not ready", text, status)
    for name in facts.diverged:
        yield _diverged(name, facts)


def _is_waiting_learner(member: MemberFacts) -> bool:
    if member.report is not None and member.report.is_read_replica:
        return False
    return member.is_up and not member.is_voter and member.not_ready in ([], [AWAITING_PROMOTION])


def _learner_waiting(member: MemberFacts, facts: Facts) -> Alarm:
    text = "It has caught up, but does not count toward the majority, so no more nodes may fail than without it. "
    if member.report is not None and member.report.is_too_small_to_vote:
        text += "The keys exceed its default maxmemory, so with its vote the cluster would refuse writes. "
        text += "Give it more memory, or set maxmemory."
        return _alarm("learner_waiting", member.name, f"{member.name} has no vote", text)
    if len(facts.voters) == 1:
        text += "Learners of a single voter are promoted in pairs, because two voters tolerate no failure either. "
    if member.not_ready:
        text += "The leader has not promoted it."
    else:
        text += "Promote it, or set read_replica if it is to stay a learner."
    promote = f"redan ctl promote {member.name} {facts.ctl_options}"
    return _alarm("learner_waiting", member.name, f"{member.name} has no vote", text, promote)


def _diverged(name: str, facts: Facts) -> Alarm:
    report = facts.reports.get(name, Report())
    text = "It applied the same log as the other nodes, but its data differs. "
    if "diverged" in report.not_ready:
        text += "It has stopped serving. "
        text += f"It cannot repair itself: {report.repair_obstacle}. " if report.repair_obstacle else ""
    if "diverged" in report.not_ready and not report.repair_obstacle:
        text += "It is loading another member's data. If that does not finish, "
    else:
        text += "A majority can be wrong too, so "
    text += "inspect the keys that differ and choose the member to trust. Do not delete any data."
    commands = f"redan ctl diff {facts.ctl_options}", f"redan ctl repair --trust NAME {facts.ctl_options}"
    return _alarm("diverged", name, f"{name} has diverged", text, *commands, level="down")


def _no_majority(facts: Facts) -> Alarm:
    gone = [voter.name for voter in facts.voters if not voter.is_up]
    missing = facts.majority - len(facts.reachable_voters)
    text = f"{facts.majority} of {len(facts.voters)} nodes are needed. "
    if not facts.has_lost_majority:
        which = " or ".join(gone) if missing == 1 else f"{missing} of {', '.join(gone)}"
        text += _link_errors(facts, gone)
        text += (
            f"{IF_STOPPED} start {which}, each on its own machine and with its existing data. Do not delete any data. "
        )
        text += "Otherwise check the network."
        commands = _for(facts, START, " ".join(gone))
    else:
        if len(facts.voters) == 1:
            text = "The only voter has lost its data. Reattach its old disk, or recover from a learner."
        else:
            text += "Too many have lost their data and cannot vote. Reattach their old disks, or recover from one node."
        commands = [] if facts.supervisor == "kubernetes" else ["redan recover --help"]
    if survivors := facts.survivors:
        best = survivors[0]
        point = recovery_point(best, facts.cluster_id, facts.reports[best].last_entry[1])
        how = "set the chart's recover.from to" if facts.supervisor == "kubernetes" else f"recover from {best}, at"
        text += f" Of the nodes with data that respond ({', '.join(sorted(survivors))}), {best} has the most."
        text += f" Only if the other disks are permanently lost, {how} the recovery point {point}"
    return _alarm("no_majority", "", "No majority: writes fail", text, *commands, level="down")


def _of_service(facts: Facts) -> Iterator[Alarm]:
    if facts.leader is not None and (slow := slowness_of(facts)) is not None:
        yield _alarm("slow", "", f"Slow: {slow.symptom}", f"{slow.cause}. {slow.advice}", *slow.commands)
    defect_s = max([report.write_defect_s for report in (facts.own, *facts.reports.values())])
    if defect_s and facts.now_s - defect_s < DAY_SECONDS:
        text = "It may be partly applied. The command_defect message in the log names the command. Check its keys."
        yield replace(_alarm("write_defect", "", "A write has hit a bug", text), since=defect_s)
    refused_s = max([report.script_too_large_s for report in (facts.own, *facts.reports.values())])
    if refused_s and facts.now_s - refused_s < SCRIPT_TOO_LARGE_SECONDS:
        text = "It was refused and had no effect, so a queue that depends on it may be stuck. "
        text += "The script_writes_too_much message in the leader's log names the setting to raise on every node."
        yield _alarm("script_too_large", "", "A script writes too much", text)
    if ahead_s := facts.of_leader.progress.log_ahead_s:
        title = f"The cluster's time is {span_text(ahead_s)} ahead of its clocks"
        text = "Absolute expiry times in between are refused. If the clocks are wrong, correct them. "
        text += "If they are right, set the time back."
        yield _alarm("time_ahead", "", title, text, f"redan ctl set-time-back {facts.ctl_options}")
    if full := facts.of_leader.progress.writes_refused_for:
        title = f"No disk space on {', '.join(full)}: writes are refused"
        yield _alarm("disk_full", "", title, f"Reads and deletes still work. {_MAKE_ROOM}", level="down")
    if (memory := _of_memory(facts)) is not None:
        yield memory
    if facts.backup_s is not None and (age_s := facts.now_s - facts.backup_s) >= BACKUP_SECONDS:
        text = "Writes since that backup would be lost if all disks fail. Check why the backup job is failing."
        backup = f"redan backup TARGET {facts.ctl_options}"
        alarm = _alarm("backup_old", "", f"The last backup is {_span(age_s)} old", text, backup)
        yield replace(alarm, since=int(facts.backup_s + BACKUP_SECONDS))


def _of_shards(facts: Facts, shards: ShardsSummary) -> Iterator[Alarm]:
    listing = f"redan ctl shard list {facts.ctl_options}"
    if lost := [each for each in shards.shards if each.problem and each.number != shards.own]:
        title = f"Shard {lost[0].number} is unreachable" if len(lost) == 1 else f"{len(lost)} shards are unreachable"
        text = f"Commands for {sum(each.slots for each in lost):,} slots fail; the others are served. "
        text += " ".join(f"Shard {each.number}: {each.problem}." for each in lost)
        yield _alarm("shard_unreachable", "", title, text, listing, level="down")
    # The report of an unreachable shard may be out of date.
    heard = [each for each in shards.shards if not each.problem]
    if late := [each for each in heard if each.outbox_slots and each.outbox_seconds >= OUTBOX_SECONDS]:
        title = f"{sum(each.outbox_slots for each in late):,} slots have not arrived at their new shard"
        text = f"Shard {' and '.join(str(each.number) for each in late)} holds their keys until the target takes them. "
        text += "Nothing is lost. Get the target to work again; the move cannot be undone."
        yield _alarm("outbox", "", title, text, listing, level="down")
    if not shards.is_done and facts.now_s - facts.moved_s >= STUCK_SECONDS:
        reasons = [f"Shard {each.number}: {why}." for each in shards.shards if (why := each.problem or each.waiting)]
        text = " ".join([f"{shards.slots_to_move:,} slots have yet to move.", *reasons, "It resumes by itself."])
        alarm = _alarm("plan_stuck", "", "Slots do not move", text, listing)
        yield replace(alarm, since=int(facts.moved_s))


def _of_memory(facts: Facts) -> Alarm | None:
    # The leader's maxmemory decides what is evicted or refused, so use the leader's report.
    report = facts.reports.get(facts.leader or "", facts.own)
    used, limit = report.memory_bytes, report.memory_bytes_max
    if not limit or used < MEMORY_SHARE * limit:
        return None
    text = (
        f"{human_size(used)} of {human_size(limit)} are used on {facts.leader or facts.node} (policy {report.policy}). "
        "Delete keys, set a TTL on more of them, or raise maxmemory if the machines have enough memory."
    )
    command = f"redis-cli {facts.cli_options} CONFIG SET maxmemory {(max(used, limit) * 5 // 4 >> 20) + 1}mb"
    # A full disk causes OOM errors too.
    if facts.recent.refused and not report.progress.writes_refused_for:
        return _alarm("memory", "", "Memory is full: writes are refused", text, command, level="down")
    title = "Memory is full: keys are evicted" if facts.recent.evicted else "Memory is nearly full"
    return _alarm("memory", "", title, text, command)


def _of_memory_limit(name: str, report: Report, facts: Facts) -> Iterator[Alarm]:
    # A follower stores all that the leader admits, whatever its own setting is.
    maxmemory = max(report.memory_bytes_max, facts.of_leader.memory_bytes_max)
    limit = report.memory_limit_bytes
    if not limit or maxmemory <= (fitting := maxmemory_within(limit)):
        return
    title = f"maxmemory of {human_size(maxmemory)} does not fit {name}'s memory limit of {human_size(limit)}"
    text = "maxmemory counts only the data, so the process may be killed before keys are evicted or writes refused. "
    text += "Give the node more memory"
    commands = []
    if advised_mb := min(fitting, limit // 2) >> 20:
        text += f", or lower maxmemory to {advised_mb}mb. Data above that is evicted if the policy allows it"
        commands.append(f"redis-cli {facts.cli_options} CONFIG SET maxmemory {advised_mb}mb")
    yield _alarm("maxmemory_too_high", name, title, f"{text}.", *commands)


def _of_passwords(facts: Facts) -> Iterator[Alarm]:
    protected, unprotected = (
        ", ".join(name for name, report in facts.reports.items() if report.needs_password is needs)
        for needs in (True, False)
    )
    if protected and unprotected:
        title = f"Clients need a password on {protected}, but not on {unprotected}"
        text = "Every node serves all keys. Give all nodes the same requirepass in their settings."
        yield _alarm("password_missing", "", title, text)


def _oversized(name: str, report: Report) -> Alarm:
    text = (
        f"Its process takes {human_size(report.oversized_bytes)} for {human_size(report.memory_bytes)} of data, and "
        "maxmemory does not limit the rest. INFO memory shows what clients and lazy free hold. If they do not explain "
        "it, restart the node while the others are up."
    )
    return _alarm("oversized_process", name, f"{name} uses far more memory than its data needs", text)


def _of_documents(name: str, report: Report) -> Iterator[Alarm]:
    if report.spells_json_differently:
        text = f"It refuses JSON writes, and stops at one from another node. To fix that, {spelling.ADVICE}."
        yield _alarm("json_library", name, f"The msgspec of {name} writes JSON differently", text)
    if report.has_ignored_acl_rules:
        text = "Its rules about JSON and search were left out before the upgrade, and users have changed since. "
        text += "Apply them with ACL SETUSER, or replace all users with ACL LOAD."
        yield _alarm("acl_rules_ignored", name, f"Rules in the ACL file of {name} are not in force", text)


def _of_background_work(name: str, report: Report) -> Iterator[Alarm]:
    if report.failed_duties:
        text = f"It is tried again: {', '.join(report.failed_duties)}. See defect_found in the log of {name}."
        yield _alarm("duty_failed", name, f"Periodic work on {name} has hit a bug", text)
    if report.indexes_given_up:
        text = f"Queries of {', '.join(report.indexes_given_up)} fail there. Drop an index, delete keys or add memory."
        yield _alarm("index_memory", name, f"{name} has too little memory for an index", text)


def _of_files(name: str, report: Report, facts: Facts) -> Iterator[Alarm]:
    commands = [] if facts.supervisor == "kubernetes" else ["df -h"]
    if report.progress.is_disk_full or report.progress.is_waiting_for_space:
        yield _alarm("disk", name, f"The disk of {name} is full", _MAKE_ROOM, *commands)
    elif (disk := report.disk) is not None and disk.free_bytes < DISK_MARGIN * disk.needed_bytes:
        text = (
            f"{human_size(disk.free_bytes)} are free, and the log and the next snapshot need "
            f"{human_size(disk.needed_bytes)}. Without space, writes are refused. {_MAKE_ROOM}"
        )
        yield _alarm("disk", name, f"The disk of {name} is nearly full", text, *commands)
    if report.snapshot_failed:
        text = "No data is lost, but the Raft log grows until one succeeds. "
        text += f"The snapshot_failed message on {name}'s machine says why."
        yield _alarm("snapshot_failed", name, f"{name} cannot write snapshots", text, *_for(facts, SNAPSHOT_LOG, name))
    for purpose, end_s in report.certificate_ends.items():
        left_s = end_s - facts.now_s
        if purpose in _CERTIFICATES and left_s < CERTIFICATE_SECONDS:
            kind, own_setting = _CERTIFICATES[purpose]
            setting = report.certificate_settings.get(purpose, own_setting)
            title = f"{'The certificate' if setting == own_setting else 'A CA'} of {name} for {purpose} " + (
                f"expires in {_span(left_s)}" if left_s > 0 else "has expired"
            )
            text = f"Once it has expired, new connections that depend on it fail. Replace it in the {setting} file, "
            text += "in which every certificate counts. No restart is needed."
            yield _alarm(kind, name, title, text, level="attention" if left_s > 0 else "down")


def _rotation(name: str, settings: list[str]) -> Alarm:
    is_open = any(setting.endswith("_optional") for setting in settings)
    title = f"{name} accepts " + ("peers without credentials" if is_open else "old and new credentials")
    text = (
        f"Finish the rotation: once all nodes and clients have switched, restart it without {' and '.join(settings)}."
    )
    return _alarm("rotation", name, title, text)


def _span(seconds: float) -> str:
    return span_text(seconds) if seconds >= 2 * 3600 else "less than 2 hours"
