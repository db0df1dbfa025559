"""The commands that report members and slots to clients: CLUSTER, ROLE, INFO, HELLO, WAIT and WAITAOF."""

from __future__ import annotations

import pytest

from kvservice.node.cluster_shape import endpoint_of
from kvservice.node.components import MemberView, PeerView, Sighting
from kvservice.observability.stats import PeerTraffic
from kvservice.protocol.reply import Pending, Reply
from kvservice.settings.config import Config
from tests.harness.server_plane import Caller, FakeThisNode

LEADER = MemberView("n1", True, "127.0.0.1:7001", "127.0.0.1:7201")
FOLLOWER = MemberView("n2", True, "node2.example:7002", "node2.example:7202")
LEARNER = MemberView("n3", False, "[::1]:7003", "[::1]:7203")
UNMET = MemberView("n4", True, "", "127.0.0.1:7204")


def leader(*members: MemberView) -> Caller:
    """Return a client of n1, which is the leader and is in contact with every member except n4."""
    caller = follower(*members)
    node = caller.node
    node.consensus.is_leader = True
    node.group.role = "leader"
    node.group.all_peers = [
        PeerView("n2", 9, 3, "replicate", True, "equal"),
        PeerView("n3", 5, 7, "snapshot", True, "unknown"),
        PeerView("n4", 0, 12, "probe", False, "diverged"),
    ]
    return caller


def follower(*members: MemberView) -> Caller:
    """Return a client of n1, a follower in cluster mode that sees n2 and n3 as up and n4 as down."""
    node = FakeThisNode(Config(cluster_enabled=True))
    node.group.cluster_id = "c0ffee"
    node.group.all_members = list(members) or [LEADER, FOLLOWER, UNMET, LEARNER]
    node.group.sightings = {"n2": Sighting(True, 11), "n3": Sighting(True, 5), "n4": Sighting(False, 4)}
    node.consensus.is_leader = False
    node.group.role = "follower"
    return Caller(node)


def node_lines(caller: Caller) -> list[list[str]]:
    return [line.split() for line in caller.text("CLUSTER NODES").splitlines()]


def fields_of(text: str) -> dict[str, str]:
    return dict(line.split(":", 1) for line in text.splitlines() if ":" in line)


@pytest.mark.parametrize(
    "line",
    [
        "INFO", "NODES", "SLOTS", "SHARDS", "MYID", "MYSHARDID", "REPLICAS x", "SLAVES x", "FAILOVER",
        "MEET 127.0.0.1 1", "COUNTKEYSINSLOT 1", "GETKEYSINSLOT 1 1", "LINKS",
    ],
)  # fmt: skip
def test_single_node_reports_standalone_mode_and_rejects_cluster_commands(line: str) -> None:
    caller = Caller()
    assert caller.text(f"CLUSTER {line}") == "-ERR This instance has cluster support disabled"
    assert caller.text("READONLY") == "-ERR This instance has cluster support disabled"
    assert caller.map("HELLO")[b"mode"] == b"standalone"
    assert fields_of(caller.text("INFO"))["cluster_enabled"] == "0"


def test_node_in_cluster_mode_reports_it() -> None:
    caller = follower()
    assert caller.map("HELLO 3")[b"mode"] == b"cluster"
    told = fields_of(caller.text("INFO"))
    assert (told["redis_mode"], told["cluster_enabled"]) == ("cluster", "1")
    for line in ("READONLY", "READWRITE", "ASKING"):
        assert caller.text(line) == "OK"


def test_single_node_reports_cluster_mode_if_cluster_enabled_is_set() -> None:
    caller = Caller()
    caller.node.config = Config(cluster_enabled=True)
    assert caller.map("HELLO 3")[b"mode"] == b"cluster"
    assert caller.text("READONLY") == "OK"
    assert caller.map("CONFIG GET cluster-enabled") == {b"cluster-enabled": b"yes"}
    [[first, last, (host, _port, *_rest)]] = caller.array("CLUSTER SLOTS")
    assert (first, last, host) == (0, 16383, b"127.0.0.1")


