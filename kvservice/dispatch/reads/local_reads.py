"""Answers reads from this node's memory while it holds a read lease (``read_mode`` follower-lease).

The log of a holder has every committed entry (replication/follower_lease_node). So the leader answers any read, once it
has applied all that it has committed. A follower does not know how much of its log is committed. But a key that none of
its unapplied entries may change has the same value wherever the commit index is, so it answers reads of such keys. It
reads at its estimate of the leader's time, and a key that is due by then waits for an entry, as on the leader.

Every other read *falls back* to the router, as in the mode linearizable. So do the reads that may not rely on a
lease (dispatch/reads/read_modes), and a follower's reads within a watch: a wrong clock must not lose an update.

Guarantees: the lease is checked after the read has arrived. Each read of a client counts as local or as a fallback.
Leaves to the caller: admission.
"""

from __future__ import annotations

from collections.abc import Callable

from kvservice.dispatch.batch import Call
from kvservice.dispatch.execution.lag import Lag
from kvservice.dispatch.execution.runner import Runner
from kvservice.dispatch.indexes.indexing import Indexing
from kvservice.dispatch.reads.read_modes import may_use_lease
from kvservice.dispatch.reads.unapplied_keys import UnappliedKeys
from kvservice.dispatch.router import Router
from kvservice.dispatch.status import ReplicaStatus
from kvservice.errors import RequestError
from kvservice.protocol.table import CommandSpec
from replication.follower_lease_node import FollowerLeaseNode


def _count_reads(specs: list[CommandSpec]) -> int:
    return sum([spec.needs_leader and not spec.is_write for spec in specs])


class LocalReads:
    """The reads of one node with read leases."""

    def __init__(
        self,
        runner: Runner,
        router: Router,
        status: ReplicaStatus,
        lag: Lag,
        indexing: Indexing,
        read_now: Callable[[Call, int], int],
    ) -> None:
        # read_now: runs a call of reads at a given time, and returns how many of them need not wait for an entry.
        self.unapplied_keys: set[bytes] | None = None
        """After ``begin``: the keys that a follower must not read now. None on the leader, which may run any read."""
        self._machine = runner.machine
        self._stats = runner.stats
        self._router = router
        self._status = status
        self._lag = lag
        self._indexing = indexing
        self._read_now = read_now
        self._unapplied = UnappliedKeys(runner.machine)
        self._node: FollowerLeaseNode | None = None

    def attach(self, node: FollowerLeaseNode, lease_ms: int) -> None:
        """Let the Raft node hold leases of this length. Call this before it starts."""
        self._node = node
        node.lease_ms = lease_ms
        node.should_hold_lease = self._should_hold_lease

    def _should_hold_lease(self) -> bool:
        return (
            self._status.refusal is None
            # Writers would wait for a holder whose event loop is busy.
            and self._lag.keeps_up()
            and not self._indexing.lengthens_slices
        )

    def begin(self) -> int:
        """Return the time at which the reads that have arrived may run now, or 0 if none may. Hot path."""
        node = self._node
        machine = self._machine
        router = self._router
        if node is None:
            return 0
        node.has_read = True
        if not node.holds_lease():
            return 0
        if node.is_leader:
            self.unapplied_keys = None
            return node.now_ms if node.has_applied_all else 0
        # A follower that may not send batches does not trust its own keys just now, as during a long entry.
        if machine.context.applying or not router.forwarder.batches.is_usable():
            return 0
        self.unapplied_keys = self._unapplied.find(node.raft.log)
        if self.unapplied_keys is None:
            return 0
        if router.forwarder.reports_uses:
            router.forwarder.report_uses_soon()
        return node.leader_time_ms()

    def read(self, call: Call, raw: bytes = b"") -> bool:
        """Answer a call of reads now if the lease allows it. Otherwise this is ``Router.read``. Hot path."""
        if not may_use_lease(call.session):
            return self._router.read(call, raw)
        count = _count_reads(call.specs)
        may_be_local = count and not (call.session.watch and self._router.is_forwarding)
        if may_be_local and (now_ms := self.begin()) and not call.session.pending and self._is_current(call):
            waiting = _count_reads(call.specs[self._read_now(call, now_ms) :])
            self._stats.local_reads += count - waiting
            self._stats.fallback_reads += waiting
            return True
        is_taken = self._router.read(call, raw)
        if is_taken:
            self._stats.fallback_reads += count
        return is_taken

    def count_fallbacks(self, call: Call) -> None:
        """Count the reads of a call that also has writes. They run with its entry."""
        if may_use_lease(call.session):
            self._stats.fallback_reads += _count_reads(call.specs)

    def _is_current(self, call: Call) -> bool:
        """Return whether no unapplied entry can change a reply."""
        keys = self.unapplied_keys
        try:
            return keys is None or all(
                spec.depends_only_on_keys and (not keys or keys.isdisjoint(spec.keys_of(args)))
                for spec, args in zip(call.specs, call.commands, strict=True)
                if spec.needs_leader
            )
        except RequestError:
            return False
