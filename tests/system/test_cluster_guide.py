"""The guides' commands start a cluster, replace a machine and restore a backup."""

from __future__ import annotations

import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.harness.cluster_processes import free_ports
from tests.harness.manual import section, shell
from tests.harness.waiting import until

CLUSTER, BACKUP = "docs/guides/cluster.md", "docs/guides/backup.md"


def lines(page: str, heading: str) -> list[str]:
    """Return the commands in all code blocks of a section."""
    blocks = section(page, heading).replace("\\\n", "").split("```")[1::2]
    return [line.strip() for block in blocks for line in block.strip().splitlines()]


class Machines:
    """Runs commands as if on host1 to host4, each of which is a loopback address and a data directory."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.ports = dict(zip(("6379", "7400", "7401"), free_ports(3), strict=True))
        self.nodes: dict[int, subprocess.Popen[bytes]] = {}

    def local(self, line: str, host: int) -> str:
        line = line.replace("0.0.0.0", f"host{host}").replace("/var/lib/redan", f"data{host}")
        line = line.replace("/etc/redan", "etc").replace("/backups/", "")
        return re.sub(r"host(\d):(\d+)", lambda found: f"127.0.0.{found[1]}:{self.ports[found[2]]}", line)

    def run(self, line: str) -> str:
        variables, _ = lines(CLUSTER, "Check the status")
        return shell(self.local(f"{variables}; {line}", 1), self.folder)

    def serve(self, line: str, host: int) -> None:
        _, *arguments = shlex.split(self.local(line, host))
        with (self.folder / f"log{host}").open("w") as log:
            command = [sys.executable, "-m", "kvservice", *arguments, "--admin-addr", "127.0.0.1:0"]
            self.nodes[host] = subprocess.Popen(command, cwd=self.folder, stderr=log)

    def until_logged(self, event: str, host: int) -> None:
        log = self.folder / f"log{host}"
        until(lambda: event in log.read_text(), log.read_text)

    def lose(self, *hosts: int) -> None:
        for host in hosts:
            with self.nodes.pop(host) as node:
                node.kill()
            shutil.rmtree(self.folder / f"data{host}", ignore_errors=True)

    def add_node(self) -> None:
        self.serve(lines(CLUSTER, "Add a node")[0], 4)
        self.until_logged("cluster_entered", 4)

    def healthy_voters(self) -> list[str]:
        _, status = lines(CLUSTER, "Check the status")
        table = until(lambda: self.run(status), "a healthy cluster", ignoring=(AssertionError,))
        return re.findall(r"^(n\d) .*\b(?:leader|follower)\b", table, re.MULTILINE)


@pytest.fixture
def machines(tmp_path: Path) -> Iterator[Machines]:
    made = Machines(tmp_path)
    yield made
    made.lose(*made.nodes)


@pytest.mark.nightly
def test_commands_in_guides_start_cluster_replace_machine_and_restore_backup(machines: Machines) -> None:
    *credentials, serve = lines(CLUSTER, "Start three nodes")
    machines.run(" && ".join(credentials))
    for host in (1, 2, 3):
        machines.serve(serve.replace("--name n1", f"--name n{host}"), host)
    assert machines.healthy_voters() == ["n1", "n2", "n3"]
    put, read, transaction = lines("docs/guides/run.md", "Use the command line")[:3]
    machines.run(f"{put} && {transaction}")

    machines.lose(3)
    machines.run(*lines(CLUSTER, "Remove a node"))
    machines.add_node()
    until(lambda: machines.healthy_voters() == ["n1", "n2", "n4"], "the new node to vote")

    machines.run(*lines(BACKUP, "Back up"))
    machines.lose(1, 2, 4)
    restore, serve = lines(BACKUP, "Restore")
    machines.run(restore)
    machines.serve(serve, 1)
    machines.until_logged("node_ready", 1)
    machines.add_node()
    _, promote = lines(CLUSTER, "Add a node")
    machines.run(promote)
    assert machines.healthy_voters() == ["n1", "n4"]
    assert "Ann" in machines.run(read)
