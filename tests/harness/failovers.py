"""Failovers of a cluster of real processes under load: the faults, and the checks that follow them.

In each failover, a fault deposes the leader, and another node must lead in a later term and acknowledge writes while
clients keep sending to all nodes. Then the fault is undone, and all nodes must catch up.

Guarantees: every wait has a timeout; if ``Trial`` exits with an error, the nodes' logs are saved in build/.
Leaves to the caller: choosing the faults and their order.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from random import Random
from types import TracebackType
from typing import Final, NamedTuple

import grpc

from kvservice.cluster.client import ClusterClient
from redan.cluster.v1 import cluster_pb2
from tests.harness.cluster_processes import ClusterNode, ClusterProcesses
from tests.harness.history import Connection, Load, Lost, Refused, keep
from tests.harness.links import Links
from tests.harness.process import POLL_S, TIMEOUT_S
from tests.harness.small_disk import fill

SMALL: Final = ("--wal-segment-bytes", "64kb", "--snapshot-every-bytes", "64kb")
"""Options that keep the log so short that a node needs a snapshot to catch up after a long downtime."""
ASK_S: Final = 1.0
DAMAGED_BYTES: Final = range(4096, 48 * 1024)
"""``damage_log`` waits until the size of the newest log segment is in this range: neither new nor almost full."""
PROMOTION_S: Final = 0.03
"""Roughly how long it takes to promote a learner to a voter, including the time to connect."""
SOME: Final = 25
"""The number of acknowledged writes to wait for before the cluster counts as available."""

Undo = Callable[[], None]
Fault = Callable[[ClusterNode], Undo]
"""Injects a fault at the leader and returns a function that undoes it."""


class Failover(NamedTuple):
    """A completed failover. ``gap_s`` is the longest time without an acknowledged write during it."""

    fault: str
    old: str
    new: str
    term: int
    gap_s: float

    def __str__(self) -> str:
        return f"{self.fault}: {self.old} -> {self.new} in term {self.term}, {self.gap_s * 1000:.0f} ms without a write"


def raft_of(node: ClusterNode) -> dict[str, str]:
    """Return a node's INFO raft fields; empty if it does not respond within a second."""
    try:
        connection = Connection(node, ASK_S)
    except OSError, KeyError:
        return {}
    try:
        text = connection.ask([b"INFO", b"raft"])
    except Refused, Lost:
        return {}
    finally:
        connection.close()
    assert isinstance(text, bytes)
    return dict(line.split(":", 1) for line in text.decode().splitlines() if ":" in line)


