"""Tests of which requests the Python clients retry, using mock nodes."""

from __future__ import annotations

import socket
from base64 import b64decode
from collections.abc import Iterator
from typing import Any

import grpc
import pytest
from stand_in import Node, Refusal, leading, not_applied, rejected, stand_in, unknown

from redan_client import (
    AsyncClient,
    AuthenticationError,
    Client,
    NotAppliedError,
    OutcomeUnknownError,
    RedanError,
    RequestError,
    Settings,
)
from redan_client.stubs import kv_pb2

QUICK = Settings(timeout=90.0, attempt_timeout=30.0, first_pause=0.001, longest_pause=0.01)
SHORT = Settings(timeout=2.0, attempt_timeout=1.0, first_pause=0.01, longest_pause=0.02)
SUM = kv_pb2.IncrementResponse(value=7)


@pytest.fixture
def node() -> Iterator[Node]:
    with stand_in() as serving:
        yield serving


def client_of(*nodes: Node, **options: Any) -> Client:
    return Client([node.address for node in nodes], settings=options.pop("settings", QUICK), **options)


@pytest.mark.parametrize(
    "failure",
    [
        not_applied(),
        not_applied("OVERLOADED"),
        unknown(),
        Refusal(grpc.StatusCode.UNAVAILABLE),
        Refusal(grpc.StatusCode.INTERNAL),
    ],
    ids=["no leader", "overloaded", "leadership lost", "connection lost", "stream reset"],
)
def test_client_retries_write_with_same_idempotency_key(node: Node, failure: Refusal) -> None:
    node.answers = [failure, failure, SUM]
    with client_of(node) as client:
        assert client.increment("n") == 7
    ids = [request.request_id for request in node.requests()]
    assert len(ids) == 3
    assert len(set(ids)) == 1
    assert ids[0]


