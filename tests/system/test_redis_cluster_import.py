"""The files of a real Redis Cluster go into shards and back, and commands are replayed once the cluster is prepared."""

from __future__ import annotations

import re
import shutil
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest
import redis

from kvservice.commands.internal.held_deadlines import held
from kvservice.keyspace.slots import SLOTS, slot_of
from tests.harness import oracle
from tests.harness.cluster_processes import free_ports
from tests.harness.oracle import REDIS_7_2, REDIS_8_8, VALKEY_9_1
from tests.harness.process import NodeProcess
from tests.harness.shard_processes import ShardProcesses
from tests.kvservice.commands.makers import KEYS
from tests.kvservice.migration.servers import LIBRARY, Following, Node, Server, logged, redis_server, until
from tests.kvservice.migration.test_import_live import until_more_rounds, writing
from tests.kvservice.migration.test_round_trips import differences, export_for, random_calls

RANGES = ((0, 4999), (5000, 10_999), (11_000, SLOTS - 1))
KEY_OF_EPISODE = re.compile(rb"(%b):(\d+)" % b"|".join(map(re.escape, KEYS[:-1])))
each_server = pytest.mark.parametrize(
    "server",
    [REDIS_8_8, *(pytest.param(server, marks=pytest.mark.nightly) for server in (REDIS_7_2, VALKEY_9_1))],
    ids=lambda server: server.name,
)


@pytest.fixture(scope="module")
def shards(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ShardProcesses]:
    with ShardProcesses(tmp_path_factory.mktemp("shards"), 2) as processes:
        yield processes


@pytest.fixture
def node(shards: ShardProcesses) -> Iterator[Node]:
    with closing(Node(shards.nodes()[1])) as client:
        yield client


@contextmanager
def redis_cluster(folder: Path, server: oracle.Server) -> Iterator[list[Server]]:
    """Run three primaries in the folders 0 to 2, and a replica of the first in 3."""
    buses = free_ports(4)
    options = ("--cluster-enabled", "yes", "--appendonly", "yes", "--auto-aof-rewrite-percentage", "0")
    with ExitStack() as stack:
        nodes = [
            stack.enter_context(
                redis_server(folder / str(at), *options, "--cluster-port", str(bus), program=server.path)
            )
            for at, bus in enumerate(buses)
        ]
        for at, slots in enumerate(RANGES):
            nodes[at]("CLUSTER SET-CONFIG-EPOCH", at + 1)
            nodes[at]("CLUSTER ADDSLOTSRANGE", *slots)
        for at, each in enumerate(nodes):
            for other, bus in zip(nodes[:at], buses, strict=False):
                each("CLUSTER MEET 127.0.0.1", other.port, bus)
        until(lambda: all("cluster_state:ok" in each("CLUSTER INFO") for each in nodes))
        nodes[3]("CLUSTER REPLICATE", nodes[0]("CLUSTER MYID"))
        until(lambda: "master_link_status:up" in nodes[3]("INFO replication"))
        yield nodes


def fill(primaries: list[Server]) -> None:
    """Run random writes of all types, with the keys of each episode in one slot."""
    for each in primaries:
        each("FUNCTION LOAD", LIBRARY)
    for call in random_calls(1, are_replayed=True):
        found = [KEY_OF_EPISODE.fullmatch(word) for word in call]
        # Redis cuts the index of LSET to 32 bits, and so takes some that Redan refuses.
        overflows = call[0].upper() == b"LSET" and len(b"".join(call[2:3])) > 9
        # Valkey takes an MSETEX with keys of several slots, and the empty key has no tag.
        spans_slots = call[0].upper() == b"MSETEX" and b"" in call
        if (tags := [key[2] for key in found if key]) and not (overflows or spans_slots):
            owner = primaries[sum(slot_of(tags[0]) > last for _first, last in RANGES)]
            words = [b"{%b}%b" % (key[2], key[1]) if key else word for word, key in zip(call, found, strict=True)]
            owner("MULTI")
            with suppress(redis.ResponseError):
                owner("", *words)
            with suppress(redis.ResponseError):
                owner("EXEC")
    primaries[2]("SADD {a}large", *(f"member {number}" for number in range(20_000)))


def content(*servers: Server) -> dict[str, Any]:
    """Return the keys of database 0, which is the only one of a Redis Cluster, and the libraries."""
    keys = {key: each._described(key) for each in servers for key in each("KEYS *")}
    return keys | {"functions": [library[-1] for library in servers[0]("FUNCTION LIST WITHCODE")]}


def assert_same(ours: Server, *theirs: Server) -> None:
    """Compare until it holds, because keys may expire meanwhile."""
    found: list[str] = []

    def is_same() -> bool:
        with suppress(redis.ResponseError):
            found[:] = differences(content(ours), content(*theirs))
            return not found
        return False

    try:
        until(is_same)
    except AssertionError:
        pytest.fail("\n".join(found))


