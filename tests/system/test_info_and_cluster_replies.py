"""INFO, ROLE and CLUSTER replies of real nodes: a leader, a follower, a learner, a candidate and a single node."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from redis.exceptions import ClusterDownError, ResponseError

from tests.harness.cluster_processes import DEFAULT_ELECTION_TIMEOUT, ClusterNode, ClusterProcesses, store
from tests.harness.shard_processes import CLUSTER_PORT, cluster_port_client
from tests.harness.waiting import until

NAMED = {
    "raft_role", "raft_node", "raft_leader", "raft_term", "raft_last_index", "raft_commit_index", "raft_applied_index",
    "raft_voters", "raft_learners", "raft_digest_state",
}  # fmt: skip


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ClusterProcesses]:
    with ClusterProcesses(tmp_path, 3, *DEFAULT_ELECTION_TIMEOUT, *CLUSTER_PORT) as running:
        yield running


def said(node: ClusterNode, *command: str) -> Any:
    client: Any = cluster_port_client(node) if "cluster" in node.addresses else node.client()
    return client.execute_command(*command)


def raft_of(node: ClusterNode) -> dict[str, Any]:
    fields = said(node, "INFO", "raft")
    assert isinstance(fields, dict)
    assert fields.keys() >= NAMED
    assert fields["raft_node"] == node.name
    return fields


def there(node: ClusterNode) -> set[int]:
    """Return the ports of the members that a node reports as online, or none while its CLUSTER replies disagree."""
    lines = said(node, "CLUSTER NODES").items()
    connected = {int(address.rpartition(":")[2]) for address, line in lines if line["connected"]}
    online = {port for port, (_role, _offset, health) in shard_of(node).items() if health == b"online"}
    [[_first, _last, _master, *replicas]] = said(node, "CLUSTER", "SLOTS")
    masters = {int(address.rpartition(":")[2]) for address, line in lines if "master" in line["flags"]}
    listed = {port for _host, port, *_rest in replicas}
    return connected if listed == connected - masters and online == connected else set()


def shard_of(node: ClusterNode) -> dict[int, tuple[bytes, int, bytes]]:
    """Return role, offset and health of each member, by its port."""
    [shard] = said(node, "CLUSTER", "SHARDS")
    return {one[b"port"]: (one[b"role"], one[b"replication-offset"], one[b"health"]) for one in shard[b"nodes"]}


def names(value: Any) -> set[str]:
    """Return the names of a list that redis-py may have split."""
    return set(value if isinstance(value, list) else filter(None, str(value).split(",")))


def test_info_and_cluster_commands_report_correct_roles_on_leader_follower_and_learner(
    cluster: ClusterProcesses,
) -> None:
    learner = cluster.joining("n4", "--promote-learners", "no")
    learner.start()
    leader = cluster.leader()
    voters = {"n1", "n2", "n3"}
    store(learner.client(), "k", "v")
    cluster.until_all_applied()
    for node in cluster.nodes.values():
        fields = raft_of(node)
        role = "leader" if node is leader else "learner" if node is learner else "follower"
        assert (fields["raft_role"], fields["raft_leader"]) == (role, leader.name)
        assert (names(fields["raft_voters"]), names(fields["raft_learners"])) == (voters, {"n4"})
        assert fields["raft_last_index"] >= fields["raft_commit_index"] >= fields["raft_applied_index"] > 0
        peers = {name: value for name, value in fields.items() if name.startswith("raft_peer_")}
        if node is not leader:
            assert not peers, "the leader alone knows"
        else:
            assert peers.keys() == {f"raft_peer_{name}" for name in {*voters, "n4"} - {leader.name}}
            assert all(peer["match"] + peer["lag"] == fields["raft_last_index"] for peer in peers.values())
        until(lambda: said(node, "INFO", "replication")["connected_slaves"] == 3, "three replicas")  # noqa: B023
        assert said(node, "INFO", "replication")["role"] == "master"
        assert said(node, "ROLE")[0] == b"master"
        shape = said(node, "CLUSTER INFO")
        assert (shape["cluster_state"], shape["cluster_known_nodes"]) == ("ok", "4")
        assert int(shape["cluster_stats_messages_sent"]) > 0 < int(shape["cluster_stats_messages_received"])
        members = said(node, "CLUSTER NODES")
        flags = {address: entry["flags"] for address, entry in members.items()}
        own, leading = ("{}:{}".format(*one.addresses["cluster"]) for one in (node, leader))
        assert len(flags) == 4
        assert "master" in flags[leading]
        assert "myself" in flags[own]
        assert members[own]["node_id"] == said(node, "CLUSTER", "MYID").decode()
        [[first, last, master, *replicas]] = said(node, "CLUSTER", "SLOTS")
        assert (first, last, master[1], len(replicas)) == (0, 16383, leader.addresses["cluster"][1], 3)


def test_cluster_shards_and_nodes_report_member_health_and_replication_offset(cluster: ClusterProcesses) -> None:
    leader = cluster.leader()
    stopped, other = cluster.followers()
    store(other.client(), "k", "v")
    cluster.until_all_applied()
    ports = {node.name: node.addresses["cluster"][1] for node in cluster.nodes.values()}
    for node in cluster.nodes.values():
        cluster.until(lambda node=node: there(node) == {*ports.values()}, "all to be there")  # type: ignore[misc]
    index = raft_of(other)["raft_applied_index"]
    cluster.until(lambda: shard_of(other)[ports[leader.name]][1] >= index, "the leader's commits")
    cluster.until(lambda: shard_of(other)[ports[stopped.name]][1] > 0, "what the other follower tells of itself")
    assert shard_of(other)[ports[stopped.name]][1] <= shard_of(leader)[ports[stopped.name]][1]
    stopped.pause()
    left = {ports[leader.name], ports[other.name]}
    for node in (leader, other):
        cluster.until(lambda node=node: there(node) == left, f"{node.name} to miss who is silent")  # type: ignore[misc]
    stopped.resume()
    cluster.until(lambda: there(other) == {*ports.values()}, "who speaks again to be there")
    stopped.kill()
    for node in (leader, other):
        cluster.until(lambda node=node: there(node) == left, f"{node.name} to miss the dead")  # type: ignore[misc]


def test_countkeysinslot_and_getkeysinslot_are_current_on_any_node(cluster: ClusterProcesses) -> None:
    leader = cluster.leader()
    slot = str(said(leader, "CLUSTER", "KEYSLOT", "{a}"))
    for count, node in enumerate(cluster.nodes.values(), 1):
        store(leader.client(), f"{{a}}{node.name}", "v")
        assert said(node, "CLUSTER", "COUNTKEYSINSLOT", slot) == count
        listed = said(node, "CLUSTER", "GETKEYSINSLOT", slot, "10")
        assert sorted(listed) == sorted(b"{a}n%d" % number for number in range(1, count + 1))


def test_info_stats_counts_replication_bytes_and_event_loop_iterations(cluster: ClusterProcesses) -> None:
    leader, follower = cluster.leader(), cluster.followers()[0]

    def replicated(node: ClusterNode) -> tuple[int, int]:
        fields = said(node, "INFO", "stats")
        return fields["total_net_repl_input_bytes"], fields["total_net_repl_output_bytes"]

    sent, received = replicated(leader)[1], replicated(follower)[0]
    store(follower.client(), "k", bytes(100_000))
    cluster.until_all_applied()
    assert replicated(leader)[1] >= sent + 200_000, "once to each of the others"
    assert replicated(follower)[0] >= received + 100_000
    before, after = (said(leader, "INFO", "stats") for _ in range(2))
    assert after["eventloop_cycles"] > before["eventloop_cycles"] > 0
    assert after["eventloop_duration_sum"] > after["eventloop_duration_cmd_sum"] > 0
    cluster.until(
        lambda: said(leader, "INFO", "stats")["instantaneous_eventloop_cycles_per_sec"] > 0, "a rate of turns"
    )


def test_node_without_leader_reports_candidate_role_and_cluster_state_fail(cluster: ClusterProcesses) -> None:
    node, *others = cluster.nodes.values()
    for other in others:
        other.kill()
    cluster.until(lambda: raft_of(node)["raft_role"] == "candidate", "an election that nobody can win")
    fields = raft_of(node)
    assert fields["raft_leader"] == ""
    assert names(fields["raft_voters"]) == {"n1", "n2", "n3"}
    shape = said(node, "CLUSTER INFO")
    assert (shape["cluster_state"], shape["cluster_slots_ok"]) == ("fail", "0")
    cluster.until(lambda: there(node) == {node.addresses["cluster"][1]}, "nobody else to be there")
    with pytest.raises(ClusterDownError):
        said(node, "CLUSTER", "COUNTKEYSINSLOT", "0")
    assert said(node, "CLUSTER", "MYID")
    assert said(node, "PING")
    assert said(node, "ROLE")[0] == b"master"


def test_plain_port_of_every_node_answers_as_one_standalone_server(cluster: ClusterProcesses) -> None:
    for node in cluster.running():
        cluster.until(lambda: len(said(node, "ROLE")[2]) == 2, "the cluster port to name the others")  # noqa: B023
        others = {each.addresses["cluster"][1] for each in cluster.running() if each is not node}
        assert {int(port) for _host, port, _offset in said(node, "ROLE")[2]} == others
        client: Any = node.client()
        fields = client.info("everything")
        assert (fields["redis_mode"], fields["cluster_enabled"], fields["role"]) == ("standalone", 0, "master")
        assert (fields["connected_slaves"], "slave0" in fields, client.role()[2]) == (0, False, [])
        assert names(fields["raft_voters"]) == {"n1", "n2", "n3"}
        for subcommand in ("INFO", "SLOTS", "NODES", "SHARDS"):
            with pytest.raises(ResponseError, match="cluster support disabled"):
                client.execute_command("CLUSTER", subcommand)
        with client.pipeline(transaction=False) as pipeline:
            assert pipeline.set("k", "v").wait(2, 0).execute() == [True, 2]


def test_single_node_reports_itself_as_standalone_master_without_replicas(tmp_path: Path) -> None:
    with ClusterProcesses(tmp_path, 1, *DEFAULT_ELECTION_TIMEOUT) as cluster:
        node = cluster["n1"]
        fields = raft_of(node)
        assert (fields["raft_role"], fields["raft_leader"], fields["raft_voters"]) == ("leader", "n1", "n1")
        assert not [name for name in fields if name.startswith("raft_peer_")]
        assert said(node, "INFO", "cluster")["cluster_enabled"] == 0
        assert said(node, "ROLE") == [b"master", fields["raft_applied_index"], []]
        assert said(node, "WAIT", "1", "50") == 0
        assert said(node, "WAITAOF", "1", "0", "0") == [1, 0]
