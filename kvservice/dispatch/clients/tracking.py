"""CLIENT TRACKING: clients that cache what they read hear when a key has changed.

The table is this node's own: it has what the node's clients have read, and the node sees every change as it applies the
log. What changes while the client still waits for an answer stays in the table, for the answer may be older or newer.

A key that was read is told once, until it is read again. Clients in broadcast mode hear of all keys with a prefix, and
cost readers nothing.

Guarantees: a change is told behind the reply of whoever made it, and behind all replies that the client waits for:
these may be older than the change. Where changes may have been missed, because the state was replaced by a snapshot,
clients are told to forget all that they have.
Leaves to the caller: telling which commands a client sends, and when it has its replies (dispatch/service); telling who
changes a key (dispatch/runner).
Reference: Redis ``tracking.c``.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import islice
from typing import TYPE_CHECKING, Final

from kvservice.keyspace.listeners import Interest
from kvservice.protocol.encoding import encode_resp2, encode_resp3
from kvservice.protocol.reply import PushReply, Reply
from kvservice.protocol.reply_forms import takes_resp
from kvservice.protocol.reply_size import size_of
from kvservice.protocol.session import Session
from kvservice.protocol.table import Args, CommandSpec
from kvservice.protocol.tracking_mode import TrackingMode
from kvservice.state_machine.tables.subscriptions import CHANNEL

if TYPE_CHECKING:
    from kvservice.dispatch.service import Service
    from kvservice.keyspace.database import Database

KEYS_MAX: Final = 1_000_000
"""So many keys are remembered; the oldest is told as changed to make room."""
OWED_BYTES_MAX: Final = 1024 * 1024
"""A client that is owed more while it waits for a reply is told to forget all keys instead."""
INVALIDATIONS: Final = b"__redis__:invalidate"
"""The channel on which a client in RESP2 hears of changes, by a second connection."""


class Tracking:
    """The clients of one node that cache."""

    def __init__(self, service: Service, call_soon: Callable[[Callable[[], None]], object]) -> None:
        self._service = service
        self._call_soon = call_soon
        self.sessions: dict[Session, None] = {}
        self._readers: dict[bytes, dict[Session, None]] = {}
        """Who has read a key, of whatever database."""
        self._prefixes: dict[bytes, dict[Session, None]] = {}
        self.interest = Interest((self._readers,))
        self._changed: list[tuple[bytes, Session | None]] = []
        """Keys that clients in broadcast mode are still to hear of, and who changed them."""
        self._news: dict[tuple[Session, bytes | None], None] = {}
        """What is to be told, once: a client and a key, or None for all keys."""
        self._owed: dict[Session, list[Reply]] = {}
        """What clients are told when they have their replies. They are held until then, so that this moment comes."""
        self._owed_bytes: dict[Session, int] = {}
        service.machine.on_replaced = self.forget_all

    # -- who wants to hear --------------------------------------------------------------------------------------------

    def track(self, session: Session, mode: TrackingMode | None) -> None:
        """Let a client hear of changes in this way from now on; None: of no more."""
        before, session.tracking = session.tracking, mode
        for prefix in [] if before is None else before.prefixes:
            del self._prefixes[prefix][session]
            if not self._prefixes[prefix]:
                del self._prefixes[prefix]
        if mode is None:
            # What it has read is forgotten as it comes up.
            self.sessions.pop(session, None)
            self._owed.pop(session, None)
            self._owed_bytes.pop(session, None)
        else:
            self.sessions[session] = None
            for prefix in mode.prefixes:
                self._prefixes.setdefault(prefix, {})[session] = None
        if not self.sessions:
            self._readers.clear()
        session.look_at_state()
        self.interest = Interest((self._readers,), tuple(self._prefixes))
        # Commands tell what they do to keys only while somebody wants to know. Off and on takes over the interest.
        self._service.machine.follow(self, is_on=False)
        self._service.machine.follow(self, is_on=bool(self.sessions))
        self._service.runner.needs_author = bool(self.sessions)

    def counts(self) -> tuple[int, int, int]:
        """Return how many keys were read, by how many clients each summed up, and how many prefixes there are."""
        return len(self._readers), sum(map(len, self._readers.values())), len(self._prefixes)

    # -- what clients read --------------------------------------------------------------------------------------------

    def remember(self, session: Session, spec: CommandSpec, args: Args) -> None:
        """Remember the keys that a command reads which a client sends."""
        mode = session.tracking
        if mode is None or spec.name.startswith("client"):
            return
        is_marked = mode.is_marked
        # CACHING in front of MULTI is about all that is queued.
        mode.is_marked = is_marked and session.transaction is not None
        if mode.is_broadcast or (mode.asks and is_marked != (mode.asks == "optin")):
            return
        table = self._service.table
        inside = [(spec, args)] if spec.inside is None else [(table.spec_for(each), each) for each in spec.inside(args)]
        for its_spec, command in inside:
            if its_spec.needs_leader and (its_spec.is_script or not its_spec.is_write):
                for key in its_spec.keys_of(command):
                    self._readers.setdefault(bytes(key), {})[session] = None
        # Those whose answers are on their way stay, so each is looked at once.
        for key in [*islice(self._readers, max(0, len(self._readers) - KEYS_MAX))]:
            self._tell_readers(key)

    # -- what happens to keys -----------------------------------------------------------------------------------------

    def changed(self, _index: int, key: bytes) -> None:
        """Learn that a key changes, in whatever database."""
        if key in self._readers:
            self._tell_readers(key)
        if self._prefixes:
            self._wait_for_end()
            running = self._service.runner.running
            self._changed.append((key, None if running is None else running.session))

    def expired_removed(self, index: int, key: bytes) -> None:
        """Learn that a key is gone because its deadline has passed."""
        self.changed(index, key)

    def emptied(self, _db: Database) -> None:
        """Learn that a database loses all keys."""
        self.forget_all()

    def forget_all(self) -> None:
        """Let every client forget all that it has cached."""
        for session in self.sessions:
            self._tell(session, None)
        waiting = {session for session in self.sessions if self._may_get_older_answer(session)}
        readers = self._readers.copy() if waiting else {}
        self._readers.clear()
        for key in readers:
            if kept := {session: None for session in readers[key] if session in waiting}:
                self._readers[key] = kept

    def swapped(self, _left: Database, _right: Database) -> None:
        """Do nothing, as Redis does: the clients chose the databases."""

    def save_before(self, slot: int) -> None:
        """Do nothing; see KeyWatches."""

    def _tell_readers(self, key: bytes) -> None:
        readers = self._readers.pop(key)
        for session in readers:
            mode = session.tracking
            if mode is None or mode.is_broadcast:
                continue
            if self._may_get_older_answer(session):
                self._readers.setdefault(key, {})[session] = None
            running = self._service.runner.running
            if not (mode.skips_own and running is not None and running.session is session):
                self._tell(session, key)

    def _may_get_older_answer(self, session: Session) -> bool:
        """Tell whether a client waits for answers that may be older than a change which is told now, or newer."""
        running = self._service.runner.running
        if running is None or running.session is not session:
            return session.pending > 0
        # What its own transaction has read is older than what that changes.
        return session.pending > 1 or len(running.commands) > 1

    # -- telling ------------------------------------------------------------------------------------------------------

    def _tell(self, session: Session, key: bytes | None) -> None:
        self._wait_for_end()
        self._news[session, key] = None

    def _wait_for_end(self) -> None:
        """Let the callers of the entry have their replies first."""
        if not self._news and not self._changed:
            self._call_soon(self._send)

    def _send(self) -> None:
        told, self._news = self._news, {}
        news: list[tuple[Session, Reply]] = [(session, None if key is None else [key]) for session, key in told]
        changed, self._changed = self._changed, []
        for prefix, sessions in sorted(self._prefixes.items()):
            under = [(key, author) for key, author in changed if key.startswith(prefix)]
            for session in sessions:
                skips_own = session.tracking is not None and session.tracking.skips_own
                changed_keys = sorted({key for key, author in under if not (skips_own and author is session)})
                if changed_keys:
                    news.append((session, [*changed_keys]))
        for session, keys in news:
            if session.tracking is None:
                continue
            if session.pending:
                session.held = True
                self._owe(session, keys)
            else:
                self._send_to(session, session.tracking, keys)

    def _owe(self, session: Session, keys: Reply) -> None:
        size_bytes = self._owed_bytes[session] = self._owed_bytes.get(session, 0) + size_of(keys)
        if size_bytes > OWED_BYTES_MAX:
            self._owed[session] = [None]
        else:
            self._owed.setdefault(session, []).append(keys)

    def answered(self, session: Session) -> None:
        """Learn that a client which was held has all its replies."""
        if session.tracking is not None and session in self._owed:
            del self._owed_bytes[session]
            for keys in self._owed.pop(session):
                self._send_to(session, session.tracking, keys)
            if takes_resp(session):
                # A connection that is closing looks at each delivery whether it may end, and was held at the last one.
                session.deliver([])

    def _send_to(self, session: Session, mode: TrackingMode, keys: Reply) -> None:
        hearer = session
        if mode.redirect:
            found = self._service.this_node.sessions.get(mode.redirect)
            if found is None or found.is_closed:
                mode.is_broken = True
                if session.protocol == 3:
                    session.push(encode_resp3([PushReply([b"tracking-redir-broken", mode.redirect])]))
                return
            hearer = found
        try:
            if hearer.protocol == 3:
                hearer.push(encode_resp3([PushReply([b"invalidate", keys])]))
            elif mode.redirect and CHANNEL + INVALIDATIONS in hearer.subscribed_names:
                hearer.push(encode_resp2([[b"message", INVALIDATIONS, keys]]))
        except Exception as error:
            # A client whose connection ends forgets all that it has cached.
            hearer.reply_failed(error)
