"""The `RepairTransport` of a real node (see cluster/repair).

Repair snapshots are sent like a leader's (replication/snapshot_stream): checksummed, resumable and rate-limited. They
arrive in a separate directory, so that a restart does not load one before the repair has decided to install it.

Guarantees: a failed transfer changes nothing on either side.
Leaves to the caller: receiving (cluster/peer_plane), and ``stop``.
"""

from __future__ import annotations

from collections.abc import Callable

from kvservice.cluster.peer_plane import PeerPlane
from kvservice.observability.logs import Event, Log
from kvservice.snapshots.taking import Snapshots
from persistence.data_dir import DataDir
from persistence.disk import Disk
from replication.core.messages import InstallSnapshot
from replication.node import Node
from replication.snapshot_stream import SnapshotSender, TransferFailed

log = Log("repair")


class RepairTransfers:
    """Takes snapshots for repairs and sends them to peers."""

    def __init__(
        self,
        node: Node,
        peers: PeerPlane,
        directory: DataDir,
        disk: Disk,
        snapshots: Snapshots,
        broadcast: Callable[[], None],
    ) -> None:
        self._node = node
        self._peers = peers
        self._snapshots = snapshots
        self._broadcast = broadcast
        self._sender = SnapshotSender(directory.snapshots, disk, peers.identity, peers.dialer, is_repair=True)

    def broadcast(self) -> None:
        """Broadcast this node's digest and status now."""
        self._broadcast()

    async def take_snapshot(self) -> bool:
        """Snapshot the current state; return whether the snapshot was written."""
        return await self._snapshots.save_now()

    async def send_snapshot(self, peer: str) -> None:
        """Send the newest snapshot. A failure is only logged, since the peer keeps asking."""
        node = self._node
        message = InstallSnapshot(node.term, self._snapshots.taken_index, 0, node.configuration)
        try:
            await self._sender.send(peer, self._peers.peers.address_of(peer), message)
        except TransferFailed as error:
            log.warning(Event.SNAPSHOT_NOT_SENT, peer=peer, text=str(error))
        else:
            log.info(Event.SNAPSHOT_SENT, peer=peer, text="for a repair")

    def stop(self) -> None:
        """Let the sender's thread end; call it after the last transfer."""
        self._sender.stop()
