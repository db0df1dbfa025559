"""Redis 8.8 is imported into three nodes under load, while the leader and the import are killed, and then verified.

IMPORT_KEYS sets the number of keys of the nightly run. With `-s`, the test prints how long each step took.
"""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from random import Random
from threading import Event

import pytest
import redis

from tests.harness.cluster_processes import ClusterProcesses
from tests.harness.oracle import REDIS_8_8
from tests.harness.sizes import first_in_ci
from tests.harness.waiting import TIMEOUT_S, until
from tests.kvservice.migration.servers import LIBRARY, WITHOUT_REPLICATION, Following, Node, Server, redis_server

pytestmark = pytest.mark.tools

KEYS = int(os.environ.get("IMPORT_KEYS", "1000000"))
KINDS = 50
"""A key's number modulo this decides its type."""
FILL = """
for i = tonumber(ARGV[1]), tonumber(ARGV[2]) - 1 do
    local key, kind, text = 'key:' .. i, i % 50, redis.sha1hex(i)
    redis.call('SELECT', i % 1000 < 950 and 0 or 1)
    if kind == 0 then
        for n = 1, 3 do redis.call('XADD', key, '*', 'n', n) end
        redis.call('XGROUP', 'CREATE', key, 'readers', 0)
        redis.call('XREADGROUP', 'GROUP', 'readers', 'ann', 'COUNT', 2, 'STREAMS', key, '>')
    elseif kind == 1 then redis.call('PFADD', key, i, text)
    elseif kind < 4 then
        redis.call('HSET', key, 'kept', text)
        redis.call('HSETEX', key, 'EX', 1 + i % 997, 'FIELDS', 1, 'expiring', i)
    elseif kind < 10 then redis.call('HSET', key, 'name', text, 'count', i)
    elseif kind < 14 then redis.call('RPUSH', key, i, text, 'last')
    elseif kind < 18 then redis.call('SADD', key, i, i + 1, kind < 16 and text or 0)
    elseif kind < 22 then redis.call('ZADD', key, i / 7, text, -i, 'other')
    else redis.call('SET', key, kind < 30 and i or text) end
    -- Half of each type expire, and a tenth of those within the test or soon after it.
    if i % 100 < 50 then redis.call('PEXPIRE', key, i % 1000 < 50 and 1000 + i * 7 % 600000 or 36000000 + i) end
    if i % 50 == 0 then redis.call('SELECT', 0) redis.call('ZADD', 'large', i, text) end
end"""
LOAD = {
    0: "XADD {key} MAXLEN 20 * n {n}; XREADGROUP GROUP readers bob COUNT 1 STREAMS {key} >",
    1: "PFADD {key} {n}; PFCOUNT {key}",
    2: "HSETEX {key} PX {ttl} FIELDS 1 f{n} 1",
    3: "HPERSIST {key} FIELDS 1 expiring",
    4: "HINCRBY {key} count 1",
    10: "LPUSH {key} {n}; RPOP {key}",
    14: "SADD {key} m{n}; SPOP {key}",
    18: "ZINCRBY {key} 0.1 other",
    22: "MULTI; INCR {key}; INCR rounds; EXEC",
    30: "SET {key} {n} PX {ttl}",
    31: "DEL {key}",
    32: "SET new:{n} 1; RENAME new:{n} {key}",
    33: "PEXPIRE {key} {ttl}",
    34: "PERSIST {key}",
    35: "MOVE {key} 2",
    36: "EVAL return(redis.call('APPEND',KEYS[1],'x')) 1 {key}",
    37: "XADD jobs MAXLEN 1000 * n {n}; XREADGROUP GROUP workers w{ttl} COUNT 1 STREAMS jobs >",
    50: "XREADGROUP GROUP readers cy COUNT 1 STREAMS {key} >",
}
"""The commands for a key of each kind. A round of them is followed by a pause of 10 ms."""