@pytest.mark.parametrize(("setting", "is_cluster"), [("no", False), ("yes", True), (" Never ", False), (False, False)])
def test_info_hello_config_and_cluster_info_agree_on_cluster_mode(setting: str, is_cluster: bool) -> None:
    for caller in (Caller(), follower()):
        caller.node.config = Config(cluster_enabled=setting)
        mode, word = ("cluster", "yes") if is_cluster else ("standalone", "no")
        told = fields_of(caller.text("INFO"))
        assert (told["redis_mode"], told["cluster_enabled"]) == (mode, str(int(is_cluster)))
        assert caller.map("HELLO")[b"mode"] == mode.encode()
        assert caller.map("CONFIG GET cluster-enabled") == {b"cluster-enabled": word.encode()}
        assert (caller.text("CLUSTER INFO") == "-ERR This instance has cluster support disabled") != is_cluster


def test_cluster_slots_lists_leader_first_and_omits_unreachable_members() -> None:
    ids = {line[1].partition("@")[0]: line[0].encode() for line in node_lines(leader())}
    assert leader().array("CLUSTER SLOTS") == [
        [
            0,
            16383,
            [b"127.0.0.1", 7001, ids["127.0.0.1:7001"], []],
            [b"node2.example", 7002, ids["node2.example:7002"], []],
            [b"::1", 7003, ids["::1:7003"], []],
        ]
    ]


def test_cluster_nodes_on_follower_shows_leader_as_master_with_stable_ids() -> None:
    caller = follower()
    caller.node.consensus.leader_id = "n2"
    lines = node_lines(caller)
    assert [line[2] for line in lines] == ["master", "myself,slave", "slave,fail,noaddr", "slave"]
    assert [line[3] for line in lines] == ["-", *[lines[0][0]] * 3]
    assert [line[7] for line in lines] == ["connected", "connected", "disconnected", "connected"]
    assert lines[0][1:] == ["node2.example:7002@7202", "master", "-", "0", "0", "3", "connected", "0-16383"]
    other = follower()
    other.node.consensus.leader_id = "n2"
    assert {line[0] for line in node_lines(other)} == {line[0] for line in lines}
    assert len({line[0] for line in lines}) == 4
    assert caller.text("CLUSTER MYID") == lines[1][0]
    assert caller.text("CLUSTER MYSHARDID") != caller.text("CLUSTER MYID")


def test_follower_shows_down_member_as_disconnected_and_omits_it_from_cluster_slots() -> None:
    deaf = MemberView("n4", True, "127.0.0.1:7004", "127.0.0.1:7204")
    caller = follower(LEADER, FOLLOWER, deaf, LEARNER)
    caller.node.consensus.leader_id = "n2"
    assert [line[7] for line in node_lines(caller)] == ["connected", "connected", "disconnected", "connected"]
    [shown] = caller.array("CLUSTER SLOTS")
    assert isinstance(shown, list)
    assert [member[1] for member in shown[2:] if isinstance(member, list)] == [7002, 7001, 7003]


def test_node_without_leader_shows_itself_as_master_and_cluster_state_fail() -> None:
    caller = follower()
    caller.node.consensus.leader_id = None
    caller.node.group.sightings = {}
    assert [line[2:4] + line[7:] for line in node_lines(caller)] == [
        ["myself,master", "-", "connected", "0-16383"],
        *[[f"slave,fail?{more}", caller.text("CLUSTER MYID"), "disconnected"] for more in ("", ",noaddr", "")],
    ]
    [shown] = caller.array("CLUSTER SLOTS")
    assert isinstance(shown, list)
    assert shown[:2] == [0, 16383]
    assert shown[2:] == [[b"127.0.0.1", 7001, caller.say("CLUSTER MYID"), []]]
    told = fields_of(caller.text("CLUSTER INFO"))
    assert (told["cluster_state"], told["cluster_slots_ok"], told["cluster_slots_fail"]) == ("fail", "0", "16384")


