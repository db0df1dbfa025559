"""Limits the entries that one command answers again because it names their stream or their id several times.

Each answer is a copy, which every node builds and hashes if the command is a write, also in a replay. So a command of a
few kilobytes could take gigabytes.

Guarantees: the outcome depends only on replicated state. Below feature level 8 there is no limit.
Leaves to the caller: checking before anything has changed.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from kvservice.errors import RequestError
from kvservice.keyspace.pausing import PIECE, pause
from kvservice.state_machine.behaviour_levels import STREAMS_LIMIT_REPEATS
from kvservice.state_machine.context import Context
from kvservice.structures import Stream
from kvservice.structures.streams import ID_MAX, texts_in

REPEATED_BYTES_MAX: Final = 64 * 1024 * 1024
ENTRY_BYTES, TEXT_BYTES = 200, 48
"""What an entry, and each of its fields and values, takes in a reply beyond the text."""


def check_repeats(ctx: Context, repeated: Iterable[tuple[bytes, int]]) -> None:
    """Raise RequestError if the repeats take too much. Each pair is a stored entry, and how often it is repeated."""
    if ctx.tables.level < STREAMS_LIMIT_REPEATS:
        return
    size_bytes = 0
    for count, (body, times) in enumerate(repeated):
        ctx.expect(count)
        texts = texts_in(body)
        size_bytes += times * (ENTRY_BYTES + TEXT_BYTES * len(texts) + sum(map(len, texts)))
        if size_bytes > REPEATED_BYTES_MAX:
            raise RequestError(
                f"the reply could repeat more than {REPEATED_BYTES_MAX} bytes of entries; name each stream and ID once"
            )


def bodies_after(stream: Stream, after_id: int, count: int) -> Iterator[bytes]:
    """Yield up to ``count`` stored entries after an id, with pauses."""
    while piece := stream.entries.between(after_id + 1, ID_MAX, min(count, PIECE)):
        yield from (body for _id, body in piece)
        after_id, count = piece[-1][0], count - len(piece)
        pause()


def read_again(with_new: list[tuple[bytes, Stream, int]], count: int) -> Iterator[tuple[bytes, int]]:
    """Yield what XREAD answers again of these streams, each given with its key and the id to read after."""
    named: set[bytes] = set()
    for key, stream, known in with_new:
        if key in named:
            yield from ((body, 1) for body in bodies_after(stream, known, count))
        named.add(key)
