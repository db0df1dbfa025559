"""Who waits in a group of a stream learns that the stream has expired."""

from __future__ import annotations

import pytest

from kvservice.protocol.reply import ErrorReply
from tests.kvservice.dispatch.leader.test_expired_keys import listen, pass_ticks
from tests.kvservice.process.test_housekeeping import Ticker


@pytest.mark.parametrize("letters", ["", "Ex"], ids=["nobody listens", "somebody listens"])
def test_a_consumer_that_waits_is_told_soon_after_its_stream_has_expired(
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
