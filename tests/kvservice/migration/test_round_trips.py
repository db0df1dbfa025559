"""Data that random commands make on Redis 7.2, Redis 8.8 and Valkey 9.1 goes into a node and back, and stays equal.

Some data may expire during a test. Both sides do that by the same clock, so a comparison is repeated until it holds.
"""

from __future__ import annotations

import shutil
import time
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from random import Random
from typing import Any

import pytest
import redis

from kvservice.node.commands.registry import TABLE
from tests.harness import oracle
from tests.harness.cluster_processes import ClusterProcesses
from tests.harness.oracle import NEWER_SERVERS, REDIS_7_2, REDIS_8_8, VALKEY_9_1
from tests.harness.process import TIMEOUT_S
from tests.harness.sizes import first_in_ci
from tests.kvservice.commands.makers import KEYS, Call
from tests.kvservice.commands.newer_calls import FAMILIES
from tests.kvservice.commands.strategies import ARGUMENTS, STORES, WIPERS, call_of
from tests.kvservice.migration.servers import LIBRARY, WITHOUT_REPLICATION, Following, Node, Server, redis_server, until

pytestmark = pytest.mark.tools
each_server = pytest.mark.parametrize("server", first_in_ci(NEWER_SERVERS), ids=lambda server: server.name)

SEED = 1
NOT_REPLAYED_EXACTLY = {"bitfield", "geosearchstore", "georadius", "georadiusbymember", "pfadd", "pfmerge", "pfcount"}
"""Redis does not replicate a BITFIELD that only creates its key. Stored distances and cached counts differ anyway."""
DURATION_AT = {b"HEXPIRE": 2, b"HPEXPIRE": 2, b"XCLAIM": 4, b"XAUTOCLAIM": 4}


def random_calls(seed: int, *, are_replayed: bool) -> Iterator[Call]:
    """Yield writes in episodes, each with keys of its own and mostly the commands of one type."""
    rng = Random(seed)
    left_out = WIPERS | (NOT_REPLAYED_EXACTLY if are_replayed else set())
    specs = {name: TABLE.find(name.encode()) for name in sorted(ARGUMENTS) if name not in left_out}
    writes = {name: spec for name, spec in specs.items() if spec.is_write or name == "xgroup"}
    generic = [name for name, spec in writes.items() if spec.group == "generic"]
    families = [(store, {}) for store in STORES.values()]
    families += [
        (each.STORE, table) for each in FAMILIES.values() for table in (each.REDIS, getattr(each, "VALKEY", {}))
    ]
    for episode, (store, newer) in enumerate(families * 3):
        group = TABLE.find(store(rng)[0]).group
        usual = [name for name, spec in writes.items() if spec.group == group] or generic
        for _ in range(100):
            kind = rng.random()
            if kind < 0.3:
                call = store(rng)
            elif kind < 0.8 and newer:
                call = call_of(rng.choice(sorted(newer)), rng, newer)
            else:
                call = call_of(rng.choice(usual if kind < 0.95 else generic), rng)
            # The index overflows in Redis, which then changes the first element. Redan refuses it.
            overflows = call[0].lower() == b"lset" and b"%d" % -(2**63) in call
            # Redis 8.8 replicates an ENTRIESREAD above the number of entries as it is, and lowers it. 7.2 keeps it.
            is_lowered = are_replayed and b"ENTRIESREAD" in map(bytes.upper, call)
            if call[0].lower().decode() not in left_out and not (overflows or is_lowered):
                yield [b"%b:%d" % (word, episode) if word in KEYS[:-1] else word for word in lasting(call)]


def lasting(call: Call) -> Call:
    """Return a call with short TTLs and idle times extended, so that the data does not depend on the test's speed."""
    words = [word.upper() for word in call]
    for at in range(2, len(call)):
        if words[at].isdigit() and 0 < int(words[at]) <= 100_000:
            if words[at - 1] in (b"EX", b"PX", b"CLAIM") or at == DURATION_AT.get(words[0]):
                call[at] += b"000000"
            elif words[at - 1] == b"IDMP-DURATION":
                call[at] = b"%d" % (int(words[at]) + 10_000)
    return call


def fill(source: Server, seed: int, *, are_replayed: bool = False) -> None:
    for call in random_calls(seed, are_replayed=are_replayed):
        # Inside a transaction no command blocks.
        source.try_all([[b"MULTI"], call, [b"EXEC"]])
    source("FUNCTION LOAD REPLACE", LIBRARY)


def flat(server: Server) -> dict[tuple[str, str], Any]:
    content = server.content()
    keys = {(number, key): value for number, keys in content["databases"].items() for key, value in keys.items()}
    return keys | {("", "functions"): content["functions"]}


