# cython: nonecheck=True, annotation_typing=False
"""Blocked clients (BLPOP, XREAD BLOCK, …). They are replicated state, so an entry that adds data also serves them.

When a blocking command finds no data, the client's node proposes it as a ``Wait``. The wait's name identifies the node
and its incarnation, which is one start of its process (see state_machine/tables/watched_keys). Log order decides the
client's place in the cluster-wide queue. A wait ends in one of three ways, always by an entry, so all nodes agree:

    served      one of its keys became ready: its command runs again, right after the command, EXEC or script that
                added data to the key
    timed out   the log's time passed its deadline; the leader appends an empty entry if there is no other
    ended       the client disconnected, CLIENT UNBLOCK named it, or its node is gone. XREADGROUP also fails at the end
                of an entry that removed its stream or reported it as expired (dispatch/clients/needed_keys)

Replies are not sent between nodes. Every node calls ``on_end`` as it applies the log, and the node with the connection
answers the client. A change of leader therefore does not affect blocked clients.

A served reply is kept until the client's node confirms that it has dealt with it. If the node dies first, or reports
that the client has left, the data is put back and goes to the next client in the queue. A node's log may stand
still at any entry, or skip it, so what clients pop without blocking is kept too. Before feature level 6 only served
replies are kept, and only for a while. Kept elements share the fate of their key (state_machine/tables/popped_keys).

A move (BLMOVE) is never undone, because others can see its result. So it must not run for a client that may have gone,
which would never look at the destination again. It is served at once only by an entry that the client's own node has
proposed as the leader. Any other entry *wakes* it: an element stays in the list, but other blocking commands leave it
alone, until the client's node *resumes* the wait or the wait ends. A woken wait does not time out.

The client of another shard's node gets its reply only after a further round trip (shards/relayed). Such a reply is
*offered*: it is kept until an entry says that it will be sent, and is put back if its node is gone before that.

A wait with a request id is recorded when it is served or times out (commands/internal/blocked_request_ids). Retries of
it that are also blocked then end with the same reply.

Guarantees: the client that has waited longest for a key is served first, on every node. While no client is blocked
and no popped element is kept, the databases report nothing (``Database.blocked_clients``).
Leaves to the caller: signalling the end of each command, EXEC or script (state_machine/machine); proposing an entry
when a deadline is due.
Reference: Redis ``blocked.c``, ``handleClientsBlockedOnKeys``.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Callable, Collection, Container, Iterable, Iterator, Sequence
from heapq import heapify, heappop, heappush
from itertools import islice
from typing import TYPE_CHECKING, Final, cast

import google_crc32c
from msgspec import Struct
from msgspec.structs import replace

from kvservice.errors import Overloaded
from kvservice.keyspace.pausing import each_of, pause
from kvservice.keyspace.slots import slot_of
from kvservice.keyspace.value_types import type_of
from kvservice.protocol.reply import NULL_ARRAY, ErrorReply, Reply, Status
from kvservice.protocol.reply_codec import decode_replies, encode_replies
from kvservice.state_machine.behaviour_levels import (
    AWAITED_KEYS_ARE_LIMITED,
    MOVES_ARE_FINAL,
    POPS_ARE_KEPT_UNTIL_CONFIRMED,
    PUTTING_BACK_FOLLOWS_DELETIONS,
)
from kvservice.state_machine.tables.popped_keys import RECEIPT_MS, Mark, Origin, PoppedKeys, mark_of
from kvservice.state_machine.tables.registry import Record, TableFormat, register
from kvservice.state_machine.tables.request_ids import RequestIdTable, as_sent, digest_of, is_same_id
from kvservice.state_machine.tables.retries import without_age
from kvservice.state_machine.tables.watched_keys import SEPARATOR
from kvservice.structures import COLLECTIONS, List
from replication.wiring import unconnected

if TYPE_CHECKING:
    from kvservice.keyspace.database import Database
    from kvservice.protocol.table import Args, Blocking, CommandSpec
    from kvservice.state_machine.context import Context

BYTES_MAX: Final = 64 * 1024 * 1024
"""About 100,000 clients blocked on one key each."""
WAIT_BYTES: Final = 600
"""The size of a wait without its command."""
KEYS_BYTES_MAX: Final = 80 * 1024 * 1024
"""From feature level 8 on, the limit for the queues of awaited keys. It has room for a key of each client."""
QUEUE_BYTES: Final = 500
"""The size of the queue of one key, without its clients."""
QUEUED_BYTES: Final = 120
"""The size of one client's place in one queue."""
NEVER_MS: Final = 1 << 62
DEADLINES_SPARE: Final = 64
"""The heap is rebuilt when it has this many entries more than twice the number of waits."""
GIVEN_MAX: Final = 10_000
GIVEN_MS: Final = 10_000
"""Before feature level 6, how many served replies are kept, and for how long."""
UNSUMMED_MAX: Final = 256
"""So many waits may lack their digest. In a busy queue, most end before anybody asks for it."""
REFUSED_MAX: Final = 10_000
"""More than all clients of a node that has lost its leader. A refused wait arrives a few ms late at most."""

