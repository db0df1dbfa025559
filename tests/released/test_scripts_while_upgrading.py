"""In a cluster with nodes of the latest release, each script runs once, and its reply reaches its own client."""

from concurrent.futures import ThreadPoolExecutor
from itertools import product

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from tests.harness.cluster_processes import ClusterProcesses
from tests.released.programs import released_program
from tests.released.releases import LATEST, LEVELS, level_of
from tests.released.test_upgrade_under_load import check_digests, check_log

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

APPEND = "return {ARGV[1], redis.call('RPUSH', KEYS[1], ARGV[1])}"
LIBRARY = f"#!lua name=jobs\nredis.register_function('append', function(KEYS, ARGV) {APPEND} end)"
ROUNDS = 10
NO_RETRY = Retry(NoBackoff(), 0)


def run_scripts(node, user, call, key):
    """Append names alone, in pipelines and in transactions. Return each name by the position that its reply gave."""
    positions = {}
    with redis.Redis(*node.addresses["resp"], username=user, password="secret", retry=NO_RETRY) as client:
        for number, (count, is_transaction) in enumerate([(1, False), (3, False), (2, True)] * ROUNDS):
            names = [f"{node.name} {user} {call[0]} {number} {place}".encode() for place in range(count)]
            pipeline = client.pipeline(transaction=is_transaction)
            for name in names:
                pipeline.execute_command(*call, 1, key, name)
            replies = pipeline.execute()
            assert [name for name, _position in replies] == names
            positions.update({position: name for name, position in replies})
            with pytest.raises(redis.ResponseError, match="WRONGTYPE" if user == "default" else "permission"):
                client.eval("return redis.call('RPUSH', 'string', 'x')", 0)
    return positions


def test_scripts_run_exactly_once_in_mixed_version_cluster_under_old_and_new_leader(tmp_path):
    cluster = ClusterProcesses(tmp_path, 3)
    released_program(LATEST).is_run_by(cluster["n1"])
    with cluster, cluster["n3"].client() as client:
        cluster.until(lambda: {level_of(node) for node in cluster.running()} == {LEVELS[LATEST]}, "the feature level")
        client.execute_command("ACL", "SETUSER", "app", "on", ">secret", "~jobs:*", "+@all")
        client.set("string", "text")
        client.function_load(LIBRARY)
        calls = [("EVAL", APPEND), ("EVALSHA", client.script_load(APPEND)), ("FCALL", "append")]
        clients = [*product(cluster.running(), ("default", "app"), calls)]
        for leader in ("n1", "n3"):
            cluster.ctl("transfer", leader, at=cluster["n3"])
            cluster.until_all_applied()
            key = f"jobs:{leader}"
            with ThreadPoolExecutor(len(clients)) as threads:
                results = [threads.submit(run_scripts, *each, key) for each in clients]
            positions = {position: name for result in results for position, name in result.result().items()}
            assert len(positions) == len(clients) * ROUNDS * 6
            assert dict(enumerate(client.lrange(key, 0, -1), 1)) == positions
            assert cluster.leader().name == leader
        check_digests(cluster)
        for node in cluster.running():
            check_log(node)
