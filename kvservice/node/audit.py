"""The audit trail: one event in the log of the node that has received a command which declares ``audit``.

The client's node learns what was done, and in which entry, in one of these ways:

    a write                   it applies the entry, and knows whose call is running (dispatch/execution/runner)
    a forwarded write         the same. It keeps the call if the leader's reply comes first (dispatch/forwarding)
    a script, FUNCTION LOAD   the leader puts the events into the entry's header (dispatch/scripts/audit_notes)
    a write on another shard  the node that it was relayed to learns it as above, and sends the event back
    a node command, or an     a ``Change`` follows it to its reply. Its entry is the first one meanwhile that changes
    administrative call       the same user, or the same kind of state

Guarantees: no event depends on the client still being connected. A command whose outcome is unknown leaves an event
that says so, and a refused one leaves none. Nothing here changes replicated state.
Leaves to the caller: the limit on the rate of events (observability/logs).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Final

from msgspec import structs

from kvservice.commands.internal.request_ids import COMMAND_AT
from kvservice.errors import OutcomeUnknownError, RedanError, RequestError
from kvservice.node.components import MachinePort
from kvservice.observability.logs import log_audit
from kvservice.protocol.auditing import MANY_KEYS, AuditEvent, State, Words, decode_events, line_of, text_of
from kvservice.protocol.origins import AUDIT, BEGINNING, places_of
from kvservice.protocol.reply import Reply
from kvservice.protocol.scopes import without_scope
from kvservice.protocol.session import REMOTE, Session
from kvservice.protocol.table import Args, CommandSpec, CommandTable
from kvservice.settings.config import Config
from kvservice.state_machine.bulk_deletions import bulk_deletions
from kvservice.state_machine.shard_plan import HOME
from kvservice.state_machine.tables.shards import ShardTable
from replication.wiring import unconnected

OWN: Final = "local"
"""The address of a change that comes from the node's own files or settings."""
ENTRY_SECONDS: Final = 2.0
"""How long the event of a finished administrative call waits for this node to apply its entry."""


class Change:
    """A node command or an administrative call, from its start to its event."""

    def __init__(self, trail: AuditTrail, event: AuditEvent, through: State, words: Words | None) -> None:
        self._trail = trail
        self.event = event
        self.through = through
        self.words = words
        self.has_ended = False

    def end(self, error: BaseException | None, *, has_entry: bool = False) -> None:
        """Write the event, unless the command was refused. ``has_entry``: this node may not have applied it yet."""
        self.has_ended = True
        is_refusal = isinstance(error, RedanError) and not isinstance(error, OutcomeUnknownError)
        if is_refusal and self.event.index is None:
            self.drop()
        elif error is None and has_entry and self.through and self.event.index is None:
            self._trail.after(ENTRY_SECONDS, self.write)
        else:
            # An error after an entry, as from a CONFIG SET of several settings, leaves a part of the change in force.
            self.event.outcome = "done" if error is None else "unknown"
            self.write()

    def drop(self) -> None:
        """End without an event, because nothing has changed."""
        self._trail.changes.pop(self, None)

    def write(self) -> None:
        """Write the event, once."""
        if self in self._trail.changes:
            del self._trail.changes[self]
            self._trail.write(self.event)


