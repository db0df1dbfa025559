"""A call that waits for a lock is answered exactly once, whatever happens, and then leaves the lock's queue."""

from __future__ import annotations

import pytest

from kvservice.errors import LeaseNotFound, ShuttingDown
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.state_machine.tables.leases import LeaseTable
from replication.errors import NotLeading, OutcomeUnknown
from tests.kvservice.fake_node import FakeNode, Peer
from tests.kvservice.state_machine.tables.test_cluster_settings import copy_of
from tests.kvservice.state_machine.tables.test_leases import Owner

LOST = OutcomeUnknown(1, 1, "the leader is gone")


def settle(node: FakeNode) -> None:
    """Run all pending work, including retries, without advancing the clock."""
    for _ in range(5):
        node.turn()
        while node.driver.queued:
            node.commit()
            node.turn()
        node.fire_timers()


@pytest.fixture
def holder() -> Owner:
    """A client that holds the lock."""
    node = FakeNode()
    owner = Owner(node)
    lock(owner)
    return owner


def lock(owner: Owner, name: bytes = b"l") -> Reply:
    owner.node.connections.submit(owner.peer, [[b"REDAN.LOCK", name, b"%d" % owner.number, b""]], None)
    settle(owner.node)
    [token] = owner.peer.taken()
    return token


class Waiting:
    """Another client that waits for the lock."""

    def __init__(self, node: FakeNode, owner: Owner | None = None) -> None:
        self.node = node
        self.owner = owner or Owner(node)
        self.peer: Peer = node.peer()
        self.peer.is_trusted = True
        node.send(self.peer, f"REDAN.LOCK.WAIT l {self.owner.number}")

    def give_up(self) -> None:
        assert self.peer.awaited is not None
        assert self.peer.awaited.give_up is not None
        self.peer.awaited.give_up()

    def leave(self) -> None:
        self.peer.close()
        self.node.connections.disconnected(self.peer)


def in_queue(node: FakeNode) -> int:
    return node.machine.tables.of(LeaseTable).locks.count_waiting(b"l")


def test_lock_waiters_cause_no_work_until_log_entry_grants_lock(holder: Owner) -> None:
    node = holder.node
    waiting = [Waiting(node) for _ in range(100)]
    settle(node)
    # The only timer is for the earliest lease expiry.
    state = (100, len(node.driver.log), 1, 0)
    settle(node)
    assert (in_queue(node), len(node.driver.log), len(node.timers), len(node.soon)) == state
    # Another node leads, and this one applies its log.
    node.lead("n2", 2)
    machine = node.machine
    command = [b"REDAN.UNLOCK", b"l", b"%d" % holder.number]
    machine.begin_entry(machine.index + 1, 2, node.driver.now_ms, b"")
    machine.execute(0, [machine.table.spec_for(command)], [command])
    machine.end_entry()
    [token] = waiting[0].peer.taken()
    assert isinstance(token, int)
    assert token > 0
    assert [each.peer.taken() for each in waiting[1:]] == [[]] * 99


def test_free_lock_is_granted_immediately(holder: Owner) -> None:
    holder.run("REDAN.UNLOCK l #")
    waiting = Waiting(holder.node)
    settle(holder.node)
    assert waiting.peer.taken() == [lock(waiting.owner)]


def test_lock_waiter_leaves_queue_when_it_gives_up_or_disconnects(holder: Owner) -> None:
    node = holder.node
    first, second, third = (Waiting(node) for _ in range(3))
    settle(node)
    first.give_up()
    second.leave()
    settle(node)
    assert (first.peer.taken(), second.peer.taken(), in_queue(node)) == ([0], [], 1)
    holder.run("REDAN.UNLOCK l #")
    assert third.peer.taken() == [lock(third.owner)]


def test_lock_waiter_leaves_queue_when_it_disconnects_before_request_commits(holder: Owner) -> None:
    node = holder.node
    waiting = Waiting(node)
    node.turn()
    waiting.leave()
    assert node.driver.queued
    settle(node)
    assert in_queue(node) == 0


def test_lock_waiter_that_gives_up_just_as_lock_is_granted_still_receives_fencing_token(holder: Owner) -> None:
    waiting = Waiting(holder.node)
    settle(holder.node)
    holder.node.send(holder.peer, f"REDAN.UNLOCK l {holder.number}")
    waiting.give_up()
    settle(holder.node)
    assert waiting.peer.taken() == [lock(waiting.owner)]


def test_lock_granted_to_disconnected_waiter_stays_with_its_lease(holder: Owner) -> None:
    waiting = Waiting(holder.node)
    settle(holder.node)
    holder.node.send(holder.peer, f"REDAN.UNLOCK l {holder.number}")
    waiting.leave()
    settle(holder.node)
    [[lease, token, _]] = holder.run("REDAN.LOCK.GET l")[-1:]  # type: ignore[misc]
    assert (lease, token) == (waiting.owner.number, lock(waiting.owner))


