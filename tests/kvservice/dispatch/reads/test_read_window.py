"""A ReadIndex round starts only when none is running and most clients of the last round have sent another read."""

from __future__ import annotations

from kvservice.dispatch.reads.read_window import ROUNDS_OFF_MAX, ReadWindow
from replication.errors import NotLeading, Stopped
from tests.kvservice.fake_node import FakeNode, Peer, texts


def readers(count: int) -> tuple[FakeNode, list[Peer]]:
    """Return a leader with peers, and so many callers, who have been answered in one round."""
    node = FakeNode()
    node.driver.reads_at_once = False
    callers = [node.peer() for _ in range(count)]
    ask(node, callers)
    node.end_round()
    for caller in callers:
        assert caller.taken() == [None]
    return node, callers


def ask(node: FakeNode, callers: list[Peer]) -> None:
    """Let callers read, each in a turn of its own, the first turn at the end."""
    for caller in callers:
        node.send(caller, "GET k")
    node.turn()


def rounds(node: FakeNode) -> list[int]:
    """Return how many reads each round under way has."""
    return [len(batch.calls) for batch in node.driver.reads]  # type: ignore[attr-defined]


def test_batch_of_reads_waits_until_most_clients_of_previous_batch_have_sent_another_read() -> None:
    node, callers = readers(16)
    for caller in callers[:13]:
        ask(node, [caller])
        assert rounds(node) == []
    ask(node, callers[13:14])
    assert rounds(node) == [14]
    # Who comes late, and the next round of the others, share one.
    ask(node, callers[14:])
    assert rounds(node) == [14]
    node.end_round()
    ask(node, callers[:13])
    assert rounds(node) == [15]


def test_waiting_reads_start_read_index_round_when_batching_delay_ends() -> None:
    node, callers = readers(4)
    ask(node, callers[:3])
    assert rounds(node) == []
    node.fire_timers()
    node.turn()
    assert rounds(node) == [3]


def test_reads_of_a_single_client_are_never_delayed_for_batching() -> None:
    node, callers = readers(1)
    assert not node.timers
    ask(node, callers)
    assert rounds(node) == [1]


def test_timer_left_from_earlier_batch_of_reads_does_not_start_next_batch_early() -> None:
    node, callers = readers(2)
    timers, node.timers = node.timers, []
    ask(node, callers)
    node.end_round()
    ask(node, callers[:1])
    for _seconds, act in timers:
        act()
    node.turn()
    assert rounds(node) == []


def test_arriving_write_ends_the_batching_delay_of_waiting_reads() -> None:
    node, callers = readers(4)
    ask(node, callers[:1])
    assert rounds(node) == []
    node.send(node.peer(), "SET k v")
    node.turn()
    assert rounds(node) == [1]


def test_reads_waiting_for_read_index_are_retried_after_leadership_loss() -> None:
    node, callers = readers(2)
    ask(node, callers)
    ask(node, callers[:1])
    node.lead("n2", 2)
    node.refuse_reads()
    node.lead("n1", 3, is_leader=True)
    for _ in range(2):
        node.turn()
        node.commit()
        node.end_round()
    assert [caller.taken() for caller in callers] == [[None, None], [None]]


def test_read_queued_behind_read_index_round_is_rejected_when_node_stops() -> None:
    node, callers = readers(2)
    ask(node, callers[:1])
    node.fire_timers()
    node.turn()
    assert rounds(node) == [1]
    node.driver.is_stopped = True
    ask(node, callers[1:])
    assert texts(callers[1].taken()) == ["CLUSTERDOWN The node is shutting down"]


def test_failed_read_index_round_does_not_delay_next_round() -> None:
    node, callers = readers(2)
    ask(node, callers)
    node.replica.runner.refused(node.driver.reads.popleft(), NotLeading("n2"))
    assert node.replica.router.calls_open == 0
    ask(node, [node.peer()])
    assert rounds(node) == [1]


def test_shutdown_answers_reads_that_are_waiting_to_be_batched() -> None:
    node, callers = readers(4)
    ask(node, callers[:1])
    assert rounds(node) == []
    node.replica.router.flush()
    assert rounds(node) == [1]
    node.driver.is_stopped = True
    node.replica.runner.refused(node.driver.reads.popleft(), Stopped())
    assert texts(callers[0].taken()) == ["CLUSTERDOWN The node is shutting down"]


def test_reads_are_delayed_for_batching_less_often_while_batches_do_not_fill() -> None:
    timers = []
    window = ReadWindow(lambda _seconds, act: timers.append(act), lambda: 0)
    opened = []
    for round_number in range(200):
        if window.open(4, 0):
            opened.append(round_number)
            timers.pop()()
        else:
            assert window.enough == 0
    assert opened == [0, 2, 5, 10, 19, 36, 69, 134, 199]
    assert opened[-1] - opened[-2] == ROUNDS_OFF_MAX + 1
    # One that fills makes them usual again.
    while not window.open(4, 0):
        pass
    window.close(4)
    assert window.open(4, 0)
    timers.pop()()
    assert not window.open(4, 0)
    assert window.open(4, 0)
