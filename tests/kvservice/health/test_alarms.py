"""Table-driven tests of the health verdict, alarms and events that are derived from facts about the cluster."""

import re

import pytest
import yaml
from msgspec.structs import replace

from kvservice.health.alarms import DAY_SECONDS, KINDS, REMOVAL_SECONDS, Alarms
from kvservice.health.events import EVENTS_MAX, Events
from kvservice.health.facts import BrokenLink, Facts, MemberFacts, supervisor_of, unit_of
from kvservice.health.report import Progress, Report
from kvservice.health.speed import speed_in_words
from kvservice.health.summary import verdict_of
from kvservice.health.traffic import Traffic
from kvservice.node.disk_state import DiskFigures
from kvservice.node.shard_summary import ShardsSummary, ShardSummary
from kvservice.observability.latency_buckets import bucket_of
from tests.harness.process import ROOT

NOW = 1_000_000_000


def facts(count=3, *, gone="", learners="", leader="n1", after_s=0, **more):
    """Return the facts that n1 has about a cluster. The keywords n1, n2, ... give the members' reports."""
    members = []
    for name in (f"n{number + 1}" for number in range(count)):
        is_up, report = name not in gone, more.pop(name, Report())
        members.append(
            MemberFacts(name, name not in learners, is_up, 0 if is_up else after_s, report if is_up else None)
        )
    return Facts(NOW + after_s, "n1", members[0].report, members, leader, "--endpoint h:7400", "-h h -p 6379", **more)


def lasting(seconds, **scene):
    """Return the alarms after a cluster state has lasted for the given time."""
    alarms = Alarms()
    alarms.update(facts(**scene))
    return alarms.update(facts(after_s=seconds, **scene))


def with_shard(to_move=0, own=0, **second):
    """Return the state of a cluster with two shards, with the given figures for shard 1."""
    shards = [ShardSummary(0, "active", 8192, 8192), ShardSummary(1, "active", 8192, 8192, **second)]
    return {"shards": ShardsSummary(own, not to_move, to_move, shards)}


def taking(milliseconds, count=100):
    return Traffic(writes=count, ran={bucket_of(int(milliseconds * 1000)): count})


def saying(reason):
    return Report(not_ready=[reason])


def ending(purpose, days):
    return Report(certificate_ends={purpose: int(NOW + days * DAY_SECONDS)})


def waiting(**progress):
    return Report(progress=Progress(**progress))


def sized(maxmemory_mb, limit_mb):
    return Report(memory_bytes_max=maxmemory_mb << 20, memory_limit_bytes=limit_mb << 20)


def cut(*pairs):
    return {"broken_links": [BrokenLink(*pair.split(), "no route") for pair in pairs]}


HUNG = waiting(sync_age_s=6, is_disk_hung=True)
SYNCING = waiting(sync_age_s=2, commit_age_s=4, lag_s=4)
STALLED = waiting(commit_age_s=6, is_stalled=True)
FULL = Report(memory_bytes=100 << 20, memory_bytes_max=100 << 20)
PROTECTED, UNPROTECTED = Report(needs_password=True), Report(needs_password=False)
N3_DIFFERS = {"n1": Report(differs_from=["n3"]), "n3": Report(differs_from=["n1", "n2"])}

