"""The passwords that ``requirepass`` and ``requirepass_alternate`` give the default user, and what changes them.

They are replicated with the users (state_machine/tables/users). They are kept apart from the user's rules because an
ACL file replaces those. To clients they are passwords like any other: ACL SETUSER removes them.

Guarantees: a password that was removed returns only if its setting changes.
Layout: the fields of ``Required`` in MessagePack.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from kvservice.node.acl.rules import User, digest_of
from kvservice.settings.config import Config

REQUIREPASS: Final = "requirepass"
ALTERNATE: Final = "requirepass_alternate"
PASSWORD_SETTINGS: Final = (REQUIREPASS, ALTERNATE)


class Required(msgspec.Struct, frozen=True):
    """Password hashes that the default user has besides those in its rules."""

    is_on: bool = False
    """Whether the user needs a password even if its rules say ``nopass``."""
    main: tuple[bytes, ...] = ()
    alternate: tuple[bytes, ...] = ()
    is_setting: bool = False
    """Whether ``main`` comes from a node's settings, and so ends when that setting is removed."""

    @classmethod
    def of(cls, config: Config) -> Required:
        """Return the passwords in a node's settings."""
        if not config.requirepass:
            return cls()
        return cls(True, _hashed(config.requirepass), _hashed(config.requirepass_alternate), is_setting=True)

    @classmethod
    def decode(cls, encoded: bytes) -> Required:
        """Return what ``encode`` has encoded."""
        return msgspec.msgpack.decode(encoded, type=cls)

    def encode(self) -> bytes:
        """Return the form that is replicated."""
        return msgspec.msgpack.encode(self)

    def add_to(self, user: User) -> None:
        """Give the default user these passwords."""
        if self.is_on:
            user.passwords = dict.fromkeys(self.main + self.alternate) | user.passwords
            user.needs_no_password = False

    def with_password(self, password: str) -> Required:
        """Return the passwords after CONFIG SET requirepass."""
        return Required(True, _hashed(password), self.alternate) if password else Required()

    def with_settings(self, own: Required, changed: Collection[str]) -> Required:
        """Return the passwords after some of a node's settings have changed to those of ``own``."""
        result = replace(self, alternate=own.alternate) if ALTERNATE in changed else self
        if REQUIREPASS in changed and (own.is_on or self.is_setting):
            return replace(own, alternate=result.alternate) if own.is_on else own
        return result

    def follow(self, user: User, rules: Sequence[bytes]) -> Required:
        """Apply rules of ACL SETUSER, with hashed passwords, to the stored default user; return the passwords left.

        Raise RequestError.
        """
        had_nopass = user.needs_no_password
        stored = {*user.passwords, *(rule[1:] for rule in rules if rule[:1] == b"#")}
        self.add_to(user)
        user.follow(rules)
        if user.needs_no_password or not self.is_on:
            return Required()
        main = tuple(digest for digest in self.main if digest in user.passwords)
        alternate = tuple(digest for digest in self.alternate if digest in user.passwords)
        user.passwords = dict.fromkeys(digest for digest in user.passwords if digest in stored)
        # Removing the setting opens a user whose rules have never asked for a password.
        user.needs_no_password = had_nopass and bool(main) and not user.passwords
        return Required(True, main, alternate, self.is_setting and bool(main))


class ChangedPasswords(NamedTuple):
    """What a node's start changes about the default user's passwords."""

    names: Sequence[str]
    """Of the settings that have changed."""
    in_file: User
    """The default user of the node's ACL file."""
    is_restored: bool

    def apply(self, own: Required, stored: Required | None, user: User) -> Required:
        """Remove from the stored default user the passwords that the settings replace; return the required ones."""
        # A backup from below level 8 does not say whether the setting is a new one.
        is_other = not self.is_restored if stored is None else stored.main != own.main
        if REQUIREPASS in self.names and own.is_on and is_other and user.passwords:
            # As CONFIG SET does, but the file is a setting too.
            user.passwords = {digest: None for digest in user.passwords if digest in self.in_file.passwords}
            user.needs_no_password = self.in_file.needs_no_password
        return own if stored is None else stored.with_settings(own, self.names)


def given_passwords(config: Config) -> dict[str, str | None]:
    """Return the two settings for cluster/settings_record."""
    return {name: getattr(config, name) or None for name in PASSWORD_SETTINGS}


def _hashed(password: str) -> tuple[bytes, ...]:
    return (digest_of(password.encode("utf-8", "surrogateescape")),) if password else ()
