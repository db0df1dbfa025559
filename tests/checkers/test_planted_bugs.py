"""Each checker fails on an injected bug and reports the right kind of violation."""

import pytest

from tests.checkers import tools
from tests.checkers.plan import DEFECT_IN_LOG, Plan, Report
from tests.checkers.run import run

pytestmark = [pytest.mark.checkers, pytest.mark.nightly, pytest.mark.timeout(600)]

LONGER_RUNS_S = (10, 30, 60)


@pytest.fixture
def failed_run(tmp_path):
    def make(checker, *, until_found=(), at_the_end=(), seconds=3, faults=(), **settings) -> Report:
        """Search for an injected bug, and return the report of the first run that shows all the given violations.

        A run can continue until it sees the violations in `until_found`. Those in `at_the_end` are found only when the
        whole history is checked. A short history may happen to lack them, so the search continues with a longer run.
        """
        if absent := tools.missing(tools.HISTORIES, *[tools.REDIS_SERVER] * (checker == "redis-comparison")):
            pytest.skip(absent)
        for seed, duration in enumerate((seconds, *LONGER_RUNS_S), 1):
            report = run(
                Plan(checker, duration, faults, seed, until_found=frozenset(until_found), **settings), tmp_path
            )
            print(report)
            assert {*until_found} - {DEFECT_IN_LOG} <= report.kinds
            if {*at_the_end} <= report.kinds:
                break
        assert {*at_the_end} <= report.kinds
        assert not report.passed
        assert f"seed={seed}" in (report.folder / "report.txt").read_text()
        assert "node_ready" in (report.folder / "n1.log").read_text()
        return report

    return make


def test_linearizability_checker_detects_stale_reads(failed_run):
    at_the_end = {"not linearizable", "not serializable"}
    failed_run(
        "histories", read_mode="stale", faults=("isolate-follower",), until_found={"stale read"}, at_the_end=at_the_end
    )


def test_linearizability_checker_detects_lost_repeated_and_partial_writes(failed_run):
    at_once = {"wrong balances", "long write half done", "key expired late"}
    at_the_end = {"lost write", "write applied twice"}
    at_the_end |= {f"{name} {what} elements" for name in ("stream", "reliable queue") for what in ("loses", "repeats")}
    bug = "writes_go_wrong"
    failed_run("histories", planted_bug=bug, until_found=at_once, at_the_end=at_the_end, seconds=5)


def test_linearizability_checker_detects_queries_of_a_stale_index(failed_run):
    failed_run("histories", planted_bug="queries_ignore_dirty_keys", until_found={"stale or partial documents"})


def test_linearizability_checker_detects_keys_lost_during_slot_migration(failed_run):
    bug, kinds = "parcels_lose_the_first_string_of_a_slot", {"lost write", "wrong balances"}
    failed_run("histories", planted_bug=bug, shards=2, nodes=1, until_found=kinds, seconds=0)


def test_consistency_checker_detects_stale_read_sent_while_earlier_reply_is_delayed(failed_run):
    kinds = {"stale read behind a late reply"}
    bug = "reads_join_proposed_entries"
    failed_run("late-reads", planted_bug=bug, faults=("pause-leader",), until_found=kinds)


def test_consistency_checker_detects_stale_lease_read_of_leader_that_was_stopped_while_busy(failed_run):
    bug, kinds = "lease_is_checked_once_for_a_poll", {"stale read after a pause"}
    failed_run("late-reads", planted_bug=bug, read_mode="lease", faults=("pause-busy-leader",), until_found=kinds)


def test_consistency_checker_detects_stale_read_of_follower_that_was_stopped_while_it_held_a_lease(failed_run):
    bug, kinds = "read_lease_is_checked_before_the_sockets_are_read", {"stale read after a pause"}
    faults = ("pause-busy-follower",)
    failed_run("late-reads", planted_bug=bug, read_mode="follower-lease", faults=faults, until_found=kinds)


def test_comparison_with_redis_detects_exec_that_watch_should_have_aborted(failed_run):
    kinds = {"differs from Redis"}
    report = failed_run("redis-comparison", planted_bug="watch_sees_no_changes", until_found=kinds, seconds=0)
    assert any("instead of all replies" in text for _kind, text in report.violations)


def test_comparison_of_replicas_detects_ttls_lost_by_snapshot(failed_run):
    report = failed_run(
        "equality", planted_bug="snapshots_lose_deadlines", at_the_end={"keys differ after kill -9"}, seconds=1
    )
    assert "keys differ while running" not in report.kinds


def test_consistency_checker_detects_repeated_writes_stale_fencing_tokens_and_lost_updates(failed_run):
    kinds = {"request id ran twice", "old token accepted", "lost update"}
    at_the_end = {"writes did not each count once"}
    failed_run(
        "coordination", planted_bug="coordination_goes_wrong", until_found=kinds, at_the_end=at_the_end, seconds=0
    )


def test_retry_checker_detects_write_that_runs_again_after_its_id_was_forgotten(failed_run):
    failed_run("retries", planted_bug="retries_run_whatever_their_age", until_found={"write applied twice"})


def test_retry_checker_detects_pipeline_that_goes_on_after_a_failure(failed_run):
    bug, kinds = "pipelines_go_on_after_a_failure", {"applied writes are no prefix of their pipeline"}
    failed_run("retries", planted_bug=bug, faults=("lose-majority",), at_the_end=kinds, seconds=15)


def test_retry_checker_detects_resent_read_that_sees_a_later_write(failed_run):
    failed_run("retries", planted_bug="resent_reads_are_not_checked", until_found={"wrong result of a read"})


def test_consistency_check_fails_when_a_node_logs_that_its_data_has_diverged(failed_run):
    bug = "one_node_diverges"
    report = failed_run("coordination", planted_bug=bug, until_found={DEFECT_IN_LOG}, seconds=0)
    assert any("state_diverged" in defect for defect in report.defects)


def test_consistency_checker_detects_missing_reply_on_shared_connection(failed_run):
    failed_run("shared-connections", planted_bug="long_replies_never_end", at_the_end={"no reply"})


def test_consistency_checker_detects_lost_and_repeated_writes_on_shared_connection(failed_run):
    kinds = {"wrong reply", "lost write", "write applied twice"}
    failed_run("shared-connections", planted_bug="writes_go_wrong", at_the_end=kinds)
