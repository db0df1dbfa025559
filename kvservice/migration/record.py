"""The importer's side of the cluster's record of a running import (state_machine/tables/imports), and of its memory.

Guarantees: evictions are counted exactly from feature level 5 on. Below it, only those of the node that is asked are.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from threading import Event, Thread
from time import sleep
from typing import Final, NamedTuple
from uuid import uuid4

from kvservice.migration.target import Target
from redan.migration.v1 import migration_pb2 as pb
from redan_client.errors import RedanError, RequestError
from replication.feature_level import LEVEL_5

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
    """Return the running import and the memory of one shard. Raise RedanError."""
    state = pb.GetImportResponse()
    try:
        state = target.call("GetImport", pb.GetImportRequest())
    except RedanError as error:
        if error.code != "UNIMPLEMENTED":
            raise
    if state.feature_level < LEVEL_5:
        with suppress(RequestError):  # the user may lack INFO
            lines = target.execute("INFO").decode().splitlines()
            fields = dict(line.split(":", 1) for line in lines if ":" in line)
            state.evicted_keys, state.maxmemory_bytes = int(fields["evicted_keys"]), int(fields["maxmemory"])
            state.used_bytes, state.evicts = int(fields["used_memory"]), fields["maxmemory_policy"] != "noeviction"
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
