"""Further shards beside a cluster, and an operator who adds and removes them for as long as the clients run."""

from __future__ import annotations

import threading
from binascii import crc_hqx
from random import Random

import grpc

from redan.shard.v1 import shard_pb2, shard_pb2_grpc
from tests.checkers.cluster import Cluster, StuckError, wait_for
from tests.checkers.plan import Report

SLOTS = 16384
BUSY_SLOTS = [crc_hqx(tag, 0) % SLOTS for tag in b"queue account stream counter versioned long a b c".split()]
"""Of the keys that the workloads use for a whole run. A rebalance would leave some of them on shard 0."""
UNFIT_FAULTS = ("clock", "fall-behind", "replace-member", "pause-busy-leader")
"""Slots do not move between wrong clocks. The others write to, or name, the members of one cluster."""


def ask(home: Cluster, method: str, request):
    """Return the response of the first node of shard 0 that has one; None if none has."""
    for node in home.nodes:
        with home.channel(node.ports) as channel:
            try:
                return getattr(shard_pb2_grpc.ShardServiceStub(channel), method)(request, timeout=10)
            except grpc.RpcError:
                continue
    return None


def found_shards(home: Cluster) -> None:
    """Prepare a running cluster, and start the other shards of its plan. They own nothing yet."""
    wait_for(lambda: ask(home, "PrepareShards", shard_pb2.PrepareShardsRequest()) is not None, "shard prepare")
    for number in range(1, home.plan.shards):
        folder = home.folder / f"shard{number}"
        folder.mkdir()
        shard = Cluster(home.plan, folder, home.cleanup, with_proxy=home.proxy is not None)
        shard.certificate = home.certificate
        shard.shard_flags = ["--shard", str(number), "--home", ",".join(map(home.peer_address, home.nodes))]
        home.shards.append(shard)
        shard.found()


class Operator:
    """Adds and removes shards, and moves the busy slots. Now and then it replaces a plan that is not done yet."""

    def __init__(self, home: Cluster, report: Report):
        self._home, self._report = home, report
        self._random = Random(f"shards {home.plan.seed}")
        self._count = 1
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        home.cleanup.callback(self._stopping.set)
        self._thread.start()

    def stop(self) -> None:
        """Wait until the last plan is done, and check that each slot has one owner."""
        self._stopping.set()
        self._thread.join()
        listed = self._change({"rebalance": {"shards": self._count}}, waits=True)
        owned = sorted(slot for shard in listed.shards for it in shard.slots for slot in range(it.first, it.last + 1))
        if owned != list(range(SLOTS)):
            self._report.add_violation("wrong ownership", str(listed))

    def _run(self) -> None:
        most = self._home.plan.shards
        try:
            while not self._stopping.is_set():
                before = self._count
                self._count = count = self._random.choice([n for n in range(1, most + 1) if n != before])
                waits = self._report.faults["remove-shard"] == 0 or self._random.random() < 0.7
                self._change({"rebalance": {"shards": count}}, waits=waits)
                if waits:
                    self._report.faults["add-shard" if count > before else "remove-shard"] += 1
                self._stopping.wait(self._random.random())
                for target in self._random.sample(range(count), 2) if waits and count > 1 else ():
                    slots = [{"first": slot, "last": slot} for slot in BUSY_SLOTS]
                    self._change({"move": {"slots": slots, "to": target}}, waits=True)
                    self._report.faults["move-busy-slots"] += 1
        except StuckError as error:
            self._report.add_violation("plan is stuck", f"{error}: {self._listed()}")

    def _listed(self):
        return ask(self._home, "ListShards", shard_pb2.ListShardsRequest())

    def _change(self, change: dict, *, waits: bool):
        request = shard_pb2.PlanShardsRequest(**change, allow_pause=True)
        [planned] = wait_for(lambda: [*filter(None, [ask(self._home, "PlanShards", request)])], f"the plan {change}")
        listed = None

        def after_progress():
            now = self._listed()
            if now is None or now.goal_version < planned.goal_version:
                return None
            return now if now.is_done or listed is None or now.slots_to_move < listed.slots_to_move else None

        # Only a standstill counts as stuck, since a whole plan may take minutes on a busy machine.
        while waits and not (listed and listed.is_done):
            listed = wait_for(after_progress, f"the plan {change} to move a slot")
        return listed
