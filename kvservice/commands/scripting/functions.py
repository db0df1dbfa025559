"""FUNCTION and its subcommands, and FCALL: functions that clients have loaded, and call by name.

FUNCTION LOAD loads the library in the Lua engine. The functions that it registers are logged with its source, so no
node has to run it again to list them. FUNCTION DUMP uses Redis's payload format: for each library the byte 0xF5 and its
source, then a version and a checksum as in DUMP.

Guarantees: the error texts of Redis 7.2. A library is loaded completely or not at all.
Leaves to the caller: running the work (dispatch/scripts/runs).
Reference: the Redis command pages of FUNCTION; redis/src/functions.c.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import pairwise
from typing import Any, Final

from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.generic.dump import body_of_payload, payload_of
from kvservice.commands.scripting.scripts import (
    OF_SCRIPT,
    READONLY_SCRIPT_FLAGS,
    SCRIPT_FLAGS,
    Job,
    Work,
    bounded,
    key_count_of,
    kill,
)
from kvservice.commands.scripting.shebang import library_name
from kvservice.errors import RequestError
from kvservice.protocol.auditing import AUDITED, Audit, no_words
from kvservice.protocol.glob import matcher
from kvservice.protocol.reply import OK, ErrorReply, Pending, Reply, SetReply, Status
from kvservice.protocol.table import Args, Handler, Plane
from kvservice.rdb.file import skip_string, string_bytes
from kvservice.rdb.strings import BadPayload, encoded_string, string_at
from kvservice.state_machine.behaviour_levels import FUNCTION_FLUSH_CHECKS_ARITY
from kvservice.state_machine.context import Context
from kvservice.state_machine.slot_check import check_no_moves
from kvservice.state_machine.tables.functions import Library
from kvservice.state_machine.tables.libraries import KeptLibrary, Libraries, record_of
from kvservice.state_machine.tables.shards import ShardTable
from replication.feature_level import NEWEST_LEVEL

KEEP: Final = b"REDAN.LIBRARY.KEEP"
FLAG_ORDER: Final = ("no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys")
SOURCES_BYTES_MAX: Final = 64 * 1024 * 1024
"""What a shorter payload may expand to. The leader holds all of it before any limit of scripts applies."""
OPCODE: Final = 0xF5
"""Precedes each library in a payload."""
OPCODE_BEFORE_7: Final = 0xF6
"""The opcode in release candidates of Redis 7.0."""
HELP_LINES: Final = """
DELETE <library-name>
    Forget a library.
DUMP
    Return all libraries as bytes for RESTORE.
FLUSH [ASYNC|SYNC]
    Forget all libraries.
KILL
    End the function that runs.
LIST [LIBRARYNAME <pattern>] [WITHCODE]
    Return libraries, their functions and, if wanted, their code.
LOAD [REPLACE] <code>
    Load a library.
RESTORE <payload> [FLUSH|APPEND|REPLACE]
    Load the libraries of a DUMP: instead of all, besides them, or instead of those with the same names.
STATS
    Return what runs, and how many libraries and functions there are.
"""
OF_LIBRARIES: Final = "O(N) where N is the number of libraries"

command = CommandGroup("scripting")


def _call_function(read_only: bool) -> Handler:
    def run(ctx: Context, args: Args) -> Work:
        found = ctx.tables.of(Libraries).find(args[1])
        if found is None:
            raise RequestError("Function not found")
        kept, function = found
        key_count = key_count_of(args, "Bad number of keys provided")
        return bounded(Work(kept.source, function.name, key_count, read_only, function.flags))

    return run  # type: ignore[return-value]  # commands with is_script return work


def _check_functions(libraries: Libraries, coming: Iterable[Library]) -> None:
    """Raise RequestError if a new function's name is taken in a library that is not being replaced."""
    coming = list(coming)
    names = {library.name for library in coming}
    for library in coming:
        taken = libraries.first_taken(library.functions, names)
        if taken is not None:
            raise RequestError(f"Function {taken.decode()} already exists")


def _too_many_arguments(args: Args) -> RequestError:
    return RequestError(f"unknown subcommand or wrong number of arguments for '{args[1].decode()}'. Try FUNCTION HELP.")


def _check_no_moves(ctx: Context) -> None:
    """Raise NotWithShards while slots are moving: a shard takes the libraries of the one that gives it its first."""
    check_no_moves(ctx.tables.of(ShardTable), "a change of functions")


def _kept(source: bytes, library: Library) -> Args:
    return [KEEP, *record_of(source, library)]


