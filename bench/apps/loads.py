"""The loads: the commands of a job, the replies that they must get, and the data before and after.

The marks in the commands are those of jobs.c. BullMQ has no steps here, because the library itself is run (bullmq.mjs).
"""

from __future__ import annotations

from collections.abc import Callable
from hashlib import sha1
from typing import Final, NamedTuple

from bench.lib.load import KEYS, VALUE_BYTES
from bench.lib.resp_client import RespClient, encode

KEY: Final = "@K@@@@@@@@@@"
RANDOM: Final = "@R@@@@@@@@@@"
UNIQUE: Final = "@U@@@@@@@@@@"
TIME: Final = "@T@@@@@@@@@@@"
USERS: Final = 10_000
POINTS: Final = 7
PIPELINES: Final = (1, 16)
LIMITER: Final = b"""
local now, window = tonumber(ARGV[1]), tonumber(ARGV[2])
redis.call('ZREMRANGEBYSCORE', KEYS[1], 0, now - window)
local used = redis.call('ZCARD', KEYS[1])
if used >= tonumber(ARGV[3]) then return {0, used} end
redis.call('ZADD', KEYS[1], now, ARGV[4])
redis.call('PEXPIRE', KEYS[1], window)
return {1, used + 1}
"""
UNLOCK: Final = b"if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end return 0"
LIMITED_USER: Final = b"ACL SETUSER app reset on >word ~rate:* +@all -@dangerous"
LIMITED_LOGIN: Final = "app word"

Exchange = tuple[str, str]
"""A command, with spaces between its arguments, and the beginning of its reply in RESP2."""
WAIT_FOR_REPLICA: Final[Exchange] = ("WAITAOF 1 1 0", "*2\r\n:1\r\n:")


class Step(NamedTuple):
    """Commands that are sent together."""

    is_write: bool
    exchanges: tuple[Exchange, ...]


class Load(NamedTuple):
    """What every client does over and over."""

    title: str
    steps: tuple[Step, ...]
    prepare: Callable[[RespClient], object] = lambda _client: None
    is_intact: Callable[[RespClient, int], bool] = lambda _client, _jobs: True
    """Whether the data is what so many jobs must have left."""
    keys: int = USERS
    clients: int = 50
    units: int = 1
    """How many units of the rate one job is: a pipeline counts each of its commands."""
    expires_soon: bool = False
    """Whether its keys must be deleted after a turn, because they would expire during the turn of another server."""
    second_step_share: float = 0
    """If not 0, a job is only one of two steps, and this share of the jobs is the second."""


def writing(*exchanges: Exchange) -> Step:
    return Step(True, exchanges)


def reading(*exchanges: Exchange) -> Step:
    return Step(False, exchanges)


def steps_file(steps: tuple[Step, ...], *, waits_for_replica: bool) -> bytes:
    """Return steps as jobs.c reads them."""
    parts: list[bytes] = []
    for step in steps:
        exchanges = [*step.exchanges, WAIT_FOR_REPLICA] if step.is_write and waits_for_replica else step.exchanges
        request = b"".join(encode(*command.encode().split()) for command, _reply in exchanges)
        texts = [request, *(reply.encode() for _command, reply in exchanges)]
        parts += [b"%d\n" % len(exchanges), *(b"%d\n%b" % (len(text), text) for text in texts)]
    return b"".join(parts)


def _add_players(client: RespClient) -> None:
    client.run_many(USERS, lambda number: encode(b"ZADD", b"board", b"0", b"player:%012d" % number))


def _has_all_points(client: RespClient, jobs: int) -> bool:
    scores = client.call(b"ZRANGE", b"board", b"0", b"-1", b"WITHSCORES")[1::2]
    return len(scores) == USERS and sum(map(int, scores)) == POINTS * jobs


def _has_keys(count: int) -> Callable[[RespClient, int], bool]:
    return lambda client, _jobs: bool(client.call(b"DBSIZE") == count)


def _plain(name: str, step: Step, pipeline: int) -> Load:
    steps = (Step(step.is_write, step.exchanges * pipeline),)
    title = name if pipeline == 1 else f"{name}, pipeline {pipeline}"
    return Load(title, steps, lambda client: client.fill(KEYS), _has_keys(KEYS), keys=KEYS, units=pipeline)


_SET: Final = writing((f"SET key:{RANDOM} {'v' * VALUE_BYTES}", "+OK"))
_GET: Final = reading((f"GET key:{RANDOM}", f"${VALUE_BYTES}\r\n"))

APPLICATIONS: Final = {
    "bullmq": Load("BullMQ", ()),
    "limiter": Load(
        "Rate limiter",
        (writing((f"EVALSHA {sha1(LIMITER).hexdigest()} 1 rate:{KEY} {TIME} 10000 1000 {UNIQUE}", "*2\r\n:1\r\n")),),
        lambda client: client.call(b"SCRIPT", b"LOAD", LIMITER),
        expires_soon=True,
    ),
    "lock": Load(
        "Lock",
        (
            writing((f"SET lock:{UNIQUE} {UNIQUE} NX PX 30000", "+OK")),
            writing((f"EVALSHA {sha1(UNLOCK).hexdigest()} 1 lock:{UNIQUE} {UNIQUE}", ":1\r\n")),
        ),
        lambda client: client.call(b"SCRIPT", b"LOAD", UNLOCK),
        _has_keys(0),
    ),
    "sessions": Load(
        "Sessions",
        (
            writing(
                ("MULTI", "+OK"),
                (f"HSET session:{KEY} user {KEY} seen {TIME} token {'t' * 32} cart {'c' * 60}", "+QUEUED"),
                (f"EXPIRE session:{KEY} 1800", "+QUEUED"),
                ("EXEC", "*2\r\n:"),
            ),
            *[reading((f"HGETALL session:{KEY}", "*8\r\n"))] * 3,
        ),
    ),
    "leaderboard": Load(
        "Leaderboard",
        (
            writing((f"ZINCRBY board {POINTS} player:{KEY}", "$")),
            reading(("ZREVRANGE board 0 9 WITHSCORES", "*20\r\n")),
            reading((f"ZRANK board player:{KEY}", ":")),
        ),
        _add_players,
        _has_all_points,
    ),
    "sidekiq": Load(
        "Sidekiq's commands",
        (
            writing(
                ("SADD queues default", ":"),
                (f'LPUSH queue:default {{"jid":"{UNIQUE}","args":["{"a" * 150}"]}}', ":"),
            ),
            writing(("BRPOP queue:default 2", "*2\r\n$13\r\nqueue:default\r\n")),
        ),
        is_intact=lambda client, _jobs: client.call(b"LLEN", b"queue:default") == 0,
    ),
}
COMMANDS: Final = {
    **{f"get-{pipeline}": _plain("GET", _GET, pipeline) for pipeline in PIPELINES},
    **{f"set-{pipeline}": _plain("SET", _SET, pipeline) for pipeline in PIPELINES},
    "set-alone": Load("SET, one client", (_SET,), clients=1),
}
LOADS: Final = APPLICATIONS | COMMANDS
READS: Final = "get-1"
"""The only load that also runs with ``read_mode = lease``, and with all clients at the leader."""
