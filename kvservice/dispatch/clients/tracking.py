"""CLIENT TRACKING: sends invalidation messages to clients that cache what they read.

The tracking table is local to this node. It holds the keys that the node's clients have read, and the node sees every
change as it applies the log. A key is invalidated once, until the client reads it again. But if it changes while the
client has replies outstanding, it stays in the table, because those replies may be older or newer than the change.

The keys of a script are known only when it has run on the leader, and are added then (dispatch/scripts/reads).

The table has a share of the node's memory budget, besides its limit of keys. The oldest keys make room.

Clients in broadcast mode get invalidations for all keys with a prefix, and their reads are not recorded.

Guarantees: an invalidation is sent after the reply to the write that caused it, and after all replies that the client
is waiting for, which may be older than the change. When a snapshot replaces the state, changes may have been missed,
so clients are told to flush their whole cache. Once WATCH is answered, the client has no cached value of those keys
that is older than the watch.
Leaves to the caller: reporting each command of a tracking client, and when a held client has all its replies
(dispatch/connections); recording which call is changing keys (``Runner.running``).
Reference: Redis ``tracking.c``.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from itertools import islice
from sys import maxsize
from typing import Final

from kvservice.commands.internal.transactions import WATCHES
from kvservice.dispatch.batch import Call
from kvservice.dispatch.execution.runner import Runner
from kvservice.dispatch.holds import Holds
from kvservice.dispatch.internal_client import InternalSession
from kvservice.errors import RequestError
from kvservice.keyspace.database import Database
from kvservice.keyspace.listeners import Interest
from kvservice.node.commands.tracking import caching_mode
from kvservice.node.memory_budget import MemoryBudget
from kvservice.protocol.encoding import encode_resp2, encode_resp3
from kvservice.protocol.name_indexes import PrefixIndex
from kvservice.protocol.reply import PushReply, Reply
from kvservice.protocol.reply_size import size_of
from kvservice.protocol.session import Hold, Session
from kvservice.protocol.table import Args, CommandSpec
from kvservice.protocol.tracking_mode import ScriptReads, TrackingMode
from kvservice.state_machine.tables.shards import ShardTable

EVICTED_KEYS_MAX: Final = 2000
"""Keys that are invalidated in one event-loop turn to make room, in a few milliseconds."""
EVICTED_SHARE: Final = 1000
"""A full table loses one key in so many at once. Finding the first key of a dict means passing all the entries that
were deleted before it, which takes too long to do for each read."""
KEY_BYTES: Final = 280
READER_BYTES: Final = 40
"""What the table takes for a key without its text, and for each session that has read it."""
OWED_BYTES_MAX: Final = 1024 * 1024
"""If more than this is queued for a client that waits for a reply, it is told to flush its whole cache instead."""
HOLDS_FOR_REPLIES: Final = frozenset({Hold.CALLS, Hold.REPLY, Hold.REROUTING})
AWAITED_READS: Final = ("exec", "xread")
"""The commands with tracked reads whose reply may be awaited instead of pending (dispatch/node_commands)."""
INVALIDATIONS: Final = b"__redis__:invalidate"
"""The channel on which a RESP2 client receives invalidations, through a second connection."""


class Tracking:
    """The tracking table of this node, and a listener to changes of keys."""

    def __init__(
        self,
        runner: Runner,
        holds: Holds,
        connected: Mapping[int, Session],
        call_soon: Callable[[Callable[[], None]], object],
        budget: MemoryBudget,
    ) -> None:
        self._runner = runner
        self._budget = budget
        self._machine = runner.machine
        self._holds = holds
        self._connected = connected
        """All sessions by id, for REDIRECT."""
        self._call_soon = call_soon
        self.sessions: dict[Session, None] = {}
        self._readers: dict[bytes, dict[Session, None]] = {}
        """The sessions that have read each key, in any database."""
        self._pairs = 0
        """The sum of the sizes of the dicts in ``_readers``."""
        self._text_bytes = 0
        """The sum of the lengths of its keys."""
        self._overdraft = 0
        """By how many keys the table may exceed its limit, because the last eviction could not remove them."""
        self._keys_max = maxsize
        self._is_eviction_scheduled = False
        self._prefixes: PrefixIndex[dict[Session, None]] = PrefixIndex()
        self.interest = Interest((self._readers,), (self._prefixes,))
        self._changed: list[tuple[bytes, Session | None]] = []
        """Changed keys that are still to be sent to clients in broadcast mode, with the session that changed each."""
        self._invalidations: dict[tuple[Session, bytes | None], None] = {}
        """The ordered set of invalidations to send: a session and a key, or None for all keys."""
        self._owed: dict[Session, list[Reply]] = {}
        """Invalidations that wait for a client's replies. The session is held, so that it sends nothing new."""
        self._owed_bytes: dict[Session, int] = {}
        self._machine.on_replaced = self.forget_all
        self._shards = self._machine.tables.of(ShardTable)
        self._shards.on_move.append(self._slots_moved)

    # -- tracking clients ---------------------------------------------------------------------------------------------

    def track(self, session: Session, mode: TrackingMode | None) -> None:
        """Set the tracking mode of a session; None turns tracking off."""
        before, session.tracking = session.tracking, mode
        for prefix in [] if before is None else before.prefixes:
            del self._prefixes[prefix][session]
            if not self._prefixes[prefix]:
                del self._prefixes[prefix]
        if mode is None:
            # Its entries in ``_readers`` are dropped lazily, when their keys change.
            self.sessions.pop(session, None)
            session.on_script_reads = None
            self._owed.pop(session, None)
            self._owed_bytes.pop(session, None)
        else:
            self.sessions[session] = None
            for prefix in mode.prefixes:
                self._prefixes.setdefault(prefix, {})[session] = None
        if not self.sessions:
            self._clear_readers()
        session.update_flags()
        # Commands report changes only while there is a listener.
        self._machine.follow(self, is_on=bool(self.sessions))
        self._runner.needs_author = bool(self.sessions)

    def set_limit(self, keys_max: int) -> None:
        """Set the size of the table; 0 for no limit. The oldest keys are invalidated to make room."""
        self._keys_max = keys_max or maxsize
        if len(self._readers) > self._keys_allowed():
            self._evict()

    def _keys_allowed(self) -> int:
        """Return how many keys of their present average size the table may have. Hot path."""
        count, bytes_max = len(self._readers), self._budget.cache_bytes_max
        size_bytes = KEY_BYTES * count + READER_BYTES * self._pairs + self._text_bytes
        return self._keys_max if size_bytes <= bytes_max else min(self._keys_max, count * bytes_max // size_bytes)

    def counts(self) -> tuple[int, int, int]:
        """Return the numbers of tracked keys, of (key, client) pairs, and of prefixes."""
        return len(self._readers), self._pairs, len(self._prefixes)

    # -- what clients read --------------------------------------------------------------------------------------------

    def remember(self, session: Session, spec: CommandSpec, args: Args) -> None:
        """Record the keys that an admitted command of a tracking client reads."""
        mode = session.tracking
        if mode is None or spec.name.startswith("client"):
            return
        mode.has_added_data = spec.deny_oom
        if spec.name == "exec":
            # It has node commands, and ``remember_transaction`` follows when it begins.
            return
        if spec.is_script:
            self.expect_scripts(session)
        elif args[0] in WATCHES:
            # The watch does not cover these changes, so they cannot wait for the next turn.
            self._send()
        is_tracked = mode.tracks_next
        # CLIENT CACHING before MULTI applies to the whole transaction.
        mode.is_marked = mode.is_marked and session.transaction is not None
        if is_tracked:
            self._add_reads(session, spec, args)

    def remember_plain(self, session: Session, specs: list[CommandSpec], commands: list[Args]) -> None:
        """Do what ``remember`` does for each of some plain commands outside a transaction. Hot path."""
        mode = session.tracking
        assert mode is not None
        if mode.is_marked:
            self.remember(session, specs[0], commands[0])
            specs, commands = specs[1:], commands[1:]
        if specs:
            mode.has_added_data = specs[-1].deny_oom
            if mode.tracks_next:
                self._add_keys(session, specs, commands)

    def remember_transaction(self, session: Session) -> None:
        """Record the keys that the queued commands read, for an EXEC with node commands. Some may be CLIENT CACHING."""
        self.expect_scripts(session)
        mode = session.tracking
        transaction = session.transaction
        assert transaction is not None
        if mode is None:
            return
        for spec, args in zip(transaction.specs, transaction.commands, strict=True):
            if spec.name == "client|caching":
                mode.is_marked |= caching_mode(args) == mode.asks
            elif mode.tracks_next:
                self._add_reads(session, spec, args)
                if spec.is_script:
                    self.expect_scripts(session)

    def note_pending(self, session: Session, args: Args) -> None:
        """Invalidate the cached keys of a WATCH that is not answered at once. Ignore any other command.

        The watch begins later, or on the leader, after changes that this node may report only behind the reply. A
        transaction that used the cached value would overwrite them.
        """
        mode = session.tracking
        if mode is None or args[0] not in WATCHES:
            return
        for key in dict.fromkeys(map(bytes, args[2:])):
            if session in self._readers.get(key, ()) or any(map(key.startswith, mode.prefixes)):
                self._send_to(session, mode, [key])

    def _add_reads(self, session: Session, spec: CommandSpec, args: Args) -> None:
        if spec.inside is not None:
            inside = spec.inside(args)
            self._add_keys(session, [*map(self._machine.table.spec_for, inside)], inside)
        elif args[0] not in WATCHES:
            self._add_keys(session, [spec], [args])

    def _add_keys(self, session: Session, specs: list[CommandSpec], commands: list[Args]) -> None:
        readers = self._readers
        for spec, args in zip(specs, commands, strict=True):
            if spec.needs_leader and not (spec.is_script or spec.is_write):
                try:
                    keys = spec.keys_of(args)
                except RequestError:
                    # The command is malformed, and reads nothing.
                    continue
                for key in keys:
                    if session not in readers.get(key, ()):
                        self._add_reader(bytes(key), session)
        if len(self._readers) > self._keys_allowed() + self._overdraft:
            self._evict()

    def _add_reader(self, key: bytes, session: Session) -> None:
        readers = self._readers.setdefault(key, {})
        if not readers:
            self._text_bytes += len(key)
        self._pairs += session not in readers
        readers[session] = None

    def _clear_readers(self) -> None:
        self._readers.clear()
        self._pairs = self._text_bytes = self._overdraft = 0

    def _evict(self) -> None:
        """Invalidate the oldest keys."""
        before = len(self._readers)
        allowed = self._keys_allowed()
        wanted = allowed - allowed // EVICTED_SHARE
        # A key stays in the table while its reader has replies outstanding, so a loop until there is room may not end.
        for key in [*islice(self._readers, min(max(0, before - wanted), EVICTED_KEYS_MAX))]:
            self._invalidate_readers(key)
        self._overdraft = max(0, len(self._readers) - wanted)
        if self._overdraft and len(self._readers) < before and not self._is_eviction_scheduled:
            self._is_eviction_scheduled = True
            self._call_soon(self._evict_more)

    def _evict_more(self) -> None:
        self._is_eviction_scheduled = False
        self._evict()

    def expect_scripts(self, session: Session) -> None:
        """Decide whether the keys that a session's next scripts read are tracked. It applies to pending ones too."""
        mode = session.tracking
        is_tracked = mode is not None and mode.tracks_next
        session.on_script_reads = partial(self._scripts_have_read, session) if is_tracked else None

    def _scripts_have_read(self, session: Session, reads: ScriptReads) -> None:
        mode = session.tracking
        if mode is None:
            return
        if not reads.is_complete:
            self._invalidate(session, None)
            return
        for key in reads.changed if mode.no_loop else reads.changed | reads.overwritten:
            self._invalidate(session, key)
        for key in reads.current:
            self._add_reader(key, session)
        if len(self._readers) > self._keys_allowed() + self._overdraft:
            self._evict()

    # -- what happens to keys -----------------------------------------------------------------------------------------

    def changed(self, _index: int, key: bytes) -> None:
        """Invalidate a key, whichever database it changed in."""
        if key in self._readers:
            self._invalidate_readers(key)
        if self._prefixes.lengths:
            self._schedule_send()
            # As in Redis, NOLOOP does not hold back broadcasts about what a client's scripts have changed.
            running = self._running
            self._changed.append((key, None if running is None or running.has_scripts else self._author()))

    @property
    def _running(self) -> Call | None:
        """The call that is changing a key. Between entries, keys expire or leave the table without one."""
        return self._runner.running if self._machine.context.applying else None

    def _author(self) -> Session | None:
        """Return the client whose command is changing a key, if it is known."""
        running = self._running
        # A blocked client's command runs within that of another client.
        if running is None or self._machine.ready_keys.is_serving:
            return None
        session = running.session
        return session.logged_as[0] if isinstance(session, InternalSession) and session.logged_as else session

    def expired_removed(self, index: int, key: bytes) -> None:
        """Invalidate a key that has expired."""
        self.changed(index, key)

    def emptied(self, _db: Database) -> None:
        """Invalidate everything, because a database was flushed."""
        self.forget_all()

    def _slots_moved(self, slots: Sequence[int]) -> None:
        """Invalidate everything when slots leave. Finding their keys in the table would take too long."""
        if not self._shards.owns(slots[0]):
            self.forget_all()

    def forget_all(self) -> None:
        """Tell every tracking client to flush its whole cache."""
        for session in self.sessions:
            self._invalidate(session, None)
        waiting = {session for session in self.sessions if self._may_get_older_answer(session)}
        readers = self._readers.copy() if waiting else {}
        self._clear_readers()
        for key, sessions in readers.items():
            for session in sessions:
                if session in waiting:
                    self._add_reader(key, session)

    def swapped(self, _left: Database, _right: Database) -> None:
        """Do nothing on SWAPDB, as in Redis."""

    def save_before(self, slot: int, key: bytes) -> None:
        """Do nothing: tracking needs no copy of a key before it changes."""

    def _invalidate_readers(self, key: bytes) -> None:
        readers = self._readers.pop(key)
        self._pairs -= len(readers)
        self._text_bytes -= len(key)
        for session in readers:
            mode = session.tracking
            if mode is None or mode.is_broadcast:
                continue
            if self._may_get_older_answer(session):
                self._add_reader(key, session)
            if not (mode.no_loop and self._author() is session):
                self._invalidate(session, key)

    def _may_get_older_answer(self, session: Session) -> bool:
        """Return whether a client waits for replies that may be older or newer than the current change."""
        if session.awaited is not None and session.last_command in AWAITED_READS:
            return True
        running = self._running
        if running is None or running.session is not session:
            return session.pending > 0
        # The client makes the change itself. A transaction may go on to read the key, which is harmless only if an
        # invalidation follows its reply.
        may_read_unnoticed = session.tracking is not None and session.tracking.no_loop and running.specs[0].inside
        return session.pending > 1 or len(running.commands) > 1 or bool(may_read_unnoticed)

    # -- sending ------------------------------------------------------------------------------------------------------

    def _invalidate(self, session: Session, key: bytes | None) -> None:
        self._schedule_send()
        self._invalidations[session, key] = None

    def _schedule_send(self) -> None:
        """Send in the next turn, so that the replies of the current entry go first."""
        if not self._invalidations and not self._changed:
            self._call_soon(self._send)

    def _send(self) -> None:
        queued, self._invalidations = self._invalidations, {}
        messages: list[tuple[Session, Reply]] = [(session, None if key is None else [key]) for session, key in queued]
        for session, keys in messages + self._broadcasts():
            if session.tracking is None:
                continue
            # An EXEC with node commands is awaited instead of pending.
            if session.pending or (session.transaction is not None and session.awaited is not None):
                self._holds.hold(session, Hold.CALLS)
                self._owe(session, keys)
            else:
                self._send_to(session, session.tracking, keys)

    def _broadcasts(self) -> list[tuple[Session, Reply]]:
        """Take the changed keys, and return one message for each client of each prefix that they start with."""
        changed, self._changed = self._changed, []
        by_prefix: dict[bytes, list[tuple[bytes, Session | None]]] = {}
        for change in changed:
            for prefix in self._prefixes.prefixes_of(change[0]):
                by_prefix.setdefault(prefix, []).append(change)
        messages: list[tuple[Session, Reply]] = []
        for prefix, changes in sorted(by_prefix.items()):
            all_keys: Reply = [*sorted({key for key, _ in changes})]
            authors = {author for _, author in changes}
            for session in self._prefixes[prefix]:
                if not (session in authors and session.tracking is not None and session.tracking.no_loop):
                    messages.append((session, all_keys))
                elif of_others := {key for key, author in changes if author is not session}:
                    messages.append((session, [*sorted(of_others)]))
        return messages

    def _owe(self, session: Session, keys: Reply) -> None:
        size_bytes = self._owed_bytes[session] = self._owed_bytes.get(session, 0) + size_of(keys)
        if size_bytes > OWED_BYTES_MAX:
            self._owed[session] = [None]
        else:
            self._owed.setdefault(session, []).append(keys)

    def released(self, session: Session) -> None:
        """Send the deferred invalidations of a session whose hold has ended, if it now has all its replies."""
        if session.tracking is not None and session in self._owed and HOLDS_FOR_REPLIES.isdisjoint(session.holds):
            del self._owed_bytes[session]
            for keys in self._owed.pop(session):
                self._send_to(session, session.tracking, keys)

    def _send_to(self, session: Session, mode: TrackingMode, keys: Reply) -> None:
        receiver = session
        if mode.redirect:
            found = self._connected.get(mode.redirect)
            if found is None or found.is_closed:
                mode.is_broken = True
                if session.protocol == 3:
                    session.push(encode_resp3([PushReply([b"tracking-redir-broken", mode.redirect])]))
                return
            receiver = found
        try:
            if receiver.protocol == 3:
                receiver.push(encode_resp3([PushReply([b"invalidate", keys])]))
            elif mode.redirect and receiver.expects_messages:
                # As in Redis, any subscription will do: the client can tell messages from replies.
                receiver.push(encode_resp2([[b"message", INVALIDATIONS, keys]]))
        except Exception as error:
            # Closing is safe: a client flushes its cache when it loses the connection.
            receiver.reply_failed(error)
