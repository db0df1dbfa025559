"""Shards of Redan with their defaults, as child processes whose nodes all have a cluster port."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Sequence
from contextlib import ExitStack

from bench.lib.clusters import RedanCluster
from bench.lib.load import RUN_SECONDS_MAX
from bench.lib.report import ROOT
from bench.lib.servers import free_port


class RedanShard(RedanCluster):
    """The nodes of one shard."""

    def __init__(self, nodes: int, options: Sequence[str] = ()) -> None:
        super().__init__(nodes, options)
        self.cluster_ports = [free_port() for _ in self.numbers]

    def command(self, number: int) -> list[str]:
        """Return the command line of a node."""
        return [*super().command(number), "--cluster-addr", f"127.0.0.1:{self.cluster_ports[number]}"]

    def ctl(self, *words: str) -> str:
        """Run `redan ctl shard`; return its output. Raise RuntimeError."""
        command = [sys.executable, "-m", "kvservice", "ctl", "shard", *words, "--endpoint", self.endpoints[0]]
        done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False, timeout=RUN_SECONDS_MAX)
        if done.returncode:
            raise RuntimeError(f"redan ctl shard {words[0]} failed: {done.stderr}")
        return done.stdout


def start_shards(stack: ExitStack, count: int, nodes: int) -> list[RedanShard]:
    """Start shards with equally many slots."""
    home = stack.enter_context(RedanShard(nodes))
    home.start()
    home.ctl("prepare")
    addresses = ",".join(f"127.0.0.1:{port}" for port in home.peer_ports)
    others = [
        stack.enter_context(RedanShard(nodes, ["--shard", str(number), "--home", addresses]))
        for number in range(1, count)
    ]
    for shard in others:
        for number in shard.numbers:
            shard.start_node(number)
    home.ctl("rebalance", "--shards", str(count))
    return [home, *others]
