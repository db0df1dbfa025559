"""Popped elements that are put back share the fate of their key, and reach no second client."""

import pytest

from kvservice.commands.internal.blocked_clients import UNWAIT_NODE
from kvservice.dispatch.clients.blocked import OLD_MS
from kvservice.protocol.reply import ErrorReply
from kvservice.state_machine.behaviour_levels import PUTTING_BACK_FOLLOWS_DELETIONS
from kvservice.state_machine.draft import Draft
from kvservice.state_machine.tables.blocked_clients import BlockedClientTable
from kvservice.state_machine.tables.registry import FeatureLevel
from replication.feature_level import NEWEST_LEVEL
from tests.kvservice.dispatch.clients.test_final_moves import block, declare_dead, leave
from tests.kvservice.dispatch.forwarding.test_follower_behind import POPS, Scene, change_leader
from tests.kvservice.dispatch.forwarding.test_outdated_node_state import install_snapshot
from tests.kvservice.fake_node import FakeNode
from tests.kvservice.state_machine.snapshot_copies import loaded_from

DELETIONS = [
    ["DEL q"],
    ["UNLINK other q"],
    ["DELEX q"],
    ["FLUSHDB"],
    ["FLUSHALL"],
    ["PEXPIRE q -1"],
    ["MULTI", "DEL q", "EXEC"],
    ["SET q text", "GETDEL q"],
    ["RPUSH other x", "RENAME other q", "LPOP q"],
    ["RPUSH other x", "COPY other q", "LPOP q"],
    ["RPUSH other 1", "SORT other STORE q", "LPOP q"],
    ["ZADD other 1 x", "ZUNIONSTORE q 1 other", "ZPOPMIN q"],
    ["ZUNIONSTORE q 1 missing"],
    ["RPUSH q x", "REDAN.EVICTED q"],
    ["REDAN.DELETERANGE p r 0"],
]


def ask(scene, *lines):
    """Run commands on the leader, which may be internal."""
    node = scene.cluster.nodes[scene.cluster.leader]
    peer = node.peer()
    peer.is_trusted = True
    node.send(peer, *lines)
    scene.cluster.settle()
    replies = peer.taken()
    assert not any(isinstance(reply, ErrorReply) for reply in replies), replies
    return replies


def popped(*pushes, pop="BLPOP q 0", level=NEWEST_LEVEL):
    """Return a scene in which a follower's log stands still, and that follower's client, which has been served."""
    scene = Scene(level)
    worker = scene.pop(pop)
    scene.stand_still()
    scene.run("MULTI", *(pushes or [POPS[pop][0]]), "EXEC")
    return scene, worker


def pass_ms(scene, duration_ms):
    for node in scene.cluster.nodes.values():
        node.driver.now_ms += duration_ms


@pytest.mark.parametrize("deletion", DELETIONS, ids=" ".join)
@pytest.mark.parametrize("pop", ["BLPOP q 0", "BZPOPMIN q 0"])
def test_element_is_not_put_back_after_its_key_was_deleted_or_overwritten(pop, deletion):
    scene, _worker = popped(pop=pop)
    ask(scene, *deletion)
    declare_dead(scene)
    assert scene.run("EXISTS q") == [0]


@pytest.mark.parametrize("pop", POPS)
@pytest.mark.parametrize("is_deleted", [False, True])
@pytest.mark.parametrize("way", ["node dies", "client is sent away", "client leaves"])
def test_every_pop_returns_with_the_ttl_of_its_key_unless_that_is_deleted(pop, way, is_deleted):
    scene, worker = popped(POPS[pop][0], "PEXPIRE q 5000", pop=pop)
    scene.run("DEL q" if is_deleted else "DEL other")
    if way == "client leaves":
        leave(scene, worker)
        del scene.cluster.learn
        scene.cluster.settle()
    else:
        declare_dead(scene) if way == "node dies" else scene.send_away(worker)
    assert scene.run("PTTL q") == [-2 if is_deleted else 5000]


@pytest.mark.parametrize("is_deleted", [False, True])
def test_deletion_covers_what_a_single_node_pops_at_once_for_a_client_that_leaves(is_deleted):
    node = FakeNode()
    node.machine.tables.of(FeatureLevel).raise_to(NEWEST_LEVEL)
    node.run(node.peer(), "RPUSH q job", "PEXPIRE q 5000")
    node.send(worker := node.peer(), "BLPOP q 0")
    node.turn()
    worker.close()
    node.connections.disconnected(worker)
    node.run(node.peer(), "DEL q" if is_deleted else "DEL other")
    assert node.run(node.peer(), "PTTL q") == [-2 if is_deleted else 5000]


@pytest.mark.parametrize(
    ("before", "after", "ttl_ms"),
    [
        (["PEXPIRE q 1000"], [], -2),
        ([], ["PEXPIRE q 1000"], -2),
        ([], ["PEXPIRE q 5000"], 3000),
        ([], ["PEXPIRE q 1000 XX"], -1),
        (["PEXPIRE q 5000"], ["PEXPIRE q 1000 GT"], 3000),
        (["PEXPIRE q 1000"], ["PERSIST q"], -1),
        (["RPUSH q second", "PEXPIRE q 1000"], ["PEXPIRE q 5000", "LPOP q"], 3000),
        (["RPUSH q second"], ["PEXPIRE q 1000"], -2),
    ],
)
def test_element_has_the_expiry_time_that_its_key_was_given_last(before, after, ttl_ms):
    scene, _worker = popped("RPUSH q job", *before)
    ask(scene, "PING", *after)
    pass_ms(scene, 2000)
    declare_dead(scene)
    assert scene.run("PTTL q") == [ttl_ms]


