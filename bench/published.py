"""Which measurements are published, and what their results must have in common.

``python -m bench`` measures the parts, and is the only writer of bench/results. ``python -m bench.render`` shows them.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

from bench.lib.report import ROOT, SCRATCH, redan_version

PUBLISHED: Final = ROOT / "bench" / "results"
QUICK: Final = SCRATCH / "quick"
MACHINE: Final = ("cpu", "cores", "memory_gib", "system", "file_system")

Results = dict[str, dict[str, Any]]
"""The content of each part's file, by the part's name."""


class Part(NamedTuple):
    """One run of a benchmark, which writes one result."""

    command: str
    """A module and its arguments."""
    quick: str
    """Further arguments that make the run small."""


_LOADS: Final = "--load bullmq limiter lock get-1 set-1 set-16"
_THREE_NODES: Final = "bench.apps --nodes 3 --product redis redan follower-lease"
PARTS: Final = {
    "one-node": Part(f"bench.apps --nodes 1 {_LOADS}", "--quick"),
    "three-nodes": Part(f"{_THREE_NODES} {_LOADS}", "--quick"),
    "waits": Part("bench.waits", "--rounds 1 --scale 0.01"),
    "delay": Part(
        f"{_THREE_NODES} --rounds 5 --delays --route all --load limiter lock get-1 set-1 --latency", "--quick"
    ),
    "follower-lease": Part("bench.features.local_reads", "--rounds 1 --seconds 0.1"),
    "tls": Part("bench.redis --only tls --rounds 3 --seconds 2.5", "--quick --rounds 1 --seconds 0.1"),
    "failover": Part("bench.cluster.failovers", "--faults 1"),
    "grpc": Part("bench.cluster.request_ids", "--rounds 1 --seconds 0.3 --filled 1000"),
    "breadth": Part("bench.breadth --part commands cluster grpc http python tools", "--rounds 1 --only (?i)^get$"),
    "memory": Part("bench.breadth --part memory sizing", "--only ^string --keys 100000"),
    "start": Part("bench.redis --only start --rounds 3", "--quick --rounds 1"),
    "documents": Part("bench.features.documents", "--documents 10000"),
    "slow-disks": Part("bench.cluster.slow_disks", "--only syncs-350ms"),
}


def read(folder: Path = PUBLISHED) -> Results:
    """Return the results in a folder."""
    return {path.stem: json.loads(path.read_text()) for path in sorted(folder.glob("*.json"))}


def last_release(changelog: str) -> str:
    """Return the newest version that is not marked as unreleased. Its figures stand until the next one is released."""
    return str(re.findall(r"^## \[(.+)](?! - Unreleased)", changelog, re.MULTILINE)[0])


def problems(results: Results) -> Iterator[str]:
    """Yield the reasons why results must not be published together."""
    if missing := [name for name in PARTS if name not in results]:
        yield f"not measured: {' '.join(missing)}"
    version, released = redan_version(), last_release((ROOT / "CHANGELOG.md").read_text(encoding="utf-8"))
    for name, result in results.items():
        environment = result["environment"]
        if name not in PARTS or "is_quick" not in result:
            yield f"{name} is not a result of make bench"
        elif result["is_quick"]:
            yield f"{name} is a quick run"
        if not environment["commit"]:
            yield f"{name} was measured with uncommitted changes"
        if environment["versions"]["redan"] not in (version, released):
            yield f"{name} is of version {environment['versions']['redan']}, and this is {version}"
    for some in by_version(results).values():
        yield from _differences(some, "machines", MACHINE)
        yield from _differences(some, "commits", ["commit"])
        yield from _differences(some, "versions of software", ["versions"])


def by_version(results: Results) -> dict[str, Results]:
    """Group results by the version of Redan. Until a release, some may be of the previous one."""
    groups: dict[str, Results] = {}
    for name, result in results.items():
        groups.setdefault(result["environment"]["versions"]["redan"], {})[name] = result
    return groups


def _differences(results: Results, what: str, fields: Sequence[str]) -> Iterator[str]:
    groups: dict[str, list[str]] = {}
    for name, result in results.items():
        groups.setdefault(", ".join(str(result["environment"][field]) for field in fields), []).append(name)
    if len(groups) > 1:
        yield f"different {what}: " + "; ".join(f"{' '.join(names)} ({each})" for each, names in groups.items())
