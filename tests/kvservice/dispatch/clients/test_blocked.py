"""Tests of blocked clients when nodes fail or change, which the scripts in scripts/several cannot cover."""

from __future__ import annotations

import random

import pytest

from kvservice.commands.internal.blocked_clients import DELIVERED, DOUBT, UNWAIT_NODE
from kvservice.protocol.reply import NULL_ARRAY, Verbatim
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables.blocked_clients import BlockedClientTable
from kvservice.state_machine.tables.registry import FeatureLevel
from replication.errors import NotLeading, OutcomeUnknown
from tests.kvservice.fake_clients import Clients
from tests.kvservice.fake_node import FakeNode, Peer, texts

LOST = OutcomeUnknown(1, 1, "the leader is gone")


@pytest.fixture
def clients() -> Clients:
    return Clients()


def say(clients: Clients, line: str) -> list[object]:
    """Let a client say something, as scripts do; return all that this client receives then."""
    client, _, command = line.partition("> ")
    clients.send(client, command.encode().split())
    return texts(clients.peers[client].taken())


def waits_of(node: FakeNode) -> BlockedClientTable:
    return node.machine.context.tables.of(BlockedClientTable)


def other_node(clients: Clients, *command: bytes, stamp_ms: int = 0) -> object:
    """Let a command of another node run, of now or of an earlier time."""
    machine = clients.node.machine
    machine.begin_entry(machine.index + 1, 1, stamp_ms or clients.node.driver.now_ms, b"")
    reply = machine.execute(0, machine.table.spec_for(command), [command])[0]
    machine.end_entry()
    clients.settle()
    return reply


def test_blocked_clients_are_same_after_log_replay_and_snapshot_load(clients: Clients) -> None:
    node = clients.node
    say(clients, "a> BLPOP q r 7")
    say(clients, "b> BLMOVE q s LEFT RIGHT 0")
    say(clients, "c> BRPOP s 0")
    say(clients, "d> RPUSH q 1 2")
    say(clients, "e> BRPOP r 0")
    mirror = Machine(node.machine.table, 16, random.Random)
    mirror.tables.of(FeatureLevel).raise_to(node.machine.tables.level)
    for entry in node.driver.log:
        mirror.begin_entry(entry.index, entry.term, entry.stamp_ms, entry.payload)
        mirror.replay(entry.payload)
        mirror.end_entry()
    assert mirror.is_equal(node.machine)
    walk = node.machine.begin_walk()
    fresh = Machine(node.machine.table, 16, random.Random)
    loader = fresh.loader()
    while (chunk := walk.next_slice(1000)) is not None:
        loader.load(chunk)
    node.machine.snapshot = None
    assert fresh.tables.digest == node.machine.tables.digest != 0
    node.machine.replace_by(fresh)
    assert say(clients, "d> RPUSH r 3") == [1]
    assert clients.peers["e"].taken() == [[b"r", b"3"]]


def test_memory_for_tracking_blocked_clients_is_released_when_last_one_is_served(clients: Clients) -> None:
    say(clients, "a> BLPOP q 0")
    assert clients.node.machine.databases[0].blocked_clients is not None
    say(clients, "d> RPUSH q 1")
    other_node(clients, DELIVERED, clients.node.replica.ids.incarnation, b"%d" % clients.node.machine.index)
    assert clients.node.machine.databases[0].blocked_clients is None
    assert waits_of(clients.node).bytes_used == 0


def test_element_popped_for_disconnected_blocked_client_is_pushed_back(clients: Clients) -> None:
    say(clients, "a> BLPOP q 0")
    peer = clients.peers["a"]
    clients.node.send(clients.node.peer(), "RPUSH q 1 2")
    clients.node.turn()
    peer.close()
    clients.settle()
    assert say(clients, "d> LRANGE q 0 -1") == [[b"1", b"2"]]


