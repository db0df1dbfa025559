"""A whole node: forgotten connections stop its start, and no failing duty stops its timers."""

import asyncio
import re

import httpx
import pytest

from kvservice.dispatch.connections import Connections
from kvservice.dispatch.expiry.key_upkeep import KeyUpkeep
from kvservice.node.duties import Duties
from kvservice.process import server, user_files
from kvservice.protocol.reply import OK, Pending
from kvservice.shards.shards import Shards
from tests.harness.async_waiting import until
from tests.harness.local_server import LocalServer
from tests.harness.process import ROOT

PLAIN_PLACEHOLDERS = {
    # These belong to one call or one snapshot.
    "is_obsolete", "control", "on_many_copied", "count_taken_bytes", "on_accepted",
    # These are built once the log is open, and work without the callback.
    "for_repair", "awaiting_commits", "applying_seconds", "offer_snapshot",
    # Only the simulator replaces the first, and only a node with shards needs the second.
    "measured_ns", "withdraw_relayed",
    # Only the simulator observes handovers.
    "on_asked", "on_handover",
    # Only a node with shards sends audit events back. The second is the default of a field, and is never assigned.
    "send_back", "applies",
}  # fmt: skip


async def started(folder, **settings):
    node = LocalServer(folder, **settings)
    await until(lambda: not node.server.reasons_not_ready())
    return node


async def get(node, path):
    async with httpx.AsyncClient(trust_env=False) as http:
        return await http.get(f"http://{node.server.planes._admin.address}{path}")


class FailsOnce:
    def __init__(self, function):
        self.function, self.calls = function, 0

    def __call__(self, *arguments):
        self.calls += 1
        if self.calls == 1:
            raise KeyError("injected")
        return self.function(*arguments)


def test_every_callback_that_is_assigned_later_starts_as_unconnected():
    placeholder = re.compile(
        r"^ +(?:self\.)?([a-z]\w*): Callable\[.*\] = (?:lambda|int|bool|str|bytes|list|tuple)\b.*(?<!,)$", re.MULTILINE
    )
    sources = [path.read_text() for folder in ("kvservice", "replication") for path in (ROOT / folder).rglob("*.py")]
    assert {name for source in sources for name in placeholder.findall(source)} == PLAIN_PLACEHOLDERS


async def test_node_with_forgotten_connection_does_not_start(tmp_path, monkeypatch):
    monkeypatch.setattr(Connections, "route_by", lambda _connections, _routing: None)
    node = LocalServer(tmp_path)
    with pytest.raises(AssertionError, match=r"not connected: \['[^']*dispatch/admission/admitter.py:\d+'\]"):
        await node.ended()
    await node.server.group.close(seal=False)
    assert not node.server.is_started


@pytest.mark.slow
async def test_every_registered_duty_runs_again_after_it_has_failed_and_raises_an_alarm(tmp_path, monkeypatch):
    failing, build = {}, Duties.__init__

    def build_failing(duties, on_failure, **functions):
        assert not functions.keys() & failing.keys(), "the names of duties are unique"
        wrapped = {name: FailsOnce(function or int) for name, function in functions.items()}
        failing.update(wrapped)
        build(duties, on_failure, **wrapped)

    monkeypatch.setattr(Duties, "__init__", build_failing)
    monkeypatch.setattr(Shards, "_is_needed", True)
    failing["admin_resets"] = FailsOnce(user_files.read_requests)
    monkeypatch.setattr(user_files, "read_requests", failing["admin_resets"])
    node = await started(tmp_path)
    await until(lambda: all(duty.calls > 1 for duty in failing.values()))
    assert failing.keys() > {"snapshots", "idle_clients", "cut_off", "fitness", "shard_links"}
    [alarm] = [each for each in (await get(node, "/v1/cluster")).json()["alarms"] if each["kind"] == "duty_failed"]
    assert set(re.findall(r"\w+", alarm["text"])) > failing.keys()
    assert (await get(node, "/livez")).status_code == 200
    assert await node.stopped() == 0


@pytest.mark.slow
async def test_failing_duties_do_not_disconnect_a_client_that_waits_for_save(tmp_path, monkeypatch):
    node, saved = await started(tmp_path), Pending()
    monkeypatch.setattr(node.server.parts.this_node, "save", lambda: saved)
    reader, writer = await node.connect()
    writer.write(b"SAVE\r\n")
    await until(lambda: any(session.awaited for session in node.server.parts.this_node.sessions.values()))
    group, failing = node.server.group, []
    for duties in (node.server.parts.duties, node.server.housekeeping._duties, group._each_tick, group._each_second):
        duties.by_name = {name: FailsOnce(duty) for name, duty in duties.by_name.items()}
        failing += duties.by_name.values()
    await until(lambda: all(duty.calls > 1 for duty in failing))
    saved.resolve(OK)
    reply = await reader.readline()
    writer.close()
    assert (await node.stopped(), reply) == (0, b"+OK\r\n")


async def test_duty_that_fails_on_the_path_of_commands_stops_the_node_before_the_next_duty(tmp_path, monkeypatch):
    node, later = await started(tmp_path), []
    reader, writer = await node.connect()
    writer.write(b"SET k v EX 100\r\n")
    await reader.readline()
    monkeypatch.setattr(KeyUpkeep, "_remove_expired", FailsOnce(int))
    node.server.parts.duties.by_name["snapshots"] = lambda: later.append(True)
    assert (await node.ended(), later) == (1, [])
    writer.close()


@pytest.mark.parametrize("timer", [lambda it: it.housekeeping, lambda it: it.group.ticks], ids=["housekeeping", "raft"])
async def test_liveness_probe_fails_when_a_timer_has_stopped(tmp_path, timer):
    node = await started(tmp_path)
    assert (await get(node, "/livez")).status_code == 200
    timer(node.server).stop()
    timer(node.server).due_s = asyncio.get_running_loop().time() - server.TICK_OVERDUE_SECONDS
    assert (await get(node, "/livez")).status_code == 503
    await node.stopped()


async def test_latency_monitor_gets_the_slices_of_a_snapshot(tmp_path):
    node = await started(tmp_path)
    vars(node.config)["latency_monitor_threshold"] = 1e-9
    await node.server.parts.this_node.take_snapshot()
    assert "snapshot" in node.server.parts.stats.latency.events
    await node.stopped()