def until_written(nodes: list[Server]) -> None:
    busy = re.compile(r"(bgsave_in_progress|rewrite_in_progress|rewrite_scheduled):1")
    until(lambda: not any(busy.search(each("INFO persistence")) for each in nodes))


def saved(folder: Path, nodes: list[Server], name: str = "dump.rdb") -> list[Path]:
    until_written(nodes)
    for each in nodes:
        each("SAVE")
    return [folder / str(at) / name for at in range(len(nodes))]


@pytest.mark.tools
@each_server
def test_redis_cluster_files_import_into_shards_or_single_node_and_export_back(
    node: Node, tmp_path: Path, server: oracle.Server
) -> None:
    with redis_cluster(tmp_path, server) as nodes, NodeProcess(tmp_path) as process, closing(Node(process)) as alone:
        fill(primaries := nodes[:3])
        assert all(each("DBSIZE") > 5 for each in primaries)
        types = {value["type"] for key, value in content(*primaries).items() if key != "functions"}
        assert types >= {"string", "list", "set", "hash", "zset", "stream"}
        for target in (node, alone):
            ended = target.redan("import", *saved(tmp_path, primaries), "--flush")
            assert ended[:2] == (0, ""), ended
            assert_same(target, *primaries)
        export_for(server, node, tmp_path / "back")
        with redis_server(tmp_path / "back", program=server.path) as loaded:
            assert_same(loaded, *primaries)

        # An append-only file lacks some state of consumer groups, so the oracle is a server that has loaded it.
        folders = [
            shutil.copytree(folder, tmp_path / f"copy-{at}" / folder.name)
            for at, folder in enumerate(saved(tmp_path, primaries, "appendonlydir"))
        ]
        for target in (node, alone):
            ended = target.redan("import", *folders, "--flush")
            assert ended[:2] == (0, ""), ended
        with ExitStack() as stack:
            restarted = [
                stack.enter_context(redis_server(folder.parent, "--appendonly", "yes", program=server.path))
                for folder in folders
            ]
            assert_same(node, *restarted)
            assert_same(alone, *restarted)


@pytest.mark.tools
@each_server
def test_import_rejects_files_with_overlapping_slots_before_changing_data(
    node: Node, tmp_path: Path, server: oracle.Server
) -> None:
    def refused(*paths: Path) -> str:
        node("SET mine 1")
        ended = node.redan("import", *paths, "--flush")
        assert (ended.code, node("GET mine")) == (1, "1"), ended
        return ended.said

    def imported(*paths: Path) -> None:
        ended = node.redan("import", *paths, "--flush")
        assert ended[:2] == (0, ""), ended
        assert_same(node, *primaries)

    with redis_cluster(tmp_path, server) as nodes:
        (first, second, _third), slot = (primaries := nodes[:3]), slot_of(b"b")
        first("MSET {b}1 one {b}2 two")
        until(lambda: nodes[3]("DBSIZE") == 2)
        assert f"3/dump.rdb both have keys of slot {slot}" in refused(*saved(tmp_path, nodes))
        assert "name one of these in it: appendonlydir, dump.rdb" in refused(tmp_path / "0", tmp_path / "1")

        second("CLUSTER SETSLOT", slot, "IMPORTING", first("CLUSTER MYID"))
        first("CLUSTER SETSLOT", slot, "MIGRATING", second("CLUSTER MYID"))
        first("MIGRATE 127.0.0.1", second.port, "{b}1", 0, 60_000)
        assert "let a resharding finish" in refused(*saved(tmp_path, primaries))
        first("MIGRATE 127.0.0.1", second.port, "{b}2", 0, 60_000)
        for each in (second, first):
            each("CLUSTER SETSLOT", slot, "NODE", second("CLUSTER MYID"))
        imported(*saved(tmp_path, primaries))
        # In this order, the first primary's DEL would remove the keys that it has handed over.
        folders = saved(tmp_path, primaries, "appendonlydir")[::-1]
        assert "run SAVE on each primary" in refused(*folders)
        for each in primaries:
            each("BGREWRITEAOF")
        until_written(primaries)
        imported(*folders)

        if server is not REDIS_7_2:
            first("MSET {f}1 one {f}2 two")
            slot = slot_of(b"f")
            if server is REDIS_8_8:
                second("CLUSTER MIGRATION IMPORT", slot, slot)
            else:
                first("CLUSTER MIGRATESLOTS SLOTSRANGE", slot, slot, "NODE", second("CLUSTER MYID"))
            until(lambda: (first("DBSIZE"), second("DBSIZE")) == (0, 4))
            imported(*saved(tmp_path, primaries))
            assert "run SAVE on each primary" in refused(*folders)


@pytest.mark.nightly
def test_import_lists_slots_when_file_of_one_redis_cluster_primary_is_missing(node: Node, tmp_path: Path) -> None:
    paths = []
    for first, last in RANGES:
        with redis_server(folder := tmp_path / str(first)) as primary:
            keys = [key for number in range(600) if first <= slot_of(key := b"key:%d" % number) <= last]
            primary("MSET", *(word for key in keys for word in (key, "v")))
            primary("SAVE")
        paths.append(folder / "dump.rdb")
    whole, partial = (node.redan("import", *some, "--flush") for some in (paths, paths[::2]))
    assert (whole.code, partial.code) == (0, 4)
    first, last = map(int, re.search(r'"slots (\d+) to (\d+)": no file has', partial.listed).groups())
    assert first <= RANGES[1][0] < RANGES[1][1] <= last


