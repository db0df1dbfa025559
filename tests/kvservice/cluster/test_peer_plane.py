"""Tests of the peer server's log messages, and of which peers it trusts."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from typing import cast

import grpc
import pytest

from kvservice.cluster import peer_plane
from kvservice.cluster.cluster_meta import ClusterMeta
from kvservice.cluster.members import Addresses, Members
from kvservice.cluster.peer_plane import REFUSED_LINES_MAX, REFUSED_SECONDS, PeerPlane
from kvservice.node.memory_budget import MemoryBudget
from kvservice.settings.config import Config
from persistence.disk import RealDisk
from redan.raft.v1 import raft_pb2
from replication.core import membership
from replication.core.membership import Configuration
from replication.core.raft import Settings
from replication.feature_level import NEWEST_LEVEL
from replication.node import Node
from replication.peer_greeting import Introduction, NodeIdentity
from replication.peer_servicer import RpcRefused
from tests.harness.cluster import Cluster


async def test_log_warnings_about_rejected_peers_are_deduplicated_and_rate_limited(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    now_s = 1000.0
    said: list[object] = []
    monkeypatch.setattr(
        "kvservice.observability.logs.Log.warning", lambda _self, _event, **fields: said.append(fields["peer"])
    )
    monkeypatch.setattr(peer_plane, "monotonic", lambda: now_s)
    plane = PeerPlane(Config(), MemoryBudget(Config()), Members("n1", Addresses("")), tmp_path, RealDisk(), "d1", 1)
    for _ in range(3):
        plane._log_refusal("n2", "ipv4:127.0.0.1:1", "why")
    assert said == ["n2"], "once for each reason"
    for number in range(10 * REFUSED_LINES_MAX):
        plane._log_refusal(f"x{number}", "ipv4:127.0.0.1:1", "why")
    assert len(said) == REFUSED_LINES_MAX
    plane._log_refusal("n3", "ipv4:127.0.0.1:1", "why")
    now_s += REFUSED_SECONDS
    plane._log_refusal("n3", "ipv4:127.0.0.1:1", "why")
    assert said[REFUSED_LINES_MAX:] == ["n3"], "who was not named is named later"


def test_peer_with_incompatible_lease_settings_is_logged_once_with_both_settings(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    said: list[dict[str, object]] = []
    monkeypatch.setattr(
        "kvservice.observability.logs.Log.warning", lambda _self, event, **fields: said.append({"is": event} | fields)
    )
    config = Config(read_mode="lease", election_timeout_ms=400)
    plane = PeerPlane(config, MemoryBudget(config), Members("n1", Addresses("")), tmp_path, RealDisk(), "d1", 2)
    assert (plane.identity.read_mode, plane.identity.election_timeout_ms) == ("lease", 400)
    cluster = Cluster(settings=Settings(leader_lease=True))
    plane._node = cluster["n1"].node
    plane.peers._is_stopped = True
    for mode, timeout_ms in [("lease", 400), ("stale", 400), ("stale", 400), ("lease", 300), ("lease", 500), ("", 0)]:
        theirs = NodeIdentity("n2", 1, read_mode=mode, election_timeout_ms=timeout_ms)
        plane._greeted(plane.identity.accept(theirs.greeting("n1")))
    common = {"is": "lease_not_honoured", "peer": "n2", "read_mode": "lease", "election_timeout_ms": 400}
    assert said == [
        common | {"peer_read_mode": mode, "peer_election_timeout_ms": timeout_ms}
        for mode, timeout_ms in [("stale", 400), ("lease", 300), ("", 0)]
    ]
    plane._node = Cluster()["n1"].node
    plane._greeted(plane.identity.accept(NodeIdentity("n2", 1).greeting("n1")))
    assert len(said) == 3, "a node that needs no leases does not ask for them"


async def test_log_index_reported_by_peer_is_forgotten_when_that_peer_reconnects_or_is_removed(tmp_path: Path) -> None:
    plane = PeerPlane(Config(), MemoryBudget(Config()), Members("n1", Addresses("")), tmp_path, RealDisk(), "d1", 1)
    for name in ("n2", "n3", "n4"):
        plane.liveness.digest_received(name, 7)
    plane._greeted(Introduction("n2", 1, "", "", "", 0))
    plane.configuration_changed(Configuration(("n1", "n2", "n3")), 1)
    assert [plane.liveness.index_of(name) for name in ("n2", "n3", "n4")] == [0, 7, 0]
    assert not plane.liveness.is_up("n3"), "there is no stream"


@pytest.mark.parametrize(
    ("leader", "is_early", "is_removed"),
    [("n2", True, True), ("n3", True, False), ("n3", False, True), ("", False, False)],
)
async def test_during_election_node_trusts_only_leader_to_report_its_removal(
    leader: str, is_early: bool, is_removed: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    members = Members("n1", Addresses(""), "c1")
    members.configuration_changed(Configuration(("n1", "n2"), addresses={"n2": "n2:7401"}), 5)
    plane = PeerPlane(Config(), MemoryBudget(Config()), members, tmp_path, RealDisk(), "d1", 1)

    async def introduce(*_: object) -> raft_pb2.IntroduceResponse:
        others = membership.encode(Configuration(("n2", "n3")))
        return raft_pb2.IntroduceResponse(
            cluster_id="c1", name="n2", leader=leader, commit_index=9, configuration=others
        )

    monkeypatch.setattr(plane.peers, "introduce", introduce)
    assert await plane.is_removed(is_early=is_early) is is_removed


async def test_join_request_from_node_too_old_for_cluster_is_rejected(tmp_path: Path) -> None:
    plane = PeerPlane(Config(), MemoryBudget(Config()), Members("n1", Addresses("")), tmp_path, RealDisk(), "d1", 1)
    plane._node = cast(Node, SimpleNamespace(is_leader=True))
    plane._cluster_meta = ClusterMeta("c1", Configuration(("n1",)))
    plane.identity.cluster_level = lambda: NEWEST_LEVEL
    with pytest.raises(RpcRefused, match=r"n9 runs a version that is too old.*start n9 with the version") as refused:
        await plane._join(raft_pb2.JoinRequest(name="n9", peer_address="host9:7401"))
    assert refused.value.code is grpc.StatusCode.FAILED_PRECONDITION, "it does not ask again"
