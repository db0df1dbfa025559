"""Tests of ranges, watches, leases and locks during node failures, using mock nodes."""

from __future__ import annotations

import time
from collections.abc import Iterator
from typing import Any

import grpc
import pytest
from google.protobuf.duration_pb2 import Duration
from stand_in import Node, Refusal, leading, not_applied, stand_in, unknown

from redan_client import (
    Client,
    CompactedError,
    LeaseLostError,
    LockHeldError,
    NotAppliedError,
    OutcomeUnknownError,
    RangeEntry,
    Settings,
)
from redan_client.stubs import kv_pb2

QUICK = Settings(timeout=90.0, attempt_timeout=30.0, first_pause=0.001, longest_pause=0.01)
SHORT = Settings(timeout=1.0, attempt_timeout=0.5, first_pause=0.01, longest_pause=0.02)
GRANTED = kv_pb2.LeaseGrantResponse(lease_id=7, ttl=Duration(seconds=1))
GONE = Refusal(grpc.StatusCode.NOT_FOUND, "LEASE_NOT_FOUND", outcome="rejected")


@pytest.fixture
def node() -> Iterator[Node]:
    with stand_in() as serving:
        yield serving


@pytest.fixture
def other() -> Iterator[Node]:
    with stand_in() as serving:
        yield serving


def page(*keys: bytes, more: str = "") -> kv_pb2.RangeResponse:
    entries = [kv_pb2.RangeEntry(key=key, type="string", value=b"v") for key in keys]
    return kv_pb2.RangeResponse(entries=entries, next_page_token=more)


def test_client_listing_of_keys_reads_all_pages_and_retries_failed_requests(node: Node) -> None:
    node.answers = [page(b"a", b"b", more="2"), unknown(), page(more="3"), not_applied(), page(b"c")]
    with Client(node.address, settings=QUICK) as client:
        found = list(client.range(prefix="", page_size=2, keys_only=True, reverse=True, read_mode="stale"))
    assert found == [RangeEntry(key, b"v", "string", value_omitted=False) for key in (b"a", b"b", b"c")]
    requests = node.requests()
    assert [request.page_token for request in requests] == ["", "2", "2", "3", "3"]
    for request in requests:
        request.page_token = ""
        assert request == kv_pb2.RangeRequest(
            prefix=b"", limit=2, reverse=True, keys_only=True, read_mode=kv_pb2.READ_MODE_STALE
        )


def refused() -> Any:
    raise Refusal(grpc.StatusCode.PERMISSION_DENIED, "PERMISSION_DENIED", outcome="rejected")


@pytest.mark.parametrize(("limit", "pages"), [(1, 1), (2, 1), (3, 2), (0, 2)])
def test_client_listing_of_keys_stops_fetching_pages_at_requested_limit(node: Node, limit: int, pages: int) -> None:
    node.answers = [page(b"a", b"b", more="2"), page(b"c", b"d")]
    with Client(node.address, settings=QUICK) as client:
        found = list(client.range(start="a", end="x", limit=limit))
    assert len(found) == (limit or 4)
    assert len(node.asked) == pages
    assert node.requests()[0] == kv_pb2.RangeRequest(range=kv_pb2.KeyRange(first=b"a", end=b"x"), limit=limit)


def test_client_rejects_missing_or_conflicting_arguments() -> None:
    with Client("127.0.0.1:1") as client:
        for ask in (
            lambda: client.delete_range(),
            lambda: client.delete_range(prefix="a", end="b"),
            lambda: next(client.range(prefix="a", start="b")),
            lambda: client.watch(),
            lambda: client.watch("a", prefix="b"),
            lambda: client.set("a", "b", ttl=1, lease_id=1),
        ):
            with pytest.raises(ValueError, match=r"exclude|needed"):
                ask()


def told(index: int, *values: int) -> kv_pb2.WatchResponse:
    changes = [
        kv_pb2.KeyChange(index=index, place=place, kind=kv_pb2.CHANGE_KIND_STORED, key=b"k", value=b"%d" % value)
        for place, value in enumerate(values)
    ]
    return kv_pb2.WatchResponse(changes=changes, next=kv_pb2.WatchPosition(index=index + 1))


