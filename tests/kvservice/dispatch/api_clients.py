"""gRPC and HTTP clients of a node that a test advances step by step (fake_node)."""

from __future__ import annotations

import asyncio
from base64 import b64encode
from collections.abc import Callable

import grpc
import httpx
import msgspec

from kvservice.cluster.members import Addresses, Members
from kvservice.grpc.server import ApiServer
from kvservice.http.api.application import WebApplication
from kvservice.http.api.values import reply_to_json
from kvservice.http.caller import ABORT, AUTHENTICATED
from redan.kv.v1 import kv_pb2, kv_pb2_grpc
from tests.kvservice.fake_node import FakeNode
from tests.kvservice.grpc.generated_values import to_value
from tests.kvservice.grpc.local_node import Readiness, unary_bytes

FAILED = "failed"
"""Stands for any error, because each protocol has its own form for them."""


class ApiClients:
    """The real servers of both protocols on a node, and a client of each. Its ``grpc_addr`` should have port 0."""

    def __init__(self, node: FakeNode, settle: Callable[[], None]) -> None:
        self._node, self._settle = node, settle
        self._loop = asyncio.new_event_loop()
        self._loop.run_until_complete(self._start())

    async def _start(self) -> None:
        node = self._node
        self._server = ApiServer(
            node.replica.machine,
            node.replica.this_node,
            node.replica.status,
            node.replica.ids,
            node.replica.timers,
            node.replica.client,
            node.replica.router,
            node.replica.throttle,
            node.replica.backpressure,
            node.replica.divergence,
            node.replica.connections,
            node.replica.catch_up,
            Readiness(),
            Members(node.config.name, Addresses(""), "c0ffee"),
        )
        await self._server.start()
        self._channel = grpc.aio.insecure_channel(str(self._server.address))
        self._stub = kv_pb2_grpc.KVServiceStub(self._channel)
        application = WebApplication(
            node.replica.machine,
            node.replica.this_node,
            node.replica.status,
            node.replica.ids,
            node.replica.timers,
            node.replica.connections,
            node.replica.catch_up,
            None,
            self._server.gate,
        )

        async def served(scope, receive, send) -> None:
            await application(scope | {"state": {ABORT: lambda: None, AUTHENTICATED: lambda: None}}, receive, send)

        self._http = httpx.AsyncClient(transport=httpx.ASGITransport(served), base_url="http://127.0.0.1")

    def close(self) -> None:
        for step in (self._channel.close, self._http.aclose, self._server.stop):
            self._loop.run_until_complete(step())
        self._loop.close()

    def _run(self, calling):
        async def advance_until_answered():
            call = asyncio.ensure_future(calling)
            while not (await asyncio.wait([call], timeout=0.0002))[0]:
                self._settle()
            return call.result()

        return self._loop.run_until_complete(asyncio.wait_for(advance_until_answered(), 20))

    def call_with_bytes(self, method: str, request: bytes) -> bytes:
        return self._run(unary_bytes(self._channel, method, request))

    def over_grpc(self, call, request_id: str, *, in_a_transaction: bool):
        async def ask():
            if not in_a_transaction:
                return (await self._stub.Execute(kv_pb2.ExecuteRequest(args=call, request_id=request_id))).value
            request = kv_pb2.TxnRequest(success=[kv_pb2.Command(args=call)], request_id=request_id)
            return (await self._stub.Txn(request)).values[0]

        try:
            value = self._run(ask())
        except grpc.RpcError:
            return FAILED
        return FAILED if value.HasField("error") else value.SerializeToString()

    def over_http(self, call, request_id: str, *, in_a_transaction: bool):
        words = [{"base64": b64encode(word).decode()} for word in call]
        path, body = ("transaction", {"commands": [words]}) if in_a_transaction else ("command", {"command": words})
        headers = {"Idempotency-Key": request_id} if request_id else {}
        result = self._run(self._http.post(f"/v1/{path}", json=body, headers=headers)).json()
        reply = result if "error" in result else result["replies"][0] if in_a_transaction else result["reply"]
        return FAILED if isinstance(reply, dict) and "error" in reply else reply


def as_grpc(reply) -> bytes:
    return to_value(reply).SerializeToString()


def as_http(reply):
    return msgspec.json.decode(msgspec.json.encode(reply_to_json(reply)))


PROTOCOLS = {ApiClients.over_grpc: as_grpc, ApiClients.over_http: as_http}
"""How to send a command, and what a reply looks like then."""
