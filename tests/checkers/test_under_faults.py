"""Short runs of each checker. `python -m tests.checkers` performs long runs, each with all faults."""

import pytest

from tests.checkers import tools
from tests.checkers.plan import Plan, Report
from tests.checkers.run import run

pytestmark = [pytest.mark.checkers, pytest.mark.timeout(600)]


def assert_passes(plan: Plan, *needed_tools) -> Report:
    if absent := tools.missing(tools.HISTORIES, *needed_tools):
        pytest.skip(absent)
    report = run(plan)
    print(report)
    assert report.passed, str(report)
    return report


def test_histories_are_linearizable_while_nodes_die_pause_and_fall_behind():
    faults = ("kill-leader", "kill-all", "restart-follower", "pause-leader", "cut-one-way", "fall-behind")
    assert_passes(Plan("histories", 20, faults, seed=1))


@pytest.mark.nightly
def test_histories_are_linearizable_with_lease_reads_tls_wrong_clocks_and_a_new_member():
    faults = ("clock", "isolate-leader", "pause-busy-leader", "transfer", "replace-member")
    assert_passes(Plan("histories", 15, faults, seed=2, read_mode="lease", tls=True))


def test_histories_are_linearizable_while_every_node_reads_under_its_own_lease():
    faults = ("pause-busy-follower", "isolate-follower", "isolate-leader", "kill-leader")
    # Beside other tests, nodes get so little processor time that the leader often recalls their leases.
    assert_passes(Plan("histories", 12, faults, seed=10, read_mode="follower-lease", local_share_min=0))


@pytest.mark.nightly
def test_histories_are_linearizable_while_a_shard_is_added_and_removed():
    report = assert_passes(Plan("histories", 0, ("kill-all",), seed=8, shards=2, nodes=1))
    assert all(report.faults[step] for step in ("add-shard", "move-busy-slots", "remove-shard"))


@pytest.mark.nightly
def test_histories_are_linearizable_while_shards_are_added_and_removed_under_faults():
    assert_passes(Plan("histories", 8, ("kill-leader", "isolate-leader"), seed=7, shards=2))


def test_read_sent_while_earlier_reply_is_delayed_is_not_stale_when_leader_pauses():
    assert_passes(Plan("late-reads", 8, ("pause-leader",), seed=6))


@pytest.mark.nightly
def test_random_pipelines_return_same_replies_as_redis_under_faults():
    faults = ("transfer", "restart-leader", "reset-links")
    assert_passes(Plan("redis-comparison", 12, faults, seed=3, grpc_aio_nodes=1), tools.REDIS_SERVER)


def test_replicas_are_equal_after_restarts_and_a_restore():
    assert_passes(Plan("equality", 10, ("restart-follower", "kill-leader", "wipe"), seed=4, grpc_aio_nodes=1))


@pytest.mark.nightly
def test_leases_locks_idempotency_keys_and_key_versions_stay_correct_under_faults():
    assert_passes(Plan("coordination", 12, ("pause-leader", "kill-leader", "isolate-follower"), seed=5))


def test_retried_writes_and_pipelines_are_applied_once_and_in_order_although_the_majority_is_lost():
    assert_passes(Plan("retries", 15, ("lose-majority", "kill-leader"), seed=11))


def test_shared_connections_get_all_replies_or_are_closed_after_an_outage():
    assert_passes(Plan("shared-connections", 18, ("outage", "transfer"), seed=9))
