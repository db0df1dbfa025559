"""A nested command, which another command calls, behaves as it does alone, and its failure is counted once."""

from __future__ import annotations

import random

import pytest

from kvservice.node.commands.registry import TABLE
from kvservice.protocol.reply import OK, ErrorReply, Reply
from kvservice.protocol.table import Args, CommandSpec, CommandTable, flags
from kvservice.state_machine.defects import InternalError
from kvservice.state_machine.machine import Machine

START_MS = 1_700_000_000_000


def _fail(_context: object, _args: Args) -> Reply:
    raise ZeroDivisionError


@pytest.fixture
def machine() -> Machine:
    machine = Machine(TABLE, 2, random.Random)
    machine.begin_entry(1, 1, START_MS, b"")
    return machine


def said(machine: Machine, line: str) -> Reply:
    return machine.context.call(line.encode().split())


def test_command_called_by_another_command_returns_same_reply_as_when_called_directly(machine: Machine) -> None:
    assert [said(machine, line) for line in ("SET k 5", "incr k", "GET k", "object encoding k")] == [
        OK,
        6,
        b"6",
        b"int",
    ]


def test_command_called_by_another_command_runs_in_database_of_its_caller(machine: Machine) -> None:
    machine.context.db = machine.databases[1]
    said(machine, "SET k v")
    assert (machine.databases[0].get(b"k"), machine.databases[1].get(b"k")) == (None, b"v")


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("NOSUCH a b", "ERR unknown command 'NOSUCH', with args beginning with: 'a' 'b' "),
        ("GET", "ERR wrong number of arguments for 'get' command"),
        ("OBJECT NOSUCH k", "ERR unknown subcommand 'NOSUCH'. Try OBJECT HELP."),
        ("OBJECT ENCODING", "ERR wrong number of arguments for 'object|encoding' command"),
        ("INCR text", "ERR value is not an integer or out of range"),
    ],
)
def test_command_called_by_another_command_returns_errors_instead_of_raising_them(
    machine: Machine, line: str, error: str
) -> None:
    said(machine, "SET text v")
    reply = said(machine, line)
    assert isinstance(reply, ErrorReply)
    assert reply.cause.line == error


def test_failure_of_command_called_by_another_command_is_counted_once_in_its_own_stats(machine: Machine) -> None:
    said(machine, "SET text v")
    [incr, once] = TABLE.spec_for([b"INCR", b"text"]), TABLE.spec_for([b"REDAN.ONCE", b"id", b"INCR"])
    machine.execute(0, [once], [[b"REDAN.ONCE", b"id", b"INCR", b"text"]])
    assert [spec for spec, _error in machine.failures] == [incr]
    assert machine.digests.failures == 1


def test_exception_in_command_called_by_another_command_is_returned_as_internal_error() -> None:
    told: list[tuple[CommandSpec, BaseException]] = []
    spec = CommandSpec("broken", _fail, 1, flags("write"))
    machine = Machine(CommandTable([spec]), 1, random.Random)
    machine.on_defect = lambda spec, error: told.append((spec, error))
    reply = machine.context.call([b"BROKEN"])
    assert isinstance(reply, ErrorReply)
    assert isinstance(reply.cause, InternalError)
    assert [(spec.name, type(error)) for spec, error in told] == [("broken", ZeroDivisionError)]
    assert [type(error) for _row, error in machine.failures] == [InternalError]
