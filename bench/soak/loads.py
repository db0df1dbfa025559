"""The data of a soak, and its loads other than BullMQ. Every load leaves the amount of data as it found it."""

from __future__ import annotations

import socket
from collections.abc import Callable
from contextlib import suppress
from itertools import count
from threading import Event
from typing import Final

from bench.lib.resp_client import RespClient, encode
from bench.soak import documents

LIMITER: Final = (
    b"local n = redis.call('INCR', KEYS[1]) if n == 1 then redis.call('PEXPIRE', KEYS[1], 1000) end return n"
)
LARGE_VALUE: Final = bytes(256 * 1024)
PAUSE_SECONDS: Final = 0.05
STEPS_A_CONSUMER: Final = 20
TIME_MS: Final = "1700000000000"
COMPLETED_JOB: Final = {
    "name": "send", "data": '{"number":10000,"text":"' + "x" * 100 + '"}',
    "opts": '{"jobId":"job10000","removeOnComplete":300000,"attempts":0}', "timestamp": TIME_MS, "delay": "0",
    "priority": "0", "processedOn": TIME_MS, "ats": "1", "atm": "1", "returnvalue": "true", "finishedOn": TIME_MS,
}  # fmt: skip
"""What BullMQ keeps of a job of queue.mjs. Each new job replaces an old one, so smaller old ones would mean growth."""

Step = Callable[[RespClient, int, int], None]
"""Takes a connection, the number of the step and the size of the large collections."""


def fill(client: RespClient, keys: int, elements: int) -> None:
    """Store strings, a stream, indexed documents, and a queue that has reached its retention."""
    job = [word.encode() for field in COMPLETED_JOB.items() for word in field]
    client.fill(keys - elements)
    client.run_many(elements, lambda number: encode(b"HSET", b"bull:soak:old%d" % number, *job))
    client.run_many(elements, lambda number: encode(b"ZADD", b"bull:soak:completed", b"%d" % number, b"old%d" % number))
    client.run_many(elements, lambda number: encode(b"XADD", b"events", b"*", b"number", b"%d" % number))
    client.run_many(1, lambda _number: encode(b"XGROUP", b"CREATE", b"events", b"workers", b"$"))
    documents.fill(client)


def limit_rates(client: RespClient, step: int, _elements: int) -> None:
    """Count requests in keys that expire."""
    client.run_many(10, lambda number: encode(b"EVAL", LIMITER, b"1", b"limit:%d" % (step // 5 * 10 + number)))


def keep_sessions(client: RespClient, step: int, _elements: int) -> None:
    """Write hashes whose fields expire."""
    fields = (b"PX", b"5000", b"FIELDS", b"2", b"token", b"x" * 32, b"seen", b"%d" % step)
    client.run_many(20, lambda number: encode(b"HSETEX", b"session:%d:%d" % (step, number), *fields))


def consume_events(client: RespClient, step: int, elements: int) -> None:
    """Add to a trimmed stream, and read it with consumers that leave with pending entries."""
    trimmed = (b"XADD", b"events", b"MAXLEN", b"~", b"%d" % elements, b"*")
    client.run_many(20, lambda number: encode(*trimmed, b"number", b"%d" % number))
    consumer = step // STEPS_A_CONSUMER
    read = client.call(b"XREADGROUP", b"GROUP", b"workers", b"%d" % consumer, b"STREAMS", b"events", b">")
    if isinstance(read, list):
        client.call(b"XACK", b"events", b"workers", *[entry_id for entry_id, _fields in read[0][1][1:]])
    client.call(b"XGROUP", b"DELCONSUMER", b"events", b"workers", b"%d" % (consumer - 2))


def fail(client: RespClient, step: int, _elements: int) -> None:
    """Send a large value in a command that fails."""
    client.call(*((b"RPUSH", b"events") if step % 10 == 0 else (b"EVALSHA", b"0" * 40, b"0")), LARGE_VALUE)


def leave(client: RespClient, step: int, _elements: int) -> None:
    """Disconnect while blocked, subscribed, in a transaction, or in the middle of a command or its reply."""
    requests = [
        encode(b"BLPOP", b"nothing:%d" % step, b"0"),
        encode(b"SUBSCRIBE", b"channel:%d" % step),
        encode(b"WATCH", b"watched:%d" % step) + encode(b"MULTI") + encode(b"SET", b"never", b"stored"),
        encode(b"SET", b"never", LARGE_VALUE)[:-100],
        encode(b"XRANGE", b"events", b"-", b"+", b"COUNT", b"2000"),
    ]
    with socket.create_connection(client.socket.getpeername()) as other:
        other.sendall(requests[step % len(requests)])
        client.call(b"GET", b"probe")


STEPS: Final[tuple[Step, ...]] = (limit_rates, keep_sessions, consume_events, fail, leave, documents.change_and_query)


def repeat(step: Step, port: int, elements: int, stopped: Event, done: dict[str, int], problems: list[str]) -> None:
    """Run a load until it is stopped or gets a wrong result, and count its completed steps.

    Connect again after a failover or a restart.
    """
    numbers = count()
    try:
        while not stopped.wait(PAUSE_SECONDS):
            with suppress(OSError, RuntimeError), RespClient(port) as client:
                while not stopped.wait(PAUSE_SECONDS):
                    step(client, next(numbers), elements)
                    done[step.__name__] += 1
    except documents.WrongResultError as error:
        problems.append(str(error))
