"""Commands and options that an older member lacks are refused, on every way into the log."""

from __future__ import annotations

import pytest

from kvservice.commands.base.arguments import level_of_words
from kvservice.protocol.reply import OK
from kvservice.protocol.table import ONE_KEY, CommandSpec, flags
from tests.kvservice.dispatch.scripts.test_scripts_in_use import run
from tests.kvservice.fake_node import Bench, texts

TOO_NEW = "needs every member of the cluster to run a newer version"


@pytest.fixture
def bench(monkeypatch: pytest.MonkeyPatch) -> Bench:
    """A node at level 2 with the command NEWER of level 3, and the command OLDER with the option NEW of level 3."""
    bench = Bench()
    bench.machine.reported_level = 2
    for name, fields in [("newer", {"level": 3}), ("older", {"find_level": level_of_words("NEW", 2)})]:
        spec = CommandSpec(name, lambda _context, _args: OK, -2, flags("write"), ONE_KEY, **fields)
        monkeypatch.setitem(bench.machine.table.by_name, name.upper().encode(), spec)
    return bench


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
def test_a_newer_command_or_option_is_refused_until_the_level_is_reached(bench: Bench, lines: list[str]) -> None:
    assert str(texts(run(bench, *lines))).count(TOO_NEW) == 1
    bench.machine.reported_level = 3
    assert "ERR" not in str(texts(run(bench, *lines)))


def test_a_key_with_the_name_of_a_new_option_is_not_refused(bench: Bench) -> None:
    assert run(bench, "OLDER NEW old") == [OK]
