"""An import into a cluster with an older member stores what it can, and an older release's importer works too."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest
import redis

from kvservice.commands.generic.dump import crc64
from tests.harness.cluster_processes import ClusterProcesses
from tests.kvservice.migration.search_source import INFOS, search_source
from tests.kvservice.migration.servers import RECORDED, Following, Node, logged, redis_server
from tests.kvservice.rdb.test_documents import DUMPS
from tests.released.programs import TODAY, released_program

pytestmark = [pytest.mark.nightly, pytest.mark.timeout(300)]


def test_import_into_cluster_with_older_nodes_lists_keys_that_they_cannot_store(tmp_path: Path) -> None:
    cluster = ClusterProcesses(tmp_path, 2, "--enable-debug-command", "yes")
    released_program("b11048f").is_run_by(cluster["n1"])
    commands = """MSETEX 2 a 1 b 2 NX PXAT 4000000000000; HSETEX h KEEPTTL FIELDS 1 f 1.5;
        HSETEX h FNX FIELDS 2 g 1 i 2; HGETDEL h FIELDS 1 i; DELEX b; XADD s KEEPREF MAXLEN 5 1-1 f v;
        HSETEX timed PXAT 4000000000000 FIELDS 1 f 1"""
    (tmp_path / "a.aof").write_bytes(logged(commands))
    newer = b"\0\x01v\x0e\0"
    with cluster:
        for name, member in cluster.nodes.items():
            cluster.ctl("transfer", name, at=member)
            with closing(Node(member)) as node:
                ended = node.redan("import", RECORDED / "redis-8.8-one-stream.rdb", "--flush")
                assert (ended.code, node("KEYS *")) == (4, ["a"]), ended
                assert ended.listed.startswith('db0 "s": its format is newer than Redis 7.2')

                ended = node.redan("import", tmp_path / "a.aof", "--flush")
                assert [line.split('"')[1] for line in ended.listed.splitlines()] == ["timed"]
                assert name == "n1" or "newer version" in ended.listed
                assert (node("MGET a b"), node("HGETALL h")) == (["1", None], ["f", "1.5", "g", "1"])

                with pytest.raises(redis.ResponseError, match="version"):
                    node("RESTORE k 0", newer + crc64(newer).to_bytes(8, "little"))
        cluster.until_all_applied()
        assert len({member.client().execute_command("DEBUG", "DIGEST") for member in cluster.running()}) == 1


@pytest.mark.parametrize("released", ["leader", "import"])
def test_import_from_running_redis_works_when_leader_or_import_tool_runs_release_0_2_0(
    tmp_path: Path, released: str
) -> None:
    program = released_program("9c89d4b")
    cluster = ClusterProcesses(tmp_path, 2, "--cluster-enabled", "never")
    if released == "leader":
        program.is_run_by(cluster["n1"])
    with cluster, redis_server(tmp_path) as source, closing(Node(cluster["n1"])) as node:
        cluster.ctl("transfer", "n1", at=cluster["n1"])
        source("SET before 1 PXAT 4000000000000")
        importer = program if released == "import" else TODAY
        with Following(tmp_path, node, source.url, program=importer) as following:
            following.until_it_says("in sync")
            source("INCR before")
            source("SET during 1 PXAT 4000000000001")
            following.terminate()
            following.ends_with(0, "nothing is left")
        assert node("MGET before during") == ["2", "1"]
        assert (node("PEXPIRETIME before"), node("PEXPIRETIME during")) == (4000000000000, 4000000000001)


def test_documents_and_indexes_are_listed_and_restore_fails_alike_until_every_member_is_upgraded(
    tmp_path: Path,
) -> None:
    cluster = ClusterProcesses(tmp_path, 2)
    released_program("510fe46").is_run_by(cluster["n1"])
    with cluster, search_source() as source:
        for name, member in cluster.nodes.items():
            cluster.ctl("transfer", name, at=member)
            with closing(Node(member)) as node:
                code, listed, _ = node.redan("import", source.url, "--no-follow", "--flush")
                assert (code, node("KEYS *")) == (4, ["port:1"])
                assert listed.count("a JSON document; upgrade every member") == 25
                assert listed.count("an index: upgrade every member") == len(INFOS)
                assert node.redan("import", source.url, "--verify").listed.count("an index: only in") == len(INFOS)
                for payload, text in ((DUMPS[0].as_text, ""), (DUMPS[0].as_cbor, ": Redan has no modules")):
                    with pytest.raises(redis.ResponseError, match=f"^Bad data format{text}$"):
                        node("RESTORE k 0", payload)
