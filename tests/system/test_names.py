"""Host names from /etc/hosts are resolved even while no DNS server answers."""

from __future__ import annotations

import os
import shutil
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from tests.harness.process import ROOT, TIMEOUT_S, NodeProcess

NAME = "redan-by-name"
SILENT = f"127.77.0.{os.getpid() % 250 + 1}"
"""Of this process, as tests run side by side."""
ENTER = 'mount --bind "$0/hosts" /etc/hosts && mount --bind "$0/resolv.conf" /etc/resolv.conf && exec "$@"'
CLIENT = """
import sys
from redan_client import Client
with Client(sys.argv[1]) as client:
    client.set("k", "v")
    print(client.get("k"))
"""
CALLERS = {
    "redan ctl": (["-m", "kvservice", "ctl", "status", "--endpoint"], "n1"),
    "the Python client": (["-c", CLIENT], "v"),
}


@pytest.mark.parametrize("caller", CALLERS)
def test_clients_resolve_name_from_hosts_file_while_dns_server_is_silent(tmp_path: Path, caller: str) -> None:
    (tmp_path / "hosts").write_text(f"127.0.0.1 localhost {NAME}\n")
    (tmp_path / "resolv.conf").write_text(f"nameserver {SILENT}\n")
    within = ["unshare", "--mount", "sh", "-c", ENTER, str(tmp_path)]
    if not shutil.which("unshare") or subprocess.run([*within, "true"], check=False, capture_output=True).returncode:
        pytest.skip("names need a mount namespace, and this user may have none")
    arguments, expected = CALLERS[caller]
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as server, NodeProcess(tmp_path) as node:
        server.bind((SILENT, 53))
        command = [*within, sys.executable, *arguments, f"{NAME}:{node.addresses['grpc'][1]}"]
        ended = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
    assert expected in ended.stdout, ended.stderr
