"""An ACL change is answered as soon as it is applied, and causes no work for other users or their clients."""

from __future__ import annotations

import random

import google_crc32c
import pytest

from kvservice.protocol import glob
from kvservice.protocol.reply import OK
from kvservice.state_machine.tables.users import UserTable
from tests.harness.work import steps_of
from tests.kvservice.dispatch.forwarding.fake_cluster import cluster_led_by_n1
from tests.kvservice.fake_node import FakeNode, texts
from tests.kvservice.state_machine.snapshot_copies import loaded_from


def with_users(count):
    """Return a node with users, and a client of each."""
    node = FakeNode()
    rules = {b"u%d" % number: b"on nopass ~u%d:* +get" % number for number in range(count)}
    node.machine.tables.of(UserTable).replace_all(rules)
    peers = [node.peer() for _ in range(count)]
    for number, peer in enumerate(peers):
        assert node.run(peer, f"AUTH u{number} any") == [OK]
    return node, peers


def test_acl_changes_are_answered_without_waiting_for_timer():
    node = FakeNode()
    replies = node.run(node.peer(), "ACL SETUSER a on", "ACL SETUSER a on", "ACL SETUSER b", "ACL DELUSER a b c")
    assert replies == [OK, OK, OK, 2]


def test_acl_deluser_accepts_thousands_of_unknown_users():
    node = FakeNode()
    line = "ACL DELUSER known " + " ".join(f"u{number}" for number in range(2000))
    assert node.run(node.peer(), "ACL SETUSER known", line) == [OK, 1]


def test_concurrent_acl_setuser_calls_for_one_user_all_take_effect():
    cluster = cluster_led_by_n1()
    cluster.settle()
    clients = [(node, node.peer()) for node in cluster.nodes.values() for _ in range(2)]
    for number, (node, peer) in enumerate(clients):
        node.send(peer, f"ACL SETUSER shared ~{number}", "ACL GETUSER shared")
    cluster.settle()
    for number, (node, peer) in enumerate(clients):
        done, user = peer.taken()
        assert done == OK
        assert b"~%d" % number in user[b"keys"].split()
        assert len(node.replica.this_node.permissions.find(b"shared").selectors[0].keys) == len(clients)
        assert not node.replica.this_node.permissions.on_revision


def test_acl_setuser_times_out_if_users_cached_on_node_never_match_the_replicated_ones():
    node = FakeNode()
    peer, permissions = node.peer(), node.replica.this_node.permissions
    permissions.use({b"a": b"off"}, 99, b"")
    assert node.run(peer, "ACL SETUSER a on") == []
    node.fire_timers()
    assert "being changed by others" in texts(peer.taken())[0]
    assert not permissions.on_revision


@pytest.mark.parametrize(("line", "steps_per_client"), [("ACL SETUSER new on", 0), ("ACL SETUSER u3 +set", 1)])
def test_acl_setuser_does_not_reprocess_rules_of_other_users(line, steps_per_client):
    def work(count):
        node, _peers = with_users(count)
        admin = node.peer()
        return steps_of(lambda: (node.run(admin, line), node.machine.tables.digest))

    assert work(300) < work(10) + 100 + 300 * steps_per_client


def test_acl_change_applies_to_connected_clients_of_that_user_only():
    node, peers = with_users(3)
    assert node.run(node.peer(), "ACL SETUSER u0 +set", "ACL DELUSER u1") == [OK, 1]
    assert node.run(peers[0], "SET u0:a 1") == [OK]
    assert [peer.is_closed for peer in peers] == [False, True, False]
    assert texts(node.run(peers[2], "SET u2:a 1"))[0].startswith("NOPERM")


