"""How a node with an empty data directory enters a cluster: it founds one, joins one, or returns after losing its disk.

A node listed in ``initial_cluster`` sends Introduce to the other members, and ``decide`` picks a case by the answers:

A. All are fresh (in no cluster yet) and have the same member list. Each of them independently founds the same cluster.
The cluster id is the directory id of the member with the smallest name.
B. Some are in a cluster already, and recorded this node's present directory at the founding. The node is merely late
and has never voted or acknowledged anything, so it starts like the others did, once all have answered.
C. Some are in a cluster that has this node as a member, but recorded another directory for it. The node has lost its
disk. It starts in quarantine: it neither votes nor counts towards a quorum until it has caught up.
D. Some are in a cluster that does not have this node as a member. The start is refused. It is also refused if another
node of the same name answers.
E. Otherwise the node waits and asks again. So do all fresh nodes if one of them has put damaged or rescued data aside.

B needs all answers because the directory may have been replaced between the questions of two founders, and then only
one of them has recorded the present one. If a member stays silent and the others have a leader, the node chooses C
after LATE_SECONDS. That is always safe, and the leader ends the quarantine.

C needs all answers, or LATE_SECONDS, because this node may have answered a leader that is silent now, and must not
acknowledge anything to a leader of an earlier term. It starts at the highest term of the others. After LATE_SECONDS, a
leader that they do not know of has stepped down for lack of a quorum.

A node started with ``join`` asks the members to add it as a learner. It starts in quarantine too, because it cannot
know whether a node of its name was a member before.

Guarantees: nothing here votes, acknowledges or writes. A cluster is never founded twice from the same directories.
Leaves to the caller: making the cluster metadata durable before the node takes part, and answering Introduce meanwhile.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple, Protocol

import grpc

from kvservice.cluster.cluster_meta import ClusterMeta
from kvservice.observability.logs import Event, Log
from redan.raft.v1 import raft_pb2
from replication.core import membership
from replication.core.membership import Configuration
from replication.feature_level import NEWEST_LEVEL

POLL_SECONDS: Final = 0.1
ASK_SECONDS: Final = 2.0
LATE_SECONDS: Final = 5.0
"""How long to wait for a silent member before starting in quarantine."""
REMIND_SECONDS: Final = 5.0
"""Interval between log lines that say which members the node is waiting for."""

log = Log("cluster")


_FINAL: Final = (
    grpc.StatusCode.FAILED_PRECONDITION,
    grpc.StatusCode.INVALID_ARGUMENT,
    grpc.StatusCode.UNAUTHENTICATED,
)
"""Status codes of a refused Join that a retry would not change."""


class BootstrapRefused(Exception):  # noqa: N818 - it says what happened
    """The settings contradict what the other nodes report, so waiting would not help."""


class Asker(Protocol):
    """Sends Introduce and Join to other nodes (replication/peers)."""

    async def introduce(
        self, address: str, request: raft_pb2.IntroduceRequest, timeout_seconds: float
    ) -> raft_pb2.IntroduceResponse:
        """Ask a node who it is. Raises grpc.aio.AioRpcError, OSError."""

    async def join(self, address: str, request: raft_pb2.JoinRequest, timeout_seconds: float) -> raft_pb2.JoinResponse:
        """Ask a node to add a member. Raises grpc.aio.AioRpcError, OSError."""


class Newcomer(NamedTuple):
    """The node that has an empty data directory."""

    name: str
    directory_id: str
    """Identity of its data directory; random."""
    peer_address: str
    may_found: bool = True
    """False if the directory has damaged or rescued data. The node may then only return to an existing cluster."""


class Answer(NamedTuple):
    """Another node's answer to Introduce."""

    name: str
    is_fresh: bool
    directory_id: str
    """Set only by a fresh node."""
    cluster_id: str
    configuration: Configuration
    """From a fresh node, this is its ``initial_cluster``, or empty if it may not found a cluster."""
    founders: Mapping[str, str]
    leader: str
    commit_index: int
    term: int
    asker_incarnation: int = 0
    """The last incarnation of the asking node that the other node has accepted."""


def answer_of(response: raft_pb2.IntroduceResponse) -> Answer:
    """Convert a protobuf response. Raises ValueError if its configuration cannot be decoded."""
    configuration = membership.decode(response.configuration) if response.configuration else Configuration(())
    return Answer(
        response.name,
        response.is_fresh,
        response.fresh_cluster_id,
        response.cluster_id,
        configuration,
        dict(response.founders),
        response.leader,
        response.commit_index,
        response.term,
        response.asker_incarnation,
    )


