"""Tests of what fails a checker run besides a violation, and of what a long run covers. No node is started."""

import json
from collections import Counter
from random import Random

import pytest

from tests.checkers.__main__ import FAULT_S, RUN_S, SETUPS, checker_for, choose_faults, pair_up
from tests.checkers.cluster import is_defect
from tests.checkers.faults import FAULTS
from tests.checkers.plan import Plan, Report
from tests.checkers.resp import ErrorReply, is_caused_by_a_fault
from tests.checkers.run import CHECKERS
from tests.checkers.shared_connections import Caller, violations_of

pytestmark = pytest.mark.checkers


@pytest.mark.parametrize(
    ("operations", "faults", "kinds"),
    [
        ({"reads": 50, "writes": 1}, {"wipe": 1, "transfer": 1}, set()),
        ({"reads": 49, "writes": 1}, {"wipe": 1, "transfer": 1}, {"too few operations"}),
        ({"reads": 5000}, {"wipe": 1, "transfer": 1}, {"too few operations"}),
        ({"reads": 50, "writes": 1}, {"wipe": 9}, {"too few faults"}),
    ],
)
def test_consistency_check_fails_if_it_ran_too_few_operations_or_injected_too_few_faults(
    tmp_path, operations, faults, kinds
):
    plan = Plan("histories", 10, ("wipe", "transfer"), seed=1)
    report = Report(plan, tmp_path, 10, Counter(operations), Counter(faults), digests={"n1": "a", "n2": "a"})
    report.require_effort({"reads": 5, "writes": 0})
    assert report.kinds == kinds
    assert report.passed == (not kinds)


@pytest.mark.parametrize(
    ("at_leader", "at_followers", "share_min", "is_enough"),
    [(50, 51, 0.5, True), (50, 50, 0.5, False), (0, 1, 0, True), (500, 0, 0, False)],
)
def test_consistency_check_with_read_leases_fails_if_too_few_reads_were_local(
    tmp_path, at_leader, at_followers, share_min, is_enough
):
    plan = Plan("histories", 10, (), seed=1, read_mode="follower-lease", local_share_min=share_min)
    local_reads = Counter(leader=at_leader, followers=at_followers)
    report = Report(plan, tmp_path, local_reads=local_reads, fallback_reads=Counter(followers=100))
    report.require_effort({})
    assert report.kinds == (set() if is_enough else {"too few local reads"})


@pytest.mark.parametrize("digests", [{}, {"n1": "a", "n2": "b"}])
def test_consistency_check_fails_when_data_checksums_of_nodes_are_missing_or_differ(tmp_path, digests):
    assert not Report(Plan("histories", 10, (), seed=1), tmp_path, digests=digests).passed


@pytest.mark.parametrize("event", ["state_diverged", "serving_stopped", "repair_started", "repair_finished"])
def test_consistency_checker_treats_replica_divergence_or_repair_as_bug_at_any_log_level(event):
    assert is_defect(json.dumps({"level": "info", "event": event}))
    assert not is_defect(json.dumps({"level": "error", "event": event}), may_diverge=True)
    assert is_defect(json.dumps({"level": "error", "event": "command_defect"}), may_diverge=True)


def test_consistency_checker_treats_errors_and_crashes_as_bugs_unless_caused_by_injected_fault():
    removed = json.dumps({"level": "error", "event": "removed_from_cluster"})
    assert is_defect(json.dumps({"level": "error", "event": "command_defect"}))
    assert is_defect("Fatal Python error: Segmentation fault")
    assert is_defect(removed)
    assert not is_defect(removed, node_was_removed=True)
    assert not is_defect(json.dumps({"level": "warning", "event": "peer_lost"}))


def test_long_consistency_check_covers_every_configuration_and_every_kind_of_fault():
    assert len(set(pair_up(list(CHECKERS), list(SETUPS), 42))) == len(CHECKERS) * len(SETUPS)
    assert {*choose_faults(FAULT_S * len(FAULTS), 12, Counter(), Random(1)), "clock"} == set(FAULTS)


def test_consistency_check_of_twenty_minutes_reaches_every_checker_and_setup():
    pairs = pair_up(list(CHECKERS), list(SETUPS), 20 * 60 // RUN_S)
    assert {checker_for(name, setup) for name, setup in pairs} == set(CHECKERS)
    assert {setup for _name, setup in pairs} == set(SETUPS)


def test_short_consistency_checks_together_cover_every_kind_of_fault():
    so_far = Counter()
    for runs_left in (4, 3, 2, 1):
        so_far.update(choose_faults(5, runs_left, so_far, Random(runs_left)))
    assert {*so_far, "clock"} == set(FAULTS)


@pytest.mark.parametrize(
    ("text", "is_excused"),
    [
        ("CLUSTERDOWN The node is shutting down", True),
        ("EXECABORT Transaction discarded because of: CLUSTERDOWN The node is shutting down", True),
        ("EXECABORT Transaction discarded because of: wrong number of arguments for 'exec' command", False),
        ("EXECABORT Transaction discarded because of previous errors.", False),
    ],
)
def test_comparison_with_redis_tolerates_only_errors_caused_by_injected_faults(text, is_excused):
    assert is_caused_by_a_fault(ErrorReply(text)) is is_excused


@pytest.mark.parametrize(
    ("reply", "stored", "kinds"),
    [
        (1, [b"a"], []),
        (1, [], ["lost write"]),
        (1, [b"b", b"a"], ["wrong reply"]),
        (None, [b"a"], []),
        (None, [b"a", b"a"], ["write applied twice"]),
        (ErrorReply("UNKNOWN"), [b"a"], []),
        (ErrorReply("CLUSTERDOWN"), [], []),
        (ErrorReply("CLUSTERDOWN"), [b"a"], ["refused write applied"]),
    ],
)
def test_consistency_checker_detects_stored_data_that_contradicts_reply_on_shared_connection(reply, stored, kinds):
    assert [kind for kind, _text in violations_of(Caller("key", {b"a": reply}), stored)] == kinds
