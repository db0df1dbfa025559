"""The file that says that this node is to be promoted whenever it is a learner, for ``promote_learners = auto``.

Before 0.7.0, a node that joined stayed a learner, and an operator may rely on that. The Raft configuration does not say
with which version a learner joined, so every other node has an empty file in its data directory. Earlier versions
ignore it.

Guarantees: a learner whose directory was last used by an earlier version does not get the file while it is a learner.
Leaves to the caller: calling ``settle_promotion_note`` at each start, before the node enters a cluster.
"""

from __future__ import annotations

from typing import Final

from kvservice.cluster.intact_data import set_aside_data
from kvservice.cluster.opening import stored_cluster_meta
from persistence.data_dir import DataDir
from persistence.disk import Disk

PROMOTE: Final = "PROMOTE"


def settle_promotion_note(directory: DataDir, disk: Disk) -> bool:
    """Write the file if this node is to have it; return whether it has. Blocks; raises StorageError."""
    if PROMOTE in disk.listdir(directory.path):
        return True
    if _may_be_learner(directory, disk):
        return False
    disk.close(disk.open(directory.path / PROMOTE, "create"))
    disk.fsync_dir(directory.path)
    return True


def _may_be_learner(directory: DataDir, disk: Disk) -> bool:
    found = stored_cluster_meta(directory)
    if found is None:
        # The directory is new, unless its META was damaged.
        return bool(set_aside_data(directory.path, disk))
    name = directory.identity.decode()
    # A node that has just joined may be replaying configurations from before it was added.
    return (found.latest if name in found.latest.members else found.configuration).is_learner(name)