VERDICTS = [
    ({}, "well", "Healthy", "Tolerates one failure."),
    ({"count": 1}, "well", "Healthy", "Single node: if it fails, the service is down."),
    ({"count": 2}, "well", "Healthy", "Tolerates no further failure."),
    ({"count": 4}, "well", "Healthy", "Tolerates one failure."),
    ({"count": 9}, "well", "Healthy", "Tolerates 4 failures."),
    ({"n2": None, "n3": None}, "well", "Healthy", "Tolerates one failure."),
    ({"count": 5, "learners": "n4 n5"}, "attention", "Serving, but needs attention", "Tolerates one failure."),
    ({"count": 4, "learners": "n4", "gone": "n4"}, "attention", "Serving without n4", "Tolerates one failure."),
    ({"gone": "n3"}, "attention", "Serving without n3", "Tolerates no further failure."),
    ({"count": 5, "gone": "n2 n3"}, "attention", "Serving without n2 and n3", "Tolerates no further failure."),
    ({"count": 7, "gone": "n2 n3 n4"}, "attention", "Serving without 3 nodes", "Tolerates no further failure."),
    ({"n3": saying("quarantined")}, "attention", "Serving without n3", "Tolerates no further failure."),
    ({"n3": saying("no leader")}, "attention", "Serving without n3", "Tolerates no further failure."),
    ({"n1": saying("draining")}, "attention", "n1 is not ready", "Tolerates one failure."),
    ({"gone": "n2 n3", "leader": None}, "down", "Not serving", "No majority: 1 of 3 can vote, 2 are needed."),
    ({"leader": None}, "down", "Not serving", "A majority is reachable, but no leader is elected."),
    ({"n1": STALLED, "n2": HUNG, "n3": HUNG}, "down", "Writes fail", "They are waiting for the disk of n2, n3."),
    ({"n2": HUNG, "n3": HUNG, "leader": None}, "down", "Writes fail", "They are waiting for the disk of n2, n3."),
    ({"count": 1, "n1": HUNG}, "down", "Writes fail", "They are waiting for the disk of n1."),
    (
        {"n2": HUNG, "gone": "n3"},
        "down",
        "Writes fail",
        "They are waiting for the disk of n2 and the process or network of n3.",
    ),
    ({"n1": SYNCING, "n2": SYNCING, "n3": SYNCING}, "well", "Healthy", "Tolerates one failure."),
    ({"n1": waiting(commit_age_s=30)}, "well", "Healthy", "Tolerates one failure."),
    ({"recent": taking(80)}, "attention", "Serving, but slow", "Tolerates one failure."),
    ({"n1": FULL}, "attention", "Serving, but needs attention", "Tolerates one failure."),
    (N3_DIFFERS, "down", "n3 has diverged", "Tolerates one failure."),
    ({"n1": saying("loading")}, "attention", "Starting", "n1 is loading its data or waiting for the other nodes."),
    (
        {"n1": saying("not a member")},
        "attention",
        "Not a member",
        "n1 does not belong to the cluster. Use another node.",
    ),
]


@pytest.mark.parametrize(("scene", "state", "headline", "spare"), VERDICTS)
def test_health_summary_reports_cluster_state_and_how_many_more_nodes_may_fail(scene, state, headline, spare):
    assert verdict_of(facts(**scene), lasting(60, **scene))[:3] == (state, headline, spare)


def test_short_election_is_shown_in_health_summary_but_raises_no_alarm():
    scene = {"gone": "n3", "leader": None}
    assert lasting(3, **scene) == []
    assert verdict_of(facts(**scene), []).headline == "Electing a new leader"


