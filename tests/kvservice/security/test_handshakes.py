"""The bounds of unfinished TLS handshakes."""

import asyncio
import socket
from collections import Counter
from contextlib import ExitStack

import pytest

from kvservice.security import handshakes
from tests.harness.async_waiting import until


@pytest.mark.parametrize(("room", "started_max"), [(3, 100), (100, 3)])
async def test_pending_tls_handshakes_of_one_host_do_not_evict_those_of_another(monkeypatch, room, started_max):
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


async def started_by_turn(monkeypatch, turn_seconds, staying, leaving=0):
    """Return how many handshakes start in each turn. Some clients leave after their hello."""
    started, failed, turn = Counter(), [], 0
    monkeypatch.setattr(handshakes, "monotonic", lambda: turn * turn_seconds, raising=False)

    async def secure(connected):
        started[turn] += 1
        connected.close()

    port = handshakes.Handshakes(secure, lambda: 1000, lambda _host, error: failed.append(error))
    listener = socket.create_server(("127.0.0.1", 0))
    port.listen([listener], 128)
    with ExitStack() as stack:
        for number in range(leaving + staying):
            client = stack.enter_context(socket.create_connection(listener.getsockname()))
            client.send(b"\x16")
            if number < leaving:
                client.close()
        while started.total() + len(failed) < staying + leaving and turn < 100_000:
            turn += 1
            await asyncio.sleep(0)
        await port.close()
    return list(started.values())


async def test_busy_event_loop_starts_more_tls_handshakes_at_a_time_than_idle_one(monkeypatch):
    assert await started_by_turn(monkeypatch, 0.0001, 10) == [1] * 10
    assert await started_by_turn(monkeypatch, 1.0, 65) == [1, 32, 32]


async def test_no_tls_handshake_starts_for_disconnected_client(monkeypatch):
    assert await started_by_turn(monkeypatch, 0.0001, staying=1, leaving=20) == [1]
