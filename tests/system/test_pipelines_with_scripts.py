"""A command has the same reply and effect whether it runs alone, in a pipeline with a script, or inside a script."""

from __future__ import annotations

import shlex
from collections.abc import Iterator

import grpc
import pytest

from redan.kv.v1 import kv_pb2, kv_pb2_grpc
from tests.harness.cluster_processes import ClusterNode, ClusterProcesses
from tests.harness.oracle import Connection
from tests.harness.process import TIMEOUT_S
from tests.harness.resp2 import bulk_of, parts_of

SCRIPT = "EVAL 'return 1' 0"
OK = b"+OK\r\n"
OPTIONS = ("--fsync", "os", "--script-write-bytes-max", "16mb")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClusterProcesses]:
    with ClusterProcesses(tmp_path_factory.mktemp("cluster"), 3, *OPTIONS) as running:
        yield running


@pytest.fixture(params=["leader", "follower"])
def node(cluster: ClusterProcesses, request: pytest.FixtureRequest) -> ClusterNode:
    node = cluster.leader() if request.param == "leader" else cluster.followers()[0]
    assert send(node, "FLUSHALL") == [OK]
    return node


def words(line: str) -> list[bytes]:
    return [word.encode() for word in shlex.split(line)]


def send(node: ClusterNode, *lines: str) -> list[bytes]:
    """Send commands in one write of a new connection, and return their replies."""
    with node.connect() as peer:
        return Connection(peer).send([*map(words, lines)])


def test_transaction_pipelined_with_script_keeps_all_its_writes(node: ClusterNode) -> None:
    send(node, "SADD jobs a b c d e f g h")
    replies = send(node, SCRIPT, "MULTI", "SET paid yes", "SPOP jobs", "SPOP jobs 2", "RPUSH done x", "EXEC")
    stored, first, others, length = parts_of(replies[-1])
    assert (stored, length) == (OK, b":1\r\n")
    paid, done, left = send(node, "GET paid", "LLEN done", "SMEMBERS jobs")
    assert (paid, done) == (b"$3\r\nyes\r\n", b":1\r\n")
    assert b"".join(sorted(map(bulk_of, [first, *parts_of(others), *parts_of(left)]))) == b"abcdefgh"


def test_transaction_pipelined_with_script_honours_watch_and_select(node: ClusterNode) -> None:
    send(node, "SADD jobs a b c", "SET guard 1")
    broken = send(node, "WATCH guard", SCRIPT, "INCR guard", "MULTI", "SET paid yes", "SPOP jobs", "EXEC")
    assert broken[-1] == b"*-1\r\n"
    send(node, "WATCH guard", SCRIPT, "MULTI", "SPOP jobs", "INCR guard", "SELECT 1", "SET paid yes", "EXEC")
    assert send(node, "SCARD jobs", "GET guard", "EXISTS paid", "SELECT 1", "EXISTS paid") == [
        b":2\r\n", b"$1\r\n3\r\n", b":0\r\n", OK, b":1\r\n",
    ]  # fmt: skip


def in_one_batch(node: ClusterNode, *commands: tuple[str, str]) -> list[kv_pb2.Value]:
    """Send commands, each with its request id, as one batch of a gRPC Pipeline, and return their replies."""
    batch = kv_pb2.PipelineRequest(
        commands=[kv_pb2.Command(args=words(line), request_id=request_id) for line, request_id in commands]
    )
    with grpc.insecure_channel(node.grpc_endpoint) as channel:
        [response] = kv_pb2_grpc.KVServiceStub(channel).Pipeline(iter([batch]), timeout=TIMEOUT_S)
    return list(response.values)


@pytest.mark.parametrize("command", ["SPOP jobs", "SPOP jobs 2", "INCR jobs"])
def test_write_with_idempotency_key_pipelined_with_script_runs_once(node: ClusterNode, command: str) -> None:
    send(node, "SADD jobs a b c d e f g h")
    write = (command, f"{node.name} {command}")
    _, first = in_one_batch(node, (SCRIPT, ""), write)
    send(node, "DEL jobs")
    assert in_one_batch(node, write) == [first]
    assert in_one_batch(node, (SCRIPT, ""), write)[1] == first
    assert send(node, "EXISTS jobs") == [b":0\r\n"]