ALARMS = [
    ({"gone": "n3"}, ["n3 is not responding"]),
    ({"gone": "n2 n3", "leader": None}, ["No majority: writes fail"]),
    ({"gone": "n3", "n2": saying("quarantined"), "leader": None}, ["No majority: writes fail"]),
    ({"leader": None}, ["No leader: writes fail"]),
    ({"gone": "n2 n3", "leader": None, "n1": saying("loading")}, []),
    ({"gone": "n2 n3", "leader": None, "n1": saying("not a member")}, ["n1 is not a member"]),
    ({"n2": saying("catching up")}, ["n2 is not ready"]),
    ({"n2": HUNG}, ["The disk of n2 hangs"]),
    (
        {"n1": Report(lags={"n2": 1, "n3": 1}, progress=STALLED.progress)},
        ["Writes are waiting for the disk or network of n2, n3"],
    ),
    ({"n2": STALLED}, []),
    (
        {"n1": replace(FULL, progress=Progress(writes_refused_for=("n2", "n3"))), "recent": Traffic(refused=1)},
        ["No disk space on n2, n3: writes are refused", "Memory is nearly full"],
    ),
    (
        {"count": 1, "n1": waiting(sync_age_s=6, is_disk_hung=True, is_waiting_for_space=True)},
        ["Writes are waiting for the full disk of n1", "The disk of n1 is full"],
    ),
    ({"n2": waiting(is_limiting_clients=True)}, ["n2 limits its clients to save memory"]),
    ({"n2": Report(is_upgrade_held=True)}, ["The upgrade is held"]),
    ({"n2": waiting(clock_off_s=-300)}, ["The clock of n2 is 5 minutes behind"]),
    ({"n1": waiting(log_ahead_s=7200)}, ["The cluster's time is 2 hours ahead of its clocks"]),
    ({"n2": waiting(lag_s=5)}, ["n2 is far behind the leader"]),
    ({"n1": waiting(blocked_by="a script")}, ["n1 is blocked by a script"]),
    (cut("n1 n3") | {"gone": "n3", "n2": Report(hears=["n1", "n3"])}, ["n1 cannot reach n3"]),
    ({"learners": "n3"}, ["n3 has no vote"]),
    ({"learners": "n3", "n3": saying("awaiting promotion")}, ["n3 has no vote"]),
    ({"learners": "n3", "n3": saying("catching up")}, ["n3 is not ready"]),
    (N3_DIFFERS, ["n3 has diverged"]),
    ({"count": 2, "n1": Report(differs_from=["n2"])}, ["n1 has diverged", "n2 has diverged"]),
    ({"recent": taking(80)}, ["Slow: p99 latency is over 50 ms"]),
    ({"n1": Report(memory_bytes=89, memory_bytes_max=100)}, []),
    ({"n1": Report(memory_bytes=90, memory_bytes_max=100)}, ["Memory is nearly full"]),
    ({"n1": FULL, "recent": Traffic(evicted=1)}, ["Memory is full: keys are evicted"]),
    (
        {"n1": FULL, "recent": Traffic(refused=1), "gone": "n3"},
        ["Memory is full: writes are refused", "n3 is not responding"],
    ),
    ({"n1": sized(0, 64), "n2": sized(128, 256), "n3": sized(800, 1024)}, []),
    ({"n2": sized(801, 1024)}, ["maxmemory of 801.00M does not fit n2's memory limit of 1.00G"]),
    ({"n2": sized(1, 64)}, ["maxmemory of 1.00M does not fit n2's memory limit of 64.00M"]),
    ({"n1": sized(6144, 0), "n2": sized(0, 128)}, ["maxmemory of 6.00G does not fit n2's memory limit of 128.00M"]),
    (
        {"n1": replace(sized(204, 256), not_ready=["loading"]), "leader": None},
        ["maxmemory of 204.00M does not fit n1's memory limit of 256.00M"],
    ),
    ({"n2": Report(disk=DiskFigures(200, 999, 100))}, []),
    ({"n2": Report(disk=DiskFigures(199, 999, 100))}, ["The disk of n2 is nearly full"]),
    ({"n2": Report(snapshot_failed=True)}, ["n2 cannot write snapshots"]),
    ({"n2": Report(oversized_bytes=1 << 30)}, ["n2 uses far more memory than its data needs"]),
    ({"n2": Report(failed_duties=("snapshots",))}, ["Periodic work on n2 has hit a bug"]),
    ({"n2": Report(indexes_given_up=("i",))}, ["n2 has too little memory for an index"]),
    ({"n2": Report(spells_json_differently=True)}, ["The msgspec of n2 writes JSON differently"]),
    ({"n2": Report(has_ignored_acl_rules=True)}, ["Rules in the ACL file of n2 are not in force"]),
    ({"n2": Report(write_defect_s=NOW)}, ["A write has hit a bug"]),
    ({"n2": Report(write_defect_s=int(NOW - DAY_SECONDS))}, []),
    ({"n2": Report(script_too_large_s=NOW)}, ["A script writes too much"]),
    ({"n2": Report(script_too_large_s=NOW - 600)}, []),
    ({"n2": ending("clients", 30.5)}, []),
    ({"n2": ending("clients", 29.5)}, ["The certificate of n2 for clients expires in 29 days"]),
    ({"n3": ending("peers", -1)}, ["The certificate of n3 for peers has expired"]),
    ({"n2": Report(rotating=["requirepass_alternate"])}, ["n2 accepts old and new credentials"]),
    ({"n2": Report(rotating=["requirepass_alternate", "peer_tls_optional"])}, ["n2 accepts peers without credentials"]),
    ({"n2": Report(is_peer_port_open=True)}, ["The peer port of n2 is open to anyone"]),
    ({"n1": PROTECTED, "n2": PROTECTED}, []),
    ({"n1": UNPROTECTED, "n2": UNPROTECTED}, []),
    ({"n1": UNPROTECTED, "n2": PROTECTED, "n3": UNPROTECTED}, ["Clients need a password on n2, but not on n1, n3"]),
    ({"n1": PROTECTED, "n2": PROTECTED, "n3": UNPROTECTED, "gone": "n3"}, ["n3 is not responding"]),
    ({"backup_s": NOW - 25 * 3600}, []),
    ({"backup_s": NOW - 27 * 3600}, ["The last backup is 27 hours old"]),
    (with_shard(), []),
    (with_shard(problem="no leader"), ["Shard 1 is unreachable"]),
    (with_shard(outbox_slots=256, outbox_seconds=9.0), []),
    (with_shard(outbox_slots=256, outbox_seconds=10.0), ["256 slots have not arrived at their new shard"]),
    (with_shard(outbox_slots=256, outbox_seconds=99.0, problem="refused"), ["Shard 1 is unreachable"]),
    (with_shard(to_move=5) | {"moved_s": NOW + 1}, []),
    (with_shard(to_move=5, waiting="no room") | {"moved_s": NOW}, ["Slots do not move"]),
]


