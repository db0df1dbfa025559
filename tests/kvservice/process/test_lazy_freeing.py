"""Free pages go back to the system once deleted values are really freed."""

from kvservice.observability import allocator
from kvservice.process import lazy_freeing
from tests.kvservice.fake_node import FakeNode


def test_memory_of_values_deleted_during_snapshot_is_returned_to_os_afterwards(monkeypatch):
    calls = []
    monkeypatch.setattr(allocator, "give_back", lambda: calls.append(None))
    monkeypatch.setattr(lazy_freeing, "SHRUNK_BYTES", 1000)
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
    monkeypatch.setattr(lazy_freeing, "SHRUNK_BYTES", 1000)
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
