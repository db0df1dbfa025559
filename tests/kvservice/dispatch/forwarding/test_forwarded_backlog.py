"""Forwarded calls that wait behind an earlier call of the same client when leadership is lost."""

from unittest.mock import Mock

from kvservice.dispatch.forwarding.forwarded import ReceivedCall, RemoteSession


def test_returning_queued_calls_does_not_change_which_call_is_being_submitted():
    stream = Mock(is_refusing=True)
    session, submitted, queued = RemoteSession(stream, 1), ReceivedCall(1, db=0), ReceivedCall(2, db=5)
    session.waiting.extend([(1, submitted), (1, queued)])
    session.backlog.taken, session.backlog.newest = submitted, queued
    session.backlog.append([[b"SADD", b"set", b"member"]])
    session.advance()
    stream.returned.assert_called_once_with(queued.id)
    assert (session.backlog.taken, session.db) == (submitted, 0)