def test_cluster_info_reports_state_slots_node_count_and_epoch() -> None:
    told = fields_of(leader().text("CLUSTER INFO"))
    assert told["cluster_state"] == "ok"
    assert (told["cluster_slots_ok"], told["cluster_size"], told["cluster_known_nodes"]) == ("16384", "1", "4")
    assert told["cluster_current_epoch"] == "3"


def test_cluster_info_message_counts_are_not_affected_by_stats_reset() -> None:
    caller = leader()
    stats = caller.node.stats
    stats.peer_traffic = lambda: PeerTraffic(received_messages=7, sent_messages=8)
    stats.reset()
    told = fields_of(caller.text("CLUSTER INFO"))
    assert (told["cluster_stats_messages_received"], told["cluster_stats_messages_sent"]) == ("7", "8")


def shard_of(caller: Caller) -> list[tuple[Reply, ...]]:
    """Return the port, role, offset and health of each member in CLUSTER SHARDS."""
    [shard] = caller.array("CLUSTER SHARDS")
    assert isinstance(shard, dict)
    assert shard[b"slots"] == [0, 16383]
    members = shard[b"nodes"]
    assert isinstance(members, list)
    return [(m[b"port"], m[b"role"], m[b"replication-offset"], m[b"health"]) for m in members if isinstance(m, dict)]


def test_cluster_shards_on_follower_reports_role_offset_and_health_of_members() -> None:
    caller = follower()
    caller.node.consensus.leader_id = "n2"
    assert shard_of(caller) == [
        (7002, b"master", 11, b"online"),
        (7001, b"replica", 10, b"online"),
        (0, b"replica", 4, b"failed"),
        (7003, b"replica", 5, b"online"),
    ]


def test_cluster_shards_on_leader_reports_role_offset_and_health_of_members() -> None:
    assert shard_of(leader()) == [
        (7001, b"master", 10, b"online"),
        (7002, b"replica", 9, b"online"),
        (0, b"replica", 0, b"failed"),
        (7003, b"replica", 5, b"online"),
    ]


def test_cluster_replicas_lists_other_members_and_rejects_non_master_id() -> None:
    caller = leader()
    master, *others = node_lines(caller)
    assert [str(line).split()[0][2:] for line in caller.array(f"CLUSTER REPLICAS {master[0]}")] == [
        line[0] for line in others
    ]
    assert caller.text(f"CLUSTER SLAVES {others[0][0]}") == "-ERR The specified node is not a master"
    assert caller.text("CLUSTER REPLICAS nobody") == "-ERR Unknown node nobody"


@pytest.mark.parametrize("line", ["LINKS", "COUNT-FAILURE-REPORTS x"])
def test_cluster_links_and_count_failure_reports_are_rejected_as_unsupported(line: str) -> None:
    said = leader().text(f"CLUSTER {line}")
    assert said.startswith(f"-ERR CLUSTER {line.split()[0]} is not supported: ")
    assert said.endswith(", CLUSTER NODES says who is connected")


@pytest.mark.parametrize("line", ["MEET 127.0.0.1 7001", "FAILOVER", "ADDSLOTS 1", "FORGET x", "RESET"])
def test_cluster_subcommands_that_change_topology_are_rejected_as_unsupported(line: str) -> None:
    assert leader().text(f"CLUSTER {line}").startswith(f"-ERR CLUSTER {line.split()[0]} is not supported")


