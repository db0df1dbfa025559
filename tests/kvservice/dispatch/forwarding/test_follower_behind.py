"""What is popped for the clients of a follower whose log stands still is put back once, whatever else happens."""

import pytest

from kvservice.commands.internal.blocked_clients import UNWAIT_NODE
from kvservice.dispatch.clients.blocked import WITHDRAW_SECONDS
from kvservice.dispatch.clients.confirmations import INTERVAL_SECONDS
from kvservice.node.commands.registry import TABLE
from kvservice.state_machine.tables.blocked_clients import GIVEN_MAX, GIVEN_MS, BlockedClientTable
from kvservice.state_machine.tables.registry import FeatureLevel
from replication.feature_level import NEWEST_LEVEL
from tests.kvservice.dispatch.forwarding.fake_cluster import cluster_led_by_n1
from tests.kvservice.dispatch.forwarding.test_outdated_node_state import install_snapshot, run

LIST, SORTED_SET = ("RPUSH q job", "LRANGE q 0 -1"), ("ZADD q 1 job", "ZRANGE q 0 -1")
POPS = {
    "BLPOP q 0": LIST,
    "brpop q 0": LIST,
    "BLMPOP 0 1 q LEFT": LIST,
    "BZPOPMIN q 0": SORTED_SET,
    "BZPOPMAX q 0": SORTED_SET,
    "BZMPOP 0 1 q MIN": SORTED_SET,
}


class Scene:
    """Three nodes, of which n2 applies nothing from ``stand_still`` to ``catch_up``."""

    def __init__(self, level=NEWEST_LEVEL, *, sends_batches=True):
        self.cluster = cluster = cluster_led_by_n1(sends_batches=sends_batches)
        for node in cluster.nodes.values():
            node.machine.tables.of(FeatureLevel).raise_to(level)
        cluster.settle()
        self.follower = cluster.nodes["n2"]

    def stand_still(self):
        learn = self.cluster.learn
        self.cluster.learn = lambda name, count=None: None if name == "n2" else learn(name, count)

    def catch_up(self):
        del self.cluster.learn
        self.pass_time(WITHDRAW_SECONDS)

    def pass_time(self, seconds):
        self.cluster.pass_time(seconds)
        self.cluster.settle()

    def run(self, *lines):
        return run(self.cluster, self.cluster.leader, *lines)

    def pop(self, line="BLPOP q 0", name="n2"):
        peer = self.cluster.nodes[name].peer()
        self.cluster.nodes[name].send(peer, line)
        self.cluster.settle()
        return peer

    def send_away(self, worker):
        self.follower.driver.lag_entries = 1000
        worker.close()
        self.follower.connections.disconnected(worker)
        for listener in self.follower.replica.status.on_cut_off:
            listener()
        self.follower.replica.status.is_cut_off = True
        self.pass_time(WITHDRAW_SECONDS)
        self.pass_time(self.follower.config.outcome_timeout_ms / 1000)
        self.follower.driver.lag_entries = 0

    def tidy(self, name="n2"):
        for _ in range(2):
            self.cluster.nodes[name].replica.blocked.tidy()
            self.pass_time(INTERVAL_SECONDS)

    def kept(self):
        return len(self.cluster.nodes[self.cluster.leader].machine.tables.of(BlockedClientTable).kept_for(b""))


def test_these_tests_cover_every_command_whose_elements_can_be_put_back():
    names = {spec.name for spec in TABLE.specs if spec.blocking is not None and spec.blocking.is_pop}
    assert {pop.split()[0].lower() for pop in POPS} == names


@pytest.mark.parametrize("blocks", [True, False], ids=["blocked", "popped at once"])
@pytest.mark.parametrize("pop", POPS)
def test_job_popped_for_client_of_follower_that_is_behind_is_put_back_once(pop, blocks):
    scene, (push, listing) = Scene(), POPS[pop]
    worker = scene.pop(pop) if blocks else None
    scene.stand_still()
    scene.run(push)
    worker = worker or scene.pop(pop)
    assert scene.run(listing) == [[]]
    scene.send_away(worker)
    assert scene.run(listing) == [[b"job"]]
    scene.catch_up()
    assert (scene.run(listing), worker.taken(), scene.kept()) == ([[b"job"]], [], 0)


def change_leader(scene):
    scene.cluster.elect("n3")
    scene.cluster.tell_all()
    scene.cluster.settle()


def declare_dead_with_all_entries_applied(scene):
    """Do what a new leader does if the follower misses some heartbeats."""
    leader = scene.cluster.nodes[scene.cluster.leader]
    leader.replica.client.ask(0, [[UNWAIT_NODE, scene.follower.replica.ids.incarnation, b"1000"]], list)
    scene.cluster.settle()


