"""Finds in a node's settings what a client needs to log in."""

from __future__ import annotations

from contextlib import suppress

from kvservice.settings.config import Config


def login_of(config: Config) -> tuple[str, str]:
    """Return the default user ("") and its password, or else the first enabled user whose password is not hashed."""
    text = config.acl_users
    with suppress(OSError, ValueError):  # the node reports a file that it cannot read
        text = config.aclfile.read_text(encoding="utf-8") if config.aclfile else text
    users = {words[1]: words[2:] for words in map(str.split, text.splitlines()) if words[1:] and words[0] == "user"}
    if "default" not in users:
        return "", config.requirepass
    for name in sorted(users, key=lambda name: name != "default"):
        rules = users[name]
        passwords = [rule[1:] for rule in rules if rule.startswith(">")]
        if "on" in rules and (passwords or "nopass" in rules):
            # AUTH needs a password even for a user that accepts any.
            return ("", "".join(passwords[-1:])) if name == "default" else (name, (passwords or ["any"])[-1])
    return "", config.requirepass


def tls_files_of(config: Config) -> dict[str, str]:
    """Return redis-py's parameters for TLS. If the node requires a client certificate, the client shows the node's."""
    files = {"ssl_ca_certs": config.tls_ca or config.tls_cert}
    if config.tls_auth_clients == "yes":
        files |= {"ssl_certfile": config.tls_cert, "ssl_keyfile": config.tls_key}
    return {name: str(path.absolute()) for name, path in files.items() if path}