def test_role_and_info_on_leader_list_connected_followers_as_replicas() -> None:
    caller = leader()
    assert caller.array("ROLE") == [b"master", 10, [[b"node2.example", b"7002", b"9"], [b"::1", b"7003", b"5"]]]
    told = fields_of(caller.text("INFO replication"))
    assert (told["role"], told["connected_slaves"]) == ("master", "2")
    assert told["slave0"] == "ip=node2.example,port=7002,state=online,offset=9,lag=0"
    assert told["slave1"] == "ip=::1,port=7003,state=send_bulk,offset=5,lag=0"


@pytest.mark.parametrize("caller_of", [leader, follower])
def test_role_and_info_name_no_replicas_by_default(caller_of) -> None:
    caller = caller_of()
    caller.node.config = Config()
    assert caller.array("ROLE") == [b"master", 10, []]
    told = fields_of(caller.text("INFO replication"))
    assert (told["role"], told["connected_slaves"], "slave0" in told) == ("master", "0", False)


def test_follower_reports_master_role_because_it_accepts_writes() -> None:
    caller = follower()
    assert caller.array("ROLE") == [b"master", 10, [[b"node2.example", b"7002", b"11"], [b"::1", b"7003", b"5"]]]
    told = fields_of(caller.text("INFO replication"))
    assert (told["role"], told["connected_slaves"]) == ("master", "2")
    assert told["master_replid"] == fields_of(leader().text("INFO replication"))["master_replid"]


def test_info_raft_reports_members_their_replication_progress_and_data_checksum() -> None:
    caller = leader()
    caller.node.group.checkpoint = (8, 0xABC)
    caller.node.group.agreement = "diverged"
    told = fields_of(caller.text("INFO raft"))
    assert (told["raft_voters"], told["raft_learners"]) == ("n1,n2,n4", "n3")
    assert told["raft_peer_n2"] == "match=9,lag=3,state=replicate,active=1,digest=equal"
    assert told["raft_peer_n4"] == "match=0,lag=12,state=probe,active=0,digest=diverged"
    assert (told["raft_digest_state"], told["raft_digest_index"]) == ("diverged", "8")
    assert told["raft_digest"] == "0000000000000abc"


@pytest.mark.parametrize("line", ["WAIT 1 0", "WAIT 1 100", "WAIT 0 0"])
def test_wait_on_single_node_returns_zero_immediately(line: str) -> None:
    assert Caller().say(line) == 0


def waiting(caller: Caller, line: str) -> tuple[int, list[tuple[Reply, bool]]]:
    """Return the command's timeout, and its reply and whether that ends the wait for each replication state.

    A state is the number of copies on other members, and whether the write is on the leader's own disk.
    """
    assert isinstance(caller.say(line), Pending)
    [(timeout_ms, answer, is_enough)] = caller.service.waits
    made = [answer(copies, is_durable) for copies in (0, 1, 2) for is_durable in (False, True)]
    return timeout_ms, [(reply, is_enough(reply)) for reply in made]


def test_wait_counts_copies_on_other_members() -> None:
    assert waiting(leader(), "WAIT 1 250") == (250, [(copies, copies >= 1) for copies in (0, 0, 1, 1, 2, 2)])


def test_waitaof_counts_local_disk_and_other_members() -> None:
    _, made = waiting(leader(), "WAITAOF 1 2 0")
    assert made == [
        ([0, 0], False), ([1, 0], False), ([0, 1], False), ([1, 1], False), ([0, 2], False), ([1, 2], True)
    ]  # fmt: skip
    _, made = waiting(leader(), "WAITAOF 0 1 0")
    assert [is_enough for _reply, is_enough in made] == [False, False, True, True, True, True]


@pytest.mark.parametrize(
    ("address", "endpoint"),
    [("h:1", ("h", 1)), ("[::1]:7", ("::1", 7)), ("", ("", 0)), ("host", ("", 0)), ("a:b:c", ("", 0))],
)
def test_member_address_is_split_into_host_and_port(address: str, endpoint: tuple[str, int]) -> None:
    assert endpoint_of(address) == endpoint
