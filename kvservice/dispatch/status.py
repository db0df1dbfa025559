"""The small objects that all parts of a replica share: its status, its clocks and timers, and its source of ids.

Each part gets those that it needs in its constructor (assembly/replica).
"""

from __future__ import annotations

from collections.abc import Callable
from hashlib import sha256
from typing import Final, NamedTuple

from kvservice.errors import Loading, RedanError
from kvservice.node.memory_budget import LOG_BYTES_MAX
from kvservice.node.starting import StartingNode
from kvservice.state_machine.tables.watched_keys import SEPARATOR
from replication.node import Node

FIRST_SESSION_IDS: Final = range(10**12, 9 * 10**13)
"""Where the session ids of a process may begin. The ids stay below 10^14, because Lua 5.1 and LuaJIT write a number
with 14 digits."""


class ReplicaStatus:
    """Whether the replica serves commands, and its role in the Raft group."""

    __slots__ = (
        "_slows_any",
        "hard_state_at_start",
        "is_cut_off",
        "is_room_limited",
        "last_index_at_start",
        "log_bytes_max",
        "maxmemory",
        "node",
        "on_cut_off",
        "on_entries_skipped",
        "on_leader_change",
        "on_removed",
        "refusal",
        "slows_indexed_writes",
        "slows_writes",
    )

    def __init__(self) -> None:
        self.node: Node | StartingNode = StartingNode()
        """The Raft node, or a placeholder until the log is open."""
        self.last_index_at_start = self.node.last_index
        self.hard_state_at_start = self.node.hard_state
        """What the Raft node found on disk."""
        self.refusal: RedanError | None = Loading()
        """The error that data commands get now, as while the node loads or shuts down; None while it serves."""
        self.log_bytes_max = LOG_BYTES_MAX
        """Writes are refused while more than this waits for the log or for the leader (node/memory_budget)."""
        self.maxmemory = 0
        """The memory limit that this node enforces. 0 if there is none, or if another node is the leader."""
        self.is_room_limited = False
        """Whether this node must ask ``Room.refusal`` before it admits a write that adds data."""
        self.on_leader_change: list[Callable[[], None]] = []
        """Called when the leader changes, and when this node, as leader, becomes unable or able again to propose.

        A set would call them in the order of their memory addresses, and a seed would not replay a simulated run.
        """
        self.on_removed: list[Callable[[bool], None]] = []
        """Called with False when this node learns that it was removed, and with True once a second from then on."""
        self.is_cut_off = False
        """Whether this node sends its clients away, because it has no leader or is behind it (cluster/cut_off)."""
        self.on_cut_off: list[Callable[[], None]] = []
        """Called once a second while ``is_cut_off``."""
        self.on_entries_skipped: list[Callable[[], None]] = []
        """Called when this node begins to install the leader's snapshot, whose entries it will never apply."""
        self.slows_indexed_writes = False
        """Whether this node slows the writers of an index (limits/index_writers)."""
        self.slows_writes = False
        """Whether the leader, which may be this node, admits writes at a limited rate (limits/flow_control)."""
        self._slows_any = False

    def set_slows_writes(self, slows: bool) -> None:
        """Change ``slows_writes``."""
        self.slows_writes = slows
        self._slows_any = slows or self.slows_indexed_writes

    def set_slows_indexed_writes(self, slows: bool) -> None:
        """Change ``slows_indexed_writes``."""
        self.slows_indexed_writes = slows
        self._slows_any = slows or self.slows_writes

    def checks_each_write(self) -> bool:
        """Return whether writes are slowed or ``is_log_behind()``, so that no write may take a fast path. Hot path."""
        node = self.node
        return self._slows_any or node.is_stalled or node.bytes_pending + node.unsynced_bytes > self.log_bytes_max

    def is_log_behind(self) -> bool:
        """Return whether writes arrive faster than the log commits them, so that further ones are refused. Hot path."""
        node = self.node
        return node.is_stalled or node.bytes_pending + node.unsynced_bytes > self.log_bytes_max


class Timers(NamedTuple):
    """The event loop and the clocks. The simulator and the tests supply their own."""

    soon: Callable[[Callable[[], None]], object]
    """Schedules a call for the next turn of the event loop."""
    after: Callable[[float, Callable[[], None]], object]
    """Schedules a call after a delay in seconds."""
    now: Callable[[], float]
    """Returns monotonic time in seconds."""
    wall_clock_ms: Callable[[], int]
    """Returns the current time on the scale of the log's timestamps (replication/log_time)."""


class UniqueIds:
    """Session ids, and the names under which the replicated state knows this node's watches, waits and lock calls.

    A node accepts clients before it can reach the others, so the nodes cannot agree on ranges of session ids. Instead,
    each run of a process counts up from a hash of its identity. Two runs that issue a billion ids each have one in
    common with a probability of 1 in 44,000, and the two sessions would still have to be open at the same time.
    """

    def __init__(self, node_name: str, shard: int = 0) -> None:
        self._shard = shard
        self._last_name = 0
        self.begin_incarnation(node_name, 0)

    def begin_incarnation(self, node_name: str, number: int) -> None:
        """Set the node's name and the number of this run of its process, which differs at every start."""
        self.node = node_name.encode() + SEPARATOR
        """The prefix of all names that this node has ever issued."""
        self.incarnation = b"%b%d%b" % (self.node, number, SEPARATOR)
        """The prefix of the names that this run of the process issues."""
        digest = sha256(b"%b%d" % (self.incarnation, self._shard)).digest()
        self._last_session_id = FIRST_SESSION_IDS[int.from_bytes(digest) % len(FIRST_SESSION_IDS)]

    def new_name(self) -> bytes:
        """Return a name that no node of the cluster has used before."""
        self._last_name += 1
        return self.incarnation + b"%d" % self._last_name

    def next_session_id(self) -> int:
        """Return a session id that is greater than all earlier ones of this run."""
        self._last_session_id += 1
        return self._last_session_id
