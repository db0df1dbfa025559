"""Clients that wait for a key: part of the replicated state, so that the entry which fills a key also serves them.

A client that finds nothing sends its command as a *wait*, by a name that says which node it is connected to, since
which start of it (``state_machine/tables/watched_keys`` has the form). The entry of the log that brings a wait decides
its place, over all nodes. From then on it ends in one of these ways, each by an entry, so every node knows of it:

    served      a key that it waits for was filled: its command runs again, right behind the command, EXEC or script
                that filled the key, and takes its reply along
    timed out   the log's time has passed its deadline; any entry brings time, an empty one if there is no other
    ended       its client has left, CLIENT UNBLOCK names it, or its node is gone; XREADGROUP also ends with an error
                at the end of an entry that took away its stream, or said that it has expired
                (dispatch/clients/needed_keys)

Nobody sends a reply with an entry: every node is told here (``on_end``) as it applies the log, and the one that has the
client answers it. So a new leader, or one that died, changes nothing for who waits.

What was given to a wait is kept for a while. If its node turns out to have gone before it can have passed it on, it is
given back, and the next in turn gets it.

A wait with a request id is remembered when it is served or has timed out (commands/internal/blocked_request_ids). Its
repetitions that wait then end with the same reply.

Guarantees: who waits longest for a key is served first, alike on every node. Who does not wait pays nothing: databases
tell of keys only while somebody waits (``Database.waits``).
Leaves to the caller: telling when a command, EXEC or script has ended (state_machine/machine), proposing time when a
deadline is due.
Reference: Redis ``blocked.c``, ``handleClientsBlockedOnKeys``.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from heapq import heapify, heappop, heappush
from typing import TYPE_CHECKING, Final, NamedTuple

import google_crc32c

from kvservice.errors import Overloaded
from kvservice.keyspace.value_types import type_of
from kvservice.protocol.reply import NULL_ARRAY, Reply, Status
from kvservice.protocol.reply_codec import decode_replies, encode_replies
from kvservice.state_machine.tables.registry import Form, Record, register
from kvservice.state_machine.tables.request_ids import RequestIdTable, digest_of
from kvservice.state_machine.tables.watched_keys import SEPARATOR

if TYPE_CHECKING:
    from kvservice.keyspace.database import Database
    from kvservice.protocol.table import Args, CommandSpec
    from kvservice.state_machine.context import Context

BYTES_MAX: Final = 64 * 1024 * 1024
"""About 100,000 clients that wait for a key each."""
WAIT_BYTES: Final = 600
"""What a wait takes besides its command."""
NEVER_MS: Final = 1 << 62
DEADLINES_SPARE: Final = 64
"""So many deadlines of waits that have ended, and as many as there are waits, are kept until their time comes."""
GIVEN_MAX: Final = 10_000
GIVEN_MS: Final = 10_000
"""So many replies are kept, for so long: a node that is gone is missed within two seconds."""
REFUSED_MAX: Final = 10_000
"""More than all clients of a node that has lost its leader. What is refused may come late, but only by some ms."""

ONCE: Final = b"REDAN.ONCE.WAITING."
"""What the names of commands begin with that wait and have a request id."""

Place = tuple[int, bytes]
"""Database and key."""


def is_null(reply: Reply) -> bool:
    """Tell whether a command that may wait has found nothing."""
    return reply is None or reply is NULL_ARRAY


LEFT: Final = Status(b"LEFT")
"""What a wait ends with whose node is taken to be gone. If it is not, its client waits anew."""


class Wait(NamedTuple):
    """One client that waits."""

    name: bytes
    db: int
    due_ms: int
    """By the log's time; NEVER_MS if it waits for ever."""
    keys: Sequence[bytes]
    """Those of which one has to be filled."""
    command: Sequence[bytes]
    """What runs when one is."""

    @property
    def life(self) -> bytes:
        """What the names of all waits of one start of a node begin with."""
        return self.name[: self.name.rindex(SEPARATOR) + 1]

    @property
    def request_id(self) -> bytes:
        """Of its command; empty if that has none."""
        return self.command[1] if self.command[0].startswith(ONCE) else b""

    @property
    def cost(self) -> int:
        """Bytes that it is counted with."""
        return WAIT_BYTES + sum(map(len, self.command))

    @property
    def digest(self) -> int:
        """A number that differs when any part differs."""
        # Leaves out the keys, which follow from the command.
        return int(google_crc32c.value(repr((self.name, self.db, self.due_ms, [*self.command])).encode()))