@pytest.mark.nightly
def test_aof_import_routes_commands_to_shards_and_rejects_cross_slot_commands(
    node: Node, shards: ShardProcesses, tmp_path: Path
) -> None:
    keys, file = [shards.key_on(0), shards.key_on(1)], tmp_path / "a.aof"
    each = "SET {0} 1 PXAT 5; INCR {0}; PEXPIREAT {0} 4000000000000; SET {{{0}}}gone 1 PXAT 5"
    file.write_bytes(logged(";".join(map(each.format, keys))))
    assert node.redan("import", file, "--flush")[:2] == (0, "")
    wanted = {key: {"type": "string", "pexpiretime": 4_000_000_000_000, "value": "2"} for key in keys}
    assert node.content()["databases"] == {"0": wanted}
    for command in ("RENAME {} {}".format(*keys), "FLUSHALL"):
        file.write_bytes(logged(command))
        ended = node.redan("import", file, "--flush")
        assert (ended.code, "is not within one slot" in ended.said, node("DBSIZE")) == (1, True, 2), ended


@pytest.mark.nightly
def test_cli_reactivates_ttls_suspended_during_import_on_all_shards(node: Node, shards: ShardProcesses) -> None:
    keys = [shards.key_on(number, "held") for number in (0, 1)]
    for key in keys:
        node("SET", key, "v", "PXAT", held(4_000_000_000_000))
    assert node.redan("import", "--release-deadlines").code == 0
    assert [node("PEXPIRETIME", key) for key in keys] == [4_000_000_000_000] * 2


@pytest.mark.nightly
def test_live_import_from_redis_works_with_one_shard_but_is_rejected_with_two(node: Node, tmp_path: Path) -> None:
    with redis_server(tmp_path / "source") as source, ShardProcesses(tmp_path) as cluster:
        ended = node.redan("import", source.url, "--flush")
        assert (ended.code, "only into one shard" in ended.said) == (1, True), ended

        cluster.prepare()
        cluster.start(1)
        with closing(Node(cluster.nodes()[0])) as home, Following(tmp_path, home, source.url) as following:
            following.until_it_says("in sync")
            with pytest.raises(RuntimeError, match="an import or export is running"):
                cluster.rebalance(2)
            source("SET early 1")
            source("FLUSHALL")
            source("FUNCTION LOAD", LIBRARY)
            source("MULTI")
            for number in range(50):
                source("SELECT", number % 3)
                source("RPUSH", f"list {number}", number)
                source("EXPIRE", f"list {number}", 9000)
            source("EXEC")
            source("SET a 1")
            source("COPY a b")
            following.terminate()
            following.ends_with(4, 'db1 "b": COPY: Keys in request don\'t hash to the same slot')
            source("DEL b")
            cluster.rebalance(2)
            assert home.content() == source.content()


@pytest.mark.nightly
def test_live_import_from_redis_started_before_sharding_is_enabled_blocks_rebalance(tmp_path: Path) -> None:
    with (
        redis_server(tmp_path / "source") as source,
        ShardProcesses(tmp_path) as cluster,
        closing(Node(cluster.nodes()[0])) as home,
        Following(tmp_path, home, source.url) as following,
    ):
        following.until_it_says("in sync")
        cluster.prepare()
        cluster.start(1)
        with pytest.raises(RuntimeError, match="an import has not ended"):
            cluster.rebalance(2)
        following.terminate()
        following.ends_with(0, "nothing is left")
        cluster.rebalance(2)


@pytest.mark.nightly
def test_live_import_from_redis_into_shard_applies_each_command_once_across_failover(tmp_path: Path) -> None:
    writes = "INCR rounds;RPUSH list{k} {n};SET text{k} {n} EX 9000;MULTI;INCR one;INCR other;EXEC"
    with (
        redis_server(tmp_path / "source") as source,
        ShardProcesses(tmp_path, 1, 3, ("--enable-debug-command", "yes")) as cluster,
    ):
        cluster.prepare()
        leader = cluster[0].leader()
        with closing(Node(leader)) as first, Following(tmp_path, first, source.url) as following:
            with writing(source, writes):
                following.until_it_says("in sync")
                until_more_rounds(source)
                leader.kill()
                until_more_rounds(source)
                leader.start()
                until_more_rounds(source)
            following.terminate()
            following.ends_with(0, "nothing is left")
        cluster[0].until_all_applied()
        for process in cluster.nodes():
            with closing(Node(process)) as node:
                assert node("DEBUG DIGEST") == source("DEBUG DIGEST")
                assert node("PEXPIRETIME text1") == source("PEXPIRETIME text1")
