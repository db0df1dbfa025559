from __future__ import annotations

import pytest

from kvservice.protocol.reply import Reply, Status
from tests.harness.server_plane import Caller


def texts(reply: Reply) -> list[str]:
    """Return an array of bulk or simple strings as text."""
    assert isinstance(reply, list)
    return [(item.text if isinstance(item, Status) else item).decode() for item in reply]  # type: ignore[union-attr]


def test_command_without_subcommand_describes_every_command() -> None:
    caller = Caller()
    described = caller.array("COMMAND")
    assert len(described) == caller.say("COMMAND COUNT") == len(caller.node.table.specs)
    assert all(isinstance(details, list) and len(details) == 10 for details in described)
    assert caller.array("COMMAND INFO") == described


def test_command_info_keeps_request_order_and_returns_null_for_unknown_names() -> None:
    described = Caller().array("COMMAND INFO nonsense GET config|get config|nonsense get|nonsense")
    names = [details[0] if isinstance(details, list) else None for details in described]
    assert names == [None, b"get", b"config|get", None, None]


def test_command_info_of_config_lists_its_subcommands() -> None:
    [details] = Caller().array("COMMAND INFO config")
    assert isinstance(details, list)
    subcommands = details[9]
    assert isinstance(subcommands, list)
    names = {subcommand[0] for subcommand in subcommands if isinstance(subcommand, list)}
    assert names == {b"config|get", b"config|set", b"config|resetstat", b"config|rewrite", b"config|help"}


def test_command_docs_has_summary_since_group_and_complexity_for_every_command() -> None:
    caller = Caller()
    documented = caller.map("COMMAND DOCS")
    assert set(documented) == {spec.name.encode() for spec in caller.node.table.specs}
    for name, fields in documented.items():
        assert isinstance(fields, dict), name
        assert all(fields[field] for field in (b"summary", b"since", b"group", b"complexity")), name


def test_command_docs_omits_unknown_names() -> None:
    documented = Caller().map("COMMAND DOCS get nonsense config|get config")
    assert list(documented) == [b"get", b"config|get", b"config"]
    container = documented[b"config"]
    assert isinstance(container, dict)
    subcommands = container[b"subcommands"]
    assert isinstance(subcommands, dict)
    assert b"config|set" in subcommands


@pytest.mark.parametrize(
    ("line", "names"),
    [
        ("COMMAND LIST FILTERBY PATTERN mset*", ["mset", "msetex", "msetnx"]),
        ("COMMAND LIST FILTERBY PATTERN config|re*", ["config|resetstat", "config|rewrite"]),
        ("COMMAND LIST FILTERBY MODULE any", []),
        ("COMMAND LIST FILTERBY ACLCAT nonsense", []),
    ],
)
def test_command_list_filters_by_pattern_category_or_module(line: str, names: list[str]) -> None:
    assert sorted(texts(Caller().say(line))) == names  # type: ignore[arg-type]


def test_command_list_by_acl_category_returns_commands_in_that_category() -> None:
    names = texts(Caller().array("COMMAND LIST FILTERBY ACLCAT connection"))
    assert {"ping", "auth", "client|list", "command"} <= set(names)
    assert "get" not in names


def test_command_list_without_filter_includes_subcommands() -> None:
    names = texts(Caller().array("COMMAND LIST"))
    assert {"get", "client", "client|kill"} <= set(names)
    assert len(names) == len(set(names))


@pytest.mark.parametrize(
    ("command", "keys"),
    [
        ("get a", [b"a"]),
        ("mset a 1 b 2", [b"a", b"b"]),
        ("del a b c", [b"a", b"b", b"c"]),
        ("rename a b", [b"a", b"b"]),
        ("bitop and a b c", [b"a", b"b", b"c"]),
        ("object encoding a", [b"a"]),
        ("memory usage a", [b"a"]),
        ("copy a b replace", [b"a", b"b"]),
        ("msetex 2 a 1 b 2 ex 10", [b"a", b"b"]),
    ],
)
def test_command_getkeys_returns_key_arguments(command: str, keys: list[bytes]) -> None:
    assert Caller().array(f"COMMAND GETKEYS {command}") == keys


@pytest.mark.parametrize(
    ("command", "words"),
    [
        ("set k v", ["OW", "update"]),
        ("set k v ex 10 get", ["RW", "access", "update"]),
        ("set k get", ["OW", "update"]),
        ("set k v ifeq get", ["RW", "update"]),
        ("set k v ifeq ex get", ["RW", "access", "update"]),
        ("delex k", ["RM", "delete"]),
        ("delex k ifdne 0", ["RW", "delete"]),
        ("bitfield k get u8 0", ["RO", "access"]),
        ("bitfield k get u8 0 incrby u8 0 1", ["RW", "access", "update"]),
        ("strlen k", ["RO"]),
    ],
)
def test_command_getkeysandflags_returns_access_flags_depending_on_options(command: str, words: list[str]) -> None:
    [[key, told]] = Caller().array(f"COMMAND GETKEYSANDFLAGS {command}")  # type: ignore[misc]
    assert key == b"k"
    assert texts(told) == words


@pytest.mark.parametrize(
    ("command", "refusal"),
    [
        ("nonsense a", "Invalid command specified"),
        ("object nonsense a", "Invalid command specified"),
        ("get", "Invalid number of arguments specified for command"),
        ("ping", "The command has no key arguments"),
        ("config get maxmemory", "The command has no key arguments"),
    ],
)
def test_command_getkeys_rejects_invalid_and_keyless_commands(command: str, refusal: str) -> None:
    assert Caller().text(f"COMMAND GETKEYS {command}") == f"-ERR {refusal}"


def test_command_getkeys_supports_migrate() -> None:
    caller = Caller()
    assert caller.say("COMMAND GETKEYS migrate h 1 k 0 1") == [b"k"]
    options = [b"AUTH2", b"keys", b"keys", b"KEYS", b"a", b"b"]
    assert caller.run([b"COMMAND", b"GETKEYS", b"MIGRATE", b"h", b"1", b"", b"0", b"1", *options]) == [b"a", b"b"]
