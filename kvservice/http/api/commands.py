"""The routes that run an arbitrary command or a transaction.

Guarantees: they accept the same commands as gRPC's Execute and Txn. If a transaction is rejected, none of it runs.
"""

from __future__ import annotations

from typing import Annotated, Any

from msgspec import UNSET, Meta, Struct, UnsetType

from kvservice.commands.internal.txn import ABSENT, EQUAL, PRESENT, VERSION, Comparison, has_digest
from kvservice.errors import RedanError, RequestError, ScriptMissing, ScriptStopped
from kvservice.grpc.commands import check_value, refusal
from kvservice.grpc.status import InvalidField
from kvservice.grpc.txn import PARTS_MAX
from kvservice.http.api.call import Call
from kvservice.http.api.decoding import ARGUMENTS_MAX
from kvservice.http.api.errors import HttpError, failure_of, reply_too_large, status_of
from kvservice.http.api.sending import LargeReply
from kvservice.http.api.values import Bytes, Database, Digest, Strict, Version, from_json, reply_to_json
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.protocol.reply_size import HEAD_BYTES, SLICE_BYTES, size_of
from kvservice.protocol.table import Args

Command = Annotated[list[Bytes | int | float], Meta(min_length=1, description="A name and its arguments.")]
Commands = Annotated[list[Command], Meta(max_length=PARTS_MAX)]


class CommandRequest(Strict):
    """A command of the Redis API."""

    command: Command
    db: Database = 0


class CommandResult(Struct):
    """The reply: text, {"base64": …}, a number, null, or a list of these. A map is a list of pairs."""

    reply: Any


class Condition(Strict):
    """A condition on a key: exactly one of exists, value, version and digest.

    With field, index or member, the digest is of one entry of a hash, list or sorted set. A null digest means absent.
    With document, it is of a JSON document.
    """

    key: Bytes
    exists: bool | UnsetType = UNSET
    value: Bytes | UnsetType = UNSET
    version: Version | UnsetType = UNSET
    digest: Digest | UnsetType | None = UNSET
    field: Bytes | UnsetType = UNSET
    index: int | UnsetType = UNSET
    member: Bytes | UnsetType = UNSET
    document: bool = False


class TransactionRequest(Strict):
    """If all conditions in `compare` hold, `commands` run. If not, `otherwise` runs."""

    commands: Commands
    compare: Annotated[list[Condition], Meta(max_length=PARTS_MAX)] = []
    otherwise: Commands = []
    db: Database = 0


class TransactionResult(Struct):
    """Whether all conditions held, and a reply for each command that ran. A failed command has {"error": …}."""

    succeeded: bool
    replies: list[Any]


async def run_command(call: Call, body: CommandRequest) -> CommandResult:
    """Run a command.

    Commands that need a Redis connection are rejected, such as SELECT, MULTI and SUBSCRIBE.
    """
    call.select(body.db)
    _check_count([body.command])
    reply = await reply_of(call, checked(call, [*map(from_json, body.command)]))
    return CommandResult(_converted(call, reply))


async def run_transaction(call: Call, body: TransactionRequest) -> TransactionResult:
    """Run commands atomically, if conditions hold.

    No other command runs in between. As with EXEC, a command that fails does not undo the others.
    """
    call.select(body.db)
    _check_count([*body.commands, *body.otherwise])
    comparisons = [_comparison(call, one, f"compare[{position}]") for position, one in enumerate(body.compare)]
    success, failure = _branch(call, body.commands, "commands"), _branch(call, body.otherwise, "otherwise")
    has_held, replies = await call.transact(comparisons, success, failure)
    branch = success if has_held else failure
    replies = [
        ErrorReply(_error_of(call, args, reply.cause)) if isinstance(reply, ErrorReply) else reply
        for args, reply in zip(branch, replies, strict=True)
    ]
    return TransactionResult(has_held, _converted(call, replies))


async def reply_of(call: Call, args: Args) -> Reply:
    """Run a checked command and return its reply, or raise its error."""
    try:
        return await call.run(*args)
    except RequestError as error:
        raise _error_of(call, args, error) from None


def _error_of(call: Call, args: Args, error: RedanError) -> RedanError:
    """Return the error to report. A failed script is marked as possibly applied: as in Redis, its writes stay."""
    spec = call.table.spec_for(args)
    if spec.is_script and spec.is_write and not isinstance(error, (ScriptMissing, ScriptStopped)):
        return HttpError(status_of(error), failure_of(error).error.code, error.text, "unknown")
    return error


def _check_count(commands: list[Command]) -> None:
    if (count := sum(map(len, commands))) > ARGUMENTS_MAX:
        raise HttpError(413, "TOO_LARGE", f"The request has {count} arguments; the limit is {ARGUMENTS_MAX}.")


def checked(call: Call, args: Args) -> Args:
    """Return a command if this request may run it. Raises RequestError."""
    name = args[0].upper()
    if name in call.table.connection_names:
        hint = {b"SELECT": "; set the field db", b"MULTI": "; use /v1/transaction"}.get(name, "")
        raise RequestError(f"'{name.decode()}' needs a Redis connection{hint}")
    if (error := refusal(args, call.config, call.table)) is not None:
        raise error
    call.require(*args)
    return args


def _branch(call: Call, commands: list[Command], field: str) -> list[Args]:
    branch = [checked(call, [*map(from_json, command)]) for command in commands]
    for position, args in enumerate(branch):
        spec = call.table.spec_for(args)
        if not spec.is_data or "no_multi" in spec.flags:
            raise InvalidField(f"{field}[{position}]", f"'{spec.name}' cannot be part of a transaction")
    return branch


def _comparison(call: Call, condition: Condition, field: str) -> Comparison:
    key = from_json(condition.key)
    if (condition.exists, condition.value, condition.version, condition.digest).count(UNSET) != 3:
        raise InvalidField(field, "needs exactly one of exists, value, version and digest")
    entries = ((b"HGET", condition.field), (b"LINDEX", condition.index), (b"ZSCORE", condition.member))
    reads = [[name, key, from_json(entry)] for name, entry in entries if entry is not UNSET]
    reads += [[b"JSON.GET", key]] if condition.document else []
    if len(reads) > 1 or (reads and condition.digest is UNSET):
        raise InvalidField(field, "may have at most one of field, index, member and document, and only with digest")
    if condition.digest is not UNSET:
        return has_digest(reads[0] if reads else [b"GET", key], condition.digest)
    if condition.version is not UNSET:
        return Comparison(VERSION, key, b"%d" % condition.version)
    if condition.value is not UNSET:
        return Comparison(EQUAL, key, check_value(from_json(condition.value), f"{field}.value", call.config))
    return Comparison(PRESENT if condition.exists else ABSENT, key)


def _converted(call: Call, reply: Reply) -> Any:
    """Convert a reply to JSON data. A large reply is converted lazily, while it is sent."""
    size_bytes, bytes_max = size_of(reply), call.config.output_buffer_bytes_max
    if size_bytes > bytes_max + HEAD_BYTES and call.has_only_read:
        text = f"The command ran, but its reply has more than {bytes_max} bytes (output-buffer-bytes-max)."
        raise reply_too_large(text)
    return LargeReply(reply) if size_bytes > SLICE_BYTES else reply_to_json(reply)
