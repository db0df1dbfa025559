"""Shards register, copy the plan, reach only whom their plan names, and share users, settings and messages."""

from __future__ import annotations

from unittest.mock import Mock

import pytest
from msgspec import msgpack

from kvservice.commands.internal.settings import CHANGE
from kvservice.commands.internal.shard_plans import UNPREPARE
from kvservice.errors import OutcomeUnknownError, ShardUnreachable
from kvservice.keyspace.slots import SLOTS
from kvservice.protocol.reply import OK
from kvservice.protocol.session import Routing
from kvservice.shards.link import CLAIMS, PUBLISHED
from kvservice.state_machine.shard_plan import HOME_SLOT, ShardState
from tests.kvservice.fake_node import texts
from tests.kvservice.shards.fake_shards import Network, Node

ALL_AT_HOME = bytes(SLOTS)


@pytest.fixture
def network() -> Network:
    """Three active shards, of which shard 0 has all slots."""
    network = Network()
    network.prepare()
    network.add(1, "one", "b:1")
    network.add(2, "two", "c:1")
    network.run(1)
    network.set_goal(ALL_AT_HOME, 0, 1, 2)
    network.run(2)
    return network


def reached_by(node: Node) -> list[int]:
    return [number for number in range(4) if node.shards.links.to(number)]


def test_unsharded_cluster_starts_no_shard_timers_or_connections() -> None:
    network = Network()
    assert network.home.say("ACL SETUSER app on", 0.1) == [OK]
    assert [act for _due_s, act in network.home.timers if "shard" in repr(act).lower()] == []
    assert network.dialed == []


def test_new_shard_rejects_commands_until_sharding_is_enabled_on_shard_0() -> None:
    network = Network()
    new = network.add(1, "one", "b:1")
    assert texts(new.say("SET k v", 3)) == [
        "CLUSTERDOWN shard 1 has no plan yet; it waits for shard 0. If that lasts, see this node's log: `home` must be "
        "peer addresses of shard 0, and a new shard must be empty"
    ]
    assert "shard prepare" in new.map.problems[0]
    network.prepare()
    network.run(2)
    assert new.table.plan == network.home.table.plan
    assert new.table.plan.shard(1).state is ShardState.REGISTERED
    assert (new.replica.status.refusal, any(new.table.owned)) == (None, False)


def test_every_shard_connects_to_all_others_and_knows_their_leaders(network: Network) -> None:
    assert [reached_by(node) for node in network.nodes.values()] == [[1, 2], [0, 2], [0, 1]]
    for node in network.nodes.values():
        assert node.table.plan == network.home.table.plan
        assert [node.map.report_of(number).leader for number in range(3)] == ["a", "b", "c"]
        assert (node.map.owners, node.map.problems) == (ALL_AT_HOME, {})
    assert network.home.table.plan.is_done


def test_request_to_other_shard_reports_whether_it_was_never_sent_or_may_have_been_applied(network: Network) -> None:
    one = network.nodes["b:1"]
    assert one.ask(b"SET", b"k", b"v", shard=0) == OK
    assert isinstance(one.ask(b"PING", shard=3).cause, ShardUnreachable)
    network.silent.add("a:1")
    replies = []
    one.shards.calls.ask(0, 0, [[b"INCR", b"n"], [b"INCR", b"n"]], replies.extend)
    network.run(2)
    assert replies == []
    network.run(2)
    assert [type(reply.cause) for reply in replies] == [OutcomeUnknownError] * 2
    assert isinstance(one.ask(b"PING", shard=0).cause, ShardUnreachable)
    network.silent.clear()
    network.run(5)
    assert one.ask(b"GET", b"k", shard=0) == b"v"


@pytest.mark.parametrize(("busy_s", "open_s"), [(6, 2), (12, 0)], ids=["dies", "hangs"])
def test_link_waits_for_a_busy_node_but_not_for_ever(network: Network, busy_s: int, open_s: int) -> None:
    link = network.home.shards.links.to(2)
    network.silent, network.busy = {"c:1"}, {"c:1"}
    network.run(busy_s - 0.5)
    if open_s:
        network.busy.clear()
    network.run(open_s)
    assert link.is_open
    network.run(2)
    assert link.is_closed


@pytest.mark.parametrize("fault", ["no leader", "no service"])
def test_connection_between_shards_is_closed_if_remote_node_is_leaderless_or_draining(
    network: Network, fault: str
) -> None:
    two, link = network.nodes["c:1"], network.home.shards.links.to(2)
    if fault == "no leader":
        two.driver.leader_id = None
    else:
        two.replica.drain.begin()
    network.run(2)
    assert link.is_open
    network.run(2)
    assert link.is_closed


