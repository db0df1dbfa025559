"""The greeting that starts every stream between nodes. It names the sender, the receiver and the cluster.

Guarantees: a stream carries nothing before its greeting is accepted. The greeting is refused, with a text that names
both sides, if the peer is of another cluster, has an unexpected name (its address was reassigned), has this node's own
name, runs a version too old for this one or for the cluster's log, holds the cluster at a level that this version does
not serve, or runs on an old copy of its data directory.
Leaves to the caller: authenticating the name, which certificates do.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple, Protocol

from redan.raft.v1 import raft_pb2
from replication.feature_level import (
    ADVICE_FOR_HELD_UPGRADES,
    ADVICE_FOR_OLD_RELEASES,
    NEWEST_LEVEL,
    OLDEST_LEVEL,
    OLDEST_SERVING_LEVEL,
)
from replication.wiring import unconnected

ADVICE_FOR_COPIES: Final = (
    "To make a separate cluster out of copied data directories, run `redan recover` on one of them, start that node, "
    "and let nodes with empty directories join it"
)


class GreetingRefused(Exception):  # noqa: N818 -- it says what happened
    """The peer is not the expected node. The text is meant for the operator."""


class Generations(NamedTuple):
    """What a greeting says about the data directories of its two nodes (kvservice/cluster/generations)."""

    own: int = 0
    skipped: tuple[tuple[int, int], ...] = ()
    """The sender's directory has had no generation between the two numbers of a pair."""
    of_receiver: int = 0

    def has_forgotten(self, generation: int) -> bool:
        """Return whether the sender's directory never had a generation that a member remembers of it."""
        return self.own < generation or any(before < generation < after for before, after in self.skipped)


class GenerationPort(Protocol):
    """Knows the generations of this node's data directory, and remembers those of the other members."""

    def greeting(self, receiver: str) -> Generations:
        """Return what to tell a member."""

    def accept(self, sender: str, theirs: Generations) -> None:
        """Take what a member tells. Raise GreetingRefused."""


class Introduction(NamedTuple):
    """The content of a peer's accepted greeting."""

    name: str
    incarnation: int
    """Identifies the peer's process; it increases with every start."""
    peer_address: str
    resp_address: str
    grpc_address: str
    feature_level: int
    """The newest feature level that the peer supports, capped at this node's own."""
    in_return: bool = False
    """The peer dialed only because this node had greeted it; this node is not in its configuration."""
    read_mode: str = ""
    """The peer's ``read_mode``."""
    election_timeout_ms: int = 0
    cluster_level: int = 0
    """The feature level of the cluster, as far as it knows."""
    resp_tls_address: str = ""
    grpc_tls_address: str = ""
    cluster_address: str = ""
    cluster_tls_address: str = ""
    databases: int = 0
    """The peer's ``databases``."""
    feature_level_max: int = 0
    """The peer's ``feature_level_max``."""
    clock_ms: int = 0
    """The peer's wall clock when it greeted."""


