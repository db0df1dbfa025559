"""Planted bugs that a release had: something that belongs to one node affects the replicated state."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch

from kvservice.commands.internal import request_ids
from kvservice.dispatch.expiry.key_upkeep import KeyUpkeep
from kvservice.state_machine.context import Context
from tests.simulation.planted_between_paths import edited
from tests.simulation.planted_in_shards import rewritten


@contextmanager
def expires_keys_inside_a_paused_entry() -> Iterator[None]:
    """Expiry that continues in a later turn does not check whether an entry has paused meanwhile."""
    with edited(KeyUpkeep, "_remove_expired", "not self._may_expire()", "False"):
        yield


@contextmanager
def remembers_what_each_node_has_read() -> Iterator[None]:
    """Every node runs the DBSIZE in a Txn with a request id, and keeps its own reply for the retry."""
    with rewritten(request_ids.wrapped, "table.spec_for(each).reads_node_state", "False"):
        yield


@contextmanager
def applies_entries_by_its_own_databases() -> Iterator[None]:
    """SWAPDB, MOVE and COPY check a database against the setting of the node that applies them."""
    with patch.object(Context, "database_count", property(lambda context: len(context.databases))):
        yield


@contextmanager
def replays_entries_by_new_databases() -> Iterator[None]:
    """The same on a single node, which is started with another setting."""
    with applies_entries_by_its_own_databases():
        yield
