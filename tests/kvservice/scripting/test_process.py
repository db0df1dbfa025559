"""The process that runs scripts, as the node sees it: what it answers, and what a script can cost."""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Sequence
from pathlib import Path
from typing import Final

import pytest

from kvservice.errors import RequestError, ScriptStopped
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.scripting.process import CANNOT_START, ScriptProcess
from kvservice.scripting.task import Task
from kvservice.state_machine.tables.functions import Library

KILLED = RequestError("Script killed by user with SCRIPT KILL...")
FOREVER = b"while true do end"


def task(source: bytes, keys: Sequence[bytes] = (), arguments: Sequence[bytes] = (), function: bytes = b"") -> Task:
    return Task(source, function, list(keys), list(arguments), 0, 1, 2, False)


class Scripts:
    """A script process and the commands that it asked for."""

    def __init__(self) -> None:
        self.lines: list[tuple[int, bytes]] = []
        self.commands: list[tuple[int, list[bytes]]] = []
        self.asked = asyncio.Event()
        self.process = ScriptProcess(64 << 20, lambda level, text: self.lines.append((level, text)))

    def call(self, position: int, command: list[bytes], protocol: int) -> Reply:
        self.commands.append((position, command))
        self.asked.set()
        return len(self.commands)

    def begin(self, *tasks: Task) -> asyncio.Future[list[Reply]]:
        ended: asyncio.Future[list[Reply]] = asyncio.get_running_loop().create_future()
        self.process.run(tasks, self.call, ended.set_result)
        return ended

    async def run(self, *tasks: Task) -> list[Reply]:
        return await asyncio.wait_for(self.begin(*tasks), 60)


@pytest.fixture
async def scripts() -> AsyncIterator[Scripts]:
    scripts = Scripts()
    yield scripts
    scripts.process.close()


async def test_scripts_run_in_order_and_their_commands_come_with_the_position_of_the_task(scripts: Scripts) -> None:
    replies = await scripts.run(task(b"return redis.call('INCR', KEYS[1])", [b"a"]), task(b"return redis.call('PING')"))
    assert replies == [1, 2]
    assert scripts.commands == [(0, [b"INCR", b"a"]), (1, [b"PING"])]


async def test_an_endless_script_is_killed_and_the_next_runs(scripts: Scripts) -> None:
    ended = scripts.begin(task(b"return redis.call('PING')"), task(b"redis.call('PING') " + FOREVER), task(b"return 3"))
    while len(scripts.commands) < 2:
        scripts.asked.clear()
        await asyncio.wait_for(scripts.asked.wait(), 60)
    scripts.process.kill(KILLED)
    assert ended.result() == [1, ErrorReply(KILLED), ErrorReply(KILLED)]
    assert await scripts.run(task(b"return 4")) == [4]


async def test_a_script_that_crashes_its_process_costs_nobody_else(scripts: Scripts) -> None:
    crashing = task(b"return ('x'):rep(1e6):match(('x?'):rep(1e6))")
    replies = await scripts.run(task(b"return 1"), task(b"return 2"), crashing, task(b"return 4"))
    assert replies == [1, 2, ErrorReply(ScriptStopped("the script ended the process that it ran in")), 4]


async def test_a_script_whose_process_is_ended_from_outside_is_not_taken_to_have_run_once(scripts: Scripts) -> None:
    def call(position: int, command: list[bytes], protocol: int) -> Reply:
        scripts.commands.append((position, command))
        if len(scripts.commands) == 1:
            os.kill(scripts.process.pid, signal.SIGKILL)
        return 1

    ended: asyncio.Future[list[Reply]] = asyncio.get_running_loop().create_future()
    scripts.process.run([task(b"return redis.call('INCR', 'n')"), task(b"return 2")], call, ended.set_result)
    stopped = ErrorReply(ScriptStopped("the process that the script ran in was ended"))
    assert await asyncio.wait_for(ended, 60) == [stopped, 2]


async def test_a_defect_of_the_node_costs_the_script_that_met_it_and_no_other(scripts: Scripts) -> None:
    def call(position: int, command: list[bytes], protocol: int) -> Reply:
        raise TypeError(command)

    defects: list[object] = []
    loop = asyncio.get_running_loop()
    loop.set_exception_handler(lambda _loop, context: defects.append(context["exception"]))
    ended: asyncio.Future[list[Reply]] = loop.create_future()
    scripts.process.run([task(b"return redis.call('PING')"), task(b"return 2")], call, ended.set_result)
    stopped = ErrorReply(ScriptStopped("the node has a defect, which its log describes"))
    assert await asyncio.wait_for(ended, 60) == [stopped, 2]
    assert list(map(type, defects)) == [TypeError]


