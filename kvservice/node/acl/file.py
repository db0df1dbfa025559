"""Reads and writes the ACL file, in the format of Redis's aclfile: ``user NAME RULE …`` on each line.

Guarantees: a file is loaded completely or not at all. An error names the line and never quotes a rule, which may be a
password. Empty lines and lines that begin with # are skipped. Earlier versions accepted and wrote some rules that
cannot be parsed back; such a line is accepted only at startup, and ``User.read_stored`` decides what that user may do.
Leaves to the caller: when to read the file, and applying its users (process/user_files).
Reference: the Redis documentation of ACL, "Use an external ACL file".
"""

from __future__ import annotations

import re
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from kvservice.errors import RequestError
from kvservice.node.acl.foreign import without_foreign
from kvservice.node.acl.rules import NO_CHANNELS, BadRule, User, joined, names_first_argument
from kvservice.protocol.table import CommandTable
from kvservice.settings.written_text import read_lines
from kvservice.state_machine.behaviour_levels import ACL_FILES_NAME_AGGREGATION, ACL_FILES_NAME_JSON_AND_SEARCH
from kvservice.state_machine.tables.users import Rules, fingerprint
from replication.feature_level import NEWEST_LEVEL

FILE_BYTES_MAX: Final = 1024 * 1024
"""The size limit of a Kubernetes Secret; enough for some 5,000 users."""

_HASH_RULE_BYTES: Final = len("#") + 64
_SAVED: Final = re.compile(rb"(?:on|off)(?: nopass)? (?:skip-)?sanitize-payload(?: [^ <>][^ ]*)+")
"""Rules as ACL SAVE writes them."""
_MISREAD: Final = re.compile(rb"~\* [~%]|\) (?:[~%&]|resetchannels |[+-]@all).*\)$")
"""Matches a key pattern after ``~*``, or a pattern whose parenthesis ends its selector too early."""


class BadUserFile(Exception):  # noqa: N818 - says what is the case
    """The file cannot be used; the message names the file and the reason."""


class FileUsers(NamedTuple):
    """The users of a file, in each way in which versions of Redan read it."""

    full: Rules
    at_level_6: Rules
    """Without the rules that name later search commands, such as FT.AGGREGATE."""
    at_level_5: Rules
    """Without any rule about JSON and search."""

    @classmethod
    def of(
        cls,
        table: CommandTable,
        lines: list[str],
        origin: str,
        pubsub_default: str = NO_CHANNELS,
        *,
        takes_damaged: bool = False,
    ) -> FileUsers:
        """Do what ``users_of`` does, in each way."""
        levels = NEWEST_LEVEL, ACL_FILES_NAME_AGGREGATION - 1, ACL_FILES_NAME_JSON_AND_SEARCH - 1
        read = partial(users_of, table, lines, origin, pubsub_default, takes_damaged=takes_damaged)
        return cls(*[read(level=level) for level in levels])

    def with_fingerprint(self, wanted: bytes) -> Rules | None:
        """Return the users in the way that has a fingerprint; None if it is that of another file."""
        return next((users for users in self if fingerprint(users) == wanted), None)


def read_users(
    table: CommandTable, path: Path, pubsub_default: str = NO_CHANNELS, *, takes_damaged: bool = False
) -> FileUsers:
    """Return the users of a file. Raise BadUserFile. Blocks on the file."""
    try:
        lines = read_lines(path, FILE_BYTES_MAX)
    except OSError as error:
        raise BadUserFile(f"{path} cannot be read: {error.strerror}") from None
    except ValueError as error:
        raise BadUserFile(f"{path}: {error}") from None
    return FileUsers.of(table, lines, str(path), pubsub_default, takes_damaged=takes_damaged)


def users_of(
    table: CommandTable,
    lines: list[str],
    origin: str,
    pubsub_default: str = NO_CHANNELS,
    *,
    takes_damaged: bool = False,
    level: int = NEWEST_LEVEL,
) -> Rules:
    """Return the users of the lines of a file, which errors call ``origin``. Raise BadUserFile."""
    users: Rules = {}
    for number, line in enumerate(lines, start=1):
        words = line.encode().split()
        if not words or words[0].startswith(b"#"):
            continue
        try:
            if words[0].lower() != b"user" or len(words) < 2 or b"\0" in words[1]:
                raise BadRule("the line should start with the word user and a name")
            if words[1] in users:
                raise BadRule(f"Duplicate user '{words[1].decode()}' found")
            users[words[1]] = _rules_of(table, words[2:], pubsub_default, takes_damaged, level)
        except BadRule as bad:
            raise BadUserFile(f"{origin}:{number}: {bad}") from None
    return users


def _rules_of(table: CommandTable, words: list[bytes], pubsub_default: str, takes_damaged: bool, level: int) -> bytes:
    """Return the text to store for the rules of a line. Raise BadRule."""
    try:
        user = user_of(table, words, pubsub_default, level)
    except BadRule:
        text = b" ".join(words)
        is_known = _MISREAD.search(text) or any(names_first_argument(table, word) for word in words[:-1])
        if takes_damaged and is_known and _SAVED.fullmatch(text):
            return text
        raise
    return user.text() if takes_damaged else user.stored_text()


def user_of(
    table: CommandTable, words: list[bytes], pubsub_default: str = NO_CHANNELS, level: int = NEWEST_LEVEL
) -> User:
    """Return the user that the words after its name describe. Raise BadRule."""
    if any(word.startswith(b"#") and len(word) != _HASH_RULE_BYTES for word in words):
        raise BadRule("a comment needs a line of its own; among rules, # begins a password hash of 64 characters")
    try:
        rules = joined(words)
    except RequestError:
        raise BadRule("Unmatched parenthesis in selector definition") from None
    user = User(table, pubsub_default)
    for number, rule in enumerate(without_foreign(table, rules, level), start=1):
        try:
            user.apply(rule)
        except BadRule as bad:
            raise BadRule(f"rule {number}: {bad}") from None
    return user


def readable(table: CommandTable, users: Rules) -> Rules:
    """Return stored users with rules that can be read back."""
    return {name: User.read_stored(table, rules).text() for name, rules in users.items()}


def file_text(users: Rules) -> bytes:
    """Return the content of a file that has these users."""
    return b"".join(b"user %b %b\n" % each for each in sorted(users.items()))