def test_transaction_pipelined_with_script_publishes_and_unblocks_exactly_once(
    cluster: ClusterProcesses, node: ClusterNode
) -> None:
    with node.connect() as subscriber, node.connect() as worker, node.client() as client:
        heard, taken = Connection(subscriber), Connection(worker)
        heard.send([words("SUBSCRIBE news")])
        worker.sendall(b"BLPOP queue 0\r\n")
        cluster.until(lambda: client.info("clients")["blocked_clients"] == 1, "the worker to wait")
        send(node, "SADD jobs a b c")
        replies = send(node, SCRIPT, "MULTI", "PUBLISH news one", "RPUSH queue x y", "SPOP jobs", "EXEC")
        assert parts_of(replies[-1])[:2] == [b":1\r\n", b":2\r\n"]
        assert send(node, "PUBLISH news two", "LRANGE queue 0 -1") == [b":1\r\n", b"*1\r\n$1\r\ny\r\n"]
        assert [bulk_of(parts_of(heard.receive())[2]) for _ in range(2)] == [b"one", b"two"]
        assert bulk_of(parts_of(taken.receive())[1]) == b"x"


EACH_OF_ARGV = """
local replies = {}
for at, line in ipairs(ARGV) do
    local command = {}
    for word in line:gmatch('%S+') do command[#command + 1] = word end
    replies[at] = redis.pcall(unpack(command))
end
return replies
"""
GROUP = ["XADD a 1-1 f v", "XADD a 2-1 f v", "XGROUP CREATE a g 0", "XREADGROUP GROUP g c STREAMS a >", "XLEN a"]
STORIES = {
    "create": ["TYPE a", "XGROUP CREATE a g $ MKSTREAM", "TYPE a", "RPUSH a x"],
    "create in small letters": ["TYPE a", "xgroup create a g $ mkstream", "TYPE a"],
    "destroy": [*GROUP, "XGROUP DESTROY a g", "XACK a g 1-1", "XPENDING a g"],
    "delete consumer": [*GROUP, "XGROUP DELCONSUMER a g c", "XACK a g 1-1"],
    "memory": ["MEMORY USAGE a", "SET a text", "MEMORY USAGE a", "SELECT 1", "MEMORY USAGE a"],
    "trim": [*(f"XADD a {number}-1 f v" for number in range(1, 10)), "XTRIM a MAXLEN ~ 3", "XLEN a"],
    "sparse": ["PFADD a " + " ".join(map(str, range(40))), "STRLEN a"],
}
SETTINGS = {"trim": ("stream-node-max-entries", 2, 100), "sparse": ("hll-sparse-max-bytes", 30, 3000)}


@pytest.mark.parametrize("name", STORIES)
def test_commands_return_same_replies_inside_script_as_to_client(cluster: ClusterProcesses, name: str) -> None:
    node, lines = cluster.leader(), STORIES[name]
    setting, changed, default = SETTINGS.get(name, ("hll-sparse-max-bytes", 3000, 3000))
    assert send(node, f"CONFIG SET {setting} {changed}", "FLUSHALL") == [OK, OK]
    expected = send(node, *lines)
    send(node, "FLUSHALL")
    [replies] = send(node, shlex.join(["EVAL", EACH_OF_ARGV, "1", "a", *lines]))
    send(node, f"CONFIG SET {setting} {default}")
    if name == "memory":
        # The figure includes a share of a dict, and the script sees a copy of that.
        assert [reply[:1] for reply in parts_of(replies)] == [reply[:1] for reply in expected]
    else:
        assert parts_of(replies) == expected


def writing(key: str, mebibytes: int) -> str:
    """Return a script that stores so much and counts its runs."""
    return f"EVAL \"redis.call('SET', '{key}', ('x'):rep({mebibytes} * 2^20)) return redis.call('INCR', 'runs')\" 0"


def integers(*numbers: int) -> list[bytes]:
    return [b":%d\r\n" % number for number in numbers]


def test_pipelined_scripts_can_together_write_more_than_one_log_entry_holds(node: ClusterNode) -> None:
    replies = send(node, "SET small 1", *(writing(f"k{at % 2}", 1) for at in range(36)), "INCR runs", "STRLEN k1")
    assert replies == [OK, *integers(*range(1, 38), 2**20)]


def test_only_script_exceeding_write_limit_is_rejected_in_pipeline(node: ClusterNode) -> None:
    whole = ["MULTI", writing("k", 9), writing("k", 9), "EXEC"]
    replies = send(node, "INCR runs", writing("k", 17), "INCR runs", *whole, "INCR runs", "EXISTS k")
    refusal = replies[1]
    assert refusal.startswith(b"-ERR the script writes more than 16777216 bytes")
    assert replies == [*integers(1), refusal, *integers(2), OK, *[b"+QUEUED\r\n"] * 2, refusal, *integers(3, 0)]


@pytest.mark.slow
def test_script_write_limit_does_not_apply_to_command_in_same_pipeline(node: ClusterNode) -> None:
    # Each argument counts with 100 bytes towards the limit.
    many = [b"RPUSH", b"list", *[b"x"] * 170_000]
    with node.connect() as peer:
        commands = [words(SCRIPT), words("MULTI"), many, words("EXEC"), words(SCRIPT)]
        assert Connection(peer).send(commands)[3:] == [b"*1\r\n:170000\r\n", b":1\r\n"]
