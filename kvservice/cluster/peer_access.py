"""The rules of a peer port that has neither a cluster secret nor TLS, and so cannot tell a member from a stranger.

Whoever passes for a member reads and changes all keys without a password. Unless ``cluster_secret_optional`` is set:

A. The port serves only callers on its own machine.
B. Once any password is set, no node joins and no shard registers, and a cluster of one takes nobody for a member.
C. A node that has members or shards on other machines does not start, and no such member is added.

Leaves to the caller: asking ``LocalOnly`` about each call (replication/peer_servicer). In a cluster of several nodes, a
process on the same machine can still pass for one of them.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Iterable
from typing import Final
from urllib.parse import unquote

from kvservice.cluster.bootstrap import BootstrapRefused
from kvservice.cluster.cluster_meta import ClusterMeta
from kvservice.dispatch.status import ReplicaStatus
from kvservice.node.this_node import ThisNode
from kvservice.security.protected_mode import is_own_address
from kvservice.settings.config import Config
from kvservice.settings.values import ANY_HOSTS, HostPort, parse_address
from kvservice.state_machine.shard_plan import Plan, ShardState

REMEDY: Final = "Give all nodes the same cluster_secret, or set cluster_secret_optional to do without one"


def is_local_only(config: Config) -> bool:
    """Return whether these rules apply."""
    return not (config.cluster_secret or config.cluster_secret_optional or config.peer_tls_ca)


class LocalOnly:
    """Rules A and B. Each method returns the reason for a refusal, or an empty string."""

    def __init__(self, config: Config, this_node: ThisNode, status: ReplicaStatus) -> None:
        self._config = config
        self._this_node = this_node
        self._status = status

    def refusal_of_caller(self, caller: str) -> str:
        """For any call. ``caller`` is an address in gRPC's notation."""
        if is_own_address(unquote(caller.partition(":")[2])):
            return ""
        return f"without a cluster secret, the peer port serves only its own machine. {REMEDY}"

    def refusal_of_newcomer(self) -> str:
        """For a node that asks to join, or a shard that asks to register."""
        if not self._has_password():
            return ""
        return f"this cluster has a password, so nothing joins it without a cluster secret. {REMEDY}"

    def refusal_of_member(self) -> str:
        """For a caller that greets as a member."""
        # Only a leader is sure to be alone: any other node may be applying old configurations.
        is_alone = self._status.node.is_leader and len(self._this_node.group.members()) == 1
        return self.refusal_of_newcomer() if is_alone else ""

    def _has_password(self) -> bool:
        permissions = self._this_node.permissions
        default = permissions.default
        # A new setting reaches the users only after the start.
        if self._config.requirepass or not (default.is_on and default.needs_no_password):
            return True
        return any(user is not None and user.passwords for user in map(permissions.find, permissions.names))


def peer_addresses(config: Config, stored: ClusterMeta | None) -> list[str]:
    """Return the addresses of the other nodes, as far as they are known before the log is read."""
    listed = {member.name: str(member.address) for member in config.initial_cluster}
    given = [*config.home, *config.join] if stored is None else config.home
    if stored is not None:
        addresses = (stored.latest if stored.latest.members else stored.configuration).addresses
        # The settings have the newer addresses if the whole cluster has moved (cluster/copies).
        listed = {name: listed.get(name, address) for name, address in addresses.items()}
    return [*(address for name, address in listed.items() if name != config.name), *map(str, given)]


def shard_addresses(config: Config, plan: Plan | None) -> list[str]:
    """Return the addresses of the other shards that are in use."""
    others = [] if plan is None else [shard for shard in plan.shards if shard.number != config.shard]
    return [address for shard in others if shard.state is not ShardState.RETIRED for address in shard.peer_addresses]


async def refusal_of_addresses(config: Config, addresses: Iterable[str]) -> str:
    """Rule C: return why this node cannot work with nodes at these addresses, or an empty string."""
    for address in filter(None, addresses) if is_local_only(config) else ():
        if not await _is_on_this_machine(parse_address(address)):
            return f"{address} is not on this machine, and this node has no cluster secret. {REMEDY}"
    return ""


async def refuse_other_machines(config: Config, addresses: Iterable[str]) -> None:
    """Rule C at the start. Raises BootstrapRefused."""
    if refusal := await refusal_of_addresses(config, addresses):
        raise BootstrapRefused(
            f"{refusal}. If the cluster runs already, restart each node with both settings, and then each without "
            "cluster_secret_optional"
        )


async def _is_on_this_machine(address: HostPort) -> bool:
    if address.host in ANY_HOSTS:
        return True
    try:
        found = await asyncio.get_running_loop().getaddrinfo(address.host, address.port, type=socket.SOCK_STREAM)
    except OSError, UnicodeError:
        # In a container network, the name of a node that does not run is unknown.
        return False
    return any(is_own_address(str(HostPort(str(place[0]), address.port))) for *_, place in found)
