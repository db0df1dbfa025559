"""What each node tells all others about itself, once a second, together with its digest (cluster/group).

Layout: a MessagePack map. Every field has a default and unknown ones are ignored, so versions may differ.
Guarantees: it names no key, client or path. An idle node's report seldom changes, so others need not decode it.
"""

from __future__ import annotations

from msgspec import DecodeError, Struct, msgpack

from kvservice.health.traffic import NO_TRAFFIC, Traffic


class DiskSpace(Struct, frozen=True):
    """The file system of a node's data directory."""

    free_bytes: int = 0
    total_bytes: int = 0
    needed_bytes: int = 0
    """What the node is going to write before it frees anything."""


class Report(Struct, frozen=True, omit_defaults=True):
    """One node, as it sees itself."""

    version: str = ""
    started_s: float = 0.0
    role: str = "follower"
    term: int = 0
    not_ready: list[str] = []
    lags: dict[str, int] = {}
    """On the leader: the members that it hears, and how many entries each lacks."""
    differs_from: list[str] = []
    """Members whose data is not the same as its own."""
    repair_obstacle: str = ""
    """Why it does not repair itself, if it has stopped serving for that reason."""
    disk: DiskSpace | None = None
    snapshot_failed: bool = False
    memory_bytes: int = 0
    memory_bytes_max: int = 0
    policy: str = ""
    certificate_ends: dict[str, int] = {}
    """Seconds since the epoch, by purpose: clients or peers."""
    sync_ms: int = 0
    """The longest recent sync of the log; 0 if all were quick, like the next two."""
    stall_ms: int = 0
    """The longest recent delay of the event loop."""
    command_ms: int = 0
    """The longest recent entry of the slow log."""
    traffic: Traffic = NO_TRAFFIC
    """Since its start, so that a report may be lost."""


def decode_report(content: bytes) -> Report | None:
    """Return a report; None for a version that sends none, or none that can be read."""
    try:
        return msgpack.decode(content, type=Report)
    except (DecodeError, UnicodeDecodeError):
        return None
