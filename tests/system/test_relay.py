"""Plain Redis clients and gRPC reach every key through any node of real shards, also while slots move."""

from __future__ import annotations

import threading
from urllib.request import urlopen

import grpc
import pytest
import redis

from kvservice.protocol.encoding import encode_commands
from redan.kv.v1 import kv_pb2, kv_pb2_grpc
from tests.harness.cluster_processes import ClusterNode
from tests.harness.oracle import Connection
from tests.harness.process import TIMEOUT_S
from tests.harness.shard_processes import ShardProcesses, cluster_port_client
from tests.kvservice.http.api.calling import url_of

KEYS = [f"key{number}" for number in range(40)]


def test_connected_clients_see_no_error_and_lose_no_write_when_cluster_is_sharded(tmp_path):
    with ShardProcesses(tmp_path, shards=1, nodes=1, options=("--leader-wait-ms", "20000")) as cluster:
        node = cluster[0].leader()
        counter, is_over, rounds, popped = node.client(), threading.Event(), [], []

        def count() -> None:
            while not is_over.is_set():
                pipeline = counter.pipeline(transaction=False)
                for key in KEYS:
                    pipeline.incr(key)
                rounds.append(set(pipeline.execute(raise_on_error=False)))

        def pop(key: str) -> None:
            with redis.Redis(*node.addresses["resp"], socket_timeout=120) as client:
                popped.append(client.blpop([f"{{{key}}}list"], 0))

        threads = [threading.Thread(target=pop, args=[key], daemon=True) for key in KEYS[:8]]
        for thread in (*threads, counting := threading.Thread(target=count, daemon=True)):
            thread.start()
        try:
            cluster.prepare()
            cluster.start(1)
            cluster.rebalance(2)
        finally:
            is_over.set()
            counting.join()
        assert rounds == [{number + 1} for number in range(len(rounds))]
        assert {cluster.owner_of(key) for key in KEYS[:8]} == {0, 1}

        other = cluster[1].leader().client()
        for key, thread in zip(KEYS, threads, strict=False):
            other.rpush(f"{{{key}}}list", key)
            thread.join(60)
        assert [value.decode() for _, value in popped] == KEYS[:8]

        far, large = cluster.key_on(1), b"x" * 3_000_000
        assert counter.set(far, large)
        assert counter.get(far) == large
        assert counter.eval("return redis.call('SET', KEYS[1], 1)", 1, far) == b"OK"
        assert counter.transaction(lambda pipeline: (pipeline.multi(), pipeline.incr(far)), far) == [2]
        with grpc.insecure_channel(node.grpc_endpoint) as channel:
            stub = kv_pb2_grpc.KVServiceStub(channel)
            for value in (b"first", b"on the fast path"):
                stub.Set(kv_pb2.SetRequest(key=far.encode(), value=value), timeout=60)
                assert stub.Get(kv_pb2.GetRequest(key=far.encode()), timeout=60).value == value
            batch = [kv_pb2.Command(args=[b"INCR", key.encode()]) for key in KEYS]
            [response] = stub.Pipeline(iter([kv_pb2.PipelineRequest(commands=batch)]), timeout=60)
            assert {reply.integer for reply in response.values} == {len(rounds) + 1}
        with urlopen(f"{url_of(node)}/v1/key?key={far}", timeout=60) as response:
            assert b"on the fast path" in response.read()
        with grpc.insecure_channel(cluster[1].leader().grpc_endpoint) as channel:
            stub = kv_pb2_grpc.KVServiceStub(channel)
            holder, waiter = (stub.LeaseGrant(kv_pb2.LeaseGrantRequest(ttl={"seconds": 600})).lease_id for _ in "12")
            assert stub.Lock(kv_pb2.LockRequest(name=b"lock", lease_id=holder), timeout=60).acquired
            request = kv_pb2.LockRequest(name=b"lock", lease_id=waiter, wait={"nanos": 50_000_000})
            assert not stub.Lock(request, timeout=60).acquired
            request.wait.seconds = 60
            waiting = stub.Lock.future(request, timeout=90)
            stub.Unlock(kv_pb2.UnlockRequest(name=b"lock", lease_id=holder), timeout=60)
            assert waiting.result().acquired


def test_commands_are_forwarded_to_other_shards_through_followers_and_despite_node_failures(tmp_path):
    """One test, because starting six nodes is most of its time."""
    options = ("--leader-wait-ms", "60000", "--outcome-timeout-ms", "60000")
    with ShardProcesses(tmp_path, shards=1, nodes=3, options=options) as cluster:
        check_a_follower_that_has_missed_an_add(cluster)
        check_resp3_through_every_node(cluster)
        check_failovers_behind_a_link(cluster)
        check_the_death_of_a_relaying_node(cluster)


def check_a_follower_that_has_missed_an_add(cluster: ShardProcesses) -> None:
    cluster.prepare()
    cluster.start(1)
    follower = cluster[0].followers()[0]
    other = next(node for node in cluster[0].running() if node is not follower)
    for key in KEYS:
        other.client().set(key, 1)
    with follower.connect() as counting, follower.connect() as sizing:
        follower.pause()
        cluster.shard_ctl("add", "1", at=other)
        counting.sendall(encode_commands([*([b"INCR", key.encode()] for key in KEYS), [b"QUIT"]]))
        sizing.sendall(b"DBSIZE\r\nQUIT\r\n")
        follower.resume()
        replies = [connection.makefile("rb").read() for connection in (counting, sizing)]
    assert replies == [b":2\r\n" * len(KEYS) + b"+OK\r\n", b":%d\r\n+OK\r\n" % len(KEYS)]
    assert all(node.client().flushall() for node in cluster.nodes())
    cluster.until_maps_agree()


