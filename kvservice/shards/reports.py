"""Sends this shard's report and claims to the nodes that have dialed this one, and enters theirs into the map.

Claims go out when they change. A report goes out once a second, and when the plan, the slots or the leader change.

Guarantees: only applied, and so committed, state is reported.
Leaves to the caller: calling ``tick`` ten times a second, and ``send_news`` after the table has changed.
"""

from __future__ import annotations

from typing import Final

from msgspec import msgpack

from kvservice.dispatch.forwarding.leader_query import LeaderQuery
from kvservice.dispatch.router import Router
from kvservice.dispatch.status import ReplicaStatus, Timers, UniqueIds
from kvservice.keyspace.slots import SLOTS
from kvservice.node.commands.shard_status import WAITING
from kvservice.node.shard_map import Claim, Report, ShardMap
from kvservice.protocol.reply import Reply
from kvservice.shards.link import CLAIMS, REPORT, Link
from kvservice.shards.links import Links
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables.shards import ShardTable

REPORT_TICKS: Final = 10

_decode_report = msgpack.Decoder(tuple[Report, bool]).decode
_decode_claims = msgpack.Decoder(list[Claim]).decode


class Reports:
    """Both directions of the reports of one node."""

    def __init__(
        self,
        machine: Machine,
        shard_map: ShardMap,
        status: ReplicaStatus,
        ids: UniqueIds,
        timers: Timers,
        router: Router,
        links: Links,
    ) -> None:
        self._status = status
        self._ids = ids
        self._timers = timers
        self._router = router
        self._links = links
        self._map = shard_map
        self._table = machine.tables.of(ShardTable)
        self._ticks = 0
        self._sent_claims: list[Claim] = []
        self._sent_state: object = None
        self._outbox_epoch, self._outbox_since_s = 0, 0.0
        self._is_asking = self._has_fetched = False
        status.on_leader_change.append(self._leader_changed)
        links.on_opened.append(self._opened)
        links.on(REPORT, self._reported)
        links.on(CLAIMS, self._claimed)

    def tick(self) -> None:
        """Send what is due."""
        self._ticks += 1
        now_s, parcel = self._timers.now(), self._table.outbox
        epoch = 0 if parcel is None else parcel.epoch
        if parcel is None or epoch != self._outbox_epoch:
            self._outbox_epoch, self._outbox_since_s = epoch, now_s
        self._map.outbox_seconds = now_s - self._outbox_since_s
        if self._ticks % REPORT_TICKS == 0:
            self._sent_state = None
            self._ask_leader()
        self.send_news()

    def send_news(self) -> None:
        """Send the claims and the report, if they have changed in a way that others wait for."""
        shard_map, links = self._map, self._links.inbound
        if shard_map.own_claims != self._sent_claims:
            self._sent_claims, self._sent_state = shard_map.own_claims, None
            payload = msgpack.encode(self._sent_claims) if links else b""
            for link in links:
                link.send(CLAIMS, payload)
        state = shard_map.plan and shard_map.plan.version, self._status.node.leader_id, self._is_useful
        if state != self._sent_state:
            self._sent_state = state
            payload = self._encoded_report() if links else b""
            for link in links:
                link.send(REPORT, payload)

    def _encoded_report(self) -> bytes:
        return msgpack.encode((self._map.report_of(self._map.number), self._is_useful))

    @property
    def _is_useful(self) -> bool:
        """Whether other shards should keep their links to this node."""
        return self._links.is_serving and not self._status.is_cut_off

    def _opened(self, link: Link) -> None:
        if link.is_inbound:
            link.send(CLAIMS, msgpack.encode(self._map.own_claims))
            link.send(REPORT, self._encoded_report())

    def _ask_leader(self) -> None:
        """On a follower, fetch why the mover waits: it runs on the leader."""
        if self._table.is_at_goal:
            self._map.waiting = ""
        elif not self._is_asking and self._router.is_forwarding and self._links.is_serving:
            self._is_asking = True
            LeaderQuery(self._ids.next_session_id(), 0, self._leader_answered).send(self._router, [WAITING])

    def _leader_answered(self, reply: Reply) -> None:
        self._is_asking = False
        if isinstance(reply, bytes) and not self._status.node.is_leader:
            self._map.waiting, self._has_fetched = reply.decode(errors="replace"), True

    def _leader_changed(self) -> None:
        """Forget the last leader's reason. If this node leads now, its own mover reports one only if it has one."""
        if self._has_fetched:
            self._map.waiting, self._has_fetched = "", False

    def _reported(self, link: Link, payload: bytes) -> None:
        report, is_serving = _decode_report(payload)
        if link.is_inbound or (report.number, report.cluster_id) != (link.shard, link.cluster_id):
            raise ValueError("the report does not come from the shard that this node connected to")
        link.useless_ticks = None if is_serving and report.leader else link.useless_ticks or 0
        self._map.reported(report)
        self._links.level_reported(report.number, report.level)

    def _claimed(self, link: Link, payload: bytes) -> None:
        claims = _decode_claims(payload)
        if link.is_inbound or not all(0 <= claim.first <= claim.last < SLOTS for claim in claims):
            raise ValueError("slot claims arrived on an inbound connection, or have an invalid slot range")
        self._map.claimed(link.shard, claims)
