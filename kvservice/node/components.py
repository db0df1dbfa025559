"""Interfaces to the components of a node: state machine, Raft node, cluster, other nodes, snapshots and forwarder.

``ThisNode`` holds one of each, for INFO, the metrics and the other node commands. Higher packages implement them.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple, Protocol

from kvservice.keyspace.database import Database
from kvservice.protocol.reply import Reply
from kvservice.protocol.table import Args
from kvservice.state_machine.context import Context
from kvservice.state_machine.tables.watched_keys import WatchTable

OnReplies = Callable[[list[Reply]], None]


class MemoryPort(Protocol):
    """Memory accounting of the keyspace (keyspace/memory)."""

    @property
    def used_bytes(self) -> int:
        """Memory of keys, values, expiry times and their tables: what ``maxmemory`` limits."""


class MachinePort(Protocol):
    """The state machine."""

    @property
    def context(self) -> Context:
        """Time, databases, hits and misses."""

    @property
    def databases(self) -> Sequence[Database]:
        """Databases by number."""

    @property
    def level(self) -> int:
        """The feature level of the cluster."""

    @property
    def finished_index(self) -> int:
        """The index of the last entry that has been applied to its end."""

    @property
    def memory(self) -> MemoryPort:
        """Memory accounting."""

    @property
    def leader_watches(self) -> WatchTable:
        """The keys of WATCH, if this node leads."""


class ConsensusPort(Protocol):
    """The Raft node (replication/node)."""

    @property
    def now_ms(self) -> int:
        """The log's time, which does not follow this node's clock if that is wrong."""

    @property
    def is_leader(self) -> bool:
        """Whether this node leads."""

    @property
    def leader_id(self) -> str | None:
        """Name of the leader."""

    @property
    def term(self) -> int:
        """Current term."""

    def holds_lease(self) -> bool:
        """Return whether this node holds a read lease."""

    @property
    def lease_recalls(self) -> int:
        """How many read leases this node has recalled."""

    @property
    def last_index(self) -> int:
        """Index of the last entry of the log."""

    @property
    def last_term(self) -> int:
        """Term of the last entry of the log."""

    @property
    def commit_index(self) -> int:
        """Index of the last committed entry."""

    @property
    def applied_index(self) -> int:
        """Index of the last applied entry."""

    @property
    def bytes_pending(self) -> int:
        """Payload bytes that are proposed and not applied."""

    @property
    def proposals_pending(self) -> int:
        """Entries proposed and not yet applied."""

    @property
    def is_replayed(self) -> bool:
        """Whether all entries that were in the log at startup are applied."""

    @property
    def replay_remaining(self) -> int:
        """The number of those entries that are still to be applied."""


class MemberView(NamedTuple):
    """One member of the cluster. Addresses are host:port, or empty if the member has not announced them yet."""

    name: str
    is_voter: bool
    resp_address: str
    peer_address: str
    resp_tls_address: str = ""
    cluster_address: str = ""
    cluster_tls_address: str = ""
    grpc_address: str = ""
    grpc_tls_address: str = ""


class PeerView(NamedTuple):
    """The replication progress of another member, as the leader knows it."""

    name: str
    match_index: int
    """Index of the last entry that is on its disk and matches the leader's log."""
    lag_entries: int
    """The number of entries that it lacks."""
    state: str
    """How the leader sends to it: probe, replicate or snapshot."""
    is_active: bool
    """Whether it has answered within the current or the previous election timeout."""
    agreement: str
    """The result of comparing its state with this node's: equal, diverged or unknown."""


class Sighting(NamedTuple):
    """What any node, leader or not, knows about another member."""

    is_active: bool
    """Whether the member seems alive.

    The leader notices a silent member after one to two election timeouts, and all notice a silent leader after one.
    Followers notice each other when their streams end, or after some seconds of silence.
    """
    index: int  # type: ignore[assignment]  # the log's word; tuple.index is never wanted here
    """Index of an entry that the member certainly has, or had at the last contact; 0 if nothing is known.

    The leader knows the member's match index. Followers know the leader's commit index, and the index of the last
    digest that each member sent.
    """
    refuses_clients: bool = False
    reads_stale: bool = False
    """These two are what the member last said of itself."""

    @property
    def is_serving(self) -> bool:
        """Whether the member seems alive, and takes clients."""
        return self.is_active and not self.refuses_clients


class GroupPort(Protocol):
    """The cluster that the node belongs to (kvservice/cluster/view)."""

    @property
    def cluster_id(self) -> str:
        """Identity of the cluster; "" while the node is in none."""

    @property
    def role(self) -> str:
        """The node's Raft role: leader, follower, candidate or learner."""

    @property
    def is_quarantined(self) -> bool:
        """Whether the node has lost entries that it had acknowledged, and may not vote until it has caught up."""

    @property
    def is_removed(self) -> bool:
        """Whether the node was removed from its cluster, and so refuses data commands."""

    @property
    def is_master(self) -> bool:
        """Whether clients that look for a writable node should use this one: it is not removed, cut off or diverged."""

    @property
    def durable_index(self) -> int:
        """Index of the last entry that is on this node's own disk."""

    @property
    def agreement(self) -> str:
        """The result of comparing this node's state with all other members: equal, diverged or unknown."""

    @property
    def checkpoint(self) -> tuple[int, int] | None:
        """Index and digest of the newest checkpoint that this node sends to the others."""

    @property
    def requests_remembered(self) -> int:
        """The number of request ids whose replies are kept for deduplication."""

    def agreement_with(self, name: str) -> str:
        """Return the result of comparing this node's state with one member: equal, diverged or unknown."""

    def members(self) -> Sequence[MemberView]:
        """Return every member, voters first; only this node while no members are known."""

    def sighting(self, name: str) -> Sighting:
        """Return what this node knows of another member."""

    def peers(self) -> Sequence[PeerView]:
        """Return the progress of the other members, sorted by name; empty unless this node is the leader."""


