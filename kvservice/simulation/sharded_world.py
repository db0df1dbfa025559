"""Several simulated clusters that are the shards of one, with an operator who keeps changing the plan.

Each shard is a `World` with its own Raft group, faults and invariants. They share the clock, the trace and the clients,
which belong to shard 0. Every node runs the real links, map, mover and relay (kvservice/shards), and the hosts' clocks
differ by up to SKEW_MS. SHARD_FAULTS come on top of the usual faults. After healing, the plan must get done.

Guarantees: a run depends only on its seed. The invariants are in simulation/shard_rules, simulation/shard_clients
and simulation/shard_workloads.
Leaves to the caller: printing (simulation/report).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial
from itertools import product
from random import Random
from typing import Final

from kvservice.commands.internal.shard_moves import FORGET, GIVE, PART
from kvservice.commands.internal.shard_plans import GOAL, PREPARE
from kvservice.dispatch.internal_client import InternalSession, OnReplies
from kvservice.errors import RedanError
from kvservice.keyspace.slots import slot_of
from kvservice.node.components import NO_OTHER_MEMBERS
from kvservice.protocol.session import Routing
from kvservice.protocol.table import Args
from kvservice.settings.values import HostPort
from kvservice.shards.goals import even_goal
from kvservice.shards.transport import Receiver, Stream
from kvservice.simulation.adoption import replace_a_shard
from kvservice.simulation.clients import Client, ClientSession, Server
from kvservice.simulation.conditions import Conditions
from kvservice.simulation.environment import SECOND_US, UPGRADES_EVERY
from kvservice.simulation.faults import FAULTS
from kvservice.simulation.host import Host
from kvservice.simulation.keyless_clients import KeylessClient
from kvservice.simulation.mixers import BALLAST_BYTES
from kvservice.simulation.process import NodeHost, Process
from kvservice.simulation.queues import settle
from kvservice.simulation.seeds import with_options_by_seed, with_read_mode_by_seed
from kvservice.simulation.shard_clients import USED_SLOTS, DeclaringScripter, Filler, Repeater, TaggedLedger
from kvservice.simulation.shard_rules import ShardRules
from kvservice.simulation.shard_streams import Routes
from kvservice.simulation.shard_workloads import (
    FIELDS_TAG,
    RELAYED_SETTLE_SECONDS,
    SlotTimeline,
    shard_workloads,
    with_workloads_by_seed,
)
from kvservice.simulation.transactors import Transactor
from kvservice.simulation.workloads import WORKLOADS
from kvservice.simulation.world import HEAL_SECONDS, World
from kvservice.state_machine import parcels
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.shard_plan import HOME, HOME_SLOT, SHARDS_MAX, Plan
from replication.crash_points import MOVE_CRASH_POINTS
from replication.feature_level import NEWEST_LEVEL, OLDEST_SERVING_LEVEL

PEER_PORT: Final = 7401
SKEW_MS: Final = 400
DATABASES: Final = 2
CHUNK_BYTES: Final = 100
"""Small, so that a parcel of a few keys has several parts."""
BALLAST_CHUNK_BYTES: Final = BALLAST_BYTES // 64
"""Replaces it in runs with a Filler. Each part costs pauses and a share of a commit, whatever its size. In parts of
CHUNK_BYTES, a slot that fills maxmemory would take as many as 2.5 GiB do in a server, and longer than HEAL_SECONDS."""
RELAYED_SHARE: Final = 0.7
REMEMBERED_CALLS: Final = 60
BURST_US: Final = 30_000
BURST_DISK_FACTOR: Final = 200
HANDOVER_US: Final = (15_000, 500_000)
"""After GIVE: when the leader that has sent the first parts hands over, and how long their answer is held back."""
CUT_US: Final = (50_000, 700_000, 6 * SECOND_US)


class ShardProcess(Process):
    """A node of a shard."""

    def __init__(self, host: Host[Process]) -> None:
        super().__init__(host)
        assert isinstance(host.world, Shard)
        self._shard, self._whole = host.world, host.world.whole
        members, replica = self.state.members, self.state.replica
        members.cluster_id = self._shard.cluster_id
        members.own = members.own._replace(peer=self._shard.peer_address(host.name))
        self._ask, replica.client.ask = replica.client.ask, self._remembering_ask  # type: ignore[method-assign]
        self.shards = self.state.new_shards(self, host.reach)
        self.state.join(group=replica.this_node.group, members=NO_OTHER_MEMBERS, shards=self.shards.others)

    async def _start(self) -> None:
        await super()._start()
        self.shards.start()
        self._whole.routes.listening[self._shard.peer_address(self.host.name)] = self

    def _other_refusal(self) -> RedanError | None:
        return self.shards.refusal

    def _remembering_ask(
        self, db: int, commands: list[Args], answered: OnReplies, session: InternalSession | None = None
    ) -> None:
        if commands[0][0] in (GIVE, PART, FORGET):
            self._shard.calls.append([[*args] for args in commands])
        if commands[0][0] == GIVE:
            self._whole.before_give(self._shard)
        self._ask(db, commands, answered, session)

    def ask(self, commands: list[Args]) -> None:
        """Run internal commands, whatever becomes of them."""
        self.host.enter(self, self._ask, 0, [[*args] for args in commands], lambda _replies: None)

    def applied(self) -> None:
        """Check the invariants of shards."""
        if self._whole.shard_rules.applied(self._shard.number, self.machine):
            self._whole.parcel_given(self._shard)

    def settle(self) -> None:
        """After each event, also check an entry that has paused."""
        if self.machine.is_paused and self._whole.shard_rules.paused(self._shard.number, self.machine):
            self._whole.parcel_given(self._shard)
        super().settle()

    def dial(self, address: str, receiver: Receiver) -> Stream:
        """Open a stream to a node of another shard."""
        return self._whole.routes.dial(self, address, receiver)

    def accept(self, stream: Stream) -> Receiver:
        """Take a stream from a node of another shard."""
        return self.shards.links.accept(stream)

    def open_session(self, client: Client) -> ClientSession:
        """Accept a connection on the plain port or on the cluster port."""
        session = super().open_session(client)
        is_plain = self.host.random.random() < RELAYED_SHARE or isinstance(client, KeylessClient)
        session.routing = Routing.RELAYED if is_plain else Routing.REDIRECTED
        return session

    def end(self, *, resets: bool) -> None:
        """End the process."""
        self._whole.routes.process_ended(self, resets=resets)
        super().end(resets=resets)


class Shard(World):
    """One Raft group. Its hosts start with the newest feature level, unless the conditions name another."""

    process_type = ShardProcess

    def __init__(self, seed: int, conditions: Conditions, whole: ShardedWorld, number: int) -> None:
        self.whole, self.number, self.cluster_id = whole, number, f"shard{number}"
        self.host_prefix = f"s{number}n"
        self.calls: deque[list[Args]] = deque(maxlen=REMEMBERED_CALLS)
        """The last steps of moves that were sent to this shard's log."""
        self.config_changes = {"databases": DATABASES}
        if number != HOME:
            home = tuple(HostPort(name, PEER_PORT) for name in whole.founders)
            self.config_changes = {**self.config_changes, "shard": number, "home": home}
        usual = tuple(kind for kind in conditions.faults if kind in FAULTS)
        own = conditions._replace(first_level=conditions.first_level or NEWEST_LEVEL, faults=usual)
        super().__init__(seed, own, None if number == HOME else whole)
        if conditions.faults:
            self.fault_kinds = [*usual]

    @property
    def acting(self) -> NodeHost:
        """The host of any shard whose process ran last."""
        return self.whole.last_acting

    @acting.setter
    def acting(self, host: NodeHost) -> None:
        self.whole.last_acting = host

    def _add_clients(self, conditions: Conditions) -> None:
        self._skew_clocks(0)

    def _skew_clocks(self, latest_offset_ms: int) -> None:
        for host in self.hosts.values():
            host.offset_ms = latest_offset_ms - self.random.randrange(SKEW_MS)
            self.timeline.clock_stepped(host.name, host.offset_ms)

    def peer_address(self, name: str) -> str:
        """Return where other shards reach a host."""
        return f"{name}:{PEER_PORT}"

    def _next_fault(self) -> None:
        if self.fault_kinds:
            super()._next_fault()

    def ask_leader(self, commands: list[Args]) -> bool:
        """Let the leader run internal commands; return whether there is one."""
        leader = self.leader()
        if leader is not None and isinstance(leader.process, ShardProcess):
            leader.process.ask(commands)
        return leader is not None


