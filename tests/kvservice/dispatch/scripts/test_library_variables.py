"""The variables at the top of a library last until it is loaded again or the leader changes."""

from __future__ import annotations

from typing import Final

import pytest

from kvservice.protocol.reply import OK
from kvservice.scripting import engine
from replication.errors import NotLeading
from tests.harness.oracle import REDIS_SERVER, Oracle
from tests.kvservice.dispatch.scripts.test_called_commands import together
from tests.kvservice.dispatch.scripts.test_functions import ask
from tests.kvservice.fake_node import FakeNode, Peer, texts

IDS: Final = b"""#!lua name=ids
local last, seen = 0, {}
local function next_id() last = last + 1 seen[#seen + 1] = last return #seen == last and last end
redis.register_function('next_id', next_id)
redis.register_function{function_name='last_id', callback=function() return last end, flags={'no-writes'}}
redis.register_function('store', function() local id = next_id() redis.call('SET', 'k', ('x'):rep(7e6)) return id end)
redis.register_function('spin', function() while true do pcall(function() while true do end end) end end)
redis.register_function('fill', function() local t = {} for i = 1, 1e9 do t[i] = ('x'):rep(1e5) .. i end end)
redis.register_function('fail', function() error('on purpose') end)
"""
CONSTANTS: Final = b"""#!lua name=constants
local sizes = {large = 7e6}
sizes.self = sizes
local function text() return ('x'):rep(sizes.large) end
redis.register_function('put', function() redis.call('SET', 'k', text()) return redis.call('INCR', 'n') end)
"""
HOARD: Final = b"""#!lua name=hoard
local kept = {}
redis.register_function('hoard', function() for i = 1, 1e9 do kept[i] = ('x'):rep(1e5) .. i end end)
redis.register_function('hoarded', function() return #kept end)
"""
NEXT: Final = [b"FCALL", b"next_id", b"0"]


@pytest.fixture
def node() -> FakeNode:
    node = FakeNode(script_write_bytes_max="16mb", script_memory_max="64mb")
    assert ask(node, "FUNCTION", "LOAD", IDS) == b"ids"
    assert [ask(node, *NEXT) for _ in range(2)] == [1, 2]
    return node


def finished(node: FakeNode, *words: bytes | str, kill: bool = False) -> object:
    """Return the reply of a command that may pause."""
    scripts, peer = node.replica.router.scripts, node.peer()
    node.connections.submit(peer, [[word.encode() if isinstance(word, str) else word for word in words]], None)
    node.turn()
    if kill:
        scripts.kill("FUNCTION KILL")
    while scripts.is_running:
        node.fire_timers()
    node.commit()
    node.end_round()
    return texts(peer.taken())[0]


@pytest.mark.skipif(REDIS_SERVER is None, reason="redis-server is not installed")
def test_library_variables_last_and_begin_again_as_in_redis() -> None:
    load, last = [b"FUNCTION", b"LOAD", IDS], [b"FCALL_RO", b"last_id", b"0"]
    other = IDS.replace(b"0, {}", b"0,  {}")
    commands = [
        load, NEXT, NEXT, last, load, NEXT, [b"FCALL", b"fail", b"0"], [b"SCRIPT", b"FLUSH"], [b"FLUSHALL"], NEXT,
        [b"FUNCTION", b"LOAD", CONSTANTS], NEXT, [b"FUNCTION", b"LOAD", b"REPLACE", IDS], NEXT, NEXT,
        [b"FUNCTION", b"LOAD", b"REPLACE", other], NEXT, [b"FUNCTION", b"LOAD", b"REPLACE", IDS], NEXT, NEXT,
        [b"FUNCTION", b"DELETE", b"ids"], load, NEXT, NEXT, [b"FUNCTION", b"FLUSH"], load, last, NEXT,
    ]  # fmt: skip
    with Oracle() as redis:
        expected = [int(reply[1:]) for reply in redis.send(commands) if reply.startswith(b":")]
    assert expected[:5] == [1, 2, 2, 3, 4]
    one_by_one, in_one_batch = FakeNode(), FakeNode()
    for replies in ([ask(one_by_one, *command) for command in commands], pipelined(in_one_batch, commands)):
        assert [reply for reply in replies if type(reply) is int] == expected


def pipelined(node: FakeNode, commands: list[list[bytes]]) -> list[object]:
    peer = node.peer()
    node.connections.submit(peer, commands, None)
    return settled(node, peer)


def settled(node: FakeNode, peer: Peer) -> list[object]:
    for _ in range(200):
        node.turn()
        node.fire_timers()
        node.commit()
        node.end_round()
    return texts(peer.taken())


def test_function_restore_begins_the_variables_again(node: FakeNode) -> None:
    assert ask(node, "FUNCTION", "RESTORE", ask(node, "FUNCTION", "DUMP"), "REPLACE") == OK
    assert ask(node, *NEXT) == 1


def test_node_that_leads_again_does_not_go_on_from_its_old_variables(node: FakeNode) -> None:
    node.lead("n2", 2)
    node.lead(node.config.name, 3, is_leader=True)
    assert [ask(node, *NEXT) for _ in range(2)] == [1, 2]