async def test_it_is_known_which_script_runs_too_long(scripts: Scripts) -> None:
    source = b"if #ARGV > 0 then while true do end end return 1"
    ended = scripts.begin(task(source), task(source), task(source, arguments=[b"x"]), task(source))
    async with asyncio.timeout(60):
        while scripts.process.ended_count < 2:
            await asyncio.sleep(0.001)
    scripts.process.kill(KILLED)
    assert ended.result() == [1, 1, ErrorReply(KILLED), ErrorReply(KILLED)]


async def test_a_script_that_takes_all_memory_is_answered_with_an_error(scripts: Scripts) -> None:
    replies = await scripts.run(
        task(b"local t = {} while true do t[#t + 1] = ('x'):rep(1e6) .. #t end"), task(b"return 2")
    )
    assert replies == [ErrorReply(RequestError("not enough memory")), 2]


async def test_the_process_has_no_descriptor_environment_or_right_of_the_node(scripts: Scripts) -> None:
    os.environ["SECRET_FOR_THIS_TEST"] = "x"
    assert await scripts.run(task(b"return 1")) == [1]
    proc = Path("/proc") / str(scripts.process.pid)
    assert sorted(os.listdir(proc / "fd")) == ["0", "1", "2", "3"]
    assert {os.readlink(proc / "fd" / name) for name in "012"} == {os.devnull}
    assert (proc / "environ").read_bytes() == b""
    limits = (proc / "limits").read_text().splitlines()
    forbidden = ("Max core file size", "Max file size", "Max open files", "Max processes")
    assert all(line.split()[-3:-1] == ["0", "0"] for line in limits if line.startswith(forbidden))


async def test_what_a_script_logs_arrives_at_the_node(scripts: Scripts) -> None:
    await scripts.run(task(b"redis.log(redis.LOG_WARNING, 'a', 2)"))
    assert scripts.lines == [(3, b"a 2")]


async def test_a_library_tells_its_functions_and_runs_them(scripts: Scripts) -> None:
    source = b"#!lua name=lib\nredis.register_function('f', function(keys, args) return keys[1] .. args[1] end)"
    loaded: asyncio.Future[Library | ErrorReply] = asyncio.get_running_loop().create_future()
    scripts.process.load_library(source, loaded.set_result)
    library = await asyncio.wait_for(loaded, 60)
    assert isinstance(library, Library)
    assert (library.name, [each.name for each in library.functions]) == (b"lib", [b"f"])
    assert await scripts.run(task(source, [b"k"], [b"a"], function=b"f")) == [b"ka"]


async def test_a_process_that_has_hardly_started_can_be_killed(scripts: Scripts) -> None:
    ended = scripts.begin(task(FOREVER))
    scripts.process.kill(KILLED)
    assert ended.result() == [ErrorReply(KILLED)]
    assert await scripts.run(task(b"return 1")) == [1]


async def test_signals_that_mean_the_node_do_not_end_a_script(scripts: Scripts) -> None:
    ended = scripts.begin(task(b"redis.call('PING') return redis.call('PING')"))
    await asyncio.wait_for(scripts.asked.wait(), 60)
    for each in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        os.kill(scripts.process.pid, each)
    assert await asyncio.wait_for(ended, 60) == [2]


ORPHAN: Final = """
import asyncio
from kvservice.scripting.process import CANNOT_START, ScriptProcess
from kvservice.scripting.task import Task

async def main():
    process = ScriptProcess()
    call = lambda position, command, protocol: print(process.pid, flush=True)
    process.run([Task(b"redis.call('PING') while true do end", b"", [], [], 0, 1, 2, False)], call, print)
    await asyncio.sleep(100)

asyncio.run(main())
"""


def test_an_endless_script_ends_with_its_node() -> None:
    with subprocess.Popen([sys.executable, "-c", ORPHAN], stdout=subprocess.PIPE, text=True) as node:
        assert node.stdout is not None
        pid = int(node.stdout.readline())
        node.kill()
    stat = Path("/proc") / str(pid) / "stat"
    deadline = time.monotonic() + 60
    while stat.exists() and stat.read_text().split()[2] != "Z":
        assert time.monotonic() < deadline, "it runs on"
        time.sleep(0.01)


async def test_a_process_that_cannot_start_is_not_started_for_ever(
    scripts: Scripts, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as broken:
        broken.setattr("kvservice.scripting.process._START", "raise SystemExit(1)")
        assert await scripts.run(task(b"return 1"), task(b"return 2")) == [CANNOT_START, CANNOT_START]
        assert scripts.process.pid == 0
    assert await scripts.run(task(b"return 1")) == [1]
