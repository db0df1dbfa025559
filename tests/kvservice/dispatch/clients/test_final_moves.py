"""A blocking move is never undone, and does not run for a client that may have gone."""

import pytest

from kvservice.commands.internal.blocked_clients import RESUME, UNWAIT_NODE
from kvservice.dispatch.clients.blocked import WITHDRAW_SECONDS
from kvservice.protocol.reply import NULL_ARRAY
from kvservice.state_machine.behaviour_levels import MOVES_ARE_FINAL
from kvservice.state_machine.tables.blocked_clients import BlockedClientTable
from tests.harness.work import steps_of
from tests.kvservice.dispatch.forwarding.test_follower_behind import Scene, change_leader
from tests.kvservice.dispatch.forwarding.test_outdated_node_state import install_snapshot
from tests.kvservice.state_machine.snapshot_copies import loaded_from

MOVE = "BLMOVE q mine LEFT RIGHT 0"
MOVES = [MOVE, "BRPOPLPUSH q mine 0", f"REDAN.ONCE.WAITING.BLMOVE id {MOVE}"]
LISTS = ("LRANGE q 0 -1", "LRANGE mine 0 -1")


def block(scene, line=MOVE, name="n2"):
    node = scene.cluster.nodes[name]
    peer = node.peer()
    peer.is_trusted = True
    node.send(peer, line)
    scene.cluster.settle()
    return peer


def declare_dead(scene):
    leader = scene.cluster.nodes[scene.cluster.leader]
    leader.replica.client.ask(0, [[UNWAIT_NODE, scene.follower.replica.ids.incarnation, b"0"]], list)
    scene.cluster.settle()


def leave(scene, peer, name="n2"):
    peer.close()
    scene.cluster.nodes[name].connections.disconnected(peer)


@pytest.mark.parametrize("move", MOVES)
@pytest.mark.parametrize("reads_first", [True, False])
def test_job_for_a_worker_on_a_dead_node_goes_to_the_next_worker_only(move, reads_first):
    scene = Scene()
    block(scene, move)
    second = block(scene, "BLMOVE q theirs LEFT RIGHT 0", "n3")
    scene.stand_still()
    if reads_first:
        assert scene.run("LRANGE mine 0 -1") == [[]]
    scene.run("RPUSH q job")
    assert (scene.run(*LISTS), second.taken()) == ([[b"job"], []], [])
    declare_dead(scene)
    assert (scene.run(*LISTS, "LRANGE theirs 0 -1"), second.taken()) == ([[], [], [b"job"]], [b"job"])


@pytest.mark.parametrize("move", MOVES)
@pytest.mark.parametrize("event", ["dies", "client leaves"])
def test_move_that_its_node_has_sent_is_not_undone(move, event):
    scene = Scene()
    scene.stand_still()
    scene.run("RPUSH q job")
    worker = block(scene, move)
    declare_dead(scene) if event == "dies" else scene.send_away(worker)
    assert scene.run(*LISTS) == [[], [b"job"]]


@pytest.mark.parametrize("name", ["n1", "n2"], ids=["leader", "follower"])
def test_worker_that_leaves_during_a_client_pause_moves_nothing_after_it(name):
    scene = Scene()
    worker, paused, leader = block(scene, name=name), scene.cluster.nodes[name], scene.cluster.nodes["n1"]
    paused.send(paused.peer(), "CLIENT PAUSE 60000 WRITE")
    scene.pass_time(0.2)
    leader.send(leader.peer(), "RPUSH q job")
    scene.cluster.settle()
    leave(scene, worker, name)
    scene.pass_time(2 * WITHDRAW_SECONDS)
    assert paused.replica.pauses.is_client_pause
    paused.send(paused.peer(), "CLIENT UNPAUSE")
    scene.pass_time(2 * WITHDRAW_SECONDS)
    assert scene.run(*LISTS) == [[b"job"], []]


def test_work_to_resume_woken_moves_grows_no_faster_than_their_number():
    def steps_for(count):
        scene = Scene()
        for _ in range(count):
            scene.follower.send(scene.follower.peer(), MOVE)
        scene.cluster.settle()
        steps = steps_of(lambda: scene.run(f"RPUSH q{' job' * (count + 1)}"))
        assert scene.run("LLEN mine") == [count]
        return steps

    assert steps_for(80) < 2.2 * steps_for(40)


def test_move_that_the_leader_has_served_is_not_undone_when_its_client_leaves():
    scene = Scene()
    worker, leader = block(scene, name="n1"), scene.cluster.nodes["n1"]
    leader.send(leader.peer(), "RPUSH q job")
    leader.turn()
    leave(scene, worker, "n1")
    scene.pass_time(WITHDRAW_SECONDS)
    assert scene.run(*LISTS) == [[], [b"job"]]


def test_move_in_flight_takes_no_job_that_is_pushed_after_its_client_has_left():
    scene = Scene()
    leader = scene.cluster.nodes["n1"]
    leader.send(worker := leader.peer(), MOVE)
    leader.turn()
    leave(scene, worker, "n1")
    assert scene.run("RPUSH q job", *LISTS) == [1, [b"job"], []]


