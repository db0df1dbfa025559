"""`redan ctl range`, `watch` and `del --prefix` against a node in this process."""

from __future__ import annotations

import json

import pytest

from kvservice.cli import keys
from kvservice.cli.program import run_command
from redan.kv.v1 import kv_pb2
from tests.kvservice.cli.terminal import Terminal
from tests.kvservice.grpc.local_node import Client, serving


async def store(client: Client, *names: bytes) -> None:
    entries = [kv_pb2.KeyValue(key=name, value=b"v") for name in names]
    await client.kv.MultiSet(kv_pb2.MultiSetRequest(entries=entries))


async def test_cli_range_command_lists_keys_in_sorted_order(capsys: pytest.CaptureFixture[str]) -> None:
    async with serving() as (node, client):
        terminal = Terminal(node.api.address, capsys)
        await store(client, b"b:2", b"b:1", b"a", b"c\x00\xff")
        await client.execute(b"RPUSH", b"b:3", b"x")
        assert await terminal.run("range", "b:") == "KEY  VALUE\nb:1  v\nb:2  v\nb:3  (list)\n"
        assert await terminal.run("range", "--reverse", "--keys-only", "--to", "b:2") == "KEY\nb:1\na\n"
        assert await terminal.run("range", r"c\x00", "--escapes") == "KEY        VALUE\nc\\x00\\xff  v\n"
        [entry] = await terminal.json("range", "--from", "b:3", "--to", "c")
        assert entry["key"] == "b:3"
        assert (entry["type"], entry["value"], entry["value_omitted"]) == ("list", None, False)
        assert len(await terminal.json("range", "--limit", "2")) == 2


async def test_cli_deletes_all_keys_with_given_prefix_across_several_batches(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kvservice.commands.internal.key_ranges.DELETED_MAX", 10)
    monkeypatch.setattr(keys, "STEP_KEYS", 10)
    async with serving() as (node, client):
        terminal = Terminal(node.api.address, capsys)
        await store(client, b"a", b"b", *(b"a:%d" % number for number in range(25)))
        assert await terminal.run("del", "--prefix", "a:1") == "11 deleted\n"
        assert await terminal.run("del", "--prefix", "a:") == "14 deleted\n"
        assert await terminal.json("del", "--prefix", "a:") == {"deleted": 0}
        assert (await client.execute(b"DBSIZE")).integer == 2


async def test_cli_watch_prints_key_changes_after_given_log_position(capsys: pytest.CaptureFixture[str]) -> None:
    async with serving() as (node, client):
        terminal = Terminal(node.api.address, capsys)
        stream = client.kv.Watch(kv_pb2.WatchRequest(prefix=b""))
        await stream.read()
        await client.execute(b"SET", b"a b", b"old\n")
        response = await stream.read()
        assert isinstance(response, kv_pb2.WatchResponse)
        seen = f"{response.changes[0].index}:{response.changes[0].place}"
        for line in ("SET x 1", "RPUSH a:list 1", "DEL a:list", "FLUSHALL"):
            await client.execute(*line.encode().split())
        behind = ("--after", seen, "--limit")
        assert (await terminal.run("watch", "--prefix", "a", *behind, "3")).splitlines() == [
            "rpush  a:list  (list)",
            "del  a:list",
            "flushdb  (all keys)",
        ]
        assert await terminal.run("watch", "x", *behind, "1") == "set  x  1\n"
        await client.execute(b"SET", b"x", b"2")
        await client.execute(b"SET", b"x", b"3")
        lines = await terminal.run("watch", "--from", "x", "--to", "y", "--previous", *behind, "4")
        assert lines.splitlines()[2:] == ["set  x  2", "set  x  3  (was: 2)"]
        shown = [json.loads(line) for line in (await terminal.run("watch", "x", *behind, "2", "--json")).splitlines()]
        assert [(one["kind"], one["event"], one["key"], one["value"]) for one in shown] == [
            ("stored", "set", "x", "1"),
            ("flushed", "flushdb", "", None),
        ]
        assert (shown[0]["index"], shown[0]["place"]) == (int(seen.split(":")[0]) + 1, 0)


async def test_cli_watch_exits_with_code_4_after_a_value_that_is_too_long(capsys: pytest.CaptureFixture[str]) -> None:
    async with serving() as (node, client):
        stream = client.kv.Watch(kv_pb2.WatchRequest(prefix=b""))
        await stream.read()
        await client.execute(b"SET", b"x", b"1")
        response = await stream.read()
        assert isinstance(response, kv_pb2.WatchResponse)
        await client.execute(b"SET", b"x", bytes(1024 * 1024 + 1))
        options = ("--after", f"{response.changes[0].index}:0", "--limit", "1", "--json")
        assert "too long for a watch" in await Terminal(node.api.address, capsys).run("watch", "x", *options, code=4)


async def test_cli_watch_fails_when_log_at_its_start_position_is_compacted(capsys: pytest.CaptureFixture[str]) -> None:
    async with serving() as (node, client):
        await client.execute(b"SET", b"x", b"1")
        said = await Terminal(node.api.address, capsys).run("watch", "x", "--after", "1:0", "--timeout", "1", code=1)
        assert said.startswith("redan: this node has all changes from entry ")


@pytest.mark.parametrize(
    "arguments",
    [
        ("range", "a", "--from", "b"),
        ("range", "--from", "b", "--to", "b"),
        ("range", r"\q", "--escapes"),
        ("del",),
        ("del", "a", "--prefix", "b"),
        ("del", "--prefix", ""),
        ("watch",),
        ("watch", "a", "--prefix", "b"),
        ("watch", "a", "--after", "7"),
    ],
)
def test_cli_commands_range_del_and_watch_exit_with_code_2_on_invalid_arguments(
    arguments: tuple[str, ...], capsys: pytest.CaptureFixture[str]
) -> None:
    assert run_command(["ctl", *arguments]) == 2
    assert capsys.readouterr().err
