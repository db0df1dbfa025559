# Generated from scans_aio.py by unasync.py. DO NOT EDIT!
"""All keys as one stream, for programs without an event loop.

Guarantees: a stream that breaks resumes at any node after its last response. It fails when no node answers within the
time limit of a call, which counts from the first failure after a response.
Leaves to the connection: noticing a node that stands still. A node may be silent for long where few keys match.
Reference: proto/redan/kv/v1/kv.proto (ScanStream).
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import grpc

from redan_client.alongside_sync import cancel
from redan_client.errors import OutcomeUnknownError, RedanError, error_of_failure
from redan_client.requests import Entry, entry_of
from redan_client.stubs import kv_pb2

if TYPE_CHECKING:
    from redan_client.sync import Client


def streamed(client: Client, request: kv_pb2.ScanStreamRequest) -> Iterator[Entry]:
    """Yield what a request finds; its page token moves on with the responses."""
    attempts = None
    while True:
        address = client._find(attempts or client._attempts())
        checkout, call = client._connections.checkout(address, may_wait=True), None
        try:
            stub = (client._verified(checkout, attempts or client._attempts())).kv
            call = stub.ScanStream(request, metadata=checkout.metadata)
            for response in call:
                attempts = None
                for found in response.entries:
                    yield entry_of(found)
                if not response.next_page_token:
                    return
                request.page_token = response.next_page_token
            error: RedanError = OutcomeUnknownError("the stream of keys ended early", code="UNAVAILABLE")
        except (grpc.RpcError, RedanError) as failure:
            error = error_of_failure(failure)
        finally:
            if call is not None:
                cancel(call)
            checkout.release()
        attempts = attempts or client._attempts(only_reads=True)
        client._pause(attempts, address, error, runs_once=True)
