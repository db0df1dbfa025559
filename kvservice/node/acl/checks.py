"""Checks whether a user may run a command with its keys and channels.

A command is allowed if one selector allows all of it. If none does, the error comes from the selector that passed the
most checks (command, then keys, then channels), and of those from the one that failed at the latest argument.

Guarantees: the order of checks and the error texts of Redis 7.2. Commands wrapped in others (a transaction, a write
with a request id) are checked one by one.
Leaves to the caller: looking up users (node/acl/users), and logging refusals.
Reference: redis/src/acl.c, ACLSelectorCheckCmd and getAclErrorMessage.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from kvservice.commands.generic.sort import Pattern, options_in
from kvservice.commands.internal.key_ranges import prefix_end
from kvservice.commands.internal.txn import compared_reads
from kvservice.errors import NoPermission, RequestError
from kvservice.node.acl.key_specs import words_of_call
from kvservice.node.acl.rules import BOTH, READ, WRITE, Selector, User
from kvservice.protocol.glob import is_literal, literal_start
from kvservice.protocol.scopes import without_scope
from kvservice.protocol.table import EVERY_KEY, KEY_RANGE, Args, CheckedAs, CommandSpec, CommandTable

COMMAND: Final = "command"
KEY: Final = "key"
CHANNEL: Final = "channel"
FURTHEST: Final = (COMMAND, KEY, CHANNEL)

ONCE: Final = "redan.once"
TXN: Final = "redan.txn"
COMMAND_AT: Final = 2
"""The position of the wrapped command, after its request id."""
ACCESS: Final = {"access": READ, "insert": WRITE, "delete": WRITE, "update": WRITE}


class Denial(NamedTuple):
    """The reason why a user may not run a command."""

    reason: str
    """One of command, key and channel."""
    name: bytes
    """The name of the command, key or channel."""
    position: int = 0
    """Its index among the command's keys or channels."""

    @property
    def progress(self) -> tuple[int, int]:
        """How far the checks got."""
        return FURTHEST.index(self.reason), self.position

    def text(self, user: bytes, *, is_open: bool) -> str:
        """Return Redis's error text; it names the key or channel only if ``is_open``."""
        who, name = (each.decode("utf-8", "surrogateescape") for each in (user, self.name))
        if self.reason == COMMAND:
            return f"User {who} has no permissions to run the '{name}' command"
        if is_open:
            return f"User {who} has no permissions to access the '{name}' {self.reason}"
        return f"No permissions to access a {self.reason}"

    def error(self, user: bytes) -> NoPermission:
        """Return the error for the client."""
        return NoPermission(self.text(user, is_open=False))


def unwrapped(table: CommandTable, spec: CommandSpec, args: Args) -> Iterator[tuple[CommandSpec, Args]]:
    """Yield the commands wrapped in a transaction or a request id, or else the command itself."""
    if spec.inside is not None:
        compared = compared_reads(args) if spec.name.startswith(TXN) else []
        for command in (*compared, *spec.inside(args)):
            yield from unwrapped(table, table.spec_for(command), command)
    elif spec.name.startswith(ONCE) and len(args) > COMMAND_AT:
        command = args[COMMAND_AT:]
        yield from unwrapped(table, table.spec_for(command), command)
    else:
        yield spec, args


def denial(user: User, table: CommandTable, spec: CommandSpec, args: Args) -> Denial | None:
    """Return why a user may not run an unwrapped command, or None if the user may."""
    if "no_auth" in spec.flags:
        return None
    if (checked_as := spec.checked_as) is not None:
        if checked_as.key_at > 0:
            name = checked_as.command.encode()
            return denial(user, table, table.by_name[name], [name, *args[checked_as.key_at :]])
        return _denial_of_call(user, checked_as, args)
    if table.is_internal(spec.name.upper().encode()):
        # Other internal commands are built from client commands that have been checked already.
        return None
    furthest: Denial | None = None
    for selector in user.selectors:
        found = _denial_of(selector, spec, args)
        if found is None:
            return None
        if furthest is None or found.progress > furthest.progress:
            furthest = found
    return furthest


def range_denial(user: User, command: str, first: bytes, end: bytes) -> Denial | None:
    """Return why a user may not run a command on a range of keys, or None. An empty ``end`` means no upper bound."""
    allowing = [each for each in user.selectors if command in each.allowed]
    if not allowing:
        return Denial(COMMAND, command.encode())
    access = READ if command == "get" else WRITE
    return None if any(_has_range(each, first, end, access) for each in allowing) else Denial(KEY, first)


