"""Tests of the decorator that declares a command: what it derives, and which omissions it rejects."""

import pytest

from kvservice.commands.base.declare import CommandGroup
from kvservice.protocol.table import NO_KEYS, KeySpec, Plane


def frob(_ctx, _args):
    """Frobs a key.

    Details are not part of the summary.
    """


def test_command_metadata_is_derived_from_its_declaration() -> None:
    command = CommandGroup("hash")
    declare = command("frob key:0 field+", "write fast", keys="RW delete", since="8.0.0", level=3, tips="a b")
    assert declare(frob) is frob
    [spec] = command.specs.values()
    assert (spec.name, spec.run, spec.summary, spec.level) == ("frob", frob, "Frobs a key.", 3)
    assert (spec.key_access, spec.tips) == (("RW delete",), (b"a", b"b"))
    assert spec.categories == {"hash", "write", "fast"}
    assert [argument.name for argument in spec.arguments] == ["key", "field"]


@pytest.mark.parametrize(
    ("syntax", "arity", "positions", "call", "keys"),
    [
        ("key:0 where<LEFT | RIGHT>", 3, KeySpec(1, 1), "a LEFT", "a"),
        ("key:0 FIELDS=fields(numfields:integer field+)", -5, KeySpec(1, 1), "a FIELDS 1 f", "a"),
        ("operation to:0 key:1+", -4, KeySpec(2, -1), "AND a b c", "a b c"),
        ("key:0+ timeout:double", -3, KeySpec(1, -2), "a b 0", "a b"),
        ("pair(key:0 value)+", -3, KeySpec(1, -1, 2), "a 1 b 2", "a b"),
        ("numkeys:integer key:0+ [ALL]", -3, NO_KEYS, "2 a b ALL", "a b"),
        ("to:0 numkeys:integer key:1+", -4, KeySpec(1, 1), "a 1 b", "a b"),
    ],
)
def test_command_arity_and_key_positions_are_derived_from_syntax(syntax, arity, positions, call, keys) -> None:
    command = CommandGroup()
    command.add(frob, f"frob {syntax}", "write", keys="RW update", since="8.0.0", level=3)
    spec = command.specs["frob"]
    assert (spec.arity, spec.keys) == (arity, positions)
    assert [*spec.keys_of([b"FROB", *call.encode().split()])] == keys.encode().split()


@pytest.mark.parametrize(
    ("run", "syntax", "options", "message"),
    [
        (frob, "frob key:0", {"level": 3}, "keys="),
        (frob, "frob numkeys:integer key:0+", {"level": 3}, "keys="),
        (frob, "frob [STORE=key:0]", {"level": 3}, "keys="),
        (frob, "frob [STORE=key:0]", {"level": 3, "keys": "OW update"}, "find_keys="),
        (frob, "frob key:0 [STORE=key:1]", {"level": 3, "keys": "RO access, OW update"}, "find_keys="),
        (frob, "frob key:0", {"level": 3, "keys": "RW updte"}, "unknown key flag"),
        (lambda _ctx, _args: None, "frob", {"level": 3}, "docstring"),
    ],
)
def test_incomplete_command_declaration_is_rejected(run, syntax, options, message) -> None:
    with pytest.raises(AssertionError, match=message):
        CommandGroup().add(run, syntax, "write", since="8.0.0", **options)


def test_new_subcommand_is_listed_before_help_and_cannot_be_registered_twice() -> None:
    command = CommandGroup("server", plane=Plane.SERVER)
    command.container("box", "Holds commands.", "FROB", since="8.0.0")
    command.add(frob, "box|frob value", "", since="8.0.0")
    subcommands = command.specs["box"].subcommands
    assert [(name, spec.arity) for name, spec in subcommands.items()] == [(b"FROB", 3), (b"HELP", 2)]
    with pytest.raises(AssertionError, match="twice"):
        command.add(frob, "box|frob", "", since="8.0.0")