@pytest.mark.parametrize("is_applied", [True, False])
def test_lock_request_that_may_have_been_applied_is_retried(holder: Owner, is_applied: bool) -> None:
    node = holder.node
    waiting = Waiting(node)
    node.turn()
    entry, batch = node.driver.queued.popleft()
    node.replica.runner.refused(batch, LOST)
    if is_applied:
        node.replica.runner.apply(entry, None)
    else:
        node.driver.log.pop()
    settle(node)
    assert (waiting.peer.taken(), in_queue(node)) == ([], 1)
    holder.run("REDAN.UNLOCK l #")
    assert waiting.peer.taken() == [lock(waiting.owner)]


def test_client_that_gave_up_leaves_lock_queue_even_if_its_request_is_applied_late(holder: Owner) -> None:
    node = holder.node
    waiting = Waiting(node)
    node.turn()
    entry, batch = node.driver.queued.popleft()
    node.replica.runner.refused(batch, LOST)
    node.turn()
    node.fire_timers()
    node.turn()
    assert node.driver.queued, "it asks again"
    node.refuse(NotLeading(None))
    node.driver.log.pop()
    node.lead(None, 2)
    waiting.leave()
    node.replica.runner.apply(entry, None)
    assert in_queue(node) == 1
    node.now_s += 10
    settle(node)
    node.lead("n1", 3, is_leader=True)
    settle(node)
    assert in_queue(node) == 0


def test_removal_from_lock_queue_is_retried_after_leader_loss(holder: Owner) -> None:
    node = holder.node
    waiting = Waiting(node)
    settle(node)
    waiting.leave()
    node.turn()
    node.refuse(LOST)
    node.driver.log.pop()
    settle(node)
    assert in_queue(node) == 0


def test_lock_waiter_receives_lease_not_found_when_its_lease_is_revoked(holder: Owner) -> None:
    waiting = Waiting(holder.node)
    settle(holder.node)
    waiting.owner.run("REDAN.LEASE.REVOKE #")
    assert waiting.peer.taken() == [ErrorReply(LeaseNotFound())]
    late = Waiting(holder.node)
    late.owner.run("REDAN.LEASE.REVOKE #")
    settle(holder.node)
    assert late.peer.taken() == [ErrorReply(LeaseNotFound())]


def test_lock_waiters_receive_error_when_node_shuts_down(holder: Owner) -> None:
    waiting = Waiting(holder.node)
    settle(holder.node)
    holder.node.replica.drain.begin()
    settle(holder.node)
    assert waiting.peer.taken() == [ErrorReply(ShuttingDown())]
    assert in_queue(holder.node) == 0


def test_node_shutting_down_without_leader_fails_lock_waiter_and_stops_retrying(holder: Owner) -> None:
    node = holder.node
    waiting = Waiting(node)
    settle(node)
    node.lead(None, 2)
    node.replica.drain.begin()
    for _ in range(3):
        node.now_s += 10
        settle(node)
    [reply] = waiting.peer.taken()
    assert isinstance(reply, ErrorReply)
    assert reply.cause.grpc_status == "UNAVAILABLE"
    assert node.timers == []


@pytest.mark.parametrize("has_lock", [True, False])
def test_lock_waiter_gets_lock_or_keeps_waiting_according_to_installed_snapshot(holder: Owner, has_lock: bool) -> None:
    node = holder.node
    waiting = Waiting(node)
    settle(node)
    theirs = copy_of(node.machine)
    locks = theirs.tables.of(LeaseTable)
    if has_lock:
        locks.unlock(holder.number, b"l", node.driver.now_ms)
    node.machine.replace_by(theirs)
    settle(node)
    if not has_lock:
        assert waiting.peer.taken() == []
        holder.run("REDAN.UNLOCK l #")
    assert waiting.peer.taken() == [lock(waiting.owner)]


def test_lock_request_that_was_not_applied_returns_unavailable(holder: Owner) -> None:
    node = holder.node
    waiting = Waiting(node)
    node.turn()
    node.replica.forwarder.leader_wait_s = 0
    node.refuse(NotLeading(None))
    node.lead(None, 2)
    node.now_s += 10
    settle(node)
    [reply] = waiting.peer.taken()
    assert isinstance(reply, ErrorReply)
    assert reply.cause.grpc_status == "UNAVAILABLE"


def test_lock_request_waiting_for_a_leader_is_dropped_when_its_client_disconnects(holder: Owner) -> None:
    node = holder.node
    holder.run("REDAN.UNLOCK l #")
    node.lead(None, 2)
    waiting = Waiting(node, holder)
    node.turn()
    waiting.leave()
    node.lead("n1", 3, is_leader=True)
    settle(node)
    assert holder.run("REDAN.LOCK.GET l") == [[0, 0, 0]]
