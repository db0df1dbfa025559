"""A real Redis or Valkey server, whose replies the tests compare with ours.

``Oracle()`` starts the Redis 7.0 that `make install` installs. The tests of `make test` may use no other server.
`make servers` installs the newer ones, such as ``Oracle(server=REDIS_8_8)``. A test that uses one of those must have
the pytest marker ``tools``.

Guarantees: ``send`` writes all commands at once and returns one raw RESP2 reply for each, or raises within the timeout.
Leaves to the caller: sending FLUSHALL between test cases.
"""

from __future__ import annotations

import socket
import subprocess
import tempfile
import time
from pathlib import Path
from types import TracebackType
from typing import NamedTuple, Protocol

import pytest

from tests.harness.resp2 import IncompleteError, bulk_of, encode_command, end_of_element

VERSION_FIELDS = ("redis_version:", "valkey_version:")
TIMEOUT_S = 20.0
READ_BYTES = 1 << 18
BUILD = Path(__file__).resolve().parents[2] / "build"
RECORDED = Path(__file__).resolve().parents[1] / "recorded"
"""The recorded replies of the newer servers, in a folder for each."""


class Server(NamedTuple):
    """A Redis or Valkey binary to compare with."""

    name: str
    version: tuple[int, int]
    path: Path


REDIS_7_0 = Server("redis-7.0", (7, 0), BUILD / "test-tools/redis/bin/redis-server")
REDIS_7_2 = Server("redis-7.2", (7, 2), BUILD / "checker-tools/redis/bin/redis-server")
REDIS_8_8 = Server("redis-8.8", (8, 8), BUILD / "bench-tools/redis/bin/redis-server")
VALKEY_9_1 = Server("valkey-9.1", (9, 1), BUILD / "bench-tools/valkey/bin/valkey-server")
NEWER_SERVERS = (REDIS_7_2, REDIS_8_8, VALKEY_9_1)
REDIS_SERVER = str(REDIS_7_0.path) if REDIS_7_0.path.exists() else None


class Conversation(Protocol):
    """Anything that runs commands: a redis-server, a Redan server, or our handlers in this process."""

    def send(self, commands: list[list[bytes]]) -> list[bytes]:
        """Run commands in order; return one raw RESP2 reply for each."""


class Connection:
    """A blocking RESP2 connection."""

    def __init__(self, peer: socket.socket) -> None:
        self.socket = peer
        self.socket.settimeout(TIMEOUT_S)
        self._received = bytearray()

    def send(self, commands: list[list[bytes]]) -> list[bytes]:
        """Run commands in order; return one raw RESP2 reply for each."""
        self.socket.sendall(b"".join(map(encode_command, commands)))
        return [self.receive() for _ in commands]

    def receive(self) -> bytes:
        """Return the next raw RESP2 reply."""
        # Counting elements keeps a long reply from being parsed again each time that more of it arrives.
        end, elements_left = 0, 1
        while elements_left:
            try:
                end, count = end_of_element(self._received, end)
            except IncompleteError:
                chunk = self.socket.recv(READ_BYTES)
                if not chunk:
                    raise ConnectionResetError("closed within a reply") from None
                self._received += chunk
            else:
                elements_left += count - 1
        reply = bytes(self._received[:end])
        del self._received[:end]
        return reply


class Oracle:
    """A private Redis or Valkey process on a Unix socket, without persistence. Use it as a context manager."""

    def __init__(self, *options: str, server: Server = REDIS_7_0, environment: dict[str, str] | None = None) -> None:
        if not server.path.exists():
            pytest.skip(f"{server.name} is not installed; run `make install servers`")
        self.server = server
        self.folder = tempfile.TemporaryDirectory(prefix="oracle-")
        path = Path(self.folder.name) / "redis.sock"
        command = [server.path, "--port", "0", "--unixsocket", str(path), "--save", "", "--appendonly", "no"]
        self.process = subprocess.Popen(
            [*command, "--dir", self.folder.name, *options],
            env=environment,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        try:
            self.connection = Connection(self._connected(path))
            fields = bulk_of(self.send([[b"INFO", b"server"]])[0]).decode().split("\r\n")
            # Take the last version field: Valkey reports redis_version 7.2 first, and then its own valkey_version.
            *_, version = (field.partition(":")[2] for field in fields if field.startswith(VERSION_FIELDS))
            self.version = tuple(map(int, version.split(".")))
        except BaseException:
            self.close()
            raise

    def connect(self) -> Connection:
        """Return another connection, which the caller closes."""
        return Connection(self._connected(Path(self.folder.name) / "redis.sock"))

    def _connected(self, path: Path) -> socket.socket:
        deadline = time.monotonic() + TIMEOUT_S
        while time.monotonic() < deadline:
            assert self.process.poll() is None, "redis-server stopped"
            peer = socket.socket(socket.AF_UNIX)
            try:
                peer.connect(str(path))
            except OSError:
                peer.close()
                time.sleep(0.01)
                continue
            return peer
        raise TimeoutError("redis-server does not listen")

    def send(self, commands: list[list[bytes]]) -> list[bytes]:
        """Run commands in order; return one raw RESP2 reply for each."""
        return self.connection.send(commands)

    def close(self) -> None:
        """Stop the server and remove its folder."""
        if hasattr(self, "connection"):
            self.connection.socket.close()
        self.process.kill()
        self.process.wait(TIMEOUT_S)
        self.folder.cleanup()

    def __enter__(self) -> Oracle:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()
