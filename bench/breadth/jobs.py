"""How a case is written: its job, the data that it needs, and the reply that it expects.

A job is written as text. Blanks divide arguments, `` ; `` divides commands that are sent together, and `` | `` divides
round trips. A job counts as one operation. These marks may occur in an argument; numbers are added to ``BASE``, so
that all have eight digits:

    @n          the number of the job, which is never repeated on the same data
    @c          the number of the connection
    @1000       a random number below 1,000; the same in a job and in its ``before`` and ``after``
    @1000+5     that number plus 5; also for @n and @c
    @cursor     the cursor in the connection's last reply
    <64>        a value of 64 bytes
    <sha:NAME>  the digest of one of ``SCRIPTS``; <lua:NAME> is its source

How commonly programs send a case is model-labelled, not measured.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass
from typing import NamedTuple

BASE = 10_000_000
COMMON, SOMETIMES, RARE = "common", "sometimes", "rare"
ELEMENTS = 100_000
"""The number of elements in all keys of one data set together."""
ELEMENTS_PER_COMMAND = 500

SCRIPTS = {
    "constant": "return 1",
    "unlock": "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end return 0",
    "counter": """
        local count = redis.call('INCR', KEYS[1])
        if count == 1 then redis.call('PEXPIRE', KEYS[1], ARGV[1]) end
        return {count, redis.call('PTTL', KEYS[1])}""",
    "bucket": """
        local state, now = redis.call('HMGET', KEYS[1], 'tokens', 'at'), tonumber(ARGV[1])
        local tokens = math.min(100, (tonumber(state[1]) or 100) + (now - (tonumber(state[2]) or now)) / 1000)
        redis.call('HSET', KEYS[1], 'tokens', tokens - 1, 'at', now)
        redis.call('EXPIRE', KEYS[1], 3600)
        return 1""",
    "read": "return redis.call('HGETALL', KEYS[1])",
    "library": """#!lua name=app
        redis.register_function('count', function(keys) return redis.call('INCR', keys[1]) end)""",
}


class Data(NamedTuple):
    """Keys that a case needs: ``command`` is run for each of ``keys`` keys, and adds ``size`` times ``element``.

    ``%k`` stands for the number of the key and ``%e`` for that of the element, both from ``BASE`` on. ``%x`` and ``%y``
    are the element's place on a grid of about 100 m.
    """

    command: str
    keys: int = 1
    element: str = ""
    size: int = 1

    def commands(self) -> Iterator[str]:
        """Yield the commands, which may still contain values and scripts as marks."""
        parts = [_with_element(self.element, number) for number in range(self.size)]
        if "%e" in self.command:
            texts = [_with_element(self.command, number) for number in range(self.size)]
        else:
            starts = range(0, self.size, ELEMENTS_PER_COMMAND)
            texts = [" ".join([self.command, *parts[at : at + ELEMENTS_PER_COMMAND]]) for at in starts]
        for key in range(BASE, BASE + self.keys):
            yield from (text.replace("%k", str(key)) for text in texts)


def _with_element(text: str, number: int) -> str:
    text = text.replace("%e", str(BASE + number))
    if "%x" not in text:
        return text
    return text.replace("%x", f"{13 + number % 300 * 0.0015:.4f}").replace("%y", f"{52 + number // 300 * 0.0009:.4f}")


class Listeners(NamedTuple):
    """Further connections that receive what the jobs send."""

    count: int = 0
    command: str = "PING"
    messages_per_job: int = 0
    repeat: bool = False
    """Whether the command blocks, and is sent again after each reply."""


NO_LISTENERS = Listeners()


@dataclass(frozen=True)
class Case:
    """One row of the table."""

    name: str
    use: str
    job: str
    reply: str
    """The first line of the job's last reply, or only its type byte."""
    data: tuple[Data, ...] = ()
    before: str = ""
    """Runs for each job before the round, untimed, to supply what the job consumes."""
    after: str = ""
    """Runs for each job after the round, untimed, so that the keys keep their size."""
    greeting: str = "PING"
    listeners: Listeners = NO_LISTENERS
    reconnects: bool = False
    is_paged: bool = False
    """Whether servers may divide the result differently. Times are then scaled to pages of the first server's size."""

    @property
    def can_be_pipelined(self) -> bool:
        """Whether a client can send the next job without waiting for this one."""
        return " | " not in self.job and not self.reconnects and "@cursor" not in self.job

    @property
    def use_in_pipelines(self) -> str:
        """Programs hardly ever pipeline a command that may block."""
        return RARE if re.search(r"^B[LRZ]| BLOCK ", self.job) else self.use


def each(count: int, text: str, between: str = " ") -> str:
    """Repeat a text, with 0, 1, 2 and so on in place of ``#``."""
    return between.join(text.replace("#", str(number)) for number in range(count))
