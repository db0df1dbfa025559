"""A small RESP2 client that repeats nothing and converts nothing."""

from __future__ import annotations

import io
import socket
import ssl
import time
from collections.abc import Callable
from random import Random
from typing import NamedTuple

HOST = "127.0.0.1"
# Much longer than any fault lasts, so a command that gets no reply in this time was forgotten.
REPLY_TIMEOUT_S = 60.0


class ErrorReply(NamedTuple):
    text: str


def is_caused_by_a_fault(reply) -> bool:
    if not isinstance(reply, ErrorReply):
        return False
    # As in Redis, a refused EXEC wraps the reason.
    reason = reply.text.removeprefix("EXECABORT Transaction discarded because of: ")
    return reason.startswith(("UNKNOWN", "CLUSTERDOWN", "TRYAGAIN", "LOADING"))


def encode(command) -> bytes:
    words = [word if isinstance(word, bytes) else str(word).encode() for word in command]
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words)


class _ReaderWithoutTimeout(io.RawIOBase):
    """Calls a function between attempts to receive. A second thread could not send: TLS sockets are not thread-safe."""

    def __init__(self, peer: socket.socket, interval_s: float, meanwhile: Callable[[], None]):
        self._peer = peer
        self._interval_s = interval_s
        self._meanwhile = meanwhile

    def readable(self) -> bool:
        return True

    def readinto(self, buffer) -> int:
        while True:
            self._peer.settimeout(self._interval_s)
            try:
                return self._peer.recv_into(buffer)
            except TimeoutError:
                pass
            finally:
                self._peer.settimeout(None)
            self._meanwhile()


class Connection:
    """Every method raises OSError if the connection ends, and TimeoutError if a reply does not come."""

    def __init__(self, port: int, tls: ssl.SSLContext | None = None, timeout_s: float = REPLY_TIMEOUT_S):
        self._socket = socket.create_connection((HOST, port), timeout_s)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if tls is not None:
            self._socket = tls.wrap_socket(self._socket, server_hostname=HOST)
        self._reader = self._socket.makefile("rb")

    def __enter__(self) -> Connection:
        return self

    def __exit__(self, *_error) -> None:
        self._reader.close()
        self._socket.close()

    def wait_without_timeout(self, interval_s: float, meanwhile: Callable[[], None]) -> None:
        """From now on, wait for a reply as long as it takes, and call a function after each interval of silence."""
        self._reader.close()
        self._reader = io.BufferedReader(_ReaderWithoutTimeout(self._socket, interval_s, meanwhile))

    def call(self, *command):
        return self.pipeline([command])[0]

    def pipeline(self, commands, cutting: Random | None = None) -> list:
        self.send(commands, cutting)
        return [self.read() for _ in commands]

    def send(self, commands, cutting: Random | None = None) -> None:
        """Send commands in one write, or cut at random bytes into several."""
        data = b"".join(map(encode, commands))
        start = 0
        if cutting is not None:
            for end in sorted(cutting.randrange(len(data)) for _ in range(cutting.choice([0, 0, 1, 4]))):
                self._socket.sendall(data[start:end])
                start = end
                time.sleep(cutting.choice([0, 0.0003, 0.002]))
        self._socket.sendall(data[start:])

    def send_bytes(self, data: bytes) -> None:
        self._socket.sendall(data)

    def read(self):
        line = self._reader.readline()
        if not line.endswith(b"\r\n"):
            raise ConnectionError("the connection ended")
        kind, text = line[:1], line[1:-2]
        if kind == b"+":
            return text
        if kind == b"-":
            return ErrorReply(text.decode(errors="replace"))
        if kind not in b":$*":
            raise ValueError(f"malformed reply {line!r}")
        number = int(text)
        if kind == b":":
            return number
        if number < 0:
            return None
        if kind == b"*":
            return [self.read() for _ in range(number)]
        bulk = self._reader.read(number + 2)
        if len(bulk) < number + 2:
            raise ConnectionError("the connection ended")
        return bulk[:-2]
