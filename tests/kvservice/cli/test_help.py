"""Version, help with examples, and completion in real shells."""

import os
import re
import shlex
import subprocess
import sys
from collections.abc import Iterator
from importlib import import_module
from itertools import takewhile
from pathlib import Path
from typing import Any

import pytest

from kvservice.cli import command_table
from kvservice.cli.command_classes import split_global_options
from kvservice.cli.program import program as redan
from kvservice.cli.program import run_command
from kvservice.cli.setting_flags import COMMON_SETTINGS
from kvservice.settings.config import SETTINGS
from tests.helm.charts import program


def walk(command: Any, path: tuple[str, ...] = ()) -> Iterator[tuple[tuple[str, ...], Any]]:
    yield path, command
    for name, inner in getattr(command, "commands", {}).items():
        yield from walk(inner, (*path, name))


COMMANDS = dict(walk(redan))


def printed(capsys: pytest.CaptureFixture[str], *arguments: str) -> str:
    assert run_command(arguments) == 0
    return capsys.readouterr().out


def examples_in(text: str) -> Iterator[list[str]]:
    """Yield the arguments of each call of redan among the examples of a help."""
    shown = re.split(r"\n *\n", text.partition("Examples:")[2])[0]
    for line in re.sub(r"\\ *\n", "", shown).splitlines():
        lexer = shlex.shlex(line, posix=True, punctuation_chars=True)
        lexer.whitespace_split = True
        words = list(lexer)
        if "redan" in words:
            yield list(takewhile(lambda word: word.strip("|<>)&;") or not word, words[words.index("redan") + 1 :]))


@pytest.mark.parametrize("path", COMMANDS, ids=" ".join)
def test_help_of_every_cli_command_has_examples_that_parse(
    path: tuple[str, ...], capsys: pytest.CaptureFixture[str]
) -> None:
    examples = list(examples_in(printed(capsys, *path, "-h")))
    assert path in {tuple(words[: len(path)]) for words in examples}
    for words in examples:
        if words[:1] == ["ctl"]:
            options, rest = split_global_options(words[1:])
            words = ["ctl", *rest, *options]
        called = max((known for known in COMMANDS if tuple(words[: len(known)]) == known), key=len)
        assert not hasattr(COMMANDS[called], "commands"), f"{words} names no command"
        given = COMMANDS[called].make_context("redan", words[len(called) :]).params
        assert not [word for word in given.get("words", ()) if word.startswith("-")]


@pytest.mark.parametrize("path", [(), ("serve",), ("dev",), ("config", "print"), ("ctl", "put")], ids=" ".join)
def test_cli_help_command_and_help_flags_print_same_text(
    path: tuple[str, ...], capsys: pytest.CaptureFixture[str]
) -> None:
    assert printed(capsys, "help", *path) == printed(capsys, *path, "--help") == printed(capsys, *path, "-h")


def test_cli_command_table_lists_exactly_the_commands_that_the_modules_define() -> None:
    files = Path(command_table.__file__).parent.glob("*.py")
    modules = [file.stem for file in files if "\napp = " in file.read_text()]
    defined = {module: {*import_module(f"kvservice.cli.{module}").app.commands} for module in modules}
    listed = command_table.COMMANDS["redan"] | command_table.COMMANDS["ctl"]
    assert defined == {module: {*names.split()} for module, names in listed.items()}


def test_cli_help_shows_every_command_under_its_heading(capsys):
    sections = command_table.HELP_SECTIONS["redan"]
    assert sorted(" ".join(sections.values()).split()) == sorted(path[0] for path in COMMANDS if len(path) == 1)
    rest = printed(capsys, "--help")
    for heading, names in sections.items():
        for word in (heading, *names.split()):
            _, found, rest = rest.partition(f"\n{word}:" if word == heading else f"\n  {word} ")
            assert found, word


def test_cli_help_for_unknown_command_is_an_error(capsys: pytest.CaptureFixture[str]) -> None:
    assert run_command(["help", "sevre"]) == 2
    assert "No such command 'sevre'" in capsys.readouterr().err


def test_cli_version_flags_print_same_text_as_version_command(capsys: pytest.CaptureFixture[str]) -> None:
    assert printed(capsys, "--version") == printed(capsys, "-v") == printed(capsys, "version")


def test_help_of_serve_command_lists_ten_common_settings_first(capsys: pytest.CaptureFixture[str]) -> None:
    flags = re.findall(r"^  (--[a-z-]+)", printed(capsys, "serve", "-h"), re.MULTILINE)
    flags.remove("--requirepass-file")
    assert flags[:10] == [SETTINGS[field].flag for field in COMMON_SETTINGS]


def in_shell(shell: str, script: str, home: Path) -> str:
    environment = {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}", "HOME": str(home), "LANG": "C.UTF-8"}
    return subprocess.check_output([program(shell), "-c", script], env=environment, text=True, timeout=100)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("typed", "offered"),
    [
        ("ctl statu", "status"),
        ("serve redis.conf --maxmemory 1gb --maxmemory-", "--maxmemory-policy --maxmemory-samples"),
        ("config print --origin --maxmemory-policy allkeys-l", "allkeys-lru allkeys-lfu"),
    ],
)
def test_bash_completion_offers_commands_flags_and_values(typed: str, offered: str, tmp_path: Path) -> None:
    script = f"source <(redan completion bash); COMP_WORDS=(redan {typed}); COMP_CWORD={len(typed.split())}; "
    assert in_shell("bash", script + '_redan_completion redan; echo "${COMPREPLY[@]}"', tmp_path) == f"{offered}\n"


@pytest.mark.tools
def test_fish_completion_offers_every_setting(tmp_path: Path) -> None:
    lines = in_shell("fish", "redan completion fish | source; complete -C 'redan serve --'", tmp_path).splitlines()
    assert {line.partition("\t")[0] for line in lines} >= {setting.flag for setting in SETTINGS.values()}


@pytest.mark.tools
def test_zsh_completion_completes_flag_on_tab(tmp_path: Path) -> None:
    script = r"""
        zmodload zsh/zpty; zpty shell zsh -f
        zpty -w shell 'autoload compinit; compinit -uD; source <(redan completion zsh); echo $((6*7))loaded'
        zpty -r shell seen '*42loaded*'
        zpty -wn shell $'redan serve --maxmemory-p\t@'
        zpty -r shell seen '*olicy*@*'; zpty -d shell; print -r -- $seen
    """
    assert "--maxmemory-policy" in in_shell("zsh", script, tmp_path)
