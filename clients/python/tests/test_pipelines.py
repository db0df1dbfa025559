"""Tests of how the client batches pipelined commands, returns their results and retries them."""

from __future__ import annotations

from collections.abc import Callable, Iterator

import grpc
import pytest
from stand_in import Node, Refusal, stand_in

from redan_client import AsyncClient, Client, NotAppliedError, OutcomeUnknownError, RequestError, Settings
from redan_client.batches import COMMANDS_PER_MESSAGE, MESSAGES_PER_STREAM
from redan_client.stubs import kv_pb2

QUICK = Settings(timeout=90.0, attempt_timeout=30.0, first_pause=0.001, longest_pause=0.01)
OK = kv_pb2.Value(status="OK")
Answer = Callable[[kv_pb2.PipelineRequest], kv_pb2.PipelineResponse | None]


@pytest.fixture
def node() -> Iterator[Node]:
    with stand_in() as serving:
        yield serving


def failed(reason: str, outcome: kv_pb2.Outcome) -> kv_pb2.Value:
    return kv_pb2.Value(error=kv_pb2.CommandError(code=10, reason=reason, outcome=outcome, message="it failed"))


def values(*given: kv_pb2.Value) -> Answer:
    return lambda request: kv_pb2.PipelineResponse(batch_id=request.batch_id, values=given)


def all_ok(request: kv_pb2.PipelineRequest) -> kv_pb2.PipelineResponse:
    return kv_pb2.PipelineResponse(batch_id=request.batch_id, values=[OK] * len(request.commands))


def names(request: kv_pb2.PipelineRequest) -> list[bytes]:
    return [command.args[1] for command in request.commands]


def test_client_pipeline_returns_results_in_order_as_python_values(node: Node) -> None:
    node.answers = [
        values(OK, kv_pb2.Value(), kv_pb2.Value(integer=3), kv_pb2.Value(bulk=b"v"), kv_pb2.Value(integer=1500))
    ]
    with Client(node.address, settings=QUICK) as client:
        pipeline = client.pipeline().set("a", 1).set("a", 2, condition="if_absent", ttl=1.5).increment("n", 3)
        assert pipeline.get("b").ttl("a").execute() == [True, False, 3, b"v", 1.5]
        assert len(pipeline) == 0
    (request,) = node.requests()
    assert [list(command.args) for command in request.commands] == [
        [b"SET", b"a", b"1"],
        [b"SET", b"a", b"2", b"NX", b"PX", b"1500"],
        [b"INCRBY", b"n", b"3"],
        [b"GET", b"b"],
        [b"PTTL", b"a"],
    ]


def test_client_splits_large_pipeline_into_several_messages(node: Node) -> None:
    count = COMMANDS_PER_MESSAGE * (MESSAGES_PER_STREAM + 2)
    node.answers = [all_ok]
    with Client(node.address, settings=QUICK) as client:
        pipeline = client.pipeline()
        for number in range(count):
            pipeline.set(f"k{number}", number)
        assert pipeline.execute() == [True] * count
    assert [name for request in node.requests() for name in names(request)] == [
        b"k%d" % number for number in range(count)
    ]
    assert max(len(request.commands) for request in node.requests()) == COMMANDS_PER_MESSAGE


def test_client_pipeline_resends_unanswered_commands_with_same_idempotency_keys(node: Node) -> None:
    node.answers = [all_ok, Refusal(grpc.StatusCode.UNAVAILABLE), all_ok]
    with Client(node.address, settings=QUICK) as client:
        pipeline = client.pipeline()
        for number in range(COMMANDS_PER_MESSAGE + 3):
            pipeline.increment(f"n{number}")
        assert len(pipeline.execute()) == COMMANDS_PER_MESSAGE + 3
    first, lost, again = node.requests()
    assert len(first.commands) == COMMANDS_PER_MESSAGE
    assert names(again) == names(lost)
    assert [command.request_id for command in again.commands] == [command.request_id for command in lost.commands]