class NodeIdentity:
    """This node's identity. ``cluster_id`` is empty until the node enters a cluster, and never changes after that."""

    __slots__ = (
        "cluster_address",
        "cluster_id",
        "cluster_level",
        "cluster_tls_address",
        "databases",
        "election_timeout_ms",
        "feature_level_max",
        "generations",
        "grpc_address",
        "grpc_tls_address",
        "incarnation",
        "may_know_old_members",
        "name",
        "peer_address",
        "read_mode",
        "resp_address",
        "resp_tls_address",
        "wall_clock_ms",
    )

    def __init__(
        self,
        name: str,
        incarnation: int,
        *,
        cluster_id: str = "",
        peer_address: str = "",
        resp_address: str = "",
        grpc_address: str = "",
        read_mode: str = "",
        election_timeout_ms: int = 0,
        databases: int = 0,
        feature_level_max: int = 0,
    ) -> None:
        # Addresses are host:port, as others reach this node. Incarnation: see Introduction.
        self.cluster_id = cluster_id
        self.name = name
        self.incarnation = incarnation
        self.peer_address = peer_address
        self.resp_address = resp_address
        self.grpc_address = grpc_address
        self.resp_tls_address = self.grpc_tls_address = ""
        self.cluster_address = self.cluster_tls_address = ""
        self.read_mode = read_mode
        self.election_timeout_ms = election_timeout_ms
        self.databases = databases
        self.feature_level_max = feature_level_max
        self.cluster_level: Callable[[], int] = unconnected(lambda: OLDEST_LEVEL)
        """Returns the cluster's feature level. Peers that do not support it are refused."""
        self.wall_clock_ms: Callable[[], int] = unconnected(lambda: 0)
        self.may_know_old_members: Callable[[], bool] = unconnected(lambda: False)
        """Returns whether this node has yet to catch up, so that those whom it dials may have left the cluster."""
        self.generations: GenerationPort | None = None
        """Set before the first stream opens."""

    def greeting(self, receiver: str, *, in_return: bool = False) -> raft_pb2.Greeting:
        """Return this node's greeting. ``in_return``: ``receiver`` is in no configuration known here."""
        generations = Generations() if self.generations is None else self.generations.greeting(receiver)
        return raft_pb2.Greeting(
            cluster_id=self.cluster_id,
            sender=self.name,
            receiver=receiver,
            feature_level=NEWEST_LEVEL,
            incarnation=self.incarnation,
            peer_address=self.peer_address,
            resp_address=self.resp_address,
            grpc_address=self.grpc_address,
            in_return=in_return,
            read_mode=self.read_mode,
            election_timeout_ms=self.election_timeout_ms,
            cluster_level=self.cluster_level(),
            resp_tls_address=self.resp_tls_address,
            grpc_tls_address=self.grpc_tls_address,
            cluster_address=self.cluster_address,
            cluster_tls_address=self.cluster_tls_address,
            databases=self.databases,
            feature_level_max=self.feature_level_max,
            clock_ms=max(1, self.wall_clock_ms()),
            generation=generations.own,
            skipped_generations=[{"before": before, "after": after} for before, after in generations.skipped],
            receiver_generation=generations.of_receiver,
            may_know_old_members=self.may_know_old_members(),
        )

    def accept(self, greeting: raft_pb2.Greeting, *, expected: str | None = None) -> Introduction:
        """Check a greeting and return its content. Raise GreetingRefused.

        ``expected`` is the name of the peer that was dialed; None for an incoming stream.
        """
        if not greeting.sender:
            raise GreetingRefused("the first request of a stream must be a greeting that names its sender")
        if greeting.cluster_id != self.cluster_id:
            raise GreetingRefused(
                f"{greeting.sender} belongs to cluster {greeting.cluster_id or '(none)'}, and {self.name} to "
                f"{self.cluster_id or '(none)'}"
            )
        if greeting.receiver != self.name:
            raise GreetingRefused(f"{greeting.sender} looks for a node named {greeting.receiver}, this is {self.name}")
        if greeting.sender == self.name:
            raise GreetingRefused(
                f"a node named {self.name} is connecting to a node of the same name; each node needs a unique name"
            )
        if expected is not None and greeting.sender != expected:
            raise GreetingRefused(
                f"{expected} was dialed, and {greeting.sender} answered: the address belongs to another node"
            )
        self._check_levels(greeting)
        if self.generations is not None:
            skipped = tuple((pair.before, pair.after) for pair in greeting.skipped_generations)
            theirs = Generations(greeting.generation, skipped, greeting.receiver_generation)
            self.generations.accept(greeting.sender, theirs)
        return Introduction(
            greeting.sender,
            greeting.incarnation,
            greeting.peer_address,
            greeting.resp_address,
            greeting.grpc_address,
            min(greeting.feature_level, NEWEST_LEVEL),
            greeting.in_return,
            greeting.read_mode,
            greeting.election_timeout_ms,
            greeting.cluster_level,
            greeting.resp_tls_address,
            greeting.grpc_tls_address,
            greeting.cluster_address,
            greeting.cluster_tls_address,
            greeting.databases,
            greeting.feature_level_max,
            clock_ms=greeting.clock_ms,
        )

    def is_claimed_by(self, greeting: raft_pb2.Greeting) -> bool:
        """Return whether a greeting takes this node for a member of a cluster that it is not in."""
        is_for_member = greeting.receiver == self.name != greeting.sender and not greeting.in_return
        return is_for_member and greeting.cluster_id not in ("", self.cluster_id)

    def refusal_of_version(self, name: str, announced: int) -> str:
        """Return why a node that announces a feature level cannot take part, or an empty string."""
        readable, reached = max(announced, OLDEST_LEVEL), self.cluster_level()
        if readable >= max(reached, OLDEST_SERVING_LEVEL):
            return ""
        if reached >= OLDEST_SERVING_LEVEL:
            return too_old(name, readable, reached)
        return (
            f"{name} runs a version that is too old: it reads feature level {readable}, and {self.name} works only "
            f"with nodes of level {OLDEST_SERVING_LEVEL} or higher. {ADVICE_FOR_OLD_RELEASES}"
        )

    def _check_levels(self, greeting: raft_pb2.Greeting) -> None:
        """Raise GreetingRefused if the two versions cannot run side by side in this cluster."""
        if refusal := self.refusal_of_version(greeting.sender, greeting.feature_level):
            raise GreetingRefused(refusal)
        held, reached = greeting.feature_level_max, max(greeting.cluster_level, self.cluster_level())
        if held and max(held, reached) < OLDEST_SERVING_LEVEL:
            raise GreetingRefused(
                f"{greeting.sender} holds the cluster at feature level {held}, and the version of {self.name} serves "
                f"only from level {OLDEST_SERVING_LEVEL} on. {ADVICE_FOR_HELD_UPGRADES}"
            )
        if greeting.cluster_level > NEWEST_LEVEL:
            raise GreetingRefused(too_old(self.name, NEWEST_LEVEL, greeting.cluster_level))


def runs_already(name: str, address: str) -> str:
    """Return why a second process of a member cannot take part, and what to do."""
    return (
        f"another process of {name} answers at {address}, and a member runs only once. To move {name}, stop that "
        f"process first and take its data directory along. {ADVICE_FOR_COPIES}"
    )


def too_old(name: str, readable: int, reached: int) -> str:
    """Return why a node cannot take part, and what to do."""
    return (
        f"{name} runs a version that is too old: it reads feature level {readable}, and the cluster has reached "
        f"{reached}; start {name} with the version that the other members run"
    )