def serve_many_others_much_later(scene):
    leader = scene.cluster.nodes["n1"]
    leader.driver.now_ms += 100 * GIVEN_MS
    for _ in range(GIVEN_MAX + 1):
        leader.send(leader.peer(), "BLPOP other 0")
    leader.turn()
    scene.cluster.commit()
    assert scene.run(*["RPUSH other job"] * (GIVEN_MAX + 1), "LLEN other")[-1] == 0
    scene.tidy("n1")


@pytest.mark.parametrize(
    "event",
    [
        change_leader,
        declare_dead_with_all_entries_applied,
        pytest.param(serve_many_others_much_later, marks=pytest.mark.slow),
        Scene.tidy,
    ],
)
def test_job_is_put_back_despite_event_before_follower_notices_that_it_is_behind(event):
    scene = Scene()
    worker = scene.pop()
    scene.stand_still()
    scene.run("RPUSH q job")
    event(scene)
    scene.send_away(worker)
    assert scene.run("LRANGE q 0 -1") == [[b"job"]]


def test_job_that_was_put_back_is_not_put_back_again_after_a_snapshot():
    scene = Scene()
    worker = scene.pop()
    scene.stand_still()
    scene.run("RPUSH q job")
    scene.send_away(worker)
    install_snapshot(scene.cluster, "n2")
    scene.catch_up()
    assert scene.run("LRANGE q 0 -1") == [[b"job"]]


def test_job_delivered_from_reply_of_leader_is_neither_put_back_nor_kept():
    scene = Scene(sends_batches=False)
    scene.stand_still()
    scene.run("RPUSH q first second")
    assert scene.pop().taken() == [[b"q", b"first"]]
    leader = scene.cluster.nodes["n1"]
    leader.replica.client.ask(0, [[UNWAIT_NODE, scene.follower.replica.ids.incarnation, b"0"]], list)
    assert (scene.run("LRANGE q 0 -1"), scene.kept()) == ([[b"second"]], 1)
    scene.tidy()
    assert scene.kept() == 0


@pytest.mark.parametrize("name", ["n1", "n2"])
def test_delivered_jobs_are_confirmed_with_one_entry_and_then_forgotten(name):
    scene = Scene()
    workers = [scene.pop(name=name) for _ in range(3)]
    scene.run("RPUSH q a b c")
    assert ([len(worker.taken()) for worker in workers], scene.kept()) == ([1, 1, 1], 3)
    entries = len(scene.cluster.log)
    scene.tidy(name)
    scene.tidy(name)
    assert (scene.kept(), len(scene.cluster.log)) == (0, entries + 1)


def test_replies_kept_for_earlier_run_of_node_are_forgotten_after_its_restart():
    scene = Scene()
    scene.run("RPUSH q job")
    scene.pop()
    assert scene.kept() == 1
    scene.follower.replica.ids.begin_incarnation("n2", 99)
    scene.tidy()
    assert (scene.kept(), scene.run("LLEN q")) == (0, [0])


@pytest.mark.parametrize("blocks", [True, False], ids=["blocked", "popped at once"])
@pytest.mark.parametrize("pop", POPS)
def test_follower_that_stops_while_it_is_behind_puts_job_back_and_does_not_deliver_it(pop, blocks):
    scene, (push, listing) = Scene(), POPS[pop]
    worker = scene.pop(pop) if blocks else None
    scene.stand_still()
    scene.run(push)
    worker = worker or scene.pop(pop)
    for step in (scene.follower.replica.drain.begin, scene.follower.replica.drain.end):
        step()
        scene.cluster.settle()
    assert scene.run(listing) == [[b"job"]]
    scene.catch_up()
    assert (scene.run(listing), worker.taken()) == ([[b"job"]], [])


@pytest.mark.parametrize("leaves", [True, False])
def test_follower_that_catches_up_while_it_stops_puts_job_back_only_if_its_client_has_left(leaves):
    scene = Scene()
    worker = scene.pop()
    scene.stand_still()
    scene.run("RPUSH q job")
    scene.follower.replica.drain.begin()
    if leaves:
        worker.close()
    scene.catch_up()
    scene.follower.replica.drain.end()
    scene.cluster.settle()
    assert (scene.run("LLEN q"), worker.taken()) == (([1], []) if leaves else ([0], [[b"q", b"job"]]))


@pytest.mark.parametrize("loses_leader", [False, True])
def test_follower_that_never_catches_up_delivers_job_after_entries_that_were_committed_with_it(loses_leader):
    scene = Scene()
    worker, driver = scene.pop(), scene.follower.driver
    driver.lag_entries = 2
    scene.run("RPUSH q job")
    steps = [(0, 2), (1, 2), (0, None), (1, 2), (2, 2)] if loses_leader else [(0, 2), (1, 2), (1, 2)]
    for applied, lag in steps:
        assert worker.taken() == []
        driver.applied_index, driver.lag_entries = driver.applied_index + applied, lag
        scene.cluster.pass_time()
    assert worker.taken() == [[b"q", b"job"]]
