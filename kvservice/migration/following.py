"""What the import needs from a way to copy and follow a running server, and the choice of that way.

``following`` calls ``begin``. Unless that has resumed, the importer gives ``first_copy`` to a Loader, and stores
``progress`` in the cluster's record of the import. It then calls ``follow``, and ends the record when that returns.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import BinaryIO, Protocol

from kvservice.migration.command_reader import Write
from kvservice.migration.display import Display
from kvservice.migration.loader import Loader
from kvservice.migration.rdb_reader import Part
from kvservice.migration.record import Progress
from kvservice.migration.replica import Replica
from kvservice.migration.scanner import Scanner
from kvservice.migration.source import RefusedError, Source
from kvservice.migration.source_memory import NoRoomError, SourceMemory


class Follower(Protocol):
    """One way to copy and follow a server. Its methods raise MigrationError, OSError, and the loader's errors."""

    is_switching: bool
    """Set by the importer to request the switch, possibly from a signal handler."""

    @property
    def progress(self) -> Progress:
        """Where the source is once the cluster has the whole first copy. Its ``source_id`` is known after ``begin``."""

    def begin(self, recorded: Progress | None) -> bool:
        """Connect to the source, without changing the cluster. Return whether the import resumes.

        ``recorded`` is what an earlier import has left in the cluster, possibly by another way or from another server.
        If this returns True, the cluster keeps its keys and ``follow`` is called next. Otherwise ``first_copy`` is, and
        its parts go into an empty cluster.
        """

    def first_copy(self, spool: BinaryIO | None) -> Iterator[Part | list[Write]]:
        """Return the source's data, for ``Loader.add``.

        ``spool`` is an empty temporary file if the cluster has data that is flushed as soon as this call returns. A way
        that can do so reads and checks the whole source first, and keeps it there.
        """

    def follow(self, loader: Loader) -> None:
        """Apply the source's changes, and return when the switch was requested and the cluster has all of them.

        Any write may be given to ``loader.add``, also RESTORE with REPLACE, DEL and FLUSHALL. ``loader.reach`` records
        how far they go. Raise MigrationError if writes may be missing, as when the source is no longer the primary.
        """

    def close(self) -> None:
        """Close the connections to the source."""


@contextmanager
def following(
    source: Source, memory: SourceMemory, display: Display, recorded: Progress | None, *, follows: bool
) -> Iterator[tuple[Follower, bool]]:
    """Begin as a replica, or to scan if the source refuses one or has no room for it.

    Yield the follower, and whether the import resumes. Raise MigrationError, OSError.
    """
    with closing(Replica(source, memory, display)) as replica:
        try:
            resumes = replica.begin(recorded)
        except RefusedError as error:
            # The texts differ between services, so any lasting error counts.
            if error.is_temporary or error.command not in ("REPLCONF", "PSYNC"):
                raise
            reason = f"refuses {error.command}: {error.text}"
        except NoRoomError:
            reason = "has too little free memory for the backlog of a replica (repl-backlog-size)"
        except ConnectionResetError:
            source.info()  # raises if the connection has failed for another reason than replication
            reason = "closes the connection of a replica"
        else:
            yield replica, resumes
            return
    display.say(f"{source} {reason}; scanning its keys instead{' and tracking their changes' if follows else ''}")
    with closing(Scanner(source, memory, display, follows=follows)) as scanner:
        yield scanner, scanner.begin(recorded)
