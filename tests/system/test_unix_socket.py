"""The Unix domain socket behaves as it does in Redis."""

from __future__ import annotations

import socket
import stat
import subprocess
from pathlib import Path

import pytest
import redis

from tests.harness.process import TIMEOUT_S, NodeProcess


def client_at(path: Path) -> redis.Redis:
    return redis.Redis(unix_socket_path=str(path), socket_timeout=TIMEOUT_S)


def test_unix_socket_clients_are_served_and_listed_as_in_redis(tmp_path: Path) -> None:
    path = tmp_path / "redan.sock"
    node = NodeProcess(
        tmp_path, "--unixsocket", str(path), "--unixsocketperm", "700", "--enable-debug-command", "local"
    )
    with node, client_at(path) as client:
        assert stat.S_IMODE(path.stat().st_mode) == 0o700
        assert client.set("k", b"v" * 1_000_000)
        assert client.get("k") == b"v" * 1_000_000
        [line] = client.client_list()
        assert (line["addr"], line["laddr"], line["flags"]) == (f"{path}:0", f"{path}:0", "U")
        assert client.config_get("unixsocket*") == {"unixsocket": str(path), "unixsocketperm": "700"}
        assert client.execute_command("DEBUG", "SLEEP", "0") == b"OK"
        said = subprocess.run(
            ["redis-cli", "-s", str(path), "PING"], capture_output=True, timeout=TIMEOUT_S, check=True
        )
        assert said.stdout == b"PONG\n"
        assert node.stop() == 0
        assert not path.exists()


def test_stale_unix_socket_of_killed_node_is_replaced_at_restart(tmp_path: Path) -> None:
    path = tmp_path / "redan.sock"
    with NodeProcess(tmp_path, "--unixsocket", str(path)) as node:
        node.kill()
        assert path.is_socket()
        node.start()
        with client_at(path) as client:
            assert client.ping()


def test_node_refuses_unix_socket_path_taken_by_live_socket_or_regular_file(tmp_path: Path) -> None:
    path, file = tmp_path / "other.sock", tmp_path / "notes.txt"
    file.write_text("kept")
    with socket.socket(socket.AF_UNIX) as other:
        other.bind(str(path))
        other.listen()
        for taken in (path, file):
            with pytest.raises(RuntimeError, match=r"cannot listen at .*: somebody has it"):
                NodeProcess(tmp_path, "--unixsocket", str(taken)).start()
        assert path.is_socket()
    assert file.read_text() == "kept"
