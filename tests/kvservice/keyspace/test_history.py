"""The history of changes: what it keeps, and that the compiled module keeps what Python does."""

from __future__ import annotations

from unittest.mock import patch

import pytest

from kvservice.commands.news import WATCH
from kvservice.keyspace import history
from kvservice.keyspace.history import CHANGE_BYTES, SPARE_MIN, TEXT_BYTES_MAX, History, Other
from tests.kvservice.commands.hearing import Hearing, conversation
from tests.kvservice.commands.twins import in_python


def watched(kind: type[History] = History) -> tuple[Hearing, History]:
    with patch("kvservice.keyspace.news.History", kind):
        hearing = Hearing("")
    hearing.apply([WATCH])
    return hearing, hearing.machine.news.history


def test_the_oldest_changes_go_when_there_is_no_room() -> None:
    hearing, kept = watched()
    kept.bytes_max = 10 * (CHANGE_BYTES + len(b"key") + 2 * len(b"text"))
    hearing.apply(*[[b"SET", b"key", b"text"]] * 3 * SPARE_MIN)
    assert (len(kept), kept.bytes_used) == (10, kept.bytes_max)
    assert kept.first == (hearing.machine.index, 3 * SPARE_MIN - 10)
    assert kept.since(kept.first, 1)[0].position == kept.first
    assert sum(change is not None for change in kept._changes) == 10, "what is dropped takes no memory"
    assert len(kept._changes) <= SPARE_MIN + 10


def test_a_long_string_is_known_by_its_type_only() -> None:
    hearing, kept = watched()
    hearing.apply([b"SET", b"k", bytes(TEXT_BYTES_MAX)], [b"SET", b"k", bytes(TEXT_BYTES_MAX + 1)])
    last = kept.since(kept.first, 2)[1]
    assert (last.before, last.now) == (bytes(TEXT_BYTES_MAX), Other(b"string"))


@pytest.mark.skipif(history.Recorder is history.RecorderInPython, reason="the module is not compiled, or not wanted")
def test_the_compiled_module_keeps_what_python_keeps() -> None:
    both = [watched(), watched(in_python(history).History)]
    for _, kept in both:
        kept.bytes_max = 20_000
    calls = conversation(5, 1000)
    for at in range(0, len(calls), 5):
        states = []
        for hearing, kept in both:
            machine = hearing.machine
            machine.begin_entry(machine.index + 1, 1, hearing.now_ms + 1000 * at, b"")
            for number, call in enumerate(calls[at : at + 5]):
                machine.context.db = machine.databases[number // 4]
                machine.context.call(call)
            machine.end_entry()
            states.append((kept.first, kept.bytes_used, kept.since(kept.first, len(kept))))
        assert states[0] == states[1], calls[at : at + 5]
    assert both[0][1].first[0] > 100, "changes were kept and dropped"
