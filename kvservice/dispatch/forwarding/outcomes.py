"""Applies the entries of other nodes, and answers this node's forwarded calls and batches from them.

An entry's origin header lists what followers have sent (protocol/origins). A batch of this node, or a call that is not
answered yet, runs here as it would on a leader: in its place, with its reads. So its replies are known even if the
leader is gone. What is not in the log before the first entry of a later term was certainly not applied, because terms
never decrease along a log, and a leader accepts a call or batch for one term only.

Guarantees: entries change the keys as ``Machine.replay`` does.
Leaves to the caller: retrying what the log does not have (dispatch/forwarding/forwarder, sent_batches).
"""

from __future__ import annotations

from typing import Any, NamedTuple, cast

from kvservice.commands.internal.transactions import Whole
from kvservice.dispatch.batch import Call
from kvservice.dispatch.execution.runner import Runner
from kvservice.dispatch.forwarding.forwarder import Forwarder
from kvservice.dispatch.forwarding.pending_call import PendingCall, arrival
from kvservice.dispatch.watched_execs import checked
from kvservice.errors import LeadershipLost
from kvservice.protocol.encoding import decode_commands
from kvservice.protocol.origins import AUDIT, AUDIT_END_MAX, end_of_origin_header, places_of
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.protocol.reply_codec import decode_replies
from replication.core.messages import COMMANDS, Entry


class Sent(NamedTuple):
    """A call of this node in an entry."""

    call_id: int
    waiting: PendingCall
    where: int | bytes | None
    length: int
    """See protocol/origins."""