@pytest.mark.parametrize(("silent", "reached"), [(set(), "c"), ({"c:1"}, "f")])
def test_follower_redirects_connection_from_other_shard_to_its_leader_if_reachable(
    network: Network, silent, reached
) -> None:
    two, follower = network.nodes["c:1"], network.add(2, "two", "f:1")
    follower.table.take(two.table)
    follower.driver.is_leader, follower.driver.leader_id = False, "c"
    two.members = follower.members = two.members + follower.members
    network.run(2)
    network.silent = silent
    network.dialed.clear()
    network.home.shards.links.to(2).close("a test")
    network.run(8)
    assert network.home.shards.links.to(2).name == reached
    assert "f:1" in network.dialed


def test_slot_in_transit_is_mapped_to_target_shard_on_every_node(network: Network) -> None:
    one = network.nodes["b:1"]
    network.set_goal(bytes([1]) + ALL_AT_HOME[1:], 0, 1, 2)
    # Shard 1 answers the mover's question, and then takes no parcel.
    ask = network.home.shards.calls.ask
    network.home.shards.calls.ask = lambda *call: None if network.home.table.outbox else ask(*call)
    network.run(4)
    assert not one.table.owned[0]
    assert [node.map.owner_of(0) for node in network.nodes.values()] == [1, 1, 1]
    report = one.map.report_of(0)
    assert (report.outbox_slots, report.is_at_goal, report.outbox_seconds > 0) == (1, False, True)
    assert not one.table.plan.is_done


def test_new_shard_cannot_register_with_number_that_another_shard_is_using(network: Network) -> None:
    second = network.add(1, "another", "d:1")
    network.run(2)
    assert second.table.plan is None
    assert "use another number" in second.map.problems[0]


def test_replaced_shard_connects_to_no_other_shard_and_cannot_reclaim_its_number(network: Network) -> None:
    network.set_goal(ALL_AT_HOME, 0, 1)
    network.run(2)
    assert network.home.table.plan.shard(2).state is ShardState.RETIRED
    old, new = network.nodes["c:1"], network.add(2, "new", "d:1")
    network.run(5)
    assert network.home.table.plan.shard(2).cluster_id == "new"
    assert (reached_by(old), reached_by(new)) == ([], [0, 1])


def test_shard_refuses_to_connect_to_different_cluster_at_address_of_known_shard(network: Network) -> None:
    network.nodes["c:1"].shards.stop()
    network.add(2, "impostor", "c:1")
    network.run(3)
    assert reached_by(network.home) == [1]
    assert "the cluster impostor" in network.home.map.problems[2]


def test_other_shards_reconnect_to_shard_whose_address_changed(network: Network) -> None:
    two = network.nodes["e:1"] = network.nodes.pop("c:1")
    two.members = [two.members[0]._replace(peer_address="e:1")]
    for link in two.shards.links.inbound:
        link.close("moved")
    network.run(4)
    assert network.home.table.plan.shard(2).peer_addresses == ("e:1",)
    assert reached_by(network.nodes["b:1"]) == [0, 2]


def test_rebalancing_is_not_finished_until_every_shard_confirms_latest_slot_map(network: Network) -> None:
    network.nodes["c:1"].driver.is_leader = False
    network.set_goal(ALL_AT_HOME, 0, 1)
    network.run(2)
    assert network.home.map.report_of(2).is_at_goal, "of the goal before"
    assert not network.home.table.plan.is_done
    network.nodes["c:1"].driver.is_leader = True
    network.run(1)
    assert network.home.table.plan.is_done


def test_slot_maps_of_all_shards_are_updated_after_slot_move(network: Network) -> None:
    goal = bytes(0 if slot == HOME_SLOT or slot > 600 else 1 + slot % 2 for slot in range(SLOTS))
    network.set_goal(goal, 0, 1, 2)
    network.run(5)
    assert network.home.table.plan.is_done
    assert all(node.map.owners == goal for node in network.nodes.values())


def test_disabling_sharding_closes_connections_between_shards_and_forgets_their_status() -> None:
    network = Network()
    network.prepare()
    new = network.add(1, "one", "b:1")
    network.run(1)
    network.home.ask(UNPREPARE)
    network.run(1)
    assert (reached_by(network.home), reached_by(new), network.home.map.reports) == ([], [], {})


def test_node_started_with_data_of_another_shard_rejects_commands(network: Network) -> None:
    wrong = network.add(2, "one", "d:1")
    wrong.table.take(network.nodes["b:1"].table)
    assert "has the data of another" in texts(wrong.say("GET k", 1))[0]
    assert reached_by(wrong) == []


@pytest.mark.parametrize("address", ["a:1", "b:1"])
def test_shard_recovered_as_separate_cluster_does_not_connect_to_its_former_peers(
    network: Network, address: str
) -> None:
    old = network.nodes[address]
    old.shards.stop()
    recovered = network.add(old.config.shard, "recovered", address)
    recovered.table.take(old.table)
    new = network.add(3, "three", "d:1")
    network.run(3)
    assert (reached_by(recovered), recovered.shards.links.inbound) == ([], [])
    assert recovered.table.plan == old.table.plan
    assert (new.table.plan is None) == (address == "a:1")


