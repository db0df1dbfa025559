"""The interfaces through which the replication layer calls the rest of the program.

Rules for implementations: no call blocks, none raises unless its docstring says so, and all run on the node's thread.
The state machine and the transport may call back into the node, which finishes its current step first.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Protocol

from replication.core.messages import Entry, HardState, InstallSnapshot, Message
from replication.errors import ReplicationError

if TYPE_CHECKING:
    from persistence.errors import StorageError
    from replication.core.membership import Configuration


class StateMachine(Protocol):
    """Applies committed entries, and receives the outcomes of its proposals and reads."""

    @property
    def stamp_ms(self) -> int:
        """The timestamp of the last applied entry, in ms."""

    def apply(self, entry: Entry, batch: object | None) -> bool:
        """Apply one committed entry. Kinds other than COMMANDS only advance index, term and time.

        ``batch`` is the object that this node proposed the entry with, holding the parsed commands and the waiting
        clients. It is None for an entry from disk or from a peer.

        Return True for a long entry that continues in later event-loop turns, and call ``Node.applied`` at its end.
        Until then the state machine gets no entry, read, refused proposal or snapshot.
        """

    def read(self, batch: object) -> None:
        """Run reads on the applied state and answer them; in the order of ``Node.read``."""

    def refused(self, batch: object, error: ReplicationError) -> None:
        """Report that a batch passed to ``Node.propose`` or ``Node.read`` has failed.

        NotLeading: the reads were not run. NotApplied: the entry will never be applied. OutcomeUnknown: it may be.
        """

    def configuration_changed(self, configuration: Configuration) -> None:
        """Report the configuration: at startup, after a membership change is applied, and after a snapshot."""

    def restore(self, snapshot: InstallSnapshot) -> None:
        """Replace the state by that of a received snapshot, whose file is durable.

        ``Node.restored`` is to be called once the state is that of the snapshot, in this call or later.
        """

    def on_leadership(self, leader: str | None, is_leader: bool, term: int) -> None:
        """Report the leader and the term, whenever one of the three values changes."""


class LogStore(Protocol):
    """Durable storage of entries and hard state."""

    def append(self, hard_state: HardState | None, entries: list[Entry], commit_index: int, token: int) -> None:
        """Queue for the disk; ``Node.durable(token)`` is to be called once it is durable. Raises StorageError.

        ``commit_index`` is remembered with it, unless it is 0.
        """

    def restart(self, snapshot_index: int, snapshot_term: int) -> None:
        """Restart the log after a durable snapshot, with the next append. Earlier entries are discarded."""

    def entries(self, from_index: int, to_index: int) -> Iterator[Entry]:
        """Read entries [from_index, to_index] back, in order; fewer if the last are not written.

        Raises StorageError.
        """

    def bytes_from(self, index: int) -> int:
        """Return about how many bytes the log holds from ``index`` on."""

    def purge(self, before_index: int) -> None:
        """Drop what is before ``before_index``; some of it may stay."""


class Transport(Protocol):
    """Carries messages to peers."""

    def send(self, peer: str, messages: list[Message]) -> None:
        """Queue messages for a peer, in order; drop them when there is no room or no peer of that name."""

    def send_snapshot(self, peer: str, snapshot: InstallSnapshot) -> None:
        """Begin to stream the newest snapshot, of this index or later; call ``Node.snapshot_sent`` in the end."""

    def peers_changed(self, configuration: Configuration) -> None:
        """Adopt the members and their addresses, and close connections to other nodes."""


class NoPeers:
    """The transport of a node without peers."""

    def send(self, peer: str, messages: list[Message]) -> None:
        """Drop the messages."""

    def send_snapshot(self, peer: str, snapshot: InstallSnapshot) -> None:
        """Drop the request."""

    def peers_changed(self, configuration: Configuration) -> None:
        """Ignore the configuration."""


class LeaseNote(Protocol):
    """The note on disk that tells the node's next process that read leases are in use (replication/lease_grants)."""

    @property
    def is_durable(self) -> bool:
        """Whether the note is on disk, and is not being removed."""

    def write(self) -> None:
        """Begin to write the note. The call may be ignored while an earlier change is under way."""

    def remove(self) -> None:
        """Begin to remove the note."""


class NoLeaseNote:
    """The note of a node that cannot write one, and so takes no part in read leases."""

    is_durable = False

    def write(self) -> None:
        """Do nothing."""

    def remove(self) -> None:
        """Do nothing."""


Fetched = Callable[["list[Entry] | StorageError"], None]


class EntryReader(Protocol):
    """Reads old log entries without blocking the node."""

    def read(self, from_index: int, to_index: int, bytes_max: int, done: Fetched) -> None:
        """Read entries from ``from_index`` on, up to ``to_index`` or ``bytes_max`` bytes of payload, at least one.

        ``done`` gets them, in order and without a hole, or the error, on the thread of the node, in this call or later.
        """


CrashPoint = Callable[[str], None]
"""Called at the named points of the driver; tests kill the process there."""
