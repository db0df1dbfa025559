"""Plain Redis clients and gRPC reach every key through any node of real shards, also while slots move."""

from __future__ import annotations

import threading
from urllib.request import urlopen

import grpc
import redis

from redan.kv.v1 import kv_pb2, kv_pb2_grpc
from tests.harness.shard_processes import ShardProcesses
from tests.kvservice.http.api.calling import url_of

KEYS = [f"key{number}" for number in range(40)]


def test_clients_from_before_the_shards_see_no_error_and_lose_no_write(tmp_path):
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
