"""The watchers of the benchmark notice a change that is missing, comes twice or is out of order."""

from __future__ import annotations

from bench.lib.watch_streams import WatchStream
from redan.kv.v1 import kv_pb2


def summary_of(*responses: str, frame_bytes: int = 1000) -> tuple[int, int]:
    """Return what a stream keeps of responses; each letter is the key of a change."""
    stream, sent = WatchStream(), b""
    for index, keys in enumerate(responses):
        head = kv_pb2.WatchResponse(header={"index": index}, next={"index": index})
        changes = kv_pb2.WatchResponse(changes=[{"key": key.encode()} for key in keys])
        message = head.SerializeToString() + changes.SerializeToString()
        sent += b"\0" + len(message).to_bytes(4, "big") + message
    for at in range(0, len(sent), frame_bytes):
        stream.take(sent[at : at + frame_bytes])
    assert stream.responses == len(responses)
    return stream.summary


def test_summary_of_key_change_benchmark_does_not_depend_on_how_responses_are_split() -> None:
    assert summary_of("abc") == summary_of("", "a", "bc") == summary_of("ab", "", "c", frame_bytes=3)


def test_key_change_benchmark_detects_missing_duplicate_or_reordered_changes() -> None:
    assert len({summary_of(*responses) for responses in (["abc"], ["ac"], ["ab", "bc"], ["acb"])}) == 4
