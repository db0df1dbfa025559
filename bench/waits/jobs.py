"""The heavy jobs. Each checks its replies, and what it has left on the server."""

from __future__ import annotations

import json
import tempfile
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from typing import Final

from bench.waits.commands import COMMANDS
from bench.waits.data import numbered, scattered, store_hash, store_keys, store_stream
from bench.waits.sending import Word, command, grpc_connection, grpc_pipeline, redis_cli_pipe, require_no_error
from bench.waits.trial import Job, Trial, expect

VALUE: Final = "v" * 50
ORDER: Final = {"lines": [{"sku": f"item-{line}", "count": 1, "note": "x" * 50} for line in range(1000)]}
"""A document of 90 KB."""
COUNT_PATH: Final = "$.lines[5].count"
BURST_CLIENTS: Final = 4
BURST_UPDATES: Final = 250
LIMITER: Final = """
redis.call('ZREMRANGEBYSCORE', KEYS[1], 0, ARGV[1] - 60000)
if redis.call('ZCARD', KEYS[1]) >= 100 then return 0 end
redis.call('ZADD', KEYS[1], ARGV[1], ARGV[1])
redis.call('PEXPIRE', KEYS[1], 600000)
return 1
"""
GREETING: Final = (
    command("HELLO", 3),
    command("CLIENT", "SETINFO", "LIB-NAME", "redis-py"),
    command("CLIENT", "SETINFO", "LIB-VER", "8.1.0"),
    command("GET", "none"),
)


# -- bulk loads --------------------------------------------------------------------------------------------------------


def _set(number: int) -> Sequence[Word]:
    return ("SET", f"s:{number}", VALUE)


def _mixed_write(number: int) -> Sequence[Word]:
    writes: Sequence[Sequence[Word]] = (
        _set(number),
        ("HSET", f"h:{number}", "name", VALUE, "age", number % 90),
        ("SADD", f"tags:{number % 999}", number),
        ("ZADD", "rank", scattered(number), f"u:{number}"),
        ("RPUSH", f"queue:{number % 99}", VALUE),
        ("EXPIRE", f"s:{number - 5}", 3600),
    )
    return writes[number % len(writes)]


def _geoadd(number: int) -> Sequence[Word]:
    longitude = 13 + scattered(number) % 1000 / 1000
    latitude = 52 + scattered(5 * number) % 997 / 997
    return ("GEOADD", "places", longitude, latitude, f"p:{number}")


def _xadd(number: int) -> Sequence[Word]:
    return ("XADD", "events", "MAXLEN", "~", 10_000, "*", "type", "click", "user", number)


def _hset_or_hexpire(number: int) -> Sequence[Word]:
    key = f"h:{number // 2}"
    return ("HEXPIRE", key, 3600, "FIELDS", 1, "token") if number % 2 else ("HSET", key, "token", VALUE)


def piped(count: int, words_of: Callable[[int], Sequence[Word]], trial: Trial) -> None:
    """Send commands with ``redis-cli --pipe``, which counts the replies and the errors."""
    commands = numbered(trial.sized(count), words_of)
    with tempfile.TemporaryFile() as file:
        file.writelines(commands)
        file.seek(0)
        with trial.measured():
            redis_cli_pipe(trial.server, file, len(commands))


def script_pipeline(trial: Trial) -> None:
    """Call a rate limiter for many keys in one pipeline."""
    sha = trial.call("SCRIPT", "LOAD", LIMITER)
    calls = [command("EVALSHA", sha, 1, f"limit:{number}", 10**6 + number) for number in range(trial.sized(10_000))]
    with trial.measured():
        replies = trial.send(*calls)
    expect("the limiter's replies", set(replies), {1})


# -- bursts of expensive writes ----------------------------------------------------------------------------------------


def json_burst(trial: Trial) -> None:
    """Update one document from several pipelines. This Redis has no JSON, so it increments a field of a hash."""
    count = trial.sized(BURST_UPDATES)
    _store_order(trial)
    update = command("HINCRBY" if trial.server.is_redis else "JSON.NUMINCRBY", "order", COUNT_PATH, 1)
    with trial.measured(), ThreadPoolExecutor(BURST_CLIENTS) as pool:
        list(pool.map(lambda _: trial.send(*[update] * count), range(BURST_CLIENTS)))
    _check_order(trial, BURST_CLIENTS * count)


def grpc_burst(trial: Trial) -> None:
    """Send the load of ``json_burst`` on gRPC's Pipeline streams. Redis gets the same as there."""
    if trial.server.is_redis:
        json_burst(trial)
        return
    count = trial.sized(BURST_UPDATES)
    _store_order(trial)
    update = (b"JSON.NUMINCRBY", b"order", COUNT_PATH.encode(), b"1")
    with ExitStack() as stack:
        channels = [stack.enter_context(grpc_connection(trial.server)) for _ in range(BURST_CLIENTS)]
        with trial.measured(), ThreadPoolExecutor(BURST_CLIENTS) as pool:
            list(pool.map(lambda channel: grpc_pipeline(channel, update, count), channels))
    _check_order(trial, BURST_CLIENTS * count)


