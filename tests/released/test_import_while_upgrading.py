"""An import into a cluster that still has a member of release b11048f stores what it can, and lists the rest."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest
import redis

from kvservice.commands.generic.dump import crc64
from tests.harness.cluster_processes import ClusterProcesses
from tests.kvservice.migration.servers import RECORDED, Node, logged
from tests.released.programs import released_program

pytestmark = [pytest.mark.nightly, pytest.mark.timeout(300)]


def test_what_needs_level_3_is_listed_whichever_version_leads(tmp_path: Path) -> None:
    cluster = ClusterProcesses(tmp_path, 2, "--enable-debug-command", "yes", "--election-timeout-ms", "2000")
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
