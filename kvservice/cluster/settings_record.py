"""Decides which of a node's settings have changed since its last start, and so replace what the cluster has stored.

A setting has changed if its value differs, or if it was added or removed. It stays changed, also across restarts, until
the caller reports that the cluster has it.

Guarantees: without a record of the last start, nothing has changed. That is so after a join, a restore or a lost
disk, and in a directory from before 0.7.0. No value is stored, only a salted hash.
Leaves to the caller: applying the changed settings.
Layout: the fields of ``_Content`` as JSON, in the field ``settings`` of META.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from hashlib import sha256
from threading import Lock

import msgspec

from kvservice.cluster import cluster_meta
from kvservice.observability.logs import Event, Log
from persistence.data_dir import DataDir
from persistence.errors import StorageError

log = Log("cluster")


class _Content(msgspec.Struct):
    hashes: dict[str, str | None] = {}
    """None for a setting that was not given. A setting that is missing was unknown to that version."""
    changed: list[str] = []
    is_new: bool = False
    """Whether the node has yet to serve in the cluster that it founds or enters."""
    has_joined: bool = False
    """Whether the node has entered a cluster that others had founded."""
    is_restored: bool = False
    """Whether the node has yet to serve the backup that was restored into its directory."""


def record_of_restore() -> str:
    """Return the record with which a restored directory begins."""
    return msgspec.json.encode(_Content(is_restored=True)).decode()


class SettingsRecord:
    """The settings of this start, compared with those of the last one."""

    def __init__(self, directory: DataDir, given: Mapping[str, str | None]) -> None:
        """Compare the settings with the record, and replace it. Blocks on the disk."""
        self._directory = directory
        self._writing = Lock()
        self.given: dict[str, str | None] = {}
        """The values by name; None for a setting that no flag, variable or file has given."""
        meta = directory.meta
        self._content = msgspec.json.decode(meta.settings or "{}", type=_Content)
        # A node with a claim leaves the cluster that it has founded by mistake (cluster/founding).
        self._content.is_new |= bool(meta.founding.claim) or not (meta.cluster_meta or meta.log_created)
        self.compare(given)
        self.write()

    def compare(self, given: Mapping[str, str | None]) -> None:
        """Add more settings of this start. ``write`` makes that durable."""
        for name, value in given.items():
            if name in self._content.hashes and self._content.hashes[name] != self._hash_of(value):
                self.note_changed([name])
            self.note_value(name, value)

    def lacks(self, name: str) -> bool:
        """Return whether the last start has left no record of a setting. Ask before ``compare``."""
        return name not in self._content.hashes

    def _hash_of(self, value: str | None) -> str | None:
        salt = self._directory.meta.salt
        return None if value is None else sha256(salt + value.encode("utf-8", "surrogateescape")).hexdigest()

    @property
    def is_new(self) -> bool:
        """Whether the node has yet to serve in its cluster, until ``begin_serving``."""
        return self._content.is_new

    @property
    def has_joined(self) -> bool:
        """Whether others have founded the node's cluster. Known from ``begin_serving`` on."""
        return self._content.has_joined

    @property
    def is_restored(self) -> bool:
        """Whether the directory comes from a restore, until ``begin_serving``."""
        return self._content.is_restored

    @property
    def changed(self) -> list[str]:
        """The names of the settings that the cluster has yet to get."""
        return self._content.changed

    def begin_serving(self, for_new_cluster: Iterable[str]) -> None:
        """Count these settings as changed if the node has just founded its cluster. ``write`` makes that durable."""
        self._content.is_restored = False
        if not self._content.is_new:
            return
        directory = self._directory
        founders = cluster_meta.decode(directory.cluster_meta).founders
        is_founder = founders.get(directory.identity.decode()) == directory.salt.hex()
        # A node that needed several starts to join has still only joined.
        changed = sorted({*self.changed, *for_new_cluster}) if is_founder else []
        self._content = _Content(self._content.hashes, changed, has_joined=not is_founder)

    def note_changed(self, names: Iterable[str]) -> None:
        """Count these settings as changed. ``write`` makes that durable."""
        self._content.changed = sorted({*self.changed, *names})

    def note_value(self, name: str, value: str | None) -> None:
        """Replace the value of a setting without counting that as a change. ``write`` makes that durable."""
        self.given[name] = value
        self._content.hashes = self._content.hashes | {name: self._hash_of(value)}

    def note_applied(self, names: Iterable[str]) -> None:
        """Stop counting these settings as changed. ``write`` makes that durable."""
        self._content.changed = sorted(set(self.changed).difference(names))

    def write(self) -> None:
        """Bring META up to date. Blocks on the disk. A failure does not stop the node, which may only lack space."""
        with self._writing:
            encoded = msgspec.json.encode(self._content).decode()
            try:
                if encoded != self._directory.meta.settings:
                    self._directory.write_settings(encoded)
            except StorageError as error:
                log.warning(Event.SETTINGS_RECORD_FAILED, error=str(error))
