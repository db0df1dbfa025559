"""The members of the cluster and their addresses, as one node knows them.

Guarantees: names and peer addresses come from the last configuration that this node has applied. Client addresses come
from each member's last greeting, and are "" before the first one.
Leaves to the caller: reporting configurations and greetings (cluster/peer_plane).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from kvservice.cluster.priority import Successor
from replication.core.leader import successor
from replication.core.membership import Configuration
from replication.wiring import unconnected


class Addresses(NamedTuple):
    """Where one node is reached, each as host:port."""

    peer: str
    resp: str = ""
    grpc: str = ""
    resp_tls: str = ""
    grpc_tls: str = ""
    cluster: str = ""
    cluster_tls: str = ""

    def for_caller(self, *, is_tls: bool) -> Addresses:
        """Return the addresses for a caller: a caller that connected with TLS gets the TLS addresses."""
        return self._replace(resp=self.resp_tls, grpc=self.grpc_tls) if is_tls else self


class Member(NamedTuple):
    """One member as this node knows it."""

    name: str
    is_voter: bool
    addresses: Addresses


class Members:
    """The members of the cluster as one node knows them."""

    def __init__(self, name: str, own: Addresses, cluster_id: str = "") -> None:
        self.name = name
        self.own = own
        """Where this node itself is reached; process/server fills in ports that the kernel has chosen."""
        self.cluster_id = cluster_id
        """Identity of the cluster; "" while the node is in none."""
        self.configuration = Configuration(())
        self.configuration_index = 0
        """Index of the configuration's log entry; 0 for the initial configuration."""
        self.problems: dict[str, str] = {}
        """Why members cannot be reached from here, by name."""
        self.is_contained: Callable[[str], bool] = unconnected(lambda _name: False)
        """Returns whether a member has stopped serving because its state has diverged (cluster/containment)."""
        self.applied_by: Callable[[str], int] = unconnected(lambda _name: 0)
        """Returns an index that a peer has reported as applied (cluster/containment)."""
        self.priority_of: Callable[[str], int] = unconnected(lambda _name: 0)
        self.successor: Successor = unconnected(successor)
        self.keep_leader: Callable[[], None] = unconnected(lambda: None)
        """For these three, see cluster/priority."""
        self._met: dict[str, Addresses] = {}

    @property
    def state(self) -> object:
        """A value that is equal to an earlier one if ``rows`` has not changed since."""
        return self.name, self.own, self.configuration, self._met.copy()

    def configuration_changed(self, configuration: Configuration, index: int) -> None:
        """Adopt an applied configuration, and forget nodes that are not in it."""
        self.configuration = configuration
        self.configuration_index = index
        present = set(configuration.members)
        self._met = {name: addresses for name, addresses in self._met.items() if name in present}
        self.problems = {name: problem for name, problem in self.problems.items() if name in present}

    def met(self, name: str, addresses: Addresses) -> None:
        """Record the addresses that a member advertises. An empty plaintext address keeps the known one."""
        if name == self.name or name not in self.configuration.members:
            return
        known = self._met.get(name, Addresses(""))
        self._met[name] = addresses._replace(
            peer=addresses.peer or known.peer, resp=addresses.resp or known.resp, grpc=addresses.grpc or known.grpc
        )

    def addresses_of(self, name: str) -> Addresses:
        """Return where a member is reached; the peer address is the configuration's."""
        known = self.own if name == self.name else self._met.get(name, Addresses(""))
        return known._replace(peer=self.configuration.addresses.get(name) or known.peer)

    def announced_by(self, name: str) -> str:
        """Return the peer address that a member last advertised; "" if there is none."""
        return (self.own if name == self.name else self._met.get(name, Addresses(""))).peer

    @property
    def is_learner(self) -> bool:
        """Whether this node is a member without a vote."""
        return self.configuration.is_learner(self.name)

    def __contains__(self, name: str) -> bool:
        return name in self.configuration.members

    def rows(self) -> list[Member]:
        """Return every member: voters first, then by name."""
        configuration = self.configuration
        rows = [Member(name, configuration.is_voter(name), self.addresses_of(name)) for name in configuration.members]
        return sorted(rows, key=lambda row: (not row.is_voter, row.name))
