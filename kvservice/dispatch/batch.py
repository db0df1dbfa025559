"""The units in which commands travel: calls, and batches of calls.

A ``Call`` holds consecutive commands of one session. A ``Batch`` holds the calls that become one log entry, or that
share one ReadIndex round. A ``CommandBatch`` holds fast-path commands that the compiled front has collected from many
sessions, which run without a Python call each. It stands among the calls of a batch, and is unfolded into ordinary
calls when anything unusual happens, such as a change of leader.

Order: calls run and are answered in the order in which they were added. Reads may stand between writes, but are not
stored in the entry. A batch without payload changes nothing, so it is always safe to retry.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple, Protocol

from msgspec import Struct
from msgspec.structs import replace

from kvservice.commands.internal.transactions import uses_leader_watch
from kvservice.dispatch.admission.rules import ANSWERED
from kvservice.dispatch.clients.deferred import answered_instead
from kvservice.dispatch.execution.unfolding import unfolded
from kvservice.dispatch.forwarding.replies_for_peers import encode_for_peer
from kvservice.errors import LeadershipLost, RedanError
from kvservice.keyspace.database import Database
from kvservice.protocol.encoding import decode_commands
from kvservice.protocol.origins import ANSWER_BYTES_MAX, Places, marked
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.protocol.session import LEADER_ONLY, REMOTE, Session
from kvservice.protocol.table import Args, CommandSpec, CommandTable
from kvservice.state_machine.draft_entry import DraftEntry

COMMAND_BYTES: Final = 100
"""The estimated memory of a write beyond its bytes: objects and a dictionary entry."""
NOT_KEPT: Final = ErrorReply(LeadershipLost())
"""What the log has in place of a long reply in a shared call. The client gets it if the leader sends no reply."""


class Call(Struct, frozen=True):
    """Commands of one session that run together; ``specs[i]`` is the spec of ``commands[i]``."""

    session: Session
    db: int
    specs: list[CommandSpec]
    commands: list[Args]
    arrived_ns: int
    spec: CommandSpec | None
    """The spec that all commands share, or None if they are not known to share one."""

    @property
    def has_writes(self) -> bool:
        """Whether any of the commands may change something."""
        return self.specs[0].is_write if self.spec is not None else any(spec.is_write for spec in self.specs)

    @property
    def has_scripts(self) -> bool:
        """Whether any of the commands runs on a draft, as Lua does."""
        return self.spec.is_script if self.spec is not None else any(spec.is_script for spec in self.specs)

    @property
    def may_change_data(self) -> bool:
        """Whether it has writes or scripts."""
        return self.has_writes or self.has_scripts

    @property
    def has_only_scripts(self) -> bool:
        """Whether all admitted commands run on a draft. FUNCTION LOAD does not count: a new leader may refuse it."""
        if (shared := self.spec) is not None and shared.is_script:
            return not shared.deny_oom
        return all(spec is ANSWERED or (spec.is_script and not spec.deny_oom) for spec in self.specs)

    @property
    def uses_leader_watch(self) -> bool:
        """Whether it ends with a command about a watch on the leader. Admission has then answered all others."""
        return uses_leader_watch(self.specs[-1], self.commands[-1])

    @property
    def runs_anywhere(self) -> bool:
        """Whether any node can answer it, as with PING and with refused commands."""
        return not any(spec.needs_leader for spec in self.specs)

    def writes(self) -> list[Args]:
        """Return the commands that go into the log."""
        return [args for spec, args in zip(self.specs, self.commands, strict=True) if spec.is_write]

    def admitted(self) -> list[Args]:
        """Return the commands, without those that admission has already answered."""
        if self.spec is not None and self.spec is not ANSWERED:
            return self.commands
        return [args for spec, args in zip(self.specs, self.commands, strict=True) if spec is not ANSWERED]

    def refused(self, error: RedanError) -> Call:
        """Return the call with an error in place of its commands; earlier refusals stay. An ordered session stops."""
        return self._refused_to(len(self.specs), error)

    def lost(self, error: RedanError) -> Call:
        """Return the call with an error in place of its writes, and of the reads before the last write.

        A retried read must not see a write that its session sent later. The session is marked as in doubt.
        """
        self.session.is_in_doubt = True
        return self._refused_to(max((at + 1 for at, spec in enumerate(self.specs) if spec.is_write), default=0), error)

    def _refused_to(self, end: int, error: RedanError) -> Call:
        if end:
            self.session.note_failure(error, self.arrived_ns)
        reply = ErrorReply(error)
        specs = [ANSWERED] * end + self.specs[end:]
        commands = [
            args if spec is ANSWERED else answered_instead(args, reply)
            for spec, args in zip(self.specs[:end], self.commands[:end], strict=True)
        ] + self.commands[end:]
        return replace(self, specs=specs, commands=commands, spec=specs[0] if len(specs) == 1 else None)

    def with_refusals(self, replies: list[Reply]) -> list[Reply]:
        """Return one reply for each command: ``replies`` of the admitted ones, and the refusals in their places."""
        if self.spec is not None and self.spec is not ANSWERED:
            return replies
        others = iter(replies)
        return [
            _refusal(args) if spec is ANSWERED else next(others)
            for spec, args in zip(self.specs, self.commands, strict=True)
        ]


def lost(calls: list[Call], error: RedanError) -> list[Call]:
    """Return the calls of an entry whose outcome is unknown, with an error in place of all that is unsafe to retry."""
    counts = Counter(call.session for call in calls)
    again: list[Call] = []
    has_lost = {session for session, count in counts.items() if session.pending - session.forwarded_calls > count}
    """Sessions with a later write whose outcome is, or may be, unknown. A retried read could see it too early."""
    for call in reversed(calls):
        session = call.session
        if session in has_lost or (session.kind in LEADER_ONLY and call.may_change_data):
            has_lost.add(session)
            again.append(call.refused(error))
        elif call.has_writes:
            has_lost.add(session)
            again.append(call.lost(error))
        else:
            again.append(call)
    return again[::-1]


def _kept(replies: list[Reply], session: Session) -> bytes | None:
    """Return replies encoded for the log, or None if they are too long to be stored there."""
    encoded = encode_for_peer(replies, session.address)
    if len(encoded) <= ANSWER_BYTES_MAX:
        return encoded
    if not session.is_shared:
        return None
    # One client's long reply must not make the outcome of the other clients' scripts unknown.
    short = [
        reply if len(encode_for_peer([reply], session.address)) <= ANSWER_BYTES_MAX else NOT_KEPT for reply in replies
    ]
    return encode_for_peer(short, session.address)


def _refusal(args: Args) -> Reply:
    return args[0]


class CommandBatch(Protocol):
    """Short commands, collected from many sessions (gateway/front)."""

    payload: bytes
    """The writes among them, as the log stores them."""
    first_db: int
    last_db: int
    """The databases in which the payload begins and ends."""
    begun_reply: bytes
    """If the last ``run`` stopped within a transaction, its encoded replies so far."""
    callers: int
    writes: int
    """How many writes there are."""
    arrived_ns: int
    ordered_ns: int
    """The time of arrival for its calls. Retries are sorted by it, so it is later than that of any call before them."""
    counts: list[tuple[int, int]]
    """The number of each spec (dispatch/execution/command_batches), and how often it ran in the last ``run``."""
    answers: list[Reply]
    """The replies of the writes in the last ``run``, with all integers as one sum."""
    has_run: bool
    """Whether the commands of all sessions have been run or handed back."""

    def run(
        self, databases: list[Database], wall_clock_ms: int, until_ns: int
    ) -> tuple[list[tuple[Session, bytes]], list[Session]]:
        """Run the commands and answer them.

        Return the commands that could not take the fast path, as (session, RESP), and the sessions that count this
        batch as pending. A batch with writes stops at the first session with such a command; the next ``run`` goes on.
        From ``until_ns`` on it also stops by itself, and commands that may be slow do not take the fast path.
        """

    def unfold(self) -> list[tuple[Session, bytes]]:
        """Hand back each session's commands, in order, without running them. Each now counts as a pending call."""