def _store_order(trial: Trial) -> None:
    if trial.server.is_redis:
        trial.call("HSET", "order", COUNT_PATH, 1)
    else:
        trial.call("JSON.SET", "order", "$", json.dumps(ORDER))


def _check_order(trial: Trial, updates: int) -> None:
    reply = trial.call("HGET" if trial.server.is_redis else "JSON.GET", "order", COUNT_PATH)
    expect("the updated count", int(reply.strip(b"[]")), 1 + updates)


# -- single large requests ---------------------------------------------------------------------------------------------


def multi(trial: Trial) -> None:
    """Send many writes in one transaction, as redis-py's ``pipeline()`` does."""
    writes = numbered(trial.sized(10_000), _mixed_write)
    with trial.measured():
        results = trial.send(command("MULTI"), *writes, command("EXEC"))[-1]
    require_no_error(results)
    expect("the results of EXEC", len(results), len(writes))


def hgetall_multi(trial: Trial) -> None:
    """Read a large hash in a transaction."""
    count = trial.sized(200_000)
    store_hash(trial, count)
    with trial.measured():
        results = trial.send(command("MULTI"), command("HGETALL", "hash"), command("EXEC"))[-1]
    require_no_error(results)
    expect("the fields and values", len(results[0]), 2 * count)


def restore_stream(trial: Trial) -> None:
    """Restore the server's own dump of a stream."""
    count = trial.sized(100_000)
    store_stream(trial, count)
    restore = command("RESTORE", "out", 0, trial.call("DUMP", "stream"))
    with trial.measured():
        trial.send(restore)
    expect("the restored entries", trial.call("XLEN", "out"), count)


def script_writes(trial: Trial) -> None:
    """Increment half of the keys in one script."""
    count = trial.sized(100_000)
    store_keys(trial, 2 * count)
    with trial.measured():
        trial.call("EVAL", f"for i = 0, {count - 1} do redis.call('INCR', 'key:' .. i) end return 1", 0)
    expect("the last counter", int(trial.call("GET", f"key:{count - 1}")), count)


# -- connections -------------------------------------------------------------------------------------------------------


def connect(trial: Trial) -> None:
    """Connect many clients at once, as after a deployment. Each greets as redis-py does, and reads a key."""
    greeting = b"".join(GREETING)
    # The clients leave after the measurement.
    with ExitStack() as stack, trial.measured():
        clients = []
        for _ in range(trial.sized(2000)):
            clients.append(stack.enter_context(trial.server.client()))
            clients[-1].socket.sendall(greeting)
        for client in clients:
            hello, *replies = [client.reply() for _ in GREETING]
            require_no_error([hello])
            expect("the replies to a greeting", replies, [b"OK", b"OK", None])


JOBS: Final[dict[str, tuple[str, Job]]] = {
    "pipe-set": ("200,000 SETs by redis-cli --pipe", partial(piped, 200_000, _set)),
    "pipe-mixed": ("200,000 mixed writes, likewise", partial(piped, 200_000, _mixed_write)),
    "pipe-geoadd": ("20,000 GEOADDs, likewise", partial(piped, 20_000, _geoadd)),
    "pipe-xadd": ("50,000 XADDs with MAXLEN ~, likewise", partial(piped, 50_000, _xadd)),
    "pipe-hexpire": ("10,000 HSETs, each with HEXPIRE, likewise", partial(piped, 20_000, _hset_or_hexpire)),
    "script-pipeline": ("A pipeline of 10,000 calls of a rate limiter", script_pipeline),
    "json-burst": ("4 pipelines of 250 updates of a 90 KB document (Redis: HINCRBY)", json_burst),
    "grpc-burst": ("The same on 4 Pipeline streams of gRPC (Redis: HINCRBY)", grpc_burst),
    "multi": ("10,000 mixed writes in MULTI", multi),
    "hgetall-multi": ("HGETALL of 200,000 fields in MULTI", hgetall_multi),
    "restore-stream": ("RESTORE of a stream of 100,000 entries", restore_stream),
    "script-writes": ("A script that increments 100,000 keys", script_writes),
    "connect": ("2,000 clients connect, greet and send GET", connect),
    **COMMANDS,
}
"""The description and the function of each job."""
DEFAULT_JOBS: Final = (*[name for name in JOBS if name not in COMMANDS], "hgetall", "sunionstore")
"""Two of the single commands stand for all, so that a default run takes minutes."""