@pytest.mark.parametrize(("behind_ms", "waits"), [(0, False), (500, True), (5000, False)])
def test_shard_waits_to_apply_new_slot_map_only_while_its_clock_is_slightly_behind(
    network: Network, behind_ms, waits
) -> None:
    home, one = network.home, network.nodes["b:1"]
    one.replica.runner.wall_clock_ms = lambda: home.machine.clock.stamp_ms - behind_ms
    network.set_goal(ALL_AT_HOME, 0, 1)
    network.run(1)
    assert (one.table.plan.goal_version != home.table.plan.goal_version) == waits
    behind_ms = 0
    network.run(1)
    assert one.table.plan.is_done


def test_invalid_message_between_shards_closes_only_that_link(network: Network) -> None:
    [link] = [link for link in network.home.shards.links.inbound if link.shard == 1]
    link.send(CLAIMS, msgpack.encode([(5, SLOTS, 0, 1)]))
    network.run(1)
    assert link.is_closed
    assert reached_by(network.nodes["b:1"]) == [0, 2]


def test_acl_and_config_changes_reach_every_shard_before_reply(network: Network) -> None:
    one = network.nodes["b:1"]
    assert one.say("ACL SETUSER app on >secret +get ~*", 0.3) == [OK]
    assert one.say("CONFIG SET hash-max-listpack-entries 7 notify-keyspace-events KA", 0.3) == [OK]
    late = network.add(3, "three", "d:1")
    network.run(1)
    for node in (*network.nodes.values(), late):
        assert node.replica.this_node.permissions.knows(b"app", b"secret")
        assert node.machine.context.thresholds.hash_max_listpack_entries == 7
        assert node.machine.notifications.table.letters == network.home.machine.notifications.table.letters != ""
    assert network.home.say("ACL DELUSER app", 0.3) == [1]
    assert not any(node.replica.this_node.permissions.find(b"app") for node in network.nodes.values())


def test_acl_change_that_misses_one_shard_returns_error_and_reaches_that_shard_later(network: Network) -> None:
    two = network.nodes["c:1"]
    two.driver.is_leader = False
    [error] = texts(network.home.say("ACL SETUSER app on", 6))
    assert error.startswith("UNKNOWN shard 0 has the change, but shard 2 has not")
    two.driver.is_leader = True
    network.run(1)
    assert two.replica.this_node.permissions.find(b"app")


def test_node_with_outdated_acl_users_does_not_forward_commands_to_other_shards(network: Network) -> None:
    stale = network.add(3, "three", "d:1")
    network.run(1)
    assert network.home.say("ACL SETUSER app on >secret +@all ~* &*", 0.3) == [OK]
    client = stale.peer()
    client.routing = Routing.RELAYED
    stale.send(client, "AUTH app secret", "SET k 1")
    network.run(0.3)
    assert client.taken() == [OK, OK]
    stale.driver.is_leader = False
    assert network.home.say("ACL DELUSER app", 0.3) == [1]
    stale.send(client, "SET k 2")
    network.run(15)
    assert texts(client.taken()) == ["CLUSTERDOWN this node does not have the users of shard 0 yet"]
    assert network.home.ask(b"GET", b"k") == b"1"


def test_connection_to_peer_port_that_never_identifies_its_shard_is_closed() -> None:
    network, receiver = Network(), Mock()
    network.dial("a:1", receiver)
    network.run(11)
    receiver.ended.assert_called_once()


def test_only_shard_0_accepts_cluster_setting_changes(network: Network) -> None:
    assert "shard 0" in network.nodes["b:1"].ask(CHANGE, b"maxmemory", b"1").cause.text


def test_published_message_reaches_subscribers_on_other_shards_once(network: Network) -> None:
    one, two = network.nodes["b:1"], network.nodes["c:1"]
    subscriber = two.peer()
    two.send(subscriber, "SUBSCRIBE news")
    network.settle()
    subscriber.taken()
    assert one.say("PUBLISH news first") == [0]
    # A node of shard 1 that is behind would apply the same entry now.
    for link in one.shards.links.inbound:
        link.send(PUBLISHED, msgpack.encode([(one.machine.index, 1, b"news", b"first")]))
    one.say("EVAL redis.call('PUBLISH','news','second');redis.call('PUBLISH','news','third') 0")
    heard = b"".join(subscriber.taken()).split(b"\r\n")
    assert [word for word in heard if word in (b"first", b"second", b"third")] == [b"first", b"second", b"third"]


def test_subscribers_are_disconnected_when_their_source_in_another_shard_skips_entries(network: Network) -> None:
    one, two = network.nodes["b:1"], network.nodes["c:1"]
    subscribers = [two.peer(), two.peer()]
    two.send(subscribers[0], "SUBSCRIBE news")
    two.send(subscribers[1], "PSUBSCRIBE n*")
    network.settle()
    one.replica.runner.restore(Mock(last_index=one.machine.index))
    network.settle()
    assert [subscriber.is_closed for subscriber in subscribers] == [True, True]
