"""The commands that Lua scripts call: their limits, statistics and client tracking."""

from __future__ import annotations

import pytest

from kvservice.dispatch.scripts.refusals import TooMuchWritten
from kvservice.protocol.reply import OK, ErrorReply
from kvservice.state_machine.tables.libraries import Libraries
from tests.kvservice.fake_node import FakeNode, texts

ABOVE_16_MIB = "the script writes more than 16777216 bytes, the limit"
TOO_MUCH = ErrorReply(TooMuchWritten(f"{ABOVE_16_MIB} (script-write-bytes-max); none of it was applied"))
UP = [b"EVAL", b"return redis.call('INCR', KEYS[1])", b"1", b"n"]


def script(source):
    return [b"EVAL", source.encode(), b"0"]


def together(node, *commands, peers=None):
    """Send each command from a separate client in one event loop iteration, and return the replies."""
    peers = peers or [node.peer() for _ in commands]
    for peer, command in zip(peers, commands, strict=True):
        node.connections.submit(peer, [command], None)
    for _ in range(20):
        node.turn()
        node.commit()
        node.end_round()
    return [peer.taken()[0] for peer in peers]


@pytest.mark.parametrize("is_first", [True, False])
def test_script_that_writes_more_than_size_limit_is_aborted_and_rolled_back(is_first):
    node = FakeNode(script_write_bytes_max="16mb")
    endless = script("local text = ('x'):rep(1e6) for i = 1, 5000 do redis.pcall('SET', 'k' .. i, text) end")
    if is_first:
        assert together(node, endless, UP, UP) == [TOO_MUCH, 1, 2]
    else:
        assert together(node, UP, endless, UP) == [1, TOO_MUCH, 2]
    assert together(node, [b"DBSIZE"], [b"GET", b"n"]) == [1, b"2"]


def test_failed_writes_of_script_to_distinct_keys_count_toward_its_size_limit():
    failing = "local name = ('k'):rep(60000) for i = 1, 1000 do redis.pcall('LSET', name .. %s, 0, 'x') end return 1"
    assert together(FakeNode(script_write_bytes_max="16mb"), script(failing % "i")) == [TOO_MUCH]
    assert together(FakeNode(script_write_bytes_max="16mb"), script(failing % "1")) == [1]


def test_script_fails_with_oom_when_its_short_commands_create_values_exceeding_maxmemory():
    node = FakeNode(maxmemory=16 << 20)
    growing = "for i = 1, %d do redis.call('SETRANGE', 'k' .. i, 1000000, 'x') end return redis.call('DBSIZE')"
    [refusal] = texts(together(node, script(growing % 5000)))
    assert refusal.startswith("OOM")
    assert together(node, [b"DBSIZE"]) == [0]
    assert together(node, script(growing % 14)) == [14]


def test_scripts_too_large_for_one_log_entry_are_split_across_entries():
    node = FakeNode(script_write_bytes_max="16mb")
    large = script("redis.call('SET', 'k', ('x'):rep(7e6)) return redis.call('INCR', 'n')")
    assert together(node, *[large] * 5) == [1, 2, 3, 4, 5]
    assert [len(payload) // 7_000_000 for payload in node.payloads()] == [2, 2, 1]


def test_script_writing_oversized_value_is_rolled_back_even_with_pcall():
    node = FakeNode(value_bytes_max="16mb")
    source = "redis.call('SET', 'before', 1) redis.pcall('SET', 'k', ('x'):rep(2^24 + 1)) return 1"
    [refusal] = texts(together(node, script(source)))
    assert "a value of 16777217 bytes, and the limit is 16777216 (value-bytes-max)" in refusal
    assert together(node, [b"DBSIZE"]) == [0]


def test_oversized_key_fails_only_the_script_that_uses_it():
    node = FakeNode()
    first, refusal, last = texts(together(node, UP, script("redis.call('SET', ('k'):rep(70000), 1)"), UP))
    assert (first, last) == (1, 2)
    assert refusal.startswith("ERR key is 70000 bytes long, allowed are 0..65536")


def test_script_that_exhausts_lua_memory_is_rolled_back():
    node = FakeNode(script_memory_max=16 << 20)
    hog = script("redis.call('FLUSHALL') redis.call('INCR', 'm') local t = {} while true do t[#t + 1] = {} end")
    assert texts(together(node, UP, hog, UP)) == [1, "ERR not enough memory", 2]
    assert together(node, [b"KEYS", b"*"]) == [[b"n"]]


def test_function_load_does_not_copy_existing_libraries(monkeypatch):
    node = FakeNode()
    monkeypatch.setattr(Libraries, "__copy__", None)
    source = b"#!lua name=one\nredis.register_function('f', function() return 1 end)"
    assert together(node, [b"FUNCTION", b"LOAD", source]) == [b"one"]


def test_commandstats_count_commands_called_by_script_once():
    node = FakeNode()
    source = """
        redis.call('SET', 'k', 'v') redis.call('get', 'k') redis.call('GET', 'none')
        redis.pcall('GET') return redis.call('LLEN', 'k')
    """
    together(node, script(source))
    counts = {spec.name: (each.calls, each.rejected, each.failed) for spec, each in node.stats.public_commands()}
    assert counts == {"eval": (1, 0, 1), "set": (1, 0, 0), "get": (2, 1, 0), "llen": (1, 0, 1)}
    assert node.stats.errors == {"ERR": 1, "WRONGTYPE": 1}
    assert (node.machine.context.hits, node.machine.context.misses) == (2, 1)


def test_commands_called_by_script_are_counted_by_every_reader_and_forgotten_by_reset():
    node = FakeNode()
    incr = node.machine.table.named(b"incr")
    together(node, UP)
    assert node.stats.commands_processed == 2
    write_ns = node.machine.write_ns
    together(node, UP)
    assert node.stats.commands[incr].calls == 2
    assert node.machine.write_ns > write_ns
    together(node, UP)
    node.stats.reset()
    assert (node.stats.commands_processed, node.stats.commands) == (0, {})


@pytest.mark.parametrize(("options", "is_tracked"), [([], True), ([b"OPTIN"], False)])
def test_client_tracking_includes_undeclared_key_read_by_script(options, is_tracked):
    node = FakeNode()
    reader = node.peer()
    reader.protocol = 3
    pushed = []
    reader.push = pushed.append
    assert together(node, [b"CLIENT", b"TRACKING", b"ON", *options], peers=[reader]) == [OK]
    together(node, script("return redis.call('GET', 'n')"), peers=[reader])
    assert node.replica.tracking.counts() == (is_tracked, is_tracked, 0)
    together(node, UP)
    assert pushed == [b">2\r\n$10\r\ninvalidate\r\n*1\r\n$1\r\nn\r\n"] * is_tracked
