"""A script cannot make its node build a reply of unbounded size."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.harness.oracle import Connection
from tests.harness.process import NodeProcess

pytestmark = pytest.mark.usefixtures("unforked_nodes")

LIMIT = "16mb"
GROWTH_BYTES_MAX = 200 << 20
"""A reply is copied a few times on its way. Each test asks for 400 MiB or more."""
WRITE = b"redis.call('SET', 'written', 1) "
MANY_BIG = b"local keys = {} for at = 1, 500 do keys[at] = 'big' end "


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    limits = ("--script-memory-max", LIMIT, "--output-buffer-bytes-max", LIMIT, "--process-memory-max", "512mb")
    with NodeProcess(tmp_path_factory.mktemp("node"), "--fsync", "os", *limits) as running:
        yield running


def peak_bytes(node: NodeProcess) -> int:
    [kibibytes] = re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{node.pid}/status").read_text())
    return int(kibibytes) << 10


@pytest.fixture
def connection(node: NodeProcess) -> Iterator[Connection]:
    """A connection to a node that has to stay small, and must not keep the write of a refused command."""
    with node.connect() as peer:
        connection = Connection(peer)
        big = b"x" * (1 << 20)
        connection.send([[b"FLUSHALL"], [b"SET", b"big", big], [b"SADD", b"set", big]])
        before = node.resident_bytes
        Path(f"/proc/{node.pid}/clear_refs").write_text("5")
        yield connection
        assert connection.send([[b"EVAL", b"return redis.call('EXISTS', 'written')", b"0"]]) == [b":0\r\n"]
    assert peak_bytes(node) - before < GROWTH_BYTES_MAX


@pytest.mark.parametrize(
    "source",
    [MANY_BIG + b"return #redis.call('MGET', unpack(keys))", b"return #redis.pcall('SRANDMEMBER', 'set', -500)"],
    ids=["mget", "picks"],
)
def test_script_fails_when_command_reply_exceeds_script_memory_limit(connection: Connection, source: bytes) -> None:
    assert connection.send([[b"EVAL", WRITE + source, b"0"]]) == [b"-ERR not enough memory\r\n"]


@pytest.mark.parametrize(
    "command", [[b"EVAL", b"return redis.call('GET', 'big')", b"0"], [b"GETRANGE", b"big", b"1", b"-1"]], ids=repr
)
def test_transaction_with_script_is_rejected_when_replies_exceed_their_limit(
    connection: Connection, command: list[bytes]
) -> None:
    *_, reply = connection.send([[b"MULTI"], [b"EVAL", WRITE, b"0"], *[command] * 400, [b"EXEC"]])
    assert re.fullmatch(rb"-ERR the reply is larger than .*; nothing was done\r\n", reply)
