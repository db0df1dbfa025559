"""Unexpected exceptions are logged, and one that interrupts the consensus driver stops the node."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from io import StringIO
from pathlib import Path
from typing import Any

import pytest

from kvservice.observability.logs import configure
from kvservice.process.defects import CORE, passed_through, watch_loop
from replication.core.messages import Heartbeat
from tests.harness.local_server import LocalServer
from tests.harness.lone_raft import node
from tests.kvservice.fake_node import FakeNode


def two_leaders_in_one_term() -> None:
    raft = node(term=3)
    raft.step("n2", Heartbeat(3, 0, 0))
    raft.step("n3", Heartbeat(3, 0, 0))


def an_error_elsewhere() -> None:
    raise RuntimeError("elsewhere")


@pytest.fixture
def logged() -> StringIO:
    stream = StringIO()
    configure(node="n1", level="info", form="json", stream=stream)
    return stream


@pytest.mark.parametrize(("defect", "is_broken"), [(two_leaders_in_one_term, True), (an_error_elsewhere, False)])
async def test_uncaught_exception_is_logged_and_stops_node_only_if_it_comes_from_raft(
    logged: StringIO, defect: Callable[[], None], is_broken: bool
) -> None:
    loop = asyncio.get_running_loop()
    broken: list[bool] = []
    watch_loop(loop, lambda: broken.append(True), lambda: None)
    loop.call_soon(defect)
    await asyncio.sleep(0)
    assert broken == [True] * is_broken
    assert '"event":"defect_found"' in logged.getvalue().replace(": ", ":")
    assert defect.__name__ in logged.getvalue()


async def test_connection_timeout_is_not_logged_as_a_bug(logged: StringIO) -> None:
    loop = asyncio.get_running_loop()
    watch_loop(loop, lambda: None, lambda: None)
    message = "Fatal error on transport"
    loop.call_exception_handler({"message": message, "exception": TimeoutError(110, "timed out"), "transport": None})
    assert "defect_found" not in logged.getvalue()
    assert message in logged.getvalue()


async def test_raft_exception_in_task_that_nobody_awaits_does_not_stop_node(logged: StringIO) -> None:
    broken: list[bool] = []
    loop = asyncio.get_running_loop()
    watch_loop(loop, lambda: broken.append(True), lambda: None)

    async def fail() -> None:
        two_leaders_in_one_term()

    task = loop.create_task(fail())
    await asyncio.wait([task])
    del task
    assert "never retrieved" in logged.getvalue()
    assert broken == []


async def test_exception_in_raft_loop_makes_node_exit_with_code_1_without_losing_data(
    tmp_path: Path, logged: StringIO
) -> None:
    here = LocalServer(tmp_path / "data")
    reader, writer = await here.connect()
    writer.write(b"SET k v\r\n")
    assert await reader.readline() == b"+OK\r\n"
    driver: Any = here.server.group.node
    asyncio.get_running_loop().call_soon(driver.receive, "n2", "no number", [])
    assert await here.ended() == 1
    assert await reader.read() == b""
    writer.close()
    assert "log_sealed" not in logged.getvalue()
    assert list((tmp_path / "data" / "snapshots").glob("*.snap")) == []
    again = LocalServer(tmp_path / "data")
    reader, writer = await again.connect()
    writer.write(b"GET k\r\n")
    assert await reader.readexactly(7) == b"$1\r\nv\r\n"
    writer.close()
    assert await again.stopped() == 0


@pytest.mark.parametrize("place", ["a long entry", "the router", "the forwarder"])
def test_exception_that_would_leave_clients_waiting_is_treated_as_fatal(place):
    node = FakeNode()
    peer, replica = node.peer(), node.replica

    def fail(*_arguments):
        raise MemoryError

    if place == "a long entry":
        replica.runner.long_entries.first_slice_ns, node.ends_long_entries = 0, False
        node.send(peer, "MULTI", *["INCR n", "GET n"] * 10_000, "EXEC")
        node.turn()
        node.commit()
        peer.deliver = node.machine.end_entry = fail
    elif place == "the router":
        node.send(peer, "SET a 1")
        node.driver.propose = fail
    else:
        node.lead(None, 2)
        node.send(peer, "SET a 1")
        node.lead("n1", 3, is_leader=True)
        replica.forwarder.take_over_locally = fail

    def run_the_loop():
        for _ in range(1_000):
            node.turn()
            node.fire_timers()

    with pytest.raises(MemoryError) as raised:
        run_the_loop()
    assert passed_through(CORE, raised.value)