@pytest.mark.parametrize(
    ("command", "error"),
    [
        (("FCALL", "fill", "0"), "not enough memory"),
        (("EVAL", "local t = {} for i = 1, 1e9 do t[i] = {} end", "0"), "not enough memory"),
        (("EVAL", "coroutine.wrap(function() return ('x'):rep(1e9) end)()", "0"), "not enough memory"),
        (("EVAL", "for i = 1, 99 do redis.call('SET', 'k', ('x'):rep(1e6)) end", "0"), "writes more"),
        (("EVAL", "local t = {} for i = 1, 40 do t[i] = ('x'):rep(1e6) .. i end return 'large'", "0"), "large"),
        (("FUNCTION", "LOAD", "#!lua name=big\nlocal s = 'x' while true do s = s .. s end"), "not enough memory"),
    ],
)
def test_library_variables_outlast_a_script_that_reaches_a_limit(
    node: FakeNode, command: tuple[str, ...], error: str
) -> None:
    assert error in str(finished(node, *command))
    assert node.this_node.lua_bytes() < 4 << 20
    assert ask(node, *NEXT) == 3


@pytest.mark.parametrize("command", [("FCALL", "spin", "0"), ("EVAL", "while true do end", "0")])
def test_library_variables_outlast_any_number_of_killed_scripts(node: FakeNode, command: tuple[str, ...]) -> None:
    node.replica.router.scripts.is_slice_over = lambda: True
    for expected in range(3, 103):
        assert "killed" in str(finished(node, *command, kill=True))
        assert finished(node, *NEXT) == expected


def test_library_variables_outlast_the_cache_of_compiled_scripts(
    node: FakeNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(engine, "_COMPILED_MAX", 3)
    assert [ask(node, "EVAL", f"return {number % 7}", "0") for number in range(14)] == [*range(7)] * 2
    assert ask(node, *NEXT) == 3


def test_library_whose_variables_fill_the_memory_fails_until_it_is_loaded_again(node: FakeNode) -> None:
    ask(node, "FUNCTION", "LOAD", HOARD)
    assert "not enough memory" in str(finished(node, "FCALL", "hoard", "0"))
    assert "FUNCTION LOAD REPLACE" in str(ask(node, "FCALL", "hoarded", "0"))
    assert [ask(node, *NEXT), ask(node, "EVAL", "return 1", "0")] == [3, 1]
    ask(node, "FUNCTION", "LOAD", "REPLACE", HOARD)
    assert ask(node, "FCALL", "hoarded", "0") == 0


@pytest.mark.parametrize("is_pipeline", [False, True])
def test_call_that_does_not_fit_into_its_entry_is_not_repeated_if_variables_have_changed(
    node: FakeNode, is_pipeline: bool
) -> None:
    commands = [[b"FCALL", b"store", b"0"]] * 4
    replies = pipelined(node, commands) if is_pipeline else texts(together(node, *commands))
    assert replies[:2] + replies[3:] == [3, 4, 6]
    assert str(replies[2]).startswith("TRYAGAIN")


def test_call_that_does_not_fit_into_its_entry_is_repeated_if_variables_are_constant(node: FakeNode) -> None:
    ask(node, "FUNCTION", "LOAD", CONSTANTS)
    assert pipelined(node, [[b"FCALL", b"put", b"0"]] * 5) == [1, 2, 3, 4, 5]


@pytest.mark.parametrize(("function", "expected"), [("store", "TRYAGAIN"), ("put", "1")])
def test_call_whose_entry_is_refused_runs_again_only_if_variables_are_constant(
    node: FakeNode, function: str, expected: str
) -> None:
    ask(node, "FUNCTION", "LOAD", CONSTANTS)
    peer, entries = node.peer(), len(node.driver.log)
    node.send(peer, f"FCALL {function} 0")
    while len(node.driver.log) == entries:
        node.turn()
        node.fire_timers()
    node.refuse(NotLeading(None))
    node.driver.log.pop()
    assert [str(reply).split()[0] for reply in settled(node, peer)] == [expected]
    node.send(peer, "FCALL last_id 0")
    assert settled(node, peer) == [3 if function == "store" else 2]


def test_batch_that_starts_over_does_not_change_variables_twice(node: FakeNode) -> None:
    scripts, peer = node.replica.router.scripts, node.peer()
    scripts.is_slice_over = lambda: True
    node.connections.submit(peer, [NEXT, NEXT], None)
    node.turn()
    assert scripts.is_running
    scripts._last_index -= 1  # as if a membership change had come between
    assert [str(reply).split()[0] for reply in settled(node, peer)] == ["TRYAGAIN"] * 2
    assert finished(node, *NEXT) == 4


def test_script_behind_a_function_with_variables_goes_into_the_next_entry(node: FakeNode) -> None:
    large = [b"EVAL", b"return redis.call('SET', 'k', ('x'):rep(7e6)).ok", b"0"]
    assert pipelined(node, [NEXT, *[large] * 4, NEXT]) == [3, *[b"OK"] * 4, 4]
