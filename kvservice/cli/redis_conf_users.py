"""Translates the `user` lines of a redis.conf, as people and CONFIG REWRITE write them, into the setting acl_users.

Guarantees: no user may do more than in Redis, and no password opens more. An error never quotes a rule.
"""

from typing import NamedTuple

from kvservice.cli.redis_conf_syntax import Directive
from kvservice.node.acl.file import file_text, user_of
from kvservice.node.acl.rules import BadRule, digest_of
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
