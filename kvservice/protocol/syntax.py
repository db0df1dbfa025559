"""The notation in which a command declares its arguments (commands/base/declare), and its parser.

Arguments are written in order:

    name            a string; ``name:integer``, ``:double``, ``:pattern`` and ``:unix-time`` are the other types
    key:0           a key, with the index of its key specification; ``name:pattern:1`` is a pattern for such keys
    WORD            a literal token; ``WORD=name:token`` if Redis's name for it is not the token in lower case
    WORD=argument   a token in front of the argument
    name<a | b>     one of several; ``name(a b)`` is a block: all of them, in order
    [argument]      optional
    argument+       repeatable; ``argument++`` repeats the token too
    argument@7.0.0  since this version of Redis; ``~7.0.0``: deprecated since then

Reference: the Redis command pages, "Command arguments".
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final, NamedTuple


class Argument(NamedTuple):
    """One argument, or a group of them."""

    name: str
    kind: str
    """Redis's word: string, integer, key, pure-token, oneof, block …"""
    key_spec: int | None
    token: str
    """The word in front of it, or the word that it is; empty if there is none."""
    since: str
    deprecated_since: str
    flags: tuple[str, ...]
    parts: tuple[Argument, ...]


_HEAD: Final = re.compile(
    r"(?:(?P<token>[A-Z][A-Z0-9-]*|[=~*$](?==))(?:=|(?![A-Z0-9=-])))?"
    r"(?P<name>[a-z][a-z0-9_/-]*(?::port)?)?(?::(?P<kind>[a-z][a-z-]*))?(?::(?P<key_spec>[0-9]))?"
)
_TAIL: Final = re.compile(r"(?:@(?P<since>[0-9.]+))?(?:~(?P<deprecated>[0-9.]+))?(?P<many>\+{0,2})")
_MANY: Final = {"": (), "+": ("multiple",), "++": ("multiple", "multiple_token")}


class _Reader:
    """Reads one line's notation from left to right."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._at = 0

    def sequence(self, end: str = "") -> tuple[Argument, ...]:
        """Read arguments up to ``end``."""
        arguments: list[Argument] = []
        while not (self._has(end) if end else self._at == len(self._text)):
            arguments.append(self._argument())
            self._has("|")
        return tuple(arguments)

    def _argument(self) -> Argument:
        if not self._has("["):
            return self._required()
        argument = self._required()
        assert self._has("]"), self._text[self._at :]
        return argument._replace(flags=("optional", *argument.flags))

    def _required(self) -> Argument:
        # ``BY=unit<BIT | BYTE>@7.0.0+`` has the head ``BY=unit``, parts in brackets, and the tail ``@7.0.0+``.
        head = _HEAD.match(self._text, self._at)
        assert head is not None
        assert head.end() > self._at, self._text[self._at :]
        self._at = head.end()
        token, name, kind = (head[part] or "" for part in ("token", "name", "kind"))
        parts: tuple[Argument, ...] = ()
        if self._has("<"):
            kind, parts = "oneof", self.sequence(">")
        elif self._has("("):
            kind, parts = "block", self.sequence(")")
        elif not name or kind == "token":
            kind = "pure-token"
        tail = _TAIL.match(self._text, self._at)
        assert tail is not None
        self._at = tail.end()
        key_spec = int(head["key_spec"]) if head["key_spec"] else None
        return Argument(
            name or token.lower(),
            kind or ("string" if key_spec is None else "key"),
            key_spec,
            token,
            tail["since"] or "",
            tail["deprecated"] or "",
            _MANY[tail["many"]],
            parts,
        )

    def _has(self, mark: str) -> bool:
        """Step over blanks and a mark, if it is the next."""
        while self._text.startswith(" ", self._at):
            self._at += 1
        if not self._text.startswith(mark, self._at):
            return False
        self._at += len(mark)
        return True


def parse(text: str) -> tuple[Argument, ...]:
    """Return the arguments that a syntax describes."""
    return _Reader(text).sequence()


def words_of(arguments: Sequence[Argument]) -> tuple[int, bool]:
    """Return the least number of words that the arguments take, and whether they always take exactly that many."""
    total, is_fixed = 0, True
    for argument in arguments:
        if argument.kind == "oneof":
            choices = {words_of([part]) for part in argument.parts}
            least, is_exact = min(choices)
            is_exact = is_exact and len(choices) == 1
        elif argument.kind == "block":
            least, is_exact = words_of(argument.parts)
        else:
            least, is_exact = int(argument.kind != "pure-token"), True
        if "optional" not in argument.flags:
            total += least + bool(argument.token)
        # Every flag (optional, multiple) lets the number vary.
        is_fixed = is_fixed and is_exact and not argument.flags
    return total, is_fixed
