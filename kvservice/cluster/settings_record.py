"""Decides which of a node's settings have changed since its last start, and so replace what the cluster has stored.

A setting has changed if its value differs, or if it was added or removed. It stays changed, also across restarts, until
the caller reports that the cluster has it.

Guarantees: without a record of the last start, nothing has changed. That is so after an upgrade, a join, a restore or a
lost disk, and after a step back, because 0.6.0 drops the record. No value is stored, only a salted hash.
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


class SettingsRecord:
    """The settings of this start, compared with those of the last one."""

    def __init__(self, directory: DataDir, given: Mapping[str, str | None]) -> None:
        """Compare the settings with the record, and replace it. Blocks on the disk."""
        self._directory = directory
        self._writing = Lock()
        self.given = given
        """The values by name; None for a setting that no flag, variable or file has given."""
        meta = directory.meta
        last = msgspec.json.decode(meta.settings or "{}", type=_Content)
        hashes = {
            name: None if value is None else sha256(meta.salt + value.encode()).hexdigest()
            for name, value in given.items()
        }
        changed = [name for name, its in hashes.items() if name in last.changed or last.hashes.get(name, its) != its]
        # A node with a claim leaves the cluster that it has founded by mistake (cluster/founding).
        is_new = last.is_new or bool(meta.founding.claim) or not (meta.cluster_meta or meta.log_created)
        self._content = _Content(hashes, changed, is_new)
        self.write()

    @property
    def changed(self) -> list[str]:
        """The names of the settings that the cluster has yet to get."""
        return self._content.changed

    def begin_serving(self, for_new_cluster: Iterable[str]) -> None:
        """Count these settings as changed if the node has just founded its cluster. ``write`` makes that durable."""
        if not self._content.is_new:
            return
        directory = self._directory
        founders = cluster_meta.decode(directory.cluster_meta).founders
        is_founder = founders.get(directory.identity.decode()) == directory.salt.hex()
        # A node that needed several starts to join has still only joined.
        changed = sorted({*self.changed, *for_new_cluster}) if is_founder else []
        self._content = _Content(self._content.hashes, changed)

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
