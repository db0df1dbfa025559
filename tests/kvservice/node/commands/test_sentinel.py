"""What clients of Redis Sentinel learn: SENTINEL, and the message +switch-master."""

from __future__ import annotations

import pytest

from kvservice.node.components import Sighting
from kvservice.node.master_switches import MasterSwitches
from kvservice.protocol.reply import NULL_ARRAY, Pending
from kvservice.settings.config import Config
from tests.harness.server_plane import FakeSession
from tests.kvservice.node.commands.test_cluster import FOLLOWER, LEADER, follower, leader


def of_n2(*members):
    """Return a caller of n1, whose leader is n2."""
    caller = follower(*members)
    caller.node.consensus.leader_id = "n2"
    return caller


def column(described, *fields):
    return [tuple(each[field.encode()].decode() for field in fields) for each in described]


def test_sentinel_reports_raft_leader_as_master():
    caller = of_n2()
    assert caller.say("SENTINEL get-master-addr-by-name mymaster") == [b"node2.example", b"7002"]
    master = caller.map("SENTINEL MASTER mymaster")
    assert caller.say("SENTINEL MASTERS") == [master]
    assert column([master], "name", "ip", "port", "flags", "num-slaves", "num-other-sentinels", "quorum") == [
        ("mymaster", "node2.example", "7002", "master", "2", "2", "2")
    ]
    assert leader().say("SENTINEL get-master-addr-by-name mymaster") == [b"127.0.0.1", b"7001"]


def test_sentinel_lists_other_nodes_as_both_replicas_and_sentinels():
    caller = of_n2()
    caller.node.group.sightings["n3"] = Sighting(False, 5)
    replicas = caller.say("SENTINEL REPLICAS mymaster")
    assert caller.say("SENTINEL SLAVES mymaster") == replicas
    assert column(replicas, "ip", "port", "flags", "master-link-status", "master-port", "slave-priority") == [
        ("127.0.0.1", "7001", "slave", "ok", "7002", "100"),
        ("::1", "7003", "s_down,slave,disconnected", "err", "7002", "0"),
    ]
    assert column(caller.say("SENTINEL SENTINELS mymaster"), "port", "flags") == [
        ("7002", "sentinel"),
        ("7003", "s_down,sentinel,disconnected"),
    ]


def test_sentinel_knows_only_the_configured_master_name():
    caller = of_n2()
    caller.node.config = Config(sentinel_master_name="orders")
    assert column(caller.say("SENTINEL MASTERS"), "name") == [("orders",)]
    assert caller.say("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster") is NULL_ARRAY
    for question in ("MASTER", "REPLICAS", "SENTINELS", "CKQUORUM"):
        assert caller.text(f"SENTINEL {question} mymaster") == "-ERR No such master with that name"


@pytest.mark.parametrize("is_elected", [True, False])
def test_sentinel_get_master_addr_waits_for_leader_or_times_out(is_elected):
    caller = of_n2()
    caller.node.consensus.leader_id = None
    pending, replies, waited_s = caller.say("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster"), [], 0.0
    assert isinstance(pending, Pending)
    pending.then(replies.append)
    while caller.service.timers:
        assert replies == []
        seconds, act = caller.service.timers.pop()
        waited_s += seconds
        if is_elected and waited_s > 0.1:
            caller.node.consensus.leader_id = "n2"
        act()
    if is_elected:
        assert replies == [[b"node2.example", b"7002"]]
    else:
        assert replies[0].cause.resp_prefix == "CLUSTERDOWN"
        assert waited_s == pytest.approx(caller.node.config.leader_wait_ms / 1000, abs=0.02)


def test_sentinel_ckquorum_requires_majority_of_voters():
    caller = of_n2()
    assert caller.text("SENTINEL CKQUORUM mymaster").startswith("OK 2 usable")
    caller.node.group.sightings["n2"] = Sighting(False, 11)
    assert caller.text("SENTINEL CKQUORUM mymaster").startswith("-NOQUORUM 1 usable")


def test_leader_change_publishes_switch_master_once_for_plain_and_tls_clients():
    first, second = LEADER._replace(resp_tls_address="a:1"), FOLLOWER._replace(resp_tls_address="b:2")
    node, published = follower(first, second._replace(resp_address="", resp_tls_address="")).node, []
    plain, with_tls = FakeSession(1), FakeSession(2)
    with_tls.is_tls = True

    def announce(channel, message_for):
        published.extend(filter(None, (message_for(session, channel) for session in (plain, with_tls))))
        assert message_for(plain, b"*") is None, "a pattern of a program that is no Sentinel client"

    switches = MasterSwitches(node, announce)
    for leader_id in (None, "n1", None, "n1", "n2"):
        node.consensus.leader_id = leader_id
        switches.check()
    assert published == [], "the new leader has not announced its addresses yet"
    node.group.all_members = [first, second]
    switches.check()
    switches.check()
    assert published == [b"mymaster 127.0.0.1 7001 node2.example 7002", b"mymaster a 1 b 2"]


@pytest.mark.parametrize(
    ("advertised", "chosen", "reached_at", "named"),
    [
        ("127.0.0.1", None, "10.0.0.5", "10.0.0.5"),
        ("0.0.0.0", None, "10.0.0.5", "10.0.0.5"),
        ("[::]", None, "[fd00::5]", "fd00::5"),
        ("127.0.0.1", None, "127.0.0.1", "127.0.0.1"),
        ("127.0.0.1", "127.0.0.1:7001", "10.0.0.5", "127.0.0.1"),
        ("node1.example", None, "10.0.0.5", "node1.example"),
    ],
)
def test_remote_client_is_not_sent_to_its_own_machine(advertised, chosen, reached_at, named):
    caller = leader(LEADER._replace(resp_address=f"{advertised}:7001"))
    caller.node.config = Config(cluster_enabled=True, advertise_resp_addr=chosen)
    caller.session.local_address = f"{reached_at}:7001"
    hosts = {
        caller.say("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster")[0],
        caller.map("SENTINEL MASTER mymaster")[b"ip"],
        caller.array("CLUSTER SLOTS")[0][2][0],
        caller.array("CLUSTER SHARDS")[0][b"nodes"][0][b"endpoint"],
    }
    assert hosts == {named.encode()}