def check_resp3_through_every_node(cluster: ShardProcesses) -> None:
    text = """
        HELLO 3; DEL {}h {}z {}s {}x; ECHO first; HSET {}h f v; HGETALL {}h; ZADD {}z 1.5 m inf n; ZSCORE {}z n;
        SADD {}s m; SMEMBERS {}s; GET {}none; BLPOP {}none 0.001; ZRANGE {}z 0 -1 WITHSCORES; BZPOPMIN {}z 0;
        HRANDFIELD {}h 1 WITHVALUES; XADD {}x 1 f v; XREAD BLOCK 1 STREAMS {}x 0; MULTI; HGETALL {}h; ZSCORE {}z none;
        EXEC; INCR {}h; EVAL return{true,{double=2.5},{map={a=1}},{set={b=true}}} 1 {}h; QUIT
    """.replace("{}", f"{{{cluster.key_on(1)}}}")

    def replies_of(node: ClusterNode, plane: str) -> bytes:
        with node.connect(plane) as connection:
            connection.sendall(encode_commands([line.encode().split() for line in text.split(";")]))
            return connection.makefile("rb").read().partition(b"first\r\n")[2]

    unrelayed = replies_of(cluster[1].leader(), "cluster")
    assert unrelayed.startswith(b":1\r\n%1\r\n$1\r\nf\r\n$1\r\nv\r\n:2\r\n,inf\r\n:1\r\n~1\r\n$1\r\nm\r\n_\r\n_\r\n")
    assert [replies_of(node, "resp") for node in cluster.nodes()] == [unrelayed] * 6


def check_failovers_behind_a_link(cluster: ShardProcesses) -> None:
    counter, queue = cluster.key_on(1, "counter"), cluster.key_on(1, "queue")
    client, replies, is_over = cluster[0].followers()[0].client(), [], threading.Event()

    def count() -> None:
        while not is_over.is_set():
            try:
                replies.append(client.incr(counter))
            except redis.RedisError as error:
                replies.append(str(error).split()[0])

    def goes_on() -> None:
        before = len(replies)
        cluster[0].until(lambda: sum(type(each) is int for each in replies[before:]) > 20, "increments")

    counting = threading.Thread(target=count, daemon=True)
    counting.start()
    try:
        goes_on()
        # The links stay on the old leader, which then runs their commands as a follower.
        old = cluster[1].leader()
        cluster[1].ctl("transfer", next(node.name for node in cluster[1].running() if node is not old))
        goes_on()
        assert (client.rpush(queue, "job"), client.blpop([queue], 0)[1]) == (1, b"job")
        old.kill()
        goes_on()
        old.start()
        cluster[1].leader().kill()
        goes_on()
    finally:
        is_over.set()
        counting.join()
    last = doubts = 0
    for reply in [*replies, client.incr(counter)]:
        if type(reply) is int:
            assert last < reply <= last + 1 + doubts
            last, doubts = reply, 0
        else:
            assert reply == "UNKNOWN"
            doubts += 1


def check_the_death_of_a_relaying_node(cluster: ShardProcesses) -> None:
    def is_awaited() -> bool:
        return any(node.client().info("clients")["total_blocking_keys"] for node in cluster[1].running())

    queue, victim = cluster.key_on(1, "jobs"), cluster[0].followers()[0]
    with victim.connect() as connection:
        connection.sendall(f"BLPOP {queue} 0\r\n".encode())
        cluster[1].until(is_awaited, "the wait")
        victim.kill()
    cluster[1].until(lambda: not is_awaited(), "the end of the wait")
    client = cluster[0].leader().client()
    assert client.rpush(queue, "job") == 1
    # A push that overtakes the end of the wait in the log is popped, and put back.
    assert client.blpop([queue], 0)[1] == b"job"


@pytest.mark.parametrize("end", ["stop", "kill"])
def test_element_popped_for_client_of_another_shard_survives_restart_of_owning_shard(tmp_path, end):
    with ShardProcesses(tmp_path, shards=2) as cluster:
        (home, owner), key = cluster.nodes(), cluster.key_on(1).encode()
        with home.connect() as worker, cluster_port_client(owner) as producer:
            worker.sendall(encode_commands([[b"BLPOP", key, b"0"]]))
            cluster[1].until(lambda: producer.info("clients")["total_blocking_keys"], "BLPOP to block")
            home.pause()
            producer.rpush(key, "job")
            assert producer.llen(key) == 0
            getattr(owner, end)()
            home.resume()
            owner.start()
            # The owner may still have answered while it stopped.
            is_delivered = Connection(worker).receive().endswith(b"job\r\n")
        with cluster_port_client(owner) as client:
            cluster[1].until(lambda: client.llen(key) == (not is_delivered), "the job to be in one place")


def test_subscriber_of_notifications_gets_an_error_when_the_cluster_is_prepared_for_shards(tmp_path):
    with ShardProcesses(tmp_path, options=("--notify-keyspace-events", "KEA")) as cluster:
        client = cluster[0].leader().client()
        subscribers = {pattern: client.pubsub() for pattern in ("*", "__keyevent@0__:*", "news.*")}
        for pattern, subscriber in subscribers.items():
            subscriber.psubscribe(pattern)
            assert subscriber.get_message(timeout=TIMEOUT_S)["type"] == "psubscribe"
        cluster.prepare()
        late = client.pubsub()
        late.psubscribe("*")
        for subscriber in (subscribers["*"], subscribers["__keyevent@0__:*"], late):
            with pytest.raises(redis.ResponseError, match="keyspace notifications cover only one"):
                subscriber.get_message(timeout=TIMEOUT_S)
        client.publish("news.today", "x")
        assert subscribers["news.*"].get_message(timeout=TIMEOUT_S)["data"] == b"x"
