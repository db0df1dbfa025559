"""Which commands a call may carry, and how its fields become commands and replies become fields.

Guarantees: what is let through may run for a caller that is no connection: no command here changes what a later call
means, ends a connection, or makes one receive messages on its own.
Leaves to the caller: existence, arity and key sizes, which the service checks for every caller.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, TypeVar

from google.protobuf.duration_pb2 import Duration
from google.protobuf.message import Message
from google.protobuf.timestamp_pb2 import Timestamp

from kvservice.commands.internal.leases import SET as SET_WITH_LEASE
from kvservice.errors import RequestError
from kvservice.grpc.status import InvalidField
from kvservice.protocol.reply import ErrorReply, NullArray, Reply
from kvservice.protocol.table import NAME_OF, Args, CommandTable, unknown_command
from kvservice.settings.config import Config
from redan.kv.v1 import kv_pb2

Choice = TypeVar("Choice", bound=int)
T = TypeVar("T")
CONNECTION_COMMANDS: Final = frozenset(
    b"ASKING AUTH DISCARD EXEC HELLO MONITOR MULTI PSUBSCRIBE PSYNC PUNSUBSCRIBE QUIT READONLY READWRITE REPLCONF "
    b"RESET SELECT SSUBSCRIBE SUBSCRIBE SUNSUBSCRIBE SYNC UNSUBSCRIBE UNWATCH WATCH".split()
)
CHECKED_NAMES: Final = CONNECTION_COMMANDS | {b"CLIENT"}
CLIENT_SUBCOMMANDS: Final = frozenset((b"LIST", b"KILL", b"PAUSE", b"UNPAUSE", b"HELP"))
"""Subcommands of CLIENT that are not about the caller's own connection."""

ARGS_MAX: Final = 1024 * 1024
"""Most arguments of a command: Redis's limit of a multibulk."""
MS_MAX: Final = 1 << 53
"""Latest deadline, in ms: far beyond the year 280,000, and exact in every language's numbers."""

DURATION_SECONDS_MAX: Final = 315_576_000_000
"""10,000 years: the bound that google.protobuf.Duration sets."""
NANOS_MAX: Final = 999_999_999


def refusal(args: Args, config: Config, table: CommandTable) -> RequestError | None:
    """Return why a command cannot be part of a call, or None."""
    if not args:
        return RequestError("empty command")
    name = args[0].upper()
    if table.is_internal(name):
        return unknown_command(args)  # for a client it does not exist
    if name in CONNECTION_COMMANDS or (
        name == b"CLIENT" and len(args) > 1 and args[1].upper() not in CLIENT_SUBCOMMANDS
    ):
        shown = b" ".join(args[:2] if name == b"CLIENT" else args[:1])[:64].decode("utf-8", "replace")
        hint = "; set the field database" if name == b"SELECT" else ""
        return RequestError(f"'{shown}' is about a connection, and a call is none{hint}")
    if len(args) > ARGS_MAX:
        return RequestError(f"{len(args)} arguments, allowed are 1..{ARGS_MAX}")
    longest = max(map(len, args))
    if longest > config.value_bytes_max:
        return RequestError(
            f"an argument is {longest} bytes long, allowed are 0..{config.value_bytes_max} (value-bytes-max)"
        )
    return None


def refusals(
    commands: list[Args], size_bytes: int, config: Config, table: CommandTable
) -> list[tuple[int, RequestError]]:
    """Return (position, reason) of the commands of a batch that cannot be part of it; hot when there are none.

    ``size_bytes`` is the size of the batch as a message: no argument is longer.
    """
    counts = set(map(len, commands))
    if size_bytes <= config.value_bytes_max and 0 not in counts and max(counts, default=0) <= ARGS_MAX:
        names = {name.upper() for name in set(map(NAME_OF, commands))}
        if names.isdisjoint(CHECKED_NAMES) and not any(map(table.is_internal, names)):
            return []
    refused: list[tuple[int, RequestError]] = []
    is_behind_multi = False
    for at, args in enumerate(commands):
        error = refusal(args, config, table)
        name = args[0].upper() if args else b""
        if is_behind_multi and error is None:
            error = RequestError("not run, because the MULTI before it was refused")
        if error is not None:
            refused.append((at, error))
        is_behind_multi = name == b"MULTI" or (is_behind_multi and name not in (b"EXEC", b"DISCARD"))
    return refused


def check_database(database: int, config: Config) -> int:
    """Return the number of a database that exists. Raise InvalidField."""
    if database >= config.databases:
        raise InvalidField("database", f"{database} is out of range, allowed are 0..{config.databases - 1}")
    return database


def check_key(key: bytes, field: str, config: Config) -> bytes:
    """Return a key that is not too long. Raise InvalidField."""
    if len(key) > config.key_bytes_max:
        raise InvalidField(field, f"is {len(key)} bytes long, allowed are 0..{config.key_bytes_max} (key-bytes-max)")
    return key


def check_range(asked: kv_pb2.KeyRange, config: Config) -> tuple[bytes, bytes | None]:
    """Return the first key of a range and the one behind its last, None for no end. Raise InvalidField."""
    first = check_key(asked.first, "range.first", config)
    end = check_key(asked.end, "range.end", config)
    if end and end <= first:
        raise InvalidField("range.end", "is not behind range.first")
    return first, end or None


def check_named(request: Message, field: str) -> None:
    """Raise InvalidField if a write says nothing at all, not even its key: an empty key alone is a key like others."""
    if not request.ByteSize():
        raise InvalidField(field, "is required")


