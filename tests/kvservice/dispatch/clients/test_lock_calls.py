"""A call that waits for a lock is answered exactly once, whatever happens, and then leaves the lock's queue."""

from __future__ import annotations

import pytest

from kvservice.errors import LeaseNotFound, ShuttingDown
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.state_machine.tables.leases import LeaseTable
from replication.errors import NotLeading, OutcomeUnknown
from tests.kvservice.fake_node import Bench, Peer
from tests.kvservice.state_machine.tables.test_cluster_settings import copy_of
from tests.kvservice.state_machine.tables.test_leases import Owner

LOST = OutcomeUnknown(1, 1, "the leader is gone")


def settle(bench: Bench) -> None:
    """Run all pending work, including retries, without advancing the clock."""
    for _ in range(5):
        bench.turn()
        while bench.node.queued:
            bench.commit()
            bench.turn()
        bench.fire_timers()


@pytest.fixture
def holder() -> Owner:
    """A client that holds the lock."""
    bench = Bench()
    bench.replica.runner.wall_clock_ms = lambda: bench.node.now_ms
    owner = Owner(bench)
    lock(owner)
    return owner


def lock(owner: Owner, name: bytes = b"l") -> Reply:
    owner.bench.connections.submit(owner.peer, [[b"REDAN.LOCK", name, b"%d" % owner.number, b""]], None)
    settle(owner.bench)
    [token] = owner.peer.taken()
    return token


class Waiting:
    """Another client that waits for the lock."""

    def __init__(self, bench: Bench, owner: Owner | None = None) -> None:
        self.bench = bench
        self.owner = owner or Owner(bench)
        self.peer: Peer = bench.peer()
        self.peer.is_trusted = True
        bench.send(self.peer, f"REDAN.LOCK.WAIT l {self.owner.number}")

    def give_up(self) -> None:
        assert self.peer.awaited is not None
        assert self.peer.awaited.give_up is not None
        self.peer.awaited.give_up()

    def leave(self) -> None:
        self.peer.close()
        self.bench.connections.disconnected(self.peer)


def in_queue(bench: Bench) -> int:
    return bench.machine.tables.of(LeaseTable).locks.count_waiting(b"l")


def test_lock_waiters_cause_no_work_until_log_entry_grants_lock(holder: Owner) -> None:
    bench = holder.bench
    waiting = [Waiting(bench) for _ in range(100)]
    settle(bench)
    # The only timer is for the earliest lease expiry.
    state = (100, len(bench.node.log), 1, 0)
    settle(bench)
    assert (in_queue(bench), len(bench.node.log), len(bench.timers), len(bench.soon)) == state
    # Another node leads, and this one applies its log.
    bench.lead("n2", 2)
    machine = bench.machine
    command = [b"REDAN.UNLOCK", b"l", b"%d" % holder.number]
    machine.begin_entry(machine.index + 1, 2, bench.node.now_ms, b"")
    machine.execute(0, [machine.table.spec_for(command)], [command])
    machine.end_entry()
    [token] = waiting[0].peer.taken()
    assert isinstance(token, int)
    assert token > 0
    assert [each.peer.taken() for each in waiting[1:]] == [[]] * 99


def test_free_lock_is_granted_immediately(holder: Owner) -> None:
    holder.run("REDAN.UNLOCK l #")
    waiting = Waiting(holder.bench)
    settle(holder.bench)
    assert waiting.peer.taken() == [lock(waiting.owner)]


def test_lock_waiter_leaves_queue_when_it_gives_up_or_disconnects(holder: Owner) -> None:
    bench = holder.bench
    first, second, third = (Waiting(bench) for _ in range(3))
    settle(bench)
    first.give_up()
    second.leave()
    settle(bench)
    assert (first.peer.taken(), second.peer.taken(), in_queue(bench)) == ([0], [], 1)
    holder.run("REDAN.UNLOCK l #")
    assert third.peer.taken() == [lock(third.owner)]


def test_lock_waiter_leaves_queue_when_it_disconnects_before_request_commits(holder: Owner) -> None:
    bench = holder.bench
    waiting = Waiting(bench)
    bench.turn()
    waiting.leave()
    assert bench.node.queued
    settle(bench)
    assert in_queue(bench) == 0


def test_lock_waiter_that_gives_up_as_lock_is_granted_receives_token(holder: Owner) -> None:
    waiting = Waiting(holder.bench)
    settle(holder.bench)
    holder.bench.send(holder.peer, f"REDAN.UNLOCK l {holder.number}")
    waiting.give_up()
    settle(holder.bench)
    assert waiting.peer.taken() == [lock(waiting.owner)]


def test_lock_granted_to_disconnected_waiter_stays_with_its_lease(holder: Owner) -> None:
    waiting = Waiting(holder.bench)
    settle(holder.bench)
    holder.bench.send(holder.peer, f"REDAN.UNLOCK l {holder.number}")
    waiting.leave()
    settle(holder.bench)
    [[lease, token, _]] = holder.run("REDAN.LOCK.GET l")[-1:]  # type: ignore[misc]
    assert (lease, token) == (waiting.owner.number, lock(waiting.owner))


