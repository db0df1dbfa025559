"""Writing to the log stream never blocks, whatever its reader does."""

import fcntl
import json
import logging
import os
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple, TextIO, cast

import pytest

from kvservice.observability.log_stream import WAITING_CHARACTERS_MAX, LogStream
from kvservice.observability.logs import configure

WAIT_SECONDS = 30.0
LINE = "x" * 999 + "\n"


class Pipe(NamedTuple):
    reader: int
    writer: int


@pytest.fixture
def pipe() -> Iterator[Pipe]:
    ends = Pipe(*os.pipe())
    yield ends
    for end in ends:
        os.close(end)


@pytest.fixture
def root_log() -> Iterator[None]:
    root = logging.getLogger()
    handlers, level = root.handlers[:], root.level
    yield
    configure(node="", level="warning", form="json")
    root.handlers[:] = handlers
    root.setLevel(level)


def lines_until(reader: int, end: bytes) -> list[bytes]:
    """Read whole lines until one holds ``end``."""
    text = b""
    while not (text.endswith(b"\n") and end in text.splitlines()[-1]):
        text += os.read(reader, 1 << 20)
    return text.splitlines(keepends=True)


def test_unread_log_lines_are_buffered_up_to_limit_then_dropped_and_counted(pipe: Pipe, root_log: None) -> None:
    stream = LogStream(pipe.writer)
    configure(node="n1", level="info", form="json", stream=cast(TextIO, stream))
    count = 2 * WAITING_CHARACTERS_MAX // len(LINE)
    for _ in range(count):
        stream.write(LINE)
    assert not stream.finish(0), "nobody has read, and still all was written"
    *lines, last = lines_until(pipe.reader, b"log_lines_dropped")
    assert set(lines) == {LINE.encode()}
    assert len(lines) >= WAITING_CHARACTERS_MAX // len(LINE)
    told = json.loads(last)
    assert (told["event"], told["count"]) == ("log_lines_dropped", count - len(lines))
    assert stream.lines_dropped == count - len(lines)


def test_log_lines_stay_whole_and_ordered_through_non_blocking_pipe(pipe: Pipe) -> None:
    fcntl.fcntl(pipe.writer, fcntl.F_SETFL, os.O_NONBLOCK)
    stream = LogStream(pipe.writer)
    for number in range(500):
        stream.write(f"{number} {LINE}")
    assert lines_until(pipe.reader, b"499 ") == [f"{number} {LINE}".encode() for number in range(500)]


def test_log_stream_drops_lines_on_full_disk_or_closed_pipe_without_failing(pipe: Pipe) -> None:
    with Path("/dev/full").open("wb") as full:
        stream = LogStream(full.fileno())
        stream.write(LINE)
        assert stream.finish(WAIT_SECONDS)
        assert stream.lines_dropped == 1
    reader, writer = os.pipe()
    os.close(reader)
    stream = LogStream(writer)
    stream.write(LINE)
    assert stream.finish(WAIT_SECONDS)
    assert stream.lines_dropped == 1
    os.close(writer)
