"""Planted bugs at the points where Python takes commands over from the compiled front."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from unittest.mock import patch

from kvservice.assembly.replica import ReplicaParts
from kvservice.dispatch.batch import Batch, Call
from kvservice.dispatch.clients.blocked import BlockedClients
from kvservice.dispatch.connections import Connections
from kvservice.dispatch.execution import unfolding
from kvservice.dispatch.router import Router
from kvservice.protocol.table import CommandTable
from tests.simulation.planted_between_paths import edited
from tests.simulation.planted_in_shards import rewritten


@contextmanager
def retries_a_refused_command_batch_twice() -> Iterator[None]:
    """The writes of a command batch that was not appended are retried as calls, and once more without a reply."""
    replicas: dict[Router, ReplicaParts] = {}
    unfolded: list[Call] = []
    make, unfold, try_again = ReplicaParts.__init__, Batch.unfold, Router._try_again

    def make_and_note(replica: ReplicaParts, *arguments: object) -> None:
        make(replica, *arguments)
        replicas[replica.router] = replica

    def unfold_and_note(batch: Batch, table: CommandTable) -> None:
        before = [*map(id, batch.calls)]
        unfold(batch, table)
        unfolded.extend(call for call in batch.calls if id(call) not in before)

    def try_twice(router: Router, calls: list[Call], wait_s: float | None = None) -> None:
        replica = replicas[router]
        for call in [call for call in calls if any(call is each for each in unfolded)]:
            if writes := [args for spec, args in zip(call.specs, call.commands, strict=True) if spec.is_write]:
                replica.timers.after(0.05, partial(replica.client.ask, call.db, writes, list.clear))
        try_again(router, calls, wait_s)

    with (
        patch.object(ReplicaParts, "__init__", make_and_note),
        patch.object(Batch, "unfold", unfold_and_note),
        patch.object(Router, "_try_again", try_twice),
    ):
        yield


@contextmanager
def loses_a_command_of_an_unfolded_transaction() -> Iterator[None]:
    """A transaction from the front lacks its last command when Python runs it."""
    with rewritten(unfolding.unfolded, 'b"", specs[first:], result[first:])', 'b"", specs[first:], result[first:-1])'):
        yield


@contextmanager
def drops_a_pop_at_its_handover() -> Iterator[None]:
    """A pop of the front that has to block is not among the clients that get what their waits are served."""
    with edited(BlockedClients, "adopt", "self._clients[client.name] = client", "client"):
        yield


@contextmanager
def lets_later_input_overtake_the_rest_of_a_divided_pipeline() -> Iterator[None]:
    """What does not fit into a part waits behind the commands that have arrived since."""
    with edited(
        Connections, "_submit_part", "backlog.appendleft(commands[count:])", "backlog.append(commands[count:])"
    ):
        yield