@pytest.mark.parametrize(("scene", "titles"), ALARMS)
def test_persistent_cluster_problem_raises_exactly_the_expected_alarms(scene, titles):
    assert [alarm.title for alarm in lasting(60, **scene)] == titles


ALERTS_ON_OTHER_METRICS = {
    "no_majority": "RedanNoLeader",
    "no_leader": "RedanNoLeader",
    "member_down": "RedanMemberDown",
    "diverged": "RedanDiverged",
    "memory": "RedanMemoryNearlyFull",
    "disk": "RedanDiskNearlyFull",
    "snapshot_failed": "RedanSnapshotFailing",
    "client_certificate": "RedanCertificateEnds",
    "peer_certificate": "RedanPeerCertificateEnds",
}
CHOSEN_BY_THE_OPERATOR = {"removed", "learner_waiting", "rotation", "peer_port_open"}


def test_helm_chart_has_alert_for_every_kind_of_health_alarm():
    [group] = yaml.safe_load((ROOT / "helm/redan/files/alerts.yaml").read_text())["groups"]
    runbooks = {
        kind: rule["annotations"]["runbook"]
        for rule in group["rules"]
        for kinds in re.findall(r'redan_alarms{alarm=~?"(.+?)"}', rule["expr"])
        for kind in kinds.split("|")
    }
    expected = KINDS.keys() - ALERTS_ON_OTHER_METRICS.keys() - CHOSEN_BY_THE_OPERATOR
    assert runbooks == {kind: f"#{KINDS[kind].section}" for kind in expected}
    assert set(ALERTS_ON_OTHER_METRICS.values()) <= {rule["alert"] for rule in group["rules"]}


def test_health_summary_and_alarms_name_the_affected_shard():
    spare = verdict_of(facts(**with_shard(to_move=1200, own=1)), []).spare
    assert spare.endswith(". This is shard 1, with 8,192 slots; 2 shards are active. 1,200 slots have yet to move.")
    for directory, unit in {"redan": "redan", "redan-0": "redan@0", "redan-12": "redan@12"}.items():
        [down] = lasting(60, gone="n3", supervisor="systemd", unit=unit_of({"RUNTIME_DIRECTORY": f"/run/{directory}"}))
        assert down.commands[0] == f"systemctl start {unit}"
    [stuck] = lasting(60, moved_s=NOW, **with_shard(to_move=5, waiting="no room"))
    assert "Shard 1: no room." in stuck.text


