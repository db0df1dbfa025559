"""The roles of a Raft node, and its timeouts and limits. A tick is 10 ms.

Reference: Raft thesis, chapter 3; sections 9.6 (pre-vote) and 6.2 (a leader steps down without its majority). RFC 896
(Nagle) for batching while an acknowledgement is outstanding.
"""

from __future__ import annotations

from enum import Enum
from typing import Final, NamedTuple

TICK_MS: Final = 10


class Role(Enum):
    """Roles of a node in its term."""

    FOLLOWER = "follower"
    CANDIDATE = "candidate"
    """Asks for votes; with ``Raft.is_pre_vote`` it only asks whether it would get them."""
    LEADER = "leader"

    # Each message looks up its handler by role, and Enum's own hash is a Python function.
    __hash__ = object.__hash__


class Settings(NamedTuple):
    """Timers in ticks and bounds in bytes; the same on every node of a group."""

    heartbeat_ticks: int = 10
    """The leader sends a heartbeat every 100 ms, even when nothing is written."""
    election_ticks_min: int = 40
    """Four heartbeats: one that is late, or two that are lost, start no election."""
    election_ticks_max: int = 60
    """1.5 times the minimum, where the paper has twice (section 9.3). The narrower range is affordable because a split
    vote does not cost a second full timeout (``candidate``, case D).
    """
    election_round_trips: int = 8
    """On slow links the minimum is this many round trips: TCP needs several to resend a packet or to speed up."""
    stretched_ticks_max: int = 300
    """The limit of that longer minimum."""
    busy_ticks_max: int = 1000
    """How long a peer that is known to be busy may be silent. A command on a million elements takes up to a few
    seconds. After ten seconds the peer counts as hung.
    """
    append_bytes_max: int = 1 << 20
    """The size limit of an append with several entries, so that it delays later messages only briefly."""
    inflight_messages_max: int = 256
    inflight_bytes_max: int = 16 << 20
    """Sent to one peer and not acknowledged: a round trip of 10 ms at more than 1 GB/s."""
    coalesce_bytes: int = 64 << 10
    """While an append to a peer is in flight, less than this is held back until the reply or the next tick, and sent as
    one batch. A message costs both ends far more than an extra entry does. 0 sends everything at once.
    """
    uncommitted_bytes_max: int = 256 << 20
    """The limit on unapplied bytes, so that neither a leader without a quorum nor a follower runs out of memory."""
    memory_bytes_max: int = 32 << 20
    """Applied entries kept for peers that lag; what is older is read from disk."""
    pre_vote: bool = True
    check_quorum: bool = True
    """A leader that hears from no majority steps down, and a node that hears from a leader grants no votes."""
    leader_lease: bool = False
    """The leader may serve reads under a lease (``Raft.has_lease``), so no follower may forget its leader early."""