class BatchSender(Protocol):
    """A follower that sends batches, as the leader's router sees it (dispatch/forwarding/received_batches)."""

    origin: bytes
    """Names the follower's process in origin headers."""

    def announce_commit(self) -> None:
        """Send the commit index."""

    def confirm(self, batch_id: int) -> None:
        """Let the follower run a batch of reads."""

    def refuse(self, batch_id: int) -> None:
        """Report that a batch of writes and all later ones were not appended."""


class ForwardedBatch(NamedTuple):
    """A follower's batch within a batch of the leader."""

    sender: BatchSender
    id: int
    payload: bytes


class Batch(Struct, eq=False):
    """Calls and the payload of their entry. msgspec gives each batch its own empty lists."""

    acl_revision: int = 0
    """The revision of the ACL users by which the first call was admitted."""
    forwarded: tuple[ForwardedBatch, ...] = ()
    """On the leader, batches of writes from followers. They run after the calls, and end the entry."""
    forwarded_bytes: int = 0
    forwarded_reads: tuple[ForwardedBatch, ...] = ()
    """On the leader, batches of reads that wait on followers for this batch's ReadIndex round."""
    calls: list[Call] = []
    """May also hold command batches, which most code never meets: see ``unfold``."""
    groups: int = 0
    """How many of ``calls`` are command batches."""
    has_run: bool = False
    """Whether its entry has begun to be applied. From then on it must not be retried or refused."""
    sharing: int = 0
    """The sessions in command batches beyond the first of each, which ``len(calls)`` does not count."""
    payload: list[bytes] = []
    """RESP of the writes, in order; empty when only time has to move."""
    payload_bytes: int = 0
    places: Places = {}
    """Where the payload has forwarded calls, for the origin header (protocol/origins)."""
    db: int = 0
    """Database that the payload has selected so far."""
    done: list[list[Reply]] | None = None
    """The replies of each call in a batch of scripts, which has run before it is proposed (dispatch/scripts)."""
    read_at_index: int = 0
    """The index of the applied entry when they ran."""
    draft: DraftEntry | None = None
    """What those calls wrote; None if nothing."""
    reports: Sequence[Callable[[], None]] = ()
    """Hand tracking clients the keys that their scripts have read, once the writes are applied."""
    stamp_ms: int = 0
    """The time at which they ran, which must become the entry's timestamp; 0 means the time of proposing.

    For a follower's reads, it is the leader's time, at which they are to run.
    """
    checked: list[Call] | None = None
    """In a batch of EXECs whose watches the leader has checked: what runs in place of ``calls`` (watched_execs)."""
    moves_time: bool = False
    """Whether it is to be proposed even without calls, for its timestamp."""

    def append(self, call: Call, payload: bytes) -> None:
        """Add a call, and the RESP of its writes. Hot path."""
        if payload:
            if call.db != self.db:
                self.select(call.db)
            session = call.session
            if session.kind is REMOTE and (sent_as := session.sent_as_of(call)) is not None:
                self.place(sent_as, self.payload_bytes, len(payload))
            self.payload.append(payload)
            self.payload_bytes += len(payload)
        self.calls.append(call)

    def select(self, db: int) -> None:
        """Switch the payload to another database. It is replayed without sessions, so it has to name the database."""
        select = b"*2\r\n$6\r\nSELECT\r\n$%d\r\n%d\r\n" % (len(str(db)), db)
        self.payload.append(select)
        self.payload_bytes += len(select)
        self.db = db

    def place(self, sent_as: tuple[bytes, int], where: int | bytes | None, length: int) -> None:
        """Record a forwarded call for the entry's origin header. Hot path."""
        origin, call_id = sent_as
        if origin not in self.places:
            self.places[origin] = []
        self.places[origin] += call_id, where, length

    def whole_payload(self) -> bytes:
        """Return the payload of the entry, including its origin header. Hot path."""
        if self.done is not None:
            for position, call in enumerate(self.calls):
                session = call.session
                if session.kind is REMOTE and (sent_as := session.sent_as_of(call)) is not None:
                    self.place(sent_as, _kept(self.done[position], session), 0)
        if self.forwarded and self.db:
            self.select(0)
        for sender, batch_id, payload in self.forwarded:
            self.place((sender.origin, batch_id), self.payload_bytes, len(payload))
            self.payload.append(payload)
            self.payload_bytes += len(payload)
        if self.places:
            self.payload.insert(0, marked(self.places))
        return self.joined_payload()

    def joined_payload(self) -> bytes:
        """Return the parts of the payload as one, which replaces them so that they can be freed. Hot path."""
        joined = b"".join(self.payload)
        if len(self.payload) > 1:
            self.payload = [joined]
        return joined

    def add(self, group: CommandBatch) -> None:
        """Append a command batch to the calls."""
        self.calls.append(group)  # type: ignore[arg-type]
        self.groups += 1
        self.sharing += group.callers - 1

    def unfold(self, table: CommandTable) -> None:
        """Replace each command batch by one call per session."""
        if not self.groups:
            return
        self.groups = self.sharing = 0
        calls: list[Call] = []
        for call in self.calls:
            if type(call) is Call:
                calls.append(call)
                continue
            group: CommandBatch = call  # type: ignore[assignment]
            for session, text in group.unfold():
                specs, commands = unfolded(table, [*decode_commands(text)])
                spec = specs[0] if len(set(specs)) == 1 else None
                calls.append(Call(session, session.db, specs, commands, group.ordered_ns, spec))
        self.calls = calls
