"""The admin HTTP server (probes and metrics), tested over real sockets."""

import asyncio
import contextlib
import signal
import socket
from collections.abc import AsyncIterator

import httpx
import pytest
from prometheus_client import CollectorRegistry, Counter

from kvservice.http import admin
from kvservice.http.admin import SAMPLES_A_SLICE, AdminPlane
from kvservice.http.caller import CONNECTIONS_MAX, SPARE_CONNECTIONS
from kvservice.settings.values import HostPort
from tests.harness.async_waiting import until


class Health:
    """A node whose state the test sets."""

    def __init__(self) -> None:
        self.is_started = False
        self.is_live = lambda: True
        self.reasons = ["loading"]

    def reasons_not_ready(self) -> list[str]:
        return self.reasons


@pytest.fixture
def health() -> Health:
    return Health()


@pytest.fixture
async def plane(health: Health) -> AsyncIterator[AdminPlane]:
    registry = CollectorRegistry()
    Counter("redan_tries", "Tries.", registry=registry).inc(3)
    turns = Counter("redan_turns", "Turns.", ["wheel"], registry=registry)
    for wheel in range(3 * SAMPLES_A_SLICE):
        turns.labels(str(wheel)).inc(wheel)
    plane = AdminPlane(HostPort("127.0.0.1", 0), registry, health)
    await plane.start()
    yield plane
    await plane.stop()


@pytest.fixture
async def client(plane: AdminPlane) -> AsyncIterator[httpx.AsyncClient]:
    async with httpx.AsyncClient(base_url=f"http://{plane.address}", trust_env=False) as client:
        yield client


async def test_livez_succeeds_while_data_is_loading(client: httpx.AsyncClient) -> None:
    answer = await client.get("/livez")
    assert (answer.status_code, answer.json()) == (200, {"live": True})


async def test_startupz_and_readyz_reflect_node_state(client: httpx.AsyncClient, health: Health) -> None:
    assert (await client.get("/startupz")).status_code == 503
    answer = await client.get("/readyz")
    assert (answer.status_code, answer.json()) == (503, {"ready": False, "reasons": ["loading"]})
    health.is_started, health.reasons = True, []
    assert (await client.get("/startupz")).status_code == 200
    answer = await client.get("/readyz")
    assert (answer.status_code, answer.json()) == (200, {"ready": True, "reasons": []})
    health.reasons = ["draining"]
    assert (await client.get("/readyz")).status_code == 503
    assert (await client.get("/startupz")).status_code == 200


async def test_metrics_endpoint_returns_prometheus_text_format(client: httpx.AsyncClient) -> None:
    answer = await client.get("/metrics", headers={"accept": "application/openmetrics-text;version=1.0.0"})
    assert answer.headers["content-type"].startswith("text/plain; version=0.0.4")
    assert "# HELP redan_tries_total Tries.\n# TYPE redan_tries_total counter\nredan_tries_total 3.0\n" in answer.text


async def test_prometheus_metric_with_many_samples_is_output_completely_under_one_header(
    client: httpx.AsyncClient,
) -> None:
    lines = [line for line in (await client.get("/metrics")).text.splitlines() if "redan_turns_total" in line]
    assert lines[:2] == ["# HELP redan_turns_total Turns.", "# TYPE redan_turns_total counter"]
    assert lines[2:] == [f'redan_turns_total{{wheel="{wheel}"}} {wheel}.0' for wheel in range(3 * SAMPLES_A_SLICE)]


async def test_admin_server_rejects_unknown_paths_and_methods(client: httpx.AsyncClient) -> None:
    assert (await client.get("/secrets")).status_code == 404
    assert (await client.post("/metrics")).status_code == 405


