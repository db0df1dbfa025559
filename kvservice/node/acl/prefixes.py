"""A restricted user's permissions in a form that compiled code can check: the allowed keys of each command.

Example: the rules ``+get +set ~app:* %R~*:shared`` give GET the prefix ``app:`` and a function that matches
``*:shared``, SET only that prefix, and other commands nothing.

Guarantees: a command whose keys each have one of its prefixes, or match one of its functions, is also allowed by
``checks.denial``.
Leaves to the caller: calling that function for all other commands. They may still be allowed, as by a second selector.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final
from weakref import WeakKeyDictionary

from kvservice.node.acl.checks import ACCESS
from kvservice.node.acl.key_specs import VARIABLE
from kvservice.node.acl.rules import BOTH, Selector, User
from kvservice.protocol.glob import SHORT_BYTES_MAX, is_literal, translated
from kvservice.protocol.table import CommandSpec

Prefixes = tuple[bytes | Callable[[bytes], object], ...]
"""A function returns None for a key that does not match."""
EVERY_KEY: Final[Prefixes] = (b"",)
NO_KEY: Final[Prefixes] = ()


class PrefixesBySpec(dict[CommandSpec, Prefixes]):
    """The allowed keys of each command for one user, computed when they are first needed."""

    def __init__(self, selector: Selector | None) -> None:
        super().__init__()
        self._selector = selector

    def __missing__(self, spec: CommandSpec) -> Prefixes:
        self[spec] = NO_KEY if self._selector is None else _prefixes(self._selector, spec)
        return self[spec]


_of_users: Final[WeakKeyDictionary[User, PrefixesBySpec]] = WeakKeyDictionary()


def prefixes_of(user: User | None) -> PrefixesBySpec:
    """Return what a user may access; nothing if the user no longer exists. A change of its rules makes a new user."""
    if user is None:
        return PrefixesBySpec(None)
    if (found := _of_users.get(user)) is None:
        found = _of_users[user] = PrefixesBySpec(user.selectors[0])
    return found


def _prefixes(selector: Selector, spec: CommandSpec) -> Prefixes:
    if spec.name not in selector.allowed or spec.channels is not None:
        return NO_KEY
    if selector.has_all_keys or not spec.needs_leader:
        return EVERY_KEY
    # Of the commands that count their keys, compiled code parses only scripts.
    if spec.find_keys is not None and not spec.is_script:
        return NO_KEY
    access = _most_access(spec)
    patterns = [pattern for pattern, allowed in selector.keys.items() if allowed & access == access]
    prefixes = [pattern for pattern in patterns if pattern.endswith(b"*") and is_literal(pattern[:-1])]
    # Long patterns, and those of stars only, have rules of their own (protocol/glob).
    others = [each for each in patterns if each not in prefixes and len(each) <= SHORT_BYTES_MAX and each.strip(b"*")]
    return *(each[:-1] for each in prefixes), *(re.compile(translated(each), re.DOTALL).fullmatch for each in others)


def _most_access(spec: CommandSpec) -> int:
    """Return the widest access that a command can need to one of its keys, whatever its options are."""
    access = 0
    for word in " ".join(spec.key_access).split():
        access |= BOTH if word == VARIABLE else ACCESS.get(word, 0)
    return access