@pytest.mark.parametrize("ending", ["DEL q", "PEXPIRE q 1"])
def test_only_elements_that_were_popped_after_a_deletion_or_expiry_return(ending):
    scene, _worker = popped("RPUSH q old")
    scene.run(ending)
    pass_ms(scene, 10)
    scene.pop()
    scene.run("RPUSH q new newer", "PEXPIRE q 5000")
    declare_dead(scene)
    assert scene.run("LRANGE q 0 -1") == [[b"new", b"newer"]]


@pytest.mark.parametrize(
    ("change", "db", "key"), [("RENAME q r", 0, "r"), ("MOVE q 1", 1, "q"), ("SWAPDB 0 1", 1, "q")]
)
def test_element_follows_its_key_to_another_name_or_database(change, db, key):
    scene, _worker = popped("RPUSH q a b")
    scene.run(change)
    declare_dead(scene)
    assert scene.run("EXISTS q", f"SELECT {db}", f"LRANGE {key} 0 -1")[::2] == [0, [b"a", b"b"]]


def test_deletion_in_another_database_does_not_cover_the_element():
    scene, _worker = popped()
    scene.run("SELECT 1", "DEL q", "FLUSHDB")
    declare_dead(scene)
    assert scene.run("LLEN q") == [1]


@pytest.mark.parametrize(("line", "ttl_ms"), [("DEL q", -2), ("PEXPIRE q 5000", 5000), ("DEL other", -1)])
@pytest.mark.parametrize("is_snapshot_first", [False, True])
def test_fate_of_an_element_is_the_same_after_a_snapshot_and_a_failover(line, ttl_ms, is_snapshot_first):
    scene, _worker = popped()
    for step in (0, 1):
        scene.run(line) if step == is_snapshot_first else install_snapshot(scene.cluster, "n3")
    first, third = (scene.cluster.nodes[name].machine for name in ("n1", "n3"))
    assert loaded_from(first).tables.digest == first.tables.digest == third.tables.digest
    change_leader(scene)
    declare_dead(scene)
    assert scene.run("PTTL q") == [ttl_ms]


@pytest.mark.parametrize(("line", "ttl_ms"), [("DEL q", -2), ("PEXPIRE q 5000", 5000)])
def test_write_of_a_script_covers_the_element_on_the_leader_that_has_drafted_it(line, ttl_ms):
    scene, _worker = popped()
    leader = scene.cluster.nodes["n1"]
    machine, args = leader.machine, line.encode().split()
    draft = Draft(machine, machine.new_context())
    draft.begin(machine.clock.stamp_ms, follows_watches=False)
    with draft.open():
        draft.write(machine.table.spec_for(args), args)
    entry, untouched = draft.finish(), loaded_from(machine).tables.digest
    assert untouched == scene.cluster.nodes["n3"].machine.tables.digest
    machine.begin_entry(machine.index, machine.term, machine.clock.stamp_ms, entry.payload)
    entry.apply(machine)
    machine.end_entry()
    declare_dead(scene)
    assert scene.run("PTTL q") == [ttl_ms]


def test_databases_report_nothing_once_the_pops_are_confirmed():
    scene = Scene()
    scene.run("RPUSH q a b")
    scene.pop()
    machine = scene.cluster.nodes["n1"].machine
    assert machine.databases[0].blocked_clients is not None
    scene.tidy()
    assert (machine.databases[0].blocked_clients, machine.tables.of(BlockedClientTable).digest) == (None, 0)


def test_below_level_9_an_element_returns_to_a_deleted_key():
    scene, _worker = popped(level=PUTTING_BACK_FOLLOWS_DELETIONS - 1)
    scene.run("DEL q")
    declare_dead(scene)
    assert scene.run("LLEN q") == [1]


def test_follower_delivers_an_element_only_once_its_disk_has_the_entry():
    scene = Scene()
    worker, scene.follower.driver.unsynced_entries = scene.pop(), 1
    scene.follower.driver.applied_index = 0
    scene.run("RPUSH q job")
    assert worker.taken() == []
    scene.follower.driver.unsynced_entries = 0
    scene.pass_time(0)
    assert worker.taken() == [[b"q", b"job"]]


def test_follower_whose_disk_hangs_sends_its_client_away_and_puts_the_element_back():
    scene = Scene()
    worker, driver = scene.pop(), scene.follower.driver
    driver.unsynced_entries, driver.is_disk_hung = 1, True
    scene.run("RPUSH q job")
    assert (worker.is_closed, worker.taken(), scene.run("LRANGE q 0 -1")) == (True, [], [[b"job"]])


def stall(scene):
    pass_ms(scene, OLD_MS)


def append_change_of_members(scene):
    scene.follower.driver.has_unapplied_configuration = True


def apply_change_of_members(scene):
    scene.follower.machine.configuration = b"other members"


def send_snapshot(scene):
    install_snapshot(scene.cluster, "n2")


@pytest.mark.parametrize("event", [stall, append_change_of_members, apply_change_of_members, send_snapshot])
@pytest.mark.parametrize("is_declared_dead", [True, False])
def test_element_reaches_one_client_if_a_follower_learns_of_its_pop_while_it_is_declared_dead(event, is_declared_dead):
    scene, first = popped()
    second, cluster = block(scene, "BLPOP q 0", "n3"), scene.cluster
    if is_declared_dead:
        cluster.nodes["n1"].replica.client.ask(0, [[UNWAIT_NODE, scene.follower.replica.ids.incarnation, b"0"]], list)
        cluster.nodes["n1"].turn()
    del cluster.learn
    event(scene)
    cluster.learn("n2")
    for _ in range(3):
        cluster.pass_time()
    cluster.settle()
    scene.pass_time(0)
    job = [[b"q", b"job"]]
    assert (first.taken(), second.taken()) == (([], job) if is_declared_dead else (job, []))
