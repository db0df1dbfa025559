"""Consensus cores with simulated disks and network, which the scenarios of tests/scripts/raft step through.

Each member is the production ``Raft`` class, driven in the order that replication/core/raft.py documents. Every event
is passed to ``tell`` as a line of text. Time passes and messages arrive only when the caller requests it.
Leaves to the caller: choosing the steps, and limiting their number.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from itertools import groupby
from typing import NamedTuple

from msgspec.structs import astuple, replace

from replication.core.log import RaftLog
from replication.core.membership import Configuration
from replication.core.messages import Entry, HardState, InstallSnapshot, Message, Ready
from replication.core.raft import Raft, Role, Settings
from tests.harness import raft_words

Tell = Callable[[str], None]
STAMP_MS = 0
STEPS_MAX = 200
"""The maximum number of consecutive ``Ready`` batches of one member; more means an endless loop."""


class SnapshotReport(NamedTuple):
    """Reports to the sender of a snapshot whether the transfer succeeded."""

    ok: bool


class Letter(NamedTuple):
    """A message in flight."""

    sender: str
    receiver: str
    content: Message | SnapshotReport

    @property
    def kind(self) -> str:
        """The message type, as a script names it in ``deliver kind=``."""
        return "report" if isinstance(self.content, SnapshotReport) else raft_words.kind(self.content)

    def told(self) -> str:
        """Describe the message in one line."""
        if isinstance(self.content, SnapshotReport):
            return f"{self.sender} -> {self.receiver} report: snapshot {'arrived' if self.content.ok else 'failed'}"
        return f"{self.sender} -> {self.receiver} {raft_words.message(self.content)}"


class Write(NamedTuple):
    """A batch of Raft output (``Ready``) being written to disk, and the log positions to report once it is durable."""

    ready: Ready
    term: int
    last_index: int
    last_term: int
    commit_index: int


class Disk:
    """What survives a crash of one member."""

    def __init__(self, hard_state: HardState, snapshot: InstallSnapshot, entries: Iterable[Entry]) -> None:
        self.hard_state = hard_state
        self.snapshot = snapshot
        """The newest snapshot. A member that has taken none has an empty one at index 0."""
        self.first_index = snapshot.last_index + 1
        """Entries before this one are deleted."""
        self.entries = list(entries)
        self.commit_index = snapshot.last_index

    @property
    def last_index(self) -> int:
        """The last position that is stored."""
        return self.entries[-1].index if self.entries else max(self.first_index - 1, self.snapshot.last_index)

    def store(self, write: Write) -> None:
        """Make a write durable; a received snapshot replaces the log."""
        if write.ready.snapshot is not None:
            self.snapshot = write.ready.snapshot
            self.first_index = self.snapshot.last_index + 1
            self.entries = []
            self.commit_index = self.snapshot.last_index
        if write.ready.hard_state is not None:
            self.hard_state = write.ready.hard_state
        if write.ready.entries:
            kept = write.ready.entries[0].index - self.first_index
            assert 0 <= kept <= len(self.entries), "a hole in the log"
            self.entries[kept:] = write.ready.entries
        self.commit_index = max(self.commit_index, min(write.commit_index, self.last_index))

    def between(self, first: int, last: int) -> list[Entry]:
        """Return the entries from ``first`` to ``last`` inclusive, or none if ``first`` has been compacted away."""
        return self.entries[first - self.first_index : last + 1 - self.first_index] if first >= self.first_index else []

    def log(self) -> RaftLog:
        """Return the log that the Raft core would load from this disk at startup."""
        snapshot = self.snapshot
        base = self.first_index - 1
        runs = [(base, snapshot.last_term if base == snapshot.last_index else self.base_term)]
        for term, run in groupby(self.entries, lambda entry: entry.term):
            if term != runs[-1][1]:
                runs.append((next(run).index, term))
        committed = max(snapshot.last_index, min(self.commit_index, self.last_index))
        return RaftLog(self.last_index, runs[-1][1], snapshot.last_index, committed=committed, runs=runs)

    base_term = 0
    """The term of the entry before ``first_index``. If the snapshot ends there, ``log`` uses its term instead."""

    def compact(self, index: int) -> None:
        """Delete entries up to ``index``, which the snapshot covers."""
        assert self.first_index <= index <= self.snapshot.last_index
        self.base_term = self.entries[index - self.first_index].term
        del self.entries[: index + 1 - self.first_index]
        self.first_index = index + 1


class Member:
    """One member of the group: a Raft core, its disk, and its pending disk writes."""

    def __init__(self, name: str, settings: Settings, disk: Disk, tell: Tell) -> None:
        self.name = name
        self.disk = disk
        self.settings = settings
        self.chance_value = 0
        """The value that the fake random generator returns, capped to the requested range.

        0 gives the shortest election timeout.
        """
        self.is_disk_slow = False
        self.is_apply_held = False
        self.writes: list[Write] = []
        self._tell = tell
        self.start()

    def start(self) -> None:
        """Start from the disk."""
        snapshot = self.disk.snapshot
        self.writes = []
        self.raft = Raft(
            self.name, self.settings, self.disk.hard_state, snapshot.configuration, self.disk.log(), self._chance
        )
        self.raft.stamp_ms = STAMP_MS
        self._shown = self._state()
        self._replay()

    def advance(self) -> list[Letter]:
        """Process the core's output (``Ready`` batches) until none is left; return the messages to send."""
        letters: list[Letter] = []
        self._show_state()
        for _ in range(STEPS_MAX):
            ready = self.raft.ready()
            if ready is not None:
                letters += self._take(ready)
            applied = self.apply()
            if ready is None and not applied:
                return letters
        raise AssertionError(f"{self.name} never comes to rest")

    def finish_write(self) -> list[Letter]:
        """Make the oldest write durable; return the messages that waited for it."""
        write = self.writes.pop(0)
        self.disk.store(write)
        letters = self._posted(write.ready.messages_after)
        self.raft.persisted(write.term, write.last_index, STAMP_MS, write.last_term)
        self._show_state()
        return letters

    def apply(self) -> bool:
        """Apply what is committed; return whether there was something."""
        if self.is_apply_held:
            return False
        self._replay()
        entries = self.raft.take_committed()
        if entries:
            self._tell(f"{self.name} applies {raft_words.entries(entries)}")
            self._show_state()
        return bool(entries)

    def receive(self, letter: Letter) -> None:
        """Receive a message."""
        content = letter.content
        if isinstance(content, SnapshotReport):
            self.raft.snapshot_sent(letter.sender, content.ok)
        else:
            self.raft.step(letter.sender, content)
        self._show_state()

    def _replay(self) -> None:
        log = self.raft.log
        first, last = log.applied + 1, log.replay_end
        if first <= last:
            self._tell(f"{self.name} applies {first} to {last} from disk")
        for entry in self.disk.between(first, last):
            self.raft.replayed(entry)

    def _take(self, ready: Ready) -> list[Letter]:
        raft = self.raft
        if ready.snapshot is not None:
            self._tell(f"{self.name} restores snapshot {ready.snapshot.last_index}/{ready.snapshot.last_term}")
        if ready.hard_state is not None:
            quarantine = ", quarantined" if ready.hard_state.quarantined else ""
            self._tell(
                f"{self.name} stores term {ready.hard_state.term}, vote {ready.hard_state.vote or '-'}{quarantine}"
            )
        if ready.entries:
            self._tell(f"{self.name} stores {raft_words.entries(ready.entries)}")
        for context, index in map(astuple, ready.reads):
            self._tell(f"{self.name} may serve read {context} at {index}")
        for context in ready.lost_reads:
            self._tell(f"{self.name} has lost read {context}")
        letters = self._posted(ready.messages)
        self.writes.append(Write(ready, raft.term, raft.log.last_index, raft.log.last_term, raft.log.committed))
        if not self.is_disk_slow:
            while self.writes:
                letters += self.finish_write()
        for peer, first, last in ready.fetches:
            self._tell(f"{self.name} reads {first} to {last} from disk for {peer}")
            raft.fetched(peer, first, self.disk.between(first, last))
        return letters

    def _posted(self, messages: Sequence[tuple[str, Message]]) -> list[Letter]:
        return [Letter(self.name, peer, message) for peer, message in messages]

    def _chance(self, count: int) -> int:
        return min(self.chance_value, count - 1)

    def _state(self) -> str:
        raft = self.raft
        if raft.role is Role.LEADER:
            return f"leads term {raft.term}"
        if raft.role is Role.CANDIDATE:
            return f"{'asks before' if raft.is_pre_vote else 'is a candidate in'} term {raft.term + raft.is_pre_vote}"
        return f"follows {raft.leader or 'nobody'} in term {raft.term}"

    def _show_state(self) -> None:
        state = self._state()
        if state != self._shown:
            self._shown = state
            self._tell(f"{self.name} {state}")


