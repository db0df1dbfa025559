"""Gives the shards of a new local cluster their slots, with the commands that an operator would run.

Guarantees: no call blocks. A directory is set up only once, so that a restart keeps the slots where the user put them.
Leaves to the caller: calling ``poll`` until it returns True, and ``stop`` at the end (cli/dev).
"""

from __future__ import annotations

import os
import subprocess
import sys

from kvservice.cli.connection import PASSWORD_VARIABLE
from kvservice.cli.local_cluster import HOST, LocalCluster


class ShardSetup:
    """Runs `redan ctl shard prepare` and `rebalance`, each until it succeeds."""

    def __init__(self, cluster: LocalCluster, password: str) -> None:
        self._home = [node for node in cluster.nodes if not node.shard]
        self._marker = cluster.directory / "shards-set-up"
        self.log_path = cluster.directory / "shards.log"
        endpoint = ["--endpoint", f"{HOST}:{self._home[0].ports['grpc']}"]
        self.commands = [
            ["ctl", "shard", "prepare", *endpoint],
            ["ctl", "shard", "rebalance", "--shards", str(cluster.shards), *endpoint],
        ]
        """The arguments of the commands that have not succeeded yet."""
        if not cluster.shards or self._marker.exists():
            self.commands.clear()
        # With a user's name, the password may have any characters.
        self._environ = {
            **os.environ,
            **({"REDANCTL_USER": "default", PASSWORD_VARIABLE: password} if password else {}),
        }
        self._process: subprocess.Popen[bytes] | None = None

    def poll(self) -> bool:
        """Start the next command if none is running; return whether all have succeeded."""
        if self._process is not None and self._process.poll() is not None:
            if self._process.returncode == 0:
                del self.commands[0]
                if not self.commands:
                    self._marker.touch()
            self._process = None
        if self.commands and self._process is None and all(node.is_ready() for node in self._home):
            with self.log_path.open("wb") as log:
                command = [sys.executable, "-P", "-m", "kvservice", *self.commands[0]]
                self._process = subprocess.Popen(
                    command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=self._environ, start_new_session=True
                )
        return not self.commands

    def stop(self) -> None:
        """End the command that is running. A plan that it has written goes on."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()