class Trial:
    """A cluster under load; use it as a context manager, and call ``conclude`` at the end."""

    def __init__(self, name: str, cluster: ClusterProcesses, seed: int = 1) -> None:
        self.name = name
        self.cluster = cluster
        self.failovers: list[Failover] = []
        self.away: set[str] = set()
        """Nodes that are not expected to answer now."""
        self.load = Load(name, self.serving, seed)

    def __enter__(self) -> Trial:
        self.cluster.__enter__()
        self.load.__enter__()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            self.load.stop()
        finally:
            self.cluster.__exit__(kind, error, trace)
            if kind is not None:
                for node in self.cluster.nodes.values():
                    for path in sorted(node.log_path.parent.glob("*.log")):
                        kept = keep(f"{self.name}-{node.name}-{path.name}", path.read_text())
                        print(f"a log of {node.name} is in {kept}")
            print(self)

    def __str__(self) -> str:
        gaps = sorted(one.gap_s for one in self.failovers)
        middle = f", {gaps[len(gaps) // 2] * 1000:.0f} ms in the middle, at most {gaps[-1] * 1000:.0f}" if gaps else ""
        return f"{self.name}: {len(self.failovers)} failovers{middle}; {self.load}"

    # ---- leadership

    def serving(self) -> list[ClusterNode]:
        """Return the running nodes that clients may connect to. The client threads call this too."""
        return [node for node in list(self.cluster.nodes.values()) if node.is_running and "resp" in node.addresses]

    def reachable(self) -> list[ClusterNode]:
        """Return the nodes that are expected to answer."""
        return [node for node in self.cluster.running() if node.name not in self.away]

    def leader(self, after_term: int = 0) -> tuple[ClusterNode, int]:
        """Wait until all reachable nodes agree on a leader in a term after ``after_term``; return it and its term."""
        deadline = time.monotonic() + TIMEOUT_S
        seen: Sequence[dict[str, str]] = ()
        while time.monotonic() < deadline:
            self.load.raise_failure()
            nodes = self.reachable()
            seen = [raft_of(node) for node in nodes]
            named = {(state.get("raft_leader", ""), int(state.get("raft_term", 0))) for state in seen}
            if len(named) == 1:
                name, term = named.pop()
                if term > after_term and name in {node.name for node in nodes}:
                    return self.cluster[name], term
            time.sleep(POLL_S)
        raise TimeoutError(f"no leader after term {after_term}: {seen}")

    def followers(self) -> list[ClusterNode]:
        """Return the nodes that are expected to answer and do not lead."""
        leader, _ = self.leader()
        return [node for node in self.reachable() if node is not leader]

    # ---- actions on the cluster

    def joining(self, name: str) -> ClusterNode:
        """Return a node, not started, that will join and stay a learner until the trial promotes it."""
        nodes = dict(self.cluster.nodes)
        node = self.cluster.joining(name, "--promote-learners", "no")
        # Client threads read the dict concurrently, so it is replaced with a new one.
        self.cluster.nodes = {**nodes, name: node}
        return node

    def start(self, node: ClusterNode) -> None:
        """Start a stopped node, and wait until it has caught up."""
        _start(node)
        self.wait_until_whole()

    def fail_over(self, fault: str, act: Fault) -> Failover:
        """Make the leader fail under load, wait for a new one, undo the fault, and wait until all nodes are healthy."""
        old, term = self.leader()
        self.load.wait_for(SOME)
        self.load.gap_s = 0.0
        undo = act(old)
        self.away.add(old.name)
        try:
            new, later = self.leader(after_term=term)
            self.load.wait_for(SOME)
            failover = Failover(fault, old.name, new.name, later, self.load.gap_s)
        finally:
            undo()
        print(failover)
        self.away.discard(old.name)
        self.failovers.append(failover)
        self.wait_until_whole()
        return failover

    def disturb(self, trouble: str, act: Fault) -> None:
        """Make a follower fail under load while the others serve, undo the fault, and wait until all are healthy."""
        follower = self.followers()[0]
        _, term = self.leader()
        self.load.gap_s = 0.0
        undo = act(follower)
        self.away.add(follower.name)
        try:
            self.load.wait_for(SOME)
            gap_ms = self.load.gap_s * 1000
        finally:
            undo()
        self.away.discard(follower.name)
        self.wait_until_whole()
        _, later = self.leader()
        print(f"follower {trouble}: {follower.name}, {later - term} later terms, {gap_ms:.0f} ms without a write")

    def wait_until_whole(self) -> None:
        """Wait until every running node has applied what the leader had committed, while the load goes on."""
        leader, _ = self.leader()
        goal = int(raft_of(leader).get("raft_commit_index", 0))
        for node in self.reachable():
            self._until(lambda node=node: self._has_applied(node, goal), f"{node.name} to apply {goal}")  # type: ignore[misc]

    def wait_until_well(self, node: ClusterNode) -> None:
        """Wait until a node has applied all that is committed so far. This also works while the leader changes."""
        goal = max(int(raft_of(one).get("raft_commit_index", 0)) for one in self.reachable())
        self._until(lambda: self._has_applied(node, goal), f"{node.name} to apply {goal}")

    def _has_applied(self, node: ClusterNode, goal: int) -> bool:
        state = raft_of(node)
        return int(state.get("raft_applied_index", 0)) >= goal and state.get("raft_quarantined") == "0"

    def _until(self, condition: Callable[[], bool], what: str) -> None:
        self.load.raise_failure()
        self.cluster.until(condition, what)
        self.load.raise_failure()

    # ---- final checks

    def conclude(self, failovers: int) -> None:
        """Stop the load, check what the clients recorded (see history.py), and compare the state of all nodes.

        ``failovers`` is the number of failovers that must have happened.
        """
        assert len(self.failovers) == failovers
        self.wait_until_whole()
        self.load.settle()
        leader, _ = self.leader()
        goal = int(raft_of(leader)["raft_last_index"])
        states: dict[int, dict[str, str]] = {}

        def agree() -> bool:
            # Nodes compute a new state digest only when they apply an entry whose timestamp is in a later second than
            # the previous entry's. An idle cluster would never compute one, so send a write.
            connection = Connection(leader)
            try:
                connection.ask([b"INCR", b"compared"])
            finally:
                connection.close()
            for node in self.reachable():
                state = raft_of(node)
                assert "diverged" not in state.get("raft_digest_state", ""), state
                index = int(state.get("raft_digest_index", 0))
                if index > goal:
                    states.setdefault(index, {})[node.name] = state["raft_digest"]
                    assert len(set(states[index].values())) == 1, f"other states at {index}: {states[index]}"
            return any(len(known) == len(self.reachable()) for known in states.values())

        self._until(agree, "the digests of all nodes at one index")


# ---- faults of the leader


def kill(node: ClusterNode) -> Undo:
    """Kill the process with SIGKILL; undoing it restarts the node."""
    node.kill()
    return lambda: _start(node)


def pause(node: ClusterNode) -> Undo:
    """Pause the process; when it resumes, it still believes that it is the leader."""
    node.pause()
    return node.resume


def stop_in_order(node: ClusterNode) -> Undo:
    """Stop the process gracefully; undoing it restarts the node."""
    assert node.stop() == 0
    return lambda: _start(node)


