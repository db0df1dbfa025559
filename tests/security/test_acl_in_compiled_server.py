"""The compiled RESP server checks restricted users by key prefix, and allows nothing that their ACL rules forbid."""

from __future__ import annotations

import asyncio
import random

import pytest

from kvservice.node.acl.checks import denial
from kvservice.node.acl.rules import User
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.encoding import encode_command
from tests.harness.local_server import LocalServer

RULES = [
    "~app:* +@all -@dangerous",
    "%R~app:* %W~other:* +@all",
    "~app:* ~other:1 +get +hset +mset -ping",
    "~a?p:* ~app\\:* ~*:1 +@all",
    "~* +@read",
    "~app:* +@write (~other:* +@read)",
    "resetkeys +@all",
]
KEYS = [b"app:1", b"app:2", b"app:", b"app", b"", b"other:1", b"other:2", b"xapp:1", b"app\\:1"]


@pytest.fixture
async def node(tmp_path):
    running = LocalServer(tmp_path)
    yield running
    assert await running.stopped() == 0


async def is_refused(reader: asyncio.StreamReader) -> bool:
    """Read one reply."""
    line = await reader.readline()
    if line[:1] == b"$" and int(line[1:]) >= 0:
        await reader.readexactly(int(line[1:]) + 2)
    for _ in range(int(line[1:]) if line[:1] == b"*" else 0):
        await is_refused(reader)
    return line.startswith(b"-NOPERM")


async def logged_in(node: LocalServer, rules: str):
    reader, writer = await node.connect()
    writer.write(encode_command(f"ACL SETUSER limited on nopass {rules}".encode().split()))
    writer.write(encode_command([b"AUTH", b"limited", b"any"]))
    assert await reader.readexactly(10) == b"+OK\r\n+OK\r\n"
    return reader, writer


def some_command(rng: random.Random, specs) -> list[bytes]:
    """Return a command that the compiled server knows. Every argument looks like a key, usually an allowed one."""
    spec = rng.choice([spec for spec in specs if spec.name in ("get", "set")] if rng.random() < 0.3 else specs)
    count = min(spec.arity_max, spec.arity_min + rng.choice([0, 0, 1, 2, 4]))
    name = spec.name.encode().split(b"|")
    return [*name, *[rng.choice(KEYS[:2] if rng.random() < 0.7 else KEYS) for _ in range(count - len(name))]]


@pytest.mark.slow
@pytest.mark.parametrize("rules", RULES)
async def test_command_fails_with_noperm_exactly_when_acl_rules_deny_it(node: LocalServer, rules: str) -> None:
    rng = random.Random(rules)
    user = User.read(TABLE, rules.encode())
    reader, writer = await logged_in(node, rules)
    specs = [spec for spec in node.server.replica.runner.command_batches.specs if spec.group != "transactions"]
    for _ in range(700):
        commands = [some_command(rng, specs) for _ in range(rng.choice([1, 1, 4]))]
        writer.write(b"".join(map(encode_command, commands)))
        for command in commands:
            is_denied = denial(user, TABLE, TABLE.spec_for(command), command) is not None
            assert await is_refused(reader) == is_denied, command
    writer.close()


@pytest.mark.slow
@pytest.mark.parametrize("rules", RULES)
async def test_command_in_script_is_rejected_exactly_when_acl_rules_deny_it(node: LocalServer, rules: str) -> None:
    rng = random.Random(rules)
    user = User.read(TABLE, rules.encode())
    reader, writer = await logged_in(node, f"{rules.partition(' (')[0]} +eval {''.join(rules.partition('(')[1:])}")
    script = b"local r = redis.pcall(unpack(ARGV)) return type(r) == 'table' and r.err and r.err:find('ACL fail') or 0"
    specs = [spec for spec in node.server.replica.runner.command_batches.specs if spec.group != "transactions"]
    for _ in range(500):
        command = some_command(rng, specs)
        writer.write(encode_command([b"EVAL", script, b"0", *command]))
        is_denied = denial(user, TABLE, TABLE.spec_for(command), command) is not None
        assert (int((await reader.readline())[1:]) > 0) == is_denied, command
    writer.close()


@pytest.mark.slow
@pytest.mark.parametrize("rules", [*RULES, "~* +@all -multi", "~* +@all -exec"])
async def test_transaction_runs_only_if_acl_rules_allow_all_its_commands(node: LocalServer, rules: str) -> None:
    rng = random.Random(rules)
    user = User.read(TABLE, rules.encode())
    specs = [spec for spec in TABLE.specs if spec.name in ("get", "set", "mget", "mset", "hset", "del")]
    for _ in range(40):
        reader, writer = await logged_in(node, rules)
        commands = [[b"MULTI"], *[some_command(rng, specs) for _ in range(rng.randint(1, 2))], [b"EXEC"]]
        writer.write(b"".join(map(encode_command, commands)))
        is_denied = any(denial(user, TABLE, TABLE.spec_for(command), command) for command in commands)
        writer.write_eof()
        assert (b"permissions" in await reader.read()) == is_denied, commands
        writer.close()


async def test_c_extension_allows_commands_on_permitted_key_prefix_without_python_acl_check(
    node: LocalServer, monkeypatch
) -> None:
    reader, writer = await logged_in(node, RULES[0])
    looked_at = []
    monkeypatch.setattr("kvservice.node.acl.users.denial", lambda *asked: looked_at.append(asked[3]) or denial(*asked))
    lines = ["PING", "SET app:1 v", "GET app:1", "MSET app:1 v app:2 v", "MGET app:1 app:2", "HSET app:h f v", "GET k"]
    refusals = []
    for line in lines:
        writer.write(encode_command(line.encode().split()))
        refusals.append(await is_refused(reader))
    assert refusals == [False] * 6 + [True]
    assert {tuple(command) for command in looked_at} == {(b"GET", b"k")}
    writer.close()
