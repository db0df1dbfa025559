"""Keeps the plan and the shards in step: copies it, updates a shard's addresses in it, and records that it is done.

Every node of shard 0 sends the plan to the nodes that have dialed it. The leader of any other shard copies it into its
own log.

Guarantees: the plan is done only when every shard that may own slots has reported that it is at this very goal. A
report may be old, but a shard that has a slot under a goal keeps it for as long as that goal stands. It may
have passed on a late parcel since, so each shard is then asked whether its outbox is empty. Unless clocks are
further apart than SKEW_MS_MAX, the entries here are stamped no earlier than what caused them, so that a restore of all
shards to one time has no effect without its cause.
Leaves to the caller: calling ``check`` ten times a second, and after the table has changed.
"""

from __future__ import annotations

from typing import Any, Final

from msgspec import msgpack

from kvservice.commands.internal.shard_moves import ASK
from kvservice.commands.internal.shard_plans import COPY, DONE, REGISTER, REPLACE, SETTLED, copy_of
from kvservice.dispatch.status import ReplicaStatus, Timers
from kvservice.errors import PlanRefused
from kvservice.node.this_node import ThisNode
from kvservice.observability.logs import Event, Log
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.protocol.table import Args
from kvservice.settings.config import Config
from kvservice.shards.calls import Calls
from kvservice.shards.link import PLAN, Link
from kvservice.shards.links import Links
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.shard_plan import HOME, Plan

RETRY_SECONDS: Final = 0.5
SKEW_MS_MAX: Final = 1000
"""The longest wait for this shard's time to reach another's. Setting it forward would expire keys early."""

_decode_copy = msgpack.Decoder(tuple[bytes, bytes, int]).decode

log = Log("shards")


