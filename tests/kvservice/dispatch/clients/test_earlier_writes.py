"""A command that stops clients is answered only when none of their earlier writes can be applied any more."""

import pytest

from kvservice.dispatch.limits.throttle import TICK_SECONDS
from kvservice.node.commands.other_nodes import EARLIER_WRITES_SECONDS_MAX, WRITES_REMAIN
from kvservice.protocol.reply import OK
from kvservice.protocol.session import Hold
from tests.kvservice.dispatch.forwarding.fake_cluster import cluster_led_by_n1
from tests.kvservice.dispatch.limits.test_pipeline_parts import QUICK, SCRIPT, server  # noqa: F401 - a fixture
from tests.kvservice.dispatch.limits.test_throttle import slow_writes
from tests.kvservice.fake_node import FakeNode

STOPS = ["CLIENT PAUSE 100000 WRITE", "CLIENT PAUSE 100000", "CLIENT KILL TYPE normal", "CLIENT KILL ID {id}"]


def counter(node):
    return int(node.machine.databases[0].peek(b"k") or 0)


@pytest.mark.parametrize("stop", STOPS)
@pytest.mark.parametrize("write", [QUICK, SCRIPT], ids=["command", "script"])
@pytest.mark.parametrize("sends_batches", [False, True])
def test_reply_waits_for_the_writes_that_the_leader_slows(stop, write, sends_batches):
    cluster = cluster_led_by_n1(sends_batches=sends_batches)
    cluster.settle()
    leader, follower = cluster.nodes["n1"], cluster.nodes["n2"]
    slow_writes(leader.replica, 0.01)
    writers = [follower.peer() for _ in range(1 if "ID" in stop else 5)]
    for writer in writers * 4:
        follower.connections.submit(writer, [write] * 3, None)
    follower.send(operator := follower.peer(), stop.format(id=writers[0].id))
    cluster.step()
    assert not operator.replies
    for _ in range(5000):
        cluster.step()
        cluster.pass_time(TICK_SECONDS)
        if operator.replies:
            break
    assert operator.replies == [OK if "PAUSE" in stop else len(writers)]
    answered_at = counter(leader)
    slow_writes(leader.replica, 0)
    cluster.settle()
    assert counter(leader) == answered_at >= 3 * len(writers)


@pytest.mark.parametrize("stop", STOPS)
@pytest.mark.parametrize("write", [QUICK, SCRIPT], ids=["command", "script"])
def test_reply_waits_for_the_writes_in_the_own_log(server, stop, write):  # noqa: F811
    writer, operator = server.connect(), server.connect()
    writer.send([write])
    operator.send([stop.format(id=writer.connection.id).encode().split()])
    for _ in range(5):
        server.turn()
        server.node.fire_timers()
    assert operator.taken() == b""
    for _ in range(5):
        server.settle()
        server.node.fire_timers()
    server.turn()
    assert (operator.taken(), counter(server.node)) == (b"+OK\r\n" if "PAUSE" in stop else b":1\r\n", 1)


@pytest.mark.parametrize("lines", [["MULTI", "INCR k", "CONFIG GET port", "EXEC"], ["BLMOVE a b LEFT LEFT 0"]])
def test_kill_waits_for_writes_that_run_in_a_session_of_the_node(lines):
    node = FakeNode()
    writer, operator = node.peer(), node.peer()
    node.send(writer, *lines)
    node.send(operator, f"CLIENT KILL ID {writer.id}")
    for _ in range(5):
        node.turn()
        node.fire_timers()
    assert (len(node.driver.queued), operator.replies) == (1, [])
    for _ in range(5):
        node.commit()
        node.fire_timers()
    assert operator.replies == [1]


def test_kill_waits_for_a_blocking_command_that_is_under_way(server):  # noqa: F811
    worker, operator = server.connect(), server.connect()
    worker.send([b"BLMOVE a b LEFT LEFT 0".split()])
    operator.send([[b"CLIENT", b"KILL", b"ID", b"%d" % worker.connection.id]])
    for _ in range(5):
        server.turn()
        server.node.fire_timers()
    assert operator.taken() == b""


def test_pause_that_is_cancelled_while_its_reply_waits_does_not_come_back():
    node = FakeNode()
    writer, first, second = node.peer(), node.peer(), node.peer()
    node.send(writer, "INCR k")
    node.send(first, "CLIENT PAUSE 600000 ALL")
    node.send(second, "CLIENT UNPAUSE", "CLIENT PAUSE 0 WRITE")
    for _ in range(8):
        node.turn()
        node.commit()
        node.fire_timers()
    assert (first.replies, second.replies, node.replica.pauses.is_paused) == ([OK], [OK, OK], False)


def test_kill_of_an_idle_client_does_not_wait_for_the_writes_of_others():
    node = FakeNode()
    writer, idle, operator = node.peer(), node.peer(), node.peer()
    node.send(writer, "INCR k")
    node.send(node.peer(), f"CLIENT KILL ID {writer.id}")
    node.send(operator, f"CLIENT KILL ID {idle.id}")
    assert operator.taken() == [1]


@pytest.mark.parametrize("change", ["ACL DELUSER bob", "ACL SETUSER bob -incr"])
def test_change_of_a_user_begins_a_wait_for_the_writes_of_its_clients(change):
    node = FakeNode()
    operator, bob = node.peer(), node.peer()
    node.run(operator, "ACL SETUSER bob on nopass ~* &* +@all")
    node.run(bob, "AUTH bob x")
    node.send(operator, change)
    node.turn()
    node.send(bob, "INCR k")
    node.replica.router.flush()
    node.commit(1)
    ends = []
    node.replica.earlier_writes.then(ends.append)
    for _ in range(3):
        node.fire_timers()
        node.turn()
    assert not ends
    node.commit()
    for _ in range(3):
        node.fire_timers()
        node.turn()
    assert ends == [True]


def test_pause_stays_in_force_while_its_reply_waits_and_then_reports_writes_that_remain():
    node = FakeNode()
    writer, late, operator = node.peer(), node.peer(), node.peer()
    node.send(writer, "INCR k")
    node.send(operator, "CLIENT PAUSE 0 WRITE")
    for _ in range(3):
        node.turn()
        node.fire_timers()
    node.send(late, "INCR k")
    assert (operator.replies, late.holds) == ([], (Hold.PAUSE,))
    node.now_s += EARLIER_WRITES_SECONDS_MAX
    node.fire_timers()
    assert operator.replies == [WRITES_REMAIN]
