"""What users of earlier releases have, and how a test gets at it.

Guarantees: each folder here that has an ``expected.json`` is a release; ``unpack`` gives a copy of its data that a test
    may write to, and ``check_contents`` compares the strings of a node with what the release left.
Leaves to the caller: to change nothing in those folders. README.md here says what each file holds.
"""

from __future__ import annotations

import fcntl
import hashlib
import json
import os
import subprocess
import tempfile
import time
from collections.abc import Container, Iterable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Final, NamedTuple

import redis

from replication.feature_level import OLDEST_SERVING_LEVEL
from tests.harness.process import NodeProcess
from tests.harness.sizes import nightly

HERE: Final = Path(__file__).resolve().parent
RELEASES: Final = tuple(sorted(path.parent for path in HERE.glob("*/expected.json")))
LEVELS: Final = {
    "7aa5e95": 1,
    "b11048f": 2,
    "1d930c6": 3,
    "9c89d4b": 4,
    "510fe46": 5,
    "4df262d": 6,
    "5e4013e": 7,
    "9250549": 7,
    "a551832": 8,
}
"""The feature level of each release, oldest first."""
LATEST: Final = [*LEVELS][-1]
TOO_OLD: Final = [commit for commit, level in LEVELS.items() if level < OLDEST_SERVING_LEVEL][-1]
"""The newest release that cannot be upgraded node by node."""
NO_DEADLINE: Final = -1
DATABASES: Final = 16
# So many keys that differ are shown.
SHOWN_MAX: Final = 10
# Written to see that the three nodes were ready; expected.json leaves it out.
UNLISTED: Final = frozenset({"0:" + b"ready".hex()})


class Held(NamedTuple):
    """What a key holds, as expected.json writes it."""

    value: str
    deadline_ms: int
    encoding: str

    def is_over(self, now_ms: float) -> bool:
        """Tell whether the deadline of the key has passed."""
        return NO_DEADLINE < self.deadline_ms <= now_ms


Contents = dict[str, Held]
"""What each key holds. A key is written ``<database>:<name in hexadecimal digits>``."""


def archives(count: int) -> list[Path]:
    """Return the data directories of all releases that so many nodes wrote together."""
    words = {1: ("one-node-*", "snapshot-and-log-*"), 3: ("three-nodes-*",)}[count]
    return sorted(path for release in RELEASES for word in words for path in release.glob(f"{word}.tar.gz"))


def older_nightly(paths: Iterable[Path], but: str = "") -> list[object]:
    """Return releases or their files as test cases. CI takes the latest, and files whose name begins with ``but``."""
    return [
        path if LATEST in path.parts[-2:] or (but and path.name.startswith(but)) else nightly(path)[0] for path in paths
    ]


def label(path: Path) -> str:
    """Name an archive or a release in the output of pytest."""
    return str(path.relative_to(HERE)).partition(".")[0]


def having(name: str) -> list[Path]:
    """Return the files of this name of all releases; the older ones do not have every file."""
    found = [release / name for release in RELEASES if (release / name).exists()]
    assert found, name
    return found


def level_of(node: NodeProcess) -> int:
    """Return the feature level that a node has reached."""
    with node.client() as client:
        return int(client.info("raft")["redan_feature_level"])


@contextmanager
def own_ports() -> Iterator[None]:
    """Wait until no other test, of this run or of another by this user, has the peer ports of the stored members."""
    with (Path(tempfile.gettempdir()) / f"redan-released-ports-{os.getuid()}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def unpack(archive: Path, folder: Path) -> None:
    """Put the data directories of an archive into a folder."""
    subprocess.run(["tar", "-xzf", str(archive), "-C", str(folder)], check=True)


def expected_contents(archive: Path) -> Contents:
    """Return what the release said that the archive holds."""
    written = json.loads((archive.parent / "expected.json").read_text())[archive.name.removesuffix(".tar.gz")]
    return {key: Held(*held) for key, held in written.items()}


def contents(client: redis.Redis, databases: int, only: Container[str] | None) -> Contents:
    """Return what a node holds in its databases: all keys, or only some."""
    found: Contents = {}
    for database in range(databases):
        client.execute_command("SELECT", database)
        names = sorted(name for name in client.keys() if only is None or f"{database}:{name.hex()}" in only)  # noqa: SIM118
        with client.pipeline(transaction=False) as pipeline:
            for name in names:
                pipeline.get(name).execute_command("PEXPIRETIME", name).object("encoding", name)
            answers = pipeline.execute()
        for name, value, deadline_ms, encoding in zip(names, *(answers[part::3] for part in range(3)), strict=True):
            found[f"{database}:{name.hex()}"] = Held(value.hex(), deadline_ms, encoding.decode())
    return found


def check_contents(client: redis.Redis, expected: Mapping[str, Held], only: Container[str] | None = None) -> None:
    """Assert that a node holds what is expected and nothing else, among all keys or ``only`` some.

    A key whose deadline has passed has to be gone.
    """
    asked_at_ms = time.time() * 1000
    found = contents(client, DATABASES, only)
    living = {key: held for key, held in expected.items() if not held.is_over(asked_at_ms)}
    for key, held in living.items():
        if held.value.startswith("sha256:") and key in found:
            digest = hashlib.sha256(bytes.fromhex(found[key].value)).hexdigest()
            found[key] = found[key]._replace(value=f"sha256:{digest}")
    compared = (found.keys() | living.keys()) - UNLISTED
    differing = sorted(key for key in compared if found.get(key) != living.get(key))
    assert not differing, "\n".join(
        [f"{len(differing)} keys differ, among them"]
        + [f"{key}: {found.get(key)} instead of {living.get(key)}" for key in differing[:SHOWN_MAX]]
    )
