"""No read takes a node past its memory, and a client that keeps reading is not closed to make room for others."""

import re
import resource
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import batched
from pathlib import Path

import pytest

from kvservice.node.commands.registry import TABLE
from kvservice.protocol.encoding import encode_commands
from kvservice.protocol.returned_data import may_return_data
from tests.harness.process import TIMEOUT_S, NodeProcess
from tests.harness.sizes import nightly

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not Path("/proc/self/status").exists(), reason="needs /proc")]

MB = 1024 * 1024
LIMIT = 384 * MB
AT_ONCE = 2000
END = b"the-end\r\n"


def adding(command, element):
    def commands(count):
        for numbers in batched(range(count), AT_ONCE, strict=False):
            yield f"{command} {' '.join(map(element, numbers))}"

    return commands


def stream(count):
    yield from (f"XADD k {number + 1}-0 user {number % 1000} action click" for number in range(count))
    yield "XGROUP CREATE k g 0"
    yield from [f"XREADGROUP GROUP g c COUNT {AT_ONCE} STREAMS k >"] * (count // 4 // AT_ONCE)


def documents(count):
    yield "JSON.SET k $ []"
    yield from adding("JSON.ARRAPPEND k $", lambda number: f'{{"a":[{number % 10}]}}')(count // 10)


def indexed(count):
    yield "FT.CREATE i SCHEMA t TAG n NUMERIC SORTABLE"
    yield from (f"HSET {number} t {number} n {number}" for number in range(count // 10))


ZSET_RANGES = "ZRANGE k 0 -1", "ZREVRANGE k 0 -1", "ZRANGEBYSCORE k -inf +inf", "ZREVRANGEBYSCORE k +inf -inf"
WITH_ALL = "ASC WITHCOORD WITHDIST WITHHASH"
READS = {
    "keys": (
        adding("MSET", lambda number: " ".join(f"{name}{number} 1" for name in "abcd")),
        ["KEYS *", "SCAN 0 COUNT 100000000", "RANDOMKEY"],
    ),
    "string": (
        lambda count: [f"SETRANGE k {count * 15} x", f"SETRANGE s {count // 100} x"],
        ["GET k", f"MGET{' k' * 100}", "GETRANGE k 1 -1", "SUBSTR k 1 -1", "LCS s s IDX", "LCS k k"],
    ),
    "hash": (
        adding("HSET k", lambda number: f"{number} 1"),
        ["HGETALL k", "HKEYS k", "HVALS k", "HSCAN k 0 COUNT 100000000", "HRANDFIELD k 100000000 WITHVALUES",
         "HRANDFIELD k -1000000 WITHVALUES", "HGET k 1", "HMGET k 1 2"],
    ),
    "set": (
        adding("SADD k", str),
        ["SMEMBERS k", "SSCAN k 0 COUNT 100000000", "SRANDMEMBER k 100000000", "SRANDMEMBER k -1000000",
         "SUNION k k none", "SINTER k k", "SDIFF k none", "SORT_RO k BY nosort GET # GET # GET #", "SORT_RO k ALPHA"],
    ),
    "list": (
        adding("RPUSH k", lambda _: "a b c d"), ["LRANGE k 0 -1", "LPOS k a COUNT 0", "LINDEX k 0", "SORT_RO k ALPHA"],
    ),
    "zset": (
        adding("GEOADD k", lambda number: f"{number % 1000 / 100} {number // 1000 / 100} {number}"),
        [*(f"{line} WITHSCORES" for line in (*ZSET_RANGES, "ZUNION 2 k k", "ZINTER 2 k k", "ZDIFF 2 k none")),
         "ZRANGEBYLEX k - +", "ZREVRANGEBYLEX k + -", "ZRANDMEMBER k 100000000 WITHSCORES", "ZSCAN k 0 COUNT 100000000",
         "ZRANDMEMBER k -1000000 WITHSCORES", "GEOSEARCH k FROMLONLAT 0 0 BYRADIUS 9000 km ASC COUNT 10",
         f"GEOSEARCH k FROMLONLAT 0 0 BYRADIUS 9000 km {WITH_ALL}", f"GEORADIUS_RO k 0 0 9000 km {WITH_ALL}",
         f"GEORADIUSBYMEMBER_RO k 0 9000 km {WITH_ALL}"],
    ),
    "stream": (
        stream,
        ["XRANGE k - +", "XREVRANGE k + -", "XREAD STREAMS k 0", "XREAD BLOCK 1 STREAMS k 0",
         "XINFO STREAM k FULL COUNT 0", "XPENDING k g - + 100000000", "XINFO GROUPS k", "XINFO CONSUMERS k g"],
    ),
    "document": (
        documents,
        ["JSON.GET k $..*", "JSON.MGET k k $..*", "JSON.RESP k", "JSON.DEBUG MEMORY k $..*", "JSON.ARRINDEX k $..a 1",
         *(f"JSON.{name} k $..*" for name in ("TYPE", "STRLEN", "ARRLEN", "OBJLEN", "OBJKEYS"))],
    ),
    "index": (
        indexed, ["FT.SEARCH i * LIMIT 0 10000", "FT.AGGREGATE i * LOAD *", "FT.TAGVALS i t", "FT.INFO i", "FT._LIST"],
    ),
}  # fmt: skip
"""How to store many short elements, and the reads that make the most of them."""
WITHOUT_KEYS = {
    "pfselftest",
    "script|show",
    "function|dump",
    "function|list",
    "pubsub|channels",
    "pubsub|shardchannels",
}
"""They return what has a fixed limit of its own."""


def words(line):
    return line.encode().split()


def status_bytes(node, name):
    return int(re.search(rf"{name}:\s*(\d+)", Path(f"/proc/{node.pid}/status").read_text())[1]) * 1024


@contextmanager
def capped_node(folder):
    """Run a node for which the kernel refuses more memory. Check its peak at the end."""
    with NodeProcess(folder, "--process-memory-max", LIMIT, "--maxmemory", LIMIT // 2) as node:
        # The kernel's limit also counts what is mapped and never used, such as the stacks of threads.
        cap_bytes = LIMIT + status_bytes(node, "VmData") - status_bytes(node, "RssAnon")
        resource.prlimit(node.pid, resource.RLIMIT_DATA, (cap_bytes, cap_bytes))
        yield node
        assert status_bytes(node, "VmHWM") < LIMIT
        assert [line for line in node.events() if line["level"] == "error"] == []


def beginning_of_replies(node, *lines):
    """Read the replies as fast as they come; return their first line. Fail if the connection is closed."""
    with node.connect() as peer:
        peer.settimeout(10 * TIMEOUT_S)
        peer.sendall(encode_commands([*map(words, lines), [b"ECHO", END.strip()]]))
        head = tail = b""
        while not tail.endswith(END):
            received = peer.recv(MB)
            assert received, f"closed during {lines[0][:80]}"
            head, tail = head or received.partition(b"\r\n")[0], (tail + received)[-len(END) :]
    return head


def fill(node, lines):
    for some in batched(lines, 100, strict=False):
        assert not (head := beginning_of_replies(node, *some)).startswith(b"-"), head


def test_every_read_that_returns_data_is_tried():
    tried = {TABLE.spec_for(words(line)).name for _, lines in READS.values() for line in lines}
    # A script has its own limit on memory.
    reads = [spec for spec in TABLE.with_subcommands() if not (spec.is_write or spec.is_script or spec.subcommands)]
    assert {spec.name for spec in reads if may_return_data(spec)} - tried == {"dump", *WITHOUT_KEYS}


@pytest.mark.parametrize("count", [100_000, *nightly(1_000_000)])
@pytest.mark.parametrize("kind", READS)
def test_read_of_many_short_elements_is_answered_or_refused_within_the_memory_limit(tmp_path, kind, count):
    filling, reads = READS[kind]
    with capped_node(tmp_path) as node:
        fill(node, filling(count))
        for line in [*reads, "DUMP k"]:
            head = beginning_of_replies(node, line)
            assert status_bytes(node, "VmHWM") < LIMIT, line
            assert not head.startswith(b"-") or re.search(b"memory|too long|too large|more than", head), (line, head)
            assert beginning_of_replies(node, "SET written 1") == b"+OK", line


@pytest.mark.parametrize("count", [50_000, *nightly(100_000)])
def test_clients_that_read_long_replies_at_the_same_time_all_get_them(tmp_path, count):
    readers = 20
    with capped_node(tmp_path) as node, ThreadPoolExecutor(readers) as pool:
        fill(node, (f"XADD k * user {number} action {'click' * 80}" for number in range(count)))
        heads = [*pool.map(lambda _: beginning_of_replies(node, "XRANGE k - +"), range(readers))]
    assert heads == [b"*%d" % count] * readers
