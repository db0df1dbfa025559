"""A ReadIndex round starts only when none is running and most clients of the last round have sent another read."""

from __future__ import annotations

from kvservice.dispatch.read_window import ROUNDS_OFF_MAX, ReadWindow
from replication.errors import NotLeading, Stopped
from tests.kvservice.fake_node import Bench, Peer, texts


def readers(count: int) -> tuple[Bench, list[Peer]]:
    """Return a leader with peers, and so many callers, who have been answered in one round."""
    bench = Bench()
    bench.node.reads_at_once = False
    callers = [bench.peer() for _ in range(count)]
    ask(bench, callers)
    bench.end_round()
    for caller in callers:
        assert caller.taken() == [None]
    return bench, callers


def ask(bench: Bench, callers: list[Peer]) -> None:
    """Let callers read, each in a turn of its own, the first turn at the end."""
    for caller in callers:
        bench.send(caller, "GET k")
    bench.turn()


def rounds(bench: Bench) -> list[int]:
    """Return how many reads each round under way has."""
    return [len(batch.calls) for batch in bench.node.reads]  # type: ignore[attr-defined]


def test_read_index_round_waits_for_most_clients_of_previous_round() -> None:
    bench, callers = readers(16)
    for caller in callers[:13]:
        ask(bench, [caller])
        assert rounds(bench) == []
    ask(bench, callers[13:14])
    assert rounds(bench) == [14]
    # Who comes late, and the next round of the others, share one.
    ask(bench, callers[14:])
    assert rounds(bench) == [14]
    bench.end_round()
    ask(bench, callers[:13])
    assert rounds(bench) == [15]


def test_read_index_round_starts_when_batching_window_expires() -> None:
    bench, callers = readers(4)
    ask(bench, callers[:3])
    assert rounds(bench) == []
    bench.fire_timers()
    bench.turn()
    assert rounds(bench) == [3]


def test_single_client_never_waits_for_read_batching_window() -> None:
    bench, callers = readers(1)
    assert not bench.timers
    ask(bench, callers)
    assert rounds(bench) == [1]


def test_timer_of_closed_read_batching_window_is_ignored() -> None:
    bench, callers = readers(2)
    timers, bench.timers = bench.timers, []
    ask(bench, callers)
    bench.end_round()
    ask(bench, callers[:1])
    for _seconds, act in timers:
        act()
    bench.turn()
    assert rounds(bench) == []


def test_write_starts_read_index_round_for_waiting_reads_immediately() -> None:
    bench, callers = readers(4)
    ask(bench, callers[:1])
    assert rounds(bench) == []
    bench.send(bench.peer(), "SET k v")
    bench.turn()
    assert rounds(bench) == [1]


def test_reads_waiting_for_read_index_are_retried_after_leadership_loss() -> None:
    bench, callers = readers(2)
    ask(bench, callers)
    ask(bench, callers[:1])
    bench.lead("n2", 2)
    bench.refuse_reads()
    bench.lead("n1", 3, is_leader=True)
    for _ in range(2):
        bench.turn()
        bench.commit()
        bench.end_round()
    assert [caller.taken() for caller in callers] == [[None, None], [None]]


def test_read_queued_behind_read_index_round_is_rejected_when_node_stops() -> None:
    bench, callers = readers(2)
    ask(bench, callers[:1])
    bench.fire_timers()
    bench.turn()
    assert rounds(bench) == [1]
    bench.node.is_stopped = True
    ask(bench, callers[1:])
    assert texts(callers[1].taken()) == ["CLUSTERDOWN The node is shutting down"]


def test_failed_read_index_round_does_not_delay_next_round() -> None:
    bench, callers = readers(2)
    ask(bench, callers)
    bench.replica.runner.refused(bench.node.reads.popleft(), NotLeading("n2"))
    assert bench.replica.router.calls_open == 0
    ask(bench, [bench.peer()])
    assert rounds(bench) == [1]


def test_shutdown_flushes_reads_waiting_in_batching_window() -> None:
    bench, callers = readers(4)
    ask(bench, callers[:1])
    assert rounds(bench) == []
    bench.replica.router.flush()
    assert rounds(bench) == [1]
    bench.node.is_stopped = True
    bench.replica.runner.refused(bench.node.reads.popleft(), Stopped())
    assert texts(callers[0].taken()) == ["CLUSTERDOWN The node is shutting down"]


def test_read_batching_window_backs_off_while_it_does_not_fill() -> None:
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
