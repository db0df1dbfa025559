"""A running Redis or Valkey server to import from: its URL, and a minimal client connection.

Guarantees: no message shows the password. With rediss://, the certificate and the host name are verified.
"""

from __future__ import annotations

import socket
import ssl
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final
from urllib.parse import unquote, urlsplit

import hiredis

from kvservice.migration.buffer import READ_BYTES, Buffer, line_at
from kvservice.migration.command_reader import bulk_at
from kvservice.migration.drain import Drain
from kvservice.migration.errors import MigrationError, TruncatedError
from kvservice.protocol.encoding import encode_command, encode_commands
from kvservice.rdb.strings import BadPayload

IS_TLS: Final = {"redis": False, "valkey": False, "rediss": True, "valkeys": True}
DEFAULT_PORT: Final = 6379
ANSWER_SECONDS: Final = 10.0
REPLY_SECONDS: Final = 60.0
"""DUMP of a key of several gigabytes takes this long."""
NOT_REDIS: Final = "it does not speak the Redis protocol"
CLOSED: Final = "it has closed the connection"
HINTS: Final = {
    "NOAUTH": "; give the password in --source-password-file",
    "NOPERM": "; the user needs +info +psync +replconf, or for a scan and for --verify ~* +@read +@connection +select "
    "+info +time +cluster|info, and from Redis 7 on also +function|list",
}
CHANGES: Final = "rdb_changes_since_last_save"
BUSY_STATES: Final = ("LOADING", "BUSY", "MASTERDOWN", "NOMASTERLINK", "TRYAGAIN", "ERR max number of clients")
"""How the errors begin that say nothing about the command, and end by themselves."""


class RefusedError(MigrationError):
    """The source has answered a command with an error."""

    def __init__(self, command: str, error: object) -> None:
        # The error for an unknown command quotes its arguments, which may be the password.
        self.text = str(error).partition(", with args")[0]
        self.command = command
        self.is_temporary = self.text.startswith(BUSY_STATES)
        hint = next((hint for start, hint in HINTS.items() if self.text.startswith(start)), "")
        super().__init__(f"it refuses {command}: {self.text}{hint}")


@dataclass(frozen=True, slots=True)
class Source:
    """Where a server is, and how to log in."""

    host: str
    port: int
    user: str
    password: str = field(repr=False)
    tls: ssl.SSLContext | None
    may_evict: bool = False
    """Whether the operator accepts that reading it makes it evict keys."""

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    def info(self) -> dict[str, str]:
        """Return the fields of one INFO reply. Raise MigrationError, OSError."""
        with closing(Link(self)) as link:
            return fields_of(link.ask("INFO"))


def fields_of(info: str) -> dict[str, str]:
    """Return the fields of an INFO reply."""
    return dict(line.split(":", 1) for line in info.splitlines() if ":" in line)


def change_count(fields: dict[str, str]) -> tuple[str | None, ...]:
    """Return what changes in INFO with each write, but not when a key expires. A save resets the count."""
    return tuple(map(fields.get, (CHANGES, "rdb_last_save_time")))


def check_server(source: Source, fields: dict[str, str]) -> None:
    """Raise MigrationError unless the server with this INFO is a Redis that has all slots. Raise OSError."""
    if "redan_version" in fields:
        raise MigrationError("it is a node of Redan; copy its data with `redan export` or `redan backup`")
    if fields.get("cluster_enabled") == "1":
        with closing(Link(source)) as link:
            if "cluster_size:1" not in link.ask("CLUSTER", "INFO").split():
                raise MigrationError("it is one shard of a Redis Cluster; import the RDB file of each primary")


