"""Translates the `user` lines of a redis.conf, as people and CONFIG REWRITE write them, into the setting acl_users.

Guarantees: no user may do more than in Redis, and no password opens more. An error never quotes a rule.
"""

from pathlib import Path
from typing import NamedTuple

from kvservice.cli.redis_conf_syntax import Directive
from kvservice.node.acl.file import BadUserFile, file_text, read_users, user_of
from kvservice.node.acl.rules import BadRule, User, digest_of
from kvservice.node.acl.users import DEFAULT, DEFAULT_RULES
from kvservice.node.commands.registry import TABLE


class DeclaredUsers(NamedTuple):
    """The users of a file."""

    text: str
    """As the lines of an aclfile."""
    are_default: bool
    """Whether they say no more than `requirepass` does."""
    overrides_password: bool
    """Whether the default user has other passwords than `requirepass`, which Redis then does not accept."""


def declared_users(lines: list[Directive], requirepass: str, pubsub_default: str) -> DeclaredUsers:
    """Return the users of these lines. Raises ConfigError."""
    users: dict[bytes, bytes] = {}
    overrides_password = False
    for line in lines:
        name, *words = (argument.encode() for argument in line.arguments)
        if name.split() != [name]:
            raise line.refusal("the name of a user cannot be empty or contain spaces")
        if name in users:
            raise line.refusal(f"the user '{name.decode()}' is declared twice")
        try:
            user = user_of(TABLE, words, pubsub_default)
            if name == DEFAULT and requirepass and not user.needs_no_password:
                digest = digest_of(requirepass.encode())
                overrides_password = digest not in user.passwords
                if not overrides_password:
                    # The node adds requirepass itself. A stored copy would stay valid after CONFIG SET has changed it.
                    del user.passwords[digest]
                    # Beside other rules it is stored without nopass, so that a node without requirepass stays closed.
                    user.needs_no_password = not user.passwords and user.is_unlimited and len(lines) == 1
            users[name] = user.stored_text()
        except BadRule as bad:
            raise line.refusal(str(bad)) from None
    return DeclaredUsers(file_text(users).decode(), users == {DEFAULT: DEFAULT_RULES}, overrides_password)


def has_other_password(aclfile: Path, requirepass: str) -> bool:
    """Return whether the default user of an ACL file can log in, but not with this password. Blocks on the file."""
    try:
        rules = read_users(TABLE, aclfile, takes_damaged=True).full.get(DEFAULT, DEFAULT_RULES)
    except BadUserFile:
        return False  # the node does not start with such a file
    user = User.read_stored(TABLE, rules)
    return user.is_on and not user.needs_no_password and digest_of(requirepass.encode()) not in user.passwords