@command.internal(KEEP, -6, "write", changes_only_tables=True)
def keep(ctx: Context, args: Args) -> Reply:
    """Add a library to the replicated state."""
    ctx.tables.of(Libraries).keep(args[1:])
    return OK


command.container("function", "Commands that manage libraries of functions.", HELP_LINES, since="7.0.0")


@command(
    "function|delete library-name", "write noscript", since="7.0.0",
    tips="request_policy:all_shards response_policy:all_succeeded",
    audit=AUDITED,
)  # fmt: skip
def delete(ctx: Context, args: Args) -> Reply:
    """Removes a library."""
    _check_no_moves(ctx)
    if not ctx.tables.of(Libraries).delete(bytes(args[2])):
        raise RequestError("Library not found")
    return OK


@command(
    "function|dump", "noscript", since="7.0.0", complexity=OF_LIBRARIES, access="readonly",
    reads_node_state=True,  # versions may compress differently
)  # fmt: skip
def dump(ctx: Context, _args: Args) -> Reply:
    """Returns all libraries in the serialized form that FUNCTION RESTORE accepts."""
    libraries = ctx.tables.of(Libraries).all()
    return payload_of(b"".join([bytes((OPCODE,)) + encoded_string(kept.source) for kept in libraries]))


@command(
    "function|flush [async<ASYNC | SYNC>]", "write noscript", since="7.0.0", complexity=OF_LIBRARIES,
    tips="request_policy:all_shards response_policy:all_succeeded",
    audit=AUDITED,
)  # fmt: skip
def flush(ctx: Context, args: Args) -> Reply:
    """Removes all libraries."""
    if len(args) > 3 and ctx.tables.level >= FUNCTION_FLUSH_CHECKS_ARITY:
        raise _too_many_arguments(args)
    if len(args) > 3 or (len(args) == 3 and args[2].upper() not in (b"SYNC", b"ASYNC")):
        raise RequestError("FUNCTION FLUSH only supports SYNC|ASYNC option")
    _check_no_moves(ctx)
    ctx.tables.of(Libraries).clear()
    return OK


command.add(
    kill, "function|kill", "noscript allow_busy", since="7.0.0", plane=Plane.SERVER,
    tips="request_policy:all_shards response_policy:one_succeeded", asked_of_leader=True,
    summary="Stops the running function.",
)  # fmt: skip


@command(
    "function|list [LIBRARYNAME=library-name-pattern] [WITHCODE]", "noscript", since="7.0.0",
    complexity=OF_LIBRARIES, tips="nondeterministic_output_order", access="readonly",
)  # fmt: skip
def list_(ctx: Context, args: Args) -> Reply:
    """Lists libraries and their functions."""
    pattern: bytes | None = None
    with_code = False
    at = 2
    while at < len(args):
        word = args[at].upper()
        if word == b"WITHCODE" and not with_code:
            with_code = True
        elif word == b"LIBRARYNAME" and pattern is None:
            at += 1
            if at == len(args):
                raise RequestError("library name argument was not given")
            pattern = args[at]
        else:
            raise RequestError(f"Unknown argument {args[at].decode('utf-8', 'surrogateescape')}")
        at += 1
    matches = None if pattern is None else matcher(pattern, ignore_case=True)
    libraries = ctx.tables.of(Libraries).all()
    return [_described(each, with_code) for each in libraries if matches is None or matches(each.library.name)]


@command(
    "function|load [REPLACE] function-code", "write denyoom noscript", since="7.0.0",
    tips="request_policy:all_shards response_policy:all_succeeded", is_script=True,
    audit=Audit(shown=no_words),
)  # fmt: skip
def load(ctx: Context, args: Args) -> Work:
    """Loads a library of functions."""
    _check_no_moves(ctx)
    replaces = False
    for word in args[2:-1]:
        if word.upper() != b"REPLACE":
            raise RequestError(f"Unknown option given: {word.decode('utf-8', 'surrogateescape')}")
        replaces = True
    source = bytes(args[-1])
    name = library_name(source)
    if not replaces and ctx.tables.of(Libraries).has(name):
        raise RequestError(f"Library '{name.decode()}' already exists")

    def settle(answer: list[Library] | ErrorReply) -> tuple[Reply, list[Args]]:
        if isinstance(answer, ErrorReply):
            return answer, []
        try:
            _check_functions(ctx.tables.of(Libraries), answer)
        except RequestError as error:
            return ErrorReply(error), []
        return name, [_kept(source, answer[0])]

    return Work(libraries=[source], job=Job.LOAD, settle=settle)


