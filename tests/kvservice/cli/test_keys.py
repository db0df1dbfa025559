"""Tests of the effects, output and exit codes of `redan ctl get|put|del|scan|show`, against an in-process node."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path

import pytest

from kvservice.cli.keys import as_json
from kvservice.cli.program import run_command
from kvservice.grpc.scan import PAGE_BYTES
from kvservice.settings.printable import escaped
from tests.kvservice.cli.terminal import Terminal
from tests.kvservice.grpc.local_node import serving

CLOSED = "127.0.0.1:1"
BINARY = b"\x00\xff\n"
BINARY_ARGUMENT = os.fsdecode(b"\xff\n")


async def test_cli_puts_gets_scans_and_deletes_a_key(capsys: pytest.CaptureFixture[str]) -> None:
    async with serving() as (node, _):
        terminal = Terminal(node.api.address, capsys)
        assert await terminal.run("put", "greeting", "hello world") == "stored\n"
        assert await terminal.run("get", "greeting") == "KEY       VALUE\ngreeting  hello world\n"
        assert await terminal.run("scan", "greet*") == "KEY\ngreeting\n"
        assert await terminal.run("scan", "greet*", "--values") == "KEY       VALUE\ngreeting  hello world\n"
        assert await terminal.run("del", "greeting", "other") == "1 deleted\n"
        assert await terminal.run("get", "greeting", code=1) == "KEY       VALUE\ngreeting  (none)\n"
        assert await terminal.json("get", "a", "b", code=1) == [
            {"key": "a", "key_encoding": "utf-8", "value": None, "value_encoding": None},
            {"key": "b", "key_encoding": "utf-8", "value": None, "value_encoding": None},
        ]
        assert await terminal.json("del", "a") == {"deleted": 0}


async def test_cli_prints_binary_data_escaped_in_tables_and_as_base64_in_json(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "value").write_bytes(BINARY)
    async with serving() as (node, client):
        terminal = Terminal(node.api.address, capsys)
        await terminal.run("put", BINARY_ARGUMENT, "--file", str(tmp_path / "value"))
        assert (await client.execute(b"GET", b"\xff\n")).bulk == BINARY
        assert await terminal.run("get", BINARY_ARGUMENT) == "KEY     VALUE\n\\xff\\n  \\x00\\xff\\n\n"
        expected = {"key": "/wo=", "key_encoding": "base64", "value": "AP8K", "value_encoding": "base64"}
        assert await terminal.json("get", BINARY_ARGUMENT) == [expected]
        assert await terminal.json("scan", "--values") == [{**expected, "value_omitted": False}]


def test_cli_output_escapes_backslashes_and_control_characters_unambiguously() -> None:
    assert escaped(b"a\\n\n\xc3\xa4\xe2\x80\xae\x1b[2J") == "a\\\\n\\nä\\xe2\\x80\\xae\\x1b[2J"
    assert as_json("key", "ä\n".encode()) == {"key": "ä\n", "key_encoding": "utf-8"}


async def test_cli_put_exits_with_code_1_when_condition_fails(capsys: pytest.CaptureFixture[str]) -> None:
    async with serving() as (node, client):
        terminal = Terminal(node.api.address, capsys)
        assert await terminal.run("put", "k", "1", "--if-present", code=1) == "not stored\n"
        assert (await terminal.json("put", "k", "1", "--if-absent", "--ttl", "100"))["stored"] is True
        assert (await terminal.json("put", "k", "2", "--if-absent", code=1))["stored"] is False
        assert 90_000 < (await client.execute(b"PTTL", b"k")).integer <= 100_000


@pytest.mark.parametrize(
    ("command", "table", "elements"),
    [
        ("SET k v", "VALUE\nv\n", [{"value": "v", "value_encoding": "utf-8"}]),
        (
            "HSET k a 1",
            "FIELD  VALUE\na      1\n",
            [{"field": "a", "field_encoding": "utf-8", "value": "1", "value_encoding": "utf-8"}],
        ),
        ("RPUSH k a", "VALUE\na\n", [{"value": "a", "value_encoding": "utf-8"}]),
        ("SADD k a", "MEMBER\na\n", [{"member": "a", "member_encoding": "utf-8"}]),
        (
            "ZADD k 0.5 a inf b",
            "MEMBER  SCORE\na       0.5\nb       inf\n",
            [
                {"member": "a", "member_encoding": "utf-8", "score": 0.5},
                {"member": "b", "member_encoding": "utf-8", "score": "inf"},
            ],
        ),
        (
            "XADD k 1-1 a 1",
            "ID   FIELD  VALUE\n1-1  a      1\n",
            [
                {
                    "id": "1-1",
                    "id_encoding": "utf-8",
                    "field": "a",
                    "field_encoding": "utf-8",
                    "value": "1",
                    "value_encoding": "utf-8",
                }
            ],
        ),
    ],
)
async def test_cli_show_command_prints_contents_of_every_key_type(
    command: str, table: str, elements: list[object], capsys: pytest.CaptureFixture[str]
) -> None:
    async with serving() as (node, client):
        terminal = Terminal(node.api.address, capsys)
        await terminal.run("show", "k", code=1)
        await client.execute(*command.encode().split())
        assert await terminal.run("show", "k") == table
        assert (await terminal.json("show", "k"))["elements"] == elements


async def test_cli_show_command_prints_ttls_of_hash_fields(capsys: pytest.CaptureFixture[str]) -> None:
    async with serving() as (node, client):
        terminal = Terminal(node.api.address, capsys)
        await client.execute(b"HSET", b"k", b"a", b"1", b"b", b"2")
        await client.execute(b"HEXPIRE", b"k", b"9000", b"FIELDS", b"1", b"b")
        assert (await terminal.run("show", "k")).split()[:6] == ["FIELD", "VALUE", "TTL", "a", "1", "inf"]
        ttls = [element["ttl"] for element in (await terminal.json("show", "k"))["elements"]]
        assert ttls == ["inf", pytest.approx(8500, abs=500)]


async def test_cli_show_exits_with_4_if_user_may_not_read_ttls_of_fields(capsys: pytest.CaptureFixture[str]) -> None:
    async with serving() as (node, client):
        await client.execute(b"HSET", b"k", b"a", b"1")
        await client.execute(b"ACL", b"SETUSER", b"default", b"-hpttl")
        for output in ("table", "json", "raw"):
            assert "HPTTL" in await Terminal(node.api.address, capsys).run("show", "k", "-o", output, code=4)


async def test_cli_show_command_truncates_list_at_requested_limit(capsys: pytest.CaptureFixture[str]) -> None:
    async with serving() as (node, client):
        await client.execute(b"RPUSH", b"k", *(b"%d" % number for number in range(5)))
        terminal = Terminal(node.api.address, capsys)
        assert len((await terminal.json("show", "k", "--limit", "2"))["elements"]) == 2
        assert len((await terminal.json("show", "k", "--limit", "0"))["elements"]) == 5


async def test_cli_scan_uses_selected_database_and_warns_when_limit_truncates_output(
    capsys: pytest.CaptureFixture[str],
) -> None:
    async with serving() as (node, _):
        terminal = Terminal(node.api.address, capsys)
        for number in range(5):
            await terminal.run("put", f"k{number}", "v", "--database", "3")
        assert await terminal.json("scan") == []
        assert len(await terminal.json("scan", "--database", "3", "--limit", "0")) == 5
        ended = await asyncio.to_thread(
            run_command, ["ctl", "scan", "--database", "3", "--limit", "2", "--endpoint", str(node.api.address)]
        )
        shown = capsys.readouterr()
        assert (ended, len(shown.out.splitlines())) == (0, 3)
        assert shown.err == "redan: there are more than 2 keys; --limit 0 lists all\n"


async def test_cli_get_reports_authentication_and_database_errors(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "password").write_text("secret\n")
    async with serving(requirepass="secret") as (node, _):
        terminal = Terminal(node.api.address, capsys)
        password = ("--password-file", str(tmp_path / "password"))
        assert await terminal.run("get", "k", code=1) == "redan: Authentication required.\n"
        assert await terminal.run("put", "k", "v", *password) == "stored\n"
        said = await terminal.run("get", "k", "--database", "16", *password, code=1)
        assert said.startswith("redan: database: 16 is out of range")


def test_cli_get_command_names_unreachable_endpoint_in_its_error(capsys: pytest.CaptureFixture[str]) -> None:
    assert run_command(["ctl", "get", "k", "--timeout", "0.3", "--endpoint", CLOSED]) == 1
    said = capsys.readouterr().err
    assert said.startswith(f"redan: no node at {CLOSED} (connection refused)")
    assert said.count("\n") == 1


@pytest.mark.parametrize(
    "arguments",
    [
        ("get",),
        ("get", "k", "--endpoint", "nowhere"),
        ("put", "k"),
        ("put", "k", "v", "--file", "f"),
        *(("put", "k", "v", "--ttl", ttl) for ttl in ("0", "-1", "0.0001", "inf", "-inf", "nan", "1e20", "much")),
        ("put", "k", "v", "--if-absent", "--if-present"),
        ("put", "k", "--file", "/nowhere/at/all"),
        ("scan", "--limit", "-1"),
        ("get", "k", "--password-file", "/nowhere/at/all"),
    ],
)
def test_cli_key_commands_exit_with_code_2_on_invalid_arguments(
    arguments: tuple[str, ...], capsys: pytest.CaptureFixture[str]
) -> None:
    assert run_command(["ctl", *arguments]) == 2
    assert capsys.readouterr().err


@pytest.mark.parametrize("ttl", ["inf", "1e+20", "0"])
def test_cli_put_rejects_invalid_ttl_and_prints_allowed_range(ttl: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert run_command(["ctl", "put", "k", "v", "--ttl", ttl]) == 2
    said = " ".join(capsys.readouterr().err.split())
    assert f"'{ttl}' is out of range; it must be from 1ms to 3652500d" in said


FILLINGS = {
    "scan": [b"MSET", *(b"k%d" % (number // 2) for number in range(3000))],
    "range": [b"MSET", *(b"k%d" % (number // 2) for number in range(3000))],
    "show list": [b"RPUSH", b"list", *(b"%d" % number for number in range(1500))],
    "show set": [b"SADD", b"set", *(b"%d" % number for number in range(1500))],
    "show hash": [b"HSET", b"hash", *(b"%d" % number for number in range(3000))],
    "show zset": [b"ZADD", b"zset", *(b"%d" % number for number in range(3000))],
    "show stream": [b"XADD", b"stream", b"*", *(b"%d" % number for number in range(3000))],
}


@pytest.mark.parametrize("command", FILLINGS)
async def test_cli_cuts_only_tables_and_then_exits_with_code_4(
    command: str, capsys: pytest.CaptureFixture[str]
) -> None:
    async with serving() as (node, client):
        await client.execute(*FILLINGS[command])
        terminal, words = Terminal(node.api.address, capsys), command.split()
        document = await terminal.json(*words)
        assert len(document["elements"] if words[0] == "show" else document) == 1500
        raw = await terminal.run(*words, "-o", "raw")
        assert len(raw.splitlines()) in (1500, 3000, 4500)
        assert "more than 1000" in await terminal.run(*words, code=4)
        for limit in (1000, 1500):
            assert len((await terminal.run(*words, "--limit", str(limit))).splitlines()) == 1 + limit


@pytest.mark.parametrize("command", ["scan --values", "range"])
async def test_cli_reads_values_that_do_not_fit_into_a_page_except_for_a_table(
    command: str, capsys: pytest.CaptureFixture[str]
) -> None:
    value = "v" * (PAGE_BYTES + 1)
    async with serving() as (node, client):
        await client.execute(b"SETRANGE", b"k", b"0", value[: len(value) // 2].encode())
        await client.execute(b"APPEND", b"k", value[len(value) // 2 :].encode())
        terminal, words = Terminal(node.api.address, capsys), command.split()
        assert [entry["value"] == value for entry in await terminal.json(*words)] == [True]
        assert len(await terminal.run(*words, "-o", "raw")) == len(f"k\n{value}\n")
        assert "too long for a table" in await terminal.run(*words, code=4)
