"""What a run is to do, and what it has found."""

from __future__ import annotations

import sys
from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path

TEXTS_SHOWN_OF_A_KIND = 3
DEFECT_IN_LOG = "defect in a log"
FOLLOWER_LEASE = "follower-lease"
FEW_REQUEST_IDS = 5000
"""What the nodes of the checker "retries" remember: its writes of about 15 s."""
ROLES = ("leader", "followers")


@dataclass(frozen=True)
class Plan:
    checker: str
    seconds: float
    """How long the clients run at least. They go on until each of the faults has happened; with 0, once."""
    faults: tuple[str, ...]
    seed: int
    nodes: int = 3
    shards: int = 1
    """Each has `nodes` nodes. With more than one, slots move all the time."""
    read_mode: str = "linearizable"
    switches_read_mode: bool = False
    """Each node has another read mode after each restart."""
    local_share_min: float = 0.5
    """With follower-lease, more than this share of all reads must be local, and some at followers."""
    tls: bool = False
    """Mutual TLS between the nodes, and for the clients of the checker."""
    grpc_aio_nodes: int = 0
    """So many nodes run on grpc.aio, as if they were built without nghttp2 and OpenSSL."""
    released_nodes: int = 0
    """So many nodes of each shard run the last release, which keeps the cluster at its feature level."""
    planted_bug: str = ""
    """A function of planted_bugs.py."""
    until_found: frozenset[str] = frozenset()
    """Kinds of violations, or DEFECT_IN_LOG, that the run waits for: a planted bug shows later on a busy machine."""
    python: str = sys.executable
    """The interpreter whose installed Redan the nodes run."""

    @property
    def clocks_are_right(self) -> bool:
        return {"clock", "clock-between-shards"}.isdisjoint(self.faults)

    @property
    def request_ids_max(self) -> int:
        """How many request ids a node remembers; 0 for as many as the product does."""
        return FEW_REQUEST_IDS if self.checker == "retries" else 0

    def __str__(self) -> str:
        settings = [f"{self.nodes} nodes", f"{self.read_mode} reads"]
        settings += ["other modes after restarts"] * self.switches_read_mode
        settings += [f"{self.shards} shards"] * (self.shards > 1)
        settings += ["TLS"] * self.tls + ["skewed clocks"] * (not self.clocks_are_right)
        settings += [f"{self.grpc_aio_nodes} on grpc.aio"] * bool(self.grpc_aio_nodes)
        settings += [f"{self.released_nodes} of the last release"] * bool(self.released_nodes)
        return f"{self.checker} ({', '.join(settings)}), seed {self.seed}"


@dataclass
class Report:
    plan: Plan
    folder: Path
    seconds: float = 0.0
    """How long the clients ran."""
    operations: Counter[str] = field(default_factory=Counter)
    """What was checked, by kind."""
    faults: Counter[str] = field(default_factory=Counter)
    """Only those that took effect."""
    local_reads: Counter[str] = field(default_factory=Counter)
    fallback_reads: Counter[str] = field(default_factory=Counter)
    """Both by role, of the nodes with follower-lease."""
    violations: list[tuple[str, str]] = field(default_factory=list)
    """Kind and description."""
    digests: dict[str, str] = field(default_factory=dict)
    """DEBUG DIGEST of each node at the end."""
    defects: list[str] = field(default_factory=list)
    """What the logs of the nodes say went wrong."""
    notes: list[str] = field(default_factory=list)

    def add_violation(self, kind: str, text: str) -> None:
        self.violations.append((kind, text))

    @property
    def kinds(self) -> set[str]:
        return {kind for kind, _text in list(self.violations)}

    @property
    def digests_are_equal(self) -> bool:
        return len(set(self.digests.values())) == 1

    @property
    def passed(self) -> bool:
        return self.digests_are_equal and not self.violations and not self.defects

    def require_effort(self, operations_per_second: dict[str, float]) -> None:
        """Fail a run that did too little to have found anything."""
        for kind, rate in operations_per_second.items():
            if self.operations[kind] < (least := max(1, rate * self.seconds)):
                self.add_violation("too few operations", f"{kind}: {self.operations[kind]}, needed {least:.0f}")
        if absent := [fault for fault in self.plan.faults if not self.faults[fault]]:
            self.add_violation("too few faults", f"never took effect: {', '.join(absent)}")
        if self.plan.read_mode == FOLLOWER_LEASE:
            local, least = self.local_reads, self.plan.local_share_min
            if local.total() <= least * (local + self.fallback_reads).total() or not local["followers"]:
                self.add_violation("too few local reads", f"needed over {least:.0%}, and some at followers")

    def _local_shares(self) -> str:
        local, reads = self.local_reads, self.local_reads + self.fallback_reads
        parts = [("all", local.total(), reads.total()), *((role, local[role], reads[role]) for role in ROLES)]
        return ", ".join(f"{name} {part / max(1, whole):.0%} of {whole:,}" for name, part, whole in parts)

    def __str__(self) -> str:
        digests = "equal" if self.digests_are_equal else f"DIFFER {self.digests}" if self.digests else "NOT COMPARED"
        lines = [
            f"{'passed' if self.passed else 'FAILED'}: {self.plan}, {self.seconds:.0f} s",
            f"operations: {counted(self.operations)}",
            f"faults: {counted(self.faults)}",
            *[f"local reads: {self._local_shares()}"] * (self.plan.read_mode == FOLLOWER_LEASE),
            *self.notes,
            f"violations: {len(self.violations)}; digests: {digests}; defects in the logs: {len(self.defects)}",
        ]
        for kind in sorted(self.kinds):
            texts = [text for its_kind, text in self.violations if its_kind == kind]
            lines += [f"VIOLATION, {kind}: {text}" for text in texts[:TEXTS_SHOWN_OF_A_KIND]]
        lines += [f"DEFECT: {defect[:1500]}" for defect in self.defects[:TEXTS_SHOWN_OF_A_KIND]]
        if not self.passed:
            lines.append(f"logs and data are kept in {self.folder}")
        return "\n  ".join(lines)


def counted(counts: Counter[str]) -> str:
    return f"{counts.total():,} ({', '.join(f'{kind} {count:,}' for kind, count in sorted(counts.items()))})"
