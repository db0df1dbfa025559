"""Commands that are not long run in several turns if together they would block the node."""

from itertools import pairwise

import pytest

from kvservice.dispatch.forwarding.received_batches import PAUSED_SECONDS_MAX
from kvservice.dispatch.router import OVERDUE_COMMIT_MS
from kvservice.protocol.encoding import encode_commands
from kvservice.state_machine.tables.registry import FeatureLevel
from replication.core.membership import Configuration, encode
from replication.core.messages import Entry, EntryKind
from replication.errors import NotLeading
from replication.feature_level import NEWEST_LEVEL
from tests.kvservice.dispatch.forwarding.fake_cluster import cluster_led_by_n1, link_from
from tests.kvservice.dispatch.slicing.long_work import next_slices
from tests.kvservice.fake_node import FakeNode, resp
from tests.kvservice.gateway.paired_nodes import SteppedNode

CLIENTS, DEPTH = 6, 3
ELEMENTS = CLIENTS * DEPTH + 1
FRONTS = [False, True]
PIPELINES = {
    "reads": ["LPOS list none"] * DEPTH,
    "writes": ["LREM same 1 x"] * DEPTH,
    "reads behind a write": ["SET key value", *["LPOS list none"] * DEPTH],
    "a transaction of reads": ["MULTI", *["LPOS list none"] * DEPTH, "EXEC"],
    "a transaction of writes": ["MULTI", *["LREM same 1 x"] * DEPTH, "EXEC"],
    "node commands": ["SLOWLOG GET"] * DEPTH,
}


def use_up_at_once(node):
    """Make every command that may be slow seem to take longer than a turn's budget."""
    runner = node.replica.runner
    runner.long_entries.first_slice_ns = runner.scheduler.budget_ns = runner.turn.budget_ns = 0
    node.ends_long_entries = False


def searches_of(node):
    """Return how many of the commands above have run."""
    removed = ELEMENTS - len(node.machine.databases[0].peek(b"same"))
    return node.machine.context.hits + removed + node.stats.of(node.machine.table.named(b"slowlog|get")).calls


def turns_of(node, count):
    """Run so many turns, of which each has the callbacks that were due at its start; yield after each."""
    for _ in range(count):
        if node.driver.queued and not node.machine.is_paused:
            node.commit(1)
        elif not node.machine.is_paused:
            node.end_round()
        due = [*node.soon, *(act for seconds, act in node.timers if seconds < 1)]
        node.soon.clear()
        node.timers[:] = [timer for timer in node.timers if timer[0] >= 1]
        for act in due:
            act()
        yield


def replies_to(pipeline, has_front, reads_at_once, *, has_time):
    """Return what each client gets, and the most commands that one turn has run."""
    stepped = SteppedNode(has_front=has_front)
    node = stepped.node
    node.driver.reads_at_once = reads_at_once
    clients = [stepped.connect() for _ in range(CLIENTS)]
    stepped.ask(clients[0], "RPUSH list a b c", "RPUSH same" + " x" * ELEMENTS)
    if not has_time:
        use_up_at_once(node)
    for client in clients:
        client.send([line.encode().split() for line in pipeline])
    counts = [0, searches_of(node), *(searches_of(node) for _ in turns_of(node, 200))]
    stepped.turn()
    replies = [client.taken() for client in clients]
    stepped.close()
    assert counts[-1] >= CLIENTS * DEPTH
    return replies, max(later - earlier for earlier, later in pairwise(counts))


@pytest.mark.parametrize("reads_at_once", [True, False], ids=["one node", "in rounds"])
@pytest.mark.parametrize("has_front", FRONTS)
@pytest.mark.parametrize("name", PIPELINES)
def test_commands_of_many_clients_get_same_replies_in_several_turns(name, has_front, reads_at_once):
    expected, _ = replies_to(PIPELINES[name], has_front, reads_at_once, has_time=True)
    replies, per_turn = replies_to(PIPELINES[name], has_front, reads_at_once, has_time=False)
    assert replies == expected
    assert per_turn < DEPTH


def test_no_client_sees_a_transaction_that_has_paused_between_its_commands():
    node = FakeNode()
    node.run(node.peer(), "RPUSH list a b c")
    use_up_at_once(node)
    writer, lengths, pongs = node.peer(), set(), 0
    node.send(writer, "MULTI", "LREM list 1 a", "LREM list 1 b", "LREM list 1 c", "EXEC")
    readers = []
    for _ in turns_of(node, 20):
        readers.append(node.peer())
        node.send(readers[-1], "LLEN list")
        node.send(pinging := node.peer(), "PING")
        pongs += node.machine.is_paused and len(pinging.taken())
    lengths.update(length for reader in readers for length in reader.taken())
    assert (lengths - {3}, writer.taken()[-1]) == ({0}, [1, 1, 1])
    assert pongs >= DEPTH


