"""An import of files ends by itself once its process has stopped renewing its record, and not before."""

import pytest

from kvservice.commands.internal.backups import RESTORED
from kvservice.commands.internal.import_record import BATCH, BEGIN, FLUSH
from kvservice.dispatch.leader.abandoned_import import SILENT_SECONDS_MAX
from kvservice.errors import ImportRefused
from kvservice.protocol.reply import OK
from tests.kvservice.dispatch.forwarding.fake_cluster import cluster_led_by_n1
from tests.kvservice.dispatch.forwarding.test_outdated_node_state import install_snapshot, run

RENEWAL = [BATCH.writing, b"importer", b"", b"", b"0"]


def ask(cluster, command):
    replies = []
    cluster.nodes[cluster.leader].replica.client.ask(0, [command], replies.extend)
    cluster.settle()
    return replies[0]


def importing(address=b""):
    cluster = cluster_led_by_n1()
    assert ask(cluster, [BEGIN, b"importer", address, b"", FLUSH]) == OK
    return cluster


def records_after(cluster, seconds):
    """Let time pass, and return how many nodes have the record then."""
    for _ in range(seconds):
        for node in cluster.nodes.values():
            node.driver.now_ms += 1000
        cluster.pass_time(1)
        cluster.settle()
    return sum(node.machine.imports.running is not None for node in cluster.nodes.values())


@pytest.mark.parametrize("is_restored", [False, True])
def test_import_of_files_that_is_not_renewed_ends_and_keys_expire_again(is_restored):
    cluster = importing()
    if is_restored:
        ask(cluster, [RESTORED])
    assert run(cluster, "n2", "SET lock a NX EX 1") == [OK]
    assert records_after(cluster, SILENT_SECONDS_MAX - 2) == 3
    assert records_after(cluster, 4) == 0
    assert run(cluster, "n2", "SET lock b NX EX 1") == [OK]
    assert isinstance(ask(cluster, RENEWAL).cause, ImportRefused)


def test_import_of_files_lasts_while_it_is_renewed():
    cluster = importing()
    for _ in range(3):
        assert records_after(cluster, SILENT_SECONDS_MAX - 2) == 3
        assert ask(cluster, RENEWAL) == []


def test_new_leader_that_has_the_record_from_a_snapshot_gives_the_import_its_whole_time():
    cluster = importing()
    assert records_after(cluster, SILENT_SECONDS_MAX - 2) == 3
    install_snapshot(cluster, "n2")
    cluster.elect("n2")
    cluster.tell_all()
    assert records_after(cluster, SILENT_SECONDS_MAX - 2) == 3
    assert records_after(cluster, 4) == 0


def test_time_in_which_a_renewal_waits_for_its_commit_does_not_end_the_import():
    cluster = importing()
    leader = cluster.nodes["n1"]
    leader.replica.client.ask(0, [RENEWAL], lambda _replies: None)
    for _ in range(2 * SILENT_SECONDS_MAX):
        leader.turn()
        cluster.pass_time(1)
    assert records_after(cluster, 2) == 3


def test_import_that_follows_a_server_keeps_its_record_so_that_it_can_be_resumed():
    assert records_after(importing(b"source:6379"), 2 * SILENT_SECONDS_MAX) == 3
