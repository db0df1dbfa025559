"""The health data types shared by the console, `redan ctl status` and /metrics.

Times are seconds since the epoch. None means that a value is unknown.

Guarantees: ClusterState and History contain no key, client, path or secret, so they may be shown without a password.
Leaves to the caller: checking permissions for Activity, KeySurvey and SnapshotList, and encoding their bytes.
"""

from __future__ import annotations

from typing import Literal

from msgspec import UNSET, Struct, UnsetType

from kvservice.node.shard_summary import ShardsSummary

type Level = Literal["attention", "down"]
type State = Literal["well", "attention", "down"]


class ClusterName(Struct, frozen=True):
    """The identity of the cluster."""

    id: str
    name: str
    """The cluster_name setting, or the id if that is empty."""


class MemberState(Struct, frozen=True):
    """The state of one member, as seen by the responding node."""

    name: str
    voter: bool
    up: bool
    role: str
    """leader, follower, candidate or learner."""
    term: int | None
    lag: int | None
    """How many entries it is behind the leader's log."""
    not_ready: list[str]
    address: str
    """Its address for Redis clients; empty if it has not advertised one yet."""
    version: str | None
    digest: str | None
    """equal or diverged: the result of comparing its state digest with the other members'."""
    uptime_s: int | None
    silent_s: int
    """Seconds since it last responded; 0 while it is up."""
    disk_free_bytes: int | None
    disk_bytes: int | None
    lag_s: int | None
    """For how many seconds it has known of a committed entry that it has not applied."""
    memory_bytes: int | None
    """The memory of its data, which maxmemory limits."""
    resident_bytes: int | None
    """The memory of its whole process."""
    unreachable: list[str] | None
    """The other members to which it has no working link."""
    console_url: str | None
    """With TLS if the request used TLS. It stays known while the member is down."""


class Alarm(Struct, frozen=True):
    """A problem that needs an operator's attention."""

    id: str
    """The related section of docs/reference/alarms.md."""
    kind: str
    """The label `alarm` of the metric redan_alarms."""
    node: str
    """The affected member; empty for an alarm about the whole cluster."""
    level: Level
    title: str
    text: str
    commands: list[str]
    """Shell commands to copy."""
    since: int = 0


class ClusterEvent(Struct, frozen=True):
    """An event in the cluster, such as an election or a restart."""

    time: int
    text: str


class ClusterState(Struct, frozen=True):
    """The current health of the cluster, as seen by the responding node."""

    cluster: ClusterName
    node: str
    time: int
    state: State
    headline: str
    spare: str
    """A sentence that says how many failures are tolerated. Others follow for shards and for a running import."""
    speed: str
    """A sentence that says whether commands are slow."""
    majority: int
    may_fail: int
    """Voters that may fail before the majority is lost; negative when it is lost or cannot commit."""
    leader: str | None
    term: int
    members: list[MemberState]
    keys: int
    alarms: list[Alarm]
    """The most severe first."""
    events: list[ClusterEvent]
    """The newest first."""
    shards: ShardsSummary | UnsetType = UNSET
    """Absent unless the cluster is prepared for shards. All other fields describe the responding node's shard."""


class Series(Struct, frozen=True):
    """Time series for the whole cluster, oldest first; null where the responding node was not running."""

    reads: list[float | None]
    """Per second, as are writes, evicted and errors."""
    writes: list[float | None]
    p50_ms: list[float | None]
    """Null also where no command ran, as is p99_ms."""
    p99_ms: list[float | None]
    memory: list[int | None]
    evicted: list[float | None]
    errors: list[float | None]


class Period(Struct, frozen=True):
    """A span of time, in seconds since the epoch."""

    start: int
    end: int


class History(Struct, frozen=True):
    """The last hour. Sample n begins at start + n * step_s; the last one covers the last step_s seconds."""

    start: int
    step_s: int
    memory_max: int
    """maxmemory; 0 = no limit."""
    policy: str
    series: Series
    without_leader: list[Period]
    """When the responding node knew no leader, to about a second. A quick failover has no length."""


class SlowRow(Struct, frozen=True):
    """An entry of a node's slow log."""

    time: int
    took_ms: float
    command: str
    node: str
    client: str
    """The client's name, or its address if it has none."""


class ClientRow(Struct, frozen=True):
    """A connection to a node."""

    address: str
    name: str
    user: str
    library: str
    node: str
    idle_s: int
    last: str
    bytes: int


class Activity(Struct, frozen=True):
    """The slow logs and the clients of all nodes."""

    slow: list[SlowRow]
    """The newest first."""
    clients: list[ClientRow]
    """Sorted by memory use, the largest first."""
    client_count: int
    """The total number of connections, including those omitted from the list."""
    not_asked: list[str]
    """Members that did not respond, or whose version does not support the request."""


class BigKey(Struct, frozen=True):
    """One of the largest keys."""

    db: int
    key: bytes
    type: str
    ttl_ms: int | None
    size_bytes: int


class Prefix(Struct, frozen=True):
    """The number of keys with one prefix, which extends up to and including the first colon or slash."""

    db: int
    prefix: bytes
    keys: int


class KeySurvey(Struct, frozen=True):
    """The result of a scan of this node's keys."""

    time: int
    """When the scan began."""
    complete: bool
    """False while the first scan is running; the lists then cover only the keys examined so far."""
    examined: int
    big: list[BigKey]
    prefixes: list[Prefix]


class SnapshotRow(Struct, frozen=True):
    """A snapshot on a node's disk."""

    node: str
    time: int
    entry: int
    bytes: int
    took_s: float | None
    """Known only for the last snapshot that the node has written since it started."""


class SnapshotList(Struct, frozen=True):
    """The snapshots of all nodes, the newest first."""

    snapshots: list[SnapshotRow]
    not_asked: list[str]
