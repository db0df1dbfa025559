"""A running node follows the memory limit of its cgroup."""

from kvservice.observability.logs import Log
from kvservice.process import limit_watch
from kvservice.settings.config import GB, MB
from tests.harness.async_waiting import until
from tests.harness.local_server import LocalServer
from tests.kvservice.observability.test_cgroups import use_cgroups


def limits_of(node):
    """Return in MiB what the parts of a node have derived from its limit."""
    replica = node.server.replica
    sizes = (
        replica.this_node.budget.limit_bytes,
        replica.config.value_bytes_max,
        replica.this_node.budget.all_clients_bytes_max,
        replica.reserved_memory.process_bytes,
        replica.status.log_bytes_max,
        replica.machine.replies.bytes_max,
        replica.machine.notifications.history.bytes_max,
    )
    return [size // MB for size in sizes]


async def reply_to_value_of(node, size_bytes):
    replies, client = await node.connect()
    client.write(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$%d\r\n" % size_bytes)
    client.write_eof()
    reply = await replies.read()
    client.close()
    return reply


async def test_node_follows_its_cgroup_when_that_grows_and_shrinks(tmp_path, monkeypatch):
    lines = []
    monkeypatch.setattr(Log, "info", lambda _log, event, **fields: lines.append((event, fields.get("bytes"))))
    monkeypatch.setattr(limit_watch, "READ_SECONDS", 0.0)
    use_cgroups(monkeypatch, tmp_path, "0::/", {"memory.max": str(256 * MB)})
    node = LocalServer(tmp_path / "data", maxmemory=128 * MB)

    async def resize(size_bytes):
        (tmp_path / "new").write_text(str(size_bytes))
        (tmp_path / "new").replace(tmp_path / "memory.max")
        await until(lambda: node.server.replica.this_node.budget.limit_bytes == size_bytes)

    assert b"value-bytes-max allows" in await reply_to_value_of(node, 20 * MB)
    small = limits_of(node)
    assert small == [256, 16, 42, 256, 32, 21, 21]
    await resize(GB)
    assert limits_of(node) == [1024, 48, 266, 1024, 96, 133, 64]
    assert await reply_to_value_of(node, 20 * MB) == b""
    await resize(256 * MB)
    assert limits_of(node) == small
    assert await node.stopped() == 0
    logged = [line for line in lines if line[0].startswith(("memory_", "settings_"))]
    assert logged == [("memory_limit", 256 * MB), ("memory_limit_changed", GB), ("memory_limit_changed", 256 * MB)]