def differences(ours: Any, theirs: Any, path: str = "") -> list[str]:
    if ours == theirs:
        return []
    if isinstance(ours, dict) and isinstance(theirs, dict):
        pairs = {name: (ours.get(name), theirs.get(name)) for name in ours | theirs}
    elif isinstance(ours, list) and isinstance(theirs, list) and len(ours) == len(theirs):
        pairs = dict(enumerate(zip(ours, theirs, strict=True)))
    else:
        return [f"{path}: {ours!r} != {theirs!r}"]
    return [line for name, pair in pairs.items() for line in differences(*pair, f"{path} {name}")]


def until_equal(ours: Server, theirs: Server) -> None:
    deadline, found = time.monotonic() + TIMEOUT_S, ["no comparison has ended"]
    while found and time.monotonic() < deadline:
        with suppress(redis.ResponseError):  # a stream has expired between two commands
            found = differences(flat(ours), flat(theirs))
    assert not found, "\n".join(found)


def export_for(server: oracle.Server, node: Node, folder: Path) -> None:
    folder.mkdir()
    ended = node.redan("export", "--rdb", folder / "dump.rdb", "--for", server.name.partition("-")[0])
    assert ended[:2] == (0, ""), ended


@each_server
def test_random_data_survives_rdb_import_export_and_migrate(node: Node, tmp_path: Path, server: oracle.Server) -> None:
    with redis_server(tmp_path, program=server.path) as source:
        fill(source, SEED)
        source("SAVE")
        ended = node.redan("import", tmp_path / "dump.rdb")
        assert ended[:2] == (0, ""), ended
        until_equal(node, source)
        content = flat(node).values()
        assert len(content) > 60
        assert server is REDIS_7_2 or sum("deadlines" in value for value in content) > 2

        export_for(server, node, tmp_path / "back")
        with redis_server(tmp_path / "back", program=server.path) as loaded:
            until_equal(loaded, source)

        node("FLUSHALL")
        for number in (1, 0):
            source("SELECT", number)
            if keys := source("KEYS *"):
                source("MIGRATE 127.0.0.1", node.port, "", number, 60_000, "COPY", "KEYS", *keys)
        # MIGRATE sends a TTL, and not an expiry time.
        for (number, key), value in flat(source).items():
            if number and value["pexpiretime"] > 0:
                node("SELECT", number)
                node("PEXPIREAT", key, value["pexpiretime"])
        until_equal(node, source)


@each_server
def test_live_and_aof_import_of_random_commands_match_real_redis_replica(
    node: Node, tmp_path: Path, server: oracle.Server
) -> None:
    """Replication leaves out some state of consumer groups, so a real replica has what the node should have."""
    with redis_server(tmp_path, "--auto-aof-rewrite-percentage", "0", program=server.path) as source:

        def imported(name: str) -> Path:
            copy = shutil.copytree(tmp_path / "appendonlydir", tmp_path / name / "appendonlydir")
            ended = node.redan("import", copy, "--flush")
            assert ended[:2] == (0, ""), ended
            return copy.parent

        def until_rewritten() -> None:
            until(lambda: "aof_rewrite_in_progress:0\r\naof_rewrite_scheduled:0" in source("INFO persistence"))

        fill(source, SEED + 1)
        source("CONFIG SET appendonly yes")
        until_rewritten()
        replicating = ("--replicaof", "127.0.0.1", str(source.port))
        with (
            Following(tmp_path, node, source.url) as following,
            redis_server(tmp_path / "replica", *replicating, program=server.path) as replica,
        ):
            following.until_it_says("in sync")
            until(lambda: "master_link_status:up" in replica("INFO replication"))
            fill(source, SEED + 2, are_replayed=True)
            source("WAITAOF 1 0 0")
            following.terminate()
            following.ends_with(0, "nothing is left")
            until_equal(node, replica)
            assert node.redan("import", source.url, "--verify")[:2] == (0, "")
            imported("appended")
            until_equal(node, replica)

        source("CONFIG SET aof-use-rdb-preamble no")
        source("BGREWRITEAOF")
        until_rewritten()
        with redis_server(imported("rewritten"), "--appendonly", "yes", program=server.path) as loaded:
            until_equal(node, loaded)


@each_server
def test_import_by_scan_produces_same_data_as_source_redis_under_random_commands(
    node: Node, tmp_path: Path, server: oracle.Server
) -> None:
    """A command that changes a key without an invalidation would leave an outdated copy."""
    with redis_server(tmp_path, *WITHOUT_REPLICATION, program=server.path) as source:
        fill(source, SEED + 1)
        with Following(tmp_path, node, source.url) as following:
            following.until_it_says("in sync")
            fill(source, SEED + 2)
            following.terminate()
            following.ends_with(0, "nothing is left")
        until_equal(node, source)
        assert node.redan("import", source.url, "--verify").said.endswith("; no difference\n")


