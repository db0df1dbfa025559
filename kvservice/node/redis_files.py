"""The data files of a Redis that this node has replaced. Redan neither reads nor renews them.

The usual backup job for Redis runs BGSAVE, waits for LASTSAVE to change, and copies such a file. It must fail while
there is one, or it would keep copying the data from before the move.

Leaves to the caller: not serving an empty database beside them (cluster/founding).
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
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


def refusal_of_backup(files: Mapping[Path, int]) -> RequestError:
    """Return the error for a backup job while some of the files exist."""
    return RequestError(
        f"{next(iter(files)).name} is a file of Redis, which Redan does not renew, so a copy of it is no backup. Move "
        "it out of its directory, and take backups with `redan backup` or `redis-cli --rdb`"
    )


def existing_files(paths: Sequence[Path]) -> dict[Path, int]:
    """Return when each of the files that exist was written, in seconds since 1970. Blocks on the disk."""
    found = {}
    for path in paths:
        with suppress(OSError):
            found[path] = int(path.stat().st_mtime)
    return found
