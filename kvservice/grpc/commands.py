"""Validates request fields, decides which Redis commands a gRPC call may run, and unpacks their replies.

Guarantees: accepted commands need no connection state. None changes the meaning of a later call, closes the connection
or subscribes to messages.
Leaves to the caller: checking existence, arity and key sizes, which dispatch does for every client.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from google.protobuf.duration_pb2 import Duration
from google.protobuf.message import Message
from google.protobuf.timestamp_pb2 import Timestamp

from kvservice.commands.internal.leases import SET as SET_WITH_LEASE
from kvservice.errors import RequestError
from kvservice.grpc.status import InvalidField
from kvservice.protocol.reply import ErrorReply, NullArray, Reply
from kvservice.protocol.table import NAME_OF, Args, CommandTable, unknown_command
from kvservice.settings.config import Config
from kvservice.state_machine.machine import Machine
from redan.kv.v1 import kv_pb2

CLIENT_SUBCOMMANDS: Final = frozenset((b"LIST", b"KILL", b"PAUSE", b"UNPAUSE", b"HELP"))
"""Subcommands of CLIENT that are not about the caller's own connection."""

ARGS_MAX: Final = 1024 * 1024
"""The maximum number of arguments of a command, as in Redis."""
MS_MAX: Final = 1 << 53
"""The latest expiry time in ms: beyond the year 280,000, and still exact as a double."""

DURATION_SECONDS_MAX: Final = 315_576_000_000
"""10,000 years: the bound that google.protobuf.Duration sets."""
NANOS_MAX: Final = 999_999_999


def needs_connection(args: Args, table: CommandTable) -> bool:
    """Return whether a command reads or changes the state of the caller's connection."""
    name = args[0].upper()
    return name in table.connection_names or (
        name == b"CLIENT" and len(args) > 1 and args[1].upper() not in CLIENT_SUBCOMMANDS
    )


def refusal(args: Args, config: Config, table: CommandTable) -> RequestError | None:
    """Return why a command cannot be part of a call, or None."""
    if not args:
        return RequestError("empty command")
    name = args[0].upper()
    if table.is_internal(name):
        return unknown_command(args)  # internal commands are hidden from clients
    if needs_connection(args, table):
        shown = b" ".join(args[:2] if name == b"CLIENT" else args[:1])[:64].decode("utf-8", "replace")
        hint = "; set the field database" if name == b"SELECT" else ""
        return RequestError(f"'{shown}' needs a Redis connection, and cannot be used in this call{hint}")
    if len(args) > ARGS_MAX:
        return RequestError(f"a command must have between 1 and {ARGS_MAX} arguments, got {len(args)}")
    longest = max(map(len, args))
    if longest > config.value_bytes_max:
        return RequestError(
            f"an argument must be at most {config.value_bytes_max} bytes long (value-bytes-max), got {longest}"
        )
    return None


def refusals(
    commands: list[Args], size_bytes: int, config: Config, table: CommandTable
) -> list[tuple[int, RequestError]]:
    """Return (position, error) for each command of a batch that is refused. Hot path when there is none.

    ``size_bytes`` is the encoded size of the batch, and so an upper bound on the size of any argument.
    """
    counts = set(map(len, commands))
    # Check the batch as a whole first, to avoid a Python call per command.
    if size_bytes <= config.value_bytes_max and 0 not in counts and max(counts, default=0) <= ARGS_MAX:
        names = {name.upper() for name in set(map(NAME_OF, commands))}
        is_suspect = b"CLIENT" in names or not names.isdisjoint(table.connection_names)
        if not is_suspect and not any(map(table.is_internal, names)):
            return []
    refused: list[tuple[int, RequestError]] = []
    is_after_multi = False
    for at, args in enumerate(commands):
        error = refusal(args, config, table)
        name = args[0].upper() if args else b""
        if is_after_multi and error is None:
            # The client meant these commands to be atomic, so they must not run individually.
            error = RequestError("not run, because the MULTI before it was refused")
        if error is not None:
            refused.append((at, error))
        is_after_multi = name == b"MULTI" or (is_after_multi and name not in (b"EXEC", b"DISCARD"))
    return refused


def check_database(database: int, machine: Machine, field: str = "database") -> int:
    """Return ``database``, or raise InvalidField if it does not exist on every member."""
    if not machine.context.may_select(database):
        count = min(machine.context.database_count, len(machine.databases))
        raise InvalidField(field, f"{database} is out of range; it must be between 0 and {count - 1}")
    return database


def check_key(key: bytes, field: str, config: Config) -> bytes:
    """Return ``key``, or raise InvalidField if it is too long."""
    if len(key) > config.key_bytes_max:
        raise InvalidField(field, f"must be at most {config.key_bytes_max} bytes long (key-bytes-max), got {len(key)}")
    return key


def check_range(asked: kv_pb2.KeyRange, config: Config) -> tuple[bytes, bytes | None]:
    """Return a range's first key and exclusive end, which is None if unbounded. Raise InvalidField."""
    first = check_key(asked.first, "range.first", config)
    end = check_key(asked.end, "range.end", config)
    if end and end <= first:
        raise InvalidField("range.end", "must be greater than range.first")
    return first, end or None


def check_not_empty(request: Message, field: str) -> None:
    """Raise InvalidField if a write request is entirely empty. An empty key is valid if another field is set."""
    # Measuring a request takes as long as decoding it.
    if not getattr(request, field, None) and not request.ByteSize():
        raise InvalidField(field, "is required")


