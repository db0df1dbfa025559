"""The state of a node's standard error does not affect its clients."""

import os
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO, Final

import pytest

from tests.harness.cluster_processes import free_ports
from tests.harness.process import PLANES, POLL_S, ROOT, TIMEOUT_S


@pytest.fixture
def unread() -> Iterator[BinaryIO]:
    """A pipe that is full and that nobody reads."""
    reader, writer = os.pipe()
    os.set_blocking(writer, False)
    try:
        while True:
            os.write(writer, bytes(4096))
    except BlockingIOError:
        os.set_blocking(writer, True)
    with open(reader, "rb"), open(writer, "wb") as end:
        yield end


@pytest.fixture
def full() -> Iterator[BinaryIO]:
    """A disk without room."""
    with open("/dev/full", "wb") as end:
        yield end


@pytest.fixture
def closed() -> None:
    """No standard error at all."""


SERVE: Final = (sys.executable, "-m", "kvservice", "serve", "--log-level", "debug")


@pytest.mark.parametrize("standard_error", ["unread", "full", "closed"])
def test_node_serves_and_stops_with_blocked_full_or_closed_stderr(
    standard_error: str, request: pytest.FixtureRequest, tmp_path: Path
) -> None:
    end: BinaryIO | None = request.getfixturevalue(standard_error)
    address = ("127.0.0.1", free_ports(1)[0])
    addresses = [word for plane in PLANES[1:] for word in (f"--{plane}-addr", "127.0.0.1:0")]
    command = [*SERVE, "--data-dir", str(tmp_path / "data"), "--resp-addr", f"127.0.0.1:{address[1]}", *addresses]
    if end is None:
        command = ["sh", "-c", 'exec "$@" 0<&- 1>&- 2>&-', "sh", *command]
    node = subprocess.Popen(command, cwd=ROOT, stderr=end)
    try:
        with connected(address, node) as client, client.makefile("rb") as replies:
            # Each change of a setting is a line of the log.
            changes = [b"CONFIG SET slowlog-max-len %d\r\n" % length for length in range(1, 1001)]
            client.sendall(b"".join([*changes, b"PING\r\n"]))
            while (reply := replies.readline()) != b"+PONG\r\n":
                assert reply, "the node has closed the connection"
        node.terminate()
        assert node.wait(TIMEOUT_S) == 0
    finally:
        node.kill()
        node.wait()


def connected(address: tuple[str, int], node: subprocess.Popen[bytes]) -> socket.socket:
    """Return a connection to a node that is starting, once it answers that it has loaded its data."""
    deadline = time.monotonic() + TIMEOUT_S
    while time.monotonic() < deadline and node.poll() is None:
        try:
            client = socket.create_connection(address, TIMEOUT_S)
        except ConnectionRefusedError:
            time.sleep(POLL_S)
            continue
        client.sendall(b"GET k\r\n")
        if client.recv(100) == b"$-1\r\n":
            return client
        client.close()
    raise AssertionError(f"nobody serves at {address}; exit code {node.poll()}")
