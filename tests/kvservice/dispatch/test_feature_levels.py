"""Commands and options that an older member lacks are refused, on every way into the log."""

from __future__ import annotations

from pathlib import Path

import pytest

from kvservice.commands.base.arguments import level_of_words
from kvservice.errors import NewerVersionNeeded
from kvservice.node.acl.rules import User
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.reply import OK
from kvservice.protocol.table import ONE_KEY, CommandSpec, flags
from kvservice.state_machine.tables.registry import FeatureLevel
from tests.kvservice.dispatch.scripts.test_scripts_in_use import run
from tests.kvservice.fake_node import FakeNode, texts

RELEASED = Path(__file__).with_name("commands_of_level_2.txt").read_text().split()
TOO_NEW = "needs every member of the cluster to run a newer version"


@pytest.fixture
def node(monkeypatch: pytest.MonkeyPatch) -> FakeNode:
    """A node at level 2 with the command NEWER of level 3, and the command OLDER with the option NEW of level 3."""
    node = FakeNode()
    node.machine.reported_level = 2
    for name, fields in [("newer", {"level": 3}), ("older", {"find_level": level_of_words("NEW", 2)})]:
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
    node.machine.reported_level = 3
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
    node.machine.reported_level = 2
    assert TOO_NEW in str(texts(run(node, line)))
    level.raise_to(3)
    assert "ERR" not in str(texts(run(node, line)))


@pytest.mark.parametrize(
    "line", ["SET ifeq ifeq", "BITOP OR one diff", "ZUNION 2 aggregate count", "ZSCAN noscores 0 MATCH noscores"]
)
def test_arguments_that_only_look_like_options_that_older_nodes_lack_are_accepted_before_upgrade(
    node: FakeNode, line: str
) -> None:
    assert "ERR" not in str(texts(run(node, line)))


def test_acl_rule_requires_upgraded_cluster_only_if_older_release_lacks_its_command() -> None:
    def is_refused(rule: str) -> bool:
        try:
            User.read(TABLE, rule.encode()).check_level(2)
        except NewerVersionNeeded:
            return True
        return False

    names = [spec.name for spec in TABLE.with_subcommands()]
    for form in ("+{}", "+@all -{}", "(~* +{})"):
        assert [name for name in names if is_refused(form.format(name.upper())) == (name in RELEASED)] == []
    assert is_refused("+digest|key")
    assert not is_refused("~+digest +@string +select|digest")


def test_acl_setuser_is_rejected_if_it_names_a_command_that_older_nodes_lack(node: FakeNode) -> None:
    assert "newer version" in str(texts(run(node, "ACL SETUSER app on +delex")))
    assert node.payloads() == []


@pytest.mark.parametrize(("level", "version"), [(2, b"7.2.5"), (3, b"7.4.5")])
def test_redis_version_in_hello_and_info_depends_on_cluster_version(node: FakeNode, level: int, version: bytes) -> None:
    node.machine.reported_level = level
    hello, info = run(node, "HELLO", "INFO server")
    assert hello[b"version"] == version
    assert b"redis_version:%b\r\n" % version in info.text
