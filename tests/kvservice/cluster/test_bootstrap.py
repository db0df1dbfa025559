"""Tests of how a node with an empty directory bootstraps: each case of the decision, and the requests it sends."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import grpc
import pytest

from kvservice.cluster import bootstrap as module
from kvservice.cluster.bootstrap import Answer, BootstrapRefused, Newcomer, bootstrap, decide, join
from kvservice.cluster.cluster_meta import ClusterMeta, decode, encode
from redan.raft.v1 import raft_pb2
from replication.core import membership
from replication.core.membership import Configuration

NAMES = ("n1", "n2", "n3")
ADDRESSES = {name: f"{name}:7401" for name in NAMES}
FIRST = Configuration(NAMES, addresses=ADDRESSES)
FOUNDERS = {"n1": "id-n1", "n2": "id-n2", "n3": "id-n3"}
ME = Newcomer("n2", "id-n2", "n2:7401")


def fresh(name: str, configuration: Configuration = FIRST) -> Answer:
    return Answer(name, True, f"id-{name}", "", configuration, {}, "", 0, 0)


def settled(name: str, founders: dict[str, str] = FOUNDERS, **fields: object) -> Answer:
    answer = Answer(name, False, "", "id-n1", FIRST, founders, "n1", 10, 4)
    return answer._replace(**fields)  # type: ignore[arg-type]


def decided(*answers: Answer | None, newcomer: Newcomer = ME, waited_seconds: float = 0.0) -> ClusterMeta | None:
    by_name = dict(zip(("n1", "n3"), answers, strict=True))
    return decide(newcomer, FIRST, by_name, waited_seconds=waited_seconds)


def test_all_fresh_members_independently_bootstrap_same_cluster() -> None:
    charters = []
    for name in NAMES:
        others = {other: fresh(other) for other in NAMES if other != name}
        charters.append(decide(Newcomer(name, f"id-{name}", ""), FIRST, others, waited_seconds=0))
    assert charters == [ClusterMeta("id-n1", FIRST, 0, FOUNDERS)] * 3


def test_bootstrap_waits_until_every_initial_member_has_responded() -> None:
    assert decided(fresh("n1"), None, waited_seconds=1000) is None


def test_bootstrap_is_rejected_when_members_have_different_initial_cluster() -> None:
    other = Configuration(("n1", "n2"), addresses={"n1": "n1:7401", "n2": "n2:7401"})
    with pytest.raises(BootstrapRefused, match="n1 was started with another initial_cluster"):
        decided(fresh("n1", other), fresh("n3"))


def test_node_with_unreadable_data_directory_does_not_bootstrap_new_cluster() -> None:
    assert decided(fresh("n1"), fresh("n3"), newcomer=ME._replace(may_found=False)) is None


def test_late_initial_member_bootstraps_with_same_metadata_as_others() -> None:
    assert decided(settled("n1"), settled("n3")) == ClusterMeta("id-n1", FIRST, 0, FOUNDERS)
    assert decided(settled("n1"), fresh("n3")) == ClusterMeta("id-n1", FIRST, 0, FOUNDERS)


def test_late_founding_member_waits_for_peers_then_starts_non_voting_if_cluster_has_leader() -> None:
    assert decided(settled("n1"), None) is None
    assert decided(settled("n1", leader=""), None, waited_seconds=1000) is None
    cluster_meta = decided(settled("n1"), None, waited_seconds=module.LATE_SECONDS)
    assert cluster_meta is not None
    assert cluster_meta.is_quarantined


def test_bootstrap_is_rejected_when_initial_cluster_differs_from_actual_founders() -> None:
    with pytest.raises(BootstrapRefused, match="was founded by n1, n2, and initial_cluster names n1"):
        decided(settled("n1", {"n1": "id-n1", "n2": "id-n2"}), fresh("n3"))


@pytest.mark.parametrize("others", [(settled("n1", {**FOUNDERS, "n2": "gone"}), None), (settled("n1"), "n3-differs")])
def test_member_with_replaced_data_directory_starts_non_voting_until_caught_up(
    others: tuple[Answer, Answer | str | None],
) -> None:
    first, second = others
    last = settled("n3", {**FOUNDERS, "n2": "gone"}) if second == "n3-differs" else None
    if last is None:
        assert decided(first, last) is None
    cluster_meta = decided(first, last, waited_seconds=module.LATE_SECONDS)
    assert cluster_meta is not None
    assert cluster_meta.is_quarantined
    assert (cluster_meta.cluster_id, cluster_meta.configuration, cluster_meta.term) == ("id-n1", FIRST, 4)


def test_member_with_unreadable_data_directory_starts_non_voting_until_caught_up() -> None:
    cluster_meta = decided(settled("n1"), settled("n3"), newcomer=ME._replace(may_found=False))
    assert cluster_meta is not None
    assert cluster_meta.is_quarantined


def test_bootstrap_takes_configuration_from_member_with_highest_commit_index() -> None:
    grown = Configuration(("n1", "n2", "n3", "n4"))
    cluster_meta = decided(settled("n1", {}, commit_index=5), settled("n3", {}, commit_index=9, configuration=grown))
    assert cluster_meta is not None
    assert cluster_meta.configuration == grown


def test_bootstrap_of_removed_member_is_rejected_with_advice_to_use_join() -> None:
    without = Configuration(("n1", "n3"))
    with pytest.raises(BootstrapRefused, match=r"n2 is not a member .* start it with --join"):
        decided(settled("n1", configuration=without), settled("n3"))
    # Without a leader, the responding member may just be lagging, so the node keeps waiting.
    assert decided(settled("n1", configuration=without, leader=""), None) is None


def test_bootstrap_is_rejected_when_peers_belong_to_different_clusters() -> None:
    with pytest.raises(BootstrapRefused, match="n1 to id-n1, n3 to other"):
        decided(settled("n1"), settled("n3", cluster_id="other"))


class Nodes:
    """Mock peers, with responses by address. A connection to an address without a response is refused."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr(module, "POLL_SECONDS", 0.0)
        self.introductions: dict[str, Callable[[], raft_pb2.IntroduceResponse]] = {}
        self.joins: dict[str, list[raft_pb2.JoinResponse | Exception]] = {}
        self.asked: list[str] = []

    async def introduce(
        self, address: str, request: raft_pb2.IntroduceRequest, timeout_seconds: float
    ) -> raft_pb2.IntroduceResponse:
        await asyncio.sleep(0)
        self.asked.append(address)
        if address not in self.introductions:
            raise OSError("connection refused")
        return self.introductions[address]()

    async def join(self, address: str, request: raft_pb2.JoinRequest, timeout_seconds: float) -> raft_pb2.JoinResponse:
        await asyncio.sleep(0)
        self.asked.append(address)
        assert (request.name, request.peer_address) == ("n2", "n2:7401")
        answer = self.joins[address].pop(0)
        if isinstance(answer, Exception):
            raise answer
        return answer


