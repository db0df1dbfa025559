"""Recovers from a damaged log what a node needs in order to rejoin without breaking its promises.

Raft assumes that a disk keeps what it has acknowledged. A node whose disk did not starts a new log in quarantine, and
takes no part in elections until it has caught up. It must still not fall back below the highest term in which it ever
answered, so every intact frame is searched for that term.

Guarantees: read-only. It returns what can be read, and raises no error for the rest.
Leaves to the caller: also asking the peers, since the newest hard state may be lost, and moving the files aside.
"""

from __future__ import annotations

from pathlib import Path
from typing import NamedTuple

from persistence.disk import Disk
from persistence.log_reading import surviving_records
from replication.core.messages import HardState
from replication.storage import (
    COMMIT_RECORD,
    ENTRY_RECORD,
    HARD_STATE_RECORD,
    RESTART_RECORD,
    decode_entry,
    decode_hard_state,
    decode_restart,
)


class Salvaged(NamedTuple):
    """The highest values found in any readable record."""

    last_index: int
    """The index of the last entry of the highest term, or of a snapshot after which the log was restarted."""
    last_term: int
    hard_state: HardState
    """Its term is at least that of every entry. It is quarantined only if the stored one was."""
    commit_index: int


def salvage(directory: Path, disk: Disk) -> Salvaged:
    """Read the intact records of the log in ``directory``. Raises DiskFailed if it cannot be listed."""
    last_term, last_index, commit_index = 0, 0, 0
    hard_state = HardState(0, "")
    for record in filter(None, surviving_records(directory, disk)):
        if record.kind == ENTRY_RECORD:
            last_term, last_index = max((last_term, last_index), (decode_entry(record).term, record.index))
        elif record.kind == RESTART_RECORD:
            index, term = decode_restart(record)
            last_term, last_index = max((last_term, last_index), (term, index))
            commit_index = max(commit_index, index)
        elif record.kind == COMMIT_RECORD:
            commit_index = max(commit_index, record.index)
        elif record.kind == HARD_STATE_RECORD:
            found = decode_hard_state(record)
            # Within one term the later record wins, since the vote is written after the term.
            if found.term >= hard_state.term:
                hard_state = found
    if hard_state.term < last_term:
        hard_state = HardState(last_term, "", hard_state.quarantined)
    return Salvaged(last_index, last_term, hard_state, commit_index)
