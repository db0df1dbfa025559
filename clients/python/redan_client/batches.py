"""Commands that are sent together, and their results over several attempts.

Order: commands are executed in the order in which they were added, and a batch is not atomic. After one that the
cluster refused or lost, the node runs no later one, and all from there on are sent again. If a later write has run
all the same, as it may in another shard, nothing is sent again.

Guarantees: each command that was answered has its result; what is sent again carries the same request id. One that once
had an unknown outcome is never reported as "not applied", even if a retry is refused.
Leaves to the caller: streams, clock.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Mapping
from datetime import datetime
from itertools import islice
from typing import Any, Final, NamedTuple, Self

from redan_client.calls import (
    READ_MODES,
    Argument,
    Choices,
    ReadMode,
    Seconds,
    Text,
    duration,
    encoded,
    milliseconds,
    unix_ms,
)
from redan_client.errors import NotAppliedError, OutcomeUnknownError, RedanError
from redan_client.policy import after_unknown, may_pass, of_read
from redan_client.requests import NEVER, ExpireCondition, Requests, SetCondition, only_reads, python_value
from redan_client.stubs import kv_pb2

COMMANDS_PER_MESSAGE: Final = 500
"""Where the server's own cost of a message no longer shows; it takes 10,000."""
BYTES_PER_MESSAGE: Final = 512 * 1024
"""Messages of up to 4 MiB pass everywhere by default; one command longer than this has a message of its own."""
MESSAGES_PER_STREAM: Final = 20
"""10,000 commands, or 10 MiB, fit into one attempt's timeout even on a slow machine. The rest uses further streams."""
_UNSENT: Final = RedanError("it was not sent")
"""The result of a command until it is sent; None is a reply."""

_SET_WORDS: Final[Choices[SetCondition, list[bytes]]] = Choices(
    "condition", {"always": [], "if_absent": [b"NX"], "if_present": [b"XX"]}
)
_EXPIRE_WORDS: Final[Choices[ExpireCondition, list[bytes]]] = Choices(
    "condition",
    {
        "always": [],
        "if_none": [b"NX"],
        "if_some": [b"XX"],
        "if_later": [b"GT"],
        "if_sooner": [b"LT"],
    },
)


class Queued(NamedTuple):
    """A command that waits to be sent."""

    command: kv_pb2.Command
    read: Callable[[Any], Any]
    runs_once: bool
    only_reads: bool