@contextmanager
def naming(source: Source) -> Iterator[None]:
    """Prefix errors with the source's address."""
    try:
        yield
    except MigrationError as error:
        raise MigrationError(f"{source}: {error}") from None
    except OSError as error:
        hint = ""
        if isinstance(error, (ConnectionResetError, BrokenPipeError, TimeoutError, ssl.SSLError)):
            hint = "; a TLS port needs rediss://"
            if source.tls is not None:
                hint = "; check that the port has TLS, and --source-cacert, --source-cert and --source-key"
        raise MigrationError(f"{source}: {error.strerror or error}{hint}") from None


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
    # By default, Python rejects a CA without a key usage. `openssl req -x509` makes such CAs, and Redis accepts them.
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
        peer = socket.create_connection((source.host, source.port), ANSWER_SECONDS)
        self.socket: socket.socket | Drain = peer
        try:
            if source.tls is not None:
                self.socket = source.tls.wrap_socket(peer, server_hostname=source.host)
            self.buffer = Buffer(self.socket.recv)
            if source.user or source.password:
                self.ask("AUTH", *filter(None, [source.user]), source.password)
        except BaseException:
            self.close()
            raise

    def close(self) -> None:
        """Close the connection."""
        self.socket.close()

    def drain(self, heartbeat: bytes = b"", may_wait: Callable[[], bool] = lambda: False) -> None:
        """From now on, take what the source sends as soon as it arrives (migration/drain)."""
        assert not isinstance(self.socket, Drain)
        self.socket = Drain(self.socket, heartbeat, may_wait)
        self.buffer.read = self.socket.recv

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
            raise ConnectionResetError(CLOSED) from None
        except BadPayload:
            reply = ""
        if reply.startswith("-"):
            raise RefusedError(words[0], reply[1:])
        if not reply.startswith("+"):
            raise MigrationError(NOT_REDIS)
        return reply[1:]

    def line(self) -> str:
        """Return the next line that is not empty. A server sends empty ones while it prepares its RDB file."""
        while not (line := self.buffer.parse(line_at)):
            pass
        return line.decode("utf-8", "replace")


class Pipeline:
    """A connection to the source for replies of any type. Its methods raise MigrationError and OSError."""

    def __init__(self, source: Source, *, has_pushes: bool = False) -> None:
        link = Link(source)
        if has_pushes:
            link.drain()
        self._socket = link.socket
        self._socket.settimeout(REPLY_SECONDS)
        self._reader = hiredis.Reader(notEnoughData=...)

    def close(self) -> None:
        """Close the connection."""
        self._socket.close()

    def send(self, commands: Sequence[Sequence[bytes]]) -> None:
        """Send commands without waiting for their replies."""
        self._socket.sendall(encode_commands(commands))

    def receive(self) -> Any:
        """Return the next reply or push message. An error reply is returned as a ``hiredis.ReplyError``."""
        try:
            while (reply := self._reader.gets()) is ...:
                if not (received := self._socket.recv(READ_BYTES)):
                    raise ConnectionResetError(CLOSED)
                self._reader.feed(received)
        except hiredis.ProtocolError:
            raise MigrationError(NOT_REDIS) from None
        return reply

    def reply_to(self, command: str) -> Any:
        """Return the next reply. Raise RefusedError if it is an error."""
        if isinstance(reply := self.receive(), hiredis.ReplyError):
            raise RefusedError(command, reply)
        return reply

    def ask(self, command: str, *args: bytes) -> Any:
        """Run a command and return its reply. Raise RefusedError."""
        self.send([[*command.encode().split(), *args]])
        return self.reply_to(command)

    def replies(self, commands: Sequence[Sequence[bytes]]) -> list[Any]:
        """Run commands in one round trip. Return a lasting error as a RefusedError, and raise a temporary one."""
        self.send(commands)
        replies = [self.receive() for _ in commands]
        for at, reply in enumerate(replies):
            if isinstance(reply, hiredis.ReplyError):
                replies[at] = error = RefusedError(commands[at][0].decode(), reply)
                if error.is_temporary:
                    raise error
        return replies

    def info(self, *sections: bytes) -> dict[str, str]:
        """Return the fields of one INFO reply."""
        return fields_of(self.ask("INFO", *sections).decode("utf-8", "replace"))
