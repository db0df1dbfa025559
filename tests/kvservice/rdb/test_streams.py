"""Streams that Redis loads although they are not as it usually writes them, and the types of Redis 8."""

from __future__ import annotations

import pytest

from kvservice.commands.generic.dump import FOOTER_BYTES, payload_of
from kvservice.rdb.file import VALUES
from kvservice.rdb.streams import STREAM_7_0, STREAM_8_6, STREAM_8_8, stream_of, stream_pieces
from kvservice.rdb.strings import BadPayload
from kvservice.structures import Stream
from tests.harness.inprocess import InProcess
from tests.harness.oracle import Oracle
from tests.harness.resp2 import bulk_of

ENTRIES = ["XADD s 1 f a", "XADD s 2 f b", "XADD s 3 f c"]
RANGE = [[b"XRANGE", b"s", b"-", b"+"]]
NEWER = [*ENTRIES, "XGROUP CREATE s g 0", "XREADGROUP GROUP g c STREAMS s >", "XADD s IDMP p i * f d"]


def calls(lines: list[str]) -> list[list[bytes]]:
    return [line.encode().split() for line in lines]


def holding(body: bytes) -> InProcess:
    """Return a server with the stream of a body that the earlier releases refused."""
    with pytest.raises(BadPayload):
        stream_of(body, 2)
    assert VALUES[body[0]](body, 1) == len(body)
    ours = InProcess()
    ours.databases[0].set(b"s", stream_of(body, 3))
    return ours


def made_by(lines: list[str]) -> Stream:
    ours = InProcess()
    ours.send(calls(lines))
    return ours.databases[0].get(b"s")


@pytest.mark.parametrize(
    "lines",
    [
        ["XDEL s 3", "XTRIM s MINID 3"],
        ["CONFIG SET stream-node-max-entries 3", "XADD s 4 f d", "XDEL s 3", "XTRIM s MINID 3"],
        ["XSETID s 3 ENTRIESADDED 9223372036854775807", "XADD s 4 f d"],
        ["XGROUP CREATE s g 0", "XCLAIM s g c 0 1 FORCE RETRYCOUNT 9223372036854775807", "XCLAIM s g c 0 1"],
    ],
    ids=["an empty node", "an empty node before another", "entries-added overflows", "a delivery count overflows"],
)
def test_unusual_rdb_streams_written_by_redis_load_with_same_entries(lines: list[str]) -> None:
    with Oracle() as redis:
        *_, dumped, entries = redis.send([*calls([*ENTRIES, *lines, "DUMP s"]), *RANGE])
    assert holding(bulk_of(dumped)[:-FOOTER_BYTES]).send(RANGE) == [entries]


def test_stream_with_wrong_length_in_rdb_file_is_loaded_with_its_actual_length() -> None:
    *nodes, state = stream_pieces(made_by(ENTRIES))
    body = b"".join([*nodes, b"\x05", state[1:]])
    with Oracle() as redis:
        restored, entries = redis.send([[b"RESTORE", b"s", b"0", payload_of(body)], *RANGE])
    ours = holding(body)
    assert (restored, ours.send(RANGE), ours.say("XLEN s")) == (b"+OK\r\n", [entries], 3)


def test_rdb_stream_type_27_preserves_nacked_entries_and_idempotent_ids() -> None:
    stream = made_by([*NEWER, "XNACK s g FATAL IDS 2 3 1"])
    body = b"".join(stream_pieces(stream))
    assert body[0] == STREAM_8_8
    assert holding(body).databases[0].get(b"s").items() == stream.items()
    for at in range(1, len(body)):
        for damaged in (body[:at], body[:at] + bytes((body[at] ^ 1,)) + body[at + 1 :]):
            try:
                stream_of(damaged, 3).items()
            except BadPayload:
                continue


def test_rdb_stream_type_26_loads_like_type_27_without_nacked_entries() -> None:
    stream = made_by(NEWER)
    pieces = [*stream_pieces(stream)]
    pieces.remove(b"\x00")
    body = bytes((STREAM_8_6,)) + b"".join(pieces)[1:]
    assert holding(body).databases[0].get(b"s").items() == stream.items()


def test_stream_dumped_for_redis_7_keeps_nacked_entries_claimable() -> None:
    body = b"".join(stream_pieces(made_by([*NEWER, "XNACK s g FAIL IDS 1 2"]), portable=True))
    with Oracle() as redis:
        claim = calls(["XAUTOCLAIM s g other 1500000000000 0 JUSTID"])
        restored, claimed = redis.send([[b"RESTORE", b"s", b"0", payload_of(body)], *claim])
    assert (body[0], restored) == (STREAM_7_0, b"+OK\r\n")
    assert claimed == b"*3\r\n$3\r\n0-0\r\n*1\r\n$3\r\n2-0\r\n*0\r\n"
