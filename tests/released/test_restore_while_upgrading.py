"""Beside a member of the latest release, RESTORE refuses RDB version 15 on every route, and an import converts it."""

import pytest
import redis

from kvservice.cli.program import run_command
from tests.harness.cluster_processes import ClusterProcesses
from tests.kvservice.commands.generic.test_dump import closed
from tests.kvservice.migration.test_other_formats import RECORDS, TEMPLATES, rdb
from tests.kvservice.rdb.test_hash_templates import FIELDS, FORMS, body_of
from tests.released.programs import released_program
from tests.released.releases import LATEST, LEVELS, level_of
from tests.released.test_upgrade_under_load import check_digests

pytestmark = [pytest.mark.nightly, pytest.mark.timeout(300)]

RESTORE = ["RESTORE", "h", 0, closed(body_of(FORMS[0], FIELDS, FIELDS.values()), 15)]


def test_hash_of_redis_8_10_is_imported_but_not_restored_beside_an_older_member(tmp_path):
    (tmp_path / "dump.rdb").write_bytes(rdb(TEMPLATES + RECORDS["array"]))
    cluster = ClusterProcesses(tmp_path, 3)
    released_program(LATEST).is_run_by(cluster["n1"])
    with cluster, cluster["n3"].client() as client:
        cluster.until(lambda: {*map(level_of, cluster.running())} == {LEVELS[LATEST]}, "the level")
        endpoint = "{}:{}".format(*cluster["n3"].addresses["grpc"])
        for leader in ("n1", "n3"):
            cluster.ctl("transfer", leader, at=cluster["n3"])
            for send in (
                lambda: client.execute_command(*RESTORE),
                lambda: client.pipeline().incr("writes").execute_command(*RESTORE).execute(),
                lambda: client.eval("return redis.call(unpack(ARGV))", 0, *RESTORE),
            ):
                with pytest.raises(redis.ResponseError, match=r"newer version|payload version"):
                    send()
            assert run_command(["import", str(tmp_path / "dump.rdb"), "--flush", "--endpoint", endpoint]) == 0
            assert (client.keys(), client.hgetall("array")) == ([b"array"], FIELDS)
        check_digests(cluster)
