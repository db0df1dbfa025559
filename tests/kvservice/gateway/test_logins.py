"""The deadline of a Redis connection that does not authenticate."""

import asyncio

from kvservice.gateway import logins
from tests.harness.local_server import WAIT_SECONDS, LocalServer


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
