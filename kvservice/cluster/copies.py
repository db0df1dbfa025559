"""Detects whether a data directory was moved or copied, before its node takes part in the cluster.

A copy has the name, cluster id and secret of a member. If it took part, that member could vote twice and lose entries
that it has acknowledged. A node refuses to start in these cases:

A. Another process of its name answers at the address that its own log, or another member, has for it.
B. It is at a new address, and a member knows that it once had entries which this directory lacks.
C. It is at a new address, ``initial_cluster`` has new addresses for all other members too, and one of them still runs
at its old address. The whole cluster was copied, and the original of this node just happens to be down.

Otherwise a node at a new address has moved. If other members have left their addresses too, it dials them at their
``initial_cluster`` addresses. So a cluster that has moved as a whole forms again, and never calls the old addresses.

Guarantees: a node that is bound to exactly the address in its log contacts no other node. Nothing is written.
Leaves to the caller: refusing a second process that passes these checks (replication/peer_servicer). An up-to-date copy
of a member that is down cannot be distinguished from a move. Nor can copies that reach none of the originals.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Final, NamedTuple

from kvservice.cluster.bootstrap import ASK_SECONDS, BootstrapRefused, answer_of
from kvservice.observability.logs import Event, Log
from replication.core import membership
from replication.http2.connecting import accepting_address, host_and_port
from replication.peer_greeting import ADVICE_FOR_COPIES, runs_already

if TYPE_CHECKING:
    from kvservice.cluster.opening import Opened
    from kvservice.cluster.peer_plane import PeerPlane
    from kvservice.settings.config import Config
    from redan.raft.v1.raft_pb2 import IntroduceResponse

log = Log("cluster")


class _Timeouts(NamedTuple):
    """Timeouts for probing another process of this node's name."""

    answer_seconds: float
    silent_seconds: float
    """Further wait if the address accepts connections but does not answer: the process may be paused or very busy."""


_AT_OLD_ADDRESS: Final = _Timeouts(ASK_SECONDS, 30.0)
_AT_OWN_ADDRESS: Final = _Timeouts(0.25, 5.0)
"""Short, because it delays every restart at which the address does not lead back to this process, as when the DNS name
of a new pod still resolves to the old IP address.
"""


async def refuse_copy(config: Config, plane: PeerPlane, opened: Opened) -> None:
    """Raise BootstrapRefused if this node runs on a copy. If it has moved, redirect links to peers that moved too."""
    history = [
        opened.cluster_meta.configuration,
        opened.raft.configuration,
        *(membership.decode(entry.payload) for entry in opened.end.configurations),
    ]
    name, own = config.name, plane.identity.peer_address
    written = {member: address for member, address in history[-1].addresses.items() if address}
    if name not in written or len(written) < 2:
        return
    old = written.pop(name)
    # This process holds the configured address itself, so no other process can answer there.
    if old == plane.bound_address:
        return
    # The advertised address has not changed, but it may be a name that leads to another process.
    if own in (old, ""):
        await _refuse_other_process(plane, old, _AT_OWN_ADDRESS)
        return

    answers, _ = await asyncio.gather(_ask_each(plane, written), _refuse_other_process(plane, old, _AT_OLD_ADDRESS))
    known_by_others = {_address_in(answer, name) for answer in answers.values()}
    for address in known_by_others - {old, own, ""}:
        await _refuse_other_process(plane, address, _AT_OLD_ADDRESS)
    if not opened.raft.is_quarantined:
        _refuse_stale(name, opened.end.last_index, answers)

    known = {place for configuration in history for place in configuration.addresses.items()}
    listed = {member.name: str(member.address) for member in config.initial_cluster if member.name in written}
    # With `redan ctl add` an operator declares that only this node moves, whatever its flags list for the others.
    if listed and known.isdisjoint(listed.items()) and own not in known_by_others:
        await _refuse_second_cluster(plane, answers, written, listed)
    gone = {member for member in listed if member not in answers and listed[member] != written[member]}
    plane.peers.moves = {(member, address): listed[member] for member, address in known if member in gone}


def _address_in(answer: IntroduceResponse, name: str) -> str:
    """Return the address that the answering node has for a member; empty if it has none."""
    try:
        return answer_of(answer).configuration.addresses.get(name, "")
    except ValueError:
        return ""


async def _refuse_other_process(plane: PeerPlane, address: str, timeouts: _Timeouts) -> None:
    """Case A. The address may be another name of this very process."""
    name = plane.identity.name
    try:
        answer = await plane.peers.ask_member(name, address, timeouts.answer_seconds)
    except TimeoutError:
        if not await _takes_connections(address, timeouts.answer_seconds):
            return
        missing = f"{name} (a process takes connections at {address}, and does not say who it is)"
        log.info(Event.CLUSTER_AWAITED, missing=missing, seconds=round(timeouts.answer_seconds))
        answer = await _ask(plane, name, address, timeouts.silent_seconds)
    if answer is not None and answer.incarnation != plane.identity.incarnation:
        raise BootstrapRefused(runs_already(name, address))


def _refuse_stale(name: str, last_index: int, answers: Mapping[str, IntroduceResponse]) -> None:
    """Case B."""
    for member, answer in answers.items():
        if answer.asker_index > last_index:
            raise BootstrapRefused(
                f"this is an old copy of the data directory of {name}: its log ends at entry {last_index}, and "
                f"{member} knows that {name} had entry {answer.asker_index}. To move {name}, start it on its latest "
                f"directory or on an empty one. {ADVICE_FOR_COPIES}"
            )


async def _refuse_second_cluster(
    plane: PeerPlane, answers: Mapping[str, IntroduceResponse], written: Mapping[str, str], listed: Mapping[str, str]
) -> None:
    """Case C. A member that answers at both addresses is the same process under another host name."""
    name = plane.identity.name
    at_listed = await _ask_each(plane, {member: listed[member] for member in answers if member in listed})
    for member, answer in answers.items():
        if member in listed and (member not in at_listed or at_listed[member].incarnation != answer.incarnation):
            raise BootstrapRefused(
                f"initial_cluster has new addresses for all members, but {member} still runs at {written[member]}, so "
                f"this data directory seems to be a copy. To move the whole cluster, stop all its nodes first. To move "
                f"only {name}, run `redan ctl add {name} {plane.identity.peer_address}` first. {ADVICE_FOR_COPIES}"
            )


async def _ask_each(plane: PeerPlane, addresses: Mapping[str, str]) -> dict[str, IntroduceResponse]:
    """Return the answers of those members that are at these addresses."""
    answers = await asyncio.gather(*(_ask(plane, name, address, ASK_SECONDS) for name, address in addresses.items()))
    return {name: answer for name, answer in zip(addresses, answers, strict=True) if answer is not None}


async def _ask(plane: PeerPlane, name: str, address: str, timeout_seconds: float) -> IntroduceResponse | None:
    with suppress(TimeoutError):
        return await plane.peers.ask_member(name, address, timeout_seconds)
    return None


async def _takes_connections(address: str, timeout_seconds: float) -> bool:
    """Distinguish a silent process from a machine that is gone: the kernel accepts connections for the former."""
    try:
        # Not `asyncio.open_connection`: a lookup by the event loop cannot be cancelled, and would delay the exit.
        async with asyncio.timeout(timeout_seconds):
            await accepting_address(*host_and_port(address))
    except OSError:
        return False
    return True