def test_every_kind_of_alarm_has_test_case_and_troubleshooting_section():
    assert {alarm.kind for scene, _ in ALARMS for alarm in lasting(60, **scene)} == KINDS.keys()
    headings = re.findall(r"^## (.+)$", (ROOT / "docs/reference/alarms.md").read_text(), re.MULTILINE)
    assert {kind.section for kind in KINDS.values()} <= {heading.lower().replace(" ", "-") for heading in headings}


@pytest.mark.parametrize(
    ("environment", "commands"),
    [
        ({}, ["redan ctl remove n3 --endpoint h:7400"]),
        ({"NOTIFY_SOCKET": "/run/systemd/notify"}, ["systemctl start redan", "redan ctl remove n3 --endpoint h:7400"]),
        ({"KUBERNETES_SERVICE_HOST": "api", "HOSTNAME": "n1"}, ["kubectl describe pod n3"]),
        ({"KUBERNETES_SERVICE_HOST": "api", "HOSTNAME": "workspace"}, ["redan ctl remove n3 --endpoint h:7400"]),
    ],
)
def test_alarm_for_stopped_node_suggests_command_that_fits_its_process_supervisor(environment, commands):
    [alarm] = lasting(REMOVAL_SECONDS, gone="n3", supervisor=supervisor_of("n1", environment))
    assert alarm.commands == commands
    assert ("pod" if "kubectl" in commands[0] else "on n3's machine") in alarm.text


@pytest.mark.parametrize("supervisor", ["", "systemd"])
def test_removal_is_not_suggested_for_a_node_that_has_just_stopped(supervisor):
    [alarm] = lasting(REMOVAL_SECONDS - 1, gone="n3", supervisor=supervisor)
    assert "remove" not in " ".join([alarm.text, *alarm.commands])


@pytest.mark.parametrize("supervisor", ["", "kubernetes"])
def test_alarms_suggest_no_systemd_commands_to_node_without_systemd(supervisor):
    alarms = [alarm for scene, _ in ALARMS for alarm in lasting(60, **scene, supervisor=supervisor)]
    assert not re.search("systemctl|journalctl", " ".join(command for alarm in alarms for command in alarm.commands))


def test_alarm_for_lost_majority_names_the_surviving_node_with_newest_log():
    def logs(**entries):
        reports = {name: Report(not_ready=["no leader"], last_entry=entry) for name, entry in entries.items()}
        (alarm,) = lasting(60, count=5, gone="n3 n4 n5", leader=None, cluster_id="c", **reports)
        return alarm.text

    assert logs(n1=(3, 8), n2=(3, 7)).endswith("recovery point n1:c:8")
    assert logs(n1=(2, 9), n2=(3, 7)).endswith("recovery point n2:c:7")
    assert "recovery point" not in logs(n1=(0, 0))


def test_alarm_start_time_is_stable_while_active_and_resets_when_raised_again():
    alarms = Alarms()
    scenes = enumerate([FULL, FULL, Report(), FULL])
    since = [[alarm.since - NOW for alarm in alarms.update(facts(n1=report, after_s=at))] for at, report in scenes]
    assert since == [[0], [0], [], [3]]