def test_pipeline_resends_everything_from_the_first_failed_command_on_with_the_age_of_what_may_have_run(
    node: Node,
) -> None:
    node.answers = [
        values(
            OK,
            failed("WRONG_TYPE", kv_pb2.OUTCOME_REJECTED),
            failed("LEADERSHIP_LOST", kv_pb2.OUTCOME_UNKNOWN),
            failed("EARLIER_COMMAND_FAILED", kv_pb2.OUTCOME_NOT_APPLIED),
        ),
        all_ok,
    ]
    with Client(node.address, settings=QUICK) as client:
        pipeline = client.pipeline().set("a", 1).set("b", 2).set("c", 3).command("CONFIG", "RESETSTAT")
        results = pipeline.execute(raise_errors=False)
    assert isinstance(results[1], RequestError)
    assert [results[0], results[2], results[3]] == [True, True, "OK"]
    assert [(names(sent), sent.ordered, sent.request_age.ToNanoseconds() > 0) for sent in node.requests()] == [
        ([b"a", b"b", b"c", b"RESETSTAT"], True, False),
        ([b"c", b"RESETSTAT"], True, True),
    ]


@pytest.mark.parametrize("later", [OK, failed("WRONG_TYPE", kv_pb2.OUTCOME_REJECTED)], ids=["stored", "wrong type"])
@pytest.mark.parametrize("first", [("SET", "a", 1), ("GET", "a")], ids=["write", "read"])
@pytest.mark.parametrize("outcome", [kv_pb2.OUTCOME_NOT_APPLIED, kv_pb2.OUTCOME_UNKNOWN])
def test_pipeline_fails_if_a_later_write_has_run(
    node: Node, outcome: kv_pb2.Outcome, first: tuple[str | int, ...], later: kv_pb2.Value
) -> None:
    node.answers = [values(failed("NO_LEADER", outcome), later), all_ok]
    with Client(node.address, settings=QUICK) as client, pytest.raises(OutcomeUnknownError) as raised:
        client.pipeline().command(*first).set("a", 2).execute()
    assert (raised.value.reason, len(node.asked)) == ("OUT_OF_ORDER", 1)


def test_pipeline_opens_no_further_stream_after_a_forgotten_request_id(node: Node) -> None:
    expired = values(*[failed("REQUEST_ID_EXPIRED", kv_pb2.OUTCOME_UNKNOWN)] * COMMANDS_PER_MESSAGE)
    node.answers = [*[expired] * MESSAGES_PER_STREAM, all_ok]
    with Client(node.address, settings=QUICK) as client:
        pipeline = client.pipeline()
        for number in range(COMMANDS_PER_MESSAGE * MESSAGES_PER_STREAM + 1):
            pipeline.set("a", number)
        assert pipeline.execute(raise_errors=False)[-1].reason == "REQUEST_ID_EXPIRED"
    assert len(node.asked) == MESSAGES_PER_STREAM


def test_pipeline_resends_a_later_read_that_has_run(node: Node) -> None:
    old, new = kv_pb2.Value(bulk=b"old"), kv_pb2.Value(bulk=b"new")
    node.answers = [values(failed("NO_LEADER", kv_pb2.OUTCOME_NOT_APPLIED), old), values(OK, new)]
    with Client(node.address, settings=QUICK) as client:
        assert client.pipeline().set("a", "new").get("a").execute() == [True, b"new"]


def test_broken_pipeline_without_idempotency_keys_reports_that_writes_may_have_been_applied(node: Node) -> None:
    node.answers = [all_ok, Refusal(grpc.StatusCode.UNAVAILABLE)]
    with Client(node.address, settings=QUICK, request_ids=False) as client:
        pipeline = client.pipeline()
        for number in range(COMMANDS_PER_MESSAGE + 1):
            pipeline.increment(f"n{number}")
        results = pipeline.execute(raise_errors=False)
    assert isinstance(results[-1], OutcomeUnknownError)
    assert len(node.asked) == 2


def test_refused_command_is_not_resent_with_a_later_write_without_an_id_that_may_have_run(node: Node) -> None:
    refused, lost = failed("NO_LEADER", kv_pb2.OUTCOME_NOT_APPLIED), failed("LEADERSHIP_LOST", kv_pb2.OUTCOME_UNKNOWN)
    node.answers = [values(refused, lost), all_ok]
    with Client(node.address, settings=QUICK, request_ids=False) as client:
        client.pipeline().increment("a").increment("b").execute(raise_errors=False)
    assert len(node.asked) == 1


NOT_THE_ANSWERS: dict[str, Answer] = {
    "the stream ends": lambda _: None,
    "too few results": values(OK),
    "results of another message": lambda _: kv_pb2.PipelineResponse(batch_id=7, values=[OK, OK]),
}


