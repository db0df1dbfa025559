"""Long gRPC and HTTP requests take turns, and a call that is cancelled frees its memory without the collector."""

import asyncio
import gc
import weakref
from types import SimpleNamespace

import pytest

from kvservice.grpc import request_memory
from kvservice.grpc.request_memory import RequestMemory
from kvservice.http.api.decoding import received
from kvservice.http.api.request import Request
from kvservice.node import memory_budget
from tests.kvservice.fake_node import FakeNode

QUEUED_BYTES = 100_000
LONG_BYTES = 2 * QUEUED_BYTES


class Node(FakeNode):
    """A node whose log and state machine are as busy as the test says."""

    def __init__(self):
        super().__init__()
        self.log_bytes, self.is_entry_paused = 0, False
        backpressure = self.replica.backpressure
        backpressure.count_log_bytes = lambda: self.log_bytes
        self.requests = RequestMemory(self.replica.this_node.budget, backpressure, lambda: self.is_entry_paused)

    def begin_write(self):
        self.requests.take(LONG_BYTES)
        self.log_bytes += LONG_BYTES

    def end_write(self):
        self.requests.give_back(LONG_BYTES)
        self.log_bytes = 0

    async def write_in_turn(self):
        await self.requests.wait_for_room(LONG_BYTES)
        self.begin_write()

    async def poll(self):
        """Look for room twice before any task can go on, as a busy node does."""
        await settle()
        self.fire_timers()
        self.fire_timers()
        await settle()


async def settle():
    for _ in range(5):
        await asyncio.sleep(0)


@pytest.fixture
def node(monkeypatch):
    monkeypatch.setattr(memory_budget, "QUEUED_BYTES_MAX", QUEUED_BYTES)
    return Node()


async def test_waiting_long_requests_start_one_at_a_time(node):
    node.begin_write()
    writes = [asyncio.create_task(node.write_in_turn()) for _ in range(3)]
    for started in range(4):
        await node.poll()
        assert sum(write.done() for write in writes) == started
        node.end_write()


async def test_request_cancelled_when_its_turn_has_come_leaves_its_room_to_the_next(node):
    node.begin_write()
    first, second = (asyncio.create_task(node.write_in_turn()) for _ in range(2))
    await node.poll()
    node.end_write()
    node.fire_timers()
    first.cancel()
    await node.poll()
    assert (first.cancelled(), second.done()) == (True, True)


async def test_long_request_waits_while_the_entry_of_the_previous_one_is_paused(node):
    node.begin_write()
    write = asyncio.create_task(node.write_in_turn())
    node.log_bytes, node.is_entry_paused = 0, True
    await node.poll()
    assert not write.done()
    node.is_entry_paused = False
    node.end_write()
    await node.poll()
    assert write.done()


async def test_requests_of_idle_clients_delay_nobody_while_an_entry_is_paused(node):
    node.begin_write()
    node.log_bytes = 0  # it now waits for another client, as a lock does
    await node.poll()
    node.is_entry_paused = True
    for _ in range(5):
        node.requests.take(QUEUED_BYTES // 10)
        node.replica.backpressure.add(QUEUED_BYTES, lambda: 0)
        assert not node.replica.backpressure.is_full


@pytest.mark.parametrize("chunks", [1, 4])
@pytest.mark.parametrize(
    "headers",
    [[(b"content-length", b"%d" % LONG_BYTES)], [(b"transfer-encoding", b"chunked")]],
    ids=["length", "chunked"],
)
async def test_waiting_long_http_requests_start_one_at_a_time(node, headers, chunks):
    running = asyncio.Queue()

    async def put():
        more = [False, *[True] * (chunks - 1)]

        async def receive():
            return {"type": "http.request", "body": bytes(LONG_BYTES // chunks), "more_body": more.pop()}

        async with received(Request({"type": "http", "headers": headers}, receive), node, LONG_BYTES):
            node.log_bytes += LONG_BYTES
            running.put_nowait(committed := asyncio.Event())
            await committed.wait()
            node.log_bytes -= LONG_BYTES

    node.begin_write()
    puts = [asyncio.create_task(put()) for _ in range(4)]
    await node.poll()
    node.end_write()
    for _ in range(4):
        for _ in range(30):
            await node.poll()
        assert running.qsize() == 1
        running.get_nowait().set()
    await asyncio.gather(*puts)


async def test_request_that_has_arrived_and_waits_for_room_keeps_further_ones_from_arriving(node, monkeypatch):
    # The message arrives at once, and the time for its turn is over right after that.
    monkeypatch.setattr(request_memory, "shielded", lambda read: read)
    monkeypatch.setattr(request_memory, "TURN_SECONDS", 0)
    node.requests._user_turns_max = 1
    reads = []

    async def read():
        if not reads:
            node.begin_write()
        reads.append(1)
        return bytes(LONG_BYTES)

    calls = [asyncio.create_task(node.requests.receive_in_turn(SimpleNamespace(read=read), b"")) for _ in range(2)]
    await node.poll()
    assert len(node.replica.backpressure._waiting) == 1, "the second call waits for its turn, not yet for room"
    node.end_write()
    await node.poll()
    await node.poll()
    assert [call.done() for call in calls] == [True, True]


async def test_call_cancelled_while_receiving_frees_its_data_without_a_garbage_collection(node):
    class Replies:
        pass

    async def call(_replies):
        await node.requests.receive(SimpleNamespace(read=asyncio.Event().wait))

    replies = Replies()
    is_kept, task = weakref.ref(replies), asyncio.create_task(call(replies))
    gc.disable()
    try:
        await settle()
        task.cancel()
        await settle()
        del replies, task
        assert is_kept() is None
    finally:
        gc.enable()