@pytest.mark.parametrize("command", ["BLPOP q 0", "BRPOP q 0", "BLMPOP 0 1 q RIGHT COUNT 2"])
def test_element_popped_for_client_of_dead_node_is_pushed_back_unless_maybe_delivered(
    clients: Clients, command: str
) -> None:
    name = command.split()[0].encode()
    other_node(clients, b"REDAN.WAIT." + name, b"n2/7/1", b"0", *command.encode().split())
    say(clients, "a> BLPOP q 0")
    index = clients.node.machine.index
    assert say(clients, "d> RPUSH q 1 2 3") == [3]
    clients.peers["a"].taken()
    left = say(clients, "d> LRANGE q 0 -1")
    other_node(clients, UNWAIT_NODE, b"n2/7/", b"%d" % clients.node.machine.index)
    assert say(clients, "d> LRANGE q 0 -1") == left, "it may have passed on what it knew of"
    assert b"n2/7/" not in waits_of(clients.node).lives
    clients = Clients()
    other_node(clients, b"REDAN.WAIT." + name, b"n2/7/1", b"0", *command.encode().split())
    say(clients, "d> RPUSH q 1 2 3")
    other_node(clients, UNWAIT_NODE, b"n2/7/", b"%d" % (index - 1))
    assert say(clients, "d> LRANGE q 0 -1") == [[b"1", b"2", b"3"]]


def test_leader_cancels_blocked_clients_of_unreachable_node(clients: Clients) -> None:
    node = clients.node
    other_node(clients, b"REDAN.WAIT.BLPOP", b"n2/7/1", b"0", b"BLPOP", b"q", b"0")
    say(clients, "a> BLPOP q 0")
    say(clients, "d> RPUSH q 1")
    node.replica.blocked.tidy()
    assert clients.peers["a"].taken() == []
    other_node(clients, b"REDAN.WAIT.BLPOP", b"n2/7/2", b"0", b"BLPOP", b"r", b"0")
    node.driver.missed["n2"] = 0
    for _ in range(2):
        node.replica.blocked.tidy()
        clients.settle()
        node.now_s += 1
    assert clients.peers["a"].taken() == [[b"q", b"1"]]


def declare_dead(clients: Clients) -> None:
    """Let the leader propose to end a wait of n2."""
    node = clients.node
    other_node(clients, b"REDAN.WAIT.BLPOP", b"n2/7/1", b"0", b"BLPOP", b"q", b"0")
    node.driver.missed["n2"] = 0
    for _ in range(2):
        node.replica.blocked.tidy()
        node.turn()
        node.now_s += 1


def test_leader_tells_a_node_of_no_commits_until_the_entry_that_declares_it_dead_is_applied(clients: Clients) -> None:
    declare_dead(clients)
    assert clients.node.driver.held_peers == ["n2"]
    clients.settle()
    assert (clients.node.driver.held_peers, len(waits_of(clients.node))) == ([], 0)


def test_paused_leader_declares_no_node_dead_and_so_withholds_no_commits(clients: Clients) -> None:
    node = clients.node
    say(clients, "d> CLIENT PAUSE 100000 WRITE")
    declare_dead(clients)
    assert node.driver.held_peers == []
    say(clients, "d> CLIENT UNPAUSE")
    assert len(waits_of(node)) == 1
    for _ in range(2):
        node.replica.blocked.tidy()
        clients.settle()
        node.now_s += 1
    assert (node.driver.held_peers, len(waits_of(node))) == ([], 0)


def test_deposed_leader_does_not_ask_its_successor_to_declare_a_node_dead(clients: Clients) -> None:
    node = clients.node
    declare_dead(clients)
    node.lead("n3", 2)
    node.refuse(NotLeading("n3"))
    clients.pass_ms(10)
    assert (node.driver.held_peers, len(waits_of(node))) == ([], 1)
    assert not node.replica.router.forwarder.waiting


