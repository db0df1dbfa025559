"""What clients get from a node that applies one paused entry after the other, and does not catch up."""

import pytest

from kvservice.commands.internal.key_ranges import AT_ONCE_KEYS, KEYS, RANGE, UP
from replication.core.messages import Entry, EntryKind
from tests.kvservice.fake_node import START_MS, FakeNode, resp


def with_endless_backlog(node):
    runner = node.replica.runner
    runner.long_entries.first_slice_ns = runner.scheduler.budget_ns = 0

    def apply_next():
        payload = resp("INCR a", "LREM none 1 x", "LREM none 1 x", "INCR b")
        assert runner.apply(Entry(1, node.machine.index + 1, EntryKind.COMMANDS, START_MS, payload), None)

    node.driver.applied = apply_next
    apply_next()
    return node


def apply_entries(node, count):
    last = node.machine.index + count
    while node.machine.index < last:
        node.fire_timers()
        node.turn()


@pytest.mark.parametrize("read_mode", ["stale", "linearizable"])
@pytest.mark.parametrize("lines", [["MGET a b"], ["GET a", "MGET a b"], ["MULTI", "GET a", "GET b", "EXEC"]])
def test_stale_read_runs_when_the_current_entry_has_ended(read_mode, lines):
    node = FakeNode(read_mode=read_mode)
    node.lead("n2", 2)
    reader = with_endless_backlog(node).peer()
    reader.is_stale = None if read_mode == "stale" else True
    node.send(reader, *lines)
    apply_entries(node, 1)
    assert reader.taken()[-1:] == [[b"1", b"1"]]


def test_stale_read_of_a_range_gets_its_sorted_keys_between_entries():
    node = FakeNode(read_mode="stale")
    for number in range(AT_ONCE_KEYS + 1):
        node.machine.databases[0].set(b"%05d" % number, b"v")
    reader = with_endless_backlog(node).peer()
    reader.is_trusted = True
    node.connections.submit(reader, [[RANGE, b"", b"", b"1", KEYS, UP]], None)
    apply_entries(node, 500)
    assert "00000" in str(reader.taken())


def test_leader_that_may_read_at_once_holds_consistent_reads_until_it_has_caught_up():
    node = with_endless_backlog(FakeNode())
    node.send(reader := node.peer(), "GET a")
    apply_entries(node, 5)
    assert reader.taken() == []


def test_former_leader_forwards_the_commands_that_it_has_held():
    node = with_endless_backlog(FakeNode())
    node.send(client := node.peer(), "GET a", "SET k v")
    node.driver.reads_at_once = False
    node.lead("n2", 2)
    node.turn()
    assert client.forwarded_calls == 1