class Group:
    """Members and the messages between them."""

    def __init__(self, tell: Tell) -> None:
        self.members: dict[str, Member] = {}
        self.letters: list[Letter] = []
        """The messages in flight, oldest first."""
        self.cut: set[tuple[str, str]] = set()
        """The links that drop every message, as (sender, receiver)."""
        self._tell = tell

    def add(self, name: str, settings: Settings, disk: Disk) -> None:
        """Add a member; it reads the group's membership from ``disk``."""
        assert name not in self.members
        self.members[name] = Member(name, settings, disk, self._tell)

    def advance(self, name: str) -> None:
        """Process all pending work of one member."""
        self.post(self.members[name].advance())

    def post(self, letters: Iterable[Letter]) -> None:
        """Queue messages for delivery, except those over links that are cut."""
        for letter in letters:
            is_lost = (letter.sender, letter.receiver) in self.cut or letter.receiver not in self.members
            self._tell(letter.told() + (" (lost)" if is_lost else ""))
            if not is_lost:
                self.letters.append(letter)
            elif letter.kind == "snapshot":
                self.letters.append(Letter(letter.receiver, letter.sender, SnapshotReport(ok=False)))

    def take(self, is_wanted: Callable[[Letter], bool]) -> list[Letter]:
        """Remove messages from the network."""
        taken = [letter for letter in self.letters if is_wanted(letter)]
        self.letters = [letter for letter in self.letters if not is_wanted(letter)]
        return taken

    def deliver(self, letter: Letter, is_newest: bool = True) -> None:
        """Deliver a message.

        A snapshot message carries the sender's newest snapshot if ``is_newest``, and otherwise the one originally sent.
        """
        content = letter.content
        if isinstance(content, InstallSnapshot):
            newest = self.members[letter.sender].disk.snapshot
            assert newest.last_index >= content.last_index
            if is_newest:
                letter = letter._replace(content=replace(newest, term=content.term))
            self.members[letter.receiver].receive(letter)
            self.post([Letter(letter.receiver, letter.sender, SnapshotReport(ok=True))])
        else:
            self.members[letter.receiver].receive(letter)

    def stabilize(self, names: Sequence[str]) -> None:
        """Let these members run and exchange messages until they are idle."""
        for _ in range(STEPS_MAX):
            for name in names:
                self.advance(name)
            letters = self.take(lambda letter: letter.sender in names and letter.receiver in names)
            if not letters:
                return
            for letter in letters:
                self.deliver(letter)
        raise AssertionError("the group never comes to rest")

    def configuration_of(self, name: str) -> Configuration:
        """Return the cluster configuration that member ``name`` has applied."""
        return self.members[name].raft.configuration
