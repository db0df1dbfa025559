"""Finds the keys in which members differ, for `redan ctl diff`.

Writes continue meanwhile, so all members must scan their state as of the same entry. They are given a log timestamp
slightly in the future. Each starts its scan just before it applies the first entry at or after that timestamp, or at
its last entry if none arrives. Each reports the index it used, and the request is repeated if the indexes differ.

Guarantees: keys are compared only between states at the same index. The comparison needs no leader, and works on a
contained node. A member runs one scan at a time, in slices of about 1 ms.
Leaves to the caller: checking the permission to see keys and values.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from time import monotonic
from typing import Final, NamedTuple, cast

import grpc
from msgspec import DecodeError, Struct, msgpack

from kvservice.cluster.errors import RepairRefused
from kvservice.cluster.peer_plane import PeerPlane
from kvservice.dispatch.execution.runner import Runner
from kvservice.state_machine.key_digests import BUCKETS, KeyDigest, KeyDigests
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.snapshot import SnapshotWalk
from kvservice.state_machine.tables.registry import TABLE_FORMATS, StateTable
from replication.core.messages import Entry
from replication.node import Node

TOPIC: Final = "key digests"
LEADS_MS: Final = (200, 500, 1500, 4000)
"""How far in the future the timestamp lies, for each attempt."""
IDLE_SECONDS: Final = 0.2
"""If no entry arrives this long after the timestamp, the cluster is taken to be idle."""
BEHIND_SECONDS: Final = 10.0
"""How long a lagging member may take to reach the timestamp."""
WALK_SECONDS: Final = 3600.0
"""For hundreds of millions of keys; the operator's own deadline usually comes first."""
SLICE_KEYS: Final = 200
PAUSE_SECONDS: Final = 0.001
POLL_SECONDS: Final = 0.01


class Question(Struct, frozen=True):
    """A request for a member's digests: of all buckets, or of each key in the given buckets."""

    stamp_ms: int
    lead_ms: int
    buckets: list[int]


class Answer(Struct, frozen=True):
    """The digests of a member's state after one entry."""

    index: int
    tables: dict[str, int]
    sums: list[int] = []
    keys: list[KeyDigest] = []


class Differences(NamedTuple):
    """What a comparison has found."""

    entry_index: int
    members: list[str]
    not_compared: list[str]
    keys: list[dict[str, KeyDigest]]
    """For each key that differs, its digest on each member that has the key."""
    has_more: bool
    tables: list[str]
    """The names of the replicated tables (state other than keys) that differ."""


