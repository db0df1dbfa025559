"""Free pages go back to the system once deleted values are really freed."""

from kvservice.observability import allocator
from kvservice.process import lazy_freeing
from tests.kvservice.fake_node import FakeNode


def test_memory_of_values_deleted_during_snapshot_is_returned_to_os_afterwards(monkeypatch):
    calls = []
    monkeypatch.setattr(allocator, "give_back", lambda: calls.append(None))
    monkeypatch.setattr(lazy_freeing, "EXCESS_BYTES", 1000)
    monkeypatch.setattr(lazy_freeing, "resident_bytes", lambda: 1_000_000)
    node = FakeNode()
    freeing = lazy_freeing.LazyFreeing(node.machine, lambda _seconds, act: act())
    node.run(node.peer(), "SET key " + "v" * 100_000)
    freeing.begin()
    node.machine.begin_walk()
    node.run(node.peer(), "DEL key")
    freeing.begin()
    calls.clear()
    node.machine.snapshot = None
    freeing.begin()
    assert calls


def test_returning_free_memory_to_os_is_retried_until_process_shrinks(monkeypatch):
    calls, now_s, resident = [], [0.0], [1_000_000]
    monkeypatch.setattr(allocator, "give_back", lambda: calls.append(now_s[0]))
    monkeypatch.setattr(lazy_freeing, "EXCESS_BYTES", 1000)
    monkeypatch.setattr(lazy_freeing, "monotonic", lambda: now_s[0])
    monkeypatch.setattr(lazy_freeing, "resident_bytes", lambda: resident[0])
    node = FakeNode()
    freeing = lazy_freeing.LazyFreeing(node.machine, lambda _seconds, act: act())
    node.run(node.peer(), "SET key " + "v" * 100_000)
    freeing.begin()
    node.run(node.peer(), "DEL key")
    for now_s[0] in range(100):
        resident[0] = 1_000_000 if now_s[0] < 10 else 900_000
        freeing.begin()
    assert calls == [0, 1, 3, 7]


def test_free_pages_are_returned_a_second_after_the_data_has_shrunk_unless_it_grows_again(monkeypatch):
    calls, now_s = [], [0.0]
    monkeypatch.setattr(allocator, "give_back", lambda: calls.append(now_s[0]))
    monkeypatch.setattr(lazy_freeing, "SHRUNK_BYTES", 1000)
    monkeypatch.setattr(lazy_freeing, "monotonic", lambda: now_s[0])
    monkeypatch.setattr(lazy_freeing, "resident_bytes", lambda: 1_000_000)
    node = FakeNode()
    freeing = lazy_freeing.LazyFreeing(node.machine, lambda _seconds, act: act())
    write = "SET key " + "v" * 10_000
    commands = {0: write, 1: "DEL key", 1.5: write, 5: "DEL key"}
    for step in range(20):
        now_s[0] = step / 2
        if now_s[0] in commands:
            node.run(node.peer(), commands[now_s[0]])
        freeing.begin()
    assert calls == [5.5]


def test_large_overhead_after_flushall_is_returned_in_steps_before_the_rest(monkeypatch):
    calls = []

    class Gaps(list):
        def step(self):
            calls.append("step")
            self[:] = [None] * (calls.count("step") < 3)

    monkeypatch.setattr(allocator, "LargeGaps", Gaps)
    monkeypatch.setattr(allocator, "keep_top", calls.append)
    monkeypatch.setattr(allocator, "give_back", lambda: calls.append("rest"))
    monkeypatch.setattr(lazy_freeing, "resident_bytes", lambda: 2 * lazy_freeing.STEPWISE_BYTES)
    node = FakeNode()
    node.run(node.peer(), "SET key value", "FLUSHALL")
    lazy_freeing.LazyFreeing(node.machine, lambda _seconds, act: act()).begin()
    assert calls == [True, "step", "step", "step", "rest", False]


def resident_over_time(monkeypatch, resident_at):
    """Run for 200 s with unchanged data; return the seconds at which free pages were returned."""
    calls, now_s = [], [0]
    monkeypatch.setattr(allocator, "give_back", lambda: calls.append(now_s[0]))
    monkeypatch.setattr(lazy_freeing, "monotonic", lambda: now_s[0])
    monkeypatch.setattr(lazy_freeing, "resident_bytes", lambda: resident_at(now_s[0], calls) << 20)
    freeing = lazy_freeing.LazyFreeing(FakeNode().machine, lambda _seconds, act: act())
    for now_s[0] in range(200):
        freeing.begin()
    return calls


def test_memory_of_values_replaced_during_long_read_is_returned_to_os_although_data_has_not_shrunk(monkeypatch):
    def resident_at(second, calls):
        is_returned = any(call >= 20 for call in calls)  # the read holds the old values until then
        return 100 if second < 10 or is_returned else 200

    assert resident_over_time(monkeypatch, resident_at) == [10, 11, 13, 17, 25]


def test_pages_that_are_needed_again_at_once_are_not_returned_to_os_all_the_time(monkeypatch):
    calls = resident_over_time(monkeypatch, lambda second, calls: 100 if not second or second - 1 in calls else 200)
    assert calls == [*range(1, 200, lazy_freeing.ROUND_SECONDS_MIN)]
