"""What a node needs for up to ten million keys, and what it keeps after FLUSHALL: the table of the sizing guide."""

from __future__ import annotations

import time
from collections.abc import Iterator
from typing import Final

from bench.breadth import servers as start
from bench.breadth.jobs import Case
from bench.breadth.loads import resp_load
from bench.breadth.memory import KEYS
from bench.breadth.run import Run
from bench.breadth.servers import CaseError
from bench.lib.experiment import Cell, Table
from bench.lib.servers import Redan

SHAPES: Final = ("string of 64 B", "lock or token, 32 B with TTL", "hash of 5")
COLUMNS: Final = ["Data", "Keys", "`used_memory`, MiB", "Resident, MiB", "Bytes a key", "After FLUSHALL, MiB"]
DEPTH: Final = 64
FREEING_SECONDS_MAX: Final = 120
RETURN_SECONDS: Final = 2
"""A node begins to return free pages within this time, and goes on in steps (kvservice/process/lazy_freeing)."""
MIB: Final = 2**20


def sizing(run: Run) -> None:
    """Memory of a node with a hundredth, a tenth and all of --keys."""
    lines: list[list[Cell]] = []
    for name in filter(run.wants, SHAPES):
        with run.attempt(f"sizing, {name}"):
            lines += _lines(name, run.keys)
    if lines:
        run.tables.append(Table("", COLUMNS, lines))


def _lines(name: str, keys_max: int) -> Iterator[list[Cell]]:
    server, case, first = Redan("os"), Case("", "", KEYS[name], ""), 0
    with start.single(server) as servers, resp_load(servers, case, depth=DEPTH) as load:
        empty_bytes = server.rss_bytes()
        for keys in (keys_max // 100, keys_max // 10, keys_max):
            load.run(first, keys - first)
            first = keys
            servers.wait_until_quiet()
            servers.require_keys(keys)
            used_bytes, resident_bytes = _figure(server, "used_memory"), server.rss_bytes()
            flushed = _flushed_bytes(server) / MIB if keys == keys_max else ""
            per_key = (resident_bytes - empty_bytes) / keys
            yield [name, f"{keys:,}", used_bytes / MIB, resident_bytes / MIB, per_key, flushed]


def _figure(server: Redan, field: str) -> int:
    with server.client() as client:
        return int(client.info(b"memory")[field])


def _flushed_bytes(server: Redan) -> int:
    with server.client() as client:
        client.call(b"FLUSHALL")
    for _ in range(FREEING_SECONDS_MAX // RETURN_SECONDS):
        is_freed, before_bytes = not _figure(server, "lazyfree_pending_objects"), server.rss_bytes()
        time.sleep(RETURN_SECONDS)
        if is_freed and server.rss_bytes() > before_bytes - MIB:
            return server.rss_bytes()
    raise CaseError("the flushed keys are not freed")
