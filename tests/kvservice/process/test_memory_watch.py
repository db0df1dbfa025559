"""The shares of the memory budget, and what a node does when memory is short."""

import errno
from unittest.mock import Mock

import pytest

from kvservice.node import memory_budget
from kvservice.node.client_buffers import ClientBuffers
from kvservice.node.memory_budget import MemoryBudget
from kvservice.node.memory_watch import WAIT_SECONDS_MAX, MemoryWatch
from kvservice.node.reply_memory import ReplyMemory
from kvservice.observability import allocator
from kvservice.protocol.reply import OK
from kvservice.settings.config import GB, MB, Config
from tests.kvservice.fake_node import FakeNode


@pytest.mark.parametrize(
    ("system_bytes", "settings", "queued_log_buffer_mb"),
    [
        (GB, {"maxmemory": 512 * MB}, (12, 96, 69)),
        (64 * GB, {"maxmemory": 512 * MB, "process_memory_max": GB}, (12, 96, 69)),
        (64 * GB, {"maxmemory": 512 * MB}, (12, 96, 10_821)),
        (64 * GB, {}, (64, 256, 5445)),
        (GB, {"maxmemory": 2 * GB, "value_bytes_max": 64 * MB}, (4, 32, 65)),
    ],
)
def test_buffer_size_limits_are_derived_from_process_memory_limit_and_maxmemory(
    monkeypatch, system_bytes, settings, queued_log_buffer_mb
):
    monkeypatch.setattr(memory_budget, "process_memory_bytes", lambda: system_bytes)
    budget = MemoryBudget(Config(**settings))
    shares = budget.queued_bytes_max, budget.log_bytes_max, budget.buffer_bytes_max
    assert tuple(share // MB for share in shares) == queued_log_buffer_mb


def test_low_process_memory_lowers_script_memory_limit_unless_it_is_set_explicitly():
    assert MemoryBudget(Config(process_memory_max=GB)).bounded("script_memory_max") // MB == 69
    assert MemoryBudget(Config(process_memory_max=GB, script_memory_max=GB)).bounded("script_memory_max") == GB


def pod(now=float):
    """Return the budget, the client buffers and the memory watch of a node of 1 GiB."""
    config = Config(process_memory_max=GB, maxmemory=512 * MB)
    budget = MemoryBudget(config)
    buffers = ClientBuffers(budget)
    return budget, buffers, MemoryWatch(budget, buffers, ReplyMemory(budget, buffers), FakeNode().machine, now)


@pytest.mark.parametrize(("resident_mb", "evictions"), [(850, [0, 0]), (900, [1, 0])])
def test_stalled_client_is_evicted_when_process_nears_memory_limit_although_no_buffer_grows(resident_mb, evictions):
    budget, buffers, watch = pod()
    clients = [Mock(address="client"), Mock(address="client")]
    for client in clients:
        buffers.hold(client, 60 * MB)
    budget.read_resident_bytes = lambda: resident_mb * MB
    watch.tick()
    assert [client.evict.call_count for client in clients] == evictions


@pytest.mark.parametrize(("resident_mb", "count"), [(600, 0), (800, 2), (900, 16)])
def test_free_pages_are_returned_to_the_system_more_often_as_memory_gets_short(monkeypatch, resident_mb, count):
    monkeypatch.setattr(allocator, "give_back", give_back := Mock())
    now_s = 0
    budget, _buffers, watch = pod(lambda: now_s)
    budget.read_resident_bytes = lambda: resident_mb * MB
    while now_s < 2:
        watch.tick()
        now_s += 1 / 8
    assert give_back.call_count == count


def test_response_that_python_grpc_server_has_not_sent_counts_twice_against_further_responses():
    _budget, buffers, _watch = pod()
    buffers.pin(24 * MB)
    assert [buffers.may_pin(size_mb * MB) for size_mb in (16, 24)] == [True, False]


class Saving(FakeNode):
    """A node of 1 GiB in the middle of a snapshot."""

    def __init__(self, resident_mb):
        super().__init__(process_memory_max=GB, maxmemory=512 * MB)
        self.resident_bytes, self.client = resident_mb * MB, self.peer()
        budget = self.replica.this_node.budget
        budget.read_resident_bytes = lambda: self.resident_bytes
        watch = MemoryWatch(
            budget, self.replica.this_node.buffers, self.replica.this_node.replies, self.machine, lambda: self.now_s
        )
        self.replica.runner.long_entries.must_wait = watch.delays_entry
        self.ends_long_entries = False
        self.write_all()
        self.walk = self.machine.begin_walk()
        self.run(self.client, "SET key old")

    def write_all(self):
        return self.run(self.client, *(f"SET key{number} {'v' * 100}" for number in range(500)))

    def wait(self):
        for _ in range(4):
            self.fire_timers()
            self.turn()


@pytest.mark.parametrize("is_disk_stuck", [False, True])
def test_writes_and_reads_wait_for_snapshot_while_memory_grows_near_limit(is_disk_stuck):
    node = Saving(900)
    reader = node.peer()
    node.resident_bytes += 1000
    assert node.run(node.client, "SET key new") == node.run(reader, "GET key") == []
    node.wait()
    assert node.client.taken() == []
    if is_disk_stuck:
        node.now_s += WAIT_SECONDS_MAX
    else:
        node.walk.next_slice(8000)
    node.wait()
    assert (node.client.taken(), reader.taken()) == ([OK], [b"new"])


@pytest.mark.parametrize(("before_mb", "after_mb"), [(600, 800), (1000, 1000)])
def test_snapshot_does_not_throttle_writes_unless_process_memory_is_short_and_growing(before_mb, after_mb):
    node = Saving(before_mb)
    node.resident_bytes = after_mb * MB
    assert node.write_all() == [OK] * 500
    assert node.walk.next_slice(1)


@pytest.mark.parametrize("readings_mb", [[1000], [700, 1000]], ids=["between entries", "within an entry"])
def test_snapshot_is_aborted_when_memory_nears_process_limit(readings_mb):
    node, readings = Saving(700), iter(readings_mb)
    node.replica.this_node.budget.read_resident_bytes = lambda: next(readings, 1000) * MB
    assert node.write_all() == [OK] * 500
    with pytest.raises(MemoryError):
        node.walk.next_slice(1)


def test_writes_continue_during_snapshot_if_memory_measurement_fails_with_emfile():
    def fail():
        raise OSError(errno.EMFILE, "Too many open files")

    node = Saving(resident_mb=600)
    node.replica.this_node.budget.read_resident_bytes = fail
    assert node.run(node.client, "SET key new", "GET key") == [OK, b"new"]