def check_keys(keys: list[bytes], config: Config) -> list[bytes]:
    """Return ``keys``, or raise InvalidField if there are none or too many, or one is too long."""
    if not 0 < len(keys) < ARGS_MAX:
        raise InvalidField("keys", f"must have between 1 and {ARGS_MAX - 1} keys, got {len(keys)}")
    if (len(keys[0]) if len(keys) == 1 else max(map(len, keys))) > config.key_bytes_max:
        for position, key in enumerate(keys):
            check_key(key, f"keys[{position}]", config)
    return keys


def check_value(value: bytes, field: str, config: Config) -> bytes:
    """Return ``value``, or raise InvalidField if it is too long."""
    if len(value) > config.value_bytes_max:
        description = f"must be at most {config.value_bytes_max} bytes long (value-bytes-max), got {len(value)}"
        raise InvalidField(field, description)
    return value


def check_values(values: list[bytes], field: str, config: Config) -> list[bytes]:
    """Return ``values``, or raise InvalidField if there are none or too many, or one is too long."""
    count_max = ARGS_MAX - 8  # leaves room for the command's other arguments
    if not 0 < len(values) <= count_max:
        raise InvalidField(field, f"must have between 1 and {count_max} elements, got {len(values)}")
    if (len(values[0]) if len(values) == 1 else max(map(len, values))) > config.value_bytes_max:
        for position, value in enumerate(values):
            check_value(value, f"{field}[{position}]", config)
    return values


def known[Choice: int, T](choices: Mapping[Choice, T], choice: Choice, field: str) -> T:
    """Look up an enum value in ``choices``. Raise InvalidField if it is unknown."""
    if choice not in choices:
        raise InvalidField(field, f"{choice} is not known to this node")
    return choices[choice]


def check_duration(duration: Duration, field: str) -> None:
    """Raise InvalidField unless a Duration is well-formed: seconds and nanos in range and of the same sign."""
    seconds, nanos = duration.seconds, duration.nanos
    if abs(seconds) > DURATION_SECONDS_MAX:
        allowed = f"{-DURATION_SECONDS_MAX}..{DURATION_SECONDS_MAX}"
        raise InvalidField(field, f"seconds must be within {allowed}, got {seconds}")
    least = 0 if seconds > 0 else -NANOS_MAX
    most = 0 if seconds < 0 else NANOS_MAX
    if not least <= nanos <= most:
        raise InvalidField(field, f"nanos must be within {least}..{most} if seconds is {seconds}, got {nanos}")


def ttl_ms(ttl: Duration, field: str) -> int:
    """Return a duration in ms, rounded up. Raise InvalidField unless it is well-formed and greater than zero."""
    seconds, nanos = ttl.seconds, ttl.nanos
    if not (0 <= seconds <= DURATION_SECONDS_MAX and 0 <= nanos <= NANOS_MAX):
        check_duration(ttl, field)
    milliseconds = seconds * 1000 - (-nanos // 1_000_000)
    if not 0 < milliseconds <= MS_MAX:
        raise InvalidField(field, f"must be between 1 and {MS_MAX} ms, got {milliseconds} ms")
    return milliseconds


def deadline_ms(time: Timestamp, field: str) -> int:
    """Return a time in ms since 1970, rounded down. Raise InvalidField unless it is well-formed and after 1970."""
    if not 0 <= time.nanos <= NANOS_MAX:
        raise InvalidField(field, f"nanos must be between 0 and {NANOS_MAX}, got {time.nanos}")
    milliseconds = time.seconds * 1000 + time.nanos // 1_000_000
    if not 0 < milliseconds <= MS_MAX:
        raise InvalidField(field, f"must be between 1 and {MS_MAX} ms after 1970, got {milliseconds} ms")
    return milliseconds


def duration_of(milliseconds: int) -> tuple[int, int]:
    """Return the seconds and nanos of a Duration, which have the same sign."""
    seconds, rest = divmod(abs(milliseconds), 1000)
    return (seconds, rest * 1_000_000) if milliseconds >= 0 else (-seconds, rest * -1_000_000)


def lease_number(number: int) -> bytes:
    """Return a lease id as a command argument. Raise InvalidField if it is unset."""
    if not number:
        raise InvalidField("lease_id", "is required")
    return b"%d" % number


def expiring(command: list[bytes], request: kv_pb2.SetRequest | kv_pb2.CompareAndSwapRequest) -> list[bytes]:
    """Add a request's ``expiry`` option to a SET command. Raise InvalidField."""
    match request.WhichOneof("expiry"):
        case None:
            pass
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
    """Return ``reply``, or raise its error if it is an error reply."""
    if isinstance(reply, ErrorReply):
        raise reply.cause
    return reply


def integer_of(reply: Reply) -> int:
    """Return an integer reply, or raise the error of an error reply."""
    if type(reply) is int:
        return reply
    number = succeeded(reply)
    assert isinstance(number, int), f"an integer was due, not {number!r}"
    return number


def list_of(reply: Reply) -> list[Any]:
    """Return the elements of an array reply (none for a null), or raise the error of an error reply."""
    if type(reply) is list:
        return reply
    elements = succeeded(reply)
    if elements is None or isinstance(elements, NullArray):
        return []
    assert isinstance(elements, list), f"an array was due, not {elements!r}"
    return elements


def bytes_of(reply: Reply) -> bytes | None:
    """Return a string or null reply, or raise the error of an error reply."""
    if type(reply) is bytes:
        return reply
    text = succeeded(reply)
    assert text is None or isinstance(text, bytes), f"a string was due, not {text!r}"
    return text