@pytest.mark.parametrize("is_applied", [True, False])
def test_lock_request_with_unknown_outcome_is_retried(holder: Owner, is_applied: bool) -> None:
    bench = holder.bench
    waiting = Waiting(bench)
    bench.turn()
    entry, batch = bench.node.queued.popleft()
    bench.replica.runner.refused(batch, LOST)
    if is_applied:
        bench.replica.runner.apply(entry, None)
    else:
        bench.node.log.pop()
    settle(bench)
    assert (waiting.peer.taken(), in_queue(bench)) == ([], 1)
    holder.run("REDAN.UNLOCK l #")
    assert waiting.peer.taken() == [lock(waiting.owner)]


def test_lock_waiter_with_unknown_outcome_leaves_queue_even_if_its_retry_was_rejected(holder: Owner) -> None:
    bench = holder.bench
    waiting = Waiting(bench)
    bench.turn()
    entry, batch = bench.node.queued.popleft()
    bench.replica.runner.refused(batch, LOST)
    bench.turn()
    bench.fire_timers()
    bench.turn()
    assert bench.node.queued, "it asks again"
    bench.refuse(NotLeading(None))
    bench.node.log.pop()
    bench.lead(None, 2)
    waiting.leave()
    bench.replica.runner.apply(entry, None)
    assert in_queue(bench) == 1
    bench.now_s += 10
    settle(bench)
    bench.lead("n1", 3, is_leader=True)
    settle(bench)
    assert in_queue(bench) == 0


def test_removal_from_lock_queue_is_retried_after_leader_loss(holder: Owner) -> None:
    bench = holder.bench
    waiting = Waiting(bench)
    settle(bench)
    waiting.leave()
    bench.turn()
    bench.refuse(LOST)
    bench.node.log.pop()
    settle(bench)
    assert in_queue(bench) == 0


def test_lock_waiter_receives_lease_not_found_when_its_lease_is_revoked(holder: Owner) -> None:
    waiting = Waiting(holder.bench)
    settle(holder.bench)
    waiting.owner.run("REDAN.LEASE.REVOKE #")
    assert waiting.peer.taken() == [ErrorReply(LeaseNotFound())]
    late = Waiting(holder.bench)
    late.owner.run("REDAN.LEASE.REVOKE #")
    settle(holder.bench)
    assert late.peer.taken() == [ErrorReply(LeaseNotFound())]


def test_lock_waiters_receive_error_when_node_shuts_down(holder: Owner) -> None:
    waiting = Waiting(holder.bench)
    settle(holder.bench)
    holder.bench.replica.drain()
    settle(holder.bench)
    assert waiting.peer.taken() == [ErrorReply(ShuttingDown())]
    assert in_queue(holder.bench) == 0


def test_node_shutting_down_without_leader_fails_lock_waiter_and_stops_retrying(holder: Owner) -> None:
    bench = holder.bench
    waiting = Waiting(bench)
    settle(bench)
    bench.lead(None, 2)
    bench.replica.drain()
    for _ in range(3):
        bench.now_s += 10
        settle(bench)
    [reply] = waiting.peer.taken()
    assert isinstance(reply, ErrorReply)
    assert reply.cause.grpc_status == "UNAVAILABLE"
    assert bench.timers == []


@pytest.mark.parametrize("has_lock", [True, False])
def test_lock_waiter_is_resolved_correctly_after_snapshot_install(holder: Owner, has_lock: bool) -> None:
    bench = holder.bench
    waiting = Waiting(bench)
    settle(bench)
    theirs = copy_of(bench.machine)
    locks = theirs.tables.of(LeaseTable)
    if has_lock:
        locks.unlock(holder.number, b"l", bench.node.now_ms)
    bench.machine.replace_by(theirs)
    settle(bench)
    if not has_lock:
        assert waiting.peer.taken() == []
        holder.run("REDAN.UNLOCK l #")
    assert waiting.peer.taken() == [lock(waiting.owner)]


def test_lock_request_that_was_not_applied_returns_unavailable(holder: Owner) -> None:
    bench = holder.bench
    waiting = Waiting(bench)
    bench.turn()
    bench.replica.forwarder.leader_wait_s = 0
    bench.refuse(NotLeading(None))
    bench.lead(None, 2)
    bench.now_s += 10
    settle(bench)
    [reply] = waiting.peer.taken()
    assert isinstance(reply, ErrorReply)
    assert reply.cause.grpc_status == "UNAVAILABLE"


def test_lock_request_of_client_that_disconnected_before_election_is_not_proposed(holder: Owner) -> None:
    bench = holder.bench
    holder.run("REDAN.UNLOCK l #")
    bench.lead(None, 2)
    waiting = Waiting(bench, holder)
    bench.turn()
    waiting.leave()
    bench.lead("n1", 3, is_leader=True)
    settle(bench)
    assert holder.run("REDAN.LOCK.GET l") == [[0, 0, 0]]
