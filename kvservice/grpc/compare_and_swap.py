"""The CompareAndSwap call, built as a transaction with one comparison and one write.

Guarantees: if the comparison fails, the current string is read in the same atomic step and returned.
Leaves to the caller: running the command with request-id deduplication (grpc/steps).
Reference: commands/internal/txn.
"""

from __future__ import annotations

from functools import partial

from kvservice.commands.internal.txn import ABSENT, EQUAL, Comparison, composed
from kvservice.grpc.backend import Backend
from kvservice.grpc.commands import check_key, check_not_empty, check_value, expiring, list_of, succeeded
from kvservice.grpc.lease_access import check_attach
from kvservice.grpc.session import Steps
from kvservice.grpc.status import InvalidField
from kvservice.grpc.steps import Caller, Fields
from kvservice.protocol.table import Args
from redan.kv.v1 import kv_pb2


class CompareAndSwap:
    """Implements KVService.CompareAndSwap."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend

    def __call__(self, request: kv_pb2.CompareAndSwapRequest, caller: Caller) -> Steps[Fields]:
        """SET or DEL if the key is as expected, and GET if not."""
        command = self._command_of(request)
        if caller.is_restricted and request.lease_id:
            yield partial(check_attach, self._backend, request)
        has_held, answers = list_of((yield caller.once(request, command)))
        if has_held:
            succeeded(answers[0])
            return {"swapped": True}
        # GET fails where the key holds no string.
        current = answers[0] if isinstance(answers[0], bytes) else None
        return {"current": current}

    def _command_of(self, request: kv_pb2.CompareAndSwapRequest) -> Args:
        """Return the command that does what a request asks for. Raise InvalidField."""
        config, spec_for = self._backend.config, self._backend.table.spec_for
        check_not_empty(request, "key")
        key = check_key(request.key, "key", config)
        expected = Comparison(ABSENT, key)
        if request.HasField("expected"):
            expected = Comparison(EQUAL, key, check_value(request.expected, "expected", config))
        if request.HasField("value"):
            change = expiring([b"SET", key, check_value(request.value, "value", config)], request)
        elif request.WhichOneof("expiry") is not None:
            raise InvalidField("expiry", "requires value, because without a value the key is removed")
        else:
            change = [b"DEL", key]
        look = [b"GET", key]
        return composed([expected], [spec_for(change), spec_for(look)], [change], [look])
