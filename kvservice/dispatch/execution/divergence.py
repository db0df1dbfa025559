"""Detects diverged replicas by comparing the state digests of peers with this node's.

About once a second, every node sends the others its newest checkpoint: an index and the digest of the state at that
index (state_machine/digest). A checkpoint that is ahead of this node is kept until this node has applied that index.

Guarantees: a result stands until a later checkpoint of the same peer contradicts it. The digest is a hash chain, so two
nodes that differed once agree again only after a snapshot has replaced the state of one. Each divergence, and its end,
is logged. The checkpoints of peers can also be compared with each other.
Leaves to the caller: sending checkpoints, calling ``compare_again`` about once a second, and acting on the result
(cluster/containment).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection
from enum import Enum
from typing import Final, NamedTuple

from kvservice.errors import RedanError
from kvservice.observability.logs import Event, Log
from kvservice.state_machine.digest import StateDigests

AHEAD_MAX: Final = 16
"""Checkpoints kept per peer that is ahead. If this node lags further, only the newer ones are compared."""
RECEIVED_MAX: Final = 32
"""Checkpoints kept per peer to compare it with other peers: half a minute under load."""

log = Log("cluster")


class Agreement(Enum):
    """The result of a comparison. The values are shown to users."""

    UNKNOWN = "unknown"
    EQUAL = "equal"
    DIVERGED = "diverged"


class PeerDigest(NamedTuple):
    """The newest comparison with one peer."""

    agreement: Agreement = Agreement.UNKNOWN
    index: int = 0  # type: ignore[assignment]  # shadows tuple.index, which is not needed
    """Index of the entry whose states were compared; 0 before the first."""


class Divergence:
    """The results of comparing this node with each of its peers."""

    def __init__(self, digests: StateDigests) -> None:
        self._digests = digests
        self._peers: dict[str, PeerDigest] = {}
        self._ahead: dict[str, deque[tuple[int, int]]] = {}
        """The (index, digest) pairs of each peer that this node has not reached yet, oldest first."""
        self._received: dict[str, dict[int, int]] = {}
        """The newest checkpoints of each peer: digest by index."""
        self.equal_until: dict[str, int] = {}
        """For each peer, the index of the last checkpoint that was equal."""
        self.differs_since: dict[str, int] = {}
        """For each peer that differs now, the index of the first checkpoint that did."""
        self.refusal: RedanError | None = None
        """The error that clients get while this node does not serve because it has diverged (cluster/containment)."""
        self.on_refusing: list[Callable[[], None]] = []
        """Called when the node begins to refuse for that reason."""

    def receive(self, peer: str, index: int, digest: int) -> None:
        """Compare a checkpoint received from a peer, now or when this node reaches its index."""
        if index:
            received = self._received.setdefault(peer, {})
            received[index] = digest
            if len(received) > RECEIVED_MAX:
                del received[min(received)]
        if not self._compare(peer, index, digest):
            ahead = self._ahead.setdefault(peer, deque(maxlen=AHEAD_MAX))
            if not ahead or index > ahead[-1][0]:
                ahead.append((index, digest))

    def compare_again(self) -> None:
        """Compare the kept checkpoints that this node has reached by now."""
        for peer, ahead in self._ahead.items():
            for _ in range(len(ahead)):
                if not self._compare(peer, *ahead[0]):
                    break
                ahead.popleft()

    def _compare(self, peer: str, index: int, digest: int) -> bool:
        """Compare a checkpoint; return False if this node has not reached its index yet."""
        equal = self._digests.compare(index, digest)
        if equal is None:
            newest = self._digests.checkpoint()
            return newest is not None and index <= newest[0]
        before = self._peers.get(peer, PeerDigest())
        if index >= before.index:
            self._peers[peer] = PeerDigest(Agreement.EQUAL if equal else Agreement.DIVERGED, index)
            if equal:
                self.equal_until[peer] = index
                self.differs_since.pop(peer, None)
            else:
                self.differs_since.setdefault(peer, index)
            if not equal and before.agreement is not Agreement.DIVERGED:
                log.error(Event.STATE_DIVERGED, peer=peer, index=index)
            elif equal and before.agreement is Agreement.DIVERGED:
                log.info(Event.STATE_AGREES_AGAIN, peer=peer, index=index)
        return True

    def keep(self, members: Collection[str]) -> None:
        """Forget the nodes that are no longer members."""
        for of_peer in (self._peers, self._ahead, self._received, self.equal_until, self.differs_since):
            for peer in [peer for peer in of_peer if peer not in members]:
                del of_peer[peer]

    def state_replaced(self) -> None:
        """Forget all results, because a snapshot has replaced the state that they were about."""
        for of_peer in (self._peers, self.equal_until, self.differs_since):
            of_peer.clear()

    def between(self, one: str, other: str) -> PeerDigest:
        """Compare two peers at the newest checkpoint that both have sent."""
        ones, others = self._received.get(one, {}), self._received.get(other, {})
        index = max(ones.keys() & others.keys(), default=0)
        if not index:
            return PeerDigest()
        return PeerDigest(Agreement.EQUAL if ones[index] == others[index] else Agreement.DIVERGED, index)

    def with_peer(self, peer: str) -> PeerDigest:
        """Return the newest comparison with a peer."""
        return self._peers.get(peer, PeerDigest())

    @property
    def agreement(self) -> Agreement:
        """The result over all peers: diverged if any of them differs from this node."""
        found = {peer.agreement for peer in self._peers.values()}
        if Agreement.DIVERGED in found:
            return Agreement.DIVERGED
        return Agreement.EQUAL if Agreement.EQUAL in found else Agreement.UNKNOWN
