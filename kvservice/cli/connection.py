"""The options with which a command connects to a cluster: endpoints, user, password and TLS.

A command decorated with ``@connects`` receives them in its ``connection`` parameter. Each option also has an
environment variable, prefixed with REDANCTL_ because REDAN_ is reserved for a node's settings.

Guarantees: an invalid option or an unusable file causes a usage error before the command connects. A password is never
    printed. With TLS, no call is made in plain text.
Leaves to the caller: timeouts, and closing clients and channels. grpc is imported only when a command runs.
"""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import wraps
from pathlib import Path
from time import monotonic, sleep
from typing import TYPE_CHECKING, Any, Final, NoReturn

from click.exceptions import Exit

from kvservice.cli.complaint import complain
from kvservice.cli.exit_codes import EXIT_FAILURE, EXIT_USAGE
from kvservice.cli.options import PATH, Decorator, option
from kvservice.grpc.core_variables import keep_quiet
from kvservice.settings.durations import format_duration
from kvservice.settings.values import parse_reachable_address
from kvservice.settings.written_text import bare, read_secret

if TYPE_CHECKING:
    import grpc

    from kvservice.cluster.client import ClusterClient
    from redan_client import Client, Tls

DEFAULT_ENDPOINT: Final = "127.0.0.1:7400"
DEFAULT_ENDPOINT_ADVICE: Final = "; start one with `redan serve`, or for `redan dev` add --endpoint 127.0.0.1:7101"
RETRY_SECONDS: Final = 0.1
PASSWORD_VARIABLE: Final = "REDANCTL_PASSWORD"
CONNECTION_SECTION: Final = "Connection"
_PREFIX: Final = "connection_"
"""Keeps these options apart from a command's own parameters, such as `key`."""
CONNECT_MS: Final = 20_000
"""gRPC's default. A channel has no other node to fall back to, so a slow node is worth waiting for."""


@dataclass(frozen=True, slots=True)
class Connection:
    """The endpoints of a cluster and the credentials for it."""

    endpoints: tuple[str, ...]
    user: str | None = None
    password: str = field(default="", repr=False)
    tls: Tls | None = None

    @property
    def metadata(self) -> tuple[tuple[str, str], ...]:
        """The metadata that every call on a channel needs."""
        from redan_client.channels import credentials_of

        return credentials_of(self.password, self.user)

    def channel(self, endpoint: str) -> grpc.Channel:
        """Return a channel to one node."""
        import grpc

        from redan_client.channels import open_channel

        return open_channel(grpc, endpoint, self.tls, CONNECT_MS)

    def aio_channel(self, endpoint: str) -> grpc.aio.Channel:
        """Return a channel to one node for asyncio."""
        import grpc.aio

        from redan_client.channels import open_channel

        return open_channel(grpc.aio, endpoint, self.tls, CONNECT_MS)

    def check(self, timeout_seconds: float = 0.0) -> None:
        """Exit with an explanation for a wrong port or a TLS problem, or if no node appears within the timeout.

        A caller that reports or outlasts absent nodes by itself gives no timeout.
        """
        from kvservice.cli.handshakes import absence_of, are_all_unavailable, connection_problems

        if not are_all_unavailable(self.endpoints, self.channel):
            return
        deadline = monotonic() + timeout_seconds
        problems = connection_problems(self.endpoints, self.tls)
        is_watched = sys.stderr.isatty()
        advice = DEFAULT_ENDPOINT_ADVICE if self.endpoints == (DEFAULT_ENDPOINT,) else ""
        while timeout_seconds and not problems and (absence := absence_of(self.endpoints)):
            if monotonic() >= deadline:
                problems = [absence + advice]
            elif is_watched:
                complain(f"{absence}{advice}; waiting up to {format_duration(timeout_seconds)}")
                is_watched, advice = False, ""
            else:
                sleep(RETRY_SECONDS)
        for problem in problems:
            complain(problem)
        if problems:
            raise Exit(EXIT_FAILURE)

    def cluster_client(self, timeout_seconds: float, *, needs_node: bool = True) -> ClusterClient:
        """Return a client of ClusterService, after ``check``."""
        from kvservice.cluster.client import ClusterClient

        self.check(timeout_seconds if needs_node else 0)
        return ClusterClient(
            self.endpoints, open_channel=self.channel, metadata=self.metadata, timeout_seconds=timeout_seconds
        )

    def client(self, timeout_seconds: float, database: int = 0, *, follows_restore: bool = False) -> Client:
        """Return a client for keys, after ``check``. Unless it ``follows_restore``, it stays with one cluster."""
        from kvservice.grpc.pinned_client import PinnedClient
        from redan_client import Client, Settings

        self.check(timeout_seconds)
        settings = Settings(timeout=timeout_seconds, attempt_timeout=min(3.0, timeout_seconds))
        return (Client if follows_restore else PinnedClient)(
            self.endpoints, user=self.user, password=self.password, tls=self.tls, database=database, settings=settings
        )