@contextmanager
def mixed_load(source: Server, keys: int) -> Iterator[None]:
    stopping, rng = Event(), Random(1)

    def write() -> None:
        with redis.Redis("127.0.0.1", source.port) as client:
            while not stopping.wait(0.01):
                pipeline = client.pipeline(transaction=False)
                for kind, commands in LOAD.items():
                    key = f"key:{rng.randrange(keys // KINDS) * KINDS + kind % KINDS}"
                    text = commands.format(key=key, n=rng.randrange(10**9), ttl=rng.choice([50, 5000, 10**7]))
                    for command in text.split(";"):
                        pipeline.execute_command(*command.split())
                pipeline.execute(raise_on_error=False)  # a stream may have expired with its group

    with ThreadPoolExecutor(1) as thread:
        writer = thread.submit(write)
        try:
            yield
        finally:
            stopping.set()
            writer.result()


@pytest.mark.parametrize("way", first_in_ci(["replication", "scan"]))
@pytest.mark.parametrize(
    "keys",
    [
        pytest.param(2000, id="small"),
        pytest.param(KEYS, id="large", marks=[pytest.mark.nightly, pytest.mark.alone, pytest.mark.timeout(0)]),
    ],
)
def test_import_from_redis_under_load_copies_all_data_despite_killed_processes(
    tmp_path: Path, way: str, keys: int
) -> None:
    began_s = time.monotonic()
    timeout_s = TIMEOUT_S * (1 + keys / 100_000)

    def note(step: str) -> None:
        print(f"{time.monotonic() - began_s:6.1f} s: {step}")

    def wait_for(condition: Callable[[], object], step: str) -> None:
        until(lambda: condition() or following.poll() is not None, lambda: following.said, timeout_s=timeout_s)
        assert following.poll() is None, following.said
        note(step)

    options = WITHOUT_REPLICATION if way == "scan" else ("--repl-backlog-size", "256mb")
    with ExitStack() as stack:
        source = stack.enter_context(redis_server(tmp_path / "source", *options, program=REDIS_8_8.path))
        for first in range(0, keys, 10_000):
            source("EVAL", FILL, 0, first, min(keys, first + 10_000))
        source("XGROUP CREATE jobs workers 0 MKSTREAM")
        source("FUNCTION LOAD", LIBRARY)
        cluster = stack.enter_context(ClusterProcesses(tmp_path, 3))
        leader = cluster.leader()
        node = stack.enter_context(closing(Node(cluster.followers()[0])))
        note("filled")

        with mixed_load(source, keys):
            with Following(tmp_path, Node(leader), source.url) as following:
                wait_for(lambda: node("DBSIZE") > keys / 4, "a quarter is copied")
                leader.kill()
                wait_for(lambda: "in sync" in following.said, "in sync without the first leader")
                assert ("scan" in following.said) == (way == "scan")
                leader.launch()
                # It is ready only when it has caught up with the keys that it missed.
                leader.wait_until_ready(timeout_s)
                wait_for(lambda: has_round(node, int(source("GET rounds")) - 100), "the cluster keeps up")
            note("the import is killed")
            source("SET written-meanwhile 1")
            source("DEL key:49 key:99")
            following = stack.enter_context(Following(tmp_path, node, source.url))
            wait_for(lambda: "in sync" in following.said, "in sync again")
            goal = int(source("GET rounds")) + 100
            wait_for(lambda: has_round(node, goal), "the writers stop")
        following.send_signal(signal.SIGINT)
        following.ends_with(0, "nothing is left")
        note(f"switched\n{following.said}")

        ended = node.redan("import", source.url, "--verify")
        note(f"verified: {ended.said.splitlines()[-1]}")
        assert ended[:2] == (0, ""), ended
        assert int(ended.said.rpartition("compared keys: ")[2].split(", ")[0].replace(",", "")) > 0.75 * keys
        assert node("HINCRBY key:59 count 1") == 60
        ended = node.redan("import", source.url, "--verify")
        assert ended[:2] == (4, 'db0 "key:59": the content differs\n'), ended


def has_round(node: Node, number: int) -> bool:
    with suppress(redis.ResponseError):  # there may be no leader
        return int(node("GET rounds") or 0) >= number
    return False