@pytest.mark.parametrize("is_leader", [False, True])
def test_reply_waits_for_the_entries_of_earlier_terms_that_may_take_it_back(clients: Clients, is_leader: bool) -> None:
    node = clients.node
    say(clients, "a> BLPOP q 0")
    node.lead("n1" if is_leader else "n2", 2, is_leader=is_leader)
    node.driver.has_commit_of_term, node.driver.has_inherited_entries = False, is_leader
    other_node(clients, b"RPUSH", b"q", b"1")
    node.fire_timers()
    assert clients.peers["a"].taken() == []
    node.driver.has_commit_of_term, node.driver.has_inherited_entries = True, False
    node.fire_timers()
    assert clients.peers["a"].taken() == [[b"q", b"1"]]


def test_blpop_in_flight_at_leader_loss_is_answered_if_it_was_applied_and_resent_otherwise(clients: Clients) -> None:
    """The leader is lost with the command. If it had popped, the client gets its reply; otherwise it is sent again."""
    node = clients.node
    say(clients, "d> RPUSH q 1")
    a, b = Peer(901), Peer(902)
    node.send(a, "BLPOP q 0")
    node.turn()
    entry, batch = node.driver.queued.popleft()
    node.replica.runner.refused(batch, LOST)
    node.replica.runner.apply(entry, None)
    clients.settle()
    assert a.taken() == [[b"q", b"1"]]
    node.send(b, "BLPOP q 0")
    node.turn()
    node.refuse(LOST)
    node.driver.log.pop()
    clients.settle()
    assert b.taken() == []
    say(clients, "d> RPUSH q 2")
    assert b.taken() == [[b"q", b"2"]]


def test_follower_serves_blocked_client_from_its_own_log_after_catching_up(clients: Clients) -> None:
    node = clients.node
    say(clients, "a> BLPOP q 0")
    node.lead("n2", 2)
    node.driver.lag_entries = 1
    other_node(clients, b"RPUSH", b"q", b"1")
    clients.pass_ms(1)
    assert clients.peers["a"].taken() == []
    node.driver.lag_entries = 0
    clients.pass_ms(1)
    assert clients.peers["a"].taken() == [[b"q", b"1"]]


def test_blocked_client_receives_its_element_even_while_its_node_asks_whether_it_was_served(clients: Clients) -> None:
    node = clients.node
    say(clients, "a> BLPOP q 0")
    [wait] = waits_of(node)._waits
    node.lead("n2", 2)
    node.driver.lag_entries = 1
    other_node(clients, b"RPUSH", b"q", b"1")
    other_node(clients, DOUBT, wait)
    node.driver.lag_entries = 0
    clients.pass_ms(10)
    assert clients.peers["a"].taken() == [[b"q", b"1"]]


def test_blocked_client_is_still_served_after_its_node_was_wrongly_presumed_dead(clients: Clients) -> None:
    node = clients.node
    say(clients, "a> BLPOP q 0")
    other_node(clients, UNWAIT_NODE, node.replica.ids.incarnation, b"0")
    assert clients.peers["a"].taken() == []
    say(clients, "d> RPUSH q 1")
    assert clients.peers["a"].taken() == [[b"q", b"1"]]


def test_blocked_clients_time_out_on_idle_node(clients: Clients) -> None:
    say(clients, "a> BLPOP q 0.5")
    say(clients, "b> BLPOP q 0.2")
    clients.pass_ms(300)
    assert (clients.peers["a"].taken(), clients.peers["b"].taken()) == ([], [NULL_ARRAY])
    clients.pass_ms(300)
    assert clients.peers["a"].taken() == [NULL_ARRAY]