@pytest.mark.parametrize(
    "end",
    [not_applied("SHUTTING_DOWN"), Refusal(grpc.StatusCode.UNAVAILABLE), None],
    ids=["shutting down", "connection lost", "ended in order"],
)
def test_client_resumes_watching_keys_on_another_node_where_it_left_off(
    node: Node, other: Node, end: Refusal | None
) -> None:
    node.answers = [[told(5), told(6, 1, 2), told(8, 3), end]]
    other.answers = [[told(9), told(10, 4)]]
    other.status = lambda: leading("n2", n2=other.address, n1=node.address)
    with Client([node.address, other.address], settings=QUICK) as client, client.watch("k") as watch:
        node.status = other.status
        assert [next(watch).value for _ in range(4)] == [b"1", b"2", b"3", b"4"]
    assert [request.start.index for request in [*node.requests(), *other.requests()]] == [0, 9]


def compacted(first: int) -> Refusal:
    return Refusal(grpc.StatusCode.OUT_OF_RANGE, "COMPACTED", outcome="rejected", first_index=str(first))


def test_client_watching_keys_raises_compacted_error_only_if_no_node_has_the_changes(node: Node, other: Node) -> None:
    node.answers = [[told(5), told(6, 1), Refusal(grpc.StatusCode.UNAVAILABLE)], [compacted(9)]]
    other.answers = [[told(7), told(8, 2), Refusal(grpc.StatusCode.UNAVAILABLE)], [compacted(20)]]
    with Client([node.address, other.address], settings=QUICK) as client, client.watch("k") as watch:
        assert [next(watch).value, next(watch).value] == [b"1", b"2"]
        for _ in range(2):
            with pytest.raises(CompactedError):
                next(watch)


def test_client_watching_keys_switches_away_from_node_that_has_no_leader(node: Node, other: Node) -> None:
    quiet = told(5)
    node.answers = [[quiet, quiet, quiet]]
    other.answers = [[told(5), told(6, 1)]]
    other.status = lambda: leading("n2", n2=other.address)
    with Client([node.address, other.address], settings=QUICK) as client, client.watch("k") as watch:
        node.status = lambda: leading("", n1=node.address)
        assert next(watch).value == b"1"


def test_client_can_watch_keys_without_permission_to_read_cluster_status(node: Node) -> None:
    node.answers = [[told(5), told(5), told(6, 1)]]
    node.status = refused
    with Client(node.address, settings=QUICK) as client, client.watch("k") as watch:
        assert next(watch).value == b"1"


def test_watching_keys_fails_when_no_node_is_available_and_can_be_retried(node: Node) -> None:
    node.answers = [[told(5), Refusal(grpc.StatusCode.UNAVAILABLE)], [Refusal(grpc.StatusCode.UNAVAILABLE)]]
    with Client(node.address, settings=SHORT) as client, client.watch("k") as watch:
        with pytest.raises(NotAppliedError):
            next(watch)
        node.answers = [[told(5), told(6, 1)]]
        assert next(watch).value == b"1"


def test_client_reports_lease_lost_after_ttl_when_keep_alives_fail(node: Node) -> None:
    node.answers = [GRANTED, unknown()]
    with Client(node.address, settings=SHORT) as client:
        lease = client.lease(1)
        begun = time.monotonic()
        lease.grant()
        assert not lease.is_lost
        assert lease.wait_lost()
        assert time.monotonic() - begun >= 1
        with pytest.raises(LeaseLostError, match="not kept alive in time"):
            lease.close()
    assert {method for method, _ in node.asked} == {"LeaseGrant", "LeaseKeepAlive"}


def test_client_reports_lease_as_lost_as_soon_as_server_does_not_find_it(node: Node) -> None:
    node.answers = [kv_pb2.LeaseGrantResponse(lease_id=7, ttl=Duration(seconds=3)), GONE]
    with Client(node.address, settings=QUICK) as client:
        lease = client.lease(3)
        lease.grant()
        ends = lease._ends
        assert lease.wait_lost()
        assert time.monotonic() < ends
        with pytest.raises(LeaseLostError, match="lease 7 has ended: it was revoked"):
            lease.close()