def test_retry_has_the_age_of_the_first_attempt_that_may_have_been_applied(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("redan_client.sync.monotonic", lambda: float(len(node.asked)))
    node.answers = [not_applied(), unknown(), not_applied(), unknown(), SUM]
    with client_of(node) as client:
        client.increment("n")
    assert [request.request_age.ToMilliseconds() for request in node.requests()] == [0, 0, 1000, 2000, 3000]


def test_user_who_may_not_ask_for_status_retries_a_write_of_unknown_outcome(node: Node) -> None:
    def refuse() -> Any:
        raise Refusal(grpc.StatusCode.PERMISSION_DENIED, "PERMISSION_DENIED", outcome="rejected")

    node.status, node.answers = refuse, [unknown(), SUM]
    with client_of(node) as client:
        assert client.increment("n") == 7


def test_client_uses_different_idempotency_key_for_each_write(node: Node) -> None:
    node.answers = [SUM]
    with client_of(node) as client:
        client.increment("n")
        client.increment("n")
    first, second = node.requests()
    assert first.request_id != second.request_id


@pytest.mark.parametrize("failure", [unknown(), Refusal(grpc.StatusCode.UNAVAILABLE)])
def test_client_without_idempotency_keys_does_not_retry_write_that_may_have_been_applied(
    node: Node, failure: Refusal
) -> None:
    node.answers = [failure, SUM]
    with client_of(node, request_ids=False) as client, pytest.raises(OutcomeUnknownError):
        client.increment("n")
    assert [request.request_id for request in node.requests()] == [""]


def test_client_without_idempotency_keys_retries_write_that_was_not_applied(node: Node) -> None:
    node.answers = [not_applied(), SUM]
    with client_of(node, request_ids=False) as client:
        assert client.increment("n") == 7
    assert [request.request_id for request in node.requests()] == ["", ""]


def test_client_raises_not_applied_error_when_connection_is_refused() -> None:
    with socket.socket() as nobody:
        nobody.bind(("127.0.0.1", 0))  # The socket does not listen, so connections are refused.
        with Client([f"127.0.0.1:{nobody.getsockname()[1]}"], settings=SHORT) as client:
            for ask in (lambda: client.get("k"), lambda: client.set("k", "v")):
                with pytest.raises(NotAppliedError):
                    ask()


def test_client_retries_read_even_if_first_attempt_may_have_been_executed(node: Node) -> None:
    node.answers = [unknown(), Refusal(grpc.StatusCode.UNAVAILABLE), kv_pb2.GetResponse(value=b"v")]
    with client_of(node, request_ids=False) as client:
        assert client.get("k") == b"v"
    assert len(node.asked) == 3


@pytest.mark.parametrize(
    "failure",
    [
        unknown(),
        Refusal(grpc.StatusCode.UNAVAILABLE),
        Refusal(grpc.StatusCode.DEADLINE_EXCEEDED),
        Refusal(grpc.StatusCode.CANCELLED),
        Refusal(grpc.StatusCode.RESOURCE_EXHAUSTED),
        Refusal(grpc.StatusCode.DATA_LOSS),
    ],
    ids=lambda failure: failure.code.name,
)
async def test_client_reports_failed_read_as_not_applied_never_as_possibly_applied(
    node: Node, failure: Refusal
) -> None:
    node.answers = [failure]
    with client_of(node, settings=SHORT) as client:
        for ask in (
            lambda: client.get("k"),
            lambda: client.execute("GET", "k"),
            lambda: client.pipeline().get("k").execute(),
            lambda: next(iter(client.scan())),
        ):
            with pytest.raises(NotAppliedError):
                ask()
        results = client.pipeline().set("k", "v").get("k").execute(raise_errors=False)
        assert [type(result) for result in results] == [OutcomeUnknownError, NotAppliedError]
    async with AsyncClient([node.address], settings=SHORT) as client:
        with pytest.raises(NotAppliedError):
            await client.ttl("k")


@pytest.mark.parametrize(
    ("failure", "kind", "reason"),
    [
        (rejected(), RequestError, "WRONG_TYPE"),
        (Refusal(grpc.StatusCode.UNAUTHENTICATED, "WRONG_PASSWORD", outcome="rejected"), AuthenticationError, ""),
        (not_applied("OUT_OF_MEMORY"), NotAppliedError, "OUT_OF_MEMORY"),
        (
            Refusal(grpc.StatusCode.RESOURCE_EXHAUSTED, "REPLY_NOT_KEPT", outcome="unknown"),
            OutcomeUnknownError,
            "REPLY_NOT_KEPT",
        ),
        (
            Refusal(grpc.StatusCode.INVALID_ARGUMENT, "SCRIPT_FAILED_AFTER_WRITES", outcome="unknown"),
            OutcomeUnknownError,
            "SCRIPT_FAILED_AFTER_WRITES",
        ),
        (Refusal(grpc.StatusCode.ABORTED, "REQUEST_ID_EXPIRED", outcome="unknown"), OutcomeUnknownError, ""),
        (Refusal(grpc.StatusCode.UNIMPLEMENTED), RequestError, ""),
        (Refusal(grpc.StatusCode.RESOURCE_EXHAUSTED), OutcomeUnknownError, ""),
    ],
    ids=[
        "rejected",
        "wrong password",
        "out of memory",
        "reply not kept",
        "script",
        "expired",
        "no such call",
        "message too long",
    ],
)
def test_client_does_not_retry_permanent_errors(
    node: Node, failure: Refusal, kind: type[RedanError], reason: str
) -> None:
    node.answers = [failure]
    with client_of(node) as client, pytest.raises(kind) as raised:
        client.set("k", "v")
    assert len(node.asked) == 1
    assert raised.value.code == failure.code.name
    assert reason in ("", raised.value.reason)


@pytest.mark.parametrize("before", [unknown(), Refusal(grpc.StatusCode.UNAVAILABLE)], ids=["lost", "no details"])
@pytest.mark.parametrize(
    "refused",
    [
        not_applied("OUT_OF_MEMORY"),
        Refusal(grpc.StatusCode.INVALID_ARGUMENT, "INVALID_REQUEST", outcome="rejected"),
        Refusal(grpc.StatusCode.UNAUTHENTICATED, "WRONG_PASSWORD", outcome="rejected"),
    ],
    ids=["out of memory", "rejected", "wrong password"],
)
def test_client_still_reports_that_write_may_have_been_applied_when_its_retry_is_refused(
    node: Node, before: Refusal, refused: Refusal
) -> None:
    node.answers = [before, not_applied(), refused]
    with client_of(node) as client, pytest.raises(OutcomeUnknownError, match=f"failed: {refused.reason}: ") as raised:
        client.increment("n")
    assert (raised.value.code, raised.value.reason) == (before.code.name, before.reason)
    assert len(node.asked) == 3


def test_client_still_reports_that_write_may_have_been_applied_when_its_retries_time_out(node: Node) -> None:
    node.answers = [unknown(), not_applied()]
    with client_of(node, settings=SHORT) as client, pytest.raises(OutcomeUnknownError):
        client.increment("n")


def test_client_raises_wrongtype_error_from_retry_of_write_that_may_have_been_applied(node: Node) -> None:
    node.answers = [unknown(), rejected()]
    with client_of(node) as client, pytest.raises(RequestError, match="because of WRONG_TYPE"):
        client.increment("n")


@pytest.mark.parametrize(("name", "times"), [("GET", 2), ("incr", 2), ("SHUTDOWN", 1), ("CONFIG", 1)])
def test_client_does_not_retry_unreplicated_command_that_may_have_been_executed(
    node: Node, name: str, times: int
) -> None:
    node.answers = [Refusal(grpc.StatusCode.UNAVAILABLE), rejected()]
    with client_of(node) as client, pytest.raises(RedanError):
        client.execute(name, "x")
    assert len(node.asked) == times


def test_client_raises_last_error_when_timeout_expires(node: Node) -> None:
    node.answers = [not_applied()]
    with client_of(node, settings=SHORT) as client, pytest.raises(RedanError) as raised:
        client.increment("n")
    # The timeout may expire while the last attempt is waiting for its response.
    assert raised.value.reason == "NO_LEADER" or raised.value.code == "DEADLINE_EXCEEDED"
    assert len(node.asked) >= 1


def test_client_discovers_leader_and_sends_writes_directly_to_it(node: Node) -> None:
    with stand_in() as leader:
        node.status = lambda: leading("n2", n1=node.address, n2=leader.address)
        leader.answers = [SUM]
        with client_of(node) as client:
            client.increment("n")
            client.increment("n")
        assert (len(node.asked), len(leader.asked), node.status_calls) == (0, 2, 1)


@pytest.mark.parametrize(("leader", "calls"), [("n2", (0, 1)), ("", (1, 0))])
def test_node_without_leader_is_used_only_if_no_other_has_one(node: Node, leader: str, calls: tuple[int, int]) -> None:
    with stand_in() as other:
        node.status = lambda: leading("", n1=node.address)
        other.status = lambda: leading(leader, n2=other.address)
        node.answers = other.answers = [SUM]
        with client_of(node, other) as client:
            client.increment("n")
        assert (len(node.asked), len(other.asked)) == calls


def test_client_rediscovers_leader_after_seeing_a_new_term(node: Node) -> None:
    with stand_in() as next_leader:
        node.answers = [kv_pb2.IncrementResponse(header=kv_pb2.ResponseHeader(term=2), value=1)]
        next_leader.answers = [SUM]
        with client_of(node) as client:
            assert client.increment("n") == 1
            node.status = lambda: leading("n2", n1=node.address, n2=next_leader.address)
            assert client.increment("n") == 7


@pytest.mark.parametrize("reason", ["SHUTTING_DOWN", "REMOVED", "DIVERGED", "SHARD_UNREACHABLE"])
def test_client_fails_over_to_another_node_when_node_cannot_serve(node: Node, reason: str) -> None:
    with stand_in() as other:
        node.answers = [not_applied(reason)]
        # The other node does not know yet that the leader is gone, and accepts the write itself.
        other.status = lambda: leading("n1", n2=other.address, n1=node.address)
        other.answers = [SUM]
        with client_of(node, other) as client:
            assert client.increment("n") == 7
        # The client may try the first node again after some time.
        assert len(node.asked) >= 1
        assert len(other.asked) == 1


def test_client_skips_unreachable_node(node: Node) -> None:
    node.answers = [SUM]
    with Client(["127.0.0.1:1", node.address], settings=QUICK) as client:
        assert client.increment("n") == 7


def test_client_sends_password_as_bearer_token(node: Node) -> None:
    node.answers = [SUM]
    with client_of(node, password="secret") as client:
        client.increment("n")
    assert node.metadata[0]["authorization"] == "Bearer secret"


def test_client_sends_user_and_password_as_basic_authorization(node: Node) -> None:
    node.answers = [SUM]
    with client_of(node, user="ann", password="grün") as client:
        client.increment("n")
    scheme, _, named = str(node.metadata[0]["authorization"]).partition(" ")
    assert (scheme, b64decode(named).decode()) == ("Basic", "ann:grün")


async def test_async_client_retries_transient_errors_with_same_idempotency_key(node: Node) -> None:
    node.answers = [unknown(), not_applied(), SUM]
    async with AsyncClient(node.address, settings=QUICK) as client:
        assert await client.increment("n") == 7
        node.answers = [rejected()]
        with pytest.raises(RequestError):
            await client.increment("n")
    assert len({request.request_id for request in node.requests()[:3]}) == 1
    assert len(node.asked) == 4


@pytest.mark.parametrize("addresses", ["", "nowhere:0", "a:b", "::1", []])
def test_client_rejects_invalid_address(addresses: Any) -> None:
    with pytest.raises(ValueError, match="address"):
        Client(addresses)


@pytest.mark.parametrize("password", ["grün", "se\ncret", "se\x01cret"])
def test_client_rejects_password_that_grpc_metadata_cannot_carry_without_revealing_it(password: str) -> None:
    with pytest.raises(ValueError, match="the password has characters that gRPC") as caught:
        Client("127.0.0.1:1", password=password)
    assert password not in str(caught.value)


def test_client_settings_reject_zero_attempt_timeout() -> None:
    with pytest.raises(ValueError, match="attempt_timeout is 0"):
        Settings(attempt_timeout=0)
