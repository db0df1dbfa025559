"""One call of the client as a value, and what all of them are made with.

Guarantees: a call says whether it is idempotent (``runs_once``).
Leaves to the caller: sending, and whether to repeat.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from math import ceil, inf
from numbers import Number
from typing import Any, Final, Literal, NoReturn, Self
from uuid import uuid4

from google.protobuf.duration_pb2 import Duration
from google.protobuf.timestamp_pb2 import Timestamp

from redan_client.stubs import kv_pb2

type Text = bytes | str
"""A key or a string; str is sent as UTF-8."""
type Argument = bytes | str | int | float
"""An argument of a command; numbers are sent as decimal text."""
type Seconds = float | timedelta
"""A duration: a number of seconds, or a timedelta."""
type ReadMode = Literal["linearizable", "stale"]
"""The consistency of a read. linearizable: it reflects every write that was acknowledged before. stale: it reflects the
local state of the node, which may be out of date; the node responds without contacting other nodes, even if there is no
leader.
"""
_DURATION_TYPES: Final[tuple[type, ...]] = (float, int, timedelta, Number)


class Choices[Choice, T](dict[Choice, T]):
    """What each value of a parameter stands for. Any other value raises a ValueError that names the choices."""

    def __init__(self, name: str, meanings: Mapping[Choice, T]) -> None:
        super().__init__(meanings)
        self._name = name

    def checked(self, value: Choice) -> Choice:
        """Return a value if it is one of the choices."""
        return value if value in self else self.__missing__(value)

    def __missing__(self, value: object) -> NoReturn:
        raise ValueError(f"invalid {self._name} {value!r}: expected one of {', '.join(map(repr, self))}")


READ_MODES: Final[Choices[ReadMode | None, kv_pb2.ReadMode]] = Choices(
    "read_mode",
    {
        None: kv_pb2.READ_MODE_UNSPECIFIED,
        "linearizable": kv_pb2.READ_MODE_LINEARIZABLE,
        "stale": kv_pb2.READ_MODE_STALE,
    },
)


@dataclass(frozen=True, slots=True)
class Call[T]:
    """One call of KVService."""

    method: str
    request: Any
    read: Callable[[Any], T]
    """Makes the result of the response."""
    runs_once: bool
    """Whether sending it twice is the same as once."""
    only_reads: bool = False
    waits: float = 0.0
    """Seconds that the server may wait before it answers."""
    may_block: bool = False
    """Whether it is a command that may wait, for a time that only its arguments say."""

    def reading(self, mode: ReadMode | None) -> Self:
        """Return this call, which reads, with a read mode; None is that of the node."""
        self.request.read_mode = READ_MODES[mode]
        return self


class RequestIds:
    """Identities for the writes of one client, and the database that it uses."""

    def __init__(self, database: int, *, request_ids: bool) -> None:
        self.database = database
        self._request_ids = request_ids

    def new_id(self) -> str:
        """Return the identity of one write, "" if writes get none."""
        return uuid4().hex if self._request_ids else ""

    def _read(self, method: str, request: Any, read: Callable[[Any], Any]) -> Call[Any]:
        request.database = self.database
        return Call(method, request, read, runs_once=True, only_reads=True)

    def _write(self, method: str, request: Any, read: Callable[[Any], Any], wait: Seconds | None = None) -> Call[Any]:
        request.database = self.database
        if wait is not None:
            # What waits is not remembered, and so has no request id.
            request.wait.CopyFrom(duration(wait))
            return Call(method, request, read, runs_once=False, waits=to_seconds(wait))
        request.request_id = self.new_id()
        return Call(method, request, read, self._request_ids)


def encoded(argument: Argument) -> bytes:
    """Return the bytes of an argument. Raise TypeError for what is neither text nor a number."""
    if isinstance(argument, bytes):
        return argument
    if isinstance(argument, str):
        return argument.encode()
    if type(argument) in (int, float):  # a bool is an int too, and has no one text
        return repr(argument).encode()
    raise TypeError(f"{type(argument).__name__} is neither bytes, str, int nor float")


def to_seconds(time: Seconds) -> float:
    """Return a duration as a number of seconds. Raise TypeError for anything else, such as text."""
    if not isinstance(time, _DURATION_TYPES):
        raise TypeError(f"invalid duration {time!r}: expected a number of seconds or a timedelta")
    return time.total_seconds() if isinstance(time, timedelta) else time


def milliseconds(time: Seconds) -> int:
    """Return a time to live in ms, rounded up. Raise ValueError unless it is greater than zero."""
    seconds = to_seconds(time)
    if not 0 < seconds < inf:
        raise ValueError(f"a time to live of {seconds} seconds is not possible")
    # A timedelta is exact, whereas 2.007 * 1000 is a little more than 2007.
    return -(-time // timedelta(milliseconds=1)) if isinstance(time, timedelta) else ceil(seconds * 1000)


def duration(seconds: Seconds) -> Duration:
    """Return seconds as a message, rounded up to whole ms. Raise ValueError unless they are greater than zero."""
    whole, rest = divmod(milliseconds(seconds), 1000)
    return Duration(seconds=whole, nanos=rest * 1_000_000)


def unix_ms(at: datetime) -> int:
    """Return a time in ms since 1970, rounded down. Raise ValueError for one without a time zone."""
    if at.tzinfo is None:
        raise ValueError(f"{at.isoformat()} has no time zone")
    since = at.astimezone(UTC) - datetime(1970, 1, 1, tzinfo=UTC)
    return since.days * 86_400_000 + since.seconds * 1000 + since.microseconds // 1000


def expiry(ttl: Seconds | None, at: datetime | None, keep: bool, lease_id: int | None) -> dict[str, Any]:
    """Return the request's expiry field. Raise ValueError for more than one."""
    if (ttl is not None) + (at is not None) + keep + (lease_id is not None) > 1:
        raise ValueError("ttl, expire_at, keep_ttl and lease_id exclude each other")
    if ttl is not None:
        return {"ttl": duration(ttl)}
    if at is not None:
        return {"expire_at": timestamp(at)}
    if lease_id is not None:
        return {"lease_id": lease_id}
    return {"keep_ttl": True} if keep else {}


def timestamp(at: datetime) -> Timestamp:
    """Return a time as a message, rounded down to whole ms. Raise ValueError for one without a time zone."""
    whole, rest = divmod(unix_ms(at), 1000)
    return Timestamp(seconds=whole, nanos=rest * 1_000_000)