class Comparison:
    """Requests key digests from the members, and answers their requests."""

    def __init__(self, runner: Runner, node: Node, peers: PeerPlane) -> None:
        self._runner = runner
        self._node = node
        self._peers = peers
        self._is_walking = False
        peers.servicer.topics[TOPIC] = self._answer

    # -- asking --------------------------------------------------------------------------------------------------------

    async def differences(self, keys_max: int) -> Differences:
        """Compare the members that answer. Raises RepairRefused if there are several and no two could be compared."""
        members = self._node.configuration.members
        answers = await self._ask_all(members, [])
        sums = zip(*(answer.sums for answer in answers.values()), strict=True)
        buckets = [bucket for bucket, found in enumerate(sums) if len(set(found)) > 1]
        if buckets:
            answers = await self._ask_all(list(answers), buckets[:keys_max])
        held: dict[tuple[int, bytes, int], dict[str, KeyDigest]] = {}
        for member, answer in answers.items():
            for key in answer.keys:
                held.setdefault((key.database, key.key, key.key_crc), {})[member] = key
        keys = [
            held[name]
            for name in sorted(held)
            if len(held[name]) < len(answers) or len({key.digest for key in held[name].values()}) > 1
        ]
        first = next(iter(answers.values()))
        tables = [
            name
            for name, digest in first.tables.items()
            if any(answer.tables.get(name, digest) != digest for answer in answers.values())
        ]
        has_more = max(len(buckets), len(keys)) > keys_max
        not_compared = sorted(set(members) - set(answers))
        return Differences(first.index, sorted(answers), not_compared, keys[:keys_max], has_more, tables)

    async def _ask_all(self, members: Sequence[str], buckets: list[int]) -> dict[str, Answer]:
        """Return the largest set of answers that are for the same index."""
        met: dict[str, Answer] = {}
        for lead_ms in LEADS_MS:
            question = msgpack.encode(Question(self._node.now_ms + lead_ms, lead_ms, buckets))
            found = await asyncio.gather(*(self._ask(member, question) for member in members))
            answers = {member: answer for member, answer in zip(members, found, strict=True) if answer is not None}
            for index, count in Counter(answer.index for answer in answers.values()).most_common(1):
                if count > len(met):
                    met = {member: answer for member, answer in answers.items() if answer.index == index}
            if len(met) >= len(answers):
                break
        if not met or len(met) < min(2, len(members)):
            raise RepairRefused(
                "no two members could be compared: they must run this version, be reachable, be at the same log index, "
                "and not be busy with another comparison"
            )
        return met

    async def _ask(self, member: str, question: bytes) -> Answer | None:
        with suppress(grpc.aio.AioRpcError, OSError, DecodeError):
            if member == self._node.raft.name:
                return msgpack.decode(await self._answer(question), type=Answer)
            if self._peers.liveness.is_up(member):
                return msgpack.decode(
                    await self._peers.peers.inspect(member, TOPIC, WALK_SECONDS, question), type=Answer
                )
        return None

    # -- answering -----------------------------------------------------------------------------------------------------

    async def _answer(self, content: bytes) -> bytes:
        """Return an encoded Answer, or empty bytes if this node cannot scan now."""
        try:
            question = msgpack.decode(content, type=Question)
        except DecodeError:
            return b""
        if self._is_walking or len(question.buckets) > BUCKETS:
            return b""
        self._is_walking = True
        walk = _Walk(self._runner.machine, question)
        try:
            await self._begin_at_the_moment(walk, question)
            return await walk.answer(self._node)
        finally:
            walk.end()
            self._is_walking = False

    async def _begin_at_the_moment(self, walk: _Walk, question: Question) -> None:
        runner, node = self._runner, self._node

        def before(entry: Entry) -> None:
            if entry.stamp_ms >= question.stamp_ms:
                walk.begin()

        idle_s = monotonic() + min(question.lead_ms, LEADS_MS[-1]) / 1000 + IDLE_SECONDS
        runner.before_entry.append(before)
        try:
            while not walk.has_begun and (now_s := monotonic()) < idle_s + BEHIND_SECONDS:
                if now_s >= idle_s and not (node.lag_entries or node.is_restoring or runner.machine.is_paused):
                    walk.begin()
                await asyncio.sleep(POLL_SECONDS)
        finally:
            runner.before_entry.remove(before)


class _Walk:
    """One pass over this node's keys."""

    def __init__(self, machine: Machine, question: Question) -> None:
        self._machine = machine
        self._buckets = question.buckets
        self._walk: SnapshotWalk | None = None
        self._stamp_ms = 0
        self._found = Answer(0, {})

    @property
    def has_begun(self) -> bool:
        return self._walk is not None

    def begin(self) -> None:
        """Pin the current state, unless it is pinned already. Call between entries."""
        machine = self._machine
        if self._walk is None:
            self._walk = SnapshotWalk(machine.databases, level=machine.tables.level)
            machine.add_reader(self._walk)
            self._stamp_ms = machine.clock.expired_ms
            tables = {
                form.name: cast("StateTable", machine.tables.of(its_class)).digest
                for its_class, form in TABLE_FORMATS.items()
            }
            tables["answers to request ids"] = machine.request_ids.digest
            self._found = Answer(machine.index, {name: digest % (1 << 64) for name, digest in tables.items()})

    async def answer(self, node: Node) -> bytes:
        """Scan the keys. Give up if the state is about to be replaced, because the replacement waits for this scan."""
        if self._walk is None:
            return b""
        digests = KeyDigests(self._stamp_ms, self._buckets)
        while (chunk := self._walk.next_slice(SLICE_KEYS)) is not None:
            digests.add(chunk)
            await asyncio.sleep(PAUSE_SECONDS)
            if node.is_restoring:
                return b""
        sums = [] if self._buckets else digests.sums
        return msgpack.encode(Answer(self._found.index, self._found.tables, sums, digests.keys))

    def end(self) -> None:
        if self._walk is not None:
            self._machine.remove_reader(self._walk)
