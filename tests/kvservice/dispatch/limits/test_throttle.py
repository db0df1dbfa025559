"""Which writes wait while the leader slows them, and for how long."""

from collections import Counter

import pytest

from kvservice.dispatch.limits.throttle import FORWARDED_COMMANDS_MAX, TICK_SECONDS, WAIT_SECONDS_MAX
from kvservice.dispatch.limits.write_costs import WriteCosts
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.reply import OK
from kvservice.protocol.session import Hold
from tests.kvservice.dispatch.forwarding.fake_cluster import cluster_led_by_n1
from tests.kvservice.fake_node import FakeNode

RATE = 0.4
SECONDS = {b"cheap": 20e-6, b"costly": 0.002, b"huge": 0.3, b"endless": 1000}


def slow_writes(replica, rate):
    replica.throttle.set_rate(rate, "n2")
    replica.status.set_slows_writes(rate > 0)


def use_up_tokens(replica):
    """Make the next writes wait for as long as the throttle allows."""
    slow_writes(replica, 1e-9)
    replica.client.ask(0, [[b"DEL", b"none"]], len)


class SlowedNode(FakeNode):
    """A leader on which a write is measured as taking the SECONDS of its key."""

    def __init__(self):
        super().__init__()
        slow_writes(self.replica, RATE)
        costs = self.replica.runner.write_costs
        costs.ran = lambda call, _: WriteCosts.ran(costs, call, sum(SECONDS[args[1]] for args in call.writes()))
        self.loads, self.written = {}, Counter()

    def load(self, key, count, depth=1):
        self.loads |= {self.peer(): [f"INCR {key}"] * depth for _ in range(count)}

    def tick(self, count=1, *, reconnects=False):
        for _ in range(count):
            for peer, lines in [*self.loads.items()]:
                self.written[peer] += len(peer.taken())
                if not (peer.pending or peer.holds):
                    peer.id = self.replica.ids.next_session_id() if reconnects else peer.id
                    self.send(peer, *lines)
            self.now_s += TICK_SECONDS
            self.fire_timers()
            self.turn()
            self.commit()
            self.connections.check_invariants()


LOADS = {"pipelines": ("costly", 8, 10), "deep": ("costly", 2, 500), "many": ("costly", 50, 1), "long": ("huge", 2, 1)}


@pytest.mark.parametrize("load", LOADS.values(), ids=LOADS)
@pytest.mark.parametrize("reconnects", [False, True])
def test_heavy_writers_share_the_rate_and_an_occasional_writer_hardly_waits(load, reconnects):
    node = SlowedNode()
    # New connections are judged by other new ones' writes of that command.
    occasional, write = node.peer(), "INCRBY cheap 1" if reconnects else "INCR cheap"
    node.run(occasional, write)
    node.load(*load)
    node.tick(100, reconnects=reconnects)
    node.written.clear()
    for number in range(2, 32):
        node.send(occasional, write)
        node.tick(reconnects=reconnects)
        assert occasional.taken() == [number]
        node.tick(19, reconnects=reconnects)
    assert node.written.total() * SECONDS[load[0].encode()] / 6 == pytest.approx(RATE, rel=0.3)
    assert min(node.written.values()) >= max(node.written.values()) / 3


def test_first_write_of_a_client_is_not_judged_by_much_larger_ones_of_the_same_command():
    node = SlowedNode()
    node.loads = {node.peer(): [f"SET huge {'x' * 1000}"] for _ in range(4)}
    node.tick(50)
    assert node.run(node.peer(), "SET cheap 1") == [OK]


def test_first_write_of_a_client_is_not_judged_by_the_writes_of_clients_that_stay_connected():
    node = SlowedNode()
    node.load("huge", 20)
    node.tick(1600)
    assert all(node.written[peer] for peer in node.loads)
    node.tick(300)
    assert node.run(node.peer(), "INCR cheap") == [1]


@pytest.mark.parametrize("between", [[], ["GET cheap"] * 50, ["EVAL", "REDAN.ONCE a b", "NONE"]])
def test_cheap_write_does_not_pay_for_the_costly_ones_behind_it(between):
    node = SlowedNode()
    writer = node.peer()
    node.run(writer, "INCR huge")
    node.tick(100)
    node.run(writer, "SET cheap 1", *between, *["INCR huge"] * 50)
    assert node.machine.databases[0].peek(b"huge") == 2


