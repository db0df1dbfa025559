"""Detects that this node runs on an old copy of its data directory, by what the other members remember of it.

A directory has a generation, which rises at each start and every RENEW_SECONDS while its node runs. Members store each
other's last generation. A start jumps to the wall clock, and the directory stores the range that it has skipped. If a
member remembers a generation in such a range, or a later one than the directory has, the directory has been put back
from a copy. The node may then have forgotten entries and votes, so it begins a quarantine, as after a lost disk.

A change of the voters raises the generation too, and that one is announced at once. Copies from before the change
could otherwise elect a leader among the former voters, beside the cluster's own.

Guarantees: a generation is durable before any member learns of it, so no crash looks like a copy. A running node
announces the generation before its present one, so copies of all members from within RENEW_SECONDS do not accuse each
other, unless the voters have changed. A member refuses a node that has forgotten a generation, and keeps that one,
until the quarantine is durable.
Leaves to the caller: exchanging the greetings before any Raft message. A copy cannot be detected if no member that the
node reaches has seen a later generation.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import Final

from kvservice.observability.logs import Event, Log
from kvservice.snapshots.scheduler import Scheduler
from persistence.data_dir import DataDir
from persistence.errors import DiskFailed, StorageError
from persistence.reserve import NO_SPACE
from replication.core.membership import MEMBERS_MAX
from replication.node import Node
from replication.peer_greeting import Generations, GreetingRefused

RENEW_SECONDS: Final = 300.0
"""Longer than it takes to copy the volumes of all members."""
PEERS_MAX: Final = 2 * MEMBERS_MAX
POLL_SECONDS: Final = 0.01
RETRY_SECONDS: Final = 1.0
ADVICE: Final = (
    "This node votes again once it has caught up with a leader; if it does not, start it on an empty directory. If too "
    "many members are old copies to elect a leader, stop them all, and run `redan recover` on the latest copy"
)

log = Log("cluster")


class GenerationCheck:
    """The generations of this directory and of the other members. Implements ``GenerationPort`` (peer_greeting)."""

    def __init__(
        self,
        directory: DataDir,
        node: Node,
        scheduler: Scheduler,
        spawn: Callable[[Coroutine[None, None, None]], None],
        on_failed: Callable[[StorageError], None],
    ) -> None:
        self._directory = directory
        self._node = node
        self._scheduler = scheduler
        self._spawn = spawn
        self._on_failed = on_failed
        self.announced = directory.meta.incarnation
        """The generation that the other members may remember."""
        self._peers = dict(directory.meta.peer_generations)
        self._renew_at_s = scheduler.now() + RENEW_SECONDS
        self._is_renewal_due = False
        self._voters = node.configuration.voters
        self._announcements: list[Callable[[], None]] = []
        """One for each change of the voters that has no generation yet."""
        self._forgotten = 0
        """The latest generation that this directory has forgotten, until the quarantine for that is durable."""
        self._is_writing = False

    def greeting(self, receiver: str) -> Generations:
        """Return what this node tells a member at the start of a stream."""
        meta = self._directory.meta
        return Generations(meta.incarnation, meta.skipped_generations, self._peers.get(receiver, 0))

    def accept(self, sender: str, theirs: Generations) -> None:
        """Begin a quarantine if this node is an old copy. Raise GreetingRefused if the sender is one."""
        if theirs.of_receiver > self._forgotten and self.greeting(sender).has_forgotten(theirs.of_receiver):
            text = f"{sender} has seen a later state of this data directory, which is an old copy. {ADVICE}"
            log.error(Event.OLD_COPY_FOUND, peer=sender, text=text)
            self._forgotten = theirs.of_receiver
            self._node.begin_quarantine()
            self._begin_writing()
        if theirs.has_forgotten(self._peers.get(sender, 0)):
            raise GreetingRefused(
                f"{sender} runs on an old copy of its data directory; it is accepted once it has begun a quarantine"
            )

    def remember(self, peer: str, generation: int) -> None:
        """Store the generation that a member has announced on an accepted stream."""
        if generation > self._peers.get(peer, 0):
            self._peers.pop(peer, None)
            self._peers[peer] = generation
            if len(self._peers) > PEERS_MAX:
                del self._peers[next(iter(self._peers))]
            self._begin_writing()

    def renew_if_due(self) -> None:
        """Raise the generation of a running member, so that a copy from earlier in this run is old too."""
        if self._node.raft.peers and (now_s := self._scheduler.now()) >= self._renew_at_s:
            self._renew_at_s, self._is_renewal_due = now_s + RENEW_SECONDS, True
            self._begin_writing()

    def renew_if_voters_changed(self, announce: Callable[[], None]) -> None:
        """Raise the generation, so that a copy with other voters is old. ``announce`` has to send ``announced``."""
        if (voters := self._node.configuration.voters) != self._voters:
            self._voters = voters
            self._announcements.append(announce)
            self._begin_writing()

    def _begin_writing(self) -> None:
        if not self._is_writing:
            self._is_writing = True
            self._spawn(self._write_changes())

    async def _write_changes(self) -> None:
        while not self._node.is_stopped and (
            self._forgotten
            or self._announcements
            or self._is_renewal_due
            or self._peers != self._directory.meta.peer_generations
        ):
            try:
                await self._write_one()
            except DiskFailed as error:
                if error.errno not in NO_SPACE:
                    self._on_failed(error)
                    return
                await self._scheduler.sleep(RETRY_SECONDS)
        self._is_writing = False

    async def _write_one(self) -> None:
        scheduler, directory = self._scheduler, self._directory
        if forgotten := self._forgotten:
            if self._node.raft.is_saving_hard_state:
                await scheduler.sleep(POLL_SECONDS)
                return
            await scheduler.in_thread(directory.take_over_generations, forgotten)
            if self._forgotten == forgotten:
                self._forgotten = 0
        elif self._announcements:
            await scheduler.in_thread(directory.renew_generation)
            self.announced = directory.meta.incarnation
            self._announcements.pop()()
        elif self._is_renewal_due:
            generation = directory.meta.incarnation
            await scheduler.in_thread(directory.renew_generation)
            self.announced, self._is_renewal_due = generation, False
        else:
            await scheduler.in_thread(directory.write_peer_generations, dict(self._peers))