@pytest.mark.parametrize("answer", NOT_THE_ANSWERS.values(), ids=NOT_THE_ANSWERS)
def test_client_reports_that_writes_may_have_been_applied_if_pipeline_reply_is_missing_or_wrong(
    node: Node, answer: Answer
) -> None:
    node.answers = [answer]
    with Client(node.address, settings=QUICK, request_ids=False) as client:
        results = client.pipeline().increment("a").increment("b").execute(raise_errors=False)
    assert [(type(result), result.code) for result in results] == [(OutcomeUnknownError, "UNKNOWN")] * 2
    assert len(node.asked) == 1


@pytest.mark.parametrize("answer", NOT_THE_ANSWERS.values(), ids=NOT_THE_ANSWERS)
async def test_pipeline_message_with_missing_or_mismatched_response_is_resent_unchanged(
    node: Node, answer: Answer
) -> None:
    node.answers = [answer, all_ok]
    async with AsyncClient(node.address, settings=QUICK) as client:
        assert await client.pipeline().set("a", 1).set("b", 2).execute() == [True, True]
    lost, again = node.requests()
    assert lost.commands == again.commands


def test_pipelined_write_that_may_have_been_applied_is_still_reported_so_after_refused_retry(node: Node) -> None:
    lost = failed("LEADERSHIP_LOST", kv_pb2.OUTCOME_UNKNOWN)
    refused = failed("OUT_OF_MEMORY", kv_pb2.OUTCOME_NOT_APPLIED)
    wrong = failed("WRONG_TYPE", kv_pb2.OUTCOME_REJECTED)
    node.answers = [
        values(failed("NO_LEADER", kv_pb2.OUTCOME_NOT_APPLIED), lost, lost, lost),
        values(refused, refused, wrong, OK),
    ]
    with Client(node.address, settings=QUICK) as client:
        pipeline = client.pipeline().set("a", 1).set("b", 1).set("c", 1).set("d", 1)
        results = pipeline.execute(raise_errors=False)
    assert [type(result) for result in results] == [NotAppliedError, OutcomeUnknownError, RequestError, bool]
    assert results[1].reason == "LEADERSHIP_LOST"
    assert "OUT_OF_MEMORY" in str(results[1])


@pytest.mark.parametrize(
    "broken",
    [lambda _: Refusal(grpc.StatusCode.UNAVAILABLE), *NOT_THE_ANSWERS.values()],
    ids=["the connection breaks", *NOT_THE_ANSWERS],
)
def test_writes_in_lost_pipeline_message_are_reported_as_possibly_applied_after_refused_retry(
    node: Node, broken: Callable[[kv_pb2.PipelineRequest], object]
) -> None:
    refused = failed("OUT_OF_MEMORY", kv_pb2.OUTCOME_NOT_APPLIED)
    node.answers = [broken, values(refused, refused)]
    with Client(node.address, settings=QUICK) as client:
        results = client.pipeline().set("a", 1).set("b", 1).execute(raise_errors=False)
    assert [type(result) for result in results] == [OutcomeUnknownError] * 2
    assert len(node.asked) == 2


def test_unsent_pipeline_commands_report_the_error_that_made_client_give_up(node: Node) -> None:
    lost = failed("LEADERSHIP_LOST", kv_pb2.OUTCOME_UNKNOWN)
    count = COMMANDS_PER_MESSAGE * MESSAGES_PER_STREAM
    node.answers = [
        lambda request: kv_pb2.PipelineResponse(batch_id=request.batch_id, values=[lost] * len(names(request)))
    ]
    with Client(node.address, settings=QUICK) as client:
        pipeline = client.pipeline().command("CONFIG", "RESETSTAT")  # not repeatable
        for number in range(count):
            pipeline.increment(f"n{number}")
        results = pipeline.execute(raise_errors=False)
    assert len(results) == count + 1
    assert [type(result) for result in results if not isinstance(result, OutcomeUnknownError)] == []
    assert sum(len(request.commands) for request in node.requests()) == count


async def test_async_client_pipeline_retries_and_raises_first_error(node: Node) -> None:
    node.answers = [Refusal(grpc.StatusCode.UNAVAILABLE), values(OK, failed("WRONG_TYPE", kv_pb2.OUTCOME_REJECTED))]
    async with AsyncClient(node.address, settings=QUICK) as client:
        with pytest.raises(RequestError, match="it failed"):
            await client.pipeline().set("a", 1).increment("a").execute()
        assert await client.pipeline().execute() == []
    assert len(node.asked) == 2
