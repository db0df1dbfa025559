"""Carries digests and repair snapshots between simulated processes: the `RepairTransport` of kvservice.cluster.repair.

Guarantees: the repair decisions and file handling are the real code; only the transport is simulated.
Leaves to the caller: creating one for each started process (diverging_world.py).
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
    """The repair transport of one process."""

    def __init__(self, process: Process, others: Mapping[str, SimulatedRepairs]) -> None:
        # others: the repair transport of each host's newest process.
        self.process = process
        self.containment = process.loader.containment
        self._host = process.host
        self._world = process.world
        self._others = others
        self.repair = Repair(
            process.state.replica.divergence,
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
        """Send this node's digest and status to its peers."""
        name, digest = self._host.name, self.containment.digest()
        for peer in self.process.node.raft.peers:
            other, delay_us = self._others.get(peer), self._world.network.stream_us(name, peer)
            if other is not None and delay_us is not None:
                self._world.clock.after(delay_us, other.process.host.enter, other.process, other.receive, name, digest)

    def receive(self, peer: str, digest: StateDigest) -> None:
        """Handle a peer's digest."""
        if peer in self.process.node.configuration.members:
            self.containment.digest_received(peer, digest)
            self.repair.check()

    async def take_snapshot(self) -> bool:
        """Take a snapshot of the current state; return whether one exists afterwards."""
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
        """Send the newest snapshot to a peer over the simulated network, which may lose it."""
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
        """Durably store a requested snapshot. A disk error fails only the transfer."""
        if self.repair.wants(sender):
            path = snapshot_path(self.process.loader.repair_files.received, snapshot.last_index, snapshot.last_term)
            try:
                write_file_atomically(self._host.disk, path, content)
            except StorageError:
                return
            self.repair.received(sender, snapshot)


def _stop(error: StorageError) -> None:
    raise error