class Given(NamedTuple):
    """What a wait got when it was served."""

    entry: int
    """Index of the entry in which that was."""
    stamp_ms: int
    wait: Wait
    reply: Reply


class BlockedClientTable:
    """Everybody who waits."""

    def __init__(self) -> None:
        self._waits: dict[bytes, Wait] = {}
        """In the order in which they came."""
        self.lives: dict[bytes, int] = {}
        """How many waits of each start of a node there are or have got something, by what their names begin with."""
        self._by_place: dict[Place, OrderedDict[bytes, Wait]] = {}
        self._by_request: dict[bytes, dict[bytes, Wait]] = {}
        self._deadlines: list[tuple[int, bytes]] = []
        """A heap; some of its waits have ended."""
        self._given: deque[Given] = deque()
        self.digest = 0
        """Sum of the digests of all waits. What was given counts with the replies of its entry."""
        self.bytes_used = 0
        self.due_ms = NEVER_MS
        """The first deadline."""
        self.ready: dict[Place, None] = {}
        """Keys that may have been filled since ``serve``, in order. Empty between entries."""
        self.lost_keys: dict[Place, None] = {}
        """Keys that are gone or have another type, in order. Empty between entries."""
        self.are_together = False
        """Whether all that follows in the entry counts as one command."""
        self._refused: dict[bytes, None] = {}
        """Names of waits that may not begin any more, oldest first."""
        self.is_order_shared: Callable[[], bool] = lambda: True
        """Tells whether all members order the awaited keys by their oldest wait, which earlier versions do not."""
        self.on_use: Callable[[], None] = lambda: None
        """Told when the first has come or the last has gone."""
        self.on_due: Callable[[], None] = lambda: None
        """Told when ``due_ms`` has changed."""
        self.on_taken: Callable[[], None] = lambda: None
        """Told when the content was replaced by that of another table."""
        self.on_end: Callable[[bytes, Reply], None] = lambda _name, _reply: None
        """Told the name of each wait that has ended, and its reply; also of a command that did not have to wait."""
        self.on_take_back: Callable[[bytes], None] = lambda _name: None
        """Told the name of each wait whose reply does not count any more."""
        self.on_refuse: Callable[[bytes], None] = lambda _name: None
        """Told the name of each wait that will never begin."""

    def __len__(self) -> int:
        return len(self._waits)

    def __contains__(self, name: bytes) -> bool:
        return name in self._waits

    @property
    def key_count(self) -> int:
        """How many keys somebody waits for."""
        return len(self._by_place)

    def is_awaited(self, place: Place) -> bool:
        """Tell whether somebody waits for a key."""
        return place in self._by_place

    # -- waiting ------------------------------------------------------------------------------------------------------

    def add(self, wait: Wait) -> None:
        """Let a client wait behind all others. Raise Overloaded."""
        if self.bytes_used + wait.cost > BYTES_MAX:
            raise Overloaded("too many clients of the cluster wait for keys")
        self._add(wait)
        if len(self._waits) == 1:
            self.on_use()

    def _add(self, wait: Wait) -> None:
        self._waits[wait.name] = wait
        for key in wait.keys:
            self._by_place.setdefault((wait.db, key), OrderedDict())[wait.name] = wait
        if wait.request_id:
            self._by_request.setdefault(wait.request_id, {})[wait.name] = wait
        if wait.due_ms != NEVER_MS:
            heappush(self._deadlines, (wait.due_ms, wait.name))
            self._find_due()
        self._count(wait, 1)
        self.bytes_used += wait.cost
        self.digest += wait.digest

    def _count(self, wait: Wait, change: int) -> None:
        life = wait.life
        self.lives[life] = self.lives.get(life, 0) + change
        if not self.lives[life]:
            del self.lives[life]

    def end(self, name: bytes, reply: Reply) -> bool:
        """End a wait with a reply; tell whether there was one."""
        wait = self._waits.pop(name, None)
        if wait is None:
            return False
        for key in wait.keys:
            place = (wait.db, key)
            waits = self._by_place.get(place)
            # A key may stand twice in the command.
            if waits is not None and waits.pop(name, None) is not None and not waits:
                del self._by_place[place]
        if request_id := wait.request_id:
            del self._by_request[request_id][name]
            if not self._by_request[request_id]:
                del self._by_request[request_id]
        self._count(wait, -1)
        self.bytes_used -= wait.cost
        self.digest -= wait.digest
        if len(self._deadlines) > 2 * len(self._waits) + DEADLINES_SPARE:
            self._deadlines = [(each.due_ms, each.name) for each in self._waits.values() if each.due_ms != NEVER_MS]
            heapify(self._deadlines)
        self._find_due()
        if not self._waits:
            self.on_use()
        self.on_end(name, reply)
        return True

    def _end_with_repetitions(self, wait: Wait, reply: Reply) -> None:
        """End a wait, and those that are the same request."""
        self.end(wait.name, reply)
        for other in [*self._by_request.get(wait.request_id, {}).values()]:
            if (other.db, other.command) == (wait.db, wait.command):
                self.end(other.name, reply)

    def _find_due(self) -> None:
        """Find the first deadline of a wait that has not ended."""
        deadlines = self._deadlines
        while deadlines and deadlines[0][1] not in self._waits:
            heappop(deadlines)
        due_ms = deadlines[0][0] if deadlines else NEVER_MS
        if due_ms != self.due_ms:
            self.due_ms = due_ms
            self.on_due()

    def time_out(self, stamp_ms: int, once: RequestIdTable) -> None:
        """End the waits whose deadline is not after a time."""
        while self.due_ms <= stamp_ms:
            wait = self._waits[self._deadlines[0][1]]
            if wait.request_id and not once.knows(wait.request_id):
                once.remember(wait.request_id, digest_of(wait.db, wait.command[2:]), NULL_ARRAY)
            self._end_with_repetitions(wait, NULL_ARRAY)

    def refuse(self, name: bytes) -> None:
        """Let a wait never begin that is not there: whoever sent it asks whether it was lost."""
        self._load_refused(name)
        self.on_refuse(name)

    def _load_refused(self, name: bytes) -> None:
        self._refused[name] = None
        if len(self._refused) > REFUSED_MAX:
            del self._refused[next(iter(self._refused))]

    def is_refused(self, name: bytes) -> bool:
        """Tell whether a wait may not begin."""
        return name in self._refused

    # -- serving ------------------------------------------------------------------------------------------------------

    def filled(self, index: int, key: bytes) -> None:
        """Learn that a key of the database ``index`` came to be, or has more than it had."""
        if (index, key) in self._by_place:
            self.ready[index, key] = None

    def lost(self, index: int, key: bytes) -> None:
        """Learn that a key of the database ``index`` is gone, or holds another type than before."""
        if (index, key) in self._by_place:
            self.lost_keys[index, key] = None

    def emptied(self, index: int) -> None:
        """Learn that a database has lost all keys."""
        self.lost_keys |= {place: None for place in self._places() if place[0] == index}

    def swapped(self, left: Database, right: Database) -> None:
        """Learn that two databases have exchanged their keys."""
        for place in self._places():
            if place[0] in (left.index, right.index):
                self.ready[place] = self.lost_keys[place] = None

    def _places(self) -> Iterable[Place]:
        """Return the awaited keys. The order of ``_by_place`` depends on ended waits, which no snapshot has."""
        if not self.is_order_shared():
            return self._by_place
        return {(wait.db, key): None for wait in self._waits.values() for key in wait.keys}

    def serve(self, context: Context, spec_for: Callable[[Args], CommandSpec]) -> list[Reply]:
        """Run the commands of those who wait for keys that are filled; return what they got.

        What is moved on by one may serve the next.
        """
        replies: list[Reply] = []
        db = context.db
        index, stamp_ms = context.index, context.clock.stamp_ms
        while self.ready:
            ready, self.ready = self.ready, {}
            for place in ready:
                for wait in self._in_turn(place):
                    context.db = context.databases[wait.db]
                    value = context.db.get(place[1])
                    if value is None:
                        break
                    blocking = spec_for(wait.command).blocking
                    assert blocking is not None, f"{wait.command[0]!r} waits for nothing"
                    if type_of(value).type_name != blocking.type_name or is_null(reply := context.call(wait.command)):
                        continue
                    replies.append(reply)
                    self._keep(Given(index, stamp_ms, wait, reply))
                    self._end_with_repetitions(wait, reply)
        context.db = db
        given = self._given
        while given and (len(given) > GIVEN_MAX or given[0].stamp_ms < stamp_ms - GIVEN_MS):
            self._count(given.popleft().wait, -1)
        return replies

    def end_lost(self, context: Context, spec_for: Callable[[Args], CommandSpec]) -> list[Reply]:
        """Run the commands of those who need a key that is lost; return their errors.

        A stream that came back in the same entry is as good as the one before.
        """
        replies: list[Reply] = []
        db = context.db
        lost, self.lost_keys = self.lost_keys, {}
        for place in lost:
            for wait in [*self._by_place.get(place, {}).values()]:
                blocking = spec_for(wait.command).blocking
                if blocking is not None and blocking.needs_key:
                    context.db = context.databases[wait.db]
                    reply = context.call(wait.command)
                    if not is_null(reply):
                        replies.append(reply)
                        self.end(wait.name, reply)
        context.db = db
        return replies

    def _keep(self, given: Given) -> None:
        self._given.append(given)
        self._count(given.wait, 1)

    def _in_turn(self, place: Place) -> Iterator[Wait]:
        """Yield those who wait for a key, each once, while they are served and so leave."""
        while waits := self._by_place.get(place):
            first = next(iter(waits.values()))
            yield first
            if first.name in waits:
                # It stays, and so may others: they wait for something else at this key.
                yield from (wait for wait in [*waits.values()][1:] if wait.name in waits)
                return

    # -- nodes that are gone ------------------------------------------------------------------------------------------

    def leave(self, life: bytes) -> None:
        """End all waits of one start of a node."""
        for name in [name for name in self._waits if name.startswith(life)]:
            self.end(name, LEFT)

    def given_to(self, name: bytes) -> Given | None:
        """Return what a wait got, if that is still known."""
        return next((given for given in self._given if given.wait.name == name), None)

    def take_given(self, life: bytes, index: int) -> list[Given]:
        """Forget what the waits of one start of a node have got; return what came behind an entry, newest first.

        What of it is given back does not count any more for who has got it (``on_take_back``).
        """
        gone = [given for given in self._given if given.wait.life == life]
        self._given = deque(given for given in self._given if given.wait.life != life)
        for given in gone:
            self._count(given.wait, -1)
        return [given for given in reversed(gone) if given.entry > index]

    # -- as a part of the state ---------------------------------------------------------------------------------------

    def records(self) -> list[Record]:
        """Return one record for each wait, in order, for each refused one, and for each thing that was given."""
        return (
            [_record_of(wait) for wait in self._waits.values()]
            + [*self._refused]
            + [
                [given.entry, given.stamp_ms, _record_of(given.wait), encode_replies([given.reply])]
                for given in self._given
            ]
        )

    def load(self, record: Record) -> None:
        """Add what a snapshot has."""
        match record:
            case bytes(name):
                self._load_refused(name)
            case [int(index), int(stamp_ms), list(given_to), bytes(reply)]:
                self._keep(Given(index, stamp_ms, _wait_of(given_to), decode_replies(reply)[0]))
            case _:
                wait = _wait_of(record)
                if wait.name in self._waits:
                    raise ValueError("a wait that is there")
                self._add(wait)

    def take(self, other: BlockedClientTable) -> None:
        """Hold what another table holds."""
        self._waits, self._by_place, self.lives = other._waits, other._by_place, other.lives
        self._given, self._refused, self._by_request = other._given, other._refused, other._by_request
        self._deadlines, self.due_ms = other._deadlines, other.due_ms
        self.digest, self.bytes_used = other.digest, other.bytes_used
        self.on_use()
        self.on_due()
        self.on_taken()


def _record_of(wait: Wait) -> Record:
    return [wait.name, wait.db, wait.due_ms, [*wait.keys], [*wait.command]]


def _wait_of(record: Record) -> Wait:
    match record:
        case [bytes(name), int(db), int(due_ms), list(keys), list(command)] if _are_texts(keys) and _are_texts(command):
            return Wait(name, db, due_ms, keys, command)
    raise ValueError("no wait")


def _are_texts(words: Iterable[object]) -> bool:
    return set(map(type, words)) == {bytes}


register(BlockedClientTable, Form("waiting clients", 6, level=2))