@pytest.mark.parametrize("move", MOVES)
def test_follower_that_catches_up_moves_nothing_for_a_client_that_has_left(move):
    scene = Scene()
    worker = block(scene, move)
    scene.stand_still()
    scene.run("RPUSH q job")
    leave(scene, worker)
    scene.catch_up()
    assert scene.run(*LISTS, "BLPOP q 0") == [[b"job"], [], [b"q", b"job"]]


def test_resumption_that_waits_for_a_leader_is_dropped_when_its_client_leaves():
    scene = Scene()
    worker, cluster = block(scene), scene.cluster
    scene.stand_still()
    scene.run("RPUSH q job")
    del cluster.learn
    cluster.learn("n2")
    scene.follower.lead(None, cluster.term)
    scene.follower.turn()
    leave(scene, worker)
    cluster.tell("n2")
    scene.pass_time(WITHDRAW_SECONDS)
    assert scene.run(*LISTS) == [[b"job"], []]


def test_move_of_a_former_leader_is_not_served_without_it():
    scene = Scene()
    change = scene.cluster.elect
    change("n2")
    scene.cluster.tell_all()
    worker = block(scene)
    change_leader(scene)
    scene.stand_still()
    assert scene.run("RPUSH q job", *LISTS) == [1, [b"job"], []]
    scene.catch_up()
    assert (worker.taken(), scene.run(*LISTS)) == ([b"job"], [[], [b"job"]])


@pytest.mark.parametrize("event", [change_leader, lambda scene: install_snapshot(scene.cluster, "n2")])
def test_woken_move_is_resumed_after_a_failover_or_a_snapshot(event):
    scene = Scene()
    worker = block(scene)
    scene.stand_still()
    scene.run("RPUSH q job")
    event(scene)
    scene.catch_up()
    assert (worker.taken(), scene.run(*LISTS)) == ([b"job"], [[], [b"job"]])


def test_reservation_is_part_of_a_snapshot_and_of_the_digest():
    scene = Scene()
    block(scene, "BLMOVE q mine LEFT RIGHT 5")
    machine = scene.cluster.nodes["n1"].machine
    before = machine.tables.digest
    scene.stand_still()
    scene.run("RPUSH q job")
    copy = loaded_from(machine)
    assert copy.tables.digest == machine.tables.digest != before
    assert copy.tables.of(BlockedClientTable).due_ms == machine.tables.of(BlockedClientTable).due_ms


@pytest.mark.parametrize("later", ["BLPOP q 0", "BLMPOP 0 1 q LEFT COUNT 9", "BLMOVE q theirs LEFT RIGHT 0"])
@pytest.mark.parametrize("waits", [True, False])
def test_later_blocking_command_leaves_one_element_to_a_woken_move(later, waits):
    scene = Scene()
    worker = block(scene)
    other = block(scene, later, "n1") if waits else None
    scene.stand_still()
    scene.run("RPUSH q a")
    other = other or block(scene, later, "n1")
    assert other.taken() == []
    assert (scene.run("RPUSH q b", "LLEN q"), len(other.taken())) == ([2, 1], 1)
    scene.catch_up()
    assert len(worker.taken()) == 1


@pytest.mark.parametrize("thief", [["LPOP q"], ["MULTI", "BLPOP q 0", "EXEC"]])
def test_woken_move_keeps_its_place_if_a_command_that_cannot_block_takes_the_element(thief):
    scene = Scene()
    first, second = block(scene), block(scene, name="n1")
    scene.stand_still()
    assert b"a" in repr(scene.run("RPUSH q a", *thief)[-1]).encode()
    assert scene.run("LLEN q") == [0]
    scene.catch_up()
    scene.run("RPUSH q b")
    assert (first.taken(), second.taken()) == ([b"b"], [])


@pytest.mark.parametrize("is_taken", [False, True])
def test_woken_move_times_out_only_if_its_element_is_gone(is_taken):
    scene = Scene()
    worker = block(scene, "BLMOVE q mine LEFT RIGHT 1")
    scene.stand_still()
    scene.run("RPUSH q job")
    scene.cluster.nodes["n1"].driver.now_ms += 2000
    scene.run("LPOP q" if is_taken else "SET other 1")
    scene.catch_up()
    scene.run("SET other 2")
    assert worker.taken() == [NULL_ARRAY if is_taken else b"job"]


def test_workers_of_all_nodes_get_equal_shares_and_only_those_of_followers_need_a_further_entry():
    scene, jobs = Scene(), dict.fromkeys(("n1", "n2", "n3"), 0)
    workers = {name: block(scene, name=name) for name in jobs}
    entries = dict.fromkeys(jobs, 0)
    for _ in range(30):
        before = len(scene.cluster.log)
        scene.run("RPUSH q job")
        [name] = [name for name, worker in workers.items() if worker.taken()]
        workers[name] = block(scene, name=name)
        jobs[name] += 1
        entries[name] += len(scene.cluster.log) - before
    assert (jobs, entries) == ({"n1": 10, "n2": 10, "n3": 10}, {"n1": 20, "n2": 30, "n3": 30})


def test_below_level_9_a_push_serves_every_move_and_the_death_of_its_node_undoes_it():
    scene = Scene(MOVES_ARE_FINAL - 1)
    block(scene)
    scene.stand_still()
    assert scene.run("RPUSH q job", *LISTS) == [1, [], [b"job"]]
    declare_dead(scene)
    assert scene.run(*LISTS) == [[b"job"], []]
    assert not any(RESUME in entry.payload for entry in scene.cluster.log)