def _described(kept: KeptLibrary, with_code: bool) -> Reply:
    functions: list[Reply] = [
        {
            b"name": function.name,
            b"description": function.description,
            b"flags": SetReply([Status(flag.encode()) for flag in FLAG_ORDER if flag in function.flags]),
        }
        for function in kept.library.functions
    ]
    fields: dict[Reply, Reply] = {b"library_name": kept.library.name, b"engine": b"LUA", b"functions": functions}
    return fields | {b"library_code": kept.source} if with_code else fields


def sources_of(payload: bytes, level: int = NEWEST_LEVEL) -> list[bytes]:
    """Return the sources of the libraries in a payload. Raise RequestError."""
    body = body_of_payload(payload, level)
    sources: list[bytes] = []
    at = 0
    bytes_left = max(SOURCES_BYTES_MAX, len(body))
    while at < len(body):
        if body[at] == OPCODE_BEFORE_7:
            raise RequestError("Pre-GA function format not supported")
        if body[at] != OPCODE:
            raise RequestError("given type is not a function")
        try:
            skip_string(body, at + 1)
            bytes_left -= string_bytes(body, at + 1)
            if bytes_left < 0:
                raise RequestError("the libraries are too long once they are decompressed; load them one by one")
            source, at = string_at(body, at + 1)
        except BadPayload:
            raise RequestError("Failed loading library code") from None
        sources.append(source)
    return sources


@command(
    "function|restore serialized-value [policy<FLUSH | APPEND | REPLACE>]", "write denyoom noscript", since="7.0.0",
    complexity=OF_LIBRARIES, tips="request_policy:all_shards response_policy:all_succeeded", is_script=True,
    audit=Audit(shown=lambda args: args[3:]),
)  # fmt: skip
def restore(ctx: Context, args: Args) -> Work:
    """Loads libraries from the output of FUNCTION DUMP."""
    policy = args[3].upper() if len(args) > 3 else b"APPEND"
    if len(args) > 4:
        raise _too_many_arguments(args)
    if policy not in (b"FLUSH", b"APPEND", b"REPLACE"):
        raise RequestError("Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.")
    _check_no_moves(ctx)
    sources = sources_of(args[2], ctx.tables.level)

    def settle(answer: list[Library] | ErrorReply) -> tuple[Reply, list[Args]]:
        if isinstance(answer, ErrorReply):
            return answer, []
        try:
            _check_unlike(answer)
            if policy != b"FLUSH":
                _check_joined(ctx.tables.of(Libraries), answer, replaces=policy == b"REPLACE")
        except RequestError as error:
            return ErrorReply(error), []
        flushing: list[Args] = [[b"FUNCTION", b"FLUSH"]] if policy == b"FLUSH" else []
        return OK, flushing + [_kept(source, library) for source, library in zip(sources, answer, strict=True)]

    return Work(libraries=sources, job=Job.RESTORE, settle=settle)


def _check_unlike(libraries: list[Library]) -> None:
    """Raise RequestError if a payload has two libraries, or two functions, with the same name."""
    for one, another in pairwise(sorted(library.name for library in libraries)):
        if one == another:
            raise RequestError(f"Library '{one.decode()}' already exists")
    names = sorted(function.name.lower() for library in libraries for function in library.functions)
    for one, another in pairwise(names):
        if one == another:
            raise RequestError(f"Function {one.decode()} already exists")


def _check_joined(libraries: Libraries, coming: list[Library], replaces: bool) -> None:
    """Raise RequestError if new libraries or their functions conflict with the loaded ones."""
    for library in coming:
        if not replaces and libraries.has(library.name):
            raise RequestError(f"Library {library.name.decode()} already exists")
    _check_functions(libraries, coming)


@command(
    "function|stats", "noscript allow_busy", since="7.0.0", plane=Plane.SERVER,
    tips="nondeterministic_output request_policy:all_shards response_policy:special", asked_of_leader=True,
)  # fmt: skip
def stats(call: Any, args: Args) -> Reply | Pending:
    """Describes the running function, and counts the libraries and functions."""
    reply: Reply | Pending = call.service.function_stats(call.session, args)
    return reply


command.add(
    _call_function(False), "fcall function numkeys:integer [key:0+] [arg+]", SCRIPT_FLAGS, keys="RW access update",
    since="7.0.0", complexity=OF_SCRIPT, is_script=True, summary="Calls a function.",
)  # fmt: skip
command.add(
    _call_function(True), "fcall_ro function numkeys:integer [key:0+] [arg+]", READONLY_SCRIPT_FLAGS, keys="RO access",
    since="7.0.0", complexity=OF_SCRIPT, is_script=True, summary="Calls a read-only function.",
)  # fmt: skip
