"""The cluster that an import writes to: the Python client, extended with the calls of MigrationService.

Guarantees: calls find the leader and are retried by the client's usual rules. They are safe from several threads.
A retry has the age of its first attempt.
Leaves to the caller: setting a request id on each write that must not be applied twice.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import count
from time import monotonic
from typing import Any, Final

import grpc
from google.protobuf.message import Message

from kvservice.grpc.pinned_client import PinnedClient
from redan.migration.v1.migration_pb2_grpc import MigrationServiceStub
from redan_client.calls import Call
from redan_client.errors import RedanError, RequestError, error_of_failure
from redan_client.requests import Requests
from redan_client.routes import Routes
from redan_client.stubs import kv_pb2

FIRST_ANSWER_SECONDS: Final = 5.0
"""An endpoint that has never responded is probably mistyped, so do not wait for it as long as for a failover."""
BYTES_PER_SECOND_MIN: Final = 1_000_000
"""A long request gets more time, so that it can cross two links of 20 Mbit/s. A retry would only begin again."""


class Target(PinnedClient):
    """A client for all databases of a cluster."""

    def __init__(self, endpoints: Sequence[str], cluster_id: str | None = None, **options: Any) -> None:
        # cluster_id: if the operator did not give the endpoints, the cluster that has to answer at them.
        super().__init__(endpoints, **options)
        self._routes = Routes(endpoints, cluster_id)
        self._has_answered = False

    def call(self, method: str, request: Message) -> Any:
        """Return the response of a method of MigrationService. Raise RedanError."""
        attempts, started_s = self._attempts(waits=request.ByteSize() / BYTES_PER_SECOND_MIN), monotonic()
        while True:
            address = self._find(attempts)
            if getattr(request, "request_id", ""):
                attempts.set_age(request, monotonic())
            try:
                with self._connections.checkout(address) as checkout:
                    send = getattr(MigrationServiceStub(self._verified(checkout, attempts).channel), method)
                    response = send(request, timeout=attempts.seconds(monotonic()), metadata=checkout.metadata)
            except (grpc.RpcError, RedanError) as failure:
                error = error_of_failure(failure)
                if not (self._has_answered or error.reason) and monotonic() - started_s > FIRST_ANSWER_SECONDS:
                    raise error from None
                self._pause(attempts, address, error, runs_once=True)
            else:
                self._has_answered = True
                return response

    def index_names(self) -> list[bytes]:
        """Return the names of the indexes. Raise RedanError."""
        return [name.encode() if isinstance(name, str) else name for name in self.execute("FT._LIST")]

    def existing(self, database: int, keys: Sequence[bytes]) -> list[bool]:
        """Return whether each key exists. Raise RedanError."""
        pipeline = self.pipeline(read_mode="linearizable")
        pipeline._requests = Requests(database, request_ids=False)  # a client has only one database
        for key in keys:
            pipeline.exists(key)
        return [*map(bool, pipeline.execute())]

    def key_counts(self) -> list[int]:
        """Return how many keys each database has. Raise RedanError."""
        counts: list[int] = []
        for database in count():
            request = kv_pb2.ExecuteRequest(
                database=database, args=[b"DBSIZE"], read_mode=kv_pb2.READ_MODE_LINEARIZABLE
            )
            try:
                counts.append(self._run(Call("Execute", request, _integer_of, runs_once=True, only_reads=True)))
            except RequestError as error:
                if error.reason != "INVALID_FIELD":
                    raise
                break
        return counts


def _integer_of(response: kv_pb2.ExecuteResponse) -> int:
    return response.value.integer
