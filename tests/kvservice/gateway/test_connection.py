"""Tests of a connection's state and of how it reports protocol errors, without a socket."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from kvservice.gateway.connection import WRITE_BUFFER_BYTES, Connection
from kvservice.gateway.outbox import Outbox
from kvservice.observability.logs import Event, Log
from kvservice.protocol.encoding import encode_resp2
from kvservice.protocol.limits import Limits
from kvservice.protocol.reply import Reply
from tests.harness.async_waiting import until
from tests.kvservice.fake_node import FakeNode


class Wire(asyncio.Transport):
    """A transport that keeps what is sent."""

    def __init__(self) -> None:
        super().__init__({"peername": ("127.0.0.1", 50_000), "sockname": ("127.0.0.1", 6379)})
        self.sent = b""
        self.room = 1 << 30
        """Bytes until the client has to read."""
        self.on_full: Callable[[], None] = lambda: None

    def write(self, data: Any) -> None:
        """Keep."""
        self.sent += data
        self.room -= len(data)
        if self.room < 0:
            self.on_full()

    def close(self) -> None:
        """Nothing is open."""

    def abort(self) -> None:
        """Nothing is open."""

    def is_closing(self) -> bool:
        """It stays open."""
        return False

    def pause_reading(self) -> None:
        """Nothing is read."""

    def resume_reading(self) -> None:
        """Nothing is read."""

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Nothing is buffered."""

    def get_write_buffer_size(self) -> int:
        """Return 0: all is sent."""
        return 0


@pytest.fixture
def loop() -> Iterator[asyncio.AbstractEventLoop]:
    made = asyncio.new_event_loop()
    yield made
    made.close()


def small_node() -> FakeNode:
    """Return a node on which a client may hold 1 MiB, and all together 2 MiB."""
    return FakeNode(value_bytes_max=1 << 20, query_buffer_bytes_max=1 << 20, output_buffer_bytes_max=1 << 20)


def connected(node: FakeNode, loop: asyncio.AbstractEventLoop) -> tuple[Connection, Wire]:
    connection, wire = node.new_connection(Connection, Limits(), loop, Outbox(loop.call_soon)), Wire()
    connection.connection_made(wire)
    return connection, wire


def test_protocol_error_is_counted_in_error_statistics(loop: asyncio.AbstractEventLoop) -> None:
    node = FakeNode()
    connection, wire = connected(node, loop)
    connection.data_received(b"*abc\r\n")
    assert wire.sent == b"-ERR Protocol error: invalid multibulk length\r\n"
    assert (node.stats.error_replies, node.stats.errors) == (1, {"ERR": 1})


def test_oversized_value_is_rejected_and_logged_with_client_address(
    loop: asyncio.AbstractEventLoop, monkeypatch: pytest.MonkeyPatch
) -> None:
    logged: list[tuple[object, ...]] = []

    def note(_log: Log, event: Event, **fields: object) -> None:
        logged.append((event, fields))

    monkeypatch.setattr(Log, "warning", note)
    connection, wire = connected(FakeNode(), loop)
    connection.data_received(b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$17000000\r\n")
    text = "Protocol error: invalid bulk length: value-bytes-max allows 16777216, got 17000000"
    assert wire.sent == f"-ERR {text}\r\n".encode()
    assert logged == [(Event.PROTOCOL_BROKEN, {"address": connection.address, "error": text})]


@pytest.mark.parametrize("begun", [b"*3\r\n", b"*3\r\n$3\r\nSET\r\n", b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$5\r\n", b"GE"])
def test_c_extension_does_not_take_over_connection_while_a_command_is_partly_received(
    loop: asyncio.AbstractEventLoop, begun: bytes
) -> None:
    connection, _wire = connected(FakeNode(), loop)
    assert connection.fast_path_protocol() == 2
    connection.data_received(begun)
    assert connection.fast_path_protocol() == 0


def test_connection_records_name_of_last_command(loop: asyncio.AbstractEventLoop) -> None:
    connection, _wire = connected(FakeNode(), loop)
    connection.data_received(b"SET a 1\r\nGET a\r\n")
    assert connection.last_name == b"GET"


def test_partly_received_command_counts_toward_connection_memory(loop: asyncio.AbstractEventLoop) -> None:
    connection, _wire = connected(FakeNode(), loop)
    idle_bytes = connection.memory_bytes
    connection.data_received(b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$100\r\nabc")
    assert (connection.query_buffer_bytes, connection.argument_bytes) == (3, 4)
    assert connection.memory_bytes == idle_bytes + 3 + 4 + connection.query_room_bytes
    connection.data_received(b"x" * 97 + b"\r\n")
    assert (connection.query_buffer_bytes, connection.argument_bytes) == (0, 0)


def test_client_that_queues_unbounded_transaction_is_closed_at_buffer_limit(loop: asyncio.AbstractEventLoop) -> None:
    node, limits = small_node(), Limits(1 << 20, 1 << 20)
    budget_bytes = node.replica.this_node.budget.all_clients_bytes_max
    client, other = [node.new_connection(Connection, limits, loop, Outbox(loop.call_soon)) for _ in range(2)]
    for each in (client, other):
        each.connection_made(Wire())
    client.data_received(b"*1\r\n$5\r\nMULTI\r\n")
    sent = 0
    while not client.is_closed:
        client.data_received(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$10000\r\n%b\r\n" % bytes(10_000))
        sent += 10_000
        assert sent < 3 * budget_bytes
    assert sent > budget_bytes // 2
    assert not other.is_closed


def test_reading_resumes_when_kernel_takes_enough_output_but_does_not_ask_for_more(
    loop: asyncio.AbstractEventLoop,
) -> None:
    connection, wire = connected(FakeNode(), loop)
    calls = []
    wire.pause_reading, wire.resume_reading = lambda: calls.append("pause"), lambda: calls.append("resume")
    wire.get_write_buffer_size = lambda: WRITE_BUFFER_BYTES + 1
    connection.pause_writing()
    wire.get_write_buffer_size = lambda: WRITE_BUFFER_BYTES - 1
    loop.run_until_complete(until(lambda: calls == ["pause", "resume"]))


@pytest.mark.parametrize("wraps", [False, True])
def test_large_array_reply_is_written_in_pieces_as_client_reads(loop: asyncio.AbstractEventLoop, wraps: bool) -> None:
    connection, wire = connected(FakeNode(), loop)
    names: list[Reply] = [b"key:%d" % number for number in range(100_000)]
    reply: Reply = [b"0", names] if wraps else names
    wire.room = 50_000
    wire.on_full = connection.pause_writing
    connection.deliver([reply])
    connection.flush()
    assert 0 < len(wire.sent) < 200_000
    turns = 0
    while wire.room < 0:
        turns += 1
        wire.room = 50_000
        connection.resume_writing()
        connection.flush()
    assert turns > 5
    assert wire.sent == encode_resp2([reply])
