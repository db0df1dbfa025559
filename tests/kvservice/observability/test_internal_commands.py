"""How MONITOR and the slow log show each internal command."""

import pytest

from kvservice.commands.internal import txn
from kvservice.node.commands.registry import TABLE
from kvservice.observability.shown_commands import as_one_command, client_commands

# By the start of the name: the arguments of a wrapper, and what the slow log shows.
WRAPPERS = {
    "redan.once": (b"id DEL k", b"DEL k"),
    "redan.exec": (b"watch 2 DEL k", b"EXEC DEL k"),
    "redan.import.replay": (b"watch 2 DEL k", b"EXEC DEL k"),
    "redan.import.batch": (b"importer source position 0 2 DEL k", b"EXEC DEL k"),
    "redan.txn": (b"0 1 2 DEL k", b"EXEC DEL k"),
    "redan.wait": (b"wait 0 BLPOP k 0", b"BLPOP k 0"),
    "redan.leader.watch": (b"watch k", b"WATCH k"),
    "redan.look": (b"XREAD STREAMS k $", b"XREAD STREAMS k $"),
    "redan.watch": (b"watch k", b"WATCH k"),
}
# The commands of administration, and those that a node sends by itself or for a command that has been shown.
HIDDEN = """
    backup clients countinslot databases default.user delivered evicted expired give hear hexpired inspect keysinslot
    known lease.access lease.borrow import.close import.open leader.unwatch lease.passed library lock.leave
    needs offer once.answer position restored script sdrained settings shard spopped together unwait unwatch
    once.hold resume time unwatched user users valuedigests voter watched
"""


def test_every_internal_command_has_a_rule_for_whether_and_how_slowlog_shows_it():
    for spec in TABLE.internal_specs:
        name = spec.name.upper().encode()
        args = [name, b"argument"]
        if spec.shown_as is not None:
            [(words, shown)] = [example for start, example in WRAPPERS.items() if spec.name.startswith(start)]
            assert as_one_command(TABLE, [name, *words.split()]) == shown.split(), name
        elif spec.checked_as is not None:
            assert [*client_commands(TABLE, args)] == [args]
        else:
            assert any(f"{spec.name}.".startswith(f"redan.{word}.") for word in HIDDEN.split()), name
            assert ([*client_commands(TABLE, args)], as_one_command(TABLE, args)) == ([], [name])


@pytest.mark.parametrize("wrapper", [[], [b"REDAN.ONCE", b"id"]])
def test_monitor_shows_conditional_transaction_with_its_conditions_and_both_branches(wrapper):
    args = txn.composed([txn.Comparison(txn.EQUAL, b"k", b"v")], [], [[b"GET", b"a"]], [[b"GET", b"b"]])
    shown = [b" ".join(command) for command in client_commands(TABLE, [*wrapper, *args])]
    assert shown == [b"MULTI", b"REDAN.IF k = v", b"GET a", b"REDAN.ELSE", b"GET b", b"EXEC"]