class ShardedWorld(Shard):
    """Shard 0, and everything that the shards have in common."""

    def __init__(self, seed: int, conditions: Conditions) -> None:
        self.shard_rules = ShardRules(conditions.shards, USED_SLOTS)
        self.shards: list[Shard] = [self]
        self.last_acting: NodeHost
        self._is_chosen_by_seed = conditions.is_ordinary
        if self._is_chosen_by_seed:
            conditions = with_options_by_seed(with_workloads_by_seed(conditions, seed), seed)
            conditions = with_read_mode_by_seed(conditions, seed)
            first_level = OLDEST_SERVING_LEVEL if seed % UPGRADES_EVERY == 1 else None
            # The checks of these workloads would take an evicted key for a lost one.
            needs_all_keys = conditions.field_clients or conditions.swappers or conditions.stream_workers
            evicts = seed % 5 == 3 and not needs_all_keys
            conditions = conditions._replace(keyless_clients=1, first_level=first_level, evicts=evicts)
            # The workloads that name their faults do not survive the loss of a node.
            conditions = conditions._replace(adopts=not conditions.faults and seed % 2 == 0)
        self._adopts = conditions.adopts
        super().__init__(seed, conditions, self, HOME)
        self.shards += [Shard(seed * SHARDS_MAX + at, conditions, self, at) for at in range(1, conditions.shards)]
        self.shard_rules.clocks_are_set = any("clock step" in shard.fault_kinds for shard in self.shards)
        self._add_workloads(conditions)
        some_kinds = self.random.sample(list(SHARD_FAULTS), self.random.randint(2, len(SHARD_FAULTS)))
        self._shard_faults = [kind for kind in conditions.faults or some_kinds if kind in SHARD_FAULTS]
        self._plan_mean_us = self.fault_mean_us // 2 if conditions.faults else self.random.choice((1, 4)) * SECOND_US
        self._operate()
        self._shard_fault()

    def _add_clients(self, conditions: Conditions) -> None:
        super()._add_clients(conditions)
        self.routes = Routes(self.clock, Random(self.random.random()))
        self.ledger = TaggedLedger(Random(self.random.random()), [WORKLOADS[name] for name in conditions.types])
        self._usual_pause_us = pause_us = conditions.pause_us or self.random.choice((200_000, SECOND_US))
        db = self.random.randrange(DATABASES)
        kinds: list[tuple[type[Client], int]] = [(kind, db) for kind in (Client, Client, Transactor, DeclaringScripter)]
        # A Repeater needs a table that forgets no request id.
        kinds += [] if conditions.retriers or conditions.drainers else [(Repeater, each) for each in range(DATABASES)]
        for at, (kind, db) in enumerate(kinds):
            client = kind(f"c{at + 1}", self.clock, Random(self.random.random()), self.ledger, self._servers, pause_us)
            client.db = db
            self.clients.append(client)
        self._add_application(self.clients[0].db)
        of_run = self.ledger, self._servers, self._reader_pause_us
        for at in range(conditions.readers):
            self.clients.append(Client(f"r{at}", self.clock, Random(f"{self.seed} r{at}"), *of_run, only_reads=True))
            self.clients[-1].db = self.clients[0].db
        of_run = self.ledger, self._servers, pause_us
        for at in range(conditions.keyless_clients):
            self.clients.append(KeylessClient(f"k{at}", self.clock, Random(f"{self.seed} k{at}"), *of_run))
        if conditions.evicts:
            self.clients.append(Filler("f", self.clock, Random(f"{self.seed} f"), *of_run))

    def _add_workloads(self, conditions: Conditions) -> None:
        holder = partial(self.shard_rules.holder_of, slot_of(FIELDS_TAG))
        timeline = SlotTimeline(self.clock, [shard.timeline for shard in self.shards], holder)
        of_run = (self.seed, self.clock, self.ledger, self._servers, self._usual_pause_us)
        self._workloads = [*shard_workloads(conditions, timeline, of_run)]
        for workload in self._workloads:
            db = self.random.randrange(DATABASES)
            for client in workload.clients:
                client.db = db
            self.clients += workload.clients
            # Twice, so that the operator chooses them more often.
            self.shard_rules.used_slots += [slot for slot in map(slot_of, workload.keys) if slot != HOME_SLOT] * 2

    def all_hosts(self) -> list[NodeHost]:
        """Return the members of all shards."""
        return [host for shard in self.shards for host in shard.members()]

    def _servers(self) -> list[Server]:
        return [*self.all_hosts()]

    @property
    def plan(self) -> Plan | None:
        """The newest plan that shard 0 has applied."""
        return self.shard_rules.shards[HOME].plan

    # ---- the operator

    def _operate(self) -> None:
        self.clock.after(1 + int(self.random.expovariate(1 / self._plan_mean_us)), self._operate)
        plan = self.plan
        if plan is None:
            addresses = [self.peer_address(name).encode() for name in self.configuration.members]
            self.ask_leader([[PREPARE, self.cluster_id.encode(), *addresses]])
        elif self._has_faults:
            goal, active = self._new_goal(plan)
            self.trace("the operator wants the slots on %s", [goal[slot] for slot in self.shard_rules.used_slots])
            self.ask_leader([[GOAL, b"%d" % plan.goal_version, goal, *(b"%d" % number for number in sorted(active))]])

    def _new_goal(self, plan: Plan) -> tuple[bytes, set[int]]:
        """Remove a shard, rebalance, or move some slots. The last plan need not be done."""
        draw, active = self.random.random(), set(plan.active)
        chosen = self.random.choice(plan.shards).number
        if draw < 0.15 and chosen != HOME:
            active.discard(chosen)
            return plan.goal.replace(bytes([chosen]), bytes([self.random.choice(sorted(active))])), active
        active.add(chosen)
        # Rebalancing takes dozens of parcels, most of them empty.
        if draw > 0.98 and self._is_chosen_by_seed:
            return even_goal(plan, plan.goal, active, ()).by_slot, active
        goal = bytearray(plan.goal)
        for slot in self.random.sample(self.shard_rules.used_slots, self.random.randint(1, 3)):
            goal[slot] = self.random.choice((chosen, *sorted(active)))
        return bytes(goal), active

    # ---- faults between shards

    def _shard_fault(self) -> None:
        self.clock.after(1 + int(self.random.expovariate(1 / self.fault_mean_us)), self._shard_fault)
        if self._has_faults and self._shard_faults:
            kind = self.random.choice(self._shard_faults)
            if SHARD_FAULTS[kind](self):
                self.count(kind)
                self.trace("fault: %s", kind)

    def before_give(self, source: Shard) -> None:
        """Send many requests while GIVE is in the log but not applied, so that they are admitted too late."""
        if self._has_faults and "burst in a move" in self._shard_faults and self.random.random() < 0.5:
            self.count("burst in a move")
            for host in source.members():
                host.disk_factor = BURST_DISK_FACTOR
                self.clock.after(BURST_US, setattr, host, "disk_factor", 1)
            self._set_pause(BURST_US // 10)
            self.clock.after(BURST_US, self._calm)

    def parcel_given(self, source: Shard) -> None:
        """Inject the faults that can do harm only while a parcel is on its way, which is a few milliseconds."""
        kinds = self._shard_faults if self._has_faults else []
        if "late step" in kinds and source.calls and self.random.random() < 0.3:
            # Most calls are parts, but an old FORGET is what could empty the outbox now.
            forgets = [call for call in source.calls if call[0][0] == FORGET and self.random.random() < 0.5]
            self.clock.after(1, source.ask_leader, self.random.choice(forgets or source.calls))
        if "transfer in a move" in kinds and self.random.random() < 0.5:
            self.clock.after(1 + self.random.randrange(2_000), FAULTS["transfer"], source)
        elif "new leader between parts" in kinds and self.random.random() < 0.5:
            self._change_leader_between_parts(source)

    def _change_leader_between_parts(self, source: Shard) -> None:
        """Let the target get the first parts of a parcel from one leader, and then all from the next."""
        leader, outbox = source.leader(), self.shard_rules.shards[source.number].outbox
        if leader is not None and outbox is not None:
            self.count("new leader between parts")
            transfer_us, cut_us = HANDOVER_US
            for host in self.shards[outbox.target].members():
                self.routes.cut(host.name, leader.name, cut_us)
            self.clock.after(transfer_us, FAULTS["transfer"], source)

    # ---- phases

    def run(self, virtual_seconds: float) -> None:
        """Run whole cycles until ``virtual_seconds`` have passed. Raises on the first violation or bug."""
        chunk_bytes = BALLAST_CHUNK_BYTES if self.conditions.evicts else CHUNK_BYTES
        usual_bytes, parcels.CHUNK_BYTES = parcels.CHUNK_BYTES, chunk_bytes  # type: ignore[attr-defined]
        try:
            super().run(virtual_seconds)
        finally:
            parcels.CHUNK_BYTES = usual_bytes  # type: ignore[attr-defined]

    def close(self) -> None:
        """Complete the counts of a run that has ended, and close its sockets."""
        for shard in self.shards:
            World.close(shard)

    def _safety(self, seconds: int) -> None:
        for shard in self.shards[1:]:
            shard._has_faults = True
            shard._next_fault()
        # A third of the time, because there are several times as many nodes.
        super()._safety(seconds // 3)
        for shard in self.shards:
            shard._has_faults = False

    def _core(self) -> None:
        """Skipped: the liveness of a bare majority is a matter of one shard."""

    def _liveness(self) -> None:
        self._finish_plan_and_compare()
        if self._adopts and replace_a_shard(self):
            self.count("adoptions")
            self.trace("-- a shard has been replaced")
            self._finish_plan_and_compare()

    def _finish_plan_and_compare(self) -> None:
        self.trace("-- everything heals")
        # No slot moves between shards whose clocks differ, and the log's time never goes back.
        latest_offset_ms = max(shard.timeline.offset_ms_max for shard in self.shards)
        for shard in self.shards:
            shard._skew_clocks(latest_offset_ms)
            # Nor between shards with different feature levels, so the upgrade is finished.
            for host in shard.members():
                if host.is_running and host.feature_level < NEWEST_LEVEL:
                    host.kill()
            shard._heal(shard.members())
        # Nor to a shard that is kept at its maxmemory.
        for client in self.clients:
            client.is_closing |= isinstance(client, Filler)
        written = self.ledger.answered_writes
        self._until(HEAL_SECONDS, self._is_plan_done, "the plan does not get done")
        self._until(HEAL_SECONDS, lambda: self.ledger.answered_writes > written, "the healed shards take no write")
        self._stop_clients()
        self._until(HEAL_SECONDS, lambda: all(shard._has_converged() for shard in self.shards), "no convergence")
        for shard in self.shards:
            shard._compare()
        for clients, keys, check in self._workloads:
            if check is not None:
                check(clients, self.clock, partial(self._machine_with, keys[0]))
        # An element that was offered to a node which has lost power is put back when that node's link times out.
        for shard in self.shards:
            settle(
                "every call is answered", shard._unanswered, self.clock, shard._leading_machine, RELAYED_SETTLE_SECONDS
            )
        for client in self.clients:
            client.is_closing = False

    def _machine_with(self, key: bytes) -> Machine | None:
        return self.shards[self.shard_rules.holder_of(slot_of(key))]._leading_machine()

    def _is_plan_done(self) -> bool:
        plans = [shard.plan for shard in self.shard_rules.shards]
        return self.plan is not None and self.plan.is_done and None not in plans

    def _status_text(self) -> str:
        lines = []
        for shard, state in zip(self.shards, self.shard_rules.shards, strict=True):
            leader = shard.leader()
            node = None if leader is None or leader.process is None else leader.process.state.replica.this_node
            waits = "" if node is None else f"; {node.shard_map.waiting} {node.shard_map.problems}"
            version = state.plan and state.plan.version
            lines.append(f"shard {shard.number}, plan {version}, {state.outbox}{waits}; {World._status_text(shard)}")
        return "\n".join(lines)


def cut_shards(world: ShardedWorld) -> bool:
    """Cut the routes from one shard to another, and usually back; or only those of one host."""
    one, other = (shard.members() for shard in world.random.sample(world.shards, 2))
    senders = one if world.random.random() < 0.7 else [world.random.choice(one)]
    length_us, both_ways = world.random.randrange(world.random.choice(CUT_US)), world.random.random() < 0.7
    for sender, receiver in product(senders, other):
        world.routes.cut(sender.name, receiver.name, length_us)
        if both_ways:
            world.routes.cut(receiver.name, sender.name, length_us)
    return True


def reset_links(world: ShardedWorld) -> bool:
    """Reset some streams between shards."""
    for end in [end for end in world.routes.ends if world.random.random() < 0.3]:
        end.reset()
    return True


def kill_in_a_move(world: ShardedWorld) -> bool:
    """Arrange for a leader to be killed at a step of a move."""
    leader = world.random.choice(world.shards).leader()
    if leader is not None:
        leader.crash_point = world.random.choice(list(MOVE_CRASH_POINTS)), world.random.randint(1, 3)
    return leader is not None


def repeat_a_step(world: ShardedWorld) -> bool:
    """Send an old GIVE, PART or FORGET to a log again, as a deposed leader or a slow stream can."""
    shard = world.random.choice(world.shards)
    if not shard.calls:
        return False
    call = world.random.choice(shard.calls)
    if call[0][0] == PART and world.random.random() < 0.7:
        # Only all parts together could bring a parcel back.
        call = [args for other in shard.calls for args in other if args[:5] == call[0][:5]]
    return shard.ask_leader(call)


SHARD_FAULTS: Final[dict[str, Callable[[ShardedWorld], bool]]] = {
    "cut between shards": cut_shards,
    "reset between shards": reset_links,
    "kill in a move": kill_in_a_move,
    "transfer in a move": lambda world: FAULTS["transfer"](world.random.choice(world.shards)),
    "late step": repeat_a_step,
    "burst in a move": lambda _world: False,
    "new leader between parts": lambda _world: False,
}
"""Injected at random times. The last four are also, or only, injected by a move (`ShardedWorld.before_give`, …)."""
