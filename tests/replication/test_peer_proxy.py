"""The TCP proxy that the peer networking tests put between two nodes."""

import asyncio
import socket
from contextlib import suppress

import pytest

from tests.harness.peer_nodes import WAIT_SECONDS, Proxy


@pytest.mark.parametrize("turns", range(10))
async def test_harness_proxy_closes_connection_that_arrives_during_shutdown(turns):
    """A node dials again as soon as it is cut off. A socket left open fails whichever later test collects it."""
    with socket.create_server(("127.0.0.1", 0)) as target, socket.socket() as caller:
        async with Proxy(f"127.0.0.1:{target.getsockname()[1]}") as proxy:
            caller.connect(("127.0.0.1", int(proxy.address.rpartition(":")[2])))
            for _ in range(turns):
                await asyncio.sleep(0)
        caller.settimeout(WAIT_SECONDS)
        with suppress(ConnectionResetError):
            assert caller.recv(1) == b""
