"""Planted bugs in ``read_mode`` follower-lease (replication/lease_grants, follower_lease_node and local_reads)."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch

from kvservice.dispatch.reads.unapplied_keys import UnappliedKeys
from kvservice.protocol.table import CommandSpec
from replication import lease_grants
from replication.core.messages import LeaseMessage, LeaseRecall
from replication.follower_lease_node import FollowerLeaseNode
from replication.lease_grants import LeaseGrants
from tests.simulation.planted_between_paths import edited

LEASE_ENDS = "request.asked_ms + self.lease_ms,\n            request.asked_wall_ms + self.lease_ms,"


@contextmanager
def ignores_unapplied_entries() -> Iterator[None]:
    """A follower with a lease reads a key that a committed entry in its log has yet to change."""
    with patch.object(UnappliedKeys, "_of_entry", lambda _keys, _entry: []):
        yield


@contextmanager
def ignores_the_keys_of_a_transaction() -> Iterator[None]:
    """The same, if that entry is an EXEC."""
    changed_keys = CommandSpec.changed_keys
    with patch.object(CommandSpec, "changed_keys", lambda spec, args: [] if spec.inside else changed_keys(spec, args)):
        yield


@contextmanager
def commits_without_holders() -> Iterator[None]:
    """The leader commits what a majority has."""
    with patch.object(LeaseGrants, "_limit_commit", lambda _grants, majority_index: majority_index):
        yield


@contextmanager
def promise_shorter_than_the_lease() -> Iterator[None]:
    """A grant binds its grantor for three quarters of the lease."""
    with patch.object(lease_grants, "promise_ms", lambda lease_ms: lease_ms * 3 // 4):
        yield


@contextmanager
def read_lease_that_never_ends() -> Iterator[None]:
    """Neither clock ends a lease."""
    with edited(FollowerLeaseNode, "_granted", LEASE_ENDS, "1 << 62, 1 << 62,"):
        yield


@contextmanager
def read_lease_counted_from_the_grant() -> Iterator[None]:
    """A lease runs from when its grant arrives, so a late grant makes it outlast the promise."""
    from_now = "self.lease_clock_ms() + self.lease_ms, self._wall_clock_ms() + self.lease_ms,"
    with edited(FollowerLeaseNode, "_granted", LEASE_ENDS, from_now):
        yield


@contextmanager
def reads_after_a_release() -> Iterator[None]:
    """A recalled holder tells the leader that it has released its lease, and keeps it."""
    step_lease = FollowerLeaseNode._step_lease

    def keep(node: FollowerLeaseNode, sender: str, message: LeaseMessage) -> None:
        lease = node._lease
        step_lease(node, sender, message)
        if type(message) is LeaseRecall:
            node._lease = lease

    with patch.object(FollowerLeaseNode, "_step_lease", keep):
        yield


@contextmanager
def new_leader_does_not_wait_for_holders() -> Iterator[None]:
    """A new leader commits while leases of the last term are still running."""
    with edited(LeaseGrants, "leadership_changed", "self.promised_ms()", "False"):
        yield


@contextmanager
def ignores_the_promises_in_votes() -> Iterator[None]:
    """A new leader waits only for the leases that it has granted itself."""
    with patch.object(LeaseGrants, "inherit", lambda _grants, _promised_ms: None):
        yield
