"""The replies of an ordered Pipeline stream: none reports success for a command that has run out of order.

Dispatch stops the stream at its first temporary failure (protocol/ordering). What follows is reported here:

    a command that changed nothing, also a read that has run    EarlierCommandFailed
    a write that was on its way, and whose outcome is unknown   its own error
    a write that has run, as on another shard                   OutOfOrder
    anything behind RequestIdExpired                            the same, so that no client goes on behind the gap

In a *resent* batch, each run of writes is preceded by reads that ask whether their request ids are known. If one is,
the first attempt has applied that write, so all commands before it that run only now are out of order. They get
OutOfOrder, or the write gets it if their response has been sent.

Guarantees: a batch that is not resent, on a stream that has not failed, takes no work for each command.
Leaves to the caller: passing the batches in order, and keeping a response back for as long as ``is_unchecked`` says.
"""

from __future__ import annotations

from collections import deque
from functools import partial
from itertools import groupby
from typing import Final

from kvservice.commands.internal.known_request_ids import KNOWN
from kvservice.commands.internal.request_ids import ONCE
from kvservice.errors import EarlierCommandFailed, OutOfOrder, RequestError, RequestIdExpired
from kvservice.grpc.status import outcome_of
from kvservice.protocol.ordering import has_failed
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.protocol.table import Args, CommandTable
from kvservice.state_machine.tables.retries import without_age
from redan.kv.v1 import kv_pb2

NOT_RUN: Final = ErrorReply(EarlierCommandFailed())
RAN_EARLY: Final = ErrorReply(OutOfOrder("outcome: the command has run, although an earlier one may not have"))
RAN_LATE: Final = ErrorReply(OutOfOrder("outcome: the command has run after a later write of its pipeline"))
BEHIND_EXPIRED: Final = ErrorReply(RequestIdExpired("outcome: an earlier write of the pipeline may not have run"))

Refused = list[tuple[int, RequestError]]
"""The commands of a batch that were not submitted: the position of each, and its error."""


def with_checks(table: CommandTable, commands: list[Args]) -> list[Args]:
    """Return the commands of a resent batch, with a REDAN.KNOWN for each write that has a request id."""
    checked: list[Args] = []
    for has_id, group in groupby(commands, partial(_has_id, table)):
        run = [*group]
        # Between the writes, they would cost each script a commit of its own.
        checked += [_check_of(table, args) for args in run] if has_id else ()
        checked += run
    return checked


def _has_id(table: CommandTable, args: Args) -> bool:
    # An unknown command of the client may begin in the same way.
    return args[0].startswith(ONCE) and table.is_internal(args[0])


def _check_of(table: CommandTable, write: Args) -> Args:
    try:
        return [KNOWN, without_age(write[1]), *table.spec_for(write).slot_keys_of(write)[:1]]
    except RequestError:
        return [KNOWN, without_age(write[1])]


def _has_changed_nothing(reply: Reply) -> bool:
    return type(reply) is ErrorReply and outcome_of(reply.cause) != kv_pb2.OUTCOME_UNKNOWN


class PipelineOrder:
    """What one stream has answered so far."""

    def __init__(self, table: CommandTable) -> None:
        self._table = table
        self._has_failed = False
        self._not_run = NOT_RUN
        self._new: deque[tuple[list[Reply], int]] = deque()
        """Each unsent response and position of a resent command that has run only now."""
        self._has_sent_new = False
        """Whether the response to such a command has been sent."""
        self._unchecked: list[tuple[list[Reply], int]] = []
        """The reads among them that no check has followed yet."""

    def response_to(self, commands: list[Args], replies: list[Reply], refused: Refused, is_resent: bool) -> list[Reply]:
        """Return one reply for each command that the client has sent. Later batches may still change the list.

        ``commands`` are those that were submitted. They may be left out if none has failed or is resent.
        """
        if not is_resent:
            self._new.clear()
            self._unchecked.clear()
            self._has_sent_new = False
        if not (commands or self._has_failed):
            for position, error in refused:
                replies.insert(position, ErrorReply(error))
            return replies
        errors = dict(refused)
        response: list[Reply] = []
        checks: deque[Reply] = deque()
        for args, reply in zip(commands, replies, strict=True):
            if args[0] == KNOWN:
                checks.append(reply)
                continue
            self._add_refused(response, errors)
            check = checks.popleft() if is_resent and _has_id(self._table, args) else None
            if self._has_failed:
                response.append(self._after_failure(args, reply))
            elif is_resent:
                self._add_resent(response, args, reply, check)
            else:
                self._has_failed = has_failed(reply)
                response.append(reply)
        self._add_refused(response, errors)
        return response

    def _add_refused(self, response: list[Reply], errors: dict[int, RequestError]) -> None:
        while (error := errors.get(len(response))) is not None:
            response.append(self._not_run if self._has_failed else ErrorReply(error))

    def _after_failure(self, args: Args, reply: Reply) -> Reply:
        if self._not_run is BEHIND_EXPIRED or not self._table.may_write(args) or _has_changed_nothing(reply):
            return self._not_run
        return reply if has_failed(reply) else RAN_EARLY

    def _add_resent(self, response: list[Reply], args: Args, reply: Reply, check: Reply) -> None:
        """Append the reply to a resent command. ``check`` is the reply to its REDAN.KNOWN; None if it has none."""
        is_write = self._table.may_write(args)
        is_expired = type(reply) is ErrorReply and reply.cause.reason == RequestIdExpired.reason
        # A write that has run although its check has failed counts as known.
        is_checked = check is not None and not (has_failed(check) and has_failed(reply))
        if is_checked and (check != 0 or is_expired):
            while self._new:
                earlier, at = self._new.pop()
                earlier[at] = RAN_LATE
            if self._has_sent_new and not has_failed(reply):
                reply, self._has_sent_new = RAN_LATE, False
        elif not (has_failed(reply) or (is_write and _has_changed_nothing(reply))):
            self._new.append((response, len(response)))
            if not is_write:
                self._unchecked.append(self._new[-1])
        if is_checked:
            self._unchecked.clear()
        if has_failed(reply):
            self._has_failed = True
            self._not_run = BEHIND_EXPIRED if is_expired else NOT_RUN
            self._take_back_unchecked(reply)
        response.append(reply)

    def _take_back_unchecked(self, error: Reply) -> None:
        """Let the client send the unchecked reads again, because their check is not going to run."""
        for response, at in self._unchecked:
            response[at] = error
        self._unchecked.clear()

    def is_unchecked(self, response: list[Reply]) -> bool:
        """Return whether the oldest unsent response has resent reads that the next batch may show to be too late."""
        return bool(self._unchecked) and self._unchecked[0][0] is response

    def note_sent(self, response: list[Reply]) -> None:
        """Change the oldest unsent response no more."""
        while self._new and self._new[0][0] is response:
            self._new.popleft()
            self._has_sent_new = True
        self._unchecked = [place for place in self._unchecked if place[0] is not response]