@pytest.mark.parametrize("is_follower_told", [False, True])
def test_slowed_pipeline_through_a_follower_runs_whole_and_in_order_across_a_change_of_leader(is_follower_told):
    cluster = cluster_led_by_n1()
    cluster.settle()
    leader, follower = cluster.nodes["n1"], cluster.nodes["n2"]
    slow_writes(leader.replica, 0.01)
    follower.replica.status.set_slows_writes(is_follower_told)
    follower.send(writer := follower.peer(), *["INCR k"] * 200)
    follower.send(writer, "INCR k")
    for _ in range(5):
        cluster.step()
    assert len(writer.replies) == (FORWARDED_COMMANDS_MAX if is_follower_told else 200)
    cluster.elect("n3")
    cluster.tell_all()
    cluster.settle()
    assert writer.taken() == [*range(1, 202)]


def test_one_very_expensive_write_does_not_stop_the_others():
    node = SlowedNode()
    node.load("endless", 1)
    node.tick(5)
    node.written.clear()
    node.tick(int(WAIT_SECONDS_MAX / TICK_SECONDS))
    assert node.written.total()


WRITES = {
    "plain": (["SET k 1"], [OK]),
    "mixed": (["INCR k", "GET k"], [1, b"1"]),
    "transaction": (["MULTI", "INCR k", "EXEC"], [[1]]),
    "script": (["EVAL return(redis.call('INCR','k')) 0"], [1]),
}


@pytest.mark.parametrize(("lines", "replies"), WRITES.values(), ids=WRITES)
@pytest.mark.parametrize("name", ["n1", "n2"])
@pytest.mark.parametrize("ending", ["no longer slowed", "its turn", "another leader"])
def test_slowed_write_waits_on_every_route_while_reads_go_on_and_then_runs_once(lines, replies, name, ending):
    cluster = cluster_led_by_n1(sends_batches=True)
    cluster.settle()
    leader, node = cluster.nodes["n1"], cluster.nodes[name]
    use_up_tokens(leader.replica)
    assert leader.connections.prepare_fast_path()[1:] == (True, False)
    node.send(writer := node.peer(), *lines)
    node.send(reader := node.peer(), "GET k")
    for _ in range(10):
        cluster.step()
    assert (reader.taken(), len(leader.replica.holds.sessions(Hold.THROTTLE))) == ([None], 1)
    if ending == "no longer slowed":
        slow_writes(leader.replica, 0)
    elif ending == "another leader":
        cluster.elect("n3")
        cluster.tell_all()
    cluster.pass_time(WAIT_SECONDS_MAX + 1 if ending == "its turn" else TICK_SECONDS)
    cluster.settle()
    node.send(reader, "GET k")
    cluster.settle()
    assert (writer.taken()[-len(replies) :], reader.taken()) == (replies, [b"1"])


def test_write_of_a_client_that_disconnects_while_it_is_slowed_is_dropped():
    node = FakeNode()
    use_up_tokens(node.replica)
    writer = node.peer()
    assert node.run(writer, "SET k 1") == []
    node.connections.disconnected(writer)
    node.now_s += 2 * WAIT_SECONDS_MAX
    node.fire_timers()
    assert node.run(node.peer(), "GET k") == [None]


def test_only_the_internal_commands_that_carry_data_of_clients_are_slowed():
    costs = WriteCosts(TABLE, float)

    def slowed(inner):
        specs = [spec for spec in TABLE.internal_specs if costs.kind_of(spec, [inner] * 6) is not None]
        return {spec.name.removesuffix(".growing").removesuffix(".scripted").removeprefix("redan.") for spec in specs}

    imports = {f"import.{name}" for name in ("batch", "keys", "packed", "piece", "replay")}
    assert slowed(b"REDAN.LOCK") == {"exec", "txn", "deleterange", "lease.set", *imports}
    assert slowed(b"SET") - slowed(b"REDAN.LOCK") == {"once"}


@pytest.mark.parametrize(("clients", "depth"), [(50, 1), (1, 500)])
def test_only_a_few_writes_of_an_unknown_cost_are_admitted_together(clients, depth):
    node = SlowedNode()
    node.tick(100)
    node.load("huge", clients, depth)
    node.tick()
    assert 1 <= node.machine.databases[0].peek(b"huge") <= 5
    assert node.replica.holds.sessions(Hold.THROTTLE)


def test_many_new_clients_go_on_as_soon_as_their_writes_turn_out_to_be_cheap():
    node = SlowedNode()
    node.tick(100)
    node.load("cheap", 100)
    node.tick(5)
    assert all(node.written[peer] for peer in node.loads)


def test_writes_do_not_pile_up_behind_a_long_entry():
    node = SlowedNode()
    node.run(node.peer(), "INCR huge")
    node.machine.set_paused(True)
    node.replica.runner.long_entries.on_paused()
    node.load("huge", 20)
    node.tick(1000)
    node.machine.set_paused(False)
    node.replica.pauses.end_entry()
    node.tick()
    assert 2 <= node.machine.databases[0].peek(b"huge") <= 3
