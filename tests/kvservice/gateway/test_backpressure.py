"""A node reads no more from its clients than fits its memory budget, and no client can make it stop for good."""

import asyncio

import pytest

from kvservice.dispatch.limits import backpressure
from kvservice.dispatch.limits.backpressure import STALL_POLLS
from kvservice.gateway.connection import READ_SLICE_BYTES, Connection
from kvservice.gateway.outbox import Outbox
from kvservice.node import memory_budget
from kvservice.protocol.limits import Limits
from kvservice.search.indexes import Indexes
from tests.kvservice.dispatch.limits.test_throttle import slow_writes, use_up_tokens
from tests.kvservice.fake_node import FakeNode, resp
from tests.kvservice.gateway.test_connection import Wire, small_node

QUEUED_BYTES = 100_000
SET = resp("SET key " + "v" * 10_000)
LONG_SET = resp("SET key " + "v" * 900_000)
OK = b"+OK\r\n"


class Client(Wire):
    """A socket with input that is read only while the node wants to."""

    def __init__(self, node, text, logins=None):
        super().__init__()
        self.unread, self.is_paused = text, False
        loop = asyncio.get_running_loop()
        self.connection = node.new_connection(Connection, Limits(), loop, Outbox(loop.call_soon), logins)
        self.connection.connection_made(self)

    def pause_reading(self):
        self.is_paused = True

    def resume_reading(self):
        self.is_paused = False


@pytest.fixture
def node(monkeypatch):
    monkeypatch.setattr(memory_budget, "QUEUED_BYTES_MAX", QUEUED_BYTES)
    return small_node()


async def run(node, clients, turns, *, commits=True):
    for _ in range(turns):
        for client in clients:
            if client.unread and not client.is_paused:
                text, client.unread = client.unread[:READ_SLICE_BYTES], client.unread[READ_SLICE_BYTES:]
                client.connection.data_received(text)
        node.turn()
        if commits:
            node.commit()
        node.fire_timers()
        node.turn()
        await asyncio.sleep(0)
        node.connections.check_invariants()


async def test_slow_raft_commits_throttle_bulk_writers_but_not_short_commands(node):
    writers = [Client(node, SET * 20) for _ in range(10)]
    assert not node.replica.this_node.budget.is_limiting_clients
    await run(node, writers, 20, commits=False)
    assert QUEUED_BYTES // 2 < sum(map(len, node.payloads())) < 2 * QUEUED_BYTES
    assert node.replica.this_node.budget.is_limiting_clients

    probe, deleter = Client(node, resp("PING")), Client(node, resp("DEL other"))
    await run(node, [probe, deleter], 3, commits=False)
    assert probe.sent == b"+PONG\r\n"
    assert node.payloads()[-1] == resp("DEL other")

    await run(node, writers, 100)
    assert [writer.sent for writer in writers] == [OK * 20] * 10


@pytest.mark.parametrize("cause", ["followers", "index"])
async def test_slowed_writers_leave_room_for_the_requests_of_others(node, cause):
    node.run(node.peer(), "FT.CREATE i SCHEMA f TAG")
    node.run(node.peer(), "FT.SEARCH i *")
    if cause == "index":
        [updater] = Indexes.of(node.machine.databases[0]).by_definition.values()
        node.replica.index_writers.deciding_backlogs_ms = lambda: {updater.id: 10_000}
        node.replica.index_writers.check()
    else:
        use_up_tokens(node.replica)
    writers = [Client(node, b"".join(resp(f"HSET {n}:{m} g {'v' * 4000}") for m in range(100))) for n in range(3)]
    await run(node, writers, 30)
    assert all(writer.connection.holds for writer in writers)
    other = Client(node, resp("GET " + "k" * 2000))
    await run(node, [other], 3)
    assert other.sent == b"$-1\r\n"

    slow_writes(node.replica, 0)
    node.replica.index_writers.deciding_backlogs_ms = dict
    for _ in range(50):
        node.now_s += 1
        await run(node, writers, 2)
    assert [writer.sent for writer in writers] == [b":1\r\n" * 100] * 3


async def test_client_that_blocks_after_a_slowed_write_is_read_so_that_its_end_is_noticed(node):
    use_up_tokens(node.replica)
    worker = Client(node, resp("SET k v") + resp("BLPOP jobs 0") + resp("PING"))
    await run(node, [worker], 3)
    assert worker.is_paused
    slow_writes(node.replica, 0)
    await run(node, [worker], 5)
    assert (worker.sent, worker.is_paused) == (OK, False)


async def test_throttled_writer_receives_clusterdown_once_raft_log_stalls(node):
    await run(node, [Client(node, SET * 20)], 20, commits=False)
    writer = Client(node, SET)
    await run(node, [writer], 3, commits=False)
    assert writer.sent == b""
    node.driver.is_stalled = True
    await run(node, [writer], 3, commits=False)
    assert writer.sent.startswith(b"-CLUSTERDOWN")


async def test_writer_is_not_throttled_while_commits_keep_up(node):
    writer = Client(node, SET * 100)
    await run(node, [writer], 100)
    assert (writer.sent, node.replica.this_node.budget.times_limited) == (OK * 100, 0)


