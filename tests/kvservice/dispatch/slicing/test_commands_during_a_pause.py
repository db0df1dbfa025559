"""Commands without keys, such as PING, run while a long entry is half applied. They must not disturb that entry."""

import pytest

from kvservice.node.commands.registry import TABLE
from kvservice.protocol.reply import ErrorReply
from replication.core.messages import Entry, EntryKind
from tests.kvservice.commands.long_calls import short
from tests.kvservice.dispatch.slicing.long_work import (
    AHEAD,
    IN_THE_ENTRY,
    NAMES,
    UNLIKE_REDIS,
    next_slices,
    pausing_node,
)
from tests.kvservice.fake_node import START_MS, resp

WITHOUT_KEYS = ["PING", "ECHO text", "TIME"]
BLOCKING = [
    "BLMOVE to moved LEFT LEFT 0",
    "BLMPOP 0 1 to LEFT COUNT 99999",
    "BLPOP moved 0",
    "BZPOPMIN to 0",
    "XREADGROUP GROUP busy cy BLOCK 0 CLAIM 60000 STREAMS stream >",
]
WRITES = [line for line in [*AHEAD, *IN_THE_ENTRY, *UNLIKE_REDIS] if TABLE.spec_for(line.encode().split()).is_write]


def follower_applies(lines, between_slices):
    """Apply an entry on a follower with blocked clients. Return the follower and the replies to those clients."""
    node = pausing_node()
    node.replica.runner.wall_clock_ms = lambda: START_MS
    waiters = [node.peer() for _ in BLOCKING]
    for waiter, line in zip(waiters, BLOCKING, strict=True):
        node.send(waiter, line)
        node.turn()
        node.commit()
        while node.machine.is_paused:
            next_slices(node)
    node.lead("n2", 2)
    node.driver.reads_at_once = False
    entry = Entry(2, node.machine.index + 1, EntryKind.COMMANDS, START_MS, resp(*lines))
    assert node.replica.runner.apply(entry, None)
    other = node.peer()
    while node.machine.is_paused:
        for line in between_slices:
            node.send(other, line)
            [reply] = other.taken()
            assert not isinstance(reply, ErrorReply)
        next_slices(node)
    return node, [waiter.taken() for waiter in waiters]


def test_list_of_commands_without_keys_is_complete():
    names = {
        spec.name for spec in TABLE.by_name.values() if spec.is_data and not (spec.needs_leader or spec.subcommands)
    }
    assert names - {"pfselftest"} == {line.split()[0].lower() for line in WITHOUT_KEYS}


@pytest.mark.slow
@pytest.mark.parametrize("line", WRITES, ids=short)
def test_ping_during_a_long_write_changes_neither_the_data_nor_what_blocked_clients_get(line):
    (pinged, replies), (quiet, expected) = follower_applies([line], WITHOUT_KEYS), follower_applies([line], [])
    assert replies == expected
    assert pinged.machine.is_equal(quiet.machine)


def test_ping_during_a_long_write_does_not_count_the_errors_of_another_nodes_client():
    node, _replies = follower_applies(["INCR list", f"DEL {NAMES}"], WITHOUT_KEYS)
    assert not node.replica.stats.errors