def test_acl_key_patterns_of_many_users_are_compiled_only_once(monkeypatch):
    compiled, split = [], glob.segments_of
    monkeypatch.setattr(glob, "segments_of", lambda text, *options: compiled.append(text) or split(text, *options))
    node, peers = with_users(300)
    for _ in range(2):
        for number, peer in enumerate(peers):
            assert node.run(peer, f"GET u{number}:a") == [None]
    assert len(compiled) <= len(peers)


def test_cached_acl_rules_stay_in_sync_with_replicated_users_under_random_changes():
    node, rng = FakeNode(), random.Random(1)
    table, permissions = node.machine.tables.of(UserTable), node.replica.this_node.permissions
    for _ in range(200):
        name, rules = rng.choice([b"a", b"b", b"default"]), rng.choice([b"", b"on", b"off", b"on ~*"])
        match rng.randrange(8):
            case 0:
                table.replace_all({name: b"on nopass"})
            case 1:
                table.take(loaded_from(node.machine).tables.of(UserTable))
            case 2:
                # The node's copy of the users is ahead of its log by one change.
                permissions.use({b"c": b"on"}, table.revision + 2, b"")
                table.replace(name, table.rules.get(name, b""), rules)
                assert permissions.rules == {b"c": b"on"}
                table.replace(name, table.rules.get(name, b""), rules)
            case _:
                table.replace(name, table.rules.get(name, b""), rules)
        assert (permissions.rules, permissions.revision) == (table.rules, table.revision)
        assert permissions.default.text() == permissions.edited(b"default").text()
        assert table.digest == sum(google_crc32c.value(repr(record).encode()) for record in table.records())


def logged_in(node, rules):
    """Return a client of a new user ``u``."""
    peer = node.peer()
    assert node.run(peer, f"ACL SETUSER u on nopass {rules}", "AUTH u any") == [OK, OK]
    return peer


def logged_objects(node):
    return [entry[b"object"] for entry in node.run(node.peer(), "ACL LOG 100")[0]]


def test_client_kill_user_closes_connections_of_that_user():
    node = FakeNode()
    bob, other = logged_in(node, "+@all"), node.peer()
    replies = node.run(node.peer(), "CLIENT KILL USER u", "CLIENT KILL USER nobody")
    assert texts(replies) == [1, "ERR No such user 'nobody'"]
    assert (bob.is_closed, other.is_closed) == (True, False)


@pytest.mark.parametrize(
    ("rules", "command", "denied"),
    [
        ("+mget ~key (+mget ~key ~k2)", "MGET k2 k3", b"k3"),
        ("+mget ~k2 (+mget ~key)", "MGET k2 k3", b"k3"),
        ("+subscribe &a (+subscribe &b)", "SUBSCRIBE b c", b"c"),
    ],
)
def test_acl_log_names_key_or_channel_denied_by_best_matching_selector(rules, command, denied):
    node = FakeNode()
    node.run(logged_in(node, rules), command)
    assert logged_objects(node) == [denied]


def test_acl_log_is_trimmed_to_acllog_max_len():
    node = FakeNode()
    replies = node.run(node.peer(), "CONFIG SET acllog-max-len 2", "CONFIG GET acllog-max-len")
    assert replies == [OK, {b"acllog-max-len": b"2"}]
    node.run(logged_in(node, "+get"), *[f"GET {number}" for number in range(5)])
    assert logged_objects(node) == [b"4", b"3"]


def test_acl_check_does_not_mistake_sort_operand_for_get_option():
    node = FakeNode()
    peer = logged_in(node, "+@all ~l ~get")
    assert node.run(peer, "SORT l STORE get", "SORT l BY get STORE get ALPHA") == [0, 0]
    assert "GET option of SORT denied" in texts(node.run(peer, "SORT l STORE get GET *"))[0]


def test_acl_check_does_not_mistake_set_value_for_get_option():
    node = FakeNode()
    replies = node.run(logged_in(node, "+@all %W~w*"), "SET w1 get", "SET w1 1 GET")
    assert texts(replies) == ["OK", "NOPERM No permissions to access a key"]
