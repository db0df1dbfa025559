"""Finds the user that a client's certificate names, for the setting ``tls_auth_clients_user``.

Guarantees: only a verified certificate names a user. As in Redis, its first common name counts, and has to match
exactly.
Leaves to the caller: logging the client in (node/acl/users, grpc/callers).
"""

from __future__ import annotations

import ssl
from asyncio import Event
from collections.abc import Callable, Mapping
from typing import Any

from kvservice.node.acl.users import Permissions
from kvservice.protocol.reply import Pending
from kvservice.settings.config import Config


def user_named_by(config: Config, certificate: Mapping[str, Any] | None) -> bytes:
    """Return the name in a result of ``getpeercert``; empty if it has none, or if certificates log nobody in."""
    if not certificate or config.tls_auth_clients_user == "off":
        return b""
    fields = (field for part in certificate["subject"] for field in part)
    return next((value.encode() for key, value in fields if key == "commonName"), b"")


async def await_new_user(permissions: Permissions, catch_up: Callable[[], Pending], name: bytes) -> None:
    """If a certificate names no enabled user, wait until this node has caught up: it may have been made just now."""
    if name and not permissions.is_enabled(name):
        caught_up = Event()
        catch_up().then(lambda _reply: caught_up.set())
        await caught_up.wait()


async def await_user_of(
    config: Config, permissions: Permissions, catch_up: Callable[[], Pending], connected: ssl.SSLSocket
) -> bytes:
    """Return the name in a socket's certificate, after ``await_new_user``. Raise OSError, after closing the socket."""
    try:
        name = user_named_by(config, connected.getpeercert())
        await await_new_user(permissions, catch_up, name)
    except BaseException:
        connected.close()
        raise
    return name
