"""A client loses its replies only if it has stopped reading, or if the process would die of them."""

from unittest.mock import Mock

import pytest

from kvservice.node.client_buffers import ClientBuffers
from kvservice.node.memory_budget import MemoryBudget
from kvservice.node.reply_memory import STALLED_TICKS, ReplyMemory
from kvservice.settings.config import GB, MB, Config


def pod(resident_mb):
    budget = MemoryBudget(Config(process_memory_max=GB, maxmemory=512 * MB))
    budget.read_resident_bytes = lambda: resident_mb * MB
    return ReplyMemory(budget, ClientBuffers(budget))


@pytest.mark.parametrize(("each_mb", "evictions"), [(10, [0, 0, 0]), (100, [0, 0, 1])])
def test_only_client_that_does_not_read_is_evicted_and_only_beyond_the_share(each_mb, evictions):
    memory = pod(600)
    reading, waiting, stalled = clients = [Mock(address="client", taken_bytes=taken) for taken in (0, None, 0)]
    for client in clients:
        memory.hold(client, each_mb * MB)
    for _ in range(STALLED_TICKS):
        reading.taken_bytes += 1
        memory.tick()
    assert not stalled.evict.called
    memory.tick()
    assert [client.evict.call_count for client in (reading, waiting, stalled)] == evictions


@pytest.mark.parametrize(("resident_mb", "is_evicted"), [(880, False), (1000, True)])
def test_reading_client_is_evicted_only_if_the_process_is_about_to_die(resident_mb, is_evicted):
    client = Mock(address="client", taken_bytes=0)
    pod(resident_mb).hold(client, 200 * MB)
    assert client.evict.called == is_evicted


@pytest.mark.parametrize(
    ("resident_mb", "taken_mb", "has_room"), [(800, 600, True), (900, 100, True), (900, 130, False), (1100, 100, True)]
)
def test_read_may_take_as_much_as_is_still_free_once_memory_is_short(resident_mb, taken_mb, has_room):
    assert pod(resident_mb).has_room(taken_mb * MB) == has_room
