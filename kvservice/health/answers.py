"""What a node answers about its cluster: the types that the console, `redan ctl status` and /metrics share.

Times are seconds since the epoch. None means that the figure is not known.

Guarantees: ClusterState and History name no key, client, path or secret, so they may be shown without a password.
Leaves to the caller: checking the rights to Activity, KeySurvey and SnapshotList, and encoding their bytes.
"""

from __future__ import annotations

from typing import Literal, TypeAlias

from msgspec import Struct

Level: TypeAlias = Literal["attention", "down"]
State: TypeAlias = Literal["well", "attention", "down"]


class ClusterName(Struct, frozen=True):
    """Which cluster this is."""

    id: str
    name: str
    """The setting cluster_name, or the id if that is not set."""


class MemberState(Struct, frozen=True):
    """One member, as the node that answers knows it."""

    name: str
    voter: bool
    up: bool
    role: str
    """leader, follower, candidate or learner."""
    term: int | None
    lag: int | None
    """Entries of the leader's log that it lacks."""
    not_ready: list[str]
    address: str
    """Where Redis clients reach it; empty if it has not said so yet."""
    version: str | None
    digest: str | None
    """equal or diverged: its data, compared with that of the others."""
    uptime_s: int | None
    silent_s: int
    """For how long it has not answered; 0 while it is up."""
    disk_free_bytes: int | None
    disk_bytes: int | None


class Alarm(Struct, frozen=True):
    """Something that an operator should act on."""

    id: str
    """The section of docs/trouble.md that says more."""
    kind: str
    """The label `alarm` of the metric redan_alarms."""
    node: str
    """The member that it is about; empty if it is about the cluster."""
    level: Level
    title: str
    text: str
    commands: list[str]
    """Shell commands to copy."""
    since: int = 0


class ClusterEvent(Struct, frozen=True):
    """Something that happened."""

    time: int
    text: str


class ClusterState(Struct, frozen=True):
    """The cluster, as one node judges it now."""

    cluster: ClusterName
    node: str
    time: int
    state: State
    headline: str
    spare: str
    """How many nodes may still fail, in words."""
    speed: str
    """Whether anything is slow, in words."""
    majority: int
    may_fail: int
    """Voters that may fail before the majority is lost; negative when it is lost."""
    leader: str | None
    term: int
    members: list[MemberState]
    keys: int
    alarms: list[Alarm]
    """The gravest first."""
    events: list[ClusterEvent]
    """The newest first."""


class Series(Struct, frozen=True):
    """Figures of the whole cluster, oldest first; null where the node did not run."""

    reads: list[float | None]
    """Per second, like writes and evicted."""
    writes: list[float | None]
    p50_ms: list[float | None]
    """Also null where no command ran, like p99_ms."""
    p99_ms: list[float | None]
    memory: list[int | None]
    evicted: list[float | None]


class History(Struct, frozen=True):
    """The last hour. Sample n begins at start + n * step_s; the last one covers the last step_s seconds."""

    start: int
    step_s: int
    memory_max: int
    """maxmemory; 0 = no limit."""
    policy: str
    series: Series


class SlowRow(Struct, frozen=True):
    """An entry of a node's slow log."""

    time: int
    took_ms: float
    command: str
    node: str
    client: str
    """Its name, or its address if it has none."""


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
    """Those with the most memory first."""
    client_count: int
    """All connections, also those that did not fit into the list."""
    not_asked: list[str]
    """Members that did not answer, or whose version cannot."""


class BigKey(Struct, frozen=True):
    """One of the largest keys."""

    db: int
    key: bytes
    type: str
    ttl_ms: int | None
    size_bytes: int


class Prefix(Struct, frozen=True):
    """How many keys begin alike, up to and including the first colon or slash."""

    db: int
    prefix: bytes
    keys: int


class KeySurvey(Struct, frozen=True):
    """What a walk over this node's keys found."""

    time: int
    """When the walk began."""
    complete: bool
    """False while the first walk is under way: the lists then cover the keys examined so far."""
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
    """Known of the last one that the node wrote since its start."""


class SnapshotList(Struct, frozen=True):
    """The snapshots of all nodes, the newest first."""

    snapshots: list[SnapshotRow]
    not_asked: list[str]
