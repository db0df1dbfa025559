"""Links and hung disks, and what follows from them for readiness, may_fail and `redan ctl status`."""

import threading
from itertools import product
from unittest.mock import Mock

import pytest

from kvservice.cluster.overview import Overview, _problems, choose_verdict, correct_advice
from kvservice.health import inspection
from kvservice.health.alarms import KINDS
from kvservice.health.facts import BrokenLink
from kvservice.health.progress import public_error
from kvservice.health.report import Progress, Report
from kvservice.health.roster import Roster
from kvservice.health.summary import verdict_of
from redan.cluster.v1 import cluster_pb2
from tests.harness.async_waiting import until
from tests.kvservice.health.test_alarms import HUNG, STALLED, cut, facts, lasting, saying, waiting


@pytest.mark.parametrize(
    ("scene", "may_fail", "reasons"),
    [
        ({"n1": HUNG}, 0, ["disk hung"]),
        ({"n2": HUNG}, 0, []),
        ({"n1": HUNG, "n2": HUNG}, -1, []),
        ({"n1": HUNG, "n2": HUNG, "n3": HUNG}, -2, []),
        ({"n1": HUNG, "n2": HUNG, "count": 5}, 0, ["disk hung"]),
        ({"n1": HUNG, "count": 1}, -1, []),
        ({"n1": HUNG, "n2": saying("draining"), "n3": saying("draining")}, 0, []),
        ({"n4": HUNG, "count": 4, "learners": "n4"}, 1, []),
        ({"n1": STALLED}, -1, []),
        ({"n2": saying("catching up")}, 0, []),
        ({"n1": waiting(is_disk_full=True, writes_refused_for=("n1",))}, 0, []),
        (cut("n1 n2"), 0, []),
        (cut("n1 n2") | {"leader": "n2"}, 0, ["cannot reach the leader"]),
        (cut("n2 n1") | {"leader": "n2"}, 0, ["cannot reach the leader"]),
        (cut("n1 n2") | {"leader": "n3"}, 0, []),
        (cut("n2 n5", "n3 n5", "n5 n4") | {"count": 5}, 1, []),
    ],
)
def test_fault_tolerance_and_readiness_account_for_hung_disks_and_broken_links(scene, may_fail, reasons):
    assert (facts(**scene).may_fail, facts(**scene).reasons_to_avoid) == (may_fail, reasons)


def test_slow_disks_make_at_most_one_of_three_nodes_unready_even_if_peer_status_is_outdated():
    def syncing(age_s):
        return waiting(sync_age_s=max(0, age_s), is_disk_hung=age_s >= 5)

    def is_unready(own, second, third):
        return bool(facts(n1=syncing(own), n2=syncing(second - 2), n3=syncing(third - 2)).reasons_to_avoid)

    counts = {
        is_unready(a, b, c) + is_unready(b, c, a) + is_unready(c, a, b) for a, b, c in product(range(8), repeat=3)
    }
    assert counts == {0, 1}


def test_status_names_the_member_for_which_writes_are_slowed():
    slowed = facts(n1=waiting(writes_slowed_for="n3"))
    assert verdict_of(slowed, []).speed == "Writes are slowed to the speed at which n3 applies them."


REFUSED = Report(hears=["n2"], progress=Progress(link_errors={"n3": "refused"}))


@pytest.mark.parametrize(
    ("scene", "links"),
    [
        ({"n1": REFUSED}, [BrokenLink("n1", "n3", "refused")]),
        ({"n1": REFUSED, "gone": "n3"}, []),
        ({"n1": REFUSED, "gone": "n3", "n2": Report(hears=["n3"])}, [BrokenLink("n1", "n3", "refused")]),
    ],
)
def test_peer_link_is_reported_broken_if_error_persists_and_peer_is_running(scene, links):
    roster = Roster("n1", 0, lambda _name: True)
    assert [roster.broken_links(facts(**scene).members, now_s) for now_s in (0, 2, 3)] == [[], [], links]


@pytest.mark.parametrize(
    ("error", "shown"),
    [
        (str(FileNotFoundError(2, "No such file", "my keys/n1.key")), "[Errno 2] No such file: (a file)"),
        ("/etc/redan/n1.key cannot be read", "(a file) cannot be read"),
        ("the other side does not speak HTTP/2", "the other side does not speak HTTP/2"),
        ("\x1b" + "x" * 999, r"\x1b" + "x" * 199),
    ],
    ids=["relative", "absolute", "no path", "hostile"],
)
def test_peer_link_error_is_shown_without_paths_or_control_characters(error, shown):
    assert public_error(error) == shown


@pytest.mark.parametrize("scene", [{"gone": "n3"}, {"gone": "n2 n3", "leader": None}])
@pytest.mark.parametrize("answers", [True, False])
def test_cli_status_advises_starting_member_only_if_it_does_not_respond(scene, answers):
    [alarm] = lasting(60, n1=waiting(link_errors={"n3": "refused"}), supervisor="systemd", **scene)
    verdict = cluster_pb2.Verdict(alarms=[{key: getattr(alarm, key) for key in ("kind", "node", "text", "commands")}])
    state = cluster_pb2.StatusResponse()
    correct_advice(verdict, {"n1": state, "n2": state, "n3": state if answers else None})
    assert ("start" in str(verdict)) != answers
    assert verdict.alarms[0].text.count("n1 cannot reach n3: refused.") == 1


def test_only_the_alarm_for_stalled_writes_changes_exit_code_of_cli_status():
    verdict = cluster_pb2.Verdict(alarms=[{"kind": kind, "title": kind} for kind in KINDS])
    assert _problems(Overview("c", "n1", {}, {}, {}, [], verdict)) == ["writes_stalled"]


def test_cli_status_shows_health_as_seen_by_leader_unless_a_follower_reports_stalled_writes():
    leader, cut_off, stalled = (
        cluster_pb2.Verdict(alarms=[{"kind": kind}]) for kind in ("slow", "no_majority", "writes_stalled")
    )
    assert choose_verdict([leader, cut_off]) is leader
    assert choose_verdict([leader, cut_off, stalled]) is stalled


async def test_repeatedly_listing_snapshots_on_hung_disk_uses_only_one_thread(tmp_path, monkeypatch):
    answered = threading.Event()
    listing = Mock(side_effect=lambda *_: answered.wait(60) and [])
    monkeypatch.setattr(inspection, "list_snapshots", listing)
    monkeypatch.setattr(inspection, "ASK_SECONDS", 0.01)
    members = Mock(configuration=Mock(members=["n1"]))
    members.name = "n1"
    inspector = inspection.Inspection(Mock(), members, Mock(servicer=Mock(topics={})), tmp_path, Mock())
    try:
        assert [(await inspector.snapshots()).not_asked for _ in range(5)] == [["n1"]] * 5
    finally:
        answered.set()
    await until(lambda: listing.called)
    assert listing.call_count == 1
