"""Commands and options that an older member lacks are refused, on every way into the log."""

from __future__ import annotations

import pytest

from kvservice.errors import Loading
from kvservice.protocol.reply import OK
from kvservice.protocol.table import ONE_KEY, Args, CommandSpec, flags
from kvservice.state_machine.tables.registry import FeatureLevel
from replication.feature_level import NEWEST_LEVEL, OLDEST_LEVEL, OLDEST_SERVING_LEVEL
from tests.kvservice.dispatch.scripts.test_scripts_in_use import run
from tests.kvservice.fake_node import FakeNode, texts

TOO_NEW = "needs every member of the cluster to run a newer version"


@pytest.fixture
def node(monkeypatch: pytest.MonkeyPatch) -> FakeNode:
    """A node before an upgrade, which adds the command NEWER, and the option NEW of the command OLDER."""

    def find_level(args: Args) -> int:
        return NEWEST_LEVEL if b"NEW" in map(bytes.upper, args[2:]) else OLDEST_SERVING_LEVEL

    node = FakeNode()
    node.machine.reported_level = OLDEST_SERVING_LEVEL
    for name, fields in [("newer", {"level": NEWEST_LEVEL}), ("older", {"find_level": find_level})]:
        spec = CommandSpec(name, lambda _context, _args: OK, -2, flags("write"), ONE_KEY, **fields)
        monkeypatch.setitem(node.machine.table.by_name, name.upper().encode(), spec)
    return node


@pytest.mark.parametrize(
    "lines",
    [
        ["OLDER k new"],
        ["OLDER k old", "OLDER k NEW"],
        ["MULTI", "OLDER k NEW", "EXEC"],
        ["EVAL return(redis.pcall('NEWER','k')) 0"],
        ["EVAL redis.pcall('NEWER','k');return(redis.pcall('NEWER','k')) 0"],
    ],
)
def test_command_or_option_unknown_to_older_nodes_is_rejected_until_all_nodes_are_upgraded(
    node: FakeNode, lines: list[str]
) -> None:
    assert str(texts(run(node, *lines))).count(TOO_NEW) == 1
    node.machine.reported_level = NEWEST_LEVEL
    assert "ERR" not in str(texts(run(node, *lines)))


def test_key_named_like_an_option_that_older_nodes_lack_is_accepted_before_upgrade(node: FakeNode) -> None:
    assert run(node, "OLDER NEW old") == [OK]


@pytest.mark.parametrize(
    "line",
    [
        "SET s w IFEQ v",
        "SET s w EX 9 ifdne 0123456789abcdef",
        "BITOP DIFF d s s",
        "BITOP one d s",
        "ZUNION 1 z AGGREGATE COUNT",
        "ZINTER 1 z WEIGHTS 2 AGGREGATE count",
        "ZUNIONSTORE d 1 z AGGREGATE COUNT",
        "ZINTERSTORE d 1 z AGGREGATE COUNT",
        "ZSCAN z 0 MATCH * NOSCORES",
        "HSCAN h 0 novalues",
    ],
)
def test_option_unknown_to_older_release_gives_syntax_error_in_logs_of_that_release(line: str) -> None:
    node = FakeNode()
    level = node.machine.tables.of(FeatureLevel)
    level.raise_to(2)
    run(node, "SET s v", "ZADD z 1 a", "HSET h f v")
    assert texts(run(node, line)) == ["ERR syntax error"]
    level.raise_to(3)
    assert "ERR" not in str(texts(run(node, line)))


def test_acl_setuser_is_rejected_if_it_names_a_command_that_older_nodes_lack(node: FakeNode) -> None:
    assert "newer version" in str(texts(run(node, "ACL SETUSER app on +newer")))
    assert node.payloads() == []


def test_node_below_the_serving_level_runs_no_command_that_uses_the_log_or_the_keys() -> None:
    node = FakeNode()
    node.machine.reported_level, node.replica.status.refusal = OLDEST_LEVEL, Loading()
    for line in ("SET k v", "GET k", "PUBLISH c m", "PUBSUB CHANNELS", "WATCH k", "EVAL return(1) 0"):
        assert texts(node.run(node.peer(), line)) == [Loading().line], line
    for lines in (["SUBSCRIBE c"], ["MULTI", "EXEC"], ["CONFIG SET maxmemory 1gb"], ["ACL SETUSER app +get"]):
        node.run(node.peer(), *lines)
    assert node.payloads() == []
    assert texts(node.run(node.peer(), "ECHO hello")) == [b"hello"]