def kill_in_promotion(name: str, random: Random) -> Fault:
    """Return a fault: kill the leader at some point while it promotes a learner; undoing it restarts the node."""

    def act(node: ClusterNode) -> Undo:
        asking = threading.Thread(target=_promote, args=(node, name), daemon=True)
        asking.start()
        # A random delay, so that the kill comes anywhere from before the request to after its reply.
        time.sleep(PROMOTION_S * random.random())
        node.kill()
        asking.join(TIMEOUT_S)
        return lambda: _start(node)

    return act


def _promote(node: ClusterNode, name: str) -> None:
    with suppress(grpc.RpcError):
        client = ClusterClient([node.grpc_endpoint])
        client.ask(node.grpc_endpoint, "PromoteMember", cluster_pb2.PromoteMemberRequest(name=name), TIMEOUT_S)


def transfer(cluster: ClusterProcesses) -> Fault:
    """Return a planned leadership transfer, as an operator requests it, in the form of a fault."""

    def act(node: ClusterNode) -> Undo:
        successor = next(other for other in cluster.running() if other is not node)
        cluster.ctl("transfer", successor.name, at=node)
        return lambda: None

    return act


def lose_disk(cluster: ClusterProcesses) -> Fault:
    """Return a fault: kill the leader and delete its data directory; undoing it restarts the node without data."""

    def act(node: ClusterNode) -> Undo:
        node.kill()
        cluster.lose_disk(node)
        return lambda: _start(node)

    return act


def isolate(links: Links, cluster: ClusterProcesses, *, hears: bool = False, is_heard: bool = False) -> Fault:
    """Return a fault: cut the links between the leader and all other nodes.

    With ``hears``, the leader still receives their traffic. With ``is_heard``, they still receive the leader's.
    """

    def act(node: ClusterNode) -> Undo:
        for other in cluster.nodes:
            if other != node.name:
                if not is_heard:
                    links.cut(node.name, other)
                if not hears:
                    links.cut(other, node.name)
        return links.heal

    return act


def split(links: Links, trial: Trial) -> Fault:
    """Return a fault: partition the leader and one follower from all the others."""

    def act(node: ClusterNode) -> Undo:
        beside = next(other for other in trial.reachable() if other is not node)
        trial.away.add(beside.name)
        fewer = {node.name, beside.name}
        for one in fewer:
            for other in trial.cluster.nodes.keys() - fewer:
                links.cut(one, other)
                links.cut(other, one)

        def heal() -> None:
            links.heal()
            trial.away.discard(beside.name)

        return heal

    return act


def damage_log(trial: Trial) -> Fault:
    """Return a fault: kill the node and flip a bit in its log; undoing it restarts the node, which repairs the log."""

    def act(node: ClusterNode) -> Undo:
        # Recovery would take damage in the last record for a torn write. Wait until the segment has several records, so
        # that the bit in its middle belongs to an earlier one.
        trial.cluster.until(
            lambda: len(_newest_segment(node)[1]) in DAMAGED_BYTES,
            f"some kilobytes in the newest segment of {node.name}",
        )
        node.kill()
        flip_newest_segment(node)

        def repair() -> None:
            _start(node)
            assert node.has_said("damage_set_aside")
            # The node logs this on its next tick, which can be after it is ready.
            trial.cluster.until(lambda: node.has_said("quarantine_ended"), f"{node.name} to end its quarantine")

        return repair

    return act


def flip_newest_segment(node: ClusterNode) -> None:
    """Flip a bit in the middle of the log segment that a stopped node wrote last."""
    path, written = _newest_segment(node)
    with path.open("r+b") as file:
        file.seek(len(written) // 2)
        file.write(bytes([written[len(written) // 2] ^ 1]))


def _newest_segment(node: ClusterNode) -> tuple[Path, bytes]:
    """Return the path of the log segment that a node is writing to, and its content without the trailing zeros."""
    path = max((node.data_dir / "wal").glob("*.wal"))
    return path, path.read_bytes().rstrip(b"\0")


def remove(cluster: ClusterProcesses) -> Fault:
    """Return a fault: take the leader out of the cluster, as an operator does."""

    def act(node: ClusterNode) -> Undo:
        members = cluster.ctl("remove", node.name, at=node)
        assert node.name not in {row["name"] for row in members}
        return lambda: _forget(cluster, node)

    return act


def _forget(cluster: ClusterProcesses, node: ClusterNode) -> None:
    node.kill()
    # Client threads read the dict concurrently, so it is replaced with a new one.
    cluster.nodes = {name: one for name, one in cluster.nodes.items() if one is not node}


def fill_disk(disk: Path) -> Fault:
    """Return a fault: fill the small disk that holds the leader's data, so that it hands over."""

    def act(node: ClusterNode) -> Undo:
        return fill(disk).unlink

    return act


def _start(node: ClusterNode) -> None:
    # Forget the node's old addresses, so that clients do not connect to ports that another process may have taken.
    node.addresses = {}
    if node.log_path.exists():
        runs = len(list(node.log_path.parent.glob("*.log")))
        node.log_path.replace(node.log_path.with_name(f"run{runs}.log"))
    node.start()