@pytest.fixture
def nodes(monkeypatch: pytest.MonkeyPatch) -> Nodes:
    return Nodes(monkeypatch)


def says_fresh(name: str) -> Callable[[], raft_pb2.IntroduceResponse]:
    encoded = membership.encode(FIRST)
    return lambda: raft_pb2.IntroduceResponse(
        name=name, is_fresh=True, fresh_cluster_id=f"id-{name}", configuration=encoded
    )


async def test_bootstrap_polls_peers_until_each_responds_with_expected_name(nodes: Nodes) -> None:
    nodes.introductions["n1:7401"] = says_fresh("n1")
    nodes.introductions["n3:7401"] = says_fresh("n1")  # A different node responds at the address of n3.
    founding = asyncio.ensure_future(bootstrap(ME, FIRST, nodes))
    async with asyncio.timeout(60):
        while len(nodes.asked) < 6:
            await asyncio.sleep(0)
        assert not founding.done()
        nodes.introductions["n3:7401"] = says_fresh("n3")
        assert await founding == ClusterMeta("id-n1", FIRST, 0, FOUNDERS)


def says_settled(name: str, addresses: dict[str, str]) -> Callable[[], raft_pb2.IntroduceResponse]:
    encoded = membership.encode(FIRST._replace(addresses=addresses))
    return lambda: raft_pb2.IntroduceResponse(
        name=name, cluster_id="id-n1", configuration=encoded, founders=FOUNDERS, leader="n1", commit_index=10, term=4
    )


