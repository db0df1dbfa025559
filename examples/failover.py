"""What a redis-py program needs to get through a failover: a client that finds a live node, and safe retries."""

import os
import time
from collections.abc import Callable, Sequence
from typing import Any

import redis
from redis.backoff import NoBackoff
from redis.exceptions import ClusterDownError, TryAgainError
from redis.retry import Retry

NODES = os.environ.get("REDIS_NODES", "127.0.0.1:6379").split(",")


def connect(nodes: Sequence[str] = NODES) -> redis.Redis:
    """Return a client that follows the leader. Every node answers as a Sentinel, so no load balancer is needed."""
    options: dict[str, Any] = {
        "password": os.environ.get("REDIS_PASSWORD"),
        "socket_connect_timeout": 2,
        "socket_timeout": 5,
        # By default, redis-py repeats any command after a lost connection, which can apply a write twice.
        "retry": Retry(NoBackoff(), 0),
    }
    addresses = [(host.strip(), int(port)) for host, port in (node.rsplit(":", 1) for node in nodes)]
    sentinel = redis.Sentinel(addresses, sentinel_kwargs=options)
    client: redis.Redis = sentinel.master_for("mymaster", decode_responses=True, **options)
    return client


def is_temporary(error: redis.RedisError) -> bool:
    """Return whether another attempt may succeed. After UNKNOWN or a lost connection, the first may have too."""
    if isinstance(error, redis.AuthenticationError):
        return False
    kinds = redis.ConnectionError, redis.TimeoutError, ClusterDownError, TryAgainError
    return isinstance(error, kinds) or str(error).startswith("UNKNOWN")


def retry[T](action: Callable[[], T], seconds: float = 30) -> T:
    """Repeat an action until it succeeds. Pass only actions that are harmless if they are applied twice."""
    deadline = time.monotonic() + seconds
    while True:
        try:
            return action()
        except redis.RedisError as error:
            if not is_temporary(error) or time.monotonic() > deadline:
                raise
            time.sleep(0.02)