class Planning:
    """The duties of one node towards the plan."""

    def __init__(
        self,
        config: Config,
        machine: Machine,
        this_node: ThisNode,
        status: ReplicaStatus,
        timers: Timers,
        links: Links,
        calls: Calls,
    ) -> None:
        self._machine = machine
        self._this_node = this_node
        self._status = status
        self._timers = timers
        self._links = links
        self._calls = calls
        self._map = this_node.shard_map
        self._number = config.shard
        self._sent_version = 0
        self._newest: tuple[int, int, Args] | None = None
        """The newest plan that shard 0 has sent: its version, that shard's time, and the command that copies it."""
        self._reached = 0, 0
        """The last goal version that all shards have reached, and the latest of their times then."""
        self._unconfirmed: list[int] = []
        """The other shards that have not confirmed an empty outbox since."""
        self._in_flight: set[bytes] = set()
        """The names of the commands that were sent and not answered, or that failed a moment ago."""
        self._logged = ""
        links.on_opened.append(self._opened)
        links.on(PLAN, self._received)
        links.registration = self._registration

    def check(self) -> None:
        """Do what is due."""
        plan, is_leader = self._map.plan, self._status.node.is_leader
        if self._number == HOME and plan is not None and plan.version != self._sent_version:
            self._sent_version = plan.version
            for link in self._links.inbound:
                self._opened(link)
        if not is_leader or not self._links.is_in_own_plan:
            return
        if self._newest is not None and (plan is None or plan.version < self._newest[0]):
            self._ask_after(*self._newest[1:])
        if plan is None:
            return
        self._update_addresses(plan)
        if self._number == HOME and not plan.is_done and self._is_reached(plan):
            if self._reached[0] != plan.goal_version:
                stamps = [report.stamp_ms for report in self._map.reports.values()]
                self._reached = plan.goal_version, max(stamps, default=0)
                self._unconfirmed = [it.number for it in plan.shards if it.may_own and it.number != HOME]
            if self._unconfirmed:
                self._confirm(plan.goal_version, self._unconfirmed[0])
            else:
                self._ask_after(self._reached[1], [DONE, b"%d" % plan.goal_version])

    def _confirm(self, goal_version: int, shard: int) -> None:
        """Ask whether a shard's outbox is empty. A parcel that outlasts its target could be loaded again."""

        def answered(replies: list[Any]) -> None:
            match replies:
                case [[*_, int(stamp_ms)], 1] if self._reached[0] == goal_version:
                    self._reached = goal_version, max(self._reached[1], stamp_ms)
                    self._unconfirmed.remove(shard)
                    self._in_flight.discard(SETTLED)
                    self._timers.soon(self.check)
                case _:
                    self._timers.after(RETRY_SECONDS, lambda: self._in_flight.discard(SETTLED))

        if SETTLED not in self._in_flight:
            self._in_flight.add(SETTLED)
            # After a write, the read is up to date in any read mode.
            self._calls.ask(shard, 0, [[ASK], [SETTLED]], answered)

    def _ask_after(self, stamp_ms: int, command: Args) -> None:
        """Propose a command on this shard, unless its time is a little behind ``stamp_ms``; a later check will."""
        if not 0 < stamp_ms - self._timers.wall_clock_ms() <= SKEW_MS_MAX:
            self._ask(self._number, command)

    def _opened(self, link: Link) -> None:
        if link.is_inbound and self._number == HOME:
            machine = self._machine
            link.send(PLAN, msgpack.encode((*copy_of(machine.tables), machine.clock.stamp_ms)))

    def _received(self, link: Link, payload: bytes) -> None:
        encoded, shared, stamp_ms = _decode_copy(payload)
        plan = Plan.decode(encoded)
        own = plan.shard(self._number)
        if link.shard != HOME or own is None or own.cluster_id != self._this_node.group.cluster_id:
            raise ValueError("the plan is not from shard 0, or does not have this shard")
        if self._newest is None or plan.version > self._newest[0]:
            self._newest = plan.version, stamp_ms, [COPY, b"%d" % self._number, encoded, shared]
            self.check()

    def _update_addresses(self, plan: Plan) -> None:
        own, addresses = plan.shard(self._number), self._links.own_addresses()
        cluster_id = self._this_node.group.cluster_id
        is_outdated = own is not None and addresses not in ((), own.peer_addresses)
        if is_outdated and self._map.is_reachable(HOME) and self._links.is_serving:
            self._ask(HOME, [REGISTER, b"%d" % self._number, *map(str.encode, (cluster_id, *addresses))])

    def _is_reached(self, plan: Plan, without: int | None = None) -> bool:
        others = [shard for shard in plan.shards if shard.number != without]
        return not any(shard.may_own and not self._is_at_goal(plan, shard.number) for shard in others)

    def _is_at_goal(self, plan: Plan, number: int) -> bool:
        report = self._map.report_of(number)
        return report is not None and report.is_at_goal and report.goal_version == plan.goal_version

    def _registration(self, number: int) -> list[bytes]:
        """Let a new cluster replace a leaving shard that is lost, once all other shards are at the goal.

        The plan would otherwise wait for ever. The lost shard may have a parcel left, but then reaches nobody. Another
        leaving shard may still have a parcel that the lost one took and passed on; the new cluster would load it again.
        """
        plan = self._map.plan
        if plan is None or self._map.is_reachable(number) or not self._is_reached(plan, without=number):
            return [REGISTER]
        return [REPLACE, b"%d" % plan.goal_version]

    def _ask(self, shard: int, command: Args) -> None:
        name = command[0]

        def answered(replies: list[Reply]) -> None:
            [reply] = replies
            cause = reply.cause if isinstance(reply, ErrorReply) else None
            if isinstance(cause, PlanRefused) and cause.text != self._logged:
                self._logged = cause.text
                log.warning(Event.SHARD_PLAN_REFUSED, text=cause.text)
            # New addresses show in this node's plan only when that has come back, and would be sent again until then.
            if cause is not None or name == REGISTER:
                self._timers.after(RETRY_SECONDS, lambda: self._in_flight.discard(name))
            else:
                self._in_flight.discard(name)

        if name not in self._in_flight:
            self._in_flight.add(name)
            self._calls.ask(shard, 0, [command], answered)
