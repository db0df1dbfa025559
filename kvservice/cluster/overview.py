"""Collects the state of the whole cluster for `redan ctl status`, by querying all members in parallel.

Guarantees: an unresponsive member still gets a row and is listed as a problem. It delays the result by at most
PROBE_SECONDS.
Leaves to the caller: printing.
"""

from __future__ import annotations

from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from typing import Any, Final, NamedTuple

import grpc

from kvservice.cluster.client import PROBE_SECONDS, ClusterClient
from redan.cluster.v1 import cluster_pb2

ASKED_AT_ONCE: Final = 16
IF_STOPPED: Final = "If a node has stopped,"
"""Begins the part of an alarm that is wrong for members that answer this client."""

HEADINGS: Final = (
    "NODE",
    "ROLE",
    "TERM",
    "LAST",
    "COMMIT",
    "APPLIED",
    "LAG",
    "DIGEST",
    "READY",
    "RESP",
    "GRPC",
    "VERSION",
    "UPTIME",
)


class Overview(NamedTuple):
    """The collected state of the cluster."""

    cluster_id: str
    leader: str
    nodes: dict[str, Any]
    """The StatusResponse of each member by name; None for a member that did not answer."""
    members: dict[str, Any]
    peers: dict[str, Any]
    """The leader's view of each other member, by name."""
    problems: list[str]
    verdict: cluster_pb2.Verdict | None = None
    """The leader's health verdict, or else another member's; None if no answering member's version has one."""

    def verdict_lines(self) -> list[str]:
        """Return the verdict and the alarms, to be printed below the table."""
        if self.verdict is None:
            return []
        lines = ["", f"{self.verdict.headline}. {self.verdict.spare} {self.verdict.speed}".rstrip()]
        for alarm in self.verdict.alarms:
            since = datetime.fromtimestamp(alarm.since_seconds, UTC)
            lines += ["", f"{alarm.title} (since {since:%Y-%m-%d %H:%M:%S} UTC)", f"  {alarm.text}"]
            lines += [f"    {command}" for command in alarm.commands]
        return lines

    @property
    def _has_priorities(self) -> bool:
        return any(map(self._priority_of, self.nodes))

    def _priority_of(self, name: str) -> int:
        """Return a member's priority by its own word, or else by that of the node that was asked first."""
        state = self.nodes[name]
        rows = [*(state.members if state is not None else ()), *self.members.values()]
        return next((int(row.leader_priority) for row in rows if row.name == name), 0)

    def headings(self) -> tuple[str, ...]:
        """Return the headings of the table."""
        return (*HEADINGS, "PRIORITY") if self._has_priorities else HEADINGS

    def rows(self) -> list[tuple[str, ...]]:
        """Return the cells of the table, one row a node."""
        if self._has_priorities:
            return [(*self._row(name), str(self._priority_of(name))) for name in self.nodes]
        return [self._row(name) for name in self.nodes]

    def _row(self, name: str) -> tuple[str, ...]:
        state, peer, member = self.nodes[name], self.peers.get(name), self.members.get(name)
        lag = digest = "-"
        # The leader's data about an unresponsive member is stale, except for the fact that it has diverged.
        if peer is not None and peer.active:
            lag = str(peer.lag_entries)
        if peer is not None and (peer.active or peer.digest == cluster_pb2.DIGEST_STATE_DIVERGED):
            digest = digest_name(peer.digest)
        resp, where = (member.resp_address, member.grpc_address) if member is not None else ("", "")
        if state is None:
            role = "learner?" if member is not None and not member.voter else "?"
            return (name, role, "-", "-", "-", "-", lag, digest, "no answer", resp or "-", where or "-", "-", "-")
        ready = "yes" if not state.not_ready else ", ".join(state.not_ready)
        return (
            name,
            role_name(state.role),
            str(state.term),
            str(state.last_index),
            str(state.commit_index),
            str(state.applied_index),
            lag,
            digest,
            "quarantined" if state.quarantined else ready,
            resp or "-",
            where or "-",
            state.version,
            f"{state.uptime.seconds}s",
        )

    def as_json(self) -> dict[str, Any]:
        """Return the overview as JSON data."""
        return {
            "cluster_id": self.cluster_id,
            "leader": self.leader,
            "problems": self.problems,
            "nodes": [self._node_json(name) for name in self.nodes],
            "verdict": _verdict_json(self.verdict) if self.verdict is not None else None,
        }

    def _node_json(self, name: str) -> dict[str, Any]:
        state, peer, member = self.nodes[name], self.peers.get(name), self.members.get(name)
        found: dict[str, Any] = {"name": name, "answers": state is not None}
        if member is not None:
            found |= {"voter": member.voter, "peer_address": member.peer_address}
            found |= {"resp_address": member.resp_address, "grpc_address": member.grpc_address}
            found |= {"leader_priority": self._priority_of(name)}
        if state is not None:
            keys = ("version", "term", "leader", "last_index", "commit_index", "applied_index", "quarantined")
            found |= {key: getattr(state, key) for key in (*keys, "snapshot_index", "log_bytes")}
            found |= {"role": role_name(state.role), "not_ready": list(state.not_ready)}
            found |= {"uptime_seconds": state.uptime.seconds}
        if peer is not None:
            found |= {"match_index": peer.match_index, "lag_entries": peer.lag_entries, "active": peer.active}
            found |= {"state": cluster_pb2.PeerState.Name(peer.state).removeprefix("PEER_STATE_").lower()}
            found |= {"digest": digest_name(peer.digest), "digest_index": peer.digest_index}
        return found


