"""The jobs that are one command on 200,000 keys or elements."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

from bench.waits.data import (
    store_hash,
    store_keys,
    store_list,
    store_sets,
    store_sorted_set,
    store_stream,
    store_stream_with_group,
)
from bench.waits.sending import command
from bench.waits.trial import Job, Trial, expect

ELEMENTS: Final = 200_000
ALL_KEYS: Final = "KEY..."
"""As the last word of a command, it stands for the names of all keys."""


@dataclass(frozen=True)
class LargeCommand:
    """A job of one command."""

    line: str
    store: Callable[[Trial, int], None]
    is_right: Callable[[Any, int], bool]
    """Gets the reply and the number of elements."""

    def __call__(self, trial: Trial) -> None:
        """Store the data, run the command, and check its reply."""
        count = trial.sized(ELEMENTS)
        self.store(trial, count)
        words = self.line.split()
        if words[-1] == ALL_KEYS:
            words[-1:] = [f"key:{number}" for number in range(count)]
        request = command(*words)
        with trial.measured():
            [reply] = trial.send(request)
        expect("whether the reply has the right size", self.is_right(reply, count), True)


_BY_NAME: Final = {
    "hgetall": LargeCommand("HGETALL hash", store_hash, lambda reply, n: len(reply) == 2 * n),
    "dump": LargeCommand("DUMP hash", store_hash, lambda reply, n: len(reply) > n),
    "sunionstore": LargeCommand("SUNIONSTORE out set set2", store_sets, lambda reply, n: reply == n + n // 2),
    "zunionstore": LargeCommand("ZUNIONSTORE out 2 set set2", store_sets, lambda reply, n: reply == n + n // 2),
    "zpopmin": LargeCommand("ZPOPMIN zset 100000000", store_sorted_set, lambda reply, n: len(reply) == 2 * n),
    "zremrangebyrank": LargeCommand("ZREMRANGEBYRANK zset 1 -1", store_sorted_set, lambda reply, n: reply == n - 1),
    "sort": LargeCommand("SORT list STORE out", store_list, lambda reply, n: reply == n),
    "xrange": LargeCommand("XRANGE stream - +", store_stream, lambda reply, n: len(reply) == n),
    "xreadgroup": LargeCommand(
        "XREADGROUP GROUP group reader STREAMS stream >",
        store_stream_with_group,
        lambda reply, n: len(reply[0][1]) == n,
    ),
    "keys": LargeCommand("KEYS nothing*", store_keys, lambda reply, _: reply == []),
    "mget": LargeCommand(f"MGET {ALL_KEYS}", store_keys, lambda reply, n: len(reply) == n and None not in reply),
    "sadd": LargeCommand(f"SADD out {ALL_KEYS}", store_keys, lambda reply, n: reply == n),
    "del": LargeCommand(f"DEL {ALL_KEYS}", store_keys, lambda reply, n: reply == n),
}
COMMANDS: Final[dict[str, tuple[str, Job]]] = {
    name: (f"{job.line}, on {ELEMENTS:,} elements", job) for name, job in _BY_NAME.items()
}
"""The description and the function of each job."""
