"""No client silently misses what happened in the entries that its node skips when it installs a snapshot."""

import pytest

from kvservice.dispatch.clients.blocked import WITHDRAW_SECONDS
from kvservice.dispatch.clients.pubsub import SUBSCRIBING
from kvservice.node.commands.registry import TABLE
from tests.kvservice.dispatch.forwarding.test_follower_behind import POPS, Scene
from tests.kvservice.dispatch.forwarding.test_outdated_node_state import install_snapshot, run, run_on_leader

SUBSCRIBING_COMMANDS = [name for name, (_kind, joins) in SUBSCRIBING.items() if joins]


@pytest.fixture
def cluster():
    return Scene().cluster


def connect(cluster, name, *lines):
    peer = cluster.nodes[name].peer()
    cluster.nodes[name].send(peer, *lines)
    cluster.settle()
    peer.taken()
    return peer


@pytest.mark.parametrize("protocol", [2, 3])
@pytest.mark.parametrize("command", SUBSCRIBING_COMMANDS)
def test_subscriber_is_disconnected_and_no_longer_counted_when_its_node_installs_a_snapshot(cluster, command, protocol):
    publish = "SPUBLISH" if command == "ssubscribe" else "PUBLISH"
    subscriber = connect(cluster, "n2", f"HELLO {protocol}", f"{command} news")
    others = [connect(cluster, "n2", "PING"), connect(cluster, "n3", f"{command} news")]
    assert run_on_leader(cluster, f"{publish} news skipped") == [2]
    install_snapshot(cluster, "n2")
    cluster.settle()
    assert run(cluster, "n1", f"{publish} news later") == [1]
    assert (subscriber.is_closed, subscriber.taken()) == (True, [])
    assert not any(other.is_closed for other in others)


def test_client_whose_subscription_is_among_the_skipped_entries_is_disconnected(cluster):
    follower = cluster.nodes["n2"]
    subscriber = follower.peer()
    follower.send(subscriber, "SUBSCRIBE news")
    learn, cluster.learn = cluster.learn, lambda name, count=None: None if name == "n2" else learn(name, count)
    cluster.settle()
    assert run_on_leader(cluster, "PUBLISH news skipped") == [1]
    del cluster.learn
    install_snapshot(cluster, "n2")
    cluster.settle()
    assert (subscriber.is_closed, run(cluster, "n1", "PUBLISH news later")) == (True, [0])


def test_tracking_client_is_told_to_flush_and_monitor_goes_on_when_their_node_installs_a_snapshot(cluster):
    tracking = connect(cluster, "n2", "HELLO 3", "CLIENT TRACKING ON", "GET k")
    monitor = connect(cluster, "n2", "MONITOR")
    run_on_leader(cluster, "SET k skipped")
    install_snapshot(cluster, "n2")
    cluster.settle()
    assert b"".join(tracking.taken()) == b">2\r\n$10\r\ninvalidate\r\n_\r\n"
    run(cluster, "n2", "GET k")
    assert b'"GET" "k"' in b"".join(monitor.taken())


def test_pops_of_these_tests_are_all_that_can_put_elements_back():
    names = {spec.name for spec in TABLE.specs if spec.blocking is not None and spec.blocking.is_pop}
    assert names == {pop.split()[0].lower() for pop in POPS}


@pytest.mark.parametrize("has_left", [False, True])
@pytest.mark.parametrize("pop", POPS)
def test_pop_that_a_former_leader_skips_reaches_its_client_or_is_put_back(cluster, pop, has_left):
    fill, read = POPS[pop]
    run(cluster, "n1", fill)
    old = cluster.nodes["n1"]
    old.driver.is_sole_voter = False
    worker = old.peer()
    old.send(worker, pop)
    old.turn()
    cluster.elect("n2")
    assert run_on_leader(cluster, read, "SET other 1")[0] == []
    if has_left:
        old.connections.disconnected(worker)
        worker.is_closed = True
    cluster.give_up("n1")
    install_snapshot(cluster, "n1")
    cluster.tell_all()
    cluster.settle()
    cluster.pass_time(WITHDRAW_SECONDS)
    cluster.settle()
    assert (b"job" in repr(worker.taken()).encode(), run(cluster, "n2", read)) == (not has_left, [[b"job"] * has_left])
