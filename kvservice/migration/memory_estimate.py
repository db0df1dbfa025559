"""Estimates how much memory a source's data will take in Redan, for a warning before the copy."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from kvservice.migration.command_reader import Write
from kvservice.migration.rdb_reader import Keys, Part, Piece
from kvservice.rdb.footprint import bytes_of_records
from redan.migration.v1 import migration_pb2 as pb

REDIS_FACTOR: Final = 1.1
"""Collections take up to about this many times the memory that they take in Redis. Strings take less."""
KEY_BYTES: Final = 50
"""What a key takes beyond its size in an RDB file."""
NOT_DATA: Final = (
    "used_memory_startup", "mem_replication_backlog", "mem_clients_slaves", "mem_clients_normal", "mem_aof_buffer",
)  # fmt: skip
MIB: Final = 1024 * 1024
TREE_BYTES: Final = MIB // 2
"""The fixed part of the table, which counts at most as much again as the first keys."""
PROCESS_BYTES: Final = 100 * MIB
"""The program, and a batch of log entries."""
SNAPSHOT_FACTOR: Final = 1.5
"""Between that of long strings and that of large collections with short elements."""


def bytes_of_server(fields: dict[str, str]) -> int:
    """Estimate the need of a server from its INFO; 0 if that does not tell."""
    used, *others = (
        int(text) if (text := fields.get(name, "")).isdecimal() else 0 for name in ("used_memory", *NOT_DATA)
    )
    return int(REDIS_FACTOR * max(0, used - sum(others)))


def bytes_of_part(part: Part | list[Write]) -> int:
    """Estimate the need of a part of a file. Commands count nothing, because later ones may undo them."""
    if isinstance(part, Keys):
        return part.expanded_bytes + KEY_BYTES * part.key_count
    return bytes_of_records(part.record, string_bytes_max=0) if isinstance(part, Piece) else 0


def bytes_of_snapshot(keys: int, size_bytes: int) -> int:
    """Estimate the need of a process that loads a snapshot of Redan, from its size without compression."""
    return PROCESS_BYTES + int(SNAPSHOT_FACTOR * size_bytes) + KEY_BYTES * keys


def in_mib(size_bytes: int) -> str:
    """Format a size."""
    return f"{size_bytes / MIB:,.1f} MiB"


def warning_of(needed_bytes: int, states: Sequence[pb.GetImportResponse], *, keeps_keys: bool) -> str | None:
    """Return the warning for data that will not fit into the shards with these states, or None."""
    needed_bytes += min(needed_bytes, TREE_BYTES)
    room_bytes = sum(max(0, state.maxmemory_bytes - state.used_bytes * keeps_keys) for state in states)
    if needed_bytes <= room_bytes or not all(state.maxmemory_bytes for state in states):
        return None
    outcome = "keys will be evicted" if any(state.evicts for state in states) else "the import will fail"
    return (
        f"warning: the data needs about {in_mib(needed_bytes)} here, and maxmemory leaves room for "
        f"{in_mib(room_bytes)}; raise it, or {outcome}"
    )