class AuditTrail:
    """Writes the events of one node."""

    def __init__(self, config: Config, table: CommandTable, machine: MachinePort) -> None:
        self._config = config
        self._table = table
        self._machine = machine
        self._shards = machine.context.tables.of(ShardTable)
        self.changes: dict[Change, None] = {}
        """Those that are under way, oldest first."""
        self.after: Callable[[float, Callable[[], None]], object] = unconnected(lambda _seconds, act: act())
        self.send_back: Callable[[AuditEvent], bool] = lambda _event: False
        """Sends an event to its client's node on another shard; returns False if the link has ended."""
        self._noted_index = 0
        """The last entry whose header was found to have events."""

    # -- writes -------------------------------------------------------------------------------------------------------

    def applied(self, session: Session | None, args: Args, reply: Reply, db: int) -> None:
        """Take an audited write of the entry that is being applied. ``session``: whose it is, if this node knows."""
        spec = self._table.spec_for(args)
        assert spec.audit is not None
        if spec.audit.step_of:
            # The reply 0 is that of a compare-and-set that has failed.
            if self.changes and reply != 0:
                self._step_applied(spec.audit.step_of, spec.audit.shown(args) if spec.audit.shown else ())
        elif session is not None and session.kind is not REMOTE and spec.is_audited(args):
            # A follower writes the events of its own clients.
            event = self.event_of(session.author_of(None), spec, args, db)
            event.index = self._machine.context.index
            self.write(event)

    def write_notes(self, payload: bytes, origin: bytes) -> bool:
        """Write this node's events from the header of the current entry, once; return whether that has any node's."""
        index = self._machine.context.index
        if index == self._noted_index:
            return True
        notes = places_of(AUDIT, payload) if payload.startswith(BEGINNING) else []
        if not notes or not isinstance(notes[1], bytes):
            return False
        self._noted_index = index
        for event in decode_events(notes[1]):
            if event.origin == origin:
                event.index = index
                self.write(event)
        return True

    def audited_in(self, spec: CommandSpec, args: Args) -> Iterator[tuple[CommandSpec, Args]]:
        """Yield a command if it is audited, or the audited ones inside it."""
        if spec.take_apart is None:
            if spec.is_audited(args):
                yield spec, args
            return
        commands = [args[COMMAND_AT:]] if spec.inside is None else spec.inside(args)
        if sum(map(len, commands)) > MANY_KEYS:
            for deletion in bulk_deletions(commands, 0):
                yield self._table.spec_for(deletion.as_one), deletion.as_one
        for command in commands if self._table.may_have(commands, lambda each: each.audit) else ():
            try:
                inner = self._table.spec_for(command)
            except RequestError:
                continue
            yield from self.audited_in(inner, command)

    def lost(
        self,
        session: Session,
        db: int,
        commands: Iterable[tuple[CommandSpec, Args]],
        *,
        other_shard: int | None = None,
        after_index: int | None = None,
    ) -> None:
        """Write the events of those among some commands that are audited, because their outcome is unknown."""
        if not session.sends_audited or session.kind is REMOTE:
            return
        for command in commands:
            for spec, args in self.audited_in(*command):
                event = self.event_of(session.author_of(None), spec, args, db)
                event.outcome = "unknown"
                if other_shard is None:
                    event.after_index = self._machine.finished_index if after_index is None else after_index
                else:
                    event.shard = other_shard
                self.write(event)

    # -- node commands and administrative calls -----------------------------------------------------------------------

    def begin_command(self, session: Session, spec: CommandSpec, args: Args) -> Change:
        """Follow a node command."""
        assert spec.audit is not None
        return self._begin(self.event_of(session.author_of(None), spec, args, None), spec.audit.through, args)

    def begin_call(self, session: Session, name: str, shown: Words, through: State) -> Change:
        """Follow an administrative call."""
        return self._begin(self._event_by(session, name, shown), through, None)

    def begin_own(self, name: str, shown: Words, through: State, address: str = OWN) -> Change:
        """Follow a change that has no client: it comes from a file, the node's settings, or a peer at ``address``."""
        event = AuditEvent(command=name, arguments=line_of(shown), user=None, address=address, shard=self._config.shard)
        return self._begin(event, through, None)

    def _begin(self, event: AuditEvent, through: State, words: Words | None) -> Change:
        event.after_index = self._machine.finished_index
        change = Change(self, event, through, words)
        self.changes[change] = None
        return change

    def _step_applied(self, state: State, names: Words) -> None:
        is_copy = state == State.USERS | State.SETTINGS | State.SHARDS
        if is_copy and self._config.shard == HOME:
            return
        for change in [*self.changes]:
            if change.event.index is None and change.through & state and _has_any(change.words, names):
                change.event.index = self._machine.context.index
                if change.has_ended:
                    change.write()
                # A copy from shard 0 may hold several changes.
                if not is_copy:
                    return

    # -- events -------------------------------------------------------------------------------------------------------

    def event_of(self, author: Session, spec: CommandSpec, args: Args, db: int | None) -> AuditEvent:
        """Return the event of a client's command, without its index."""
        audit = spec.audit
        assert audit is not None
        if audit.shown is not None:
            shown = audit.shown(args)
        elif spec.uses_index:
            shown = [without_scope(args[1])[0], *args[2:]]
        else:
            shown = args[1 + spec.name.count("|") :]
        event = self._event_by(author, audit.name or spec.name.replace("|", " ").upper(), shown)
        event.db = db
        return event

    def _event_by(self, author: Session, name: str, shown: Words) -> AuditEvent:
        return AuditEvent(
            command=name, arguments=line_of(shown), user=text_of(author.user), address=author.address,
            client_name=text_of(author.name), shard=self._config.shard, relayed_over=author.relayed_over,
        )  # fmt: skip

    def write(self, event: AuditEvent) -> None:
        """Write an event here, or have the client's node write it."""
        # What the node sends by itself, or for a peer that has the client, has no address.
        if not event.address or (event.relayed_over and self.send_back(event)):
            return
        fields = structs.asdict(event)
        del fields["origin"], fields["relayed_over"]
        if event.index is not None:
            del fields["after_index"]
        if event.shard == HOME and self._shards.owned is None:
            del fields["shard"]
        always = ("user", "index")
        log_audit({
            name: value for name, value in fields.items()
            if name in always or not (value in ("", None) or (name == "count" and value == 1))
        })  # fmt: skip


def _has_any(words: Words | None, names: Words) -> bool:
    return words is None or not names or any(word in names or word.lower() in names for word in words)
