"""A forwarded call is reported as not applied only if none of its writes was, however the leader has divided it."""

import random

import pytest

from kvservice.errors import NotAppliedError, OutcomeUnknownError
from kvservice.protocol.encoding import encode_commands
from kvservice.protocol.reply import ErrorReply
from kvservice.protocol.reply_codec import decode_replies
from redan.raft.v1 import raft_pb2
from replication.errors import NotApplied, OutcomeUnknown
from tests.kvservice.dispatch.forwarding.fake_cluster import next_response
from tests.kvservice.fake_node import FakeNode

SCRIPT = "EVAL return(redis.call('INCR',KEYS[1])) 1 {}"
REFUSED_SCRIPT = "EVAL {}"
COMMANDS = [SCRIPT, SCRIPT.replace("EVAL", "eval"), REFUSED_SCRIPT, "INCR {}", "GET {}", "GET"]


class Leader:
    """A leader that gets the calls of one client of a follower. Each command has a key of its own."""

    def __init__(self):
        self.node = FakeNode()
        self.node.driver.reads_at_once = False
        self.stream = self.node.new_forwarded_stream("n2", lambda: None)
        self.calls = []

    def receive(self, *commands):
        number = len(self.calls)
        self.calls.append(commands)
        encoded = encode_commands([text.format(f"{number}.{at}").encode().split() for at, text in enumerate(commands)])
        call = raft_pb2.ForwardCall(call_id=number, session_id=1, commands=encoded)
        self.stream.received(raft_pb2.ForwardRequest(term=1, calls=[call], origin=b"n2"))

    def step_down(self):
        self.node.lead("n3", 2)
        self.node.refuse_reads()
        self.node.turn()

    def check_answers(self):
        self.node.turn()
        answers = [answer for response in iter(lambda: next_response(self.stream), None) for answer in response.replies]
        assert sorted(answer.call_id for answer in answers) == [*range(len(self.calls))]
        for answer in answers:
            commands = self.calls[answer.call_id]
            refusals = [ErrorReply(NotAppliedError())] * len(commands)
            replies = refusals if answer.not_applied else decode_replies(answer.replies)
            for at, (command, reply) in enumerate(zip(commands, replies, strict=True)):
                is_applied = self.node.machine.databases[0].get(b"%d.%d" % (answer.call_id, at)) is not None
                if not isinstance(reply, ErrorReply):
                    assert (reply, is_applied) == ((1, True) if "INCR" in command else (None, False))
                elif not isinstance(reply.cause, OutcomeUnknownError):
                    assert not is_applied, self.calls
                    assert isinstance(reply.cause, NotAppliedError) or command in (REFUSED_SCRIPT, "GET"), self.calls


def test_partly_applied_forwarded_scripts_are_not_reported_as_not_applied():
    leader = Leader()
    leader.receive(SCRIPT)
    leader.receive(SCRIPT, REFUSED_SCRIPT, SCRIPT)
    leader.node.turn()
    leader.node.commit()
    leader.step_down()
    leader.check_answers()


@pytest.mark.parametrize("commands", [COMMANDS[:3], COMMANDS[3:], COMMANDS], ids=["scripts", "plain", "mixed"])
def test_replies_to_forwarded_writes_agree_with_what_was_applied_whenever_leader_steps_down(commands):
    for seed in range(60):
        rng, leader = random.Random(seed), Leader()
        node = leader.node
        for _ in range(rng.randint(1, 5)):
            leader.receive(*rng.choices(commands, k=rng.randint(1, 3)))
            for step in rng.choices([node.turn, node.replica.router.flush, node.commit, node.end_round], k=2):
                step()
        leader.step_down()
        node.commit(rng.randint(0, len(node.driver.queued)))
        for entry, _batch in [*node.driver.queued][: rng.randint(0, 3)]:
            node.refuse(OutcomeUnknown(entry.index, 1, "timed out"), 1)
            node.replica.runner.apply(entry, None)
        node.refuse(NotApplied(1, 1))
        leader.check_answers()


def test_applied_forwarded_write_after_failed_read_is_not_reported_as_not_applied():
    leader = Leader()
    for command in ("INCR {}", "GET {}", "INCR {}"):
        leader.receive(command)
        leader.node.replica.router.flush()
    leader.step_down()
    leader.node.commit(1)
    for entry, _batch in [*leader.node.driver.queued]:
        leader.node.refuse(OutcomeUnknown(entry.index, 1, "timed out"), 1)
        leader.node.replica.runner.apply(entry, None)
    leader.check_answers()


def test_forwarded_commands_in_flight_return_unknown_error_after_internal_error_on_leader(monkeypatch):
    leader = Leader()
    leader.receive("INCR {}")
    monkeypatch.setattr(leader.node.replica.dispatcher, "dispatch", lambda *_arguments: 1 / 0)
    leader.receive("INCR {}", "GET {}")
    replies = [decode_replies(answer.replies) for answer in next_response(leader.stream).replies]
    assert [[reply.cause.resp_prefix for reply in each] for each in replies] == [["UNKNOWN"], ["UNKNOWN"] * 2]
