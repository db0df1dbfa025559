"""A service with the real process of scripts, which runs most commands on keys of its own."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator

import pytest

from kvservice.dispatch.scripts.runs import TooMuchWritten
from kvservice.keyspace.value_types import content_of
from kvservice.protocol.reply import OK, ErrorReply, Reply
from kvservice.protocol.table import Args
from kvservice.scripting.process import ScriptProcess
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables.scripts import Scripts
from tests.kvservice.fake_node import Bench, texts
from tests.kvservice.scripting.test_key_cache import any_task

UP = [b"EVAL", b"return redis.call('INCR', KEYS[1])", b"1", b"n"]


class ProcessBench(Bench):
    """A bench whose scripts run where those of a node do."""

    def __init__(self) -> None:
        super().__init__()
        runs = self.replica.router.scripts.runs
        runs.interpreter = self.process = ScriptProcess(wrote=runs.take_writes)


async def together(bench: Bench, *commands: Args) -> list[Reply]:
    """Let each command come from a caller of its own, all in one turn, and return the replies."""
    peers = [bench.peer() for _ in commands]
    for peer, command in zip(peers, commands, strict=True):
        bench.connections.submit(peer, [command], None)
    async with asyncio.timeout(100):
        while not all(peer.replies for peer in peers):
            await asyncio.sleep(0.001)
            bench.turn()
            bench.commit()
            bench.end_round()
            bench.replica.router.schedule()
    return [peer.replies[0] for peer in peers]


@pytest.fixture
async def bench() -> AsyncIterator[ProcessBench]:
    bench = ProcessBench()
    yield bench
    bench.process.close()


def keys_of(machine: Machine) -> dict[bytes, object]:
    db = machine.databases[0]
    return {key: (content_of(value), db.expiry_of(key)) for key, value in db.items()}


async def test_scripts_answer_and_log_the_same_as_if_the_node_ran_each_command(
    bench: ProcessBench, monkeypatch: pytest.MonkeyPatch
) -> None:
    chance = random.Random(1)
    twin = Bench()
    monkeypatch.setattr(twin.replica.router.scripts.runs.host, "looks_at_each", lambda: True)
    for _ in range(60):
        tasks = [any_task(chance) for _ in range(chance.randrange(1, 6))]
        commands = [[b"EVAL", task.source, b"2", *task.keys, *task.arguments] for task in tasks]
        assert await together(bench, *commands) == await together(twin, *commands)
    assert bench.payloads() == twin.payloads()
    assert keys_of(bench.machine) == keys_of(twin.machine) != {}


async def test_scripts_that_stay_with_small_keys_need_no_fork(
    bench: ProcessBench, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert await together(bench, UP) == [1]
    undeclared = [b"EVAL", b"redis.call('HSET', 'h', 'f', 1) return redis.call('INCR', 'm')", b"0"]
    assert await together(bench, undeclared) == [1]
    monkeypatch.delattr(Machine, "fork")
    assert await together(bench, UP, undeclared, UP, undeclared) == [2, 2, 3, 3]


async def test_a_write_on_the_fork_copies_no_table_that_it_does_not_use(
    bench: ProcessBench, monkeypatch: pytest.MonkeyPatch
) -> None:
    script = [b"EVAL", b"redis.call('SELECT', 1) return redis.call('RPUSH', 'l', 1)", b"0"]
    assert await together(bench, script) == [1]
    monkeypatch.delattr(Scripts, "records")
    assert await together(bench, script) == [2]


@pytest.mark.parametrize("is_first", [True, False])
async def test_a_script_that_writes_without_end_is_ended_before_it_fills_the_node(
    bench: ProcessBench, is_first: bool
) -> None:
    source = b"local text = ('x'):rep(1e6) while true do redis.call('SET', 'k', text) redis.call('DBSIZE') end"
    endless = [b"EVAL", source, b"0"]
    refused = ErrorReply(TooMuchWritten())
    if is_first:
        assert await together(bench, endless, UP, UP) == [refused, 1, 2]
    else:
        assert await together(bench, UP, endless, UP) == [1, refused, 2]
    assert await together(bench, [b"EXISTS", b"k"], [b"GET", b"n"]) == [0, b"2"]


async def test_scripts_that_are_too_much_for_one_entry_get_several(bench: ProcessBench) -> None:
    script = [b"EVAL", b"redis.call('SET', 'k', ('x'):rep(7e6)) return redis.call('INCR', 'n')", b"0"]
    assert await together(bench, *[script] * 5) == [1, 2, 3, 4, 5]
    assert [len(payload) // 7_000_000 for payload in bench.payloads()] == [2, 2, 1]


async def test_a_key_that_is_too_long_fails_its_script_and_no_other(bench: ProcessBench) -> None:
    script = [b"EVAL", b"redis.call('INCR', 'n') redis.call('SET', ('k'):rep(70000), 1)", b"0"]
    replies = await together(bench, UP, script, UP)
    assert texts(replies) == [1, "ERR key is 70000 bytes long, allowed are 0..65536", 2]
    assert await together(bench, [b"SET", b"k", b"1"], [b"GET", b"n"]) == [OK, b"2"]