def decide(
    newcomer: Newcomer, first: Configuration, answers: Mapping[str, Answer | None], *, waited_seconds: float
) -> ClusterMeta | None:
    """Return the metadata that a node of ``initial_cluster`` starts with, or None to ask again.

    ``first`` is the configuration of the settings; ``answers`` has all other members, None for one that has not
    answered. Raises BootstrapRefused.
    """
    received = [answer for answer in answers.values() if answer is not None]
    settled = [answer for answer in received if not answer.is_fresh]
    # One member that is in a cluster proves that the cluster exists, so this node must not found one.
    if settled:
        is_complete = len(received) == len(answers)
        return _follow(newcomer, first, settled, is_complete=is_complete, waited_seconds=waited_seconds)
    if _with_damage(received):
        return None
    # Founders that disagree about the members would count different majorities.
    for answer in received:
        if answer.configuration != first:
            raise BootstrapRefused(
                f"{answer.name} was started with another initial_cluster ({_members_of(answer.configuration)}) than "
                f"this node ({_members_of(first)})"
            )
    # Any silent member may already be in a cluster, so founding needs an answer from all of them.
    if len(received) < len(answers) or not newcomer.may_found:
        return None
    founders = {answer.name: answer.directory_id for answer in received} | {newcomer.name: newcomer.directory_id}
    return ClusterMeta(founders[min(founders)], first, 0, founders)


def _with_damage(answers: Iterable[Answer | None]) -> list[str]:
    return [answer.name for answer in answers if answer and answer.is_fresh and not answer.configuration.members]


def _follow(
    newcomer: Newcomer, first: Configuration, settled: Sequence[Answer], *, is_complete: bool, waited_seconds: float
) -> ClusterMeta | None:
    """Decide cases B to E, in which some of the other members are already in a cluster."""
    newest = max(settled, key=lambda answer: answer.commit_index)
    if len({answer.cluster_id for answer in settled}) > 1:
        named = ", ".join(f"{answer.name} to {answer.cluster_id}" for answer in settled)
        raise BootstrapRefused(f"the members belong to different clusters: {named}")
    # Case D. An answer without a leader may show an outdated configuration, so it is no reason to refuse yet.
    if newcomer.name not in newest.configuration.members:
        if newest.leader:
            raise BootstrapRefused(
                f"{newcomer.name} is not a member of the cluster {newest.cluster_id} "
                f"({_members_of(newest.configuration)}); to add it, start it with --join instead of --initial-cluster"
            )
        return None
    is_founder = newcomer.may_found and all(
        answer.founders.get(newcomer.name) == newcomer.directory_id for answer in settled
    )
    if is_founder and set(first.members) != set(newest.founders):
        raise BootstrapRefused(
            f"the cluster was founded by {', '.join(newest.founders)}, and initial_cluster names {_members_of(first)}"
        )
    # Case B: every member has answered, and none has recorded another directory for this node.
    if is_founder and is_complete:
        return ClusterMeta(newest.cluster_id, first, 0, newest.founders)
    # Case E: a founder waits for the missing answers, since they may spare it the quarantine. Any other node waits for
    # them to learn the highest term.
    is_late = waited_seconds >= LATE_SECONDS and (newest.leader or not is_founder)
    if not is_late and (is_founder or not is_complete):
        return None
    # Case C.
    term = max(answer.term for answer in settled)
    return ClusterMeta(newest.cluster_id, newest.configuration, 0, newest.founders, is_quarantined=True, term=term)


def _members_of(configuration: Configuration) -> str:
    return ", ".join(f"{name}={configuration.addresses.get(name, '?')}" for name in configuration.members) or "nobody"


async def bootstrap(newcomer: Newcomer, first: Configuration, asker: Asker) -> ClusterMeta:
    """Poll the other members of ``initial_cluster`` until ``decide`` has a result. Raises BootstrapRefused."""
    others = {name: address for name, address in first.addresses.items() if name != newcomer.name}
    answers: dict[str, Answer | None] = dict.fromkeys(others)
    if not others and newcomer.may_found:
        return ClusterMeta(newcomer.directory_id, first, 0, {newcomer.name: newcomer.directory_id})
    loop = asyncio.get_running_loop()
    began = reminded = loop.time()
    problems: dict[str, str] = {}
    while True:
        # Use only the answers of this attempt: a node that was fresh before may be in a cluster by now.
        asked = await asyncio.gather(*(_ask(asker, newcomer, name, others[name], problems) for name in others))
        answers.update(asked)
        cluster_meta = decide(newcomer, first, answers, waited_seconds=loop.time() - began)
        if cluster_meta is not None:
            await _refuse_duplicate(asker, newcomer, first, cluster_meta.configuration)
            return cluster_meta
        if loop.time() - reminded >= REMIND_SECONDS:
            reminded = loop.time()
            missing = [f"{name} ({problems.get(name, '')})" for name, answer in answers.items() if answer is None]
            damaged = _with_damage(answers.values()) + ([] if newcomer.may_found else [newcomer.name])
            advice = "its data is in damaged/ or rescued-INDEX/; restore from it if no member has any"
            missing += [f"{name} ({advice})" for name in damaged]
            log.info(Event.CLUSTER_AWAITED, missing=", ".join(missing), seconds=round(loop.time() - began))
        await asyncio.sleep(POLL_SECONDS)


