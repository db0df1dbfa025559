"""The routes that set a string, delete a key, and change a key's expiry.

Guarantees: each request becomes one command in the log, including its condition. It is therefore atomic, and is
    deduplicated by its Idempotency-Key.
"""

from __future__ import annotations

from typing import Annotated, Final, Literal

from msgspec import UNSET, Meta, Struct, UnsetType

from kvservice.commands.internal.txn import VERSION, Comparison, digest_of, has_digest
from kvservice.grpc.commands import bytes_of, check_value, succeeded
from kvservice.grpc.status import InvalidField
from kvservice.http.api.call import Call
from kvservice.http.api.errors import HttpError, no_such_key
from kvservice.http.api.sending import string_field
from kvservice.http.api.values import (
    Bytes,
    Digest,
    KeyQuery,
    Milliseconds,
    Strict,
    Version,
    from_json,
    query_bytes,
)
from kvservice.protocol.reply import Reply
from kvservice.protocol.table import Args

CONDITIONS: Final = {"absent": b"NX", "present": b"XX", "none": b"NX", "some": b"XX", "later": b"GT", "sooner": b"LT"}


class Expiry(Strict, kw_only=True):
    """When a key expires."""

    ttl_ms: Annotated[Milliseconds | None, Meta(description="TTL from now; null for none.")] | UnsetType = UNSET
    expire_at_ms: Annotated[Milliseconds, Meta(description="Unix time in ms.")] | UnsetType = UNSET

    def __post_init__(self) -> None:
        if self.ttl_ms is not UNSET and self.expire_at_ms is not UNSET:
            raise ValueError("ttl_ms and expire_at_ms exclude each other")


class SetRequest(Expiry):
    """A string to set. With a digest or a version, it is set only if these still match."""

    value: Bytes
    digest: Digest | UnsetType = UNSET
    version: Version | UnsetType = UNSET
    only_if: Literal["absent", "present"] | UnsetType = UNSET
    return_previous: bool = False


class SetResult(Struct):
    """The digest of the new value, and the previous value if it was asked for."""

    digest: str
    previous: Bytes | UnsetType | None = UNSET


class DeleteQuery(KeyQuery):
    """A key to delete."""

    digest: Digest | UnsetType = UNSET
    version: Version | UnsetType = UNSET


class DeleteResult(Struct):
    """False if the key did not exist."""

    deleted: bool


class ExpireRequest(Expiry):
    """A new expiry. only_if requires that the key has no expiry, has one, or that the new one is later or sooner."""

    only_if: Literal["none", "some", "later", "sooner"] | UnsetType = UNSET
    version: Version | UnsetType = UNSET


class ExpireResult(Struct):
    """False if the key does not exist, only_if does not hold, or there was no expiry to remove."""

    changed: bool


async def set_key(call: Call, query: KeyQuery, body: SetRequest) -> SetResult:
    """Set a string.

    Unlike SET, it keeps the key's expiry unless ttl_ms or expire_at_ms is given.
    """
    call.select(query.db)
    value = check_value(from_json(body.value), "value", call.config)
    command = [b"SET", query_bytes(query.key), value]
    if body.expire_at_ms is not UNSET:
        command += [b"PXAT", b"%d" % body.expire_at_ms]
    elif body.ttl_ms is UNSET:
        command.append(b"KEEPTTL")
    elif body.ttl_ms is not None:
        command += [b"PX", b"%d" % body.ttl_ms]
    if body.only_if is not UNSET:
        command.append(CONDITIONS[body.only_if])
    if body.return_previous:
        command.append(b"GET")
    reply = await _run_unless_changed(call, command, body.version, body.digest)
    if body.only_if == "present" and reply is None:
        raise no_such_key()
    if body.only_if == "absent" and (reply is not None if body.return_previous else reply is None):
        raise HttpError(409, "EXISTS", "The key exists already.")
    if not body.return_previous:
        return SetResult(digest_of(value))
    previous = bytes_of(reply)
    return SetResult(digest_of(value), None if previous is None else string_field(previous))


async def delete_key(call: Call, query: DeleteQuery) -> DeleteResult:
    """Delete a key of any type.

    With a version, the key is deleted only if it has not changed since. A digest does the same for a string's value.
    """
    call.select(query.db)
    command = [b"DEL", query_bytes(query.key)]
    return DeleteResult(await _run_unless_changed(call, command, query.version, query.digest) == 1)


async def expire_key(call: Call, query: KeyQuery, body: ExpireRequest) -> ExpireResult:
    """Set or remove the expiry of a key.

    With a version, it is changed only if the key has not changed since.
    """
    call.select(query.db)
    key = query_bytes(query.key)
    condition = [] if body.only_if is UNSET else [CONDITIONS[body.only_if]]
    if body.expire_at_ms is not UNSET:
        command = [b"PEXPIREAT", key, b"%d" % body.expire_at_ms, *condition]
    elif body.ttl_ms is UNSET:
        raise InvalidField("body", "one of ttl_ms and expire_at_ms is required")
    elif body.ttl_ms is not None:
        command = [b"PEXPIRE", key, b"%d" % body.ttl_ms, *condition]
    elif condition:
        raise InvalidField("only_if", "cannot be combined with a null ttl_ms")
    else:
        command = [b"PERSIST", key]
    return ExpireResult(await _run_unless_changed(call, command, body.version) == 1)


async def _run_unless_changed(
    call: Call, command: Args, version: int | UnsetType, digest: str | UnsetType = UNSET
) -> Reply:
    comparisons = [] if version is UNSET else [Comparison(VERSION, command[1], b"%d" % version)]
    if digest is not UNSET:
        comparisons.append(has_digest([b"GET", command[1]], digest))
    if not comparisons:
        return await call.run(*command)
    has_held, replies = await call.transact(comparisons, [command], [])
    if not has_held:
        raise HttpError(409, "CHANGED", "Somebody else has changed the value since it was read.")
    return succeeded(replies[0])