class Commands:
    """A queue of commands for a pipeline or a transaction; each command method appends one."""

    def __init__(self, requests: Requests) -> None:
        self._requests = requests
        self._queued: list[Queued] = []

    def __len__(self) -> int:
        return len(self._queued)

    @property
    def queued(self) -> tuple[Queued, ...]:
        """The commands queued so far."""
        return tuple(self._queued)

    def get(self, key: Text) -> Self:
        """Read a string; the result is bytes, or None."""
        return self._add([b"GET", encoded(key)])

    def set(
        self,
        key: Text,
        value: Argument,
        *,
        ttl: Seconds | None = None,
        expire_at: datetime | None = None,
        keep_ttl: bool = False,
        condition: SetCondition = "always",
    ) -> Self:
        """Store a string; the result is whether it was stored."""
        if (ttl is not None) + (expire_at is not None) + keep_ttl > 1:
            raise ValueError("ttl, expire_at and keep_ttl exclude each other")
        words = [b"SET", encoded(key), encoded(value), *_SET_WORDS[condition]]
        if ttl is not None:
            words += [b"PX", encoded(milliseconds(ttl))]
        if expire_at is not None:
            words += [b"PXAT", encoded(unix_ms(expire_at))]
        if keep_ttl:
            words.append(b"KEEPTTL")
        return self._add(words, lambda reply: reply is not None)

    def delete(self, *keys: Text) -> Self:
        """Remove keys; the result is how many were removed."""
        return self._add([b"DEL", *map(encoded, keys)])

    def exists(self, *keys: Text) -> Self:
        """Count keys that exist."""
        return self._add([b"EXISTS", *map(encoded, keys)])

    def increment(self, key: Text, delta: int = 1) -> Self:
        """Add to an integer; the result is the sum."""
        return self._add([b"INCRBY", encoded(key), encoded(delta)])

    def expire(
        self,
        key: Text,
        *,
        ttl: Seconds | None = None,
        at: datetime | None = None,
        condition: ExpireCondition = "always",
    ) -> Self:
        """Set the TTL of a key; the result is whether it was set."""
        if (ttl is None) == (at is None):
            raise ValueError("either ttl or at is needed")
        name, number = (
            (b"PEXPIRE", milliseconds(ttl)) if ttl is not None else (b"PEXPIREAT", unix_ms(at or datetime.max))
        )
        return self._add([name, encoded(key), encoded(number), *_EXPIRE_WORDS[condition]], bool)

    def persist(self, key: Text) -> Self:
        """Remove an expiry time; the result is whether there was one."""
        return self._add([b"PERSIST", encoded(key)], bool)

    def ttl(self, key: Text) -> Self:
        """Read the TTL of a key; the result is seconds, NEVER (infinite), or None if the key does not exist."""
        return self._add([b"PTTL", encoded(key)], lambda reply: {-2: None, -1: NEVER}.get(reply, reply / 1000))

    def get_many(self, *keys: Text) -> Self:
        """Read several strings; the result is a list."""
        return self._add([b"MGET", *map(encoded, keys)])

    def set_many(self, entries: Mapping[Any, Argument]) -> Self:
        """Store several strings; the result is True."""
        words = [encoded(word) for pair in entries.items() for word in pair]
        return self._add([b"MSET", *words], lambda reply: reply is not None)

    def command(self, *args: Argument) -> Self:
        """Add any command of the Redis API; the result is its reply."""
        return self._add([encoded(arg) for arg in args])

    def _add(self, words: list[bytes], read: Callable[[Any], Any] = lambda reply: reply) -> Self:
        runs_once = self._requests.runs_once(words)
        command = kv_pb2.Command(args=words, request_id=self._requests.new_id() if runs_once else "")
        self._queued.append(Queued(command, read, runs_once, only_reads(words)))
        return self

    def take(self, read_mode: ReadMode | None = None) -> Batches:
        """Return the queued commands as batches to send, and empty the queue."""
        queued, self._queued = self._queued, []
        return Batches(queued, self._requests.database, read_mode)


