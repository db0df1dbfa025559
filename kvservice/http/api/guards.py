"""Access checks for the HTTP API. Any web page that an operator has open can send requests to 127.0.0.1, so:

- Host must be an IP address, localhost or a configured name. This prevents DNS rebinding.
- A cross-origin request from a browser is rejected, and no response has CORS headers.
- A body must be declared as application/json. Browsers send that to another origin only if CORS allows it.
- From another machine, keys and commands require a user with a password or a certificate. This also holds with
  protected_mode off, because the admin port is often open to scrapers and probes that cannot reach the other ports.

Leaves to the caller: checking the user's ACL permissions (node/acl/users).
Reference: the Fetch standard (CORS-safelisted request headers, Sec-Fetch-Site).
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable
from functools import lru_cache
from ipaddress import ip_address
from typing import Final

from kvservice.dispatch.status import ReplicaStatus
from kvservice.errors import Loading, WrongPassword
from kvservice.grpc.callers import authenticated, await_new_password
from kvservice.http.api.errors import HttpError
from kvservice.http.api.request import Request
from kvservice.http.caller import AUTHENTICATED, CERTIFICATE
from kvservice.node.acl.certificate_users import await_new_user, user_named_by
from kvservice.node.acl.users import Permissions
from kvservice.protocol.reply import Pending
from kvservice.security.protected_mode import is_loopback
from kvservice.settings.config import Config

HOST: Final = re.compile(r"(?:\[([^\]]+)\]|([^:]+))(?::[0-9]*)?")
PROXY_HEADERS: Final = ("forwarded", "x-forwarded-for", "x-real-ip")


def check_host(request: Request, config: Config) -> None:
    """Raise HttpError unless the Host header is an IP address or a name of this node."""
    name = _name_in(request.headers.get("host", ""))
    if name is not None and name not in _names_of(config):
        text = f"This node does not answer as '{name}'. Use its IP address, or add the name to admin_hosts."
        raise HttpError(421, "WRONG_HOST", text)


@lru_cache(maxsize=16)
def _name_in(host: str) -> str | None:
    """Return the name in a Host header, or None if it has an IP address."""
    found = HOST.fullmatch(host)
    name = (found[1] or found[2]).lower().removesuffix(".") if found else ""
    try:
        ip_address(name)
    except ValueError:
        return name
    return None


def _names_of(config: Config) -> set[str]:
    listening = (config.admin_addr, config.admin_tls_addr)
    advertised = (config.advertise_peer_addr, config.advertise_resp_addr, config.advertise_grpc_addr)
    hosts = (host.lower() for address in (*listening, *advertised) if address for host in address.hosts)
    return {"localhost", *config.admin_hosts, *hosts}


def check_origin(request: Request) -> None:
    """Raise HttpError if a page of another origin made the request."""
    headers = request.headers
    # Browsers send Sec-Fetch-Site only over TLS and to localhost. Unlike Host, it survives a proxy.
    if "sec-fetch-site" in headers:
        is_own = headers["sec-fetch-site"] in ("same-origin", "none")
    else:
        is_own = "origin" not in headers or headers["origin"].partition("://")[2] == headers.get("host")
    if not is_own:
        raise HttpError(403, "WRONG_ORIGIN", "Pages of other sites may not call this API.")


def check_json(request: Request) -> None:
    """Raise HttpError unless the body is declared as JSON."""
    if request.headers.get("content-type", "").partition(";")[0].strip().lower() != "application/json":
        raise HttpError(415, "NOT_JSON", "Send the header 'Content-Type: application/json', as `curl --json` does.")


async def user_of(
    request: Request,
    config: Config,
    permissions: Permissions,
    status: ReplicaStatus,
    catch_up: Callable[[], Pending],
    *,
    is_status: bool = False,
) -> bytes:
    """Authenticate the request and return the user name. Raises NoAuthentication, WrongPassword, Loading, HttpError.

    The status is also shown to a remote user without a password, and, as INFO is, while the node loads.
    """
    if isinstance(status.refusal, Loading) and not is_status:
        raise Loading  # users and their passwords are part of what is being loaded
    address = request.address
    authorization = request.headers.get("authorization")
    certificate_user = b""
    if authorization is None:
        certificate_user = user_named_by(config, request.scope["state"].get(CERTIFICATE))
        await await_new_user(permissions, catch_up, certificate_user)
    else:
        authorization = authorization.encode("latin-1").decode("utf-8", "replace")
        await await_new_password(permissions, catch_up, authorization, address)
    try:
        name = authenticated(permissions, authorization, address, certificate_user)
    except WrongPassword as error:
        await asyncio.sleep(error.delay_seconds)
        raise
    user = permissions.find(name)
    is_local = is_loopback(address) and request.headers.keys().isdisjoint(PROXY_HEADERS)
    if not is_local and name != certificate_user and (user is None or user.needs_no_password):
        if is_status:
            return name  # A stranger's connection must not displace those that have authenticated.
        text = (
            "From other machines, keys and commands over HTTP need a password. "
            "Set requirepass, or sign in as a user who has a password."
        )
        raise HttpError(403, "DENIED", text)
    request.scope["state"][AUTHENTICATED]()
    return name
