"""Three real nodes keep their indexes and their queries right while writers outrun them."""

from concurrent.futures import ThreadPoolExecutor
from random import Random

import pytest
import redis

from tests.harness.cluster_processes import ClusterProcesses
from tests.harness.waiting import until
from tests.system.test_indexes import call

pytestmark = [pytest.mark.nightly, pytest.mark.timeout(600)]
TEXTS = 20_000
ACCOUNTS = 5000


@pytest.fixture
def cluster(tmp_path):
    with ClusterProcesses(tmp_path, 3, "--fsync", "os") as running:
        for line in ("FT.CREATE i PREFIX 1 k: SCHEMA n NUMERIC body TEXT", "FT.AGGREGATE i *"):
            until(lambda line=line: call(running.leader(), line), line, ignoring=(redis.ResponseError,))
        yield running


# The backlog is bounded in processor time, but FT.INFO waits for it by the clock.
@pytest.mark.alone
@pytest.mark.parametrize("role", ["leader", "follower"])
def test_index_keeps_up_with_a_load_of_texts_at_any_node(cluster, role):
    writer = cluster.leader() if role == "leader" else cluster.followers()[0]
    rng = Random(0)
    texts = [" ".join(f"w{rng.randrange(50_000)}" for _ in range(300)) for _ in range(250)]
    with writer.client() as client:
        for first in range(0, TEXTS, len(texts)):
            pipeline = client.pipeline(transaction=False)
            for number, text in enumerate(texts, first):
                pipeline.hset(f"k:{number}", "body", text)
            pipeline.execute()
        # Without the slowing, nine tenths of the texts would still be waiting, which is more than FT.INFO waits for.
        assert call(cluster.leader(), "FT.INFO i", 3)[b"num_docs"] == TEXTS
    assert [call(node, "FT.SEARCH i * LIMIT 0 0") for node in cluster.running()] == [[TEXTS]] * 3


def test_sum_over_a_view_is_right_beside_transfers_and_after_a_failover(cluster):
    def transfer(node):
        rng = Random(0)
        with node.client() as client:
            for _ in range(3000):
                pipeline = client.pipeline()
                for amount in (7, -7):
                    pipeline.hincrby(f"k:{rng.randrange(ACCOUNTS)}", "unindexed", amount)
                pipeline.execute()

    def check_beside_transfers():
        sums = []
        with ThreadPoolExecutor() as pool:
            writers = [pool.submit(transfer, node) for node in cluster.running()]
            while not all(writer.done() for writer in writers):
                line = "FT.AGGREGATE i * LOAD 1 @unindexed GROUPBY 0 REDUCE SUM 1 @unindexed AS sum"
                sums += [call(node, line)[1][1] for node in cluster.running()]
        assert not any(writer.exception() for writer in writers)
        assert set(sums) == {b"%d" % ACCOUNTS}

    with cluster.leader().client() as client:
        pipeline = client.pipeline(transaction=False)
        for number in range(ACCOUNTS):
            pipeline.hset(f"k:{number}", "unindexed", 1)
        pipeline.execute()
    check_beside_transfers()
    cluster.leader().kill()
    cluster.leader()
    check_beside_transfers()