def check_keys(keys: list[bytes], config: Config) -> list[bytes]:
    """Return keys of which there is at least one, and none is too long. Raise InvalidField."""
    if not 0 < len(keys) < ARGS_MAX:
        raise InvalidField("keys", f"has {len(keys)} keys, allowed are 1..{ARGS_MAX - 1}")
    if max(map(len, keys)) > config.key_bytes_max:
        for position, key in enumerate(keys):
            check_key(key, f"keys[{position}]", config)
    return keys


def check_value(value: bytes, field: str, config: Config) -> bytes:
    """Return a value that is not too long. Raise InvalidField."""
    if len(value) > config.value_bytes_max:
        description = f"is {len(value)} bytes long, allowed are 0..{config.value_bytes_max} (value-bytes-max)"
        raise InvalidField(field, description)
    return value


def check_values(values: list[bytes], field: str, config: Config) -> list[bytes]:
    """Return values of which there is at least one, and none is too long. Raise InvalidField."""
    count_max = ARGS_MAX - 8  # what stands before them in a command
    if not 0 < len(values) <= count_max:
        raise InvalidField(field, f"has {len(values)} elements, allowed are 1..{count_max}")
    if max(map(len, values)) > config.value_bytes_max:
        for position, value in enumerate(values):
            check_value(value, f"{field}[{position}]", config)
    return values


def known(choices: Mapping[Choice, T], choice: Choice, field: str) -> T:
    """Return what a value of an enum stands for. Raise InvalidField."""
    if choice not in choices:
        raise InvalidField(field, f"{choice} is not known to this node")
    return choices[choice]


def check_duration(duration: Duration, field: str) -> None:
    """Raise InvalidField unless a duration is one by its definition: parts in their ranges, and of one sign."""
    seconds, nanos = duration.seconds, duration.nanos
    if abs(seconds) > DURATION_SECONDS_MAX:
        allowed = f"{-DURATION_SECONDS_MAX}..{DURATION_SECONDS_MAX}"
        raise InvalidField(field, f"seconds is {seconds}, allowed are {allowed}")
    least = 0 if seconds > 0 else -NANOS_MAX
    most = 0 if seconds < 0 else NANOS_MAX
    if not least <= nanos <= most:
        raise InvalidField(field, f"nanos is {nanos}, allowed are {least}..{most} where seconds is {seconds}")


def ttl_ms(ttl: Duration, field: str) -> int:
    """Return a duration in ms, rounded up. Raise InvalidField unless it is well-formed and greater than zero."""
    check_duration(ttl, field)
    milliseconds = ttl.seconds * 1000 - (-ttl.nanos // 1_000_000)
    if not 0 < milliseconds <= MS_MAX:
        raise InvalidField(field, f"is {milliseconds} ms, allowed are 1..{MS_MAX} ms")
    return milliseconds


def deadline_ms(time: Timestamp, field: str) -> int:
    """Return a time in ms since 1970, rounded down. Raise InvalidField unless it is well-formed and after 1970."""
    if not 0 <= time.nanos <= NANOS_MAX:
        raise InvalidField(field, f"nanos is {time.nanos}, allowed are 0..{NANOS_MAX}")
    milliseconds = time.seconds * 1000 + time.nanos // 1_000_000
    if not 0 < milliseconds <= MS_MAX:
        raise InvalidField(field, f"is {milliseconds} ms after 1970, allowed are 1..{MS_MAX} ms")
    return milliseconds


def lease_number(number: int) -> bytes:
    """Return the number of a lease as commands have it. Raise InvalidField if there is none."""
    if not number:
        raise InvalidField("lease_id", "is required")
    return b"%d" % number


def expiring(command: list[bytes], request: kv_pb2.SetRequest | kv_pb2.CompareAndSwapRequest) -> list[bytes]:
    """Return a command SET that also does what the field ``expiry`` of a request says. Raise InvalidField."""
    match request.WhichOneof("expiry"):
        case "ttl":
            return [*command, b"PX", b"%d" % ttl_ms(request.ttl, "ttl")]
        case "expire_at":
            return [*command, b"PXAT", b"%d" % deadline_ms(request.expire_at, "expire_at")]
        case "keep_ttl" if request.keep_ttl:
            return [*command, b"KEEPTTL"]
        case "lease_id":
            return [SET_WITH_LEASE, lease_number(request.lease_id), *command[1:]]
    return command


def succeeded(reply: Reply) -> Reply:
    """Return a reply that is no error; raise the error that it is."""
    if isinstance(reply, ErrorReply):
        raise reply.cause
    return reply


def integer_of(reply: Reply) -> int:
    """Return the integer that a command answered; raise the error that it answered instead."""
    number = succeeded(reply)
    assert isinstance(number, int), f"an integer was due, not {number!r}"
    return number


def list_of(reply: Reply) -> list[Any]:
    """Return the elements that a command answered, none for a null; raise the error that it answered instead."""
    elements = succeeded(reply)
    if elements is None or isinstance(elements, NullArray):
        return []
    assert isinstance(elements, list), f"an array was due, not {elements!r}"
    return elements


def bytes_of(reply: Reply) -> bytes | None:
    """Return the string or null that a command answered; raise the error that it answered instead."""
    text = succeeded(reply)
    assert text is None or isinstance(text, bytes), f"a string was due, not {text!r}"
    return text
