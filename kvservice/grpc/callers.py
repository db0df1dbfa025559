"""Authenticates gRPC calls from their `authorization` metadata, or from their client's certificate.

``Bearer PASSWORD`` authenticates the default user. ``Basic`` with the base64 of ``name:password`` authenticates any
user. A call with neither runs as the user that its certificate names, if that user is enabled. Otherwise it runs as the
default user, if that user needs no password.

Guarantees: an unauthenticated call is refused before its request is decoded.
Reference: RFC 6750 (bearer tokens), RFC 7617 (basic authentication).
"""

from __future__ import annotations

from asyncio import Event
from base64 import b64decode
from binascii import Error as Base64Error
from collections.abc import Callable
from typing import TYPE_CHECKING
from urllib.parse import unquote

from kvservice.errors import NoAuthentication, WrongPassword
from kvservice.node.acl.users import DEFAULT, Permissions
from kvservice.protocol.reply import Pending
from kvservice.security.protected_mode import ProtectedMode, denies
from kvservice.settings.config import Config

if TYPE_CHECKING:
    from grpc.aio import ServicerContext


def user_of(
    permissions: Permissions,
    config: Config,
    authorization: str | None,
    address: str,
    certificate_user: bytes,
    *,
    is_noted: bool = True,
) -> bytes:
    """Return the name of the calling user. Raise NoAuthentication, WrongPassword or ProtectedMode.

    Pass ``is_noted=False`` for a preliminary check, so that a wrong password is recorded only once.
    """
    if permissions.default.needs_no_password and denies(config, address):
        raise ProtectedMode
    return authenticated(permissions, authorization, address, certificate_user, is_noted=is_noted)


def authenticated(
    permissions: Permissions, authorization: str | None, address: str, certificate_user: bytes, *, is_noted: bool = True
) -> bytes:
    """Like ``user_of``, but without the protected-mode check. Raise NoAuthentication or WrongPassword."""
    if certificate_user and authorization is None:
        if permissions.is_enabled(certificate_user):
            return certificate_user
        if is_noted:
            permissions.note_unknown_certificate(None, address, certificate_user)
    default = permissions.default
    scheme, _, given = (authorization or "").partition(" ")
    is_basic = scheme.lower() == "basic"
    if default.needs_no_password and default.is_on and not is_basic:
        return DEFAULT
    if authorization is None:
        raise NoAuthentication
    name, password = _named(given) if is_basic else (DEFAULT, given.encode())
    if not (is_basic or scheme.lower() == "bearer") or not permissions.knows(name, password):
        if is_noted:
            permissions.note_failure(None, address, name)
        error = WrongPassword()
        error.delay_seconds = permissions.delay_seconds(address)
        raise error
    return name


async def await_new_password(
    permissions: Permissions, catch_up: Callable[[], Pending], authorization: str | None, address: str
) -> None:
    """If the credentials are wrong, wait until this node has caught up, because they may have been set just now."""
    try:
        authenticated(permissions, authorization, address, b"", is_noted=False)
    except WrongPassword:
        caught_up = Event()
        catch_up().then(lambda _reply: caught_up.set())
        await caught_up.wait()


def _named(given: str) -> tuple[bytes, bytes]:
    """Decode basic credentials into name and password. Malformed input gives an empty name, which no user has."""
    try:
        name, _, password = b64decode(given, validate=True).partition(b":")
    except Base64Error, ValueError:
        return b"", b""
    return name, password


def authorization_of(context: ServicerContext[bytes, bytes]) -> str | None:
    """Return the call's `authorization` metadata, or None."""
    for key, value in context.invocation_metadata() or ():
        if key == "authorization":
            return value if isinstance(value, str) else value.decode("utf-8", "replace")
    return None


def certificate_user_of(config: Config, context: ServicerContext[bytes, bytes]) -> bytes:
    """Return the name in the caller's certificate; empty if it has none, or if certificates log nobody in."""
    if config.tls_auth_clients_user == "off":
        return b""
    return next(iter(context.auth_context().get("x509_common_name", ())), b"")


def address_of(context: ServicerContext[bytes, bytes]) -> str:
    """Return the caller's address as CLIENT LIST shows it."""
    return address_in(context.peer())


def is_tls(context: ServicerContext[bytes, bytes]) -> bool:
    """Return whether a call arrived over TLS."""
    return b"ssl" in context.auth_context().get("transport_security_type", ())


def address_in(peer: str) -> str:
    """Convert a gRPC peer string to `host:port`."""
    kind, _, address = peer.partition(":")
    return unquote(address) if kind in ("ipv4", "ipv6") else peer
