"""Histories of concurrent clients. The clients and their judges, Porcupine among them, are the program in go/."""

from __future__ import annotations

import json
import os
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from tests.checkers.checker import Checker
from tests.checkers.cluster import wait_for
from tests.checkers.plan import FOLLOWER_LEASE
from tests.checkers.resp import HOST
from tests.checkers.tools import HISTORIES

JUDGING_TIMEOUT_S = 300


class Histories(Checker):
    OPERATIONS_PER_SECOND_MIN = {
        "registers": 5,
        "list-append": 5,
        "late reads": 1,
        "bank": 1,
        "queues": 0.5,
        "streams": 1,
        "expiry": 1,
        "long writes": 1,
    }
    REQUIRED_FAULTS = ("pause-busy-leader",)

    def start(self) -> None:
        self._process = subprocess.Popen(
            [HISTORIES, "run", *self._flags()], stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT
        )
        self._reader = threading.Thread(target=self._read_results, daemon=True)
        self._other_output = b""
        self._reader.start()
        self.cluster.cleanup.enter_context(self._process)
        self.cluster.cleanup.callback(self._reader.join)
        self.cluster.cleanup.callback(self._process.kill)

    def _flags(self) -> list[str]:
        flags = {"seed": self.plan.seed, "folder": self.cluster.folder, "clocks-are-right": self.plan.clocks_are_right}
        flags["sharded"] = self.plan.shards > 1
        flags["readers"] = self.plan.read_mode == FOLLOWER_LEASE
        machines = [ports for shard in self.cluster.shards for ports in shard.machines]
        for plane in ("resp", "grpc"):
            port = f"{plane}_tls" if self.plan.tls else plane
            flags[plane] = ",".join(f"{HOST}:{getattr(ports, port)}" for ports in machines)
        if self.plan.shards > 1 and not self.plan.tls:
            flags["cluster"] = ",".join(f"{HOST}:{ports.cluster}" for ports in machines)
        flags["redis-8"] = self.cluster.has_redis_8()
        flags["documents"] = self.cluster.insist("COMMAND", "INFO", "FT.SEARCH") != [None]
        if files := self.cluster.certificate:
            flags |= {"tls-cert": files.certificate, "tls-key": files.key, "tls-ca": files.authority}
        return [f"-{name}={value}" for name, value in flags.items()]

    def _read_results(self) -> None:
        for line in self._process.stdout:
            if not line.startswith(b'{"'):
                self._other_output += line
            elif "violation" in (result := json.loads(line)):
                self.report.add_violation(result["violation"], result["text"])
            else:
                self.count(result["workload"], result["operations"])
                self.report.notes.append(f"{result['workload']}: {result['text']}")

    @contextmanager
    def during_long_fault(self) -> Iterator[None]:
        self._tell_clients(b"a long fault begins\n")
        yield
        self._tell_clients(b"it has ended\n")

    def _tell_clients(self, line: bytes) -> None:
        # If they have failed, `stop` reports why.
        with suppress(BrokenPipeError):
            os.write(self._process.stdin.fileno(), line)

    def stop(self) -> None:
        self._process.stdin.close()
        self._reader.join(JUDGING_TIMEOUT_S)
        if self._reader.is_alive():
            self.report.add_violation("client failed", f"no verdict within {JUDGING_TIMEOUT_S} s")
        elif self._process.wait() != 0:
            self.report.add_violation("client failed", self._other_output.decode(errors="replace")[:2500])

    def judge(self) -> None:
        if "documents" in self.report.operations:
            self.OPERATIONS_PER_SECOND_MIN = self.OPERATIONS_PER_SECOND_MIN | {"documents": 1}
        if self.plan.shards > 1 and not self.plan.tls and not self.report.operations["redirections"]:
            self.report.add_violation("too few operations", "no client has followed MOVED")
        # Nodes leave expired keys out of their digests, each by its own clock.
        wait_for(lambda: not self.cluster.insist("KEYS", "expiring:*"), "the last keys to expire")
        self.cluster.insist("DEL", "no such key")
        for shard in self.cluster.shards:
            shard.wait_until_applied(shard.nodes)


class LateReads(Histories):
    """Only the workload of go/late_reads.go, which says why."""

    OPERATIONS_PER_SECOND_MIN = {"late reads": 5}
    SHARE_OF_TIME = 0.4
    ONLY_FAULTS = ("pause-leader", "isolate-leader", "cut-one-way")

    def _flags(self) -> list[str]:
        return [*super()._flags(), "-only-late-reads"]
