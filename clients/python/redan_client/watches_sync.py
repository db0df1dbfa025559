# Generated from watches_aio.py by unasync.py. DO NOT EDIT!
"""Changes of keys as they happen, for programs without an event loop.

Guarantees: a watch that lost its node resumes at another one, without missing or repeating a change.
It fails when no node answers within the time limit of a call; asking for the next change then tries again.
Leaves to the caller: reading the keys again after CompactedError.
Reference: proto/redan/kv/v1/kv.proto (Watch).
"""

from __future__ import annotations

from collections import deque
from time import monotonic
from types import TracebackType
from typing import TYPE_CHECKING, Any, Self

import grpc

from redan_client.alongside_sync import cancel, next_response
from redan_client.connections import Checkout
from redan_client.errors import (
    CompactedError,
    NotAppliedError,
    OutcomeUnknownError,
    RedanError,
    RequestError,
    error_of_failure,
)
from redan_client.policy import Attempts
from redan_client.range_requests import Change, Position, change_of
from redan_client.stubs import kv_pb2

if TYPE_CHECKING:
    from redan_client.sync import Client


class Watch:
    """An iterator of changes, which ends when it is closed; created by Client.watch."""

    def __init__(self, client: Client, request: kv_pb2.WatchRequest) -> None:
        self._client = client
        self._request = request
        """The request to resume with; each response updates its start."""
        self._changes: deque[Change] = deque()
        """The received changes that were not returned yet."""
        self._checkout: Checkout | None = None
        """The connection of the last stream."""
        self._call: Any = None
        self._responses: Any = None
        """The stream of the call; None while there is none."""
        self._compacted: CompactedError | None = None
        """The error of a node that no longer has the next change; another node may still have it."""
        self._asked: set[str] = set()
        """Who was asked for it since then."""
        self._owners: list[str] = []
        """The nodes of the shard that owns the keys, which a node of another shard has named; then the given ones."""
        self._is_closed = False

    def __enter__(self) -> Self:
        self.begin()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Change:
        while not (self._changes or self._is_closed):
            self._receive()
        if self._is_closed:
            raise StopIteration
        return self._changes.popleft()

    def begin(self) -> None:
        """Wait until the watch has started. To keep a local copy, read the keys afterwards, then apply the changes."""
        if self._call is None:
            self._receive()

    def close(self) -> None:
        """Close the watch, which also ends any loop over it."""
        self._is_closed = True
        self._client._opened.discard(self)
        self._end_stream()

    @property
    def position(self) -> Position:
        """The position after the last reported change. Another watch can resume from it, even in another process."""
        if self._changes:
            return self._changes[0].position
        return Position(self._request.start.index, self._request.start.place)

    def _receive(self) -> None:
        """Take the next response, from any node."""
        attempts = None
        while not self._is_closed:
            checkout = self._checkout
            if checkout is None or self._responses is None:
                attempts = attempts or self._client._attempts(only_reads=True)
                address = self._choose(attempts)
                checkout = self._checkout = self._client._connections.checkout(address, may_wait=True)
            try:
                if attempts is not None:
                    self._open(checkout, attempts)
                # Whoever cancels this wait ends the stream.
                responses, self._responses = self._responses, None
                if (response := next_response(responses)) is not None:
                    if attempts is None and not response.changes and response.next == self._request.start:
                        self._check(checkout, self._client._attempts())
                    self._responses = responses
                    self._take(response)
                    return
                error: RedanError = OutcomeUnknownError("the stream of changes ended", code="UNAVAILABLE")
            except (grpc.RpcError, RedanError) as failure:
                error = error_of_failure(failure)
            finally:
                if self._responses is None or self._is_closed:
                    self._end_stream()
            if not self._is_closed:
                attempts = attempts or self._client._attempts(only_reads=True)
                self._failed(attempts, checkout.address, error)

    def _end_stream(self) -> None:
        if self._call is not None:
            cancel(self._call)
        if self._checkout is not None:
            self._checkout.release()

    def _take(self, response: kv_pb2.WatchResponse) -> None:
        self._changes.extend(map(change_of, response.changes))
        self._request.start.CopyFrom(response.next)
        self._compacted = None
        self._asked.clear()

    def _choose(self, attempts: Attempts) -> str:
        """Return the node to ask: the leader, but if changes are missing there, each other one once."""
        if self._owners:
            return self._owners.pop(0)
        if self._compacted is not None:
            for address in self._client._routes.candidates(monotonic()):
                if address not in self._asked:
                    return address
            raise self._compacted
        return self._client._find(attempts)

    def _open(self, checkout: Checkout, attempts: Attempts) -> None:
        """Begin a stream at a node. Raise RedanError if it is cut off, or does not answer in time."""
        self._check(checkout, attempts)
        stub = (self._client._verified(checkout, attempts)).kv
        self._call = stub.Watch(self._request, metadata=checkout.metadata)
        self._responses = iter(self._call)
        self._client._opened.add(self)

    def _check(self, checkout: Checkout, attempts: Attempts) -> None:
        """Verify that a silent node still receives changes."""
        try:
            status = self._client._ask_status(checkout, attempts.probe_seconds(monotonic()))
        except RequestError:
            return  # a user who has no right to ask may still watch
        if not status.leader:
            raise NotAppliedError(f"{checkout.address} knows no leader", code="UNAVAILABLE", reason="NO_LEADER")

    def _failed(self, attempts: Attempts, address: str, error: RedanError) -> None:
        """Wait until another node is asked. Raise the error if there is no use in it."""
        if isinstance(error, CompactedError):
            self._compacted = error
        if self._compacted is None:
            if error.reason == "WRONG_SHARD" and "nodes" in error.metadata and not self._owners:
                self._client._learn_shards(address, attempts)
                given = [other for other in self._client._routes.given if other != address]
                self._owners = list(dict.fromkeys([*error.metadata["nodes"].split(","), *given]))
            self._client._pause(attempts, address, error, runs_once=True)
        else:
            self._asked.add(address)
