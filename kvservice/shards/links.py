"""Keeps a link from this node to one node of every other shard, and accepts the links of theirs.

A shard that has no plan yet dials the addresses in the setting ``home``, and its leader's greeting registers it.

Guarantees: both ends of an open link are, by number and cluster id, in the plan that the other end has applied; the
only exception is the dialer that has no plan. So a deposed leader, a restored copy or a replaced shard reaches nobody
who has taken its place. A node that is silent, has no leader or does not serve is left for another one of its shard.
A shard that reports a feature level below OLDEST_SERVING_LEVEL is sent no request, and its links are refused.
Leaves to the caller: calling ``tick`` ten times a second, and ``follow_plan`` after the plan has changed.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from functools import partial
from typing import Final
from zlib import crc32

from msgspec import msgpack

from kvservice.commands.internal.shard_plans import NOT_PREPARED, REGISTER
from kvservice.dispatch.internal_client import InternalClient
from kvservice.dispatch.status import ReplicaStatus, Timers
from kvservice.errors import Busy
from kvservice.node.this_node import ThisNode
from kvservice.observability.logs import Event, Log
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.settings.config import Config
from kvservice.shards.link import GREETING, PING, REFUSAL, REPLACED, Greeting, Link
from kvservice.shards.transport import Stream, Transport
from kvservice.state_machine.shard_plan import HOME, ShardState
from replication.feature_level import ADVICE_FOR_OLD_RELEASES, OLDEST_SERVING_LEVEL
from replication.wiring import unconnected

PING_TICKS: Final = 10
PATIENCE_TICKS: Final = 30
"""How long a dialed node may be silent, or of no use, before another one is tried."""
OVERDUE_TICKS: Final = 15
"""A dialed node reports once a second. After this much silence it is probed."""
BUSY_TICKS_MAX: Final = 100
"""So much silence is excused while its event loop is blocked, as by a very long reply. Its own shard waits as long, and
another node would block on the same command (replication/busy_peers)."""
INBOUND_PATIENCE_TICKS: Final = 300
"""Longer, because the pings of a dialer wait behind a large parcel."""
PAUSE_TICKS_MAX: Final = 10
PROBE_TICKS: Final = 100
GREETING_SECONDS: Final = 10.0
"""A stream that is not admitted by then is closed, because it takes up one of the peer port's calls."""

Handler = Callable[[Link, bytes], None]

log = Log("shards")


class _Dialing:
    """The attempts to reach one shard."""

    def __init__(self, turn: int) -> None:
        self.link: Link | None = None
        self.address = ""
        """Of the last attempt."""
        self.turn = turn
        self.failures = self.pause_ticks = 0
        self.preferred = ""
        """The leader's address, if the last attempt ended to go there."""
        self.was_redirected = False
        """A node is redirected once for each link, so that a leader that it cannot reach does not keep it away."""
        self.is_reported = False