async def come_back(newcomer: Newcomer, member: str, address: str, asker: Asker) -> ClusterMeta | None:
    """Return to the cluster of a member that dials this node; None if it does not answer. Raises BootstrapRefused."""
    _, answer = await _ask(asker, newcomer, member, address, {})
    if answer is None or answer.is_fresh or member not in answer.configuration.members:
        return None
    return await bootstrap(newcomer._replace(may_found=False), answer.configuration, asker)


async def _refuse_duplicate(asker: Asker, newcomer: Newcomer, *configurations: Configuration) -> None:
    """Raise BootstrapRefused if another node of this name answers at its address: one member would vote twice."""
    places = (configuration.addresses.get(newcomer.name, "") for configuration in configurations)
    for address in dict.fromkeys(filter(None, places)):
        _, found = await _ask(asker, newcomer, newcomer.name, address, {})
        if found is not None and (not found.is_fresh or found.directory_id != newcomer.directory_id):
            raise BootstrapRefused(
                f"another node named {newcomer.name} lives at {address} with its own data directory; each node needs "
                "a unique name"
            )


async def last_incarnation(newcomer: Newcomer, configuration: Configuration, asker: Asker) -> int:
    """Return the highest incarnation of this node that a reachable member has accepted; 0 if there is none."""
    others = [(name, address) for name, address in configuration.addresses.items() if name != newcomer.name]
    asked = await asyncio.gather(*(_ask(asker, newcomer, name, address, {}) for name, address in others))
    return max([answer.asker_incarnation for _, answer in asked if answer is not None], default=0)


async def _ask(
    asker: Asker, newcomer: Newcomer, name: str, address: str, problems: dict[str, str]
) -> tuple[str, Answer | None]:
    request = raft_pb2.IntroduceRequest(name=newcomer.name, peer_address=newcomer.peer_address)
    try:
        answer = answer_of(await asker.introduce(address, request, ASK_SECONDS))
    except (grpc.aio.AioRpcError, OSError, ValueError) as error:
        problems[name] = _text_of(error)
        return name, None
    if answer.name != name:
        problems[name] = f"at {address} {answer.name} answers"
        return name, None
    return name, answer


async def join(newcomer: Newcomer, addresses: Sequence[str], asker: Asker) -> ClusterMeta:
    """Ask the members, following redirects to the leader, until this node is added. Raises BootstrapRefused."""
    request = raft_pb2.JoinRequest(name=newcomer.name, peer_address=newcomer.peer_address, feature_level=NEWEST_LEVEL)
    queue = list(addresses)
    loop = asyncio.get_running_loop()
    reminded = began = loop.time()
    problem = ""
    while True:
        address = queue.pop(0)
        try:
            response = await asker.join(address, request, 3 * ASK_SECONDS)
            if response.accepted:
                configuration = membership.decode(response.configuration)
                return ClusterMeta(response.cluster_id, configuration, is_quarantined=True)
            problem = f"{address} names {response.leader or 'no'} leader"
            if response.leader_address:
                queue.insert(0, response.leader_address)
        except grpc.aio.AioRpcError as error:
            if error.code() in _FINAL:
                raise BootstrapRefused(f"{address} refuses: {error.details()}") from error
            problem = f"{address}: {_text_of(error)}"
        except (OSError, ValueError) as error:
            problem = f"{address}: {_text_of(error)}"
        if loop.time() - reminded >= REMIND_SECONDS:
            reminded = loop.time()
            log.info(Event.CLUSTER_AWAITED, missing=problem, seconds=round(loop.time() - began))
        if not queue:
            queue = list(addresses)
        await asyncio.sleep(POLL_SECONDS)


def _text_of(error: Exception) -> str:
    if isinstance(error, grpc.aio.AioRpcError):
        return f"{error.code().name}: {error.details()}"
    return str(error)