ONCE: Final = b"REDAN.ONCE.WAITING."
"""The name prefix of blocking commands that carry a request id."""

OFFERED: Final = b"+"
"""The name suffix of waits whose replies are offered; from feature level 4 on."""
KEPT: Final = b"*"
"""The name suffix of waits whose replies are kept even if they never block; from feature level 6 on."""

WOKEN, RECEIPT = "woken", "receipt"
"""The first words of two kinds of records; from feature level 9 on."""

Place = tuple[int, bytes]
"""Database and key."""


def of_leader(term: int) -> bytes:
    """Return the name suffix for the waits of a leader's own clients. No other node proposes entries of its term."""
    return b"@%d%b" % (term, KEPT)


def is_null(reply: Reply) -> bool:
    """Return whether a blocking command has found no data."""
    return reply is None or reply is NULL_ARRAY


WAITS: Final = Status(b"WAITS")
"""What the log answers to a command that has blocked."""
LEFT: Final = Status(b"LEFT")
"""The reply to a wait whose node is presumed dead. If the node is alive, it blocks the client again."""


class Wait(Struct, frozen=True, gc=False):
    """One blocked client."""

    name: bytes
    db: int
    due_ms: int
    """The deadline in log time; NEVER_MS if there is no timeout."""
    keys: Sequence[bytes]
    """The client is served when any one of these keys is ready. Empty if it never had to block."""
    command: Sequence[bytes]
    """The command that runs again at that point."""

    @property
    def life(self) -> bytes:
        """The name prefix that identifies the node's incarnation."""
        return self.name[: self.name.rindex(SEPARATOR) + 1]

    @property
    def request_id(self) -> bytes:
        """The request id of the command; empty if it has none."""
        return without_age(self.command[1]) if self.command[0].startswith(ONCE) else b""

    @property
    def cost(self) -> int:
        """The size in bytes that counts against the limit."""
        return WAIT_BYTES + sum(map(len, self.command))

    @property
    def digest(self) -> int:
        """A checksum of all fields."""
        # Leaves out the keys, which follow from the command.
        return int(google_crc32c.value(repr((self.name, self.db, self.due_ms, [*self.command])).encode()))


def wait_for(context: Context, spec: CommandSpec, name: bytes, command: Args, waited_ms: int) -> Wait:
    """Return the wait of a blocking command that has already spent ``waited_ms`` of its timeout."""
    blocking = spec.blocking
    assert blocking is not None
    timeout_ms = blocking.timeout_ms(command)
    due_ms = context.clock.now_ms + max(1, timeout_ms - waited_ms) if timeout_ms else NEVER_MS
    return Wait(name, context.db.index, due_ms, blocking.keys(command), command)


class Given(Struct, frozen=True, gc=False):
    """The reply that a wait received."""

    entry: int
    """Index of the entry that served the wait."""
    stamp_ms: int
    wait: Wait
    reply: Reply
    may_be_delivered: bool = False
    """Whether only the client's node can tell, so that the data is not put back if that node is gone."""
    origin: Origin | None = None
    """Where popped elements return. None for other replies, below feature level 9, and once the slot has moved."""


