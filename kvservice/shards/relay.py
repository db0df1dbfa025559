"""The client's side of the relay: sends admitted commands to the shards that own their slots, and collects the replies.

A *round* is some commands of one session. It is split by shard, the parts are sent together, and what was refused
because its slot has moved or the node cannot serve is sent again, until the refusals have taken ``leader_wait_ms``. A
part for this shard takes the same path, without a link.

Guarantees: a command is sent again only if it was certainly not applied, and no later command of its slot may have
been. So each runs at most once, and those of one slot in order. If a link ends, the writes under way on it are UNKNOWN,
and its watches are broken. The callback of a round is called once, from the event loop.
Leaves to the caller: admission, and starting a session's next round only after the last (shards/routing).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import Final, NamedTuple

from kvservice.commands.internal.transactions import FIRST_WATCHES
from kvservice.dispatch.clients.blocked import BlockedClients
from kvservice.dispatch.clients.earlier_writes import EarlierWrites
from kvservice.dispatch.clients.watch import ClientWatches
from kvservice.dispatch.connections import Connections
from kvservice.dispatch.holds import Holds
from kvservice.dispatch.internal_client import OnReplies
from kvservice.dispatch.limits.pipeline_parts import PipelineParts, assumed_work_ns, note_timeout
from kvservice.dispatch.reads.read_modes import ReadModes, may_use_lease
from kvservice.dispatch.status import ReplicaStatus, Timers, UniqueIds
from kvservice.errors import (
    DeadlinePassed,
    EarlierCommandFailed,
    Loading,
    Moved,
    NoLeader,
    NotAppliedError,
    OutcomeUnknownError,
    Overloaded,
    ShardUnreachable,
    ShuttingDown,
)
from kvservice.keyspace.slots import NO_SLOT
from kvservice.node.this_node import ThisNode
from kvservice.protocol.auditing import decode_events
from kvservice.protocol.authors import encode_authors
from kvservice.protocol.ordering import has_failed
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.protocol.reply_codec import decode_replies
from kvservice.protocol.session import Hold, Session
from kvservice.protocol.table import Args, CommandSpec
from kvservice.shards import relay_messages as messages
from kvservice.shards.link import Link
from kvservice.shards.links import Links
from kvservice.shards.relay_messages import Action, Control, Messages, Request
from kvservice.shards.relayed import Relayed, RelayedSession, watch_of
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.slot_check import slot_of_command

RESENT: Final = (Moved, Loading, ShuttingDown, ShardUnreachable, EarlierCommandFailed)
"""The refusals after which another attempt may succeed. NoLeader is not one: the owner has waited already."""
FIRST_PAUSE_SECONDS: Final = 0.002
PAUSE_SECONDS_MAX: Final = 0.05
"""The pause before another attempt doubles up to this. A change of the map ends it early."""
BLOCKED_SECONDS: Final = 1.0
"""A command that has blocked this long was with its owner, so the refusals before then no longer count against it."""


class Routed(NamedTuple):
    """An admitted command."""

    spec: CommandSpec
    args: Args
    slot: int
    """NO_SLOT if it runs on this shard, or on the one that the round names."""


class _Sent(NamedTuple):
    """A request on a link."""

    session: Session
    commands: Sequence[Routed]
    answered: OnReplies


class Round:
    """Commands of one session, from their first attempt to their replies."""

    def __init__(
        self, relay: Relay, session: Session, commands: Sequence[Routed], answered: OnReplies, shard: int | None = None
    ) -> None:
        self._relay = relay
        self.session = session
        self._commands = commands
        self._answered = answered
        self._shard = shard
        self._replies: list[Reply] = [None] * len(commands)
        self._unsent = [*range(len(commands))]
        """The positions of the commands for the next attempt."""
        self._parts_away = 0
        self.local_session: Session | None = None
        """The session of the latest part for this shard."""
        self._sent_at_s = self._paused_at_s = 0.0
        self._renew_patience()
        self.blocks = False
        """Whether the round is one command that may block."""
        self.since_s = 0.0
        """When such a command began to wait."""
        self.is_last_attempt = False
        self.is_obsolete: Callable[[], bool] = lambda: False
        """Returns whether further attempts are pointless."""
        self.control: Callable[[Action], None] = lambda _action: None
        """Acts on the request of a round that blocks."""

    def _renew_patience(self) -> None:
        self._pause_s = FIRST_PAUSE_SECONDS
        self._patience_s = self._relay.config.leader_wait_ms / 1000

    def send(self) -> None:
        """Make an attempt."""
        if self.blocks:
            self._sent_at_s = self._relay.timers.now()
        shard_map = self._relay.map
        parts: dict[int, list[int]] = {}
        for at in self._unsent:
            slot = self._commands[at].slot
            if slot == NO_SLOT or shard_map.plan is None:
                parts.setdefault(shard_map.number if self._shard is None else self._shard, []).append(at)
            else:
                parts.setdefault(shard_map.owner_of(slot), []).append(at)
        self._unsent, self._parts_away = [], len(parts)
        for shard, positions in parts.items():
            commands = [self._commands[at] for at in positions]
            self._relay.send(self, shard, commands, partial(self._part_answered, positions))

    def _part_answered(self, positions: list[int], replies: list[Reply]) -> None:
        if self.local_session is not None:
            self.session.work_ns += self.local_session.take_work_ns()
        passed: set[int] = set()
        for at, reply in zip(reversed(positions), reversed(replies), strict=True):
            self._replies[at], slot = reply, self._commands[at].slot
            if self._may_resend(reply, is_overtaken=slot in passed):
                self._unsent.append(at)
            elif not (type(reply) is ErrorReply and isinstance(reply.cause, NotAppliedError)):
                passed.add(slot)
        self._parts_away -= 1
        if self._parts_away:
            return
        if self._unsent and self.session.is_ordered:
            self._drop_unsent_behind_failure()
        # This may be called while an entry is applied, so nothing else happens before the next turn.
        timers = self._relay.timers
        if self.blocks and timers.now() - self._sent_at_s > BLOCKED_SECONDS:
            self._renew_patience()
        if not self._unsent or self._patience_s <= 0 or self.is_last_attempt or self.is_obsolete():
            timers.soon(self._finish)
            return
        self._unsent.sort()
        self._paused_at_s = timers.now()
        self._relay.paused[self] = token = object()
        timers.after(self._pause_s, partial(self.resume, token))
        self._pause_s = min(2 * self._pause_s, PAUSE_SECONDS_MAX)

    def _drop_unsent_behind_failure(self) -> None:
        """Send nothing again that follows a command which the client itself has to send again."""
        unsent = set(self._unsent)
        failed = (at for at, reply in enumerate(self._replies) if has_failed(reply) and at not in unsent)
        first = next(failed, len(self._replies))
        self._unsent = [at for at in self._unsent if at < first]

    def _may_resend(self, reply: Reply, *, is_overtaken: bool) -> bool:
        return type(reply) is ErrorReply and isinstance(reply.cause, RESENT) and not is_overtaken

    def resume(self, token: object) -> None:
        """End the pause that has a token, unless it has ended."""
        if self._relay.paused.get(self) is not token:
            return
        del self._relay.paused[self]
        # Only the pauses count, because an attempt that blocks may take any time.
        now_s = self._relay.timers.now()
        self._patience_s -= now_s - self._paused_at_s
        if now_s >= self.session.due_s:
            for at in self._unsent:
                self._replies[at] = ErrorReply(DeadlinePassed())
            self._finish()
        elif self.session.is_closed or self.is_last_attempt:
            self._finish()
        else:
            self.send()

    def _finish(self) -> None:
        if self._patience_s <= 0 or any(map(_is_without_leader, self._replies)):
            note_timeout(self.session)
        for at, reply in enumerate(self._replies):
            if type(reply) is ErrorReply and isinstance(reply.cause, Moved):
                self._replies[at] = ErrorReply(Overloaded(f"slot {reply.cause.slot} is moving to another shard"))
        self._relay.release_watches(self.session, self._commands)
        self._answered(self._replies)


class Relay:
    """The rounds of one node."""

    def __init__(
        self,
        machine: Machine,
        this_node: ThisNode,
        status: ReplicaStatus,
        ids: UniqueIds,
        timers: Timers,
        read_modes: ReadModes,
        holds: Holds,
        pipeline_parts: PipelineParts,
        earlier_writes: EarlierWrites,
        blocked: BlockedClients,
        connections: Connections,
        watches: ClientWatches,
        links: Links,
    ) -> None:
        self.config = this_node.config
        self.table = this_node.table
        self._this_node = this_node
        self.timers = timers
        self._read_modes = read_modes
        self._holds = holds
        self.blocked = blocked
        self.map = this_node.shard_map
        self._links = links
        self._watches = watches
        received = Messages(links)
        self._relayed = Relayed(
            machine, this_node, status, ids, timers, pipeline_parts, blocked, connections, watches, received
        )
        self._last_number = 0
        self._sent: dict[Link, dict[int, _Sent]] = {}
        self._watch_slots: dict[bytes, int] = {}
        self._watch_links: dict[bytes, Link] = {}
        """By name, the slot of each watch that has been routed, and the link if another shard has it."""
        self.paused: dict[Round, object] = {}
        """The rounds that wait for their next attempt, each with the token of that pause."""
        received.on(messages.REPLY, self._reply_received)
        received.on(messages.OFFER, self._offer_received)
        received.on(messages.AUDIT, self._audit_received)
        links.is_in_use = lambda link: bool(self._sent.get(link))
        self.map.on_change.append(self._map_changed)
        self._watches.forget_elsewhere = self._forget_elsewhere
        earlier_writes.withdraw_relayed = self._withdraw

    def routed(self, spec: CommandSpec, args: Args) -> Routed:
        """Return an admitted command with its slot. An EXEC without keys has that of its watch."""
        slot = slot_of_command(spec, args)
        if args[0] in FIRST_WATCHES:
            self._watch_slots[args[1]] = slot
        elif slot == NO_SLOT:
            slot = self._watch_slots.get(watch_of(args), NO_SLOT)
        return Routed(spec, args, slot)

    def route(self, session: Session, commands: list[Args], answered: OnReplies) -> None:
        """Run admitted commands for a session, each on the owner of its slot."""
        routed = [self.routed(self.table.spec_for(args), args) for args in commands]
        Round(self, session, routed, answered).send()

    def round_on(self, shard: int, session: Session, args: Args, answered: OnReplies) -> Round:
        """Return the unsent round of an admitted command for one shard, where it means only that shard."""
        return Round(self, session, [Routed(self.table.spec_for(args), args, NO_SLOT)], answered, shard)

    def _map_changed(self) -> None:
        for paused, token in self.paused.items():
            self.timers.soon(partial(paused.resume, token))

    # -- requests -----------------------------------------------------------------------------------------------------

    def send(self, sender: Round, shard: int, commands: Sequence[Routed], answered: OnReplies) -> None:
        """Send a part of a round to a shard."""
        request = self._request_of(sender, commands)
        link = self._links.to(shard)
        for args in request.commands:
            if args[0] in FIRST_WATCHES:
                # An earlier attempt may have gone elsewhere.
                self._forget_link(args[1], unless=link)
                if link is not None:
                    self._watch_links[args[1]] = link
        if shard == self.map.number:
            if may_use_lease(sender.session) and not _is_watching(sender.session, commands):
                request.is_stale = None
            self._relayed.run(request, answered, partial(_note_session, sender))
            return
        if link is None:
            problem = self.map.problems.get(shard, "there is no link to it")
            answered([ErrorReply(ShardUnreachable(f"shard {shard} cannot be reached: {problem}"))] * len(commands))
            return
        if link.queued_bytes > messages.QUEUED_BYTES_MAX:
            answered([ErrorReply(Overloaded())] * len(commands))
            return
        if self.map.report_of(shard) is None:
            # Only its report shows whether its version is too old (shards/links).
            answered([ErrorReply(ShardUnreachable(f"shard {shard} has not reported yet"))] * len(commands))
            return
        if link not in self._sent:
            self._sent[link] = {}
            link.on_closed.append(partial(self._link_closed, link))
        self._sent[link][request.number] = _Sent(sender.session, commands, answered)
        if sender.blocks:
            sender.control = partial(self._control, link, request.number)
        messages.send(link, messages.REQUEST, messages.encode(request))

    def _request_of(self, sender: Round, commands: Sequence[Routed]) -> Request:
        session = sender.session
        self._last_number += 1
        return Request(
            self._last_number,
            [[*each.args] for each in commands],
            [each.slot for each in commands],
            session.db,
            # The rules of a blocked client's user may change while it waits.
            session.user if session.forbids is not None or sender.blocks else b"",
            session.address,
            session.protocol,
            # The read mode is that of the client's node, whatever the owner's is.
            self._read_modes.is_stale(session) and not _is_watching(session, commands),
            session.no_touch,
            session.skips_slow_log,
            session.due_s - self.timers.now(),
            self._this_node.permissions.revision,
            self.timers.now() - sender.since_s if sender.blocks else 0.0,
            authors=encode_authors(session, [session.author_of(None)]),
            is_ordered=session.is_ordered,
        )

    def _reply_received(self, link: Link, payload: bytes) -> None:
        response = messages.decode_reply(payload)
        replies, sent = decode_replies(response.replies), self._sent.get(link, {})
        if response.number in sent:
            if len(replies) != len(sent[response.number].commands):
                raise ValueError(f"{len(replies)} replies do not match request {response.number}")
            session, commands, answered = sent.pop(response.number)
            session.work_ns += response.work_ns or assumed_work_ns(each.spec for each in commands)
            answered(replies)

    def _audit_received(self, _link: Link, payload: bytes) -> None:
        for event in decode_events(payload):
            event.relayed_over = 0
            self._this_node.audit.write(event)

    def _offer_received(self, link: Link, payload: bytes) -> None:
        self._control(link, messages.decode_offer(payload), Action.ACCEPT)

    def _control(self, link: Link, number: int, action: Action) -> None:
        link.send(messages.CONTROL, messages.encode(Control(action, number)))

    def _withdraw(self, sessions: Collection[Session]) -> None:
        """Ask the owners to drop the commands that they hold for closed sessions. The requests are still answered."""
        for held in [*self._holds.sessions(Hold.PAUSE)]:
            if isinstance(held, RelayedSession) and held.caller in sessions:
                held.unblock()
        for link, requests in [*self._sent.items()]:
            for number in [number for number, sent in requests.items() if sent.session in sessions]:
                self._control(link, number, Action.UNBLOCK)

    def _link_closed(self, link: Link) -> None:
        text = f"the link to shard {link.shard} has ended"
        unknown = ErrorReply(OutcomeUnknownError(f"outcome: {text}, and the write may have been applied"))
        not_read = ErrorReply(ShardUnreachable(text))
        for session, commands, answered in self._sent.pop(link).values():
            lost = [(each.spec, each.args) for each in commands]
            self._this_node.audit.lost(session, session.db, lost, other_shard=link.shard)
            answered([not_read if _is_repeatable(each) else unknown for each in commands])

    # -- watches ------------------------------------------------------------------------------------------------------

    def release_watches(self, session: Session, commands: Sequence[Routed]) -> None:
        """After a round, end those of its watches that the session no longer has, wherever they are."""
        for each in commands:
            if (name := watch_of(each.args)) and name != session.watch:
                self._watches.forget(name)

    def _forget_elsewhere(self, name: bytes) -> bool:
        """End a watch on another shard; return whether this shard need not look for it."""
        self._watch_slots.pop(name, None)
        return self._forget_link(name)

    def _forget_link(self, name: bytes, unless: Link | None = None) -> bool:
        link = self._watch_links.pop(name, None)
        if link is not None and link is not unless:
            link.send(messages.CONTROL, messages.encode(Control(Action.UNWATCH, watch=name)))
        return link is not None


def _is_repeatable(command: Routed) -> bool:
    """Return whether a command changes nothing that outlasts its link."""
    spec = command.spec
    return command.args[0] in FIRST_WATCHES or (spec.is_data and not spec.is_write and not spec.is_script)


def _is_watching(session: Session, commands: Sequence[Routed]) -> bool:
    """Return whether some reads may be within a watch. Admission has already ended that of an EXEC among them."""
    return bool(session.watch) or any(watch_of(each.args) for each in commands if each.spec.inside is not None)


def _is_without_leader(reply: Reply) -> bool:
    return type(reply) is ErrorReply and isinstance(reply.cause, NoLeader)


def _note_session(sender: Round, session: RelayedSession) -> None:
    sender.local_session = session
    session.caller = sender.session
    if sender.blocks:
        sender.control = lambda action: session.unblock() if action is Action.UNBLOCK else session.leave()