async def test_non_http_bytes_on_admin_port_close_only_that_connection(
    plane: AdminPlane, client: httpx.AsyncClient
) -> None:
    reader, writer = await asyncio.open_connection(plane.address.host, plane.address.port)
    writer.write(b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03" + bytes(100) + b"\r\n\r\n")
    assert b"400" in await asyncio.wait_for(reader.read(), 5)
    writer.close()
    assert (await client.get("/livez")).status_code == 200


async def test_admin_server_start_error_names_unusable_address(plane: AdminPlane, health: Health) -> None:
    for address in (plane.address, HostPort("192.0.2.1", 0), HostPort("no-such-host.invalid", 1)):
        with pytest.raises(OSError, match=f"admin_addr {address} cannot be"):
            await AdminPlane(address, CollectorRegistry(), health).start()


async def test_admin_server_installs_no_sigterm_handler_and_frees_port_on_stop(health: Health) -> None:
    before = signal.getsignal(signal.SIGTERM)
    plane = AdminPlane(HostPort("127.0.0.1", 0), CollectorRegistry(), health)
    await plane.start()
    async with httpx.AsyncClient(base_url=f"http://{plane.address}", trust_env=False) as client:
        assert (await client.get("/livez")).status_code == 200
        assert signal.getsignal(signal.SIGTERM) is before
    await plane.stop()
    await plane.stop()
    with socket.socket() as probe, pytest.raises(ConnectionRefusedError):
        probe.connect(plane.address[:2])


async def test_admin_server_can_be_stopped_without_being_started(health: Health) -> None:
    plane = AdminPlane(HostPort("127.0.0.1", 0), CollectorRegistry(), health)
    await plane.stop()
    assert plane.address.port == 0


async def test_admin_server_answers_probes_despite_many_idle_connections(
    plane: AdminPlane, client: httpx.AsyncClient
) -> None:
    callers = [await asyncio.open_connection(*plane.address[:2]) for _ in range(2 * CONNECTIONS_MAX)]
    assert (await client.get("/livez")).status_code == 200
    with contextlib.suppress(ConnectionResetError):
        assert await asyncio.wait_for(callers[0][0].read(), 10) == b""
    for _, writer in callers:
        writer.close()


async def test_admin_server_closes_connection_with_incomplete_request(
    plane: AdminPlane, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(admin, "CALL_SECONDS", 0.0)
    reader, writer = await asyncio.open_connection(*plane.address[:2])
    writer.write(b"GET /livez HTTP/1.1\r\n")
    with contextlib.suppress(ConnectionResetError):
        assert await asyncio.wait_for(reader.read(), 10) == b""
    writer.close()


async def probe(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, sent: bytes = b"") -> None:
    writer.write(b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n".removeprefix(sent))
    await asyncio.wait_for(reader.readuntil(b'{"live":true}'), 10)


async def test_idle_admin_keep_alive_connection_stays_open_for_over_ten_minutes(
    plane: AdminPlane, monkeypatch: pytest.MonkeyPatch
) -> None:
    reader, writer = await asyncio.open_connection(*plane.address[:2])
    await probe(reader, writer)
    [caller] = plane._server.server_state.connections
    assert caller.timeout_keep_alive > 600
    # Simulate ten idle minutes. Once the timeout check has closed the silent connection, it has examined this one too.
    caller.since_s -= 600
    monkeypatch.setattr(admin, "CALL_SECONDS", 0.0)
    silent_reader, silent = await asyncio.open_connection(*plane.address[:2])
    with contextlib.suppress(ConnectionResetError):
        assert await asyncio.wait_for(silent_reader.read(), 10) == b""
    monkeypatch.undo()
    idle_since_s = caller.since_s
    writer.write(b"GET")
    await until(lambda: not caller.is_idle)
    assert caller.since_s > idle_since_s + 600, "the next request has its full time"
    await probe(reader, writer, b"GET")
    writer.close()
    silent.close()


async def test_admin_server_evicts_idle_connections_before_active_ones(plane: AdminPlane) -> None:
    callers = [await asyncio.open_connection(*plane.address[:2])]
    callers[0][1].write(b"GET")
    for _ in range(CONNECTIONS_MAX + SPARE_CONNECTIONS + 5):
        callers.append(await asyncio.open_connection(*plane.address[:2]))
        await probe(*callers[-1])
    await probe(*callers[0], b"GET")
    for _, writer in callers:
        writer.close()


async def test_unauthenticated_http_handler_is_cancelled_when_client_disconnects(health: Health) -> None:
    running = []

    async def wait_forever(*_arguments: object) -> None:
        running.append(asyncio.current_task())
        await asyncio.Event().wait()

    plane = AdminPlane(HostPort("127.0.0.1", 0), CollectorRegistry(), health, wait_forever)
    await plane.start()
    _, writer = await asyncio.open_connection(*plane.address[:2])
    writer.write(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n")
    await until(lambda: running)
    writer.close()
    await until(running[0].done)
    assert running[0].exception() is None
    await plane.stop()