class OtherMembers(NamedTuple):
    """What a node asks and knows of the other members of its shard."""

    await_nodes: Callable[[int, Callable[[bool], None]], None]
    """Calls back with True when all nodes have a revision of the users, and the clients that they have stopped have no
    writes under way. False means that it has given up waiting for those writes (cluster/user_sync)."""
    check_members: Callable[[int, Callable[[bool], None]], None]
    """The same for the members of this shard, but it waits only a short time. False asks the caller to call again."""
    ask: Callable[[Args, bool, OnReplies], None]
    """Runs a CLIENT command on the other members, and with True on this node too (cluster/client_requests)."""
    settings: Callable[[], list[tuple[str, int]]]
    """Returns the ``fsync`` and ``databases`` that they have last reported."""
    memory_limit_of: Callable[[str], int]
    """Returns the memory limit that one of them has last reported; 0 if it has not since this node started."""
    is_any_serving: Callable[[], bool]
    """Returns whether one of them has reported, since this node started, that it serves its shard."""


NO_OTHER_MEMBERS: Final = OtherMembers(
    await_nodes=lambda _revision, then: then(True),
    check_members=lambda _revision, then: then(True),
    ask=lambda _args, _includes_self, answered: answered([]),
    settings=list,
    memory_limit_of=lambda _name: 0,
    is_any_serving=lambda: False,
)


class OtherShards(NamedTuple):
    """What a node asks and knows of the shards of its cluster."""

    ask: Callable[[int, int, list[Args], OnReplies], None]
    """Submits internal commands to a shard, by its number and a database (shards/calls)."""
    change_shared: Callable[[Args, OnReplies], None]
    """Submits an internal command that changes the users or the cluster-wide settings (shards/shared_state)."""
    is_confirmed: Callable[[], bool]
    confirm: Callable[[], None]
    """These two read and set whether the node knows that its shard was not replaced (shards/fencing)."""


def no_other_shards(ask: Callable[[int, list[Args], OnReplies], None]) -> OtherShards:
    """Return the stand-in for a node without links to other shards. ``ask`` submits commands to its own."""
    return OtherShards(
        ask=lambda _number, *call: ask(*call),
        change_shared=lambda command, answered: ask(0, [command], answered),
        is_confirmed=lambda: True,
        confirm=lambda: None,
    )


class SnapshotsPort(Protocol):
    """Snapshots of this node."""

    @property
    def in_progress(self) -> bool:
        """Whether a snapshot is being written."""

    @property
    def current_seconds(self) -> float:
        """How long the running snapshot has taken so far; -1 if none is running."""

    @property
    def keys_saved(self) -> int:
        """Keys that the running snapshot has saved so far; 0 if none is running."""

    @property
    def last_index(self) -> int:
        """The last index of the newest snapshot; 0 if there is none."""

    @property
    def taken_index(self) -> int:
        """The last index of the newest snapshot that this process has written; 0 if there is none."""

    @property
    def last_bytes(self) -> int:
        """The size of the newest snapshot that this process has written; 0 if there is none."""

    @property
    def last_saved_s(self) -> int:
        """When the newest snapshot was finished, in seconds since the epoch; the node's start if there is none."""

    @property
    def last_ok(self) -> bool:
        """Whether the last attempt succeeded; True before the first."""

    @property
    def last_seconds(self) -> float:
        """How long the last attempt took; -1 before the first."""

    @property
    def slice_seconds_max(self) -> float:
        """The longest time for which one slice of a snapshot has blocked the event loop."""

    @property
    def taken(self) -> int:
        """Snapshots finished since start."""

    @property
    def changes_since_last(self) -> int:
        """Entries with writes that no snapshot holds."""

    @property
    def key_changes_since_last(self) -> int:
        """Changes of keys that no snapshot holds, as Redis counts them."""


class ForwarderPort(Protocol):
    """Counters of the calls that were forwarded to the leader (dispatch/forwarding/forwarder)."""

    @property
    def calls_sent(self) -> int:
        """Calls sent, repetitions included."""

    @property
    def calls_returned(self) -> int:
        """Calls that were sent, were certainly not applied, and were queued to be sent again."""

    @property
    def calls_lost(self) -> int:
        """Writes whose outcome remained unknown."""

    @property
    def calls_pending(self) -> int:
        """Calls that are not answered yet."""

    @property
    def bytes_pending(self) -> int:
        """The memory of those calls."""

    @property
    def is_linked(self) -> bool:
        """Whether there is a stream to the leader."""
