"""The bounds of unfinished TLS handshakes."""

import asyncio
import socket
from contextlib import ExitStack

import pytest

from kvservice.security import handshakes
from tests.harness.async_waiting import until


@pytest.mark.parametrize(("room", "started_max"), [(3, 100), (100, 3)])
async def test_the_handshakes_of_one_host_do_not_displace_that_of_another(monkeypatch, room, started_max):
    monkeypatch.setattr(handshakes, "STARTED_MAX", started_max)
    monkeypatch.setattr(handshakes, "BURST_SECONDS", 0)
    started = asyncio.Queue()

    async def secure(connected):
        started.put_nowait(connected)
        await asyncio.Event().wait()

    port = handshakes.Handshakes(secure, lambda: room, lambda _host, _error: None)
    listener, accepted = socket.create_server(("127.0.0.1", 0)), []
    port.listen([listener], 10)
    with ExitStack() as stack:
        for host in ["127.0.0.2"] + ["127.0.0.1"] * 5:
            stack.enter_context(socket.create_connection(listener.getsockname(), source_address=(host, 0))).send(
                b"\x16"
            )
            accepted.append(await started.get())
        await until(lambda: sum(one.fileno() < 0 for one in accepted) >= 3)
        assert [one.fileno() >= 0 for one in accepted] == [True, False, False, False, True, True]
        await port.close()
