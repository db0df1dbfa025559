"""The notation in which ``arguments`` has what each command takes, and COMMAND DOCS' form of it.

Layout: arguments in order, written so:

    word            a string that Redis calls so; ``word:integer``, ``:double``, ``:pattern``, ``:unix-time`` are others
    key:0           a key, and which of the command's key specifications it belongs to; ``:pattern:1`` names such keys
    WORD            a word to be written as it is; ``WORD=name:token`` if Redis does not call it by itself
    WORD=argument   the word in front of the argument
    name<a | b>     one of several; ``name(a b)``: all of them, one after the other
    [argument]      may be left out
    argument+       as often as one likes; ``argument++``: with the word in front each time
    argument@7.0.0  since this version of Redis; ``~7.0.0``: not to be used since then

Reference: the Redis command pages, "Command arguments".
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from kvservice.node.acl.key_specs import statuses
from kvservice.protocol.reply import Reply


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


def read(text: str) -> tuple[Argument, ...]:
    """Return the arguments that a line describes."""
    return _Reader(text).sequence()


def documented(arguments: tuple[Argument, ...]) -> list[Reply]:
    """Return arguments in the form of COMMAND DOCS."""
    return [_fields(argument) for argument in arguments]


def _fields(argument: Argument) -> Reply:
    fields: dict[Reply, Reply] = {b"name": argument.name.encode(), b"type": argument.kind.encode()}
    if not argument.parts:
        fields[b"display_text"] = argument.name.encode()
    if argument.key_spec is not None:
        fields[b"key_spec_index"] = argument.key_spec
    for name, text in (
        (b"token", argument.token), (b"since", argument.since), (b"deprecated_since", argument.deprecated_since)
    ):  # fmt: skip
        if text:
            fields[name] = text.encode()
    if argument.flags:
        fields[b"flags"] = statuses(argument.flags)
    if argument.parts:
        fields[b"arguments"] = documented(argument.parts)
    return fields