class SentCalls:
    """Finds this node's calls and batches in the entries that it applies."""

    def __init__(self, runner: Runner, forwarder: Forwarder) -> None:
        self._runner = runner
        self._machine = runner.machine
        self._forwarder = forwarder
        self._replay = runner.replay
        self._audited = forwarder.audited.by_id
        self._term = 0
        """The term of the last entry that this node did not propose."""

    def apply(self, entry: Entry) -> None:
        """Apply an entry that has begun and that this node did not propose, and answer its clients. Hot path."""
        machine = self._machine
        forwarder = self._forwarder
        if entry.term != self._term:
            self._term = entry.term
            forwarder.log_begins(entry.term)
        payload = entry.payload
        if AUDIT in payload[:AUDIT_END_MAX]:
            forwarder.audited.trail.write_notes(payload, forwarder.origin)
        batches = forwarder.batches
        is_waiting = entry.kind == COMMANDS and (forwarder.waiting or batches.writes or self._audited)
        start = end_of_origin_header(payload) if is_waiting else 0
        places: list[Any] = places_of(forwarder.origin, payload) if start else []
        if not places:
            self._replay(entry)
            return
        sent = self._unanswered(places) if forwarder.waiting else []
        if self._audited:
            sent = self._with_audited(sent, places)
        placed = batches.take_placed(entry.term, payload, start, places)
        # Batches follow all calls in an entry, and each begins and ends in database 0.
        done = placed[0].start if placed else len(payload)
        answered = self._replay_with(sent, payload[start:done]) if sent or start < done else []
        for batch, batch_start, batch_end in placed:
            if done < batch_start:
                machine.replay(payload[done:batch_start])
            if batch.payload:
                self._runner.write_answered(None)
            self._runner.run_batch(batch)
            done = batch_end
        if done < len(payload):
            machine.replay(payload[done:])
        self._runner.end_entry([each.batch for each in placed])
        if answered:
            forwarder.learnt(answered)

    def _unanswered(self, places: list[Any]) -> list[Sent]:
        """Return the calls of this node in an entry whose replies are not known, in order. Hot path."""
        waiting = self._forwarder.waiting
        return [
            Sent(places[at], call, places[at + 1], places[at + 2])
            for at in range(0, len(places), 3)
            if (call := waiting.get(places[at])) is not None and call.link is not None and not call.is_in_doubt
        ]

    def _with_audited(self, sent: list[Sent], places: list[Any]) -> list[Sent]:
        """Add the audited calls that are answered already. They have the id 0."""
        by_id = {each.call_id: each for each in sent}
        found: list[Sent] = []
        for call_id, where, length in zip(places[::3], places[1::3], places[2::3], strict=True):
            self._forwarder.audited.found(call_id)
            if call_id in by_id:
                found.append(Sent(call_id, by_id[call_id].waiting, where, length))
            elif call_id in self._audited and isinstance(where, int):
                found.append(Sent(0, self._audited[call_id], where, length))
        return found

    def _replay_as(self, call: Call, payload: bytes, db: int) -> int:
        """Apply a call's writes without its replies; return the database selected last."""
        self._runner.running = call
        try:
            return self._machine.replay(payload, db)
        finally:
            self._runner.running = None

    def _sent_before(self, waiting: PendingCall) -> list[tuple[int, PendingCall]]:
        """Return, with their ids, the earlier calls of a call's session that have no replies yet, in order."""
        session = waiting.call.session
        if session.forwarded_calls == 1:
            return []
        items = self._forwarder.waiting_by_session.get(session, {}).items()
        return sorted(
            (item for item in items if item[1].replies is None and item[1].since_ns < waiting.since_ns), key=arrival
        )

    def _replay_with(self, sent: list[Sent], payload: bytes) -> list[tuple[int, PendingCall]]:
        """Apply a payload that contains unanswered calls of this node; return the calls that now have replies."""
        machine = self._machine
        answered: list[tuple[int, PendingCall]] = []
        done = db = 0
        for call_id, waiting, where, length in sent:
            start = where if isinstance(where, int) else 0
            if done < start:
                db = machine.replay(payload[done:start], db)
                done = start
            if not call_id:
                db = self._replay_as(waiting.call, payload[start : start + length], db)
                done += length
                continue
            # The session's earlier calls are unanswered too. Its reads see here what they saw on the leader.
            for earlier_id, earlier in self._sent_before(waiting):
                call = earlier.call
                if earlier.replies is None:
                    earlier.replies = _unknown(earlier) if call.may_change_data else self._run(call)
                answered.append((earlier_id, earlier))
            call = waiting.call
            if isinstance(where, int) and (logged := _as_logged(waiting, payload[start : start + length])):
                waiting.replies = self._run(logged)
                done += length
            elif waiting.replies is not None:
                pass  # The leader's replies arrived while the entry was paused, and the log may know less.
            elif isinstance(where, bytes) and len(replies := decode_replies(where)) == len(call.admitted()):
                waiting.replies = call.with_refusals(replies)
                # Only the leader knows which keys the scripts have read.
                waiting.is_in_doubt = waiting.lacks_report = waiting.is_tracked
                if call.session.is_shared:
                    waiting.is_in_doubt = any(map(_is_not_kept, replies))
            else:
                # The leader refused a part of it, or its replies were too long to be kept.
                waiting.replies = _unknown(waiting)
            if call_id in self._audited and isinstance(where, int) and done == start:
                db = self._replay_as(call, payload[start : start + length], db)
                done += length
            answered.append((call_id, waiting))
        machine.replay(payload[done:], db)
        # The leader has counted this node's calls.
        machine.failures.clear()
        machine.called.clear()
        return answered

    def _run(self, call: Call) -> list[Reply]:
        self._runner.running = call
        self._machine.replies.renew(call.has_writes)
        try:
            return self._machine.execute(call.db, call.specs, call.commands)
        finally:
            self._runner.running = None


def _is_not_kept(reply: Reply) -> bool:
    return type(reply) is ErrorReply and isinstance(reply.cause, LeadershipLost)


def _as_logged(waiting: PendingCall, payload: bytes) -> Call | None:
    """Return a call as an entry has it, or None unless that has all its writes."""
    call = waiting.call
    if payload == waiting.commands:
        return call
    if call.uses_leader_watch:
        call = checked(call)
        return call if payload == cast("Whole", call.commands[-1]).encoded() else None
    return call if decode_commands(payload) == [list(args) for args in call.writes()] else None


def _unknown(waiting: PendingCall) -> list[Reply]:
    """Note that the log lacks the replies of a call; return the errors that it gets if the leader sends none."""
    waiting.is_in_doubt = True
    return waiting.call.refused(LeadershipLost()).with_refusals([])
