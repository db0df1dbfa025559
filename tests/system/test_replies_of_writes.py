"""With the chart's memory, a call that has written gets its replies whole, or is refused and changes nothing."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

import grpc
import pytest
import redis

from redan.kv.v1 import kv_pb2, kv_pb2_grpc
from tests.harness.cluster_processes import DEFAULT_ELECTION_TIMEOUT, ClusterProcesses
from tests.harness.process import TIMEOUT_S
from tests.harness.shard_processes import ShardProcesses
from tests.harness.sizes import first_in_ci
from tests.harness.waiting import until
from tests.system.test_long_pipelines import CHART, MB
from tests.system.test_memory_of_reads import status_bytes

pytestmark = pytest.mark.slow

JOB = b"x" * 100_000
OPTIONS = (*CHART, *DEFAULT_ELECTION_TIMEOUT)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with ClusterProcesses(tmp_path_factory.mktemp("cluster"), 3, *OPTIONS) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def shards(tmp_path_factory):
    with ShardProcesses(tmp_path_factory.mktemp("shards"), 2, options=OPTIONS) as shards:
        yield shards


@pytest.fixture(params=["follower", "leader", "relay"])
def route(request):
    """A node, and the hash tag of the keys to use through it."""
    if request.param == "relay":
        shards = request.getfixturevalue("shards")
        node, tag = shards[0].leader(), shards.key_on(1)
    else:
        cluster = request.getfixturevalue("cluster")
        node, tag = cluster.leader() if request.param == "leader" else cluster.followers()[0], "tag"
    with node.client() as client:
        client.flushall()
    return node, f"{{{tag}}}"


def lists_of_jobs(node, tag, count, jobs=100, job=JOB):
    """Return the keys of lists with 10 MB each, unless ``jobs`` says otherwise."""
    keys = [f"{tag}{number}" for number in range(count)]
    with node.client() as client:
        for _ in range(20):
            client.rpush(keys[0], *[job] * (jobs // 20))
        assert all(client.copy(keys[0], key) for key in keys[1:])
    return keys


def jobs_left(node, keys):
    with node.client() as client:
        return sum(map(client.llen, keys))


def command(*words):
    return kv_pb2.Command(args=[str(word).encode() for word in words])


@contextmanager
def stub_of(node):
    with grpc.insecure_channel(node.grpc_endpoint, [("grpc.max_receive_message_length", 1024 * MB)]) as channel:
        yield kv_pb2_grpc.KVServiceStub(channel)


@pytest.mark.parametrize("beside", first_in_ci(["nothing", "watch", "script"], 2))
def test_transaction_returns_the_100_mb_that_it_reads_and_deletes(route, beside):
    node, tag = route
    event = b"x" * 1000
    keys = lists_of_jobs(node, tag, 10, 10_000, event)
    with node.client() as client, client.pipeline() as transaction:
        if beside == "watch":
            transaction.watch(f"{tag}owner")
        transaction.multi()
        for key in keys:
            transaction.lrange(key, 0, -1).delete(key)
        if beside == "script":
            transaction.eval("return 1", 1, keys[0])
        assert [reply.count(event) for reply in transaction.execute()[:20:2]] == [10_000] * 10
    assert jobs_left(node, keys) == 0


def test_transaction_that_would_return_160_mb_deletes_nothing(route):
    node, tag = route
    keys = lists_of_jobs(node, tag, 16)
    with node.client() as client, client.pipeline() as transaction:
        for key in keys:
            transaction.lpop(key, 100)
        with pytest.raises(redis.ResponseError, match="nothing was done"):
            transaction.execute()
    assert jobs_left(node, keys) == 1600


def test_workers_that_pop_40_mb_each_at_the_same_time_get_all_jobs(route):
    node, tag = route
    keys = lists_of_jobs(node, tag, 4, 400)

    def pop(key):
        jobs = []

        def has_run():
            # A link between shards refuses further commands while it has 64 MiB to send.
            with suppress(redis.exceptions.TryAgainError), node.client() as client:
                jobs.extend(client.lpop(key, 400))
            return jobs

        until(has_run)
        return jobs.count(JOB)

    with ThreadPoolExecutor(4) as pool:
        assert [*pool.map(pop, keys)] == [400] * 4


def test_grpc_pipeline_returns_the_100_mb_that_it_pops_and_such_a_txn_pops_nothing(route):
    node, tag = route
    keys = lists_of_jobs(node, tag, 10)
    pops = [command("LPOP", key) for key in keys] * 100
    with stub_of(node) as stub:
        with pytest.raises(grpc.RpcError, match="nothing was done"):
            stub.Txn(kv_pb2.TxnRequest(success=pops), timeout=TIMEOUT_S)
        assert jobs_left(node, keys) == 1000
        [response] = stub.Pipeline(iter([kv_pb2.PipelineRequest(commands=pops)]), timeout=TIMEOUT_S)
    assert sum(value.bulk == JOB for value in response.values) == 1000


def test_retry_gets_the_popped_jobs_from_a_new_leader_although_others_have_popped_more(cluster):
    leader = cluster.leader()
    [mine, other] = lists_of_jobs(leader, "retried", 2, 400)
    request = kv_pb2.ListPopRequest(keys=[mine.encode()], count=20, request_id="mine")
    with stub_of(leader) as stub:
        first = stub.ListPop(request, timeout=TIMEOUT_S)
        for number in range(50):
            stub.ListPop(
                kv_pb2.ListPopRequest(keys=[other.encode()], count=8, request_id=str(number)), timeout=TIMEOUT_S
            )
    cluster.ctl("transfer", cluster.followers()[0].name)
    with stub_of(cluster.followers()[0]) as stub:
        again = stub.ListPop(request, timeout=TIMEOUT_S)
    assert (len(first.values), again.values == first.values, jobs_left(leader, [mine, other])) == (20, True, 380)


GIGABYTES = {
    "union": [("SUNION", "set", "none")] * 500,
    "keys": [("KEYS", "*")] * 500,
    "append": [("APPEND", "string", "x"), ("GET", "string")] * 500,
    "sort": [("SORT", "set", "ALPHA")] * 500,
}


@pytest.mark.parametrize("kind", first_in_ci(GIGABYTES))
def test_small_transaction_that_writes_and_asks_for_gigabytes_harms_no_node_nor_its_restart(tmp_path, kind):
    commands = [("INCR", "runs"), *GIGABYTES[kind]]
    with ClusterProcesses(tmp_path, 3, *OPTIONS) as cluster:
        with cluster.leader().client() as client:
            names = [b"%d" % number + b"." * 1000 for number in range(10_000)]
            client.sadd("set", *names)
            client.mset(dict.fromkeys(names, 1))
            client.setrange("string", 10 * MB, "x")
        for node in (cluster.leader(), cluster.followers()[0]):
            with node.client() as client, client.pipeline() as transaction, stub_of(node) as stub:
                for words in commands:
                    transaction.execute_command(*words)
                with pytest.raises(redis.ResponseError, match="nothing was done"):
                    transaction.execute()
                for request_id in ("", node.name):
                    request = kv_pb2.TxnRequest(success=[command(*words) for words in commands], request_id=request_id)
                    with pytest.raises(grpc.RpcError, match="nothing was done"):
                        stub.Txn(request, timeout=TIMEOUT_S)
        assert max(status_bytes(node, "VmHWM") for node in cluster.running()) < 1024 * MB
        cluster.kill_all()
        for node in cluster.nodes.values():
            node.launch()
        cluster.wait_until_ready()
        with cluster.leader().client() as client:
            assert (client.get("runs"), client.strlen("string")) == (None, 10 * MB + 1)
        assert max(status_bytes(node, "VmHWM") for node in cluster.running()) < 512 * MB
