"""A single node and a follower, as real processes over TCP, reply exactly as a real redis-server does."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from random import Random

import pytest

from kvservice.node.commands.registry import TABLE
from tests.harness.cluster_processes import ClusterProcesses
from tests.harness.oracle import REDIS_SERVER, Connection, Oracle
from tests.harness.process import NodeProcess
from tests.harness.scripts import SCRIPTS, SESSIONS, possible, replies_to, steps_of
from tests.kvservice.commands.comparison import Comparison
from tests.kvservice.commands.strategies import ARGUMENTS, pool_of, stores
from tests.kvservice.dispatch.scripts.generated_scripts import scripts

CONVERSATIONS = 100
CALLS = 60
SCRIPTS_EACH = 30
WITHOUT_SYNCS = ("--fsync", "os")


@pytest.fixture(scope="module", params=["alone", "follower"])
def connection(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Connection]:
    folder = tmp_path_factory.mktemp("nodes")
    if request.param == "alone":
        with NodeProcess(folder, "--fsync", "os") as node, node.connect() as peer:
            yield Connection(peer)
        return
    with ClusterProcesses(folder, 3, *WITHOUT_SYNCS) as cluster, cluster.followers()[0].connect() as peer:
        yield Connection(peer)


@pytest.mark.parametrize(
    "path", sorted((*SCRIPTS.rglob("*.txt"), *SESSIONS.rglob("*.txt"))), ids=lambda path: path.stem
)
def test_node_replies_match_recorded_redis_transcript(connection: Connection, path: Path) -> None:
    # WAIT and WAITAOF count replicas, and the server that the transcript was recorded from had none.
    steps = [step for step in steps_of(path.read_text()) if b"call('WAIT" not in b"".join(step.command)]
    steps = possible(steps, TABLE)
    for step, reply in zip(steps, replies_to(steps, connection), strict=True):
        assert reply == step.expected, f"{path.name}:{step.line_number}"


def test_node_replies_to_random_pipelines_match_redis(connection: Connection) -> None:
    if REDIS_SERVER is None:
        pytest.skip("redis-server is not installed, so there is nothing to compare with")
    rng = Random(1)
    calls = [call for name in sorted(ARGUMENTS) for call in pool_of(name)]
    with Oracle() as oracle:
        comparison = Comparison(connection, oracle)
        for _ in range(CONVERSATIONS):
            conversation = [rng.choice(stores()) for _ in range(6)]
            conversation += [rng.choice(rng.choice((calls, calls, calls, stores()))) for _ in range(CALLS)]
            comparison.check(conversation)


def test_node_replies_to_generated_lua_scripts_match_redis(connection: Connection) -> None:
    if REDIS_SERVER is None:
        pytest.skip("redis-server is not installed, so there is nothing to compare with")
    rng = Random(1)
    kinds: Counter[bytes] = Counter()
    with Oracle() as oracle:
        for _ in range(CONVERSATIONS):
            conversation = [[b"SELECT", b"0"], [b"FLUSHALL"], *scripts(rng, SCRIPTS_EACH)]
            for command, ours, theirs in zip(
                conversation, connection.send(conversation), oracle.send(conversation), strict=True
            ):
                assert ours == theirs, command
                kinds[theirs[:1]] += 1
    assert min(kinds[b"*"], kinds[b":"], kinds[b"-"], kinds[b"$"]) > SCRIPTS_EACH, kinds