@pytest.mark.parametrize("text", [LONG_SET, resp("MULTI") + SET * 80 + resp("EXEC")], ids=["value", "transaction"])
async def test_large_requests_that_together_exceed_input_buffer_limit_are_read_one_after_another(node, text):
    writers = [Client(node, text) for _ in range(6)]
    await run(node, writers, 500)
    assert [(writer.connection.is_closed, writer.sent[-5:]) for writer in writers] == [(False, OK)] * 6
    assert node.replica.this_node.buffers.held_bytes == 0


async def test_stalled_partial_requests_are_closed_oldest_first_to_admit_another_writer(node):
    clients = [*(Client(node, LONG_SET[:-10]) for _ in range(3)), Client(node, LONG_SET)]
    await run(node, clients, 4 * (STALL_POLLS + 70))
    assert clients[-1].sent == OK
    assert [client.connection.is_closed for client in clients] == [True, True, False, False]
    for client in clients:
        client.connection.connection_lost(None)
    assert node.replica.this_node.buffers.held_bytes == 0


async def test_slow_uploads_do_not_delay_a_request_of_medium_size(node, monkeypatch):
    monkeypatch.setattr(backpressure, "MEDIUM_REQUEST_BYTES", 200_000)
    uploaders = [Client(node, LONG_SET) for _ in range(2)]
    await run(node, uploaders, 3)
    writer = Client(node, resp("SET key " + "v" * 100_000))
    await run(node, [*uploaders, writer], 15)
    assert [client.sent for client in (*uploaders, writer)] == [b"", b"", OK]


async def test_commands_queued_behind_blpop_do_not_cause_other_clients_to_be_throttled(node):
    blocked, writer = Client(node, resp("BLPOP list 0") + SET * 20), Client(node, SET * 50)
    await run(node, [blocked, writer], 100)
    assert (blocked.sent, writer.sent) == (b"", OK * 50)
    assert node.replica.this_node.buffers.held_bytes > QUEUED_BYTES


async def test_throttled_input_of_disconnected_client_is_dropped(node):
    writer, gone = Client(node, SET * 20), Client(node, SET.replace(b"key", b"bye"))
    await run(node, [writer], 20, commits=False)
    await run(node, [gone], 1, commits=False)
    gone.connection.connection_lost(None)
    await run(node, [writer], 50)
    assert b"".join(node.payloads()) == SET * 20


@pytest.mark.parametrize(("resident_mb", "kept"), [(700, 13), (900, 6)])
async def test_memory_allowed_for_client_buffers_shrinks_near_process_memory_limit(resident_mb, kept):
    node = FakeNode(process_memory_max="1gb", maxmemory="512mb")
    member = node.replica.this_node
    member.budget.read_resident_bytes = lambda: resident_mb << 20
    connections = [Client(node, b"").connection for _ in range(20)]
    for connection in connections:
        member.buffers.hold(connection, 10 << 20)
    assert sum(not connection.is_closed for connection in connections) == kept


@pytest.mark.parametrize("is_pipelined", [False, True])
@pytest.mark.parametrize("wait", ["BLPOP jobs 0", "XREAD BLOCK 0 STREAMS events $", "SUBSCRIBE news"])
async def test_waiting_client_is_not_charged_for_its_answered_request(monkeypatch, wait, is_pipelined):
    monkeypatch.setattr(memory_budget, "QUEUED_BYTES_MAX", 2 * len(LONG_SET) + 1000)
    node, workers = small_node(), []
    for _ in range(6):
        workers.append(worker := Client(node, LONG_SET + resp(wait) * is_pipelined))
        await run(node, [worker], 60)
        worker.unread = resp(wait) * (not is_pipelined)
        await run(node, [worker], 3)
    assert [(worker.sent[:5], worker.connection.is_closed) for worker in workers] == [(OK, False)] * 6
    assert node.replica.this_node.buffers.held_bytes == 0


async def test_client_is_charged_for_commands_behind_blpop_only_until_they_have_run(node):
    buffers, blocked = node.replica.this_node.buffers, Client(node, resp("BLPOP first 0") + LONG_SET)
    blocked.unread += resp("BLPOP second 0") + resp("SET key " + "v" * 200_000) + resp("BLPOP third 0")
    await run(node, [blocked], 100)
    held = [buffers.held_bytes // 100_000]
    for key in ("first", "second"):
        await run(node, [Client(node, resp(f"RPUSH {key} job"))], 10)
        held.append(buffers.held_bytes // 100_000)
    assert held == [11, 2, 0]
    assert (blocked.sent.count(OK), buffers.held_bytes) == (2, 0)


async def test_client_is_not_charged_for_a_transaction_whose_exec_had_to_wait(node):
    client = Client(node, resp("MULTI") + LONG_SET)
    await run(node, [client], 60)
    await run(node, [Client(node, resp("CLIENT PAUSE 100000"))], 3)
    client.unread = resp("EXEC")
    await run(node, [client], 3)
    assert node.replica.this_node.buffers.held_bytes > len(LONG_SET)
    await run(node, [Client(node, resp("CLIENT UNPAUSE"))], 5)
    assert client.sent.endswith(b"*1\r\n" + OK)
    assert node.replica.this_node.buffers.held_bytes == 0