def _verdict_json(verdict: cluster_pb2.Verdict) -> dict[str, Any]:
    alarms = [
        {key: getattr(alarm, key) for key in ("kind", "node", "level", "title", "text")}
        | {"commands": list(alarm.commands), "since": alarm.since_seconds}
        for alarm in verdict.alarms
    ]
    return {key: getattr(verdict, key) for key in ("state", "headline", "spare", "speed", "may_fail")} | {
        "alarms": alarms
    }


def role_name(role: Any) -> str:
    """Return a role in a word."""
    return str(cluster_pb2.Role.Name(role)).removeprefix("ROLE_").lower()


def digest_name(digest: Any) -> str:
    """Return the outcome of comparing two states in a word; a dash before any."""
    if digest == cluster_pb2.DIGEST_STATE_UNSPECIFIED:
        return "-"
    return str(cluster_pb2.DigestState.Name(digest)).removeprefix("DIGEST_STATE_").lower()


def overview(client: ClusterClient, endpoints: Sequence[str]) -> Overview:
    """Get the member list from an endpoint, then query every member. Raises CallFailed if no endpoint answers."""
    first = client.call("Status", cluster_pb2.StatusRequest())
    members = {member.name: member for member in first.members}
    nodes: dict[str, Any] = {name: first if name == first.node else None for name in members}
    addresses = [member.grpc_address for member in first.members if member.name != first.node and member.grpc_address]
    others = dict.fromkeys([*addresses, *endpoints])
    with ThreadPoolExecutor(ASKED_AT_ONCE) as pool:
        for state in pool.map(lambda address: _state_of(client, address), others):
            if state is not None and state.cluster_id == first.cluster_id:
                nodes[state.node] = state
    states = [state for state in nodes.values() if state is not None]
    leading = [state for state in states if state.role == cluster_pb2.ROLE_LEADER]
    latest = max(leading, key=lambda state: int(state.term), default=None)
    peers = {peer.name: peer for peer in latest.peers} if latest is not None else {}
    verdict = choose_verdict([state.verdict for state in (latest or first, *states) if state.HasField("verdict")])
    seen = Overview(first.cluster_id, latest.node if latest is not None else "", nodes, members, peers, [], verdict)
    if verdict is not None:
        correct_advice(verdict, nodes)
    seen.problems.extend(_problems(seen))
    return seen


def choose_verdict(verdicts: list[cluster_pb2.Verdict]) -> cluster_pb2.Verdict | None:
    """Return the first verdict, unless another one reports stalled writes, which a hung leader may not know of."""
    return max(verdicts, key=lambda verdict: bool(_stalls(verdict)), default=None)


def _stalls(verdict: cluster_pb2.Verdict) -> list[str]:
    return [alarm.title for alarm in verdict.alarms if alarm.kind == "writes_stalled"]


def correct_advice(verdict: cluster_pb2.Verdict, nodes: dict[str, Any]) -> None:
    """Replace the advice to start members that have answered. Their peers cannot tell a partition from a crash."""
    for alarm in verdict.alarms:
        errors, has_advice, _ = alarm.text.rpartition(IF_STOPPED)
        names = [alarm.node] if alarm.node else list(nodes)
        if has_advice and all(nodes.get(name) is not None for name in names):
            alarm.text = f"{errors}{alarm.node or 'Every member'} is running. "
            alarm.text += "Check the network between the peer ports, the certificates and the cluster secret."
            alarm.ClearField("commands")
            if alarm.node:
                alarm.title = f"{alarm.node} is not responding to its peers"


def _state_of(client: ClusterClient, address: str) -> Any:
    try:
        return client.ask(address, "Status", cluster_pb2.StatusRequest(), PROBE_SECONDS)
    except grpc.RpcError:
        return None


def _problems(seen: Overview) -> list[str]:
    found = [f"{name} does not answer" for name, state in seen.nodes.items() if state is None]
    if not seen.leader:
        found.append("no node that answers leads")
    # No other alarm counts: rolling restarts wait until there is no problem, and may be the remedy for that alarm.
    if seen.verdict is not None:
        found += _stalls(seen.verdict)
    found += [
        f"{name} has diverged from the leader: see docs/guides/trouble.md"
        for name, peer in seen.peers.items()
        if peer.digest == cluster_pb2.DIGEST_STATE_DIVERGED
    ]
    found += [
        f"{name} is not ready: {', '.join(state.not_ready)}"
        for name, state in seen.nodes.items()
        if state is not None and state.not_ready
    ]
    return found
