"""A consumer that is blocked in XREADGROUP learns that its stream has expired."""

from __future__ import annotations

import pytest

from kvservice.keyspace.expiry import expire_slice
from kvservice.protocol.reply import ErrorReply
from kvservice.state_machine.tables.blocked_clients import BlockedClientTable
from tests.kvservice.dispatch.leader.test_expired_keys import listen, pass_ticks
from tests.kvservice.fake_node import Bench, resp
from tests.kvservice.process.test_housekeeping import Ticker
from tests.kvservice.state_machine.snapshot_copies import loaded_from


@pytest.mark.parametrize("letters", ["", "Ex"], ids=["nobody listens", "somebody listens"])
def test_blocked_xreadgroup_receives_nogroup_soon_after_stream_expires(
    monkeypatch: pytest.MonkeyPatch, letters: str
) -> None:
    ticker = Ticker(monkeypatch)
    bench = ticker.bench
    ticker.housekeeping.each_tick.append(bench.replica.blocked.tidy)
    if letters:
        listen(ticker, letters)
    consumer, reader, other = bench.peer(), bench.peer(), bench.peer()
    consumer.db = reader.db = other.db = 3
    bench.run(other, "XGROUP CREATE s g $ MKSTREAM", "XGROUP CREATE stays g $ MKSTREAM", "PEXPIRE s 450")
    assert bench.run(consumer, "XREADGROUP GROUP g ann BLOCK 0 STREAMS stays s > >") == []
    assert bench.run(reader, "XREAD BLOCK 0 STREAMS s $") == []
    assert bench.run(other, "XREADGROUP GROUP g bob BLOCK 0 STREAMS stays >") == []
    entries = len(bench.node.log)
    pass_ticks(ticker, 3)
    assert (consumer.taken(), len(bench.node.log)) == ([], entries)
    pass_ticks(ticker, 4)
    [told] = consumer.taken()
    assert isinstance(told, ErrorReply)
    assert told.text.startswith(b"NOGROUP No such key 's'")
    assert (reader.taken(), other.taken()) == ([], []), "they wait on, as in Redis"
    entries = len(bench.node.log)
    pass_ticks(ticker, 10)
    assert len(bench.node.log) == entries, "the log is told once"


def test_set_over_expired_stream_affects_blocked_clients_same_whether_or_not_it_was_removed() -> None:
    bench = Bench()
    bench.run(bench.peer(), "XGROUP CREATE s g $ MKSTREAM", "PEXPIRE s 100")
    assert bench.run(bench.peer(), "XREADGROUP GROUP g ann BLOCK 0 STREAMS s >") == []
    outcomes = []
    for has_removed in (False, True):
        machine, payload = loaded_from(bench.machine), resp("SET s text")
        machine.begin_entry(machine.index + 1, machine.term, machine.clock.stamp_ms + 200, b"")
        machine.end_entry()
        if has_removed:
            assert expire_slice(machine.databases, machine.clock.stamp_ms, 10) == (1, False)
        machine.begin_entry(machine.index + 1, machine.term, machine.clock.stamp_ms, payload)
        machine.replay(payload)
        machine.end_entry()
        outcomes.append((len(machine.tables.of(BlockedClientTable)), machine.tables.digest))
    assert outcomes[0] == outcomes[1]
