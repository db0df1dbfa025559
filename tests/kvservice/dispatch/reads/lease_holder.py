"""A read lease for a fake node whose ``read_mode`` is follower-lease."""

from __future__ import annotations

from types import SimpleNamespace

from replication.core.log import RaftLog
from tests.kvservice.fake_node import START_MS


class Holder:
    """Stands in for the lease of a follower. Its log has the entries that the fake node has not committed yet."""

    def __init__(self, node):
        self._node = node
        self.is_leader = self.has_read = False
        self.has_lease = self.has_applied_all = True
        self.now_ms = START_MS
        node.replica.local_reads.attach(self, 100)

    def holds_lease(self):
        return self.has_lease

    def leader_time_ms(self):
        return self.now_ms

    @property
    def raft(self):
        machine = self._node.machine
        log = RaftLog(machine.index, machine.term, machine.index)
        for entry, _batch in self._node.driver.queued:
            log.append(entry)
        return SimpleNamespace(log=log)
