"""Stores a key through redis-py and reads it back. Its variables and its lines are those of clients/tests/soaks.py.

Usage: redis_py.py HOST:PORT SECONDS NAME.
"""

import sys
from os import getenv
from ssl import VERIFY_X509_STRICT

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

address, _, name = sys.argv[1:]
host, _, port = address.rpartition(":")
client = redis.Redis(
    host,
    int(port),
    username=getenv("REDAN_USER"),
    password=getenv("REDAN_PASSWORD"),
    ssl=bool(getenv("REDAN_CACERT")),
    ssl_exclude_verify_flags=[VERIFY_X509_STRICT],  # the CA of the tests has no key usage
    ssl_ca_certs=getenv("REDAN_CACERT"),
    ssl_certfile=getenv("REDAN_CERT"),
    ssl_keyfile=getenv("REDAN_KEY"),
    retry=Retry(NoBackoff(), 0),
    socket_timeout=60,
    socket_connect_timeout=60,
)
try:
    client.set(f"{name}:1", 1)
    print("set", f"{name}:{int(client.get(f'{name}:1'))}")
except redis.RedisError as error:
    print("failed", type(error).__name__, error)
