"""An ordered Pipeline stream stops at a temporary failure, and reports each command that has run out of order."""

from __future__ import annotations

from collections.abc import AsyncIterator
from datetime import timedelta

import pytest
import pytest_asyncio

from kvservice import errors
from kvservice.errors import CommitTimeout, Loading, NoLeader, OutOfMemory, RedanError, WrongType
from kvservice.grpc import pipeline
from kvservice.grpc.pipeline_order import PipelineOrder
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.ordering import stops_session
from kvservice.protocol.reply import OK, ErrorReply, Reply
from kvservice.state_machine.tables import request_ids
from kvservice.state_machine.tables.registry import FeatureLevel
from redan.kv.v1 import kv_pb2
from redan_client.errors import NotAppliedError, OutcomeUnknownError
from redan_client.policy import may_pass
from replication.feature_level import NEWEST_LEVEL
from tests.harness.async_waiting import until
from tests.kvservice.grpc.local_node import serving
from tests.kvservice.grpc.test_pipeline import Node, converse, next_of, shown

NOT_RUN = "EARLIER_COMMAND_FAILED"
EXPIRED = "REQUEST_ID_EXPIRED"
OUT_OF_ORDER = "OUT_OF_ORDER"


@pytest_asyncio.fixture
async def node() -> AsyncIterator[Node]:
    async with serving() as running:
        running[0].machine.tables.of(FeatureLevel).raise_to(NEWEST_LEVEL)
        yield running


def batch(*lines: str, ordered: bool = True, is_resent: bool = False) -> kv_pb2.PipelineRequest:
    """Return a batch in which each command is its own request id."""
    commands = [kv_pb2.Command(args=line.encode().split(), request_id=line) for line in lines]
    age = timedelta(seconds=1) if is_resent else None
    return kv_pb2.PipelineRequest(commands=commands, ordered=ordered, request_age=age)


def results(*responses: kv_pb2.PipelineResponse) -> list[object]:
    """Return the values of some responses; of an error, its reason."""
    pairs = [pair for response in responses for pair in zip(response.values, shown(response), strict=True)]
    return [value.error.reason or plain for value, plain in pairs]


@pytest.mark.parametrize("ordered", [True, False])
async def test_only_an_ordered_stream_runs_nothing_after_a_temporary_failure(node: Node, ordered: bool) -> None:
    server, client = node
    call = client.kv.Pipeline()
    server.replica.status.refusal = Loading()
    await call.write(batch("SET state new", "SET other 1", ordered=ordered))
    assert results(await next_of(call)) == ["LOADING", NOT_RUN if ordered else "LOADING"]
    server.replica.status.refusal = None
    await call.write(batch("SET state done", "SUBSCRIBE news", "GET state", ordered=ordered))
    response = await next_of(call)
    call.cancel()
    if ordered:
        assert results(response) == [NOT_RUN] * 3
        assert {value.error.outcome for value in response.values} == {kv_pb2.OUTCOME_NOT_APPLIED}
    assert results(*await converse(client, batch("GET state"))) == [None if ordered else b"done"]


async def test_ordered_stream_goes_on_after_lasting_errors(node: Node) -> None:
    responses = await converse(node[1], batch("SET k v", "LPUSH k x", "NOSUCH", "SELECT 1"), batch("GET k"))
    assert results(*responses) == ["OK", "WRONG_TYPE", "INVALID_REQUEST", "INVALID_REQUEST", b"v"]


async def test_resent_unknown_command_is_not_taken_for_a_write_with_a_request_id(node: Node) -> None:
    responses = await converse(node[1], batch("REDAN.ONCEMORE", "INCR k", is_resent=True))
    assert results(*responses) == ["INVALID_REQUEST", 1]


async def test_ordered_stream_stops_at_a_blocking_command_that_is_unblocked(node: Node) -> None:
    server, client = node
    call = client.kv.Pipeline(iter([batch("BLPOP jobs 0", "SET state done")]))
    sessions = server.replica.this_node.sessions
    await until(lambda: any(map(server.replica.blocked.waits, sessions.values())))
    server.replica.blocked.unblock(*sessions.values(), by_error=True)
    assert results(await next_of(call)) == ["UNBLOCKED", NOT_RUN]


