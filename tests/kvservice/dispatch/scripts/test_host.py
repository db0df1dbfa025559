"""Tests of the services that a node provides to scripts."""

from __future__ import annotations

import io
import json
from collections.abc import Iterator

import pytest

from kvservice.dispatch.scripts.host import WORDS_MAX, log_words
from kvservice.observability.logs import configure


@pytest.fixture
def stream() -> Iterator[io.StringIO]:
    stream = io.StringIO()
    configure(node="n1", level="info", form="json", stream=stream)
    yield stream
    configure(node="", level="warning", form="json")


def test_script_log_message_keeps_its_level_and_is_truncated(stream: io.StringIO) -> None:
    for level in range(4):
        log_words(level, b"%d\xff" % level + b"x" * WORDS_MAX)
    lines = [json.loads(line) for line in stream.getvalue().splitlines()]
    assert [(line["event"], line["level"], line["text"][:5]) for line in lines] == [
        ("script_logged", "info", "2\\xff"),
        ("script_logged", "warning", "3\\xff"),
    ]
    assert all(len(line["text"]) < WORDS_MAX + 10 for line in lines)
