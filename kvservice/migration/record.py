"""The importer's side of the cluster's record of a running import (state_machine/tables/imports), and of its memory.

Guarantees: ``state_of``, with which every import begins, refuses a cluster whose feature level is too low.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from threading import Event, Thread
from time import sleep
from typing import Final, NamedTuple
from uuid import uuid4

from kvservice.cluster.client import ADVICE_FOR_OLD_CLUSTERS
from kvservice.keyspace.slots import SLOTS
from kvservice.migration.errors import MigrationError
from kvservice.migration.target import Target
from redan.migration.v1 import migration_pb2 as pb
from redan_client.errors import RedanError
from replication.feature_level import OLDEST_SERVING_LEVEL

EVICTION_POLL_SECONDS: Final = 0.3
"""The leader evicts ten times a second while it is above the limit."""
EVICTION_POLLS_MAX: Final = 100
RENEW_SECONDS: Final = 2.0
"""Several renewals may fail before the leader ends the import (dispatch/leader/abandoned_import)."""


class Progress(NamedTuple):
    """How much of a server the cluster has. Only the follower that wrote the two texts knows what they mean."""

    source_id: str
    position: str
    """Empty until the first copy is complete."""

    @property
    def message(self) -> pb.ImportProgress:
        """The same as a protobuf."""
        return pb.ImportProgress(source_id=self.source_id, position=self.position)


def state_of(target: Target) -> pb.GetImportResponse:
    """Return the running import and the memory of one shard. Raise MigrationError, RedanError."""
    state: pb.GetImportResponse = target.call("GetImport", pb.GetImportRequest())
    if state.feature_level < OLDEST_SERVING_LEVEL:
        raise MigrationError(f"the cluster is at feature level {state.feature_level}. {ADVICE_FOR_OLD_CLUSTERS}")
    return state


def begin(target: Target, importer: str, address: str, progress: Progress, *, flushes: bool) -> None:
    """Create the record or, if ``progress`` has a position, take it over. Raise RedanError."""
    request = pb.BeginImportRequest(
        importer=importer, address=address, progress=progress.message, flush=flushes, request_id=uuid4().hex
    )
    target.call("BeginImport", request)


@contextmanager
def renewing(target: Target, importer: str) -> Iterator[None]:
    """Keep the record of an import of files, also while the files have nothing for this shard."""
    ended = Event()

    def renew() -> None:
        while not ended.wait(RENEW_SECONDS):
            # The import's next batch reports whatever is wrong.
            with suppress(RedanError):
                target.call("ApplyCommands", pb.ApplyCommandsRequest(importer=importer, request_id=uuid4().hex))

    thread = Thread(target=renew, daemon=True)
    thread.start()
    try:
        yield
    finally:
        ended.set()
    # Not after a failure, when a renewal may wait long for the cluster.
    thread.join()


def end(target: Target, importer: str = "") -> None:
    """Remove the record of an importer, or of any. Raise RedanError."""
    target.call("EndImport", pb.EndImportRequest(importer=importer, request_id=uuid4().hex))


def release_deadlines(target: Target) -> None:
    """Restore the expiry times that an unfinished import without a record has left held. Raise RedanError."""
    for database, keys in enumerate(target.key_counts()):
        slot = 0
        while keys and slot < SLOTS:
            slot = target.call("ReleaseDeadlines", pb.ReleaseDeadlinesRequest(database=database, slot=slot)).next_slot


def evicted_keys(targets: Iterable[Target]) -> int:
    """Return the sum of the eviction counters, once the last writes have caused all of theirs. Raise RedanError."""
    total = 0
    for target in targets:
        state = state_of(target)
        for _ in range(EVICTION_POLLS_MAX):
            if not (state.evicts and 0 < state.maxmemory_bytes < state.used_bytes):
                break
            sleep(EVICTION_POLL_SECONDS)
            before, state = state, state_of(target)
            if state.evicted_keys == before.evicted_keys:
                break
        total += state.evicted_keys
    return total
