"""The folders ``rescued-INDEX`` of a data directory, in which a node that lost its log has saved its keys.

process/deleted_files writes them. Each has the layout of a data directory, with one snapshot and an empty log.

Guarantees: read-only. A folder counts even if its snapshot was never finished, because it shows that there was data.
Leaves to the caller: founding no cluster beside such a folder (cluster/opening). Only the operator deletes it.
"""

from __future__ import annotations

import shlex
from pathlib import Path
from typing import Final, NamedTuple

from kvservice.settings.config import Config
from persistence.disk import Disk
from persistence.snapshot import list_snapshots

PREFIX: Final = "rescued-"


class Rescue(NamedTuple):
    """The keys as they were after the log entry ``last_index``."""

    data_dir: Path
    last_index: int

    @property
    def folder(self) -> Path:
        """Where they are."""
        return self.data_dir / f"{PREFIX}{self.last_index}"

    def advice(self, config: Config) -> str:
        """Return what the operator of the node has to do."""
        command = ["redan", "restore", str(self.folder), "--to-index", str(self.last_index), "--name", config.name]
        if config.shard:
            command += ["--shard", str(config.shard), "--alone"]
        return (
            f"if no other node has the data, run `{shlex.join(command)} --data-dir NEW` and start the node on NEW; "
            f"delete {self.folder} when its keys are no longer needed"
        )


def list_rescues(data_dir: Path, disk: Disk) -> list[Rescue]:
    """Return the rescues of a data directory: the finished ones first, and by falling index. Raises DiskFailed."""
    indexes = (name.removeprefix(PREFIX) for name in disk.listdir(data_dir) if name.startswith(PREFIX))
    rescues = [Rescue(data_dir, int(index)) for index in indexes if index.isdecimal()]
    return sorted(rescues, key=lambda rescue: (_is_finished(rescue, disk), rescue.last_index), reverse=True)


def _is_finished(rescue: Rescue, disk: Disk) -> bool:
    snapshots = rescue.folder / "snapshots"
    return snapshots.is_dir() and bool(list_snapshots(snapshots, disk))
