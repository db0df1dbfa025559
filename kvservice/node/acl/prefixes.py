"""A restricted user's permissions in a form that compiled code can check: the allowed keys of each command.

Example: the rules ``+get +set ~app:* %R~*:shared`` give GET the prefix ``app:`` and a function that matches
``*:shared``, SET only that prefix, and other commands nothing.

Guarantees: a command that has any prefix or function, and whose keys or channels each have one of the prefixes or
match one of the functions, is also allowed by ``checks.denial``.
Leaves to the caller: calling that function for all other commands. They may still be allowed, as by a second selector.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from typing import Final
from weakref import WeakKeyDictionary

from kvservice.node.acl.checks import ACCESS
from kvservice.node.acl.key_specs import VARIABLE
from kvservice.node.acl.rules import BOTH, READ, Selector, User
from kvservice.protocol.glob import SHORT_BYTES_MAX, is_literal, translated
from kvservice.protocol.scopes import with_scope, without_scope
from kvservice.protocol.table import Args, CommandSpec

Prefixes = tuple[bytes | Callable[[bytes], object], ...]
"""A function returns None for a key that does not match."""
EVERY_KEY: Final[Prefixes] = (b"",)
NO_KEY: Final[Prefixes] = ()


class PrefixesBySpec(dict[CommandSpec, Prefixes]):
    """The allowed keys of each command for one user, computed when they are first needed."""

    def __init__(self, selectors: Sequence[Selector]) -> None:
        super().__init__()
        self._selectors = selectors
        self._alternatives: dict[CommandSpec, tuple[Prefixes, ...]] = {}

    def __missing__(self, spec: CommandSpec) -> Prefixes:
        self[spec] = _prefixes(self._selectors[0], spec) if self._selectors else NO_KEY
        return self[spec]

    def scoped(self, spec: CommandSpec, args: Args) -> Args:
        """Return a search command with the prefixes that the user may read, or for DD also write (protocol/scopes)."""
        access = BOTH if spec.name == "ft.dropindex" and any(args[2:]) else READ
        name, scope = without_scope(args[1])[0].lower(), set()
        for selector in self._selectors:
            if spec.name in selector.allowed or name in selector.first_arguments.get(spec.name, ()):
                patterns = [pattern for pattern, allowed in selector.keys.items() if allowed & access == access]
                scope |= {b""} if selector.has_all_keys else {each[:-1] for each in patterns if _is_prefix(each)}
        return [args[0], with_scope(args[1], sorted(scope)), *args[2:]]

    def of_each_selector(self, spec: CommandSpec) -> tuple[Prefixes, ...]:
        """Return the allowed keys or channels. One selector has to allow all keys of a command."""
        if spec not in self._alternatives:
            self._alternatives[spec] = tuple(_prefixes(selector, spec) for selector in self._selectors)
        return self._alternatives[spec]


_of_users: Final[WeakKeyDictionary[User, PrefixesBySpec]] = WeakKeyDictionary()


def prefixes_of(user: User | None) -> PrefixesBySpec:
    """Return what a user may access; nothing if the user no longer exists. A change of its rules makes a new user."""
    if user is None:
        return PrefixesBySpec(())
    if (found := _of_users.get(user)) is None:
        found = _of_users[user] = PrefixesBySpec(user.selectors)
    return found


def _prefixes(selector: Selector, spec: CommandSpec) -> Prefixes:
    if spec.name not in selector.allowed or spec.has_channel_patterns:
        return NO_KEY
    if spec.channels is not None:
        return EVERY_KEY if selector.has_all_channels else _matching([*selector.channels])
    if selector.has_all_keys:
        return EVERY_KEY
    if spec.has_key_patterns or spec.uses_index:
        # They read keys that they do not name.
        return NO_KEY
    if not spec.keys.first and spec.find_keys is None:
        return EVERY_KEY
    access = _most_access(spec)
    return _matching([pattern for pattern, allowed in selector.keys.items() if allowed & access == access])


def _is_prefix(pattern: bytes) -> bool:
    return pattern.endswith(b"*") and is_literal(pattern[:-1])


def _matching(patterns: list[bytes]) -> Prefixes:
    prefixes = [*filter(_is_prefix, patterns)]
    # Long patterns, and those of stars only, have rules of their own (protocol/glob).
    others = [each for each in patterns if each not in prefixes and len(each) <= SHORT_BYTES_MAX and each.strip(b"*")]
    return *(each[:-1] for each in prefixes), *(re.compile(translated(each), re.DOTALL).fullmatch for each in others)


def _most_access(spec: CommandSpec) -> int:
    """Return the widest access that a command can need to one of its keys, whatever its options are."""
    access = 0
    for word in " ".join(spec.key_access).split():
        access |= BOTH if word == VARIABLE else ACCESS.get(word, 0)
    return access
