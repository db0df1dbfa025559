"""`redan backups verify`: reads and verifies every file of a target.

Guarantees: verification continues after a damaged file, so all damage is reported. The target is only read.
Leaves to the caller: loading the archive's catalog.
"""

from __future__ import annotations

from kvservice.backup.archive import Archive
from kvservice.backup.errors import DamageError
from kvservice.backup.report import Report


async def verify(archive: Archive, report: Report) -> list[str]:
    """Return all problems, and drop damaged files from the catalog, so that it shows what can still be restored."""
    catalog = archive.catalog
    problems = catalog.problems()
    done, total = 0, sum(one.size_bytes for one in catalog.snapshots) + sum(file.size_bytes for file in catalog.log)
    for snapshot in list(catalog.snapshots):
        try:
            async for part in archive.read_snapshot(snapshot):
                done += len(part)
                report.progress("verifying", done, total, "bytes")
        except DamageError as error:
            problems.append(str(error))
            catalog.snapshots.remove(snapshot)
    sound = 0
    while sound < len(catalog.log):
        try:
            async for file, _entries in archive.read_log(catalog.log[sound:]):
                sound += 1
                done += file.size_bytes
                report.progress("verifying", done, total, "bytes")
        except DamageError as error:
            problems.append(str(error))
            del catalog.log[sound]
    return problems
