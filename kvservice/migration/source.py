"""A running Redis or Valkey server to import from: its URL, and a minimal client connection.

Guarantees: no message shows the password. With rediss://, the certificate and the host name are verified.
"""

from __future__ import annotations

import socket
import ssl
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final
from urllib.parse import unquote, urlsplit

from kvservice.migration.buffer import Buffer, line_at
from kvservice.migration.command_reader import bulk_at
from kvservice.migration.errors import MigrationError, TruncatedError
from kvservice.protocol.encoding import encode_command
from kvservice.rdb.strings import BadPayload

IS_TLS: Final = {"redis": False, "valkey": False, "rediss": True, "valkeys": True}
DEFAULT_PORT: Final = 6379
ANSWER_SECONDS: Final = 10.0
HINTS: Final = {
    "NOAUTH": "; give the password in --source-password-file",
    "NOPERM": "; the user needs +psync +replconf +info",
    "ERR unknown command": "; where replication is not offered, import an RDB file",
}


@dataclass(frozen=True, slots=True)
class Source:
    """Where a server is, and how to log in."""

    host: str
    port: int
    user: str
    password: str = field(repr=False)
    tls: ssl.SSLContext | None

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    def info(self) -> dict[str, str]:
        """Return the fields of one INFO reply. Raise MigrationError, OSError."""
        with closing(Link(self)) as link:
            return dict(line.split(":", 1) for line in link.ask("INFO").splitlines() if ":" in line)


def source_of(url: str, password: str, cacert: Path | None, cert: Path | None, key: Path | None) -> Source:
    """Parse a source URL. A password in the URL takes precedence over ``password``. Raise ValueError."""
    wrong = ValueError("write the source as redis[s]://[USER[:PASSWORD]@]HOST[:PORT], with / ? # percent-encoded")
    try:
        parts = urlsplit(url)
        port = DEFAULT_PORT if parts.port is None else parts.port
        host = (parts.hostname or "").encode("idna").decode()
    except ValueError:
        raise wrong from None
    if parts.scheme not in IS_TLS or not host or parts.query or parts.fragment or "@" in parts.path:
        raise wrong
    if parts.path not in ("", "/"):
        raise ValueError("the URL names a database, but a replica gets all of them: leave the number out")
    if not IS_TLS[parts.scheme] and (cacert or cert or key):
        raise ValueError("--source-cacert, --source-cert and --source-key need a rediss:// URL")
    tls = _context(cacert, cert, key) if IS_TLS[parts.scheme] else None
    user, given = (unquote(text or "", errors="surrogateescape") for text in (parts.username, parts.password))
    return Source(host, port, user, given or password, tls)


def _context(cacert: Path | None, cert: Path | None, key: Path | None) -> ssl.SSLContext:
    if (cert is None) != (key is None):
        raise ValueError("--source-cert and --source-key must be given together")
    try:
        context = ssl.create_default_context(cafile=cacert)
    except OSError as error:
        raise ValueError(f"{cacert} cannot be read as certificates in PEM: {error.strerror}") from None
    # From 3.13 on, Python rejects a CA without a key usage. `openssl req -x509` makes such CAs, and Redis accepts them.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    try:
        if cert is not None:
            context.load_cert_chain(cert, key, password="")
    except OSError as error:
        raise ValueError(f"{cert} and {key} cannot be read as certificate and key in PEM: {error.strerror}") from None
    return context


class Link:
    """An authenticated connection to the source. Its methods raise MigrationError and OSError."""

    def __init__(self, source: Source) -> None:
        self.socket = socket.create_connection((source.host, source.port), ANSWER_SECONDS)
        try:
            if source.tls is not None:
                self.socket = source.tls.wrap_socket(self.socket, server_hostname=source.host)
            self.buffer = Buffer(self.socket.recv)
            if source.user or source.password:
                self.ask("AUTH", *filter(None, [source.user]), source.password)
        except BaseException:
            self.close()
            raise

    def close(self) -> None:
        """Close the connection."""
        self.socket.close()

    def send(self, *words: str) -> None:
        """Send a command that gets no reply."""
        self.socket.sendall(encode_command([word.encode("utf-8", "surrogateescape") for word in words]))

    def ask(self, *words: str) -> str:
        """Send a command; return its status or bulk string."""
        self.send(*words)
        try:
            if self.buffer.peek(1) == b"$":
                return self.buffer.parse(bulk_at).decode("utf-8", "replace")
            reply = self.line()
        except TruncatedError:
            raise ConnectionResetError("it has closed the connection") from None
        except BadPayload:
            reply = ""
        if reply.startswith("-"):
            # The error for an unknown command quotes its arguments, which may be the password.
            text = reply[1:].partition(", with args")[0]
            hint = next((hint for start, hint in HINTS.items() if text.startswith(start)), "")
            raise MigrationError(f"it refuses {words[0]}: {text}{hint}")
        if not reply.startswith("+"):
            raise MigrationError("it does not speak the Redis protocol")
        return reply[1:]

    def line(self) -> str:
        """Return the next line that is not empty. A server sends empty ones while it prepares its RDB file."""
        while not (line := self.buffer.parse(line_at)):
            pass
        return line.decode("utf-8", "replace")