def test_closing_a_revoked_lease_reports_that_it_was_revoked(node: Node) -> None:
    node.answers = [kv_pb2.LeaseGrantResponse(lease_id=7, ttl=Duration(seconds=600)), GONE]
    with Client(node.address, settings=QUICK) as client:
        lease = client.lease(600)
        lease.grant()
        with pytest.raises(LeaseLostError, match="lease 7 has ended: it was revoked"):
            lease.close()


def answering(answers: dict[str, Any]) -> Any:
    return lambda request: answers[type(request).__name__.removesuffix("Request")]


def test_client_revokes_its_lease_when_lock_is_held_by_another_client(node: Node) -> None:
    node.answers = [
        answering({"LeaseGrant": GRANTED, "Lock": kv_pb2.LockResponse(), "LeaseRevoke": kv_pb2.LeaseRevokeResponse()})
    ]
    with Client(node.address, settings=QUICK) as client, pytest.raises(LockHeldError) as raised:
        client.lock("l", wait=0).acquire()
    assert isinstance(raised.value, NotAppliedError)
    assert [method for method, _ in node.asked] == ["LeaseGrant", "Lock", "LeaseRevoke"]


def test_client_retries_lock_request_with_same_lease_id(node: Node) -> None:
    node.answers = [
        GRANTED,
        unknown(),
        Refusal(grpc.StatusCode.UNAVAILABLE),
        kv_pb2.LockResponse(acquired=True, token=3),
    ]
    with Client(node.address, settings=QUICK) as client:
        lock = client.lock("l")
        assert lock.acquire() == 3
        node.answers = [GONE]
        with pytest.raises(LeaseLostError):
            lock.release()
    asked = [request for method, request in node.asked if method == "Lock"]
    assert len(asked) == 3
    assert {request.lease_id for request in asked} == {7}


def test_client_retries_transaction_with_same_idempotency_key(node: Node) -> None:
    node.answers = [unknown(), kv_pb2.TxnResponse(succeeded=True, values=[kv_pb2.Value(integer=1)])]
    with Client(node.address, settings=QUICK) as client:
        transaction = client.transaction()
        transaction.success.increment("n")
        assert transaction.execute().results == [1]
        first, second = node.requests()
        assert second.HasField("request_age")
        second.ClearField("request_age")
        assert first == second
        assert first.request_id
        assert first.success[0].request_id == ""
    with Client(node.address, settings=SHORT, request_ids=False) as client:
        for command, error in (("GET", NotAppliedError), ("INCR", OutcomeUnknownError)):
            node.answers = [unknown()]
            transaction = client.transaction()
            transaction.success.command(command, "n")
            with pytest.raises(error):
                transaction.execute()


def keys_streamed(key: bytes, token: str) -> kv_pb2.ScanStreamResponse:
    return kv_pb2.ScanStreamResponse(entries=[kv_pb2.ScanEntry(key=key)], next_page_token=token)


def test_client_resumes_interrupted_scan_from_last_page_token(node: Node) -> None:
    node.answers = [
        [keys_streamed(b"a", "1"), Refusal(grpc.StatusCode.UNAVAILABLE)],
        [not_applied()],
        [keys_streamed(b"b", "2"), None],
        [keys_streamed(b"c", "")],
    ]
    with Client(node.address, settings=QUICK) as client:
        assert [entry.key for entry in client.scan_stream("*", read_mode="stale")] == [b"a", b"b", b"c"]
    assert [request.page_token for request in node.requests()] == ["", "1", "1", "2"]
    assert {(request.match, request.read_mode) for request in node.requests()} == {(b"*", kv_pb2.READ_MODE_STALE)}


def test_client_fails_interrupted_scan_when_no_node_can_resume_it(node: Node) -> None:
    node.answers = [[keys_streamed(b"a", "1"), unknown()], [unknown()]]
    with Client(node.address, settings=SHORT) as client:
        keys = client.scan_stream()
        assert next(keys).key == b"a"
        with pytest.raises(NotAppliedError):
            next(keys)