class Batches:
    """Commands on their way."""

    def __init__(self, queued: list[Queued], database: int, read_mode: ReadMode | None) -> None:
        self._queued = queued
        self._read_mode = READ_MODES[read_mode]
        self._database = database
        self._results: list[Any] = [_UNSENT] * len(queued)
        self._done = 0
        """How many commands, from the first on, have their final result."""
        self._unanswered: deque[range] = deque()
        """The positions of the commands of each message of this attempt that has no answer."""
        self._begun = 0.0
        self._unknown: dict[int, OutcomeUnknownError] = {}
        """The last unknown outcome of each command that had one."""
        self._sent: dict[int, float] = {}
        """When the first attempt of unknown outcome began, for each write among them."""
        self._is_overtaken = False
        """Whether a write has run after an earlier command that would have to be sent again."""
        self.last_error: RedanError | None = None
        """Why the last attempt did not complete; None if it did."""

    @property
    def left(self) -> int:
        """How many commands have to be sent."""
        return 0 if self._is_overtaken else len(self._queued) - self._done

    @property
    def is_repeatable(self) -> bool:
        """Whether the rest may be sent again."""
        return all(
            self._queued[at].only_reads or self._queued[at].runs_once for at in self._unknown if at >= self._done
        )

    def begin(self, now: float) -> Iterator[kv_pb2.PipelineRequest]:
        """Begin an attempt; return its messages."""
        self.last_error, self._begun = None, now
        self._unanswered = deque(islice(self._parts(), MESSAGES_PER_STREAM))
        # What precedes a write that may have run needs the age too, or the node would not check that it runs in order.
        last = max(self._sent, default=-1)
        age = now - min((sent for at, sent in self._sent.items() if at >= self._done), default=now)
        # gRPC may still take messages of a stream that broke, in a thread of its own: they belong to that stream alone.
        parts = [*self._unanswered]
        return (self._message(positions, age if positions.start <= last else None) for positions in parts)

    def _parts(self) -> Iterator[range]:
        start, size_bytes = self._done, 0
        for at in range(start, len(self._queued)):
            length = self._queued[at].command.ByteSize()
            if at > start and (at - start >= COMMANDS_PER_MESSAGE or size_bytes + length > BYTES_PER_MESSAGE):
                yield range(start, at)
                start, size_bytes = at, 0
            size_bytes += length
        yield range(start, len(self._queued))

    def _message(self, positions: range, age: float | None) -> kv_pb2.PipelineRequest:
        return kv_pb2.PipelineRequest(
            batch_id=positions.start + 1,
            database=self._database,
            commands=[self._queued[at].command for at in positions],
            read_mode=self._read_mode,
            ordered=True,
            request_age=None if age is None else duration(max(age, 0.001)),
        )

    def answered(self, response: kv_pb2.PipelineResponse) -> None:
        """Take the results of the next message. Raise OutcomeUnknownError if they are not those of that message."""
        positions = self._unanswered[0] if self._unanswered else range(0)
        if not positions or (response.batch_id, len(response.values)) != (positions.start + 1, len(positions)):
            raise OutcomeUnknownError(f"{len(response.values)} results came for {len(positions)} commands")
        self._unanswered.popleft()
        for at, value in zip(positions, response.values, strict=True):
            result = python_value(value)
            if isinstance(result, RedanError):
                self._failed(at, result)
                # The node stops at a forgotten id, and a further stream would run ahead of what may not have run.
                if may_pass(result) or result.reason == "REQUEST_ID_EXPIRED":
                    self.last_error = self.last_error or result
                    continue
            else:
                self._results[at] = self._queued[at].read(result)
            if self.last_error is None:
                self._done = at + 1
            elif not (isinstance(result, NotAppliedError) or self._queued[at].only_reads):
                self._is_overtaken = True

    def _failed(self, at: int, error: RedanError) -> None:
        """Note what a command that was sent failed with."""
        self._results[at] = after_unknown(self._unknown.get(at), error)
        if isinstance(error, OutcomeUnknownError):
            self._unknown[at] = error
            if not self._queued[at].only_reads:
                self._sent.setdefault(at, self._begun)

    def ended(self) -> None:
        """Note that a stream ended in order. Raise OutcomeUnknownError unless all of its messages were answered."""
        if self._unanswered:
            raise OutcomeUnknownError("the stream ended before all of its messages were answered")

    def broke(self, error: RedanError) -> None:
        """Note that an attempt ended before all of its messages were answered, or before it had any."""
        self.last_error = error
        while self._unanswered:
            for at in self._unanswered.popleft():
                self._failed(at, error)

    def results(self) -> list[Any]:
        """Return one result a command; an error where one failed."""
        return [
            self._reported(at, result) if isinstance(result, RedanError) else result
            for at, result in enumerate(self._results)
        ]

    def _reported(self, at: int, error: RedanError) -> RedanError:
        if error is _UNSENT:
            error = self.last_error or error
        if self._is_overtaken and at >= self._done and may_pass(error):
            text = f"{error}; it was not sent again, because a later write has run"
            return OutcomeUnknownError(text, code="ABORTED", reason="OUT_OF_ORDER")
        return of_read(error) if self._queued[at].only_reads and error.reason != "OUT_OF_ORDER" else error
