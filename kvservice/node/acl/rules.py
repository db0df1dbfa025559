"""ACL users: parsing their rules, and printing them.

A user has flags, password hashes, and selectors. A selector allows a set of commands together with a set of keys and
channels. The first selector is the user's root selector; the others are written in parentheses.

Guarantees: the rules, their order and the errors of Redis 7.2. ``User.read(user.stored_text())`` gives an equal user:
unlike Redis, Redan refuses rules whose printed form would mean something else when it is parsed again.
Leaves to the caller: checking a command against a user (node/acl/checks).
Reference: the Redis documentation of ACL; redis/src/acl.c, ACLSetSelector and ACLUpdateCommandRules.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from hashlib import sha256
from typing import Final

from kvservice.errors import NewerVersionNeeded, RequestError
from kvservice.protocol.name_indexes import PatternIndex
from kvservice.protocol.table import CommandSpec, CommandTable
from replication.feature_level import OLDEST_LEVEL, OLDEST_SERVING_LEVEL

READ: Final = 1
WRITE: Final = 2
BOTH: Final = READ | WRITE
NO_CHANNELS: Final = "resetchannels"
"""The default of the setting acl_pubsub_default."""

CATEGORIES: Final = (
    "keyspace", "read", "write", "set", "sortedset", "list", "hash", "string", "bitmap", "hyperloglog", "geo", "stream",
    "pubsub", "admin", "fast", "slow", "blocking", "dangerous", "connection", "transaction", "scripting", "json",
    "search",
)  # fmt: skip
"""In the order of ACL CAT."""

UNKNOWN: Final = "Unknown command or category name in ACL"
SYNTAX: Final = "Syntax error"
USELESS_KEYS: Final = (
    "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not have any effect. "
    "Try 'resetkeys' to start with an empty list of patterns"
)
USELESS_CHANNELS: Final = (
    "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does not have any effect. "
    "Try 'resetchannels' to start with an empty list of channels"
)
NO_SUCH_PASSWORD: Final = "The password you are trying to remove from the user does not exist"
BAD_DIGEST: Final = "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters"
NO_FIRST_ARGUMENT: Final = "Allowing first-arg of a subcommand is not supported"
NO_DATABASE_RULES: Final = "users cannot be limited to databases (db=, resetdbs); limit their keys instead"
NOT_READ_BACK: Final = "A pattern in a selector cannot end with ')'; write '[)]' to match that character"

_DIGEST: Final = re.compile(rb"[0-9a-f]{64}")
_BLANK: Final = re.compile(rb"[\s\0]")
_KEYS: Final = re.compile(rb"(?:~|%([RWrw]{1,2})~)(.*)", re.DOTALL)
_FIRST_SELECTOR: Final = re.compile(rb" \((?:[~%]|&\* |resetchannels )")


class BadRule(Exception):  # noqa: N818 - said to the client in the words of its command
    """A rule is invalid."""


def digest_of(password: bytes) -> bytes:
    """Return the hash that is stored for a password."""
    return sha256(password).hexdigest().encode()


class Selector:
    """A set of commands that is allowed on a set of keys and channels."""

    def __init__(self, table: CommandTable, pubsub_default: str) -> None:
        self._table = table
        self.is_open = False
        """Whether +@all is in force, which also allows the commands that later versions add."""
        self.allowed: set[str] = set()
        """The names of the allowed commands and subcommands."""
        self.first_arguments: dict[str, set[bytes]] = {}
        """For commands that are allowed only with certain first arguments: those arguments, in lower case."""
        self._commands: list[str] = []
        """The command rules after the last +@all or -@all."""
        self.has_all_keys = False
        self.keys: PatternIndex[int] = PatternIndex()
        """The key patterns, each with the access that it grants."""
        self.has_all_channels = pubsub_default == "allchannels"
        self.channels: PatternIndex[None] = PatternIndex()

    def apply(self, rule: bytes) -> None:
        """Apply one rule. Raise BadRule."""
        word = rule.lower()
        simple = _SIMPLE.get(word)
        if simple is not None:
            simple(self)
        elif keys := _KEYS.fullmatch(rule):
            self._add_keys(*keys.groups())
        elif word == b"resetdbs" or word.startswith(b"db="):
            raise BadRule(NO_DATABASE_RULES)
        elif rule[:1] == b"&":
            self._add_channel(rule[1:])
        elif rule[:2] in (b"+@", b"-@"):
            self._change_category(word)
        elif rule[:1] == b"+" and b"|" in rule:
            self._allow_part(word[1:])
        elif rule[:1] in b"+-" and rule:
            spec = self._table.named(rule[1:])
            if spec is None:
                raise BadRule(UNKNOWN)
            self._change(spec, is_allowed=rule[:1] == b"+")
            self._note(spec.name, is_allowed=rule[:1] == b"+")
        else:
            raise BadRule(SYNTAX)

    # -- keys and channels --------------------------------------------------------------------------------------------

    def _add_keys(self, words: bytes | None, pattern: bytes) -> None:
        if self.has_all_keys:
            raise BadRule(USELESS_KEYS)
        letters = (words or b"RW").upper()
        if _BLANK.search(pattern) or len(set(letters)) != len(letters):
            raise BadRule(SYNTAX)
        access = (READ if b"R" in letters else 0) | (WRITE if b"W" in letters else 0)
        self.keys[pattern] = self.keys.get(pattern, 0) | access
        if self.keys.get(b"*") == BOTH:
            # It is printed as ~*, and no other pattern may follow that.
            self._let_keys(True)

    def _add_channel(self, pattern: bytes) -> None:
        if self.has_all_channels:
            raise BadRule(USELESS_CHANNELS)
        if _BLANK.search(pattern):
            raise BadRule(SYNTAX)
        self.channels[pattern] = None

    def _let_keys(self, is_all: bool) -> None:
        self.has_all_keys, self.keys = is_all, PatternIndex()

    def _let_channels(self, is_all: bool) -> None:
        self.has_all_channels, self.channels = is_all, PatternIndex()

    # -- commands -----------------------------------------------------------------------------------------------------

    def _let_commands(self, is_all: bool) -> None:
        self.is_open, self.first_arguments, self._commands = is_all, {}, []
        self.allowed = {spec.name for spec in self._table.with_subcommands()} if is_all else set()

    def _change_category(self, rule: bytes) -> None:
        category = rule[2:].decode("latin-1")
        if category not in CATEGORIES:
            raise BadRule(UNKNOWN)
        is_allowed = rule[:1] == b"+"
        self._note(f"@{category}", is_allowed=is_allowed)
        for spec in self._table.with_subcommands():
            if category in spec.categories:
                self._change(spec, is_allowed=is_allowed, with_parts=False)

    def _change(self, spec: CommandSpec, *, is_allowed: bool, with_parts: bool = True) -> None:
        names = {spec.name, *(part.name for part in spec.subcommands.values())} if with_parts else {spec.name}
        if is_allowed:
            self.allowed |= names
        else:
            self.allowed -= names
        self.first_arguments.pop(spec.name, None)

    def _allow_part(self, name: bytes) -> None:
        """Allow ``config|get``, or ``select|0``: a command with that first argument."""
        command, _, part = name.rpartition(b"|")
        spec = self._table.named(command)
        if spec is None:
            raise BadRule(UNKNOWN)
        if b"|" in command:
            raise BadRule(NO_FIRST_ARGUMENT)
        if not part or _BLANK.search(part):
            raise BadRule(SYNTAX)
        if spec.subcommands:
            found = spec.subcommands.get(part.upper())
            if found is None:
                raise BadRule(UNKNOWN)
            self._change(found, is_allowed=True)
        else:
            self.first_arguments.setdefault(spec.name, set()).add(part)
        self._note(name.decode("latin-1"), is_allowed=True)

    def _note(self, name: str, *, is_allowed: bool) -> None:
        """Add a command rule, and drop the earlier ones that it overrides."""
        self._commands = [rule for rule in self._commands if rule[1:] != name and not rule[1:].startswith(f"{name}|")]
        self._commands.append(f"{'+' if is_allowed else '-'}{name}")

    @property
    def level(self) -> int:
        """The highest feature level of the commands and subcommands that the rules name."""
        names = [rule[1:].encode("latin-1") for rule in self._commands]
        specs = [self._table.named(part) for name in names for part in (name, name.partition(b"|")[0])]
        return max([spec.level for spec in specs if spec is not None], default=OLDEST_LEVEL)

    # -- showing ------------------------------------------------------------------------------------------------------

    @property
    def commands_text(self) -> bytes:
        """Return the rules about commands."""
        return " ".join(["+@all" if self.is_open else "-@all", *self._commands]).encode("latin-1")

    @property
    def keys_text(self) -> bytes:
        """Return the patterns of keys."""
        if self.has_all_keys:
            return b"~*"
        return b" ".join([_ACCESS[access] + pattern for pattern, access in self.keys.items()])

    @property
    def channels_text(self) -> bytes:
        """Return the patterns of channels."""
        return b"&*" if self.has_all_channels else b" ".join([b"&" + pattern for pattern in self.channels])

    def text(self) -> bytes:
        """Return all rules."""
        channels = self.channels_text if self.has_all_channels else b"resetchannels " + self.channels_text
        return b" ".join(filter(None, [self.keys_text, channels.strip(), self.commands_text]))

    @property
    def reads_all_keys(self) -> bool:
        """Whether all keys may be read."""
        return self.has_all_keys or bool(self.keys.get(b"*", 0) & READ)

    @property
    def is_unlimited(self) -> bool:
        """Whether everything is allowed."""
        return self.is_open and not self._commands and self.has_all_keys and self.has_all_channels


_ACCESS: Final = {BOTH: b"~", READ: b"%R~", WRITE: b"%W~"}
_SIMPLE: Final[dict[bytes, Callable[[Selector], None]]] = {
    b"allkeys": lambda selector: selector._let_keys(True),
    b"~*": lambda selector: selector._let_keys(True),
    b"resetkeys": lambda selector: selector._let_keys(False),
    b"allchannels": lambda selector: selector._let_channels(True),
    b"&*": lambda selector: selector._let_channels(True),
    b"resetchannels": lambda selector: selector._let_channels(False),
    b"alldbs": lambda _selector: None,  # Valkey 9.1 writes it, and every user here has all databases
    b"allcommands": lambda selector: selector._let_commands(True),
    b"+@all": lambda selector: selector._let_commands(True),
    b"nocommands": lambda selector: selector._let_commands(False),
    b"-@all": lambda selector: selector._let_commands(False),
}
_TAKING_AWAY: Final = (b"off", b"reset", b"resetpass", b"resetkeys", b"resetchannels", b"nocommands")


def names_first_argument(table: CommandTable, rule: bytes) -> bool:
    """Return whether a rule is like ``+select|0``: it allows a command that has no subcommands with one argument."""
    command, bar, _argument = rule.partition(b"|")
    spec = table.named(command[1:]) if bar and command[:1] == b"+" else None
    return spec is not None and not spec.subcommands


class User:
    """One user."""

    def __init__(self, table: CommandTable, pubsub_default: str = NO_CHANNELS) -> None:
        self._table = table
        self.pubsub_default = pubsub_default
        """The channels of a new selector, and after ``reset``. ``text`` names them, so stored rules never need it."""
        self.is_on = False
        self.needs_no_password = False
        self.checks_payloads = True
        """The flag sanitize-payload. It is only displayed: RESTORE always validates its payload."""
        self.passwords: dict[bytes, None] = {}
        """Password hashes."""
        self.is_damaged = False
        """Whether some of the stored rules were left out (see ``read_stored``)."""
        self.selectors = [Selector(table, pubsub_default)]

    @classmethod
    def read(cls, table: CommandTable, text: bytes) -> User:
        """Parse a user from what ``text`` returned. Raise RequestError."""
        user = cls(table)
        user.follow(joined(text.split(b" ")))
        return user

    @classmethod
    def read_stored(cls, table: CommandTable, text: bytes) -> User:
        """Parse a stored user, also one that an earlier version stored although its rules cannot be parsed back.

        In that case only the unambiguous rules are applied. Selectors only add permissions, so they are left out. After
        the first rule like ``+select|0``, any word may have been part of that argument, so none of them grants
        anything.
        """
        with suppress(RequestError):
            user = cls.read(table, text)
            if user.text() == text or not any(names_first_argument(table, rule) for rule in text.split(b" ")):
                return user
        user, is_certain = cls(table), True
        for rule in _FIRST_SELECTOR.split(text)[0].split(b" "):
            if is_certain or rule[:1] == b"-" or rule in _TAKING_AWAY:
                try:
                    user.apply(rule)
                except BadRule:
                    if rule[:1] == b"-":
                        user.apply(b"-@all")
            is_certain = is_certain and not names_first_argument(table, rule)
        user.is_damaged = True
        return user

    def stored_text(self) -> bytes:
        """Return ``text``. Raise BadRule if it would not be read back as this user."""
        text = self.text()
        with suppress(RequestError):
            if User.read(self._table, text).text() == text:
                return text
        raise BadRule(NOT_READ_BACK)

    def follow(self, rules: Sequence[bytes]) -> None:
        """Apply rules in order. Raise RequestError with the error text of ACL SETUSER."""
        for rule in rules:
            try:
                self.apply(rule)
            except BadRule as bad:
                shown = rule.decode("utf-8", "surrogateescape")
                raise RequestError(f"Error in ACL SETUSER modifier '{shown}': {bad}") from None

    def apply(self, rule: bytes) -> None:
        """Apply one rule. Raise BadRule."""
        match rule.lower():
            case b"":
                pass
            case b"on" | b"off" as word:
                self.is_on = word == b"on"
            case b"nopass":
                self.needs_no_password, self.passwords = True, {}
            case b"resetpass":
                self.needs_no_password, self.passwords = False, {}
            case b"sanitize-payload" | b"skip-sanitize-payload" as word:
                self.checks_payloads = word == b"sanitize-payload"
            case b"clearselectors":
                del self.selectors[1:]
            case b"reset":
                self.__dict__.update(User(self._table, self.pubsub_default).__dict__)
            case _ if rule[:1] in (b">", b"#", b"<", b"!"):
                self._change_password(rule)
            case _ if rule[:1] == b"(" and rule[-1:] == b")":
                selector = Selector(self._table, self.pubsub_default)
                for inner in rule[1:-1].split():
                    selector.apply(inner)
                self.selectors.append(selector)
            case _:
                self.selectors[0].apply(rule)

    def _change_password(self, rule: bytes) -> None:
        digest = digest_of(rule[1:]) if rule[:1] in b"><" else rule[1:]
        if not _DIGEST.fullmatch(digest):
            raise BadRule(BAD_DIGEST)
        if rule[:1] in b">#":
            self.passwords[digest] = None
            self.needs_no_password = False
        elif digest in self.passwords:
            del self.passwords[digest]
        else:
            raise BadRule(NO_SUCH_PASSWORD)

    @property
    def flags(self) -> list[bytes]:
        """Return the flags that ACL GETUSER shows."""
        return [
            b"on" if self.is_on else b"off",
            *([b"nopass"] if self.needs_no_password else []),
            b"sanitize-payload" if self.checks_payloads else b"skip-sanitize-payload",
        ]

    def text(self) -> bytes:
        """Return all rules, as ACL LIST shows them after the user's name."""
        first, *others = [selector.text() for selector in self.selectors]
        digests = [b"#" + digest for digest in self.passwords]
        return b" ".join([*self.flags, *digests, first, *(b"(%b)" % text for text in others)])

    def check_level(self, level: int) -> None:
        """Raise NewerVersionNeeded if a member at this feature level could not parse the rules."""
        if any(selector.level > max(level, OLDEST_SERVING_LEVEL) for selector in self.selectors):
            raise NewerVersionNeeded("a command in a rule needs every member of the cluster to run a newer version")

    @property
    def is_unlimited(self) -> bool:
        """Whether the user may do everything."""
        return any(selector.is_unlimited for selector in self.selectors)


def joined(rules: Sequence[bytes]) -> list[bytes]:
    """Return the rules with each selector, which may span several arguments, joined into one. Raise RequestError."""
    found: list[bytes] = []
    begun: list[bytes] = []
    for rule in rules:
        if begun:
            begun.append(rule)
        elif rule[:1] == b"(" and rule[-1:] != b")":
            begun = [rule]
        else:
            found.append(rule)
        if begun and rule[-1:] == b")":
            found.append(b" ".join(begun))
            begun = []
    if begun:
        shown = begun[0].decode("utf-8", "surrogateescape")
        raise RequestError(f"Unmatched parenthesis in acl selector starting at '{shown}'.")
    return found