SLOW = {"recent": taking(80)}
SLOW_DISK = Report(sync_ms=65)
SPEEDS = [
    ({}, "No recent commands."),
    ({"leader": "n2", "n2": None}, "The leader has not reported its latency."),
    ({"recent": Traffic(reads=5)}, "Latency is not measured."),
    ({"recent": taking(1.5)}, "p99 latency is under 2 ms."),
    ({"recent": taking(80, 3)}, "Few commands; the slowest took over 50 ms."),
    (SLOW | {"usual_ms": 60}, "p99 latency is under 100 ms."),
    (SLOW | {"usual_ms": 1.5}, "Slow: p99 latency is over 50 ms. Normally under 2 ms."),
    ({"recent": taking(700), "usual_ms": 700}, "Slow: p99 latency is over 500 ms."),
    (SLOW | {"n1": Report(command_ms=70, stall_ms=70)}, "Long commands are blocking n1."),
    (SLOW | {"n1": SLOW_DISK, "n2": SLOW_DISK}, "Writes are waiting for the disk of n1 and n2."),
    (SLOW | {"n2": SLOW_DISK, "gone": "n3"}, "Writes are waiting for the disk of n2."),
    ({"recent": taking(5000)} | dict.fromkeys(["n1", "n2"], Report(sync_ms=1048)), "the disk of n1 and n2."),
    (SLOW | {"n2": SLOW_DISK}, "The network or the load is the likely cause."),
    (SLOW | {"n1": Report(stall_ms=70)}, "n1 is short of CPU."),
    (SLOW | {"n1": Report(sync_ms=65, stall_ms=70), "n2": SLOW_DISK}, "n1 is short of CPU."),
    (SLOW | dict.fromkeys(["n2", "n3"], Report(sync_ms=65, stall_ms=70)), "n2 is short of CPU."),
    (SLOW | {"n1": Report(stall_ms=300), "n2": SLOW_DISK, "n3": SLOW_DISK}, "n1 is short of CPU."),
    (
        {"recent": taking(1), "n2": Report(stall_ms=900)},
        "Slow: a node stalled for over 500 ms. n2 is short of CPU.",
    ),
]


@pytest.mark.parametrize(("scene", "words"), SPEEDS)
def test_health_report_names_likely_cause_of_high_latency(scene, words):
    assert words in speed_in_words(facts(**scene))


EVENTS = [
    ({}, {}, []),
    (
        {"leader": "n2"},
        {"gone": "n2", "n1": Report(term=2)},
        ["n1 is the leader in term 2", "n2 stopped responding; it was the leader"],
    ),
    ({"gone": "n3"}, {}, ["n3 is responding"]),
    ({"n3": saying("catching up")}, {}, ["n3 is ready"]),
    ({}, {"n3": Report(started_s=5)}, ["n3 was restarted"]),
    ({}, {"count": 4}, ["n4 was added"]),
    ({"learners": "n3"}, {}, ["n3 was promoted to voter"]),
    ({}, {"count": 2}, ["n3 was removed"]),
]


@pytest.mark.parametrize(("before", "after", "texts"), EVENTS)
def test_leader_and_member_changes_are_recorded_as_health_events(before, after, texts):
    events = Events()
    events.update(facts(**before))
    events.update(facts(after_s=1, **after))
    assert [event.text for event in events.newest if event.time > NOW] == texts


def test_health_event_list_keeps_only_newest_events():
    events = Events()
    for term in range(100):
        events.update(facts(n1=Report(term=term)))
    assert (len(events.newest), events.newest[0].text) == (EVENTS_MAX, "n1 is the leader in term 99")


def test_only_a_learner_that_is_no_read_replica_raises_an_alarm():
    alarms = lasting(3600, count=5, learners="n4 n5", n4=Report(is_read_replica=True))
    assert [(alarm.kind, alarm.node) for alarm in alarms] == [("learner_waiting", "n5")]


@pytest.mark.parametrize("not_ready", [[], ["awaiting promotion"]])
def test_alarm_advises_no_promotion_that_would_stop_writes(not_ready):
    (alarm,) = lasting(3600, count=4, learners="n4", n4=Report(not_ready=not_ready, is_too_small_to_vote=True))
    assert "Give it more memory" in alarm.text
    assert "promote" not in repr(alarm).lower()


@pytest.mark.parametrize("reason", ["loading", "catching up", "building indexes", "draining", "diverged", "any other"])
def test_summary_never_counts_on_a_voter_that_it_serves_without(reason):
    assert verdict_of(facts(n2=saying(reason)), [])[1:3] in (
        ("Serving without n2", "Tolerates no further failure."),
        ("n2 is not ready", "Tolerates one failure."),
    )


def test_periods_without_a_leader_include_quick_failovers_but_not_the_start():
    events = Events()
    for after_s, leader, term in (0, None, 0), (1, "n1", 1), (9, "n2", 2), (20, None, 2), (30, None, 2), (39, "n1", 3):
        events.update(facts(after_s=after_s, leader=leader, n1=Report(term=term)))
    assert [(period.start - NOW, period.end - NOW) for period in events.without_leader] == [(9, 9), (20, 39)]
