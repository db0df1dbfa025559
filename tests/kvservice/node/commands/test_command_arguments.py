"""COMMAND DOCS tells the arguments of every command as a real redis-server does."""

from __future__ import annotations

from typing import Any

import hiredis
import pytest

from kvservice.commands.base.declare import REFUSED
from kvservice.node.commands.introspection import documented
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.reply import SetReply, Status
from kvservice.protocol.syntax import Argument
from tests.harness.command_tables import MODULE_GROUPS, descriptions_of, fields_of
from tests.harness.oracle import Oracle

ROWS = {
    spec.name: spec
    for parent in TABLE.specs
    for spec in (parent, *parent.subcommands.values())
    if parent.name != "sentinel"  # Only a Sentinel has it: tests/system/test_sentinel.py compares with one.
}
DESCRIBED = {name for name, spec in ROWS.items() if spec.arguments or not spec.summary.startswith(REFUSED)}
"""What is refused takes no arguments that a client could complete."""
OF_MODULES = {name for name, spec in ROWS.items() if spec.group in MODULE_GROUPS}
DIFFERENCES = {
    "client|kill": "MAXAGE came later",
    "command|getkeys": "was described later",
    "command|getkeysandflags": "was described later",
}
OTHER_ARITY = {
    "quit": "takes anything and looks at nothing",
    "debug": "is for those who know it",
    "replconf": "has no documented arguments in Redis",
    "psync": "has more than Redis tells",
    "client|kill": "needs one of what Redis tells may all be left out",
}


def plain(value: Any) -> Any:
    """Return maps as dicts of text and numbers, without what 7.2 has more than 7.0."""
    if isinstance(value, Status):
        return value.text.decode()
    if isinstance(value, bytes):
        return value.decode()
    if isinstance(value, dict):
        return {plain(name): plain(part) for name, part in value.items() if name != b"display_text"}
    if isinstance(value, SetReply):
        return sorted(map(plain, value))
    return [plain(part) for part in value] if isinstance(value, list) else value


def flat(value: Any, name: str = "arguments") -> Any:
    """Return a RESP2 reply, in which maps are lists, in the same form."""
    if name == "arguments":
        return [
            {
                key: flat(part, key)
                for key, part in zip(argument[::2], argument[1::2], strict=True)
                if key != "display_text"
            }
            for argument in value
        ]
    return sorted(value) if name == "flags" else value


@pytest.mark.parametrize("name", sorted(DESCRIBED - DIFFERENCES.keys() - OF_MODULES))
def test_command_docs_arguments_match_redis(oracle: Oracle, name: str) -> None:
    ours, theirs = plain(documented(ROWS[name].arguments)), []
    for description in descriptions_of(name, oracle):
        reader = hiredis.Reader(encoding="utf-8")
        reader.feed(fields_of(description.docs).get(b"arguments", b"*0\r\n"))
        theirs.append(flat(reader.gets()))
    # A command with newer options has the syntax of the server that brought them.
    assert ours == (ours if ours in theirs else theirs[-1])


def words_of(arguments: tuple[Argument, ...]) -> tuple[int, float]:
    """Return how many words arguments take at least and at most."""
    least, most = 0, 0.0
    for argument in arguments:
        inside = [words_of((part,)) for part in argument.parts]
        if argument.kind == "oneof":
            low, high = min(low for low, _ in inside), max(high for _, high in inside)
        elif argument.kind == "block":
            low, high = sum(low for low, _ in inside), sum(high for _, high in inside)
        else:
            low, high = int(argument.kind != "pure-token"), float(argument.kind != "pure-token")
        low, high = low + bool(argument.token), high + bool(argument.token)
        least += 0 if "optional" in argument.flags else low
        most += float("inf") if "multiple" in argument.flags else high
    return least, most


@pytest.mark.parametrize("name", sorted(DESCRIBED - OTHER_ARITY.keys()))
def test_documented_arguments_of_each_command_match_its_arity(name: str) -> None:
    spec = ROWS[name]
    if spec.subcommands:
        assert ROWS[name].arguments == ()
        return
    least, most = words_of(ROWS[name].arguments)
    named = 2 if "|" in name else 1
    assert spec.arity_min <= named + least
    if spec.arity > 0:
        assert named + most == spec.arity
    else:
        assert named + most > spec.arity_min


def test_command_docs_display_text_is_argument_name_as_in_redis_7_2() -> None:
    [value] = documented(ROWS["echo"].arguments)
    assert value == {b"name": b"message", b"type": b"string", b"display_text": b"message"}
    group = documented(ROWS["mset"].arguments)[0]
    assert isinstance(group, dict)
    assert b"display_text" not in group
