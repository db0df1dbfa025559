"""Authenticates gRPC calls from their `authorization` metadata, and authorizes calls of ClusterService.

``Bearer PASSWORD`` authenticates the default user. ``Basic`` with the base64 of ``name:password`` authenticates any
user. A call with neither runs as the default user, if that user needs no password.

Guarantees: an unauthenticated call is refused before its request is decoded.
Reference: RFC 6750 (bearer tokens), RFC 7617 (basic authentication).
"""

from __future__ import annotations

from asyncio import Event
from base64 import b64decode
from binascii import Error as Base64Error
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import unquote

from google.protobuf.message import Message

from kvservice.errors import NoAuthentication, WrongPassword
from kvservice.node.acl.checks import denial
from kvservice.node.acl.users import DEFAULT, Rights
from kvservice.protocol.reply import Pending
from kvservice.security.protected_mode import ProtectedMode, denies
from kvservice.settings.config import Config

if TYPE_CHECKING:
    from grpc.aio import ServicerContext

    from kvservice.dispatch.replica import Replica

NEEDS: Final = {
    "Status": b"INFO", "ListMembers": b"INFO", "TakeSnapshot": b"SAVE", "AddMember": b"SHUTDOWN",
    "PromoteMember": b"SHUTDOWN", "RemoveMember": b"SHUTDOWN", "TransferLeadership": b"SHUTDOWN", "ListShards": b"INFO",
    "ReadShards": b"RESTORE",
}  # fmt: skip
"""For each method that ``guarded`` wraps, the Redis command that the caller's ACL must allow."""


def user_of(rights: Rights, config: Config, authorization: str | None, address: str, *, is_noted: bool = True) -> bytes:
    """Return the name of the calling user. Raise NoAuthentication, WrongPassword or ProtectedMode.

    Pass ``is_noted=False`` for a preliminary check, so that a wrong password is recorded only once.
    """
    if rights.default.needs_no_password and denies(config, address):
        raise ProtectedMode
    return authenticated(rights, authorization, address, is_noted=is_noted)


def authenticated(rights: Rights, authorization: str | None, address: str, *, is_noted: bool = True) -> bytes:
    """Like ``user_of``, but without the protected-mode check. Raise NoAuthentication or WrongPassword."""
    default = rights.default
    scheme, _, given = (authorization or "").partition(" ")
    is_basic = scheme.lower() == "basic"
    if default.needs_no_password and default.is_on and not is_basic:
        return DEFAULT
    if authorization is None:
        raise NoAuthentication
    name, password = _named(given) if is_basic else (DEFAULT, given.encode())
    if not (is_basic or scheme.lower() == "bearer") or not rights.knows(name, password):
        if is_noted:
            rights.note_failure(None, address, name)
        error = WrongPassword()
        error.delay_seconds = rights.delay_seconds(address)
        raise error
    return name


async def await_new_password(
    rights: Rights, catch_up: Callable[[], Pending], authorization: str | None, address: str
) -> None:
    """If the credentials are wrong, wait until this node has caught up, because they may have been set just now."""
    try:
        authenticated(rights, authorization, address, is_noted=False)
    except WrongPassword:
        caught_up = Event()
        catch_up().then(lambda _reply: caught_up.set())
        await caught_up.wait()


def _named(given: str) -> tuple[bytes, bytes]:
    """Decode basic credentials into name and password. Malformed input gives an empty name, which no user has."""
    try:
        name, _, password = b64decode(given, validate=True).partition(b":")
    except (Base64Error, ValueError):
        return b"", b""
    return name, password


def guarded(
    replica: Replica, name: str, call: Callable[[Any, ServicerContext[bytes, bytes]], Awaitable[Message]]
) -> Any:
    """Wrap an administrative method in its ACL check."""
    rights, table = replica.this_node.rights, replica.table
    spec = table.find(NEEDS[name])
    assert spec is not None

    async def guard(request: Any, context: ServicerContext[bytes, bytes]) -> Message:
        if rights.are_set:
            caller = user_of(rights, replica.config, authorization_of(context), address_of(context))
            user = rights.find(caller)
            if user is not None and (found := denial(user, table, spec, [NEEDS[name]])) is not None:
                raise found.error(caller)
        return await call(request, context)

    return guard


def authorization_of(context: ServicerContext[bytes, bytes]) -> str | None:
    """Return the call's `authorization` metadata, or None."""
    for key, value in context.invocation_metadata() or ():
        if key == "authorization":
            return value if isinstance(value, str) else value.decode("utf-8", "replace")
    return None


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
