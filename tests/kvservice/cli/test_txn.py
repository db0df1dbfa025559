"""Tests of how `redan ctl txn` parses and executes its input lines."""

from __future__ import annotations

from pathlib import Path
from random import Random

import pytest

from kvservice.cli.program import run_command
from kvservice.cli.typed import unescaped, words_of
from kvservice.settings.printable import escaped, quoted
from tests.kvservice.cli.terminal import Terminal
from tests.kvservice.grpc.local_node import serving


async def test_cli_transaction_runs_success_or_failure_branch_depending_on_condition(
    capsys: pytest.CaptureFixture[str],
) -> None:
    async with serving() as (node, client):
        terminal = Terminal(node.api.address, capsys)
        lines = ("if greeting missing", 'then SET greeting "good bye"', "then incr changes", "else GET greeting")
        assert await terminal.run("txn", *lines) == (
            "as expected\nCOMMAND                REPLY\nSET greeting good bye  OK\nincr changes           1\n"
        )
        assert await terminal.run("txn", *lines, code=1) == (
            "not as expected\nCOMMAND       REPLY\nGET greeting  good bye\n"
        )
        assert (await client.execute(b"GET", b"greeting")).bulk == b"good bye"


@pytest.mark.parametrize(
    ("condition", "holds"),
    [
        ("if b = 5", True),
        ("if b != 5", False),
        ("if b > 4", True),
        ("if b < 4", False),
        ("if b exists", True),
        ("if none missing", True),
        ("if lock jobs = 1", False),
        ("if lock = 5", False),
        ("if version b = 0", False),
        ("if version b != 0", True),
        ("if version none = 0", True),
        ("if version = 5", False),
    ],
)
async def test_cli_transaction_supports_conditions_on_value_existence_lock_and_key_version(
    condition: str, holds: bool, capsys: pytest.CaptureFixture[str]
) -> None:
    async with serving() as (node, client):
        await client.execute(b"SET", b"b", b"5")
        terminal = Terminal(node.api.address, capsys)
        assert await terminal.json("txn", condition, code=int(not holds)) == {"succeeded": holds, "replies": []}


async def test_cli_transaction_condition_on_key_version_holds_until_key_changes(
    capsys: pytest.CaptureFixture[str],
) -> None:
    async with serving() as (node, client):
        await client.execute(b"SET", b"k", b"v")
        await client.execute(b"SADD", b"set", b"m")
        terminal = Terminal(node.api.address, capsys)
        text, other = await terminal.json("get", "k", "set", "--with-version")
        assert (text["value"], other["value"]) == ("v", None)
        shown = await terminal.run("get", "k", "none", "--with-version", code=1)
        assert shown.split() == f"KEY VERSION VALUE k {text['version']} v none 0 (none)".split()
        lines = (f"if version k = {text['version']}", f"if version set = {other['version']}", "then SET k v")
        await terminal.run("txn", *lines)
        await terminal.run("txn", *lines, code=1)


async def test_cli_reads_transaction_from_file_and_prints_replies_as_lossless_json(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "lines"
    file.write_bytes(
        b'# what is there\nthen SET "k\\x00\\xff" \'a"b\'\n\nthen GET "k\\x00\\xff"\nTHEN HSET h \xff 1\n'
        b"then HGETALL h\n"
        b"then GET h\nthen GET none\nthen ZADD z inf m\nthen ZSCORE z m\n"
    )
    async with serving() as (node, _):
        terminal = Terminal(node.api.address, capsys)
        told = await terminal.json("txn", "--file", str(file), code=1)
        assert told["replies"][:4] == ["OK", 'a"b', 1, [[{"base64": "/w=="}, "1"]]]
        assert "wrong kind of value" in told["replies"][4]["error"]
        assert told["replies"][5:] == [None, 1, "inf"]


@pytest.mark.parametrize(
    ("lines", "said"),
    [
        (("set a 1",), "line 1: set is not if, then or else"),
        (("then SET a 1", "if a is 1"), "line 2: if takes KEY = VALUE"),
        (("then",), "line 1: a command is missing after then"),
        (('then SET a "1',), "line 1: a quote is not closed"),
        (('then SET a "1"2',), "line 1: a quote is not closed, or there is no space"),
        (("# nothing",), "there is nothing to do"),
        (("then GET a", "--file", "x"), "lines exclude --file"),
    ],
)
def test_cli_reports_syntax_error_in_transaction_as_usage_error(
    lines: tuple[str, ...], said: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run_command(["ctl", "txn", *lines]) == 2
    assert capsys.readouterr().err.startswith(f"redan: {said}")


def test_output_escaped_by_cli_parses_back_to_original_bytes() -> None:
    for content in (
        bytes(range(256)),
        "ä\x85\xa0\xad\u202e\U000e0001€".encode(),
        b"\\x00\\",
        b'a"b',
        Random(1).randbytes(500),
    ):
        assert unescaped(escaped(content).encode()) == content
        assert words_of(b"%b x" % quoted(content).encode()) == [content, b"x"]


@pytest.mark.parametrize(
    ("line", "words"),
    [
        (rb'SET q "a\u00e9\q\a\b\x41\xg"', [b"SET", b"q", b"au00e9q\a\bAxg"]),
        (rb"SET q 'it\'s \n'", [b"SET", b"q", b"it's \\n"]),
        (b'SET a"b c" \xff\\n ""\r\n', [b"SET", b"ab c", b"\xff\\n", b""]),
        (b"\xef\xbb\xbfGET #1", [b"GET", b"#1"]),
        (b" # it's a comment", []),
    ],
)
def test_typed_line_is_split_as_in_redis_cli(line: bytes, words: list[bytes]) -> None:
    assert words_of(line) == words


def test_typed_line_in_another_encoding_is_rejected() -> None:
    with pytest.raises(ValueError, match="save it as UTF-8"):
        words_of("GET k".encode("utf-16"))
