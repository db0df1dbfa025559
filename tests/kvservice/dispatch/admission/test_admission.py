"""Tests of the order in which a command is checked before it runs, and of the error texts."""

from __future__ import annotations

import pytest

from kvservice.dispatch.admission.rules import refusal
from kvservice.errors import Loading, RedanError
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.table import unknown_command
from replication.feature_level import NEWEST_LEVEL
from tests.kvservice.fake_node import Peer

KEY_BYTES_MAX = 8


def refused(line: str, *, authenticated: bool = True, node: RedanError | None = None) -> str:
    """Return the error line of a command, or an empty one."""
    args = line.encode().split()
    spec = TABLE.find(args[0])
    assert spec is not None
    peer = Peer(1)
    peer.authenticated = authenticated
    error = refusal(TABLE, spec, args, peer, node, KEY_BYTES_MAX, NEWEST_LEVEL)
    return "" if error is None else error.line


@pytest.mark.parametrize(
    ("line", "authenticated", "is_loading", "prefix"),
    [
        ("GET", False, True, "ERR wrong number of arguments for 'get' command"),
        ("GET a b", False, True, "ERR wrong number of arguments for 'get' command"),
        ("GET waytoolongkey", False, True, "NOAUTH"),
        ("GET waytoolongkey", True, True, "LOADING"),
        ("GET waytoolongkey", True, False, "ERR key is 13 bytes long, allowed are 0..8 (key-bytes-max)"),
        ("GET short", True, False, ""),
        ("AUTH x", False, True, ""),
        ("HELLO", False, True, ""),
        ("PING", False, False, "NOAUTH"),
        ("INFO", True, True, ""),
        ("MSET a 1 waytoolongkey 2", True, False, "ERR key is 13"),
        ("MSET a waytoolongvalue", True, False, ""),
    ],
)
def test_command_with_several_errors_reports_the_same_one_as_redis(
    line: str, authenticated: bool, is_loading: bool, prefix: str
) -> None:
    told = refused(line, authenticated=authenticated, node=Loading() if is_loading else None)
    assert told.startswith(prefix)
    assert bool(told) == bool(prefix)


@pytest.mark.parametrize(
    ("args", "line"),
    [
        ([b"nope"], "ERR unknown command 'nope', with args beginning with: "),
        ([b"nope", b"a", b"b c"], "ERR unknown command 'nope', with args beginning with: 'a' 'b c' "),
        ([b"no\r\npe", b"a\nb"], "ERR unknown command 'no  pe', with args beginning with: 'a b' "),
    ],
)
def test_unknown_command_error_echoes_arguments_on_one_line(args: list[bytes], line: str) -> None:
    assert unknown_command(args).line == line


def test_unknown_command_error_truncates_long_arguments() -> None:
    line = unknown_command([b"n" * 5000, b"a" * 100, b"b" * 5000, b"c" * 5000]).line
    assert len(line) < 400
    assert "'" + "n" * 128 + "'" in line
    assert "a" * 100 in line
    assert "c" not in line.replace("command", "")


def test_unknown_command_error_preserves_non_utf8_bytes() -> None:
    assert unknown_command([b"\xff\xfe"]).line.encode("utf-8", "surrogateescape").find(b"'\xff\xfe'") > 0
