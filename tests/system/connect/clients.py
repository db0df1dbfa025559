"""The Python clients of docs/guides/connect.md. tests/system/test_connect.py describes how they are run."""
# The snippets of the page end with an assignment.
# ruff: noqa: RET504

import asyncio
import os
import sys
import threading
from functools import cache
from types import SimpleNamespace

import redis
from glide import (
    AdvancedGlideClusterClientConfiguration,
    ClusterBatch,
    GlideClient,
    GlideClientConfiguration,
    GlideClusterClient,
    GlideClusterClientConfiguration,
    NodeAddress,
    NodeDiscoveryMode,
    PeriodicChecksManualInterval,
    ServerCredentials,
)
from redis.backoff import NoBackoff
from redis.retry import Retry

password = sys.argv[1]
(host, port), *nodes = [(address.split(":")[0], int(address.split(":")[1])) for address in sys.argv[2:]]
loop = asyncio.new_event_loop()


def redis_py():
    # begin snippet
    client = redis.Redis(
        host=host,
        port=port,
        password=password,
        socket_connect_timeout=2,
        socket_timeout=5,
        retry=Retry(NoBackoff(), 0),
    )
    # end snippet
    return client


def redis_py_sentinel():
    # begin snippet
    sentinel = redis.Sentinel(nodes, sentinel_kwargs={"password": password, "socket_timeout": 2})
    client = sentinel.master_for(
        "mymaster",
        password=password,
        socket_connect_timeout=2,
        socket_timeout=5,
        retry=Retry(NoBackoff(), 0),
    )
    # end snippet
    return client


async def glide():
    # begin snippet
    config = GlideClientConfiguration(
        [NodeAddress(host, port)],
        credentials=ServerCredentials(password),
        request_timeout=5000,
    )
    client = await GlideClient.create(config)
    # end snippet
    return client


async def glide_with_all_nodes(mode):
    addresses = [NodeAddress(*node) for node in nodes]
    config = GlideClientConfiguration(
        addresses, credentials=ServerCredentials(password), request_timeout=5000, node_discovery_mode=mode
    )
    return await GlideClient.create(config)


async def glide_cluster():
    # begin snippet
    config = GlideClusterClientConfiguration(
        [NodeAddress(*node) for node in nodes],
        credentials=ServerCredentials(password),
        request_timeout=5000,
        periodic_checks=PeriodicChecksManualInterval(2),
    )
    client = await GlideClusterClient.create(config)
    # end snippet
    return client


def keys_of(key):
    """A pipeline increments eight keys of different slots, and its result is their common value."""
    return [f"{key}:{number}" for number in range(8)]


def common(values):
    return values[0] if len(set(values)) == 1 else values


def redis_py_pipelines():
    def incr(key):
        pipeline = client.pipeline()
        for each in keys_of(key):
            pipeline.incr(each)
        return common(pipeline.execute())

    client = CLIENTS["redis-py/shards"]()
    return SimpleNamespace(incr=incr)


async def glide_pipelines():
    async def incr(key):
        batch = ClusterBatch(is_atomic=False)
        for each in keys_of(key):
            batch.incr(each)
        return common(await client.exec(batch, raise_on_error=True))

    client = await CLIENTS["valkey-glide/shards"]()
    return SimpleNamespace(incr=incr)


CLIENTS = {
    "redis-py": redis_py,
    "redis-py/defaults": lambda: redis.Redis(host=host, port=port, password=password),
    "redis-py/sentinel": redis_py_sentinel,
    "valkey-glide": glide,
    "valkey-glide/all-nodes": lambda: glide_with_all_nodes(NodeDiscoveryMode.STANDARD),
    "valkey-glide/static": lambda: glide_with_all_nodes(NodeDiscoveryMode.STATIC),
    "valkey-glide/cluster": glide_cluster,
    # Cluster clients with their defaults but for timeouts, for tests/system/test_shard_clients.py.
    "redis-py/shards": lambda: redis.RedisCluster(host, port, socket_timeout=60),
    "valkey-glide/shards": lambda: GlideClusterClient.create(
        GlideClusterClientConfiguration(
            [NodeAddress(host, port)],
            request_timeout=60_000,
            advanced_config=AdvancedGlideClusterClientConfiguration(connection_timeout=60_000),
        )
    ),
    "redis-py/pipelines": redis_py_pipelines,
    "valkey-glide/pipelines": glide_pipelines,
}


def result_of(call):
    result = call()
    return asyncio.run_coroutine_threadsafe(result, loop).result() if asyncio.iscoroutine(result) else result


@cache
def connected(name):
    return result_of(CLIENTS[name])


def increment(name, key):
    try:
        result = result_of(lambda: connected(name).incr(key))
    except Exception as error:
        result = f"{type(error).__name__}: {error}"
    # In one write, because glide's threads log to standard output too.
    os.write(sys.stdout.fileno(), f"{key} {' '.join(str(result).split())}\n".encode())


threading.Thread(target=loop.run_forever, daemon=True).start()
for line in sys.stdin:
    threading.Thread(target=increment, args=line.split(), daemon=True).start()
