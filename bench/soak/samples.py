"""What a soak measures on each node, whether that keeps growing, and its picture."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from time import perf_counter
from typing import Final, NamedTuple

from bench.lib.resp_client import RespClient

MIB: Final = 1024 * 1024
GROWTH_MAX: Final = 1.1
SLACK: Final = {"memory_mib": 0, "descriptors": 8, "disk_mib": 128, "backlog": 1000}
"""By how much each value may grow beyond GROWTH_MAX. The log grows and shrinks by whole segments."""
ALLOCATED_SCRIPT: Final = Path(__file__).with_name("allocated.py")
COLOURS: Final = ("#1f77b4", "#d62728", "#2ca02c")
WIDTH, HEIGHT, MARGIN = 900, 220, 50


class Sample(NamedTuple):
    """One node at one moment."""

    seconds: float
    node: int
    memory_mib: float
    """Resident."""
    allocated_mib: float
    is_saving: bool
    descriptors: int
    disk_mib: float
    backlog: int
    """What waits for lazy free, and the keys and hashes with a TTL, which pile up if expiry falls behind."""
    write_ms: float


def sample(seconds: float, node: int, pid: int, port: int, folder: Path) -> Sample:
    """Measure a node. Raise OSError or RuntimeError while it restarts."""
    with RespClient(port) as client:
        began_s = perf_counter()
        if client.call(b"SET", b"probe", b"x") != b"OK":
            raise RuntimeError("the node takes no writes")
        write_ms = 1000 * (perf_counter() - began_s)
        allocated = folder.with_suffix(".allocated")
        allocated.unlink(missing_ok=True)
        # The node runs the script before its next Python code, and so before it answers INFO.
        sys.remote_exec(pid, ALLOCATED_SCRIPT)
        is_saving = client.info(b"persistence")["rdb_bgsave_in_progress"] == "1"
        memory = client.info(b"memory")
        keys = dict(part.split("=") for part in client.info(b"keyspace")["db0"].split(","))
    backlog = int(memory["lazyfree_pending_objects"]) + int(keys["expires"]) + int(keys["subexpiry"])
    disk_bytes = 0
    for file in folder.rglob("*"):
        with suppress(FileNotFoundError):
            disk_bytes += file.stat().st_size
    descriptors = len(os.listdir(f"/proc/{pid}/fd"))
    memory_mib, allocated_mib = int(memory["used_memory_rss"]) / MIB, int(allocated.read_text()) / MIB
    return Sample(seconds, node, memory_mib, allocated_mib, is_saving, descriptors, disk_bytes / MIB, backlog, write_ms)


def variation_in(node: int, samples: Sequence[Sample], is_warming_up: Callable[[Sample], bool]) -> Iterator[str]:
    """Print the range of a node's memory. Yield a problem if what it has allocated between snapshots varies too much.

    Resident memory varies without a leak. A snapshot copies the keys that writes reach before it does, so a slower one
    takes more, and the allocators keep most of those pages for reuse.
    """
    between = [each for each in samples if not each.is_saving]
    warm = [each.allocated_mib for each in between if not is_warming_up(each)]
    if not warm:
        yield f"node {node} was never measured between snapshots"
        return
    least, most = min(warm), max(each.allocated_mib for each in between)
    resident = [each.memory_mib for each in samples]
    print(
        f"node {node}: {least:.0f} to {most:.0f} MiB allocated between snapshots, "
        f"{min(resident):.0f} to {max(resident):.0f} MiB resident"
    )
    if most > GROWTH_MAX * least:
        yield f"the memory of node {node} has varied by more than {GROWTH_MAX - 1:.0%}"


def growth_in(samples: Sequence[Sample]) -> Iterator[str]:
    """Name each value whose lowest in the last third of a node's samples is well above its highest in the first."""
    for node in sorted({each.node for each in samples}):
        own = [each for each in samples if each.node == node]
        third = len(own) // 3 + 1
        for name, slack in SLACK.items():
            before = max(getattr(each, name) for each in own[:third])
            after = min(getattr(each, name) for each in own[-third:])
            if after > GROWTH_MAX * before + slack:
                yield f"{name} of node {node} grew from at most {before:.0f} to at least {after:.0f}"


def picture(samples: Sequence[Sample]) -> str:
    """Return an SVG of memory and latency over time, with a line for each node."""
    panels = _panel(samples, 0, "resident memory, MiB", lambda each: each.memory_mib)
    panels += _panel(samples, HEIGHT + MARGIN, "allocated memory, MiB", lambda each: each.allocated_mib)
    panels += _panel(samples, 2 * (HEIGHT + MARGIN), "latency of a SET, ms", lambda each: each.write_ms)
    size = f'width="{WIDTH + 2 * MARGIN}" height="{3 * HEIGHT + 4 * MARGIN}"'
    return f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="12">{panels}</svg>\n'


def _panel(samples: Sequence[Sample], top: int, title: str, value_of: Callable[[Sample], float]) -> str:
    seconds, highest = samples[-1].seconds, max(map(value_of, samples))
    parts = [
        f'<rect width="{WIDTH}" height="{HEIGHT}" fill="white" stroke="gray"/><text y="-8">{title}</text>',
        f'<text x="-4" y="10" text-anchor="end">{highest:.0f}</text>',
        f'<text x="-4" y="{HEIGHT}" text-anchor="end">0</text>',
        f'<text x="{WIDTH}" y="{HEIGHT + 16}" text-anchor="end">{seconds / 60:.0f} minutes</text>',
    ]
    for node, colour in enumerate(COLOURS):
        points = " ".join(
            f"{WIDTH * each.seconds / seconds:.1f},{HEIGHT * (1 - value_of(each) / highest):.1f}"
            for each in samples
            if each.node == node
        )
        parts.append(f'<polyline points="{points}" fill="none" stroke="{colour}"/>')
    return f'<g transform="translate({MARGIN},{top + MARGIN})">{"".join(parts)}</g>'
