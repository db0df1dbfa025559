"""A transaction that adds data is refused as a whole at maxmemory, also if it contains a script."""

import pytest

from kvservice.commands.internal import request_ids, transactions, txn
from kvservice.node.commands.registry import TABLE
from tests.kvservice.search.indexed_node import IndexedNode, plain

SCRIPT = [b"EVAL", b"return 1", b"0"]
FORMS = {
    "forwarded EXEC": lambda specs, commands: transactions.composed(b"", specs, commands),
    "Txn": lambda specs, commands: txn.composed([], specs, commands, []),
    "Txn with an id": lambda specs, commands: request_ids.wrapped(TABLE, b"id", txn.composed([], specs, commands, [])),
}


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize(("write", "is_refused"), [([b"RPUSH", b"new", b"x"], True), ([b"DEL", b"old"], False)])
def test_transaction_with_a_script_is_refused_only_if_it_adds_data(form, write, is_refused):
    node, replies = IndexedNode("SET old 1", "CONFIG SET maxmemory 1"), []
    commands = [write, SCRIPT]
    node.replica.client.ask(0, [FORMS[form]([*map(TABLE.spec_for, commands)], commands)], replies.extend)
    node.until(lambda: replies)
    assert ("OOM" in str(plain(replies)), node.db.key_count) == (is_refused, int(is_refused))


def test_transaction_that_was_queued_before_memory_filled_is_aborted_and_ends_its_watch():
    node = IndexedNode("SET old 1", "WATCH old", "MULTI", "RPUSH new x", SCRIPT)
    watch = node.client.watch
    assert watch in node.machine.leader_watches
    node.say("CONFIG SET maxmemory 1", peer=node.peer())
    assert node.say("EXEC").startswith("EXECABORT Transaction discarded because of: OOM")
    assert node.db.key_count == 1
    node.replica.watches.tidy()
    assert watch not in node.machine.leader_watches