LARGE_HASH = """for i = 1, 4000 do
    redis.call('HSET', 'large', i, redis.sha1hex(i))
    if i % 7 > 0 then redis.call('HPEXPIREAT', 'large', '4' .. string.format('%012d', i), 'FIELDS', 1, i) end
end"""


@pytest.mark.parametrize("server", [REDIS_8_8, VALKEY_9_1], ids=lambda server: server.name)
def test_hash_field_ttls_survive_import_and_export_between_redis_and_valkey(
    node: Node, tmp_path: Path, server: oracle.Server
) -> None:
    with redis_server(tmp_path, program=server.path) as source:
        source("EVAL", LARGE_HASH, 0)
        source("HSETEX small EX 9000 FIELDS 1 a 1")
        with Following(tmp_path, node, source.url) as following:
            following.until_it_says("in sync")
            source("RESTORE restored 0", source("DUMP small"))
            source("MOVE restored 3")
            following.terminate()
            following.ends_with(0, "nothing is left")
        wanted = source.content()
        assert node.content() == wanted
        assert node.redan("import", source.url, "--no-follow", "--flush")[:2] == (0, "")
        assert node.content() == wanted

    for other in (REDIS_8_8, VALKEY_9_1):
        folder = tmp_path / other.name
        export_for(other, node, folder)
        with redis_server(folder, program=other.path) as loaded:
            assert loaded.content() == wanted
            if other is REDIS_8_8:
                for key in ("small", "large"):
                    loaded("RESTORE", key, 0, node("DUMP", key), "REPLACE")
                assert loaded.content() == wanted
        (folder / "dump.rdb").unlink()
        assert node.redan("export", "--aof", folder / "appendonly.aof").code == 0
        with redis_server(folder, "--appendonly", "yes", program=other.path) as loaded:
            assert loaded.content() == wanted


def test_live_import_of_hash_field_ttls_survives_leader_kill_and_restart(tmp_path: Path) -> None:
    with (
        redis_server(tmp_path / "source", program=REDIS_8_8.path) as source,
        ClusterProcesses(tmp_path, 3, "--enable-debug-command", "yes") as cluster,
    ):
        source("EVAL", LARGE_HASH, 0)
        with Following(tmp_path, Node(cluster.leader()), source.url) as following:
            following.until_it_says("in sync")
            source("HSETEX small EX 9000 FIELDS 2 a 1 b 2")
            assert source("WAIT 1 50000") == 1
            first = cluster.leader()
            with closing(Node(first)) as node:
                node("SAVE")
            first.kill()
            source("HPERSIST small FIELDS 1 a")
            first.start()
            following.terminate()
            following.ends_with(0, "nothing is left")
        cluster.until_all_applied()
        digests = set()
        for process in cluster.running():
            with closing(Node(process)) as node:
                digests.add(node("DEBUG DIGEST"))
                assert node.content() == source.content()
        assert len(digests) == 1


def test_import_and_restore_reject_redis_arrays_and_vector_sets(node: Node, tmp_path: Path) -> None:
    with redis_server(tmp_path, program=REDIS_8_8.path) as source:
        source("ARSET array 0 x 1 2.5", "long" * 20)
        source("ARINSERT inserted x")
        source("VADD vectors VALUES 2 1 1 element")
        source("SET text 1")
        ended = node.redan("import", source.url, "--no-follow")
        listed = sorted(line.split('"')[1] for line in ended.listed.splitlines())
        assert (ended.code, listed, node("KEYS *")) == (4, ["array", "inserted", "vectors"], ["text"])
        for key, cause in (("array", "no arrays"), ("vectors", "no modules")):
            with pytest.raises(redis.ResponseError, match=cause):
                node("RESTORE k 0", source("DUMP", key))


def test_export_drops_redis_8_stream_features_with_warning_and_stays_loadable(node: Node, tmp_path: Path) -> None:
    node("XADD s IDMP producer message * f v")
    node("XGROUP CREATE s g 0")
    [[_, [[entry, _]]]] = node("XREADGROUP GROUP g c STREAMS s >")
    node("XNACK s g FAIL IDS 1", entry)
    ended = node.redan("export", "--rdb", tmp_path / "dump.rdb")
    assert (ended.code, ended.listed.startswith('db0 "s": exported without')) == (4, True), ended
    for server in NEWER_SERVERS:
        with redis_server(tmp_path, program=server.path) as loaded:
            assert loaded("XAUTOCLAIM s g other 1000 0 JUSTID")[1] == [entry]