def _option(name: str, text: str, **attributes: Any) -> Decorator:
    field = name.replace("-", "_")
    variable = f"REDANCTL_{field.upper()}"
    return option(f"--{name}", _PREFIX + field, section=CONNECTION_SECTION, envvar=variable, help=text, **attributes)


_OPTIONS: Final = (
    _option(
        "endpoint",
        f"grpc_addr of a node, or grpc_tls_addr with TLS; by default {DEFAULT_ENDPOINT}. "
        "For several nodes, repeat it or use commas.",
        metavar="HOST:PORT",
        multiple=True,
    ),
    _option("user", "ACL user to authenticate as, instead of `default`.", metavar="NAME"),
    _option(
        "password-file", f"File that contains the password; or set {PASSWORD_VARIABLE}.", type=PATH, metavar="FILE"
    ),
    _option("tls", "Connect over TLS. Implied by each option below.", is_flag=True),
    _option("cacert", "CA certificates (PEM) to trust; by default the system's.", type=PATH, metavar="FILE"),
    _option("cert", "Client certificate (PEM); needs --key.", type=PATH, metavar="FILE"),
    _option("key", "Private key (PEM) of the client certificate.", type=PATH, metavar="FILE"),
    _option("server-name", "Name to verify in the nodes' certificates; by default their host.", metavar="NAME"),
)


def connection_of(
    endpoint: Sequence[str] | None = None,
    user: str | None = None,
    password_file: Path | None = None,
    tls: bool = False,
    cacert: Path | None = None,
    cert: Path | None = None,
    key: Path | None = None,
    server_name: str | None = None,
) -> Connection:
    """Build a `Connection` from the options, or exit with a usage error."""
    named = [part.strip() for given in endpoint or [DEFAULT_ENDPOINT] for part in given.split(",") if part.strip()]
    if not named:
        refuse("--endpoint is empty; write HOST:PORT")
    endpoints = tuple(checked(parse_reachable_address, one) for one in named)
    user = bare(user or "") or None
    if user is not None and ":" in user:
        refuse(f"--user takes only a name; give the password in --password-file or {PASSWORD_VARIABLE}")
    password = bare(os.environ.get(PASSWORD_VARIABLE, "")) if password_file is None else read_password(password_file)
    # A named user's password is sent in base64, so only the default user's password is limited to printable ASCII.
    if user is None and not (password.isascii() and password.isprintable()):
        refuse(f"{password_file or PASSWORD_VARIABLE} has characters that gRPC cannot carry: it takes printable ASCII")
    is_tls = any((tls, cacert, cert, key, server_name))
    return Connection(endpoints, user, password, _tls_of(cacert, cert, key, server_name) if is_tls else None)


def connects(command: Callable[..., None]) -> Callable[..., None]:
    """Add the options of ``connection_of`` to a command, which receives their result as ``connection``."""

    def run(**arguments: Any) -> None:
        options = {name.removeprefix(_PREFIX): arguments.pop(name) for name in [*arguments] if name.startswith(_PREFIX)}
        command(connection=connection_of(**options), **arguments)

    decorated: Callable[..., None] = wraps(command)(run)
    for declare in reversed(_OPTIONS):
        decorated = declare(decorated)
    return decorated


def _tls_of(cacert: Path | None, cert: Path | None, key: Path | None, server_name: str | None) -> Tls:
    # Otherwise gRPC logs its own line for every failed handshake. It reads this setting at import time.
    keep_quiet(os.environ)
    from redan_client import Tls

    if (cert is None) != (key is None):
        refuse("--cert and --key must be given together")
    try:
        return Tls(cacert, cert=cert, key=key, server_name=bare(server_name or "") or None)
    except OSError as error:
        refuse(f"{error.filename} cannot be read: {error.strerror}")
    except ValueError as error:
        refuse(str(error))


def read_password(file: Path) -> str:
    """Read a password from a file, or exit with a usage error."""
    try:
        return read_secret(file)
    except OSError as error:
        refuse(f"{file} cannot be read: {error.strerror}")
    except ValueError as error:
        refuse(f"{file} does not hold a password: {error}")


def checked(parse: Callable[[str], object], text: str) -> str:
    """Return the text if it parses, or exit with a usage error."""
    try:
        parse(text)
    except ValueError as error:
        refuse(f"{re.sub(r'://.*@', '://…@', text)!r} is {error}")
    return text


def refuse(text: str) -> NoReturn:
    """Print what is wrong with the arguments, and exit with the usage error code."""
    complain(text)
    raise Exit(EXIT_USAGE)
