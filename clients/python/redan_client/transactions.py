"""Commands that run atomically, depending on conditions on keys.

Guarantees: the commands of a transaction run at one time, with nothing of others in between; with its request id it
runs once however often it is sent.
Leaves to the caller: sending, and whether to repeat.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final, Literal, Self

from redan_client.batches import Commands
from redan_client.calls import Argument, Call, Choices, Text, encoded
from redan_client.errors import RedanError
from redan_client.requests import Requests, python_value
from redan_client.stubs import kv_pb2

type Comparison = Literal["equal", "not_equal", "greater", "less"]

_COMPARISONS: Final[Choices[Comparison, kv_pb2.CompareResult]] = Choices(
    "comparison",
    {
        "equal": kv_pb2.COMPARE_RESULT_UNSPECIFIED,
        "not_equal": kv_pb2.COMPARE_RESULT_NOT_EQUAL,
        "greater": kv_pb2.COMPARE_RESULT_GREATER,
        "less": kv_pb2.COMPARE_RESULT_LESS,
    },
)
_VERSION_COMPARISONS: Final = Choices(
    "comparison", {name: _COMPARISONS[name] for name in _COMPARISONS if "equal" in name}
)


@dataclass(frozen=True, slots=True)
class TransactionResult:
    """The result of a transaction; true if all conditions held."""

    succeeded: bool
    """Whether all conditions held, so that the commands of `success` ran, and not those of `failure`."""
    results: list[Any]
    """One result for each command that ran, in order."""

    def __bool__(self) -> bool:
        return self.succeeded


class Expectations:
    """Conditions on keys, and the commands to run if they hold or fail."""

    def __init__(self, requests: Requests) -> None:
        self._requests = requests
        # The transaction has a request id as a whole, and its commands have none.
        alone = Requests(requests.database, request_ids=False)
        self.success = Commands(alone)
        """Commands to run if all conditions hold; each method adds one."""
        self.failure = Commands(alone)
        """Commands to run if any condition fails."""
        self._compare: list[kv_pb2.Compare] = []

    def expect_value(self, key: Text, value: Argument, comparison: Comparison = "equal") -> Self:
        """Add a condition that compares the string at a key with value, in byte order.

        A missing key satisfies only "not_equal".
        """
        return self._expect(key, value=encoded(value), result=_COMPARISONS[comparison])

    def expect_exists(self, key: Text, exists: bool = True) -> Self:
        """Add the condition that a key of any type exists or, with exists=False, that it does not."""
        return self._expect(key, exists=exists)

    def expect_version(self, key: Text, version: int, comparison: Literal["equal", "not_equal"] = "equal") -> Self:
        """Add the condition that a key still has the given version or, with "not_equal", a different one."""
        return self._expect(key, version=version, result=_VERSION_COMPARISONS[comparison])

    def expect_lock(self, name: Text, token: int) -> Self:
        """Add the condition that a lock is still held with this fencing token."""
        return self._expect(name, lock_token=token)

    def _expect(self, key: Text, **target: Any) -> Self:
        self._compare.append(kv_pb2.Compare(key=encoded(key), **target))
        return self

    def call(self) -> Call[TransactionResult]:
        """Build the Txn call for this transaction."""
        success, failure = self.success.queued, self.failure.queued
        request = kv_pb2.TxnRequest(
            database=self._requests.database,
            compare=self._compare,
            success=[queued.command for queued in success],
            failure=[queued.command for queued in failure],
            request_id=self._requests.new_id(),
        )

        def read(response: kv_pb2.TxnResponse) -> TransactionResult:
            results = []
            for queued, value in zip(success if response.succeeded else failure, response.values, strict=True):
                result = python_value(value)
                results.append(result if isinstance(result, RedanError) else queued.read(result))
            return TransactionResult(response.succeeded, results)

        only_reads = all(queued.only_reads for queued in (*success, *failure))
        return Call("Txn", request, read, runs_once=only_reads or request.request_id != "", only_reads=only_reads)
