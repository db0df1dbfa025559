"""The fault that puts an old copy of a disk back, which the members have to notice (cluster/generations).

Guarantees: a copy is put back only if every other voter has stored a later generation, and the members are the same.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from kvservice.simulation.host import DiskCopy

if TYPE_CHECKING:
    from kvservice.simulation.cluster import Cluster
    from kvservice.simulation.process import NodeHost

PUT_BACK_US: Final = 3_000_000


def old_copy(world: Cluster) -> bool:
    """Put back the copy of a voter's disk. If there is none, take one and restart the node, which makes it old."""
    host = world.may_lose_bytes()
    if host is None or host.data_dir is None or not host.is_sound:
        return False
    copy = host.disk_copy
    if copy is None or copy.configuration is not world.configuration:
        process = host.process
        if process is not None and process.is_up and process.node.raft.configuration == world.configuration:
            host.kill()
            generation = host.data_dir.meta.incarnation
            host.disk_copy = DiskCopy(host.disk.copy(), generation, world.configuration, host.has_rotted)
        return False
    others = [world.hosts[name] for name in world.configuration.voters if name != host.name]
    if not all(_remembered(other, host.name) > copy.generation for other in others):
        return False
    host.lose_power()
    host.put_back(copy)
    host.start_later(PUT_BACK_US)
    world.rules.loses_disk(host.name)
    return True


def _remembered(host: NodeHost, name: str) -> int:
    return 0 if host.data_dir is None else host.data_dir.meta.peer_generations.get(name, 0)