class BlockedClientTable:
    """All blocked clients of the cluster."""

    def __init__(self) -> None:
        self._waits: dict[bytes, Wait] = {}
        """By name, in log order."""
        self.lives: dict[bytes, int] = {}
        """By node incarnation, the number of waits and kept replies that ``leave`` and ``take_given`` act on."""
        self._by_place: dict[Place, OrderedDict[bytes, Wait]] = {}
        self._by_request: dict[bytes, dict[bytes, Wait]] = {}
        self._deadlines: list[tuple[int, bytes]] = []
        """A heap of deadlines. Entries of ended waits are removed lazily."""
        self._given: deque[Given] = deque()
        self._offers: dict[bytes, Given] = {}
        """By the name of the wait, in log order."""
        self._woken: dict[bytes, None] = {}
        """The names of the woken waits."""
        self._reserved: dict[Place, int] = {}
        """How many of them wait for each key."""
        self._resumed: list[bytes] = []
        """Those that ``serve`` is about to run. Empty between entries."""
        self._is_resuming = False
        self.popped: Final = PoppedKeys()
        self.popped_keys: Container[bytes] = self.popped.origins
        self.expiry_at_pop: int | None = None
        """The expiry time that the key of the last blocking pop had, which the pop may have removed with the key."""
        self._digest = 0
        self._unsummed: dict[bytes, Wait] = {}
        """The waits that ``_digest`` does not include yet."""
        self.bytes_used = 0
        self._queued = 0
        """The number of keys of all waits."""
        self.due_ms = NEVER_MS
        """The earliest deadline."""
        self.ready: Final[dict[Place, None]] = {}
        """Keys that may have become ready since ``serve`` last ran, in order. Compiled code holds this object."""
        self.lost_keys: dict[Place, None] = {}
        """Awaited keys that were deleted or changed their type, in order. Empty between entries."""
        self.are_together = False
        """Whether the rest of the entry counts as one command, as the writes of scripts do."""
        self._refused: dict[bytes, None] = {}
        """Names of waits that must not start any more, oldest first."""
        self.is_order_shared: Callable[[], bool] = unconnected(lambda: True)
        """Returns whether all members serve blocked clients in the same order, which holds from feature level 3 on."""
        self.may_block: Callable[[], bool] = unconnected(lambda: False)
        """Returns whether the running command is in an entry, and not part of a transaction or script."""
        self.on_use: Callable[[], None] = unconnected()
        """Called when the waits become empty or non-empty."""
        self.on_wake: Callable[[bytes], None] = unconnected()
        """Called with the name of each wait that is woken."""
        self.on_due: Callable[[], None] = unconnected()
        """Called when ``due_ms`` has changed."""
        self.on_taken: Callable[[], None] = unconnected()
        """Called after ``take`` has replaced the content."""
        self.on_end: Callable[[bytes, Reply], None] = unconnected()
        """Called with the name and reply of each wait that ends, also if it never had to block."""
        self.on_take_back: Callable[[bytes], None] = unconnected()
        """Called with the name of each wait whose reply is revoked."""
        self.on_refuse: Callable[[bytes], None] = unconnected()
        """Called with the name of each wait that will never start."""

    def __len__(self) -> int:
        return len(self._waits)

    def __contains__(self, name: bytes) -> bool:
        return name in self._waits

    @property
    def digest(self) -> int:
        """A checksum of the waits, offers and origins. Other replies enter the digest with those of their entry."""
        woken = sum(map(google_crc32c.value, self._woken))
        return int(self._digest + sum([wait.digest for wait in self._unsummed.values()]) + woken + self.popped.digest)

    def _sum_up(self) -> None:
        self._digest += sum([wait.digest for wait in self._unsummed.values()])
        self._unsummed = {}

    @property
    def key_count(self) -> int:
        """The number of keys that clients are blocked on."""
        return len(self._by_place)

    def all(self) -> list[Wait]:
        """Return the waits in log order."""
        return [*self._waits.values()]

    def is_awaited(self, place: Place) -> bool:
        """Return whether a client is blocked on a key."""
        return place in self._by_place

    def queues_of(self, keys: Collection[bytes], databases: int) -> list[Collection[Wait]]:
        """Return the clients that are blocked on each of these keys, in any database."""
        by_place = self._by_place
        if len(keys) * databases < len(by_place):
            return [by_place[db, key].values() for key in keys for db in range(databases) if (db, key) in by_place]
        return [waits.values() for (_db, key), waits in by_place.items() if key in keys]

    # -- waiting ------------------------------------------------------------------------------------------------------

    def begin(self, context: Context, spec: CommandSpec, name: bytes, command: Args, waited_ms: int = 0) -> Reply:
        """Block a client whose command has found nothing, and return WAITS. Raise Overloaded. Hot path."""
        self.add(wait_for(context, spec, name, command, waited_ms), context.tables.level)
        return WAITS

    def add(self, wait: Wait, level: int) -> None:
        """Add a client to the end of the queues of its keys. Raise Overloaded."""
        keys, cost = len(wait.keys), wait.cost
        keys_bytes = (len(self._by_place) + keys) * QUEUE_BYTES + (self._queued + keys) * QUEUED_BYTES
        if self.bytes_used + cost > BYTES_MAX or (keys_bytes > KEYS_BYTES_MAX and level >= AWAITED_KEYS_ARE_LIMITED):
            raise Overloaded("too many clients of the cluster wait for keys")
        self._add(wait, cost)
        if len(self._waits) == 1:
            self.on_use()

    def _add(self, wait: Wait, cost: int) -> None:
        name, db, due_ms, keys, command = wait.name, wait.db, wait.due_ms, wait.keys, wait.command
        self._waits[name] = self._unsummed[name] = wait
        for key in keys:
            if (waits := self._by_place.get((db, key))) is None:
                waits = self._by_place[db, key] = OrderedDict()
            waits[name] = wait
        if command[0].startswith(ONCE) and wait.request_id:
            self._by_request.setdefault(as_sent(wait.request_id), {})[name] = wait
        if due_ms != NEVER_MS:
            heappush(self._deadlines, (due_ms, name))
            if due_ms < self.due_ms:
                self._find_due()
        self._count(wait, 1)
        self.bytes_used += cost
        self._queued += len(keys)
        if len(self._unsummed) > UNSUMMED_MAX:
            self._sum_up()

    def _count(self, wait: Wait, change: int) -> None:
        life = wait.life
        if count := self.lives.get(life, 0) + change:
            self.lives[life] = count
        else:
            del self.lives[life]

    def end(self, name: bytes, reply: Reply) -> bool:
        """End a wait with a reply; return whether it existed."""
        wait = self._waits.pop(name, None)
        if wait is None:
            return False
        db, due_ms, keys, command = wait.db, wait.due_ms, wait.keys, wait.command
        for key in keys:
            waits = self._by_place.get((db, key))
            # A key can appear twice in the command.
            if waits is not None and waits.pop(name, None) is not None and not waits:
                del self._by_place[db, key]
        if command[0].startswith(ONCE) and (request_id := as_sent(wait.request_id)):
            del self._by_request[request_id][name]
            if not self._by_request[request_id]:
                del self._by_request[request_id]
        if name in self._woken:
            self._end_reservation(wait)
        self._count(wait, -1)
        self.bytes_used -= wait.cost
        self._queued -= len(keys)
        if self._unsummed.pop(name, None) is None:
            self._digest -= wait.digest
        if len(self._deadlines) > 2 * len(self._waits) + DEADLINES_SPARE:
            self._rebuild_deadlines()
            self._find_due()
        elif due_ms == self.due_ms != NEVER_MS:
            self._find_due()
        if not self._waits:
            self.on_use()
        self.on_end(name, reply)
        return True

    def _end_with_repetitions(self, wait: Wait, reply: Reply) -> None:
        """End a wait and all blocked retries of the same request."""
        self.end(wait.name, reply)
        if not self._by_request:
            return
        for other in [*self._by_request.get(as_sent(wait.request_id), {}).values()]:
            is_same_command = (other.db, other.command[2:]) == (wait.db, wait.command[2:])
            # A timeout precedes the commands of its entry, and must not free an element for them.
            is_spared = reply is NULL_ARRAY and other.name in self._woken
            if is_same_command and is_same_id(other.request_id, wait.request_id) and not is_spared:
                self.end(other.name, reply)

    def _find_due(self) -> None:
        """Update ``due_ms`` to the earliest deadline of a wait that has neither ended nor been woken."""
        deadlines = self._deadlines
        while deadlines and (deadlines[0][1] not in self._waits or deadlines[0][1] in self._woken):
            heappop(deadlines)
        due_ms = deadlines[0][0] if deadlines else NEVER_MS
        if due_ms != self.due_ms:
            self.due_ms = due_ms
            self.on_due()

    def set_back(self, by_ms: int, to_ms: int) -> None:
        """Let each wait keep its remaining time and its place in line."""
        self.popped.set_back(by_ms, to_ms)
        self._sum_up()
        for wait in each_of([wait for wait in self._waits.values() if wait.due_ms != NEVER_MS]):
            self._waits[wait.name] = earlier = replace(wait, due_ms=wait.due_ms - by_ms)
            self._digest += earlier.digest - wait.digest
            for key in wait.keys:
                self._by_place[wait.db, key][wait.name] = earlier
            if wait.request_id:
                self._by_request[as_sent(wait.request_id)][wait.name] = earlier
        self._rebuild_deadlines()
        self._find_due()

    def _rebuild_deadlines(self) -> None:
        self._deadlines = [(each.due_ms, each.name) for each in self._waits.values() if each.due_ms != NEVER_MS]
        heapify(self._deadlines)

    def time_out(self, stamp_ms: int, request_ids: RequestIdTable, slot_for: Callable[[Sequence[bytes]], int]) -> None:
        """End the waits whose deadline is at or before ``stamp_ms``."""
        while self.due_ms <= stamp_ms:
            wait = self._waits[self._deadlines[0][1]]
            if wait.request_id and not request_ids.knows(wait.request_id):
                request_ids.remember(
                    wait.command[1], digest_of(wait.db, wait.command[2:]), NULL_ARRAY, slot_for(wait.keys)
                )
            self._end_with_repetitions(wait, NULL_ARRAY)

    def refuse(self, name: bytes) -> None:
        """Keep an unknown wait from starting later. Its node has asked whether the proposal was lost."""
        self._load_refused(name)
        self.on_refuse(name)

    def _load_refused(self, name: bytes) -> None:
        self._refused[name] = None
        if len(self._refused) > REFUSED_MAX:
            del self._refused[next(iter(self._refused))]

    def is_refused(self, name: bytes) -> bool:
        """Return whether a wait must not start."""
        return name in self._refused

    # -- serving ------------------------------------------------------------------------------------------------------

    def is_affected_by(self, value: object) -> bool:
        """Return whether storing or removing this value must be reported by ``filled`` and ``lost``.

        No client waits for a string. Before feature level 3 strings count too: those entries replay as released.
        """
        return type(value) in COLLECTIONS or not self.is_order_shared()

    def filled(self, index: int, key: bytes) -> None:
        """Mark a key as ready if a client is blocked on it."""
        if (index, key) in self._by_place:
            self.ready[index, key] = None

    def lost(self, index: int, key: bytes) -> None:
        """Record that an awaited key was deleted or has changed its type."""
        if (index, key) in self._by_place:
            self.lost_keys[index, key] = None

    def emptied(self, index: int) -> None:
        """Record that a database was flushed."""
        self.popped.delete_if(lambda origin: origin.db == index)
        self.lost_keys |= {place: None for place in self._places() if place[0] == index}

    def swapped(self, left: Database, right: Database) -> None:
        """Record a SWAPDB, which may have filled or removed any awaited key of the two databases."""
        self.popped.swap(left.index, right.index)
        for place in self._places():
            if place[0] in (left.index, right.index):
                self.ready[place] = self.lost_keys[place] = None

    def deleted(self, index: int, key: bytes) -> None:
        """Drop the kept elements of a key that is deleted or overwritten."""
        self.popped.delete(index, key)

    def renamed(self, index: int, key: bytes, new_index: int, new_key: bytes) -> None:
        """Let the kept elements of a key follow it."""
        self.popped.rename(index, key, new_index, new_key)

    def expires(self, db: Database, key: bytes, expiry_ms: int | None) -> None:
        """Set the expiry time of the kept elements of a key."""
        self.popped.expires(db.index, key, expiry_ms, db.clock.expired_ms)

    def popped_expiry(self, index: int, key: bytes) -> int | None:
        """Return the expiry time of the kept elements of a key, or None."""
        origin = self.popped.find(index, key)
        return None if origin is None else origin.expiry_ms

    def _places(self) -> Iterable[Place]:
        """Return the awaited keys. The order of ``_by_place`` depends on ended waits, which no snapshot has."""
        if not self.is_order_shared():
            return self._by_place
        return {(wait.db, key): None for wait in self._waits.values() for key in wait.keys}

    def serve(self, context: Context, spec_for: Callable[[Args], CommandSpec], term: int) -> list[Reply]:
        """Run the commands of the clients that are blocked on ready keys, in an entry of a term; return their replies.

        Serving one client can make another key ready, as BLMOVE does, so this repeats until no key is ready.
        """
        replies: list[Reply] = []
        db = context.db
        stamp_ms = context.clock.stamp_ms
        if self._resumed:
            self._serve_resumed(context, spec_for, replies)
        while self.ready:
            ready = [*self.ready]
            self.ready.clear()
            for place in ready:
                if self._reserved.get(place) == len(self._by_place.get(place, ())):
                    # All its waits are woken. Each of them makes the key ready again when it is resumed.
                    continue
                for wait in self._in_turn(place):
                    pause()
                    context.db = context.databases[wait.db]
                    value = context.db.get(place[1])
                    if value is None or (type(value) is List and len(value) <= self._reserved.get(place, 0)):
                        # Earlier clients have emptied the key, so the others stay blocked.
                        break
                    blocking = spec_for(wait.command).blocking
                    assert blocking is not None, f"{wait.command[0]!r} waits for nothing"
                    # Skip a client that needs another type or finds nothing, and try the next one.
                    if type_of(value).type_name != blocking.type_name or wait.name in self._woken:
                        continue
                    if (
                        blocking.is_move
                        and context.level >= MOVES_ARE_FINAL
                        and not wait.name.endswith(of_leader(term))
                    ):
                        self._wake(wait)
                        self.on_wake(wait.name)
                    elif not is_null(reply := context.call(wait.command)):
                        replies.append(reply)
                        self.keep_reply(context, blocking, wait, reply)
                        self._end_with_repetitions(wait, reply)
        context.db = db
        given = self._given
        is_limited = context.tables.level < POPS_ARE_KEPT_UNTIL_CONFIRMED
        while is_limited and given and (len(given) > GIVEN_MAX or given[0].stamp_ms < stamp_ms - GIVEN_MS):
            self._count(given.popleft().wait, -1)
        return replies

    def end_lost(self, context: Context, spec_for: Callable[[Args], CommandSpec]) -> list[Reply]:
        """Run the commands that need a key which is now lost (XREADGROUP); return their errors.

        A stream that was created again in the same entry counts as the same stream.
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

    # -- woken moves --------------------------------------------------------------------------------------------------

    def woken(self, name: bytes) -> Wait | None:
        """Return a wait if it is woken."""
        return self._waits[name] if name in self._woken else None

    def reserved(self, db: int, key: bytes) -> int:
        """Return how many elements of a list the running blocking command has to leave to woken moves. Hot path."""
        if self._reserved and not self._is_resuming and self.may_block():
            return self._reserved.get((db, key), 0)
        return 0

    def _wake(self, wait: Wait) -> None:
        place = wait.db, wait.keys[0]
        self._woken[wait.name] = None
        self._reserved[place] = self._reserved.get(place, 0) + 1
        self._find_due()

    def _end_reservation(self, wait: Wait) -> None:
        place = wait.db, wait.keys[0]
        del self._woken[wait.name]
        self._reserved[place] -= 1
        if not self._reserved[place]:
            del self._reserved[place]
        self.filled(*place)

    def resume(self, name: bytes) -> None:
        """Have ``serve`` run a move, if it is woken."""
        if (wait := self.woken(name)) is not None:
            self._resumed.append(name)
            self.filled(wait.db, wait.keys[0])

    def _serve_resumed(self, context: Context, spec_for: Callable[[Args], CommandSpec], replies: list[Reply]) -> None:
        names, self._resumed = self._resumed, []
        for wait in filter(None, map(self.woken, names)):
            context.db = context.databases[wait.db]
            self._is_resuming = True
            reply = context.call(wait.command)
            self._is_resuming = False
            if not is_null(reply):
                replies.append(reply)
                self.keep_reply(context, cast("Blocking", spec_for(wait.command).blocking), wait, reply)
                self._end_with_repetitions(wait, reply)
            elif wait.request_id and context.request_ids.knows(wait.request_id):
                # Another attempt of the request has timed out.
                self.end(wait.name, NULL_ARRAY)
            else:
                # A command that does not block has taken the element. The wait has kept its place.
                self._end_reservation(wait)
                if wait.due_ms != NEVER_MS:
                    heappush(self._deadlines, (wait.due_ms, wait.name))
                    self._find_due()

    # -- kept replies -------------------------------------------------------------------------------------------------

    def keep_reply(
        self, context: Context, blocking: Blocking, wait: Wait, reply: Reply, may_be_delivered: bool = False
    ) -> None:
        """Keep the reply of the command that has just run, for the case that it cannot be delivered. Hot path."""
        origin, clock = None, context.clock
        if isinstance(reply, list) and blocking.is_pop and context.level >= PUTTING_BACK_FOLLOWS_DELETIONS:
            key: bytes = reply[0]  # type: ignore[assignment]
            origin = self.popped.hold(wait.db, key, self.expiry_at_pop, clock.expired_ms)
        self._keep(Given(context.index, clock.stamp_ms, wait, reply, may_be_delivered, origin))

    def _keep(self, given: Given) -> None:
        if given.wait.name.endswith(OFFERED) and not isinstance(given.reply, ErrorReply):
            self._offers[given.wait.name] = given
            self._digest += given.wait.digest
        else:
            self._given.append(given)
        if not given.may_be_delivered:
            self._count(given.wait, 1)

    def keep_popped(self, context: Context, spec: CommandSpec, name: bytes, args: Args, reply: Reply) -> None:
        """Keep the reply that a wait has got without blocking, if its data can be put back. Hot path."""
        assert spec.blocking is not None
        if spec.blocking.give_back is not None and not isinstance(reply, ErrorReply):
            # Compiled code does not pass on how the client has spelled the command.
            wait = Wait(name, context.db.index, NEVER_MS, (), [spec.name.encode(), *map(bytes, args[1:])])
            # The leader may send this reply to the client's node ahead of the entry.
            self.keep_reply(context, spec.blocking, wait, reply, may_be_delivered=True)

    def lives_with_replies(self) -> list[bytes]:
        """Return the node incarnations that have kept replies, except for offers. Hot path."""
        lives: dict[bytes, None] = {}
        life = b""
        for given in self._given:
            if not (life and given.wait.name.startswith(life)):
                life = given.wait.life
                lives[life] = None
        return [*lives]

    def kept_for(self, life: bytes) -> dict[bytes, int]:
        """Return the entry of each kept reply of a node incarnation, except offers, by the wait's name. Hot path."""
        return {given.wait.name: given.entry for given in self._given if given.wait.name.startswith(life)}

    def _take_kept(self, is_taken: Callable[[Given], bool]) -> list[Given]:
        """Remove and return some kept replies, in order."""
        taken: list[Given] = []
        rest: deque[Given] = deque()
        for given in self._given:
            (taken if is_taken(given) else rest).append(given)
        self._given = rest
        for given in taken:
            if not given.may_be_delivered:
                self._count(given.wait, -1)
        return taken

    def confirm(self, life: bytes, index: int, names: Collection[bytes]) -> None:
        """Drop the kept replies of one node incarnation up to an entry, and those of some further waits."""
        for given in self._take_kept(
            lambda given: given.wait.name.startswith(life) and (given.entry <= index or given.wait.name in names)
        ):
            self.popped.release(given.origin)

    def _released(self, replies: list[Given]) -> list[Given]:
        for given in replies:
            self.popped.release(given.origin)
        return replies

    def take_replies(self, names: Collection[bytes]) -> list[Given]:
        """Remove and return the kept and offered replies of some waits, the newest first."""
        offers = filter(None, map(self.take_offer, names))
        return _newest_first([*self._released(self._take_kept(lambda given: given.wait.name in names)), *offers])

    @property
    def offer_count(self) -> int:
        """The number of offered replies."""
        return len(self._offers)

    def take_offer(self, name: bytes) -> Given | None:
        """Remove and return the offered reply of a wait, if there is one."""
        given = self._pop_offer(name)
        if given is not None:
            self.popped.release(given.origin)
        return given

    def send_offer(self, name: bytes, stamp_ms: int) -> bool:
        """Replace the offered reply of a wait by a receipt; return whether there was one."""
        given = self._pop_offer(name)
        if given is not None and given.origin is not None:
            self.popped.add_receipt(mark_of(given.wait.db, given.reply), given.origin, stamp_ms + RECEIPT_MS)
        return given is not None

    def origin_of(self, db: int, reply: Reply) -> Origin | None:
        """Return the origin of the newest pop with such a reply, if it is still known."""
        mark = mark_of(db, reply)
        for given in reversed(self._given):
            if given.origin is not None and mark_of(given.wait.db, given.reply) == mark:
                return given.origin
        return self.popped.origin_of(mark)

    def _pop_offer(self, name: bytes) -> Given | None:
        given = self._offers.pop(name, None)
        if given is not None:
            self._digest -= given.wait.digest
            self._count(given.wait, -1)
        return given

    def _in_turn(self, place: Place) -> Iterator[Wait]:
        """Yield each wait on a key once, oldest first, while the caller serves and removes them."""
        # Woken waits and those that want other data stay. The queue may be long, so it is copied only as far as needed.
        passed: set[bytes] = set()
        while waits := self._by_place.get(place):
            following = [wait for wait in islice(waits.values(), 2 * len(passed) + 1) if wait.name not in passed]
            if not following:
                return
            for wait in following:
                if wait.name in waits:
                    yield wait
                if wait.name in waits:
                    passed.add(wait.name)

    # -- nodes that are gone ------------------------------------------------------------------------------------------

    def leave(self, life: bytes) -> None:
        """End all waits of one node incarnation."""
        for name in [name for name in self._waits if name.startswith(life)]:
            self.end(name, LEFT)

    def given_to(self, name: bytes) -> Given | None:
        """Return the reply that a wait was served, if it is still kept."""
        return next((given for given in self._given if given.wait.name == name), self._offers.get(name))

    def take_given(self, life: bytes, index: int, level: int) -> list[Given]:
        """Remove and return the offers of one node incarnation, and its replies that were served after entry ``index``.

        The newest comes first. The caller puts their data back, and revokes these replies through ``on_take_back``.
        """
        gone = self._take_kept(lambda given: given.wait.life == life and not given.may_be_delivered)
        if level >= POPS_ARE_KEPT_UNTIL_CONFIRMED:
            # The index errs upwards, and the node may be alive. It can still report that a client has left.
            self._given += [replace(given, may_be_delivered=True) for given in gone if given.entry <= index]
        offers = [*filter(None, map(self.take_offer, [name for name in self._offers if name.startswith(life)]))]
        return _newest_first([*self._released([given for given in gone if given.entry > index]), *offers])

    # -- slots that move ----------------------------------------------------------------------------------------------

    def receipts_for(self, slots: Container[int]) -> list[Record]:
        """Return a receipt for each pop from some slots whose elements may come back."""
        origins = self.popped.receipts_in(slots)
        for given in (*self._given, *self._offers.values()):
            if given.origin is not None and slot_of(given.origin.key) in slots:
                origins[mark_of(given.wait.db, given.reply)] = given.origin
        return [[*mark, origin.record()] for mark, origin in origins.items()]

    def forget_origins(self, slots: Container[int]) -> None:
        """Forget what ``receipts_for`` has returned. The replies stay."""

        def without(given: Given) -> Given:
            if given.origin is None or slot_of(given.origin.key) not in slots:
                return given
            self.popped.release(given.origin)
            return replace(given, origin=None)

        self.popped.drop_receipts_in(slots)
        self._given = deque(map(without, self._given))
        self._offers = {name: without(given) for name, given in self._offers.items()}

    def load_receipt(self, record: Record, due_ms: int) -> None:
        """Add a record of ``receipts_for``."""
        db, key, checksum, origin = record
        mark: Mark = db, key, checksum
        self.popped.add_receipt(mark, self.popped.load(origin), due_ms)

    # -- snapshots and digest -----------------------------------------------------------------------------------------

    def records(self) -> list[Record]:
        """Return one record for each wait in order, and for each woken or refused name, kept reply and receipt."""
        return (
            [_record_of(wait) for wait in self._waits.values()]
            + [[WOKEN, name] for name in self._woken]
            + [*self._refused]
            + [
                [given.entry, given.stamp_ms, _record_of(given.wait), encode_replies([given.reply])]
                + [1] * given.may_be_delivered
                + ([] if given.origin is None else [given.origin.record()])
                for given in (*self._given, *self._offers.values())
            ]
            + [[RECEIPT, due_ms, [*mark, origin.record()]] for mark, (due_ms, origin) in self.popped.receipts.items()]
        )

    def load(self, record: Record) -> None:
        """Load one record of a snapshot."""
        match record:
            case bytes(name):
                self._load_refused(name)
            case [str(kind), bytes(name)] if kind == WOKEN and name in self._waits and name not in self._woken:
                self._wake(self._waits[name])
            case [str(kind), int(due_ms), [int(), bytes(), int(), _] as receipt] if kind == RECEIPT:
                self.load_receipt(receipt, due_ms)
            case [int(index), int(stamp_ms), list(given_to), bytes(reply), *flag]:
                origin = self.popped.load(flag.pop()) if flag and isinstance(flag[-1], list) else None
                if flag not in ([], [1]):
                    raise ValueError("no kept reply")
                self._keep(Given(index, stamp_ms, _wait_of(given_to), decode_replies(reply)[0], bool(flag), origin))
            case _:
                wait = _wait_of(record)
                if wait.name in self._waits:
                    raise ValueError("a blocked client occurs twice")
                self._add(wait, wait.cost)

    def take(self, other: BlockedClientTable) -> None:
        """Replace the content with that of another table."""
        self._waits, self._by_place, self.lives = other._waits, other._by_place, other.lives
        self._given, self._refused, self._by_request = other._given, other._refused, other._by_request
        self._deadlines, self.due_ms, self._offers = other._deadlines, other.due_ms, other._offers
        self._digest, self._unsummed = other._digest, other._unsummed
        self.bytes_used, self._queued = other.bytes_used, other._queued
        self._woken, self._reserved = other._woken, other._reserved
        self.popped.take(other.popped)
        self.on_use()
        self.on_due()
        self.on_taken()


def _newest_first(replies: list[Given]) -> list[Given]:
    return sorted(replies, key=lambda given: given.entry)[::-1]


def _record_of(wait: Wait) -> Record:
    return [wait.name, wait.db, wait.due_ms, [*wait.keys], [*wait.command]]


def _wait_of(record: Record) -> Wait:
    match record:
        case [bytes(name), int(db), int(due_ms), list(keys), list(command)] if command and _are_texts(keys + command):
            return Wait(name, db, due_ms, keys, command)
    raise ValueError("no wait")


def _are_texts(words: Iterable[object]) -> bool:
    return set(map(type, words)) == {bytes}


register(BlockedClientTable, TableFormat("waiting clients", 6, level=2))
