"""The faults. Each one ends by itself, and returns False if it is known to have had no effect."""

from __future__ import annotations

import shutil
import signal
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from random import Random

import grpc

from redan.cluster.v1 import cluster_pb2, cluster_pb2_grpc
from redan.repair.v1 import repair_pb2, repair_pb2_grpc
from tests.checkers import busy_pause
from tests.checkers.cluster import Cluster, Node, wait_for
from tests.checkers.plan import Report
from tests.checkers.resp import ErrorReply

# The leader forgets the watches of a node that it has not heard of for ten seconds.
LONG_PAUSE_S = 13.0
LEADER_WAIT_S = 2.0
# A leader keeps 64 MiB of log for a node that is behind. DEL changes nothing, and is taken also when memory is full.
BALLAST = ["DEL", *[b"x" * 60_000] * 18]
BALLAST_COUNT = 68
CLOCK_OFFSETS_S = (-30, -3, -0.5, 0.5, 3, 30)
SHARD_OFFSETS_S = (-0.3, 0, 0.3)
ODD_KEYS = 40


class Injector:
    def __init__(self, cluster: Cluster, random: Random, shards: list[Cluster], report: Report):
        self.report = report
        self.cluster = cluster
        self.shards = shards
        self.random = random
        self.victim = ""
        """The node that the last fault was aimed at."""

    def leader(self) -> Node:
        return self._aim_at(self.cluster.leader())

    def follower(self) -> Node:
        return self._aim_at(self.random.choice(self.cluster.others(self.cluster.leader())))

    def any_node(self) -> Node:
        return self.random.choice([self.leader, self.follower])()

    def _aim_at(self, node: Node) -> Node:
        self.victim = node.name
        return node

    def a_while(self) -> float:
        """Return a time that is mostly long enough for an election, and sometimes for clients to be refused."""
        return self.random.uniform(0.6, 3)

    # Processes

    def kill(self, node: Node) -> bool:
        node.kill()
        time.sleep(self.random.random())
        self.cluster.start(node)
        return True

    def kill_all(self) -> bool:
        self.cluster.restart_all()
        return True

    def restart(self, node: Node) -> bool:
        node.stop()
        self.cluster.start(node)
        return True

    def pause(self, node: Node, seconds: float) -> bool:
        node.process.send_signal(signal.SIGSTOP)
        time.sleep(seconds)
        node.process.send_signal(signal.SIGCONT)
        return True

    def pause_amid_reads(self, node: Node) -> bool:
        try:
            replies = busy_pause.replies_after_pause(node, self.random.choice(self.cluster.others(node)))
        except TimeoutError:
            self.report.add_violation("no reply", f"from {node.name} after a pause amid reads")
            return True
        if stale := replies.count(busy_pause.OLD):
            self.report.add_violation("stale read after a pause", f"{stale} of {len(replies)} reads at {node.name}")
        return bool(stale) or busy_pause.NEW in replies

    def pause_holder_amid_reads(self, node: Node) -> bool:
        def holds_lease() -> bool:
            node.call("GET", busy_pause.KEY)
            return node.info().get("raft_holds_read_lease") == "1"

        # After an earlier fault, the leader may refuse it one for some seconds.
        wait_for(holds_lease, f"{node.name} to hold a read lease")
        return self.pause_amid_reads(node)

    def upgrade(self) -> bool:
        """Restart the nodes of the last release with the installed program, one at a time."""
        released = [node for node in self.cluster.nodes if node.is_released]
        for node in released:
            node.is_released = False
            self.restart(node)
            self.cluster.wait_until_all_serve()
            time.sleep(self.a_while())
        return bool(released)

    def outage(self, overtime_s: float) -> bool:
        """Pause all nodes but one, until some time after that one has begun to close its connections."""
        # Release 0.2.0 is known to leave connections open and silent after this.
        node = self._aim_at(self.random.choice([node for node in self.cluster.nodes if not node.is_released]))
        cut_offs = node.count_events("cut_off")
        for other in self.cluster.others(node):
            other.process.send_signal(signal.SIGSTOP)
        wait_for(lambda: node.count_events("cut_off") > cut_offs, f"{node.name} to notice that it is cut off")
        time.sleep(overtime_s)
        for other in self.cluster.others(node):
            other.process.send_signal(signal.SIGCONT)
        return True

    def lose_majority(self) -> bool:
        """Pause the followers until commands have waited in vain for a leader, and those behind them still wait."""
        leader = self.leader()
        for other in self.cluster.others(leader):
            other.process.send_signal(signal.SIGSTOP)
        wait_for(lambda: leader.info().get("raft_role") != "leader", f"{leader.name} to step down")
        time.sleep(LEADER_WAIT_S + self.random.uniform(0, 1))
        for other in self.cluster.others(leader):
            other.process.send_signal(signal.SIGCONT)
        return True

    def wipe(self, node: Node) -> bool:
        node.kill()
        shutil.rmtree(node.data_dir)
        if len(self.cluster.all_nodes) > len(self.cluster.nodes):
            # The members that its flags name may have been replaced.
            self._point_at_members(node)
        self.cluster.start(node)
        self.cluster.wait_until_serves(node)
        # Losing a second disk before the first is whole again is more than a cluster promises to survive.
        wait_for(lambda: node.info().get("raft_quarantined") == "0", f"{node.name} to leave quarantine")
        return True

    def skew_clocks(self) -> bool:
        """Set the wall clock of every node. They stay wrong during the faults that follow."""
        leader = self.leader()
        steps = leader.count_events("clock_stepped")
        for node in self.cluster.nodes:
            node.set_clock(self.random.choice(CLOCK_OFFSETS_S))
        time.sleep(1.2)
        return leader.count_events("clock_stepped") > steps

    def skew_shards(self) -> bool:
        """Give each shard another time, close enough to the others for slots to move."""
        offsets_s = self.random.sample(SHARD_OFFSETS_S, len(self.shards))
        for shard, offset_s in zip(self.shards, offsets_s, strict=True):
            for node in shard.nodes:
                node.set_clock(offset_s)
        return True

    def diverge(self, node: Node) -> bool:
        """Let a follower answer some writes differently until it stops serving, and repair it from another member."""
        cluster = self.cluster
        first_lines = [len(each.log_lines()) for each in cluster.nodes]
        stops, trusted = node.count_events("serving_stopped"), cluster.others(node)[0]
        node.planted_bug = "odd_keys_differ"
        self.restart(node)
        cluster.wait_until_serves(node)
        # The shard may own none of these slots.
        for number in range(ODD_KEYS):
            if node.count_events("serving_stopped") == stops:
                trusted.call("LINSERT", f"odd:{number}", "BEFORE", "a", "b")
                time.sleep(0.1)
        node.planted_bug = ""
        self.restart(node)
        request = repair_pb2.RepairMembersRequest(trusted=trusted.name)

        def is_repaired() -> bool:
            with cluster.channel(trusted.ports) as channel, suppress(grpc.RpcError):
                repair_pb2_grpc.RepairServiceStub(channel).RepairMembers(request, timeout=30)
            return node.call("DEL", "no such key") == 0

        wait_for(is_repaired, f"the repair of {node.name}")
        # The members log the end of their alarms after the next exchange of digests and reports.
        time.sleep(4)
        for each, first in zip(cluster.nodes, first_lines, strict=True):
            each.diverged_lines.update(range(first, len(each.log_lines())))
        return node.count_events("serving_stopped") > stops

    # Links

    def cut_between_shards(self) -> bool:
        """Cut the links that lead to this shard, or all links between shards."""
        shards = self.random.choice([[self.cluster], self.shards])
        cut = [shard.proxy.cut_strangers(shard.nodes) for shard in shards]
        time.sleep(2 * self.a_while())
        for shard in shards:
            shard.proxy.heal(reset=self.random.random() < 0.5)
        return any(cut)

    def _both_ways(self, node: Node, others: list[Node]) -> list[tuple[Node, Node]]:
        return [pair for other in others for pair in ((node, other), (other, node))]

    def _cut_for_a_while(self, directions: list[tuple[Node, Node]]) -> bool:
        is_cut = self.cluster.proxy.cut(directions)
        time.sleep(self.a_while())
        self.cluster.proxy.heal(reset=self.random.random() < 0.5)
        return is_cut

    def isolate(self, node: Node) -> bool:
        return self._cut_for_a_while(self._both_ways(node, self.cluster.others(node)))

    def cut_one_link(self, node: Node) -> bool:
        return self._cut_for_a_while(self._both_ways(node, [self.random.choice(self.cluster.others(node))]))

    def cut_one_way(self, node: Node) -> bool:
        directions = self._both_ways(node, self.cluster.others(node))
        return self._cut_for_a_while(self.random.choice([directions[0::2], directions[1::2]]))

    def reset_links(self) -> bool:
        return self.cluster.proxy.order("reset", "all") > 0

    def fall_behind(self, node: Node) -> bool:
        """Cut a node off until the others have dropped the log that it lacks. It keeps its clients meanwhile."""
        others = self.cluster.others(node)
        snapshots = node.count_events("snapshot_received")
        self.cluster.proxy.cut(self._both_ways(node, others))
        # A leader keeps all the log for a follower whose connection is still open, which may last ten seconds.
        self.cluster.proxy.order("reset", "cut")

        def write_ballast(_number: int) -> None:
            wait_for(lambda: not isinstance(others[0].call(*BALLAST), ErrorReply), "the majority to take a write")

        # Several at once, because each waits for its turn behind the writes of the checker's clients.
        with ThreadPoolExecutor(4) as writers:
            list(writers.map(write_ballast, range(BALLAST_COUNT)))
        # The log is cut behind the older of two snapshots.
        for other in others * 2:
            other.call(*BALLAST)
            other.call("SAVE")
        self.cluster.proxy.heal(reset=True)
        self.cluster.wait_until_applied(self.cluster.nodes)
        return node.count_events("snapshot_received") > snapshots

    # Members

    def _ask_leader(self, method: str, request, done_if: grpc.StatusCode | None = None) -> bool:
        with self.cluster.channel(self.cluster.leader().ports) as channel:
            try:
                getattr(cluster_pb2_grpc.ClusterServiceStub(channel), method)(request, timeout=10)
            except grpc.RpcError as error:
                return error.code() == done_if
        return True

    def transfer(self) -> bool:
        return self._ask_leader("TransferLeadership", cluster_pb2.TransferLeadershipRequest(name=self.follower().name))

    def _point_at_members(self, node: Node) -> None:
        node.cluster_flags = ["--join", ",".join(map(self.cluster.peer_address, self.cluster.others(node)))]

    def replace(self, old: Node) -> bool:
        """Let a new node join, give it a vote, and remove an old one. Sometimes a node is killed in between."""
        cluster = self.cluster
        cluster.nodes.append(new := cluster.new_node())
        new.is_on_grpc_aio = old.is_on_grpc_aio
        self._point_at_members(new)
        cluster.start(new)
        cluster.wait_until_serves(new)
        promotion = cluster_pb2.PromoteMemberRequest(name=new.name)
        wait_for(lambda: self._ask_leader("PromoteMember", promotion), f"the promotion of {new.name}")
        if self.random.random() < 0.3:
            self.kill(cluster.leader())
            cluster.wait_until_all_serve()
        old.is_removed = True
        removal = cluster_pb2.RemoveMemberRequest(name=old.name)
        # NOT_FOUND: an earlier attempt of unknown outcome has removed it.
        wait_for(lambda: self._ask_leader("RemoveMember", removal, grpc.StatusCode.NOT_FOUND), f"{old.name} to leave")
        # Its clients must be refused, and get no old values.
        time.sleep(self.random.random())
        old.stop()
        cluster.nodes.remove(old)
        return True


