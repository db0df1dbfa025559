"""The limits of a Redis connection that does not authenticate."""

import asyncio

from kvservice.gateway import logins
from kvservice.gateway.connection import Connection
from kvservice.gateway.outbox import Outbox
from kvservice.protocol.limits import Limits
from tests.harness.local_server import WAIT_SECONDS, LocalServer
from tests.kvservice.fake_node import FakeNode
from tests.kvservice.gateway.test_connection import Wire


async def test_login_timeout_closes_only_unauthenticated_connections(tmp_path, monkeypatch):
    monkeypatch.setattr(logins, "LOGIN_SECONDS", 0.0)
    node = LocalServer(tmp_path)
    replies, client = await node.connect()
    client.write(b"CONFIG SET requirepass a-long-password\r\n")
    assert await replies.readline() == b"+OK\r\n"
    reader, silent = await node.connect()
    assert await asyncio.wait_for(reader.read(), WAIT_SECONDS) == b""
    client.write(b"PING\r\n")
    assert await replies.readline() == b"+PONG\r\n"
    client.close()
    silent.close()
    assert await node.stopped() == 0


def caller_of(node):
    loop, wire = asyncio.get_running_loop(), Wire()
    connection = Connection(node.connections, Limits(), loop, Outbox(loop.call_soon), logins.Logins())
    connection.connection_made(wire)
    return connection, wire


async def test_input_of_unauthenticated_client_is_parsed_in_small_parts_and_uses_no_shared_buffer():
    node = FakeNode(requirepass="a-long-password")
    connection, _wire = caller_of(node)
    connection.data_received(b"x\n" * 8000)
    assert 0 < node.stats.error_replies <= 512
    assert node.replica.this_node.buffers.held_bytes == 0
    connection.connection_lost(None)


async def test_a_caller_that_reads_no_replies_is_closed_unless_it_has_authenticated():
    node = FakeNode(requirepass="a-long-password")
    for password, is_closed in ((b"wrong", True), (b"a-long-password", False)):
        connection, _wire = caller_of(node)
        connection.data_received(b"AUTH %b\r\n" % password)
        connection.pause_writing()
        assert connection.is_closed == is_closed
        connection.connection_lost(None)