@pytest.mark.parametrize("lines", [["LREM list 1 none"] * DEPTH, ["REDAN.EXEC  " + "4 LREM list 1 none " * DEPTH]])
def test_entry_of_another_node_pauses_between_its_commands(lines):
    node = FakeNode()
    node.machine.tables.of(FeatureLevel).raise_to(NEWEST_LEVEL)
    use_up_at_once(node)
    payload = encode_commands([line.rstrip().encode().split(b" ") for line in lines])
    node.replica.runner.apply(Entry(1, 5, EntryKind.COMMANDS, 1, payload), None)
    assert sum(node.machine.is_paused for _ in turns_of(node, 20)) >= DEPTH - 1


def test_entries_that_are_committed_together_begin_in_different_turns():
    node = FakeNode()
    node.replica.runner.turn.budget_ns = 0
    apply = node.replica.runner.apply
    entries = [Entry(1, index, EntryKind.COMMANDS, 1, resp(f"SET key {index}")) for index in (1, 2)]
    assert ([apply(entry, None) for entry in entries], node.machine.index) == ([False, True], 1)
    next_slices(node)
    assert (node.machine.index, node.machine.is_paused) == (2, False)


def test_membership_change_never_waits_because_raft_node_goes_on_with_next_entry():
    node = FakeNode()
    node.replica.runner.long_entries.must_wait = lambda: True
    entry = Entry(1, 1, EntryKind.CONFIGURATION, 1, encode(Configuration(("n1",))))
    assert (node.replica.runner.apply(entry, None), node.machine.index) == (False, 1)


@pytest.mark.parametrize("state", [{"is_stalled": True}, {"leader_id": None}, {"commit_age_ms": OVERDUE_COMMIT_MS}])
def test_reads_run_at_once_if_no_entry_can_be_committed(state):
    node = FakeNode()
    use_up_at_once(node)
    vars(node.driver).update(state)
    node.send(reader := node.peer(), *PIPELINES["reads"])
    assert reader.taken() == [None] * DEPTH


@pytest.mark.parametrize("is_proposed", [False, True], ids=["in the open batch", "in an entry that is lost"])
def test_postponed_read_is_not_overtaken_by_next_one_after_change_of_leader(is_proposed):
    node = FakeNode()
    node.run(node.peer(), "RPUSH list a b")
    node.driver.reads_at_once, node.replica.runner.turn.claim_time = False, lambda: False
    reader = node.peer()
    for element in "ab":
        node.send(reader, f"LPOS list {element}")
        node.replica.router.flush()
    first, second = node.driver.reads
    node.driver.reads.clear()
    node.replica.runner.read(first)
    if is_proposed:
        node.turn()
    lost, node.driver.queued = node.driver.queued, type(node.driver.queued)()
    node.lead("n1", node.driver.term + 1, is_leader=True)
    node.replica.runner.read(second)
    node.turn()
    node.commit()
    node.driver.queued += lost
    node.refuse(NotLeading(None))
    for _ in range(5):
        node.fire_timers()
        node.turn()
        node.commit()
    assert reader.taken() == [0, 1]


@pytest.mark.parametrize(("paused_s", "entries"), [(0, 1), (PAUSED_SECONDS_MAX, 0)])
def test_leader_that_has_held_its_clients_for_long_also_holds_writes_of_followers(paused_s, entries):
    cluster = cluster_led_by_n1(sends_batches=True)
    cluster.settle()
    leader, follower = cluster.nodes["n1"], cluster.nodes["n2"]
    leader.replica.runner.long_entries.must_wait = lambda: True
    leader.send(leader.peer(), "INCR count")
    leader.turn()
    cluster.commit()
    cluster.pass_time(paused_s)
    follower.send(writer := follower.peer(), "INCR count")
    for _ in range(5):
        cluster.turn()
        link_from(cluster, "n2").carry()
        cluster.pass_time()
    assert len(leader.driver.queued) == entries
    leader.replica.runner.long_entries.must_wait = lambda: False
    while leader.machine.is_paused:
        cluster.pass_time()
    cluster.settle()
    assert (writer.taken(), leader.replica.paused_entries.since_s) == ([2], None)
