"""Tests of which addresses and connections the Python clients use, with mock nodes."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from threading import Event
from typing import Any

import grpc
import pytest
from stand_in import STREAMS_MAX, Node, Refusal, leading, not_applied, stand_in

from redan_client import Client, CompactedError, NotAppliedError, Settings
from redan_client.stubs import kv_pb2

QUICK = Settings(timeout=90.0, attempt_timeout=30.0, first_pause=0.001, longest_pause=0.01)
# The first pause is beyond the timeout, so a call has one attempt.
ONCE = Settings(timeout=90.0, attempt_timeout=30.0, first_pause=1e12, longest_pause=1e12)
SUM = kv_pb2.IncrementResponse(value=7)
STARTED = kv_pb2.WatchResponse(next=kv_pb2.WatchPosition(index=1))
PONG = kv_pb2.PipelineResponse(batch_id=1, values=[kv_pb2.Value(status="PONG")])
CALLS: dict[str, tuple[Callable[[Client], Any], Any]] = {
    "short call": (lambda client: client.increment("n"), SUM),
    "blocking pop": (lambda client: client.list_pop("jobs", wait=60), kv_pb2.ListPopResponse()),
    "blocking command": (lambda client: client.execute("BLPOP", "jobs", 0), kv_pb2.ExecuteResponse()),
    "lock": (lambda client: client._run(client._requests.lock("job", 7, 60)), kv_pb2.LockResponse()),
    "pipeline": (lambda client: client.pipeline().command("PING").execute(), PONG),
    "scan": (lambda client: list(client.scan_stream()), [kv_pb2.ScanStreamResponse()]),
    "watch": (lambda client: client.watch("k").begin(), [STARTED]),
}
"""Each way in which a request is sent, with its answer."""


@pytest.fixture
def node() -> Iterator[Node]:
    with stand_in() as serving:
        yield serving


@pytest.fixture
def other() -> Iterator[Node]:
    """A node of another cluster."""
    with stand_in() as serving:
        serving.status = lambda: leading("n2", "theirs", n2=serving.address)
        serving.answers = [Refusal(grpc.StatusCode.UNIMPLEMENTED)]
        yield serving


def until(condition: Callable[[], Any]) -> None:
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.01)


def wrong_password() -> Any:
    raise Refusal(grpc.StatusCode.UNAUTHENTICATED, "WRONG_PASSWORD", outcome="rejected")


def no_permission() -> Any:
    raise Refusal(grpc.StatusCode.PERMISSION_DENIED, "PERMISSION_DENIED", outcome="rejected")


def loading() -> Any:
    raise not_applied("LOADING")


@pytest.mark.parametrize("refuses", [None, wrong_password, no_permission])
@pytest.mark.parametrize("call", CALLS)
def test_client_stays_at_given_address_if_leaders_address_leads_elsewhere(
    node: Node, other: Node, call: str, refuses: Any
) -> None:
    ask, answer = CALLS[call]
    node.status, node.answers = lambda: leading("n2", n1=node.address, n2=other.address), [answer]
    other.status = refuses or other.status
    with Client(node.address, settings=QUICK) as client:
        ask(client)
    assert (len(node.asked), other.asked) == (1, [])


@pytest.mark.parametrize("refuses", [None, wrong_password])
def test_client_does_not_fail_over_to_members_address_that_leads_elsewhere(
    node: Node, other: Node, refuses: Any
) -> None:
    node.status, node.answers = lambda: leading("n1", n1=node.address, n2=other.address), [SUM, not_applied()]
    other.status = refuses or other.status
    with Client(node.address, settings=ONCE) as client:
        client.increment("n")
        node.status = loading
        for ask in (lambda: client.increment("n"), lambda: client.increment("n"), client.status):
            with pytest.raises(NotAppliedError):
                ask()
    assert (other.status_calls > 0, other.asked) == (True, [])


def test_watch_does_not_look_for_compacted_changes_in_another_cluster(node: Node, other: Node) -> None:
    node.status = lambda: leading("n1", n1=node.address, n2=other.address)
    node.answers = [[Refusal(grpc.StatusCode.OUT_OF_RANGE, "COMPACTED", outcome="rejected")]]
    with Client(node.address, settings=QUICK) as client, pytest.raises(CompactedError):
        client.watch("k").begin()
    assert other.asked == []


def wrong_shard(*owners: Node) -> Refusal:
    nodes = ",".join(owner.address for owner in owners)
    return Refusal(grpc.StatusCode.FAILED_PRECONDITION, "WRONG_SHARD", outcome="not_applied", nodes=nodes)


@pytest.mark.parametrize("is_given", [False, True], ids=["named by the error", "given"])
def test_watch_goes_only_to_a_shard_of_its_own_cluster(node: Node, other: Node, is_given: bool) -> None:
    with stand_in() as owner:
        owner.status, owner.answers = lambda: leading("n1", "shard 1", n1=owner.address), [[STARTED]]
        node.shard_ids = ["ours", "shard 1"]
        node.answers = [[wrong_shard(other) if is_given else wrong_shard(other, owner)]]
        with Client([node.address, owner.address] if is_given else node.address, settings=QUICK) as client:
            client.watch("k").begin()
        assert (len(owner.asked), other.asked) == (1, [])


def test_client_asks_discovered_leader_for_its_cluster_once(node: Node) -> None:
    with stand_in() as leader:
        node.status, leader.answers = lambda: leading("n2", n1=node.address, n2=leader.address), [SUM]
        with Client(node.address, settings=QUICK) as client:
            for _ in range(5):
                client.increment("n")
        assert (node.status_calls, leader.status_calls, len(leader.asked)) == (1, 1, 5)


@pytest.mark.parametrize("call", CALLS)
def test_call_names_its_cluster_at_a_discovered_address_and_leaves_a_node_that_refuses_it(
    node: Node, call: str
) -> None:
    ask, answer = CALLS[call]
    refused = Refusal(grpc.StatusCode.FAILED_PRECONDITION, "WRONG_CLUSTER", outcome="not_applied")
    with stand_in() as leader:
        node.status, node.answers = lambda: leading("n2", n1=node.address, n2=leader.address), [answer]
        leader.answers = [[refused] if isinstance(answer, list) else refused]
        with Client(node.address, settings=QUICK) as client:
            ask(client)
    assert {metadata["redan-cluster-id"] for metadata in leader.metadata} == {"ours"}
    assert ["redan-cluster-id" in metadata for metadata in node.metadata] == [False]


def test_client_checks_the_cluster_again_after_a_call_was_refused(node: Node) -> None:
    refused = Refusal(grpc.StatusCode.FAILED_PRECONDITION, "WRONG_CLUSTER", outcome="not_applied")
    with stand_in() as leader:
        node.status = lambda: leading("n2", n1=node.address, n2=leader.address)
        leader.answers = [kv_pb2.ExecuteResponse(), refused, kv_pb2.ExecuteResponse()]
        with Client(node.address, settings=QUICK) as client:
            client.execute("BLPOP", "jobs", 0)
            node.status = loading
            client.execute("BLPOP", "jobs", 0)
    # Twice on the connection for waiting calls, and once to find the leader.
    assert (len(leader.asked), leader.status_calls) == (3, 3)


class Tracing(grpc.UnaryUnaryClientInterceptor, grpc.UnaryStreamClientInterceptor):
    """Wraps calls as OpenTelemetry does: a stream of responses becomes a generator."""

    def intercept_unary_unary(self, continuation: Any, client_call_details: Any, request: Any) -> Any:
        return continuation(client_call_details, request)

    def intercept_unary_stream(self, continuation: Any, client_call_details: Any, request: Any) -> Any:
        yield from continuation(client_call_details, request)


@pytest.mark.parametrize("call", CALLS)
def test_call_works_on_intercepted_channels(node: Node, call: str, monkeypatch: pytest.MonkeyPatch) -> None:
    plain = grpc.insecure_channel
    monkeypatch.setattr(grpc, "insecure_channel", lambda *given: grpc.intercept_channel(plain(*given), Tracing()))
    ask, answer = CALLS[call]
    with stand_in() as leader:
        node.status = lambda: leading("n2", n1=node.address, n2=leader.address)
        leader.answers = [not_applied("OVERLOADED"), answer]
        with Client(node.address, settings=QUICK) as client:
            ask(client)
    assert len(leader.asked) == 2


def test_client_adopts_new_cluster_id_that_a_given_address_reports(node: Node, other: Node) -> None:
    node.answers, other.answers = [SUM, not_applied()], [SUM]
    with Client(node.address, settings=QUICK) as client:
        client.increment("n")
        node.status = lambda: leading("n2", "theirs", n1=node.address, n2=other.address)
        assert client.increment("n") == 7
    assert len(other.asked) == 1


@pytest.mark.parametrize("call", [name for name in CALLS if name != "short call"])
def test_waiting_calls_hold_up_neither_short_calls_nor_each_other(
    node: Node, call: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("redan_client.connections.WAITING_CALLS_MAX", STREAMS_MAX // 2)
    (ask, answer), may_answer, count = CALLS[call], Event(), STREAMS_MAX + 1
    node.answers = [*[lambda _: may_answer.wait() and answer] * count, SUM]
    with Client(node.address, settings=QUICK) as client, ThreadPoolExecutor(count) as threads, ExitStack() as stack:
        stack.callback(may_answer.set)
        waiting = []
        for number in range(1, count + 1):
            waiting.append(threads.submit(ask, client))
            until(lambda number=number: len(node.answers) == count + 1 - number)
        assert client.increment("n") == 7
        may_answer.set()
        for each in waiting:
            each.result()
    assert [node.peers.count(peer) for peer in dict.fromkeys(node.peers)] == [2, 2, 1, 1]


@pytest.mark.parametrize("call", CALLS)
def test_calls_that_have_ended_leave_their_connection_to_the_next(
    node: Node, call: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("redan_client.connections.WAITING_CALLS_MAX", 1)
    ask, answer = CALLS[call]
    node.answers = [not_applied("OVERLOADED"), answer]
    with Client(node.address, settings=QUICK) as client:
        for _ in range(3):
            ask(client)
            for watch in list(client._opened):
                watch.close()
    assert (len(node.peers), len(set(node.peers))) == (4, 1)
