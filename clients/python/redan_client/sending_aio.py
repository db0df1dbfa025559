"""Pipelines and transactions as they are sent, for asyncio.

Leaves to others: which commands they hold, and what is sent again (redan_client.batches, transactions).
"""

from __future__ import annotations

from time import monotonic
from typing import TYPE_CHECKING, Any

import grpc

from redan_client.alongside_aio import cancel
from redan_client.batches import Batches, Commands
from redan_client.calls import READ_MODES, ReadMode
from redan_client.connections import Checkout
from redan_client.errors import RedanError, error_of_failure, unless_failed
from redan_client.policy import Attempts
from redan_client.transactions import Expectations, TransactionResult

if TYPE_CHECKING:
    from redan_client.aio import AsyncClient


class AsyncPipeline(Commands):
    """Commands that are sent together; created by AsyncClient.pipeline."""

    def __init__(self, client: AsyncClient, read_mode: ReadMode | None) -> None:
        super().__init__(client._requests)
        self._client = client
        self._read_mode = READ_MODES.checked(read_mode)

    async def execute(self, *, raise_errors: bool = True) -> list[Any]:
        """Send the queued commands and return their results in order; the pipeline is empty afterwards.

        Raises the first error of a command, unless raise_errors is false: then errors are among the results.
        """
        client, batches = self._client, self.take(self._read_mode)
        attempts = client._attempts()
        while (left := batches.left) and batches.is_repeatable:
            address = await client._find(attempts)
            with client._connections.checkout(address, may_wait=True) as checkout:
                await self._send(checkout, batches, attempts)
            if batches.left < left:
                attempts = client._attempts()  # the time limit is one for going on
            if batches.left and (error := batches.last_error) is not None:
                try:
                    await client._pause(attempts, address, error, runs_once=batches.is_repeatable)
                except RedanError:
                    break
        results = batches.results()
        return unless_failed(results) if raise_errors else results

    async def _send(self, checkout: Checkout, batches: Batches, attempts: Attempts) -> None:
        """Send a part of what is left over one stream."""
        try:
            stub = (await self._client._verified(checkout, attempts)).kv
        except RedanError as unsent:
            batches.broke(unsent)
            return
        now = monotonic()
        call = stub.Pipeline(batches.begin(now), timeout=attempts.seconds(now), metadata=checkout.metadata)
        try:
            async for response in call:
                self._client._routes.answered(response.header)
                batches.answered(response)
            batches.ended()
        except (grpc.RpcError, RedanError) as failure:
            batches.broke(error_of_failure(failure))
        finally:
            cancel(call)


class AsyncTransaction(Expectations):
    """Commands that run atomically, depending on conditions on keys; created by AsyncClient.transaction."""

    def __init__(self, client: AsyncClient) -> None:
        super().__init__(client._requests)
        self._client = client

    async def execute(self, *, raise_errors: bool = True) -> TransactionResult:
        """Run the transaction; the result is truthy if all conditions held.

        Raises the first error of a command, unless raise_errors is false: then errors are among the results. The other
        commands have still run.
        """
        result = await self._client._run(self.call())
        if raise_errors:
            unless_failed(result.results)
        return result
