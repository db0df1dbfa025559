"""Digests and repairs between simulated processes: the `RepairTransport` of kvservice.cluster.repair.

Guarantees: the decisions and the exchange of files are the shipped ones; only the way between the nodes is simulated.
Leaves to the caller: making one for each process that has started (kvservice.simulation.diverging_world).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Final

from kvservice.cluster.repair import Repair
from persistence.disk import write_file_atomically
from persistence.errors import StorageError
from persistence.snapshot import list_snapshots, snapshot_path
from replication.core.messages import InstallSnapshot
from replication.wire import StateDigest

if TYPE_CHECKING:
    from kvservice.simulation.process import Process

POLL_SECONDS: Final = 0.01


class SimulatedRepairs:
    """Those of one process."""

    def __init__(self, process: Process, others: Mapping[str, SimulatedRepairs]) -> None:
        # others: those of the newest process of each machine.
        self.process = process
        self.containment = process.loader.containment
        self._host = process.host
        self._world = process.world
        self._others = others
        self.repair = Repair(
            process.state.replica,
            process.node,
            process.loader,
            self.containment,
            self,
            process.scheduler,
            spawn=process.scheduler.spawn,
            on_failed=_stop,
        )
        process.later(self._host.random.random(), self._each_second)

    def _each_second(self) -> None:
        self.process.later(1, self._each_second)
        self.containment.check()
        self.containment.hand_over()
        self.repair.check()
        self.broadcast()

    def broadcast(self) -> None:
        """Tell the others this node's digest and status."""
        name, digest = self._host.name, self.containment.digest()
        for peer in self.process.node.raft.peers:
            other, delay_us = self._others.get(peer), self._world.network.stream_us(name, peer)
            if other is not None and delay_us is not None:
                self._world.clock.after(delay_us, other.process.host.enter, other.process, other.heard, name, digest)

    def heard(self, peer: str, digest: StateDigest) -> None:
        """Take what another node tells."""
        if peer in self.process.node.configuration.members:
            self.containment.digest_received(peer, digest)
            self.repair.check()

    async def take_snapshot(self) -> bool:
        """Take a snapshot of the state as it is now; tell whether there is one then."""
        snapshots, machine = self.process.snapshot_files, self.process.state.machine
        await self._until(lambda: not snapshots.in_progress and not machine.is_paused)
        index = machine.index
        snapshots.take(again=True)
        await self._until(lambda: not snapshots.in_progress)
        return any(file.last_index >= index for file in list_snapshots(self.process.snapshots, self._host.disk))

    async def _until(self, condition: Callable[[], bool]) -> None:
        while not condition():
            await self.process.scheduler.sleep(POLL_SECONDS)

    async def send_snapshot(self, peer: str) -> None:
        """Let the newest snapshot arrive at a peer after the time that the network takes, or not at all."""
        newest = list_snapshots(self.process.snapshots, self._host.disk)[0]
        content, other = self._host.disk.content(newest.path), self._others.get(peer)
        duration_us = self._world.network.transfer_us(self._host.name, peer, len(content))
        if other is not None and duration_us is not None:
            node = self.process.node
            snapshot = InstallSnapshot(node.term, newest.last_index, newest.last_term, node.configuration)
            arrival = other.process, other.arrives, self._host.name, snapshot, content
            self._world.clock.after(duration_us, other.process.host.enter, *arrival)
            await self.process.scheduler.sleep(duration_us / 1_000_000)

    def arrives(self, sender: str, snapshot: InstallSnapshot, content: bytes) -> None:
        """Write a snapshot that was asked for durably; a disk that fails makes only the transfer fail."""
        if self.repair.wants(sender):
            path = snapshot_path(self.process.loader.repair_files.received, snapshot.last_index, snapshot.last_term)
            try:
                write_file_atomically(self._host.disk, path, content)
            except StorageError:
                return
            self.repair.received(sender, snapshot)


def _stop(error: StorageError) -> None:
    raise error