@pytest.mark.parametrize("other", ["fresh", "settled"])
async def test_bootstrap_is_rejected_while_another_node_with_same_name_is_running(nodes: Nodes, other: str) -> None:
    moved = {**ADDRESSES, "n2": "moved:7401"}
    for name in ("n1", "n3"):
        nodes.introductions[f"{name}:7401"] = says_settled(name, moved) if other == "settled" else says_fresh(name)
    twin = says_settled("n2", moved) if other == "settled" else says_fresh("n2")
    nodes.introductions["moved:7401" if other == "settled" else "n2:7401"] = twin
    me = ME._replace(directory_id="another", peer_address="elsewhere:7401")
    with pytest.raises(BootstrapRefused, match=r"another node named n2 lives at (moved|n2):7401"):
        await bootstrap(me, FIRST, nodes)


async def test_bootstrap_does_not_mistake_own_response_for_duplicate_node(nodes: Nodes) -> None:
    for name in NAMES:
        nodes.introductions[f"{name}:7401"] = says_fresh(name)
    assert await bootstrap(ME, FIRST, nodes) == ClusterMeta("id-n1", FIRST, 0, FOUNDERS)
    assert "n2:7401" in nodes.asked


async def test_single_node_bootstraps_without_contacting_peers(nodes: Nodes) -> None:
    alone = Configuration(("n2",), addresses={"n2": "n2:7401"})
    assert await bootstrap(ME, alone, nodes) == ClusterMeta("id-n2", alone, 0, {"n2": "id-n2"})
    assert nodes.asked == []


async def test_joining_node_follows_redirect_to_leader_and_starts_non_voting_until_caught_up(nodes: Nodes) -> None:
    grown = Configuration(("n1", "n3"), learners=("n2",))
    nodes.joins["n3:7401"] = [OSError("refused"), raft_pb2.JoinResponse(leader="n1", leader_address="n1:7401")]
    nodes.joins["n1:7401"] = [
        raft_pb2.JoinResponse(accepted=True, cluster_id="id-n1", configuration=membership.encode(grown))
    ]
    async with asyncio.timeout(60):
        cluster_meta = await join(ME, ["n3:7401"], nodes)
    assert nodes.asked == ["n3:7401", "n3:7401", "n1:7401"]
    assert cluster_meta == ClusterMeta("id-n1", grown, 0, {}, is_quarantined=True)


async def test_joining_node_does_not_retry_after_explicit_rejection(nodes: Nodes) -> None:
    metadata = grpc.aio.Metadata()
    refusal = grpc.aio.AioRpcError(
        grpc.StatusCode.FAILED_PRECONDITION, metadata, metadata, "a member of this name lives"
    )
    nodes.joins["n1:7401"] = [refusal]
    with pytest.raises(BootstrapRefused, match="n1:7401 refuses: a member of this name lives"):
        await join(ME, ["n1:7401"], nodes)


def test_cluster_metadata_round_trips_and_malformed_bytes_are_rejected() -> None:
    cluster_meta = ClusterMeta(
        "id-n1", FIRST, 7, FOUNDERS, is_quarantined=True, term=9, latest=Configuration(("n1", "n4"))
    )
    assert decode(encode(cluster_meta)) == cluster_meta
    for wrong in (b"", b"\x00", b"\x98\x09\xa0\xc4\x00\x00\x80\xc2\x00\xc4\x00", encode(cluster_meta)[:-1]):
        with pytest.raises(ValueError, match="cluster metadata"):
            decode(wrong)
