"""The keys that jobs find on the server. Each function stores ``count`` keys or elements."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import cache
from typing import Final

from bench.waits.sending import Word, command
from bench.waits.trial import Trial

ELEMENTS_PER_COMMAND: Final = 1000


def scattered(number: int) -> int:
    """Return a number below a million or so, in an order that looks random."""
    return number * 7919 % 1_000_003


@cache
def numbered(count: int, words_of: Callable[[int], Sequence[Word]]) -> list[bytes]:
    """Return a command for each number below ``count``. Cached, because encoding takes longer than some jobs."""
    return [command(*words_of(number)) for number in range(count)]


def _store(trial: Trial, head: str, numbers: range, words_of: Callable[[int], Sequence[Word]]) -> None:
    parts = [numbers[at : at + ELEMENTS_PER_COMMAND] for at in range(0, len(numbers), ELEMENTS_PER_COMMAND)]
    trial.send(*[command(*head.split(), *[word for number in part for word in words_of(number)]) for part in parts])


def store_keys(trial: Trial, count: int) -> None:
    """Store the counters ``key:0`` and so on."""
    _store(trial, "MSET", range(count), lambda number: (f"key:{number}", number))


def store_hash(trial: Trial, count: int) -> None:
    """Store ``hash``."""
    _store(trial, "HSET hash", range(count), lambda number: (f"field:{number}", f"value:{number}"))


def store_sets(trial: Trial, count: int) -> None:
    """Store ``set`` and ``set2``, which share half of their members."""
    for key, first in (("set", 0), ("set2", count // 2)):
        _store(trial, f"SADD {key}", range(first, first + count), lambda number: (f"user:{number}",))


def store_sorted_set(trial: Trial, count: int) -> None:
    """Store ``zset``."""
    _store(trial, "ZADD zset", range(count), lambda number: (scattered(number), f"user:{number}"))


def store_list(trial: Trial, count: int) -> None:
    """Store ``list``."""
    _store(trial, "RPUSH list", range(count), lambda number: (scattered(number),))


def _click(number: int) -> Sequence[Word]:
    return ("XADD", "stream", f"{number + 1}-0", "type", "click", "user", number)


def store_stream(trial: Trial, count: int) -> None:
    """Store ``stream``."""
    trial.send(*numbered(count, _click))


def store_stream_with_group(trial: Trial, count: int) -> None:
    """Store ``stream`` with the consumer group ``group``, which has read nothing."""
    store_stream(trial, count)
    trial.call("XGROUP", "CREATE", "stream", "group", 0)