Fault = Callable[[Injector], bool]

LINK_FAULTS: dict[str, Fault] = {
    "isolate-follower": lambda inject: inject.isolate(inject.follower()),
    "isolate-leader": lambda inject: inject.isolate(inject.leader()),
    "cut-one-link": lambda inject: inject.cut_one_link(inject.leader()),
    "cut-one-way": lambda inject: inject.cut_one_way(inject.any_node()),
    "reset-links": lambda inject: inject.reset_links(),
    "fall-behind": lambda inject: inject.fall_behind(inject.any_node()),
}
"""These need the proxy. Runs without them have none, so that a dead node refuses connections as it really does."""

FAULTS: dict[str, Fault] = {
    "kill-follower": lambda inject: inject.kill(inject.follower()),
    "kill-leader": lambda inject: inject.kill(inject.leader()),
    "kill-all": lambda inject: inject.kill_all(),
    "restart-follower": lambda inject: inject.restart(inject.follower()),
    "restart-leader": lambda inject: inject.restart(inject.leader()),
    "pause-follower": lambda inject: inject.pause(inject.follower(), inject.a_while()),
    "pause-leader": lambda inject: inject.pause(inject.leader(), inject.a_while()),
    "pause-long": lambda inject: inject.pause(inject.any_node(), LONG_PAUSE_S),
    "outage": lambda inject: inject.outage(0),
    "outage-long": lambda inject: inject.outage(inject.a_while()),
    "wipe": lambda inject: inject.wipe(inject.any_node()),
    "transfer": lambda inject: inject.transfer(),
    "replace-member": lambda inject: inject.replace(inject.any_node()),
    "clock": lambda inject: inject.skew_clocks(),
    **LINK_FAULTS,
}

SHARD_FAULTS: dict[str, Fault] = {
    "cut-between-shards": lambda inject: inject.cut_between_shards(),
    "clock-between-shards": lambda inject: inject.skew_shards(),
    "diverge": lambda inject: inject.diverge(inject.follower()),
}
"""For runs with shards. The first needs the proxy too."""

ALL_FAULTS: dict[str, Fault] = {
    **FAULTS,
    **SHARD_FAULTS,
    "upgrade": lambda inject: inject.upgrade(),
    "lose-majority": lambda inject: inject.lose_majority(),
    # These write a key of their own, so only the checkers and setups that ask for them get them.
    "pause-busy-leader": lambda inject: inject.pause_amid_reads(inject.leader()),
    "pause-busy-follower": lambda inject: inject.pause_holder_amid_reads(inject.follower()),
}

READING_FAULTS = ("pause-busy-leader", "pause-busy-follower")
"""Each sends 30,000 reads of its own, which would decide the share of local reads."""

LONG_FAULTS = ("fall-behind",)
"""These last until their work is done, and not for a fixed time."""