class Links:
    """The links of one node."""

    def __init__(
        self,
        config: Config,
        this_node: ThisNode,
        status: ReplicaStatus,
        timers: Timers,
        client: InternalClient,
        transport: Transport,
        on_replaced: Handler,
        waits_for_links: Callable[[], bool],
    ) -> None:
        self._config = config
        self._status = status
        self._timers = timers
        self._client = client
        self._node = this_node
        self._map = this_node.shard_map
        self._number = config.shard
        self._transport = transport
        self._handlers: dict[int, Handler] = {}
        self._dialings: dict[int, _Dialing] = {}
        self._accepted: list[Link] = []
        self._registering: list[Link] = []
        self._ticks = 0
        self._is_draining = False
        """Whether a link to a retired shard is still open."""
        self._probed: dict[int, int] = {}
        """The shards that are dialed even if they are retired, each with the tick at which that ends."""
        self._too_old: dict[int, str] = {}
        """Why a shard is not used, until it reports a higher level. Its link stays open for that report."""
        self._map.probe = self._probe
        self.is_running = False
        self.is_in_use: Callable[[Link], bool] = unconnected(lambda _link: False)
        """Returns whether replies are outstanding on a link. Closing it would make refused writes UNKNOWN."""
        self.registration: Callable[[int], list[bytes]] = unconnected(lambda _number: [REGISTER])
        """Returns how the command begins that registers a new cluster under a number."""
        self._waits_for_links = waits_for_links
        """Returns whether this node does not serve only because it has not reached the other shards yet."""
        self.on_opened: list[Callable[[Link], None]] = []
        self.on_claimed: Callable[[str, str], None] = unconnected()
        """Called if another shard takes this node for one of another shard 0, with that cluster, and who calls."""
        self.refusal_of_newcomer: Callable[[], str] = unconnected(str)
        """Returns why no shard may register, or an empty string."""
        self._on_replaced = on_replaced
        """Called with the plan of a dialed shard, if that has another cluster in the place of this one."""

    def to(self, number: int) -> Link | None:
        """Return the open link to another shard, or None."""
        dialing = None if number in self._too_old else self._dialings.get(number)
        return dialing.link if dialing is not None and dialing.link is not None and dialing.link.is_open else None

    @property
    def inbound(self) -> list[Link]:
        """The open links from nodes of other shards."""
        return [link for link in self._accepted if link.is_open]

    def on(self, topic: int, handler: Handler) -> None:
        """Set the handler of a topic, for the messages of open links."""
        assert topic not in self._handlers, f"topic {topic} has two handlers"
        self._handlers[topic] = handler

    def own_addresses(self) -> tuple[str, ...]:
        """Return the peer addresses of this shard, as the plan stores them."""
        return tuple(sorted(member.peer_address for member in self._node.group.members() if member.peer_address))

    @property
    def is_serving(self) -> bool:
        """Whether other shards can use this node. One that is busy with a script is no worse than the others."""
        refusal = self._status.refusal
        return refusal is None or isinstance(refusal, Busy)

    @property
    def is_in_own_plan(self) -> bool:
        """False if the data was recovered or restored alone: its plan then names the cluster that it came from."""
        own = None if self._map.plan is None else self._map.plan.shard(self._number)
        return own is None or own.cluster_id == self._node.group.cluster_id

    def stop(self) -> None:
        """Close all links, and open no more."""
        self.is_running = False
        for link in self._all():
            link.close("this node stops")

    def _all(self) -> list[Link]:
        return [*self._accepted, *(dialing.link for dialing in self._dialings.values() if dialing.link is not None)]

    def _is_planned(self, link: Link) -> bool:
        shard = None if self._map.plan is None else self._map.plan.shard(link.shard)
        return shard is not None and shard.cluster_id == link.cluster_id

    def follow_plan(self) -> None:
        """Close the links that the plan no longer allows, and open those that it needs."""
        plan = self._map.plan
        wanted = [HOME] if plan is None else [each.number for each in plan.shards if each.state != ShardState.RETIRED]
        used = filter(self.is_in_use, filter(None, map(self.to, self._dialings)))
        draining = [link.shard for link in used if link.shard not in wanted and self._is_planned(link)]
        self._is_draining = bool(draining)
        wanted += draining
        wanted += [number for number in self._probed if number not in wanted and plan and plan.shard(number)]
        wanted = wanted if self.is_in_own_plan else []
        for link in self._all():
            is_first = plan is None and not link.is_inbound and self._number != HOME
            is_wanted = link.is_inbound or link.shard in wanted
            if link.is_open and not is_first and not (is_wanted and self._is_planned(link)):
                link.close("the plan has changed")
        for link in [*filter(self._is_planned, self._registering)]:
            self._admit(link)
        for number in [number for number in self._dialings if number not in wanted]:
            if (unwanted := self._dialings.pop(number).link) is not None:
                unwanted.close("the plan has changed")
            self._map.problems.pop(number, None)
        for number in wanted:
            if number != self._number and self.is_running:
                dialing = self._dialings.setdefault(number, _Dialing(crc32(self._config.name.encode())))
                if dialing.link is None:
                    self._dial(number, dialing)

    def level_reported(self, number: int, level: int) -> None:
        """Take the feature level from a shard's report; the greeting of a link has none."""
        if level >= OLDEST_SERVING_LEVEL:
            if self._too_old.pop(number, None):
                self._map.reached(number)
            return
        text = (
            f"shard {number} is below feature level {OLDEST_SERVING_LEVEL}, which is too old for shard {self._number}. "
            f"{ADVICE_FOR_OLD_RELEASES} without feature_level_max"
        )
        if number not in self._too_old:
            self._too_old[number] = text
            log.warning(Event.SHARD_UNREACHABLE, shard=number, address=self._dialings[number].address, text=text)
            for link in [link for link in self.inbound if link.shard == number]:
                link.close(text)
        self._map.lost(number, text)

    def _probe(self, numbers: Collection[int]) -> None:
        self._probed |= dict.fromkeys(numbers, self._ticks + PROBE_TICKS)
        self.follow_plan()

    def tick(self) -> None:
        """Send pings, close silent links, and dial again."""
        self._ticks += 1
        probed, self._probed = self._probed, {it: end for it, end in self._probed.items() if end > self._ticks}
        if self._is_draining or probed != self._probed:
            self.follow_plan()
        for link in self._all():
            link.silent_ticks += 1
            if link.useless_ticks is not None:
                link.useless_ticks += 1
            if link.is_open and not link.is_inbound and link.silent_ticks > OVERDUE_TICKS:
                link.stream.probe(link.note_busy)
            patience_ticks = INBOUND_PATIENCE_TICKS if link.is_inbound and link.is_open else PATIENCE_TICKS
            if link.silent_ticks > patience_ticks + min(link.busy_ticks, BUSY_TICKS_MAX):
                link.close("no answer")
            elif (link.useless_ticks or 0) > PATIENCE_TICKS:
                link.close(f"{link.name} has no leader, or does not serve")
            elif link.is_open and not link.is_inbound and self._ticks % PING_TICKS == 0:
                link.send(PING)
        for number, dialing in self._dialings.items():
            dialing.pause_ticks -= 1
            if dialing.link is None and dialing.pause_ticks <= 0:
                self._dial(number, dialing)

    def _received(self, link: Link, topic: int, payload: bytes) -> None:
        if link.is_open:
            if (handler := self._handlers.get(topic)) is not None:
                handler(link, payload)
        elif topic == REPLACED and not link.is_inbound:
            self._on_replaced(link, payload)
        elif topic == REFUSAL and not link.is_inbound:
            link.close(payload.decode(errors="replace"))
        elif topic == GREETING and not link.name:
            (self._greeted if link.is_inbound else self._answered)(link, msgpack.decode(payload, type=Greeting))

    def _open(self, link: Link) -> None:
        link.is_open = True
        for listener in self.on_opened:
            listener(link)

    # -- dialing ------------------------------------------------------------------------------------------------------

    def _dial(self, number: int, dialing: _Dialing) -> None:
        shard = None if self._map.plan is None else self._map.plan.shard(number)
        report = self._map.reports.get(number)
        addresses = [member.peer_address for member in report.members] if report is not None else []
        addresses += shard.peer_addresses if shard is not None else ()
        addresses += map(str, self._config.home if number == HOME else ())
        addresses = sorted(set(filter(None, addresses)))
        if not addresses:
            self._map.lost(number, "it has no address")
            return
        dialing.turn += 1
        if not dialing.preferred and addresses[dialing.turn % len(addresses)] == dialing.address:
            dialing.turn += 1
        dialing.address, dialing.preferred = dialing.preferred or addresses[dialing.turn % len(addresses)], ""
        link = dialing.link = Link(self._received, partial(self._dialed_ended, dialing), is_inbound=False)
        link.shard, link.cluster_id = number, "" if shard is None else shard.cluster_id
        link.stream = self._transport.dial(dialing.address, link)
        own = self.own_addresses() if number == HOME and self._status.node.is_leader else ()
        greeting = Greeting(self._number, self._node.group.cluster_id, self._config.name, number, link.cluster_id, own)
        link.send(GREETING, msgpack.encode(greeting))

    def _answered(self, link: Link, greeting: Greeting) -> None:
        dialing = self._dialings[link.shard]
        link.name, link.cluster_id = greeting.name, greeting.cluster_id
        if greeting.number != link.shard or (self._map.plan is not None and not self._is_planned(link)):
            link.close(f"{greeting.name} belongs to shard {greeting.number}, the cluster {greeting.cluster_id}")
        elif greeting.leader_address and not dialing.was_redirected:
            # A follower would add a hop to every write.
            dialing.preferred, dialing.was_redirected = greeting.leader_address, True
            link.close("")
        else:
            dialing.failures, dialing.was_redirected, dialing.is_reported = 0, False, False
            log.info(Event.SHARD_CONNECTED, shard=link.shard, peer=link.name, address=dialing.address)
            self._open(link)
            self._map.reached(link.shard)

    def _dialed_ended(self, dialing: _Dialing, link: Link, reason: str) -> None:
        dialing.link = None
        # The shard may come back upgraded, or be replaced by a cluster that has to register first.
        self._too_old.pop(link.shard, None)
        if not dialing.preferred:
            dialing.pause_ticks = min(dialing.failures // 2, PAUSE_TICKS_MAX)
            dialing.failures += 1
            self._map.lost(link.shard, f"{dialing.address}: {reason}")
            # The first attempts fail in the ordinary course of a start or a failover.
            if dialing.pause_ticks == PAUSE_TICKS_MAX // 2 and not dialing.is_reported:
                dialing.is_reported = True
                log.warning(Event.SHARD_UNREACHABLE, shard=link.shard, address=dialing.address, text=reason)
        if dialing.preferred or not dialing.pause_ticks:
            self._timers.soon(partial(self._dial_again, link.shard, dialing))

    def _dial_again(self, number: int, dialing: _Dialing) -> None:
        if self.is_running and dialing.link is None and self._dialings.get(number) is dialing:
            self._dial(number, dialing)

    # -- being dialed -------------------------------------------------------------------------------------------------

    def accept(self, stream: Stream) -> Link:
        """Take a stream that another node has opened, and return its receiver."""
        link = Link(self._received, self._accepted_ended, is_inbound=True)
        link.stream = stream
        self._accepted.append(link)
        # Not by ticks: a node without a plan has none, and any message would restart their count.
        self._timers.after(GREETING_SECONDS, lambda: None if link.is_open else link.close("not admitted"))
        return link

    def _greeted(self, link: Link, greeting: Greeting) -> None:
        link.shard, link.cluster_id, link.name = greeting.number, greeting.cluster_id, greeting.name
        plan, link.knows_this_shard = self._map.plan, greeting.expected_cluster_id == self._node.group.cluster_id
        if plan is not None and link.knows_this_shard and plan.shard(link.shard) and not self._is_planned(link):
            # Also while this node does not serve: a dialer that starts takes any refusal for its answer.
            link.send(REPLACED, plan.encode())
        is_for_home = greeting.expected_number == self._number == HOME
        if is_for_home and greeting.expected_cluster_id and not link.knows_this_shard and plan is None:
            self.on_claimed(greeting.expected_cluster_id, f"shard {greeting.number}")
        if problem := self._problem_with(greeting):
            link.send(REFUSAL, problem.encode())
        elif self._is_planned(link):
            self._admit(link)
        elif self._may_register(greeting):
            if refusal := self.refusal_of_newcomer():
                link.send(REFUSAL, refusal.encode())
                return
            self._registering.append(link)
            words = (str(greeting.number), greeting.cluster_id, *greeting.addresses)
            command = [*self.registration(greeting.number), *map(str.encode, words)]
            self._client.ask(0, [command], partial(self._registered, link))
        else:
            text = f"the plan of shard {self._number} does not have the cluster {link.cluster_id} as shard {link.shard}"
            link.send(REFUSAL, text.encode())

    def _problem_with(self, greeting: Greeting) -> str:
        name, cluster_id = self._config.name, self._node.group.cluster_id
        if not self.is_running:
            return f"{name} starts or stops"
        may_be_any = greeting.expected_number == HOME and not greeting.expected_cluster_id
        if greeting.expected_number != self._number or not (may_be_any or greeting.expected_cluster_id == cluster_id):
            return f"{name} belongs to shard {self._number}, the cluster {cluster_id}"
        if greeting.number == self._number:
            return f"{name} belongs to shard {self._number} too"
        if greeting.number in self._too_old:
            return self._too_old[greeting.number]
        if not (self.is_serving or self._waits_for_links()) or not self.is_in_own_plan:
            return f"{name} does not serve"
        return NOT_PREPARED if self._map.plan is None else ""

    def _may_register(self, greeting: Greeting) -> bool:
        """A shard that has had a plan must not take its number back from the shard that has replaced it."""
        assert self._map.plan is not None
        is_free = not greeting.expected_cluster_id or self._map.plan.shard(greeting.number) is None
        return self._number == HOME and bool(greeting.addresses and greeting.cluster_id) and is_free

    def _registered(self, link: Link, replies: list[Reply]) -> None:
        # After a success, ``follow_plan`` admits the link once this node has applied the new plan.
        if isinstance(replies[0], ErrorReply) and not link.is_open:
            link.send(REFUSAL, replies[0].cause.text.encode(errors="replace"))

    def _admit(self, link: Link) -> None:
        if link in self._registering:
            self._registering.remove(link)
        name, node = self._config.name, self._status.node
        members = () if node.is_leader else self._node.group.members()
        leader_address = next((member.peer_address for member in members if member.name == node.leader_id), "")
        greeting = Greeting(self._number, self._node.group.cluster_id, name, leader_address=leader_address)
        link.send(GREETING, msgpack.encode(greeting))
        self._open(link)

    def _accepted_ended(self, link: Link, _reason: str) -> None:
        self._accepted.remove(link)
        if link in self._registering:
            self._registering.remove(link)
