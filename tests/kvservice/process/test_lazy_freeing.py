"""Free pages go back to the system once deleted values are really freed."""

from kvservice.observability import allocator
from kvservice.process import lazy_freeing
from tests.kvservice.fake_node import Bench


def test_memory_of_values_deleted_during_snapshot_is_returned_to_os_afterwards(monkeypatch):
    calls = []
    monkeypatch.setattr(allocator, "give_back", lambda: calls.append(None))
    monkeypatch.setattr(lazy_freeing, "SHRUNK_BYTES", 1000)
    node = Bench()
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