LINES = ("SET k 1", "GET k", "INCR k", "EVAL return(redis.call('INCR','k')) 0", "GET k")


@pytest.mark.parametrize("split", range(len(LINES)))
@pytest.mark.parametrize("applied", range(len(LINES) + 1))
async def test_resent_read_fails_exactly_if_a_later_write_was_applied(node: Node, applied: int, split: int) -> None:
    _, client = node
    await converse(client, batch(*LINES[:applied]))
    resent = batch(*LINES[:split], is_resent=True), batch(*LINES[split:], is_resent=True)
    assert results(*await converse(client, *resent)) == ["OK", OUT_OF_ORDER if applied > 2 else b"1", 2, 3, b"3"]


async def test_applied_write_fails_in_place_of_a_resent_read_whose_response_has_been_sent(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pipeline, "CHECK_SECONDS", 0)
    _, client = node
    await converse(client, batch("GET k", "INCR k"))
    call = client.kv.Pipeline()
    await call.write(batch("GET k", is_resent=True))
    await next_of(call)
    await call.write(batch("INCR k", is_resent=True))
    assert results(await next_of(call)) == [OUT_OF_ORDER]
    call.cancel()


async def test_nothing_runs_behind_a_resent_write_whose_id_has_expired(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(request_ids, "REQUESTS_MAX", 2)
    _, client = node
    await converse(client, batch("INCR a", "INCR b", "INCR c"))
    responses = await converse(client, batch("GET a", "INCR a", is_resent=True), batch("SET state done"))
    assert results(*responses) == [OUT_OF_ORDER, EXPIRED, EXPIRED]
    assert results(*await converse(client, batch("GET a", "GET state"))) == [b"1", None]


async def test_resent_write_fails_if_only_a_later_write_was_applied(node: Node) -> None:
    """The first attempt of the SET has failed for lack of memory, and its response was lost."""
    _, client = node
    await converse(client, batch("DEL k"))
    responses = await converse(client, batch("SET k v", "SELECT 1", "DEL k", is_resent=True))
    assert results(*responses) == [OUT_OF_ORDER, "INVALID_REQUEST", 0]


@pytest.mark.parametrize(
    ("line", "reply", "reason"),
    [
        ("GET k", b"v", NOT_RUN),
        ("SET k v", ErrorReply(NoLeader()), NOT_RUN),
        ("SET k v", ErrorReply(OutOfMemory()), NOT_RUN),
        ("INCR k", ErrorReply(WrongType()), NOT_RUN),
        ("SET k v", ErrorReply(CommitTimeout()), "COMMIT_TIMEOUT"),
        ("SET k v", OK, OUT_OF_ORDER),
        ("EVAL script 0", 1, OUT_OF_ORDER),
        ("GETDEL k", ErrorReply(errors.ReplyTooLarge()), OUT_OF_ORDER),
    ],
)
def test_no_command_behind_a_failure_reports_success(line: str, reply: Reply, reason: str) -> None:
    order = PipelineOrder(TABLE)
    order.response_to([[b"GET", b"k"]], [ErrorReply(NoLeader())], [], is_resent=False)
    [reported] = order.response_to([line.encode().split()], [reply], [], is_resent=False)
    assert reported.cause.reason == reason


def test_ordered_stream_stops_at_every_error_that_the_python_client_retries() -> None:
    kinds, stopping, retried = [RedanError], set(), set()
    for kind in kinds:
        kinds += kind.__subclasses__()
        error = kind.__new__(kind)
        classes = {errors.NotAppliedError: NotAppliedError, errors.OutcomeUnknownError: OutcomeUnknownError}
        for base, of_client in classes.items():
            if isinstance(error, base) and may_pass(of_client("", reason=kind.reason)):
                retried.add(kind.reason)
        if stops_session(error):
            stopping.add(kind.reason)
    # These commands have run in their place, so nothing can overtake them.
    assert stopping == retried - {"REPLY_TOO_LARGE", "NO_ROOM_FOR_RETRIES"} | {EXPIRED}
