"""The values that commands return, which the gateway and the gRPC server encode as RESP2, RESP3 or protobuf.

A reply is ``bytes`` (bulk string), ``int``, ``float`` (RESP3 double), ``bool`` (RESP3 boolean), ``None`` (null),
``list`` (array), ``dict`` (RESP3 map, flat array in RESP2), or one of the classes below. A ``LongReply``
(protocol/long_reply) comes only from a command spec's ``start`` function or from another node. A ``Resp``
(structures/packed) is a reply that is encoded already; only a caller that sets ``Context.protocol`` gets one.

Guarantees: a reply never aliases a mutable value of the keyspace, so it can be encoded after later commands have run.
Leaves to the caller: encoding (protocol/encoding, grpc/convert).
Reference: RESP3 specification.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kvservice.errors import RedanError, forget_frames


class Status:
    """A RESP simple string, such as ``+OK``."""

    __slots__ = ("text",)

    def __init__(self, text: bytes) -> None:
        self.text = text

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Status) and other.text == self.text

    def __hash__(self) -> int:
        return hash((Status, self.text))

    def __repr__(self) -> str:
        return f"Status({self.text!r})"


class ErrorReply:
    """A RESP error line without the leading dash, and the error that caused it (for gRPC details)."""

    __slots__ = ("cause", "text")

    def __init__(self, cause: RedanError) -> None:
        forget_frames(cause)
        self.cause = cause
        self.text = cause.line.encode("utf-8", "surrogateescape")

    def __eq__(self, other: object) -> bool:
        return isinstance(other, ErrorReply) and other.text == self.text

    def __hash__(self) -> int:
        return hash((ErrorReply, self.text))

    def __repr__(self) -> str:
        return f"ErrorReply({self.text!r})"


class Verbatim:
    """A RESP3 verbatim string (``txt``), a bulk string in RESP2; INFO and the doctors answer with it."""

    __slots__ = ("text",)

    def __init__(self, text: bytes) -> None:
        self.text = text


class Coordinate(float):
    """A RESP3 double that is printed with 17 decimals, as Redis prints geo coordinates."""

    __slots__ = ()

    @property
    def text(self) -> bytes:
        """The printed form, without trailing zeros."""
        return (b"%.17f" % self).rstrip(b"0").rstrip(b".")


class PrintedDouble(float):
    """A RESP3 double with a given text, for a number that is more exact than a float."""

    __slots__ = ("text",)

    def __init__(self, text: bytes) -> None:
        self.text = text


class NullArray:
    """RESP2's null array, as EXEC returns if a watched key has changed. Use the singleton ``NULL_ARRAY``."""

    __slots__ = ()

    def __repr__(self) -> str:
        return "NULL_ARRAY"


class SetReply(list["Reply"]):
    """A RESP3 set, an array in RESP2."""

    __slots__ = ()


class PairsReply(list["Reply"]):
    """Alternating members and values or scores: two-element arrays in RESP3, a flat array in RESP2."""

    __slots__ = ()

    def pairs(self) -> list[Reply]:
        """Return the two-element arrays of RESP3."""
        return [list(pair) for pair in zip(self[::2], self[1::2], strict=True)]


class MapReply(list["Reply"]):
    """Alternating keys and values, where a key may repeat: two-element arrays in RESP2, a map in RESP3."""

    __slots__ = ()

    def pairs(self) -> list[Reply]:
        """Return the two-element arrays of RESP2."""
        return [list(pair) for pair in zip(self[::2], self[1::2], strict=True)]


class PushReply(list["Reply"]):
    """A RESP3 out-of-band push, an array in RESP2."""

    __slots__ = ()


class Several(list["Reply"]):
    """Several top-level replies to one command: SUBSCRIBE replies once per channel."""

    __slots__ = ()


class ByProtocol(list["Reply"]):
    """A reply with different shapes in RESP2 and RESP3. It holds both, because commands do not know the protocol.

    It is a list of the two, so that code which measures, hashes or frees replies reaches both without a case for it.
    gRPC and HTTP show the RESP3 form.
    """

    __slots__ = ()

    def __init__(self, resp2: Reply, resp3: Reply) -> None:
        super().__init__((resp2, resp3))

    @property
    def resp2(self) -> Reply:
        """The form for RESP2."""
        return self[0]

    @property
    def resp3(self) -> Reply:
        """The form for RESP3."""
        return self[1]

    def form(self, protocol: int) -> Reply:
        """Return the reply for version 2 or 3 of the protocol."""
        return self.resp3 if protocol == 3 else self.resp2


class Encoded(bytes):
    """Whole replies that are encoded already: a message that many clients get is encoded once."""

    __slots__ = ()


class Pending:
    """A reply that comes later; the connection's following commands wait for it.

    States: pending → resolved, once; resolving a second time is a no-op, because a timer and a closed connection may
    both want to end the wait.
    """

    __slots__ = ("_on_resolved", "_reply", "give_up", "is_resolved", "is_timed")

    def __init__(self, is_timed: bool = False) -> None:
        self.is_timed = is_timed
        """Whether the client set a timeout."""
        self.give_up: Callable[[], None] | None = None
        """Ends the wait with the reply for a timeout; None if the wait cannot be ended early."""
        self.is_resolved = False
        self._reply: Reply = None
        self._on_resolved: Callable[[Reply], None] | None = None

    def then(self, on_resolved: Callable[[Reply], None]) -> None:
        """Call ``on_resolved`` with the reply: now if it is there, else when it comes. One listener only."""
        assert self._on_resolved is None, "a pending reply has one listener"
        self._on_resolved = on_resolved
        if self.is_resolved:
            on_resolved(self._reply)

    def resolve(self, reply: Reply) -> None:
        """Set the reply and notify the listener."""
        if self.is_resolved:
            return
        self.is_resolved = True
        self._reply = reply
        if self._on_resolved is not None:
            self._on_resolved(reply)


class DeferredReply:
    """A reply whose elements are produced later. The only subclass is ``LongReply`` (protocol/long_reply).

    It is not iterable, so that no encoder can mistake it for an array.
    """

    __slots__ = ()


type Reply = (
    bytes | int | float | bool | Status | ErrorReply | Verbatim | NullArray | list["Reply"] | dict["Reply", "Reply"]
    | DeferredReply | None
)  # fmt: skip

OK: Final = Status(b"OK")
PONG: Final = Status(b"PONG")
QUEUED: Final = Status(b"QUEUED")
NULL_ARRAY: Final = NullArray()