def _has_range(selector: Selector, first: bytes, end: bytes, access: int) -> bool:
    """Return whether one pattern of the form ``prefix*`` covers all keys of a range, or any its only key."""
    if selector.has_all_keys or end == first + b"\0":
        return may_access(selector, first, access)
    for pattern, allowed in selector.keys.items():
        prefix = pattern[:-1]
        if pattern[-1:] == b"*" and is_literal(prefix) and allowed & access == access and first.startswith(prefix):
            behind = prefix_end(prefix)
            if behind is None or (end and end <= behind):
                return True
    return False


def _denial_of_call(user: User, checked_as: CheckedAs, args: Args) -> Denial | None:
    """Return why a user may not make a typed gRPC call that has no Redis command, or None."""
    command, place = checked_as
    if place == EVERY_KEY:
        return range_denial(user, command, b"", b"")
    if place == KEY_RANGE:
        return range_denial(user, command, bytes(args[1]), bytes(args[2]))
    return None if any(command in each.allowed for each in user.selectors) else Denial(COMMAND, command.encode())


def may_set_keys_of(user: User, other: User) -> bool:
    """Return whether a user may SET every key that another may. Users without any key have nothing in common."""
    own, others = ([each for each in who.selectors if "set" in each.allowed] for who in (user, other))
    patterns = [pattern for each in others for pattern, access in each.keys.items() if access & WRITE]
    if not patterns or any(each.has_all_keys for each in others):
        patterns = [b"*"]
    return all(any(_writes_pattern(selector, pattern) for selector in own) for pattern in patterns)


def _writes_pattern(selector: Selector, pattern: bytes) -> bool:
    if is_literal(pattern):
        return may_access(selector, pattern, WRITE)
    if pattern in selector.keys and selector.keys[pattern] & WRITE:
        return True
    start = literal_start(pattern)
    return _has_range(selector, start, prefix_end(start) or b"", WRITE)


def _denial_of(selector: Selector, spec: CommandSpec, args: Args) -> Denial | None:
    """Return why a selector does not allow a command, or None."""
    if spec.name not in selector.allowed:
        first = (without_scope(args[1])[0] if spec.uses_index else args[1]).lower() if len(args) > 1 else b""
        if first not in selector.first_arguments.get(spec.name, ()):
            return Denial(COMMAND, spec.name.encode())
    if not selector.has_all_keys:
        for position, key in enumerate(spec.keys_of(args)):
            if not may_access(selector, key, _access_of(spec, args, position)):
                return Denial(KEY, bytes(key), position)
    if spec.channels is not None and not selector.has_all_channels:
        for position, channel in enumerate(args[spec.channels]):
            if not _may_use(selector, channel, is_pattern=spec.has_channel_patterns):
                return Denial(CHANNEL, bytes(channel), position)
    return None


def _access_of(spec: CommandSpec, args: Args, position: int) -> int:
    """Return the access (READ, WRITE) that a command needs to its key at a position."""
    access = 0
    for word in words_of_call(spec, args, position):
        access |= ACCESS.get(word, 0)
    return access


def may_access(selector: Selector, key: bytes, access: int = BOTH) -> bool:
    """Return whether a selector allows to read or write a key."""
    if selector.has_all_keys:
        return True
    if any(allowed & access == access for _pattern, allowed in selector.keys.matching(key)):
        return True
    # As a glob, the pattern * does not match the empty name.
    return b"*" in selector.keys and selector.keys[b"*"] & access == access


def _may_use(selector: Selector, channel: bytes, *, is_pattern: bool) -> bool:
    if is_pattern:
        return channel in selector.channels
    return b"*" in selector.channels or bool(selector.channels.matching(channel))


def sort_refusal(user: User, spec: CommandSpec, args: Args) -> RequestError | None:
    """Return an error if SORT uses BY or GET with a pattern and the user may not read all keys, or else None."""
    if any(spec.name in each.allowed and each.reads_all_keys for each in user.selectors):
        return None
    # With invalid options the command fails by itself, before it reads any key.
    with suppress(RequestError):
        for word, arguments in options_in(args, may_store=spec.is_write):
            if word == b"GET" or (word == b"BY" and not Pattern(arguments[0]).is_fixed):
                return RequestError(f"{word.decode()} option of SORT denied due to insufficient ACL permissions.")
    return None


def channels_lost(user: User, names: Sequence[tuple[bytes, bool]]) -> bool:
    """Return whether a user has lost access to one of some subscriptions, given as pairs of name and is-pattern."""
    return not all(
        any(selector.has_all_channels or _may_use(selector, name, is_pattern=is_pattern) for selector in user.selectors)
        for name, is_pattern in names
    )
