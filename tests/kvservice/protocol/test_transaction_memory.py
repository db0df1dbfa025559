"""The queue of a MULTI is charged what it holds."""

import tracemalloc

import pytest

from kvservice.node.commands.registry import TABLE
from kvservice.protocol.bulk_strings import leading_commands
from kvservice.protocol.encoding import encode_commands
from kvservice.protocol.transaction import Transaction


@pytest.mark.parametrize("line", [b"PING", b"INCR counter", b"SET key 10"])
def test_queued_commands_hold_little_more_than_they_are_charged(line):
    payload, spec, transaction = encode_commands([line.split()] * 1000), TABLE.spec_for(line.split()), Transaction()
    tracemalloc.start()
    try:
        for args in leading_commands(payload, 0, len(payload))[0]:
            transaction.queue(spec, args)
        held_bytes = tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()
    assert held_bytes <= 1.25 * transaction.bytes