def test_blocking_command_returns_tryagain_when_too_many_clients_are_blocked(
    clients: Clients, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kvservice.state_machine.tables.blocked_clients.BYTES_MAX", 1000)
    assert say(clients, "a> BLPOP q 0") == []
    assert say(clients, "b> BLPOP q 0") == ["TRYAGAIN too many clients of the cluster wait for keys"]


def test_blocked_clients_receive_error_when_node_shuts_down(clients: Clients) -> None:
    say(clients, "a> BLPOP q 0")
    clients.node.replica.drain.begin()
    clients.settle()
    assert texts(clients.peers["a"].taken()) == ["CLUSTERDOWN The node is shutting down"]
    assert len(waits_of(clients.node)) == 0


def test_client_list_marks_blocked_client(clients: Clients) -> None:
    say(clients, "a> BLPOP q 5")
    [line] = say(clients, f"d> CLIENT LIST ID {clients.id_of('a')}")
    assert isinstance(line, Verbatim)
    assert b" flags=b " in line.text
    assert b" cmd=blpop " in line.text
    assert clients.node.replica.this_node.timed_clients == 1


# -- streams -----------------------------------------------------------------------------------------------------------


def test_xread_block_appends_to_log_only_when_it_must_wait(clients: Clients) -> None:
    node = clients.node
    say(clients, "d> XADD s 1-1 f 1")
    index = node.machine.index
    assert say(clients, "a> XREAD BLOCK 0 STREAMS s 0") == [[b"s", [[b"1-1", [b"f", b"1"]]]]]
    assert node.machine.index == index
    assert say(clients, "a> XREAD BLOCK 0 STREAMS s $") == []
    assert len(waits_of(node)) == 1


def test_xread_block_receives_first_new_entry_even_if_its_request_was_lost(clients: Clients) -> None:
    """A wait is lost with the leader, and another ended because its node was taken to be gone: both are asked anew."""
    node = clients.node
    say(clients, "d> XADD s 1-1 f 1")
    say(clients, "a> XREAD BLOCK 0 STREAMS s $")
    entry = [b"s", [[b"1-2", [b"f", b"2"]]]]
    b = Peer(901)
    node.send(b, "XREAD BLOCK 0 STREAMS s $")
    while not node.driver.queued:
        node.turn()
    node.refuse(LOST)
    node.driver.log.pop()
    other_node(clients, b"XADD", b"s", b"1-2", b"f", b"2")
    clients.settle()
    assert clients.peers["a"].taken() == [entry]
    assert b.taken() == [entry]


def test_xread_block_keeps_its_position_after_its_node_was_presumed_dead(clients: Clients) -> None:
    node = clients.node
    say(clients, "a> XREAD BLOCK 0 STREAMS s $")
    life = next(iter(waits_of(node).lives))
    machine = node.machine
    machine.begin_entry(machine.index + 1, 1, node.driver.now_ms, b"")
    for command in ([UNWAIT_NODE, life, b"0"], [b"XADD", b"s", b"1-1", b"f", b"1"]):
        machine.execute(0, machine.table.spec_for(command), [command])
    machine.end_entry()
    clients.settle()
    assert clients.peers["a"].taken() == [[b"s", [[b"1-1", [b"f", b"1"]]]]]


def block_workers(node, command):
    workers = [node.peer() for _ in range(4)]
    for worker in workers:
        assert node.run(worker, command) == []
    return workers


def disconnect(node, workers):
    for worker in workers:
        worker.close()
        node.connections.disconnected(worker)


@pytest.mark.parametrize("pushes", [["RPUSH q 0 1 2 3 4 5 6 7"], ["RPUSH q 0 1", "RPUSH q 2", "RPUSH q 3 4 5 6 7"]])
@pytest.mark.parametrize("command", ["BLPOP q 0", "BLMPOP 0 1 q LEFT COUNT 2"])
def test_elements_popped_for_disconnected_clients_return_in_their_original_order(command, pushes):
    node = FakeNode()
    workers = block_workers(node, command)
    for push in pushes:
        node.send(node.peer(), push)
        node.replica.router.flush()
    disconnect(node, workers)
    while node.driver.queued:
        node.commit(1)
        node.turn()
    assert node.run(node.peer(), "LRANGE q 0 -1") == [[b"%d" % number for number in range(8)]]


def test_pushing_back_popped_element_is_not_retried_after_key_changes_type():
    node = FakeNode()
    workers = block_workers(node, "BLPOP q 0")
    node.send(node.peer(), "RPUSH q job", "SET q text")
    disconnect(node, workers)
    for _ in range(5):
        node.run(node.peer(), "PING")
        node.fire_timers()
    assert sum(payload.count(b"REDAN.UNWAIT.LEFT") for payload in node.payloads()) == 1
