"""A consumer that is blocked in XREADGROUP learns that its stream has expired."""

from __future__ import annotations

import pytest

from kvservice.keyspace.expiry import expire_slice
from kvservice.protocol.reply import ErrorReply
from kvservice.state_machine.tables.blocked_clients import BlockedClientTable
from tests.kvservice.dispatch.expiry.test_expired_keys import listen, pass_ticks
from tests.kvservice.fake_node import FakeNode, resp
from tests.kvservice.process.test_housekeeping import Ticker
from tests.kvservice.state_machine.snapshot_copies import loaded_from


@pytest.mark.parametrize("letters", ["", "Ex"], ids=["nobody listens", "somebody listens"])
def test_blocked_xreadgroup_receives_nogroup_soon_after_stream_expires(
    monkeypatch: pytest.MonkeyPatch, letters: str
) -> None:
    ticker = Ticker(monkeypatch)
    node = ticker.node
    if letters:
        listen(ticker, letters)
    consumer, reader, other = node.peer(), node.peer(), node.peer()
    consumer.db = reader.db = other.db = 3
    node.run(other, "XGROUP CREATE s g $ MKSTREAM", "XGROUP CREATE stays g $ MKSTREAM", "PEXPIRE s 450")
    assert node.run(consumer, "XREADGROUP GROUP g ann BLOCK 0 STREAMS stays s > >") == []
    assert node.run(reader, "XREAD BLOCK 0 STREAMS s $") == []
    assert node.run(other, "XREADGROUP GROUP g bob BLOCK 0 STREAMS stays >") == []
    entries = len(node.driver.log)
    pass_ticks(ticker, 3)
    assert (consumer.taken(), len(node.driver.log)) == ([], entries)
    pass_ticks(ticker, 4)
    [told] = consumer.taken()
    assert isinstance(told, ErrorReply)
    assert told.text.startswith(b"NOGROUP No such key 's'")
    assert (reader.taken(), other.taken()) == ([], []), "they wait on, as in Redis"
    entries = len(node.driver.log)
    pass_ticks(ticker, 10)
    assert len(node.driver.log) == entries, "the log is told once"


def test_overwriting_expired_stream_affects_blocked_clients_the_same_before_and_after_its_cleanup() -> None:
    node = FakeNode()
    node.run(node.peer(), "XGROUP CREATE s g $ MKSTREAM", "PEXPIRE s 100")
    assert node.run(node.peer(), "XREADGROUP GROUP g ann BLOCK 0 STREAMS s >") == []
    outcomes = []
    for has_removed in (False, True):
        machine, payload = loaded_from(node.machine), resp("SET s text")
        machine.begin_entry(machine.index + 1, machine.term, machine.clock.stamp_ms + 200, b"")
        machine.end_entry()
        if has_removed:
            assert expire_slice(machine.databases, machine.clock.stamp_ms, 10) == (1, False)
        machine.begin_entry(machine.index + 1, machine.term, machine.clock.stamp_ms, payload)
        machine.replay(payload)
        machine.end_entry()
        outcomes.append((len(machine.tables.of(BlockedClientTable)), machine.tables.digest))
    assert outcomes[0] == outcomes[1]
