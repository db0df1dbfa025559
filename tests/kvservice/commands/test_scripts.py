"""The same scripts of commands and expected replies run against Redan and against a real redis-server."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.harness.inprocess import InProcess
from tests.harness.oracle import Oracle
from tests.harness.scripts import ALWAYS, SCRIPTS, replies_to, rewritten, scripts_in, server_of, steps_of, words_of

FILES = scripts_in(SCRIPTS)


@pytest.mark.parametrize("path", FILES)
def test_commands_return_replies_recorded_in_transcript_files(ours: InProcess, path: Path) -> None:
    steps = steps_of(path.read_text())
    for step, reply in zip(steps, replies_to(steps, ours), strict=True):
        assert reply == step.expected, f"{path.name}:{step.line_number}"


@pytest.mark.parametrize("path", scripts_in(SCRIPTS, for_their_servers=True))
def test_real_redis_returns_replies_recorded_in_command_transcript_files(path: Path) -> None:
    steps = steps_of(path.read_text())
    with Oracle(server=server_of(path)) as oracle:
        replies = replies_to(steps, oracle)
    for step, reply in zip(steps, replies, strict=True):
        assert reply == step.expected or step.since > oracle.version, f"{path.name}:{step.line_number}"


def test_command_transcript_files_are_found() -> None:
    assert len(FILES) >= 5


def test_transcript_parser_splits_arguments_like_redis_cli() -> None:
    assert words_of(r'SET a "b c" "\x00\xff\n\"\\" ""') == [b"SET", b"a", b"b c", b'\x00\xff\n"\\', b""]


def test_regenerating_transcript_changes_only_expected_replies(ours: InProcess) -> None:
    script = "# Why.\n\n> SET a 1\nwrong\n> MGET a b\n# Then.\n@9.9\n> GET a\nkept\n\n"
    expected = '# Why.\n\n> SET a 1\nOK\n> MGET a b\n1) "1"\n2) (nil)\n# Then.\n@9.9\n> GET a\nkept\n\n'
    assert rewritten(script, ours, (7, 0)) == expected
    assert [step.since for step in steps_of(script)] == [ALWAYS, ALWAYS, (9, 9)]
