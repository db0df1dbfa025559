"""What a data command may see and change: time, databases, chance. Nothing else exists for it.

Guarantees: the same context state and arguments give the same reply and the same change on every node.
Leaves to the caller: setting ``db`` and the clock before each command (state_machine/machine).
Invariant: ``clock.stamp_ms <= clock.now_ms``; they are equal while an entry is applied.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Protocol

from kvservice.keyspace.database import Clock, Database
from kvservice.keyspace.encoding_limits import EncodingLimits
from kvservice.protocol.reply import Reply
from kvservice.protocol.table import Args
from kvservice.state_machine.reply_budget import ReplyBudget
from kvservice.state_machine.tables.cluster_settings import ClusterSettings
from kvservice.state_machine.tables.registry import StateTables
from kvservice.state_machine.tables.request_ids import RequestIdTable

LONG_ELEMENTS: Final = 10_000
"""A command that goes through so many elements is a long one: 2 to 20 ms."""


class RandomSource(Protocol):
    """The part of ``random.Random`` that commands use; seeded from the entry's index while an entry is applied."""

    def randrange(self, start: int, stop: int, /) -> int:
        """Return a number in [start, stop)."""


class Context:
    """The world of data commands. One object for each machine, reused for every command."""

    __slots__ = (
        "_chances",
        "_random_source_for",
        "applying",
        "call",
        "call_all",
        "clock",
        "databases",
        "db",
        "effect",
        "hits",
        "index",
        "misses",
        "on_event",
        "on_long",
        "on_miss",
        "once",
        "publish",
        "replies",
        "tables",
    )

    def __init__(
        self, clock: Clock, databases: list[Database], random_source_for: Callable[[int], RandomSource]
    ) -> None:
        # random_source_for: makes the source of chance of one entry, seeded with its index.
        self.clock = clock
        self.databases = databases
        self.db = databases[0]
        self._random_source_for = random_source_for
        self._chances: dict[bool, RandomSource] = {}
        self.call: Callable[[Args], Reply] = _no_machine
        """Runs one data command from within another, in ``db``, and returns its reply: an ErrorReply if it fails.

        A failure and a defect are counted as those of a command that a client sent."""
        self.call_all: Callable[[list[Args]], list[Reply]] = _no_machine
        """Runs known commands in order, as ``call`` does; SELECT chooses the database of those behind it."""
        self.once = RequestIdTable()
        """First replies to writes with a request id: part of the state."""
        self.tables = StateTables()
        """What else the state has beside keys."""
        self.replies = ReplyBudget()
        """How much memory the replies of the commands that run now may still take; not part of the state."""
        self.applying = False
        """True while an entry of the log is applied; False for a read outside the log."""
        self.index = 0
        """Index of the entry that was applied last, or is being applied."""
        self.effect: Args | None = None
        """A command without chance that does what the last write did. A script's writes go into the log so: they run
        before the entry has an index."""
        self.on_event: Callable[[bytes, bytes, bytes], None] | None = None
        """Told what happened to a key of ``db``: class (keyspace/events), name and key; None while nobody listens."""
        self.publish: Callable[[bytes, bytes, bytes], None] = _tell_nobody
        """Sends a message to this node's own subscribers: kind (tables/subscriptions), channel and message."""
        self.hits = 0
        """Successful key look-ups of read commands since the last CONFIG RESETSTAT (local, not part of the state)."""
        self.misses = 0
        self.on_miss: Callable[[bytes], None] | None = None
        """Told of each key that a command wanted to read from ``db`` and did not find; None while nobody listens."""
        self.on_long: Callable[[], None] | None = None
        """Told of a long command by ``expect``; None where it runs whatever it takes."""

    @property
    def random_source(self) -> RandomSource:
        """The source of chance of writes, the same on every node; made when it is asked for, which takes 4 us.

        A write that draws from it says in ``effect`` what it did.
        """
        return self._source(is_write=True)

    @property
    def read_random_source(self) -> RandomSource:
        """The source of chance of reads.

        A read that rides with an entry runs on one node only, so it must not draw what writes draw.
        """
        return self._source(is_write=False)

    def _source(self, *, is_write: bool) -> RandomSource:
        random_source = self._chances.get(is_write)
        if random_source is None:
            random_source = self._chances[is_write] = self._random_source_for(self.index * 2 + is_write)
        return random_source

    @property
    def thresholds(self) -> EncodingLimits:
        """Up to where a type has its small encoding."""
        return self.tables.of(ClusterSettings).thresholds

    def expect(self, elements: int) -> None:
        """Say through how many elements a command will go, before it changes anything or draws from chance.

        Raises TimestampNeeded if that is long and there can be no pause here: the command runs again where there can.
        """
        if elements >= LONG_ELEMENTS and self.on_long is not None:
            self.on_long()

    def missed(self, key: bytes) -> None:
        """Count a key that a command wanted to read and did not find."""
        self.misses += 1
        if self.on_miss is not None:
            self.on_miss(key)

    def begin_entry(self, index: int) -> None:
        """Move to an entry that is about to be applied."""
        self.index = index
        self.applying = True
        self._chances.clear()


def _tell_nobody(_kind: bytes, _channel: bytes, _message: bytes) -> None:
    """Stand in where nobody subscribes: on a fork, in the scripts' process, in a second keyspace."""


def _no_machine(_commands: object) -> list[Reply]:
    raise AssertionError("a context without a machine runs no commands inside others")
