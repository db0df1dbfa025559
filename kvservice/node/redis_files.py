"""The data files of a Redis that this node has replaced. Redan neither reads nor renews them.

The usual backup job for Redis runs BGSAVE, waits for LASTSAVE to change, and copies such a file. It must fail while
there is one, or it would keep copying the data from before the move.

Leaves to the caller: not serving an empty database beside them (cluster/founding).
"""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from kvservice.errors import RequestError

REDIS_FILES: Final[Mapping[str, str]] = {
    "appenddirname": "appendonlydir",
    "appendfilename": "appendonly.aof",
    "dbfilename": "dump.rdb",
}
"""The directives that name them, with their defaults."""


def possible_redis_files(data_dir: Path, configured: Sequence[Path]) -> list[Path]:
    """Return the paths of a redis.conf, and the usual names in the data directory."""
    paths = (*configured, *(data_dir / name for name in REDIS_FILES.values()))
    return [*dict.fromkeys(path.absolute() for path in paths)]


def refuse_backup_by_file(files: Sequence[Path]) -> None:
    """Raise RequestError while one of the files exists."""
    for path in filter(os.path.exists, files):
        raise RequestError(
            f"{path.name} is a file of Redis, which Redan does not renew, so a copy of it is no backup. Move it out of "
            "its directory, and take backups with `redan backup` or `redis-cli --rdb`"
        )


def last_written_s(files: Sequence[Path]) -> int:
    """Return when the newest of the files was written, in seconds since 1970; 0 if none exists."""
    return int(max(map(os.path.getmtime, filter(os.path.exists, files)), default=0))
