"""All long work of a node shares one time budget per event-loop turn, and none of it starves."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable

import pytest

from kvservice.dispatch.slicing.scheduler import BUDGET_NS, SliceScheduler, Task
from kvservice.protocol.reply import Pending
from tests.kvservice.dispatch.slicing.long_work import SIZE, finish, next_slices, pausing_node

STEP_NS = BUDGET_NS // 4


class Loop:
    """An event loop whose clock advances only by the steps of tasks."""

    def __init__(self) -> None:
        self.now_ns = 0
        self.timers: list[tuple[float, Callable[[], None]]] = []
        self.steps: Counter[str] = Counter()
        self.scheduler = SliceScheduler(lambda seconds, act: self.timers.append((seconds, act)), lambda: self.now_ns)

    def task(self, name: str, steps: int = 1_000_000) -> Task:
        for _ in range(steps):
            self.now_ns += STEP_NS
            self.steps[name] += 1
            yield None

    def turn(self) -> int:
        """Run the timers that are set, and return the time they took."""
        before_ns = self.now_ns
        timers, self.timers = self.timers, []
        for _seconds, act in timers:
            act()
        return self.now_ns - before_ns


def test_scheduler_shares_time_budget_equally_among_task_kinds() -> None:
    loop = Loop()
    for number in range(50):
        loop.scheduler.add("replies", loop.task(f"reply {number}"))
    loop.scheduler.add("entry", loop.task("entry"))
    loop.scheduler.add("digest", loop.task("digest"))
    assert {loop.turn() for _ in range(150)} == {BUDGET_NS}
    assert loop.steps == {"entry": 200, "digest": 200} | {f"reply {number}": 4 for number in range(50)}


def test_scheduler_runs_short_tasks_in_one_iteration_until_budget_is_spent() -> None:
    loop = Loop()
    for kind in "abcdef":
        loop.scheduler.add(kind, loop.task(kind, 1))
    assert [loop.turn(), loop.turn()] == [BUDGET_NS, 2 * STEP_NS]
    assert not loop.timers


def test_scheduler_counts_first_step_of_new_task_against_shared_time_budget() -> None:
    loop = Loop()
    for kind in "abc":
        loop.scheduler.start(kind, loop.task(kind))
    assert loop.steps == {"a": 4, "b": 1, "c": 1}
    assert len(loop.timers) == 1


def test_scheduler_does_not_starve_old_task_when_new_tasks_keep_arriving() -> None:
    loop = Loop()
    loop.scheduler.add("reads", loop.task("old", 8))
    for _ in range(10):
        for _ in range(3):
            loop.scheduler.add("reads", loop.task("new"))
        loop.turn()
    assert loop.steps["old"] == 8


def test_scheduler_gives_budget_of_sleeping_task_to_other_tasks() -> None:
    loop = Loop()
    loop.scheduler.add("sleeper", iter([0.5]))
    loop.scheduler.add("worker", loop.task("worker"))
    assert loop.turn() == BUDGET_NS
    assert [seconds for seconds, _act in loop.timers] == [0.5, 0]


def test_scheduler_keeps_running_other_tasks_after_one_raises() -> None:
    loop = Loop()
    loop.scheduler.add("broken", (1 / 0 for _ in range(1)))
    loop.scheduler.add("worker", loop.task("worker"))
    with pytest.raises(ZeroDivisionError):
        loop.turn()
    assert loop.turn() == BUDGET_NS


@pytest.mark.slow
def test_background_tasks_of_all_kinds_share_one_timer() -> None:
    node = pausing_node()
    scheduler = node.replica.runner.scheduler
    peers = lister, reader, ranger, writer, deleter = [node.peer() for _ in range(5)]
    ranger.is_trusted = True
    digest = Pending()
    node.replica.dataset_walks.digest(digest)
    node.send(lister, "KEYS m*")
    node.send(reader, "LRANGE list 0 -1")
    node.send(ranger, "REDAN.ORDERED a z")
    node.send(writer, "SUNIONSTORE to set set2")
    node.send(deleter, "MULTI", *["INCR n", "GET n"] * SIZE, "EXEC")
    node.turn()
    node.commit()
    assert len(scheduler._queues) == 6
    assert [seconds for seconds, _act in node.timers].count(0) == 1
    for _ in range(6):
        next_slices(node)
    assert not digest.is_resolved
    assert not any(peer.replies for peer in (lister, reader, ranger, writer))
    finish(node)
    assert digest.is_resolved
    assert all(peer.replies and not peer.pending for peer in peers)
