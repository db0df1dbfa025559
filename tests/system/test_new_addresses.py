"""Nodes that keep their names and get new IP addresses, as pods do, and clusters that move to another domain.

A node's own name keeps its first address forever, like a DNS cache entry that never expires. Only its alias resolves
to the new address. So if the cluster serves, it has not waited for any cache to expire.
"""

from __future__ import annotations

import shutil
from collections.abc import Iterator, Mapping
from pathlib import Path

import pytest

from tests.harness.certificates import authority, certificate
from tests.harness.cluster_processes import DEFAULT_ELECTION_TIMEOUT, ClusterNode, ClusterProcesses, free_ports, store
from tests.harness.grpc_aio import ON_GRPC_AIO
from tests.harness.names import HostsFile, dropping_packets

pytestmark = pytest.mark.root

NAMES = ("n1", "n2", "n3")
SECRET = ("--cluster-secret", "a secret of the cluster")


class Pods(ClusterProcesses):
    """Three nodes named NAME.pods.DOMAIN, with the aliases NAME.DOMAIN. n3 runs on grpc.aio."""

    def __init__(self, folder: Path, hosts: HostsFile, domain: str, port: int) -> None:
        self.folder, self.hosts, self.domain, self.port = folder, hosts, domain, port
        self.options, self.nodes = (*SECRET, *DEFAULT_ELECTION_TIMEOUT), {}
        self.addresses = {name: f"{name}.pods.{domain}:{port}" for name in NAMES}

    def make(self, name: str, ip: str, *options: str) -> ClusterNode:
        members = ",".join(f"{member}={address}" for member, address in self.addresses.items())
        node = self.nodes[name] = ClusterNode(
            *(name, self.folder / name, self.port, "--peer-addr", f"{ip}:{self.port}", "--initial-cluster", members),
            *("--advertise-peer-addr", self.addresses[name], *self.options, *options),
        )
        node.wrapper = self.hosts.wrapper
        self.hosts.update({f"{name}.{self.domain}.": ip})
        return node

    def launch(self, **ips: str) -> None:
        for name, ip in ips.items():
            node = self.make(name, ip, "--peer-alias-domain", f"{self.domain}.")
            if name == "n3":
                node.environment |= ON_GRPC_AIO
            node.launch()

    def cache(self, ips: Mapping[str, str]) -> None:
        self.hosts.update({f"{name}.pods.{self.domain}": ip for name, ip in ips.items()})

    def serves_everywhere(self, value: str) -> None:
        self.wait_until_ready()
        for name, node in self.nodes.items():
            store(node.client(), name, value)
        for node in self.nodes.values():
            assert node.client().mget(NAMES) == [value.encode()] * len(NAMES)

    def has_own_addresses(self) -> bool:
        return {row["name"]: row["peer_address"] for row in self.ctl("members")} == self.addresses


@pytest.fixture
def pods(tmp_path: Path) -> Iterator[Pods]:
    made = Pods(tmp_path / "old", HostsFile(tmp_path), "old.test", free_ports(1)[0])
    yield made
    made.kill_all()


def test_cluster_serves_after_pod_ips_change_despite_stale_dns_cache(tmp_path: Path, pods: Pods) -> None:
    tls = certificate(tmp_path, "node", authority(tmp_path, "ours"), host="DNS:*.pods.old.test")
    pods.options += ("--peer-tls-cert", str(tls.certificate), "--peer-tls-key", str(tls.key))
    pods.options += ("--peer-tls-ca", str(tls.authority))
    # For n3, the cache has a negative entry.
    pods.cache({"n1": "127.0.0.11", "n2": "127.0.0.12"})
    pods.launch(n1="127.0.0.11", n2="127.0.0.12", n3="127.0.0.13")
    pods.serves_everywhere("founded")
    store(pods["n1"].client(), "first", "kept")

    pods.kill_all()
    with dropping_packets("127.0.0.11", pods.port):
        # Packets to the cached address of n1 are now lost, and the cached address of n2 now belongs to n1.
        pods.launch(n1="127.0.0.12", n2="127.0.0.22", n3="127.0.0.23")
        pods.serves_everywhere("all have moved")

        pods["n1"].kill()
        pods.lose_disk(pods["n1"])
        pods.launch(n1="127.0.0.31")
        pods.serves_everywhere("one has moved")
    assert pods["n1"].client().get("first") == b"kept"
    assert pods.has_own_addresses()


def test_cloned_nodes_in_another_dns_domain_start_only_after_originals_are_gone(tmp_path: Path, pods: Pods) -> None:
    old_ips = {"n1": "127.0.0.11", "n2": "127.0.0.12", "n3": "127.0.0.13"}
    new_ips = {"n1": "127.0.0.21", "n2": "127.0.0.22", "n3": "127.0.0.23"}
    pods.cache(old_ips)
    pods.launch(**old_ips)
    pods.serves_everywhere("original")
    store(pods["n1"].client(), "first", "kept")
    copies = Pods(tmp_path / "new", pods.hosts, "new.test", pods.port)
    for name, node in pods.nodes.items():
        node.pause()
        shutil.copytree(node.data_dir, copies.folder / name / "data")
        node.resume()
    try:
        copies.launch(**new_ips)
        for name, copy in copies.nodes.items():
            assert copy.wait() == 2
            assert f"another process of {name} answers at {pods.addresses[name]}" in copy.log_path.read_text()
        pods.serves_everywhere("untouched")

        pods.kill_all()
        # A Helm release in another namespace generates its own secret.
        copies.options = ("--cluster-secret", "the secret of the new release")
        copies.launch(**new_ips)
        copies.serves_everywhere("copied")
        assert copies["n3"].client().get("first") == b"kept"
        copies.until(copies.has_own_addresses, "the new addresses to be in the log")
    finally:
        copies.kill_all()
