"""What users type out of habit is accepted, or answered with what to type instead. The lists come from the program."""

from __future__ import annotations

import json
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import click
import pytest

from kvservice.cli import handshakes
from kvservice.cli.command_classes import GLOBAL_OPTIONS
from kvservice.cli.options import Duration
from kvservice.cli.program import run_command
from kvservice.cli.serve import given_in
from kvservice.cli.setting_flags import FLAGS, load_given
from kvservice.keyspace.encoding_limits import THRESHOLDS
from kvservice.node.config_names import FIXED, OLD_NAMES, TUNING
from kvservice.settings.durations import format_duration, parse_duration
from kvservice.settings.redis_names import REDIS_SETTINGS
from kvservice.settings.sources import ConfigError
from tests.harness.process import TIMEOUT_S, NodeProcess
from tests.harness.tls_nodes import address_of
from tests.kvservice.cli.test_help import COMMANDS, printed

Capture = pytest.CaptureFixture[str]
PARAMETERS = {(*path, one.opts[0]): one for path, command in COMMANDS.items() for one in command.params}
DURATIONS = {
    " ".join(name): one
    for name, one in PARAMETERS.items()
    if one.metavar == "DURATION"
    or isinstance(one.type, (Duration, type(click.FLOAT)))
    or re.search("timeout|ttl|interval|every|seconds|^--wait", name[-1])
}
CTL_COMMANDS = [path for path, one in COMMANDS.items() if path[:1] == ("ctl",) and not hasattr(one, "commands")]


def refusal(capsys: Capture, *arguments: str) -> str:
    """Return the usage error of a command line."""
    assert run_command(arguments) == 2
    return capsys.readouterr().err.rstrip()


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    with NodeProcess(tmp_path_factory.mktemp("node")) as running:
        yield running


def test_every_duration_flag_takes_units_and_plain_numbers() -> None:
    assert len(DURATIONS) > 30
    for name, parameter in DURATIONS.items():
        unit = 3600 if name == "simulate --hours" else 1
        values = [parameter.type.convert(text, parameter, None) for text in ("90", "1.5m", "1m30s", "90000ms")]
        assert values == [90, *[90 / unit] * 3], name
        assert parameter.metavar == "DURATION", name
        for text in ("soon", "5x", "-1", "nan", ""):
            with pytest.raises(Exception, match="is not a duration; write one such as"):
                parameter.type.convert(text, parameter, None)


@pytest.mark.parametrize("text", ["0s", "1ms", "100ms", "90s", "5m", "1h", "30d"])
def test_formatted_duration_parses_back_to_same_value(text: str) -> None:
    assert format_duration(parse_duration(text)) == text


@pytest.mark.slow
def test_help_of_every_command_shows_placeholders_as_plain_uppercase_words(capsys: Capture) -> None:
    for path in COMMANDS:
        text = printed(capsys, *path, "--help").partition("Examples:")[0]
        assert not re.findall(r"<[a-z][^>]*>|\{(?!home)\S*\}|\[\[|\]\]|x[<>]=|\.\.\.\]?\.\.\.", text), path
    for name, parameter in PARAMETERS.items():
        if not getattr(parameter, "is_flag", False):
            placeholder = parameter.make_metavar(click.Context(COMMANDS[()])).strip("[]")
            assert re.fullmatch(r"(-- )?[A-Z][A-Z:=,.]*", placeholder) or parameter.type.choices, name
    assert "Usage: redan ctl put [OPTIONS] KEY [VALUE]\n" in printed(capsys, "ctl", "put", "--help")


def test_every_option_that_most_cli_commands_share_is_global() -> None:
    flags = [flag for path in CTL_COMMANDS for one in COMMANDS[path].params for flag in one.opts]
    assert {flag for flag in flags if flags.count(flag) > len(CTL_COMMANDS) / 2} - {"-h", "--help"} <= {*GLOBAL_OPTIONS}


def test_global_options_before_the_command_reach_every_cli_command(monkeypatch: pytest.MonkeyPatch) -> None:
    received: list[list[str]] = []

    def record(context: Any, arguments: list[str]) -> None:
        received.append(arguments)
        context.exit()

    for path in CTL_COMMANDS:
        monkeypatch.setattr(COMMANDS[path], "parse_args", record)
    options = [word for flag, values in GLOBAL_OPTIONS.items() for word in (flag, *["get"] * values)]
    options += ["-ojson", "--user=a"]
    for _, *names in CTL_COMMANDS:
        for place in range(len(names)):
            assert run_command(["ctl", *names[:place], *options, *names[place:], "last"]) == 0
            assert received.pop() == [*options, "last"]


def test_cli_set_and_get_accept_options_before_the_command(node: NodeProcess, capsys: Capture) -> None:
    ctl = ("ctl", "--endpoint", address_of(node, "grpc"), "--database", "3", "--timeout", "1m")
    assert printed(capsys, *ctl, "set", "a", "b", "--ttl", "5m") == "stored\n"
    assert json.loads(printed(capsys, *ctl, "-o", "json", "get", "a"))[0]["value"] == "b"
    with node.client() as client:
        client.execute_command("SELECT", 3)
        assert 0 < client.ttl("a") <= 300


@pytest.mark.parametrize(("port", "name"), [("resp", "the Redis port"), ("admin", "the admin port")])
@pytest.mark.parametrize("command", ["status", "get k", "watch k", "lock l"])
def test_cli_reports_redis_or_admin_port_given_as_endpoint(
    node: NodeProcess, port: str, name: str, command: str, capsys: Capture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(handshakes, "PROBE_SECONDS", TIMEOUT_S)
    monkeypatch.setattr("signal.signal", lambda *_arguments: None)
    assert run_command(["ctl", *command.split(), "--endpoint", address_of(node, port)]) == 1
    assert re.search(f"this is {name}.*, not the gRPC port", capsys.readouterr().err)


def test_every_flag_of_redis_server_is_accepted_or_answered_with_a_hint() -> None:
    known = FLAGS
    flags = {
        f"--{name}" for name in (*REDIS_SETTINGS, *TUNING, *FIXED, *OLD_NAMES, *THRESHOLDS, "sentinel", "version")
    } - {*known}
    with pytest.raises(ConfigError) as refused:
        load_given(given_in([f"{flag}=1" for flag in flags]), {})
    advice = dict(problem.partition(": no such setting")[::2] for problem in refused.value.problems)
    assert advice["--port"] == "; use --resp-addr HOST:PORT"
    assert [flag for flag in flags if not advice[flag] or "did you mean" in advice[flag]] == []
    assert {*re.findall(r"--[a-z-]+", " ".join(advice.values()))} <= {*known}


@pytest.mark.parametrize("command", ["serve", "config print"])
@pytest.mark.parametrize(
    ("flags", "error"),
    [
        ("-shard 1", "-shard: no such setting; did you mean --shard?"),
        ("-timeout=secret", "-timeout: no such setting; did you mean --timeout?"),
        ("-- --requirepass=secret", "--requirepass: a flag cannot follow --"),
    ],
)
def test_misplaced_dashes_before_a_setting_are_refused(command: str, flags: str, error: str, capsys: Capture) -> None:
    assert refusal(capsys, *command.split(), *flags.split()) == f"redan: {error}"


def test_value_of_a_setting_may_begin_with_a_dash(capsys: Capture) -> None:
    shown = printed(capsys, "config", "print", "-ojson", "--cluster-name", "-shop", "--list-max-listpack-size", "-3")
    assert json.loads(shown).items() >= {"cluster_name": "-shop", "list_max_listpack_size": -3}.items()


@pytest.mark.slow
def test_every_flag_of_redis_cli_is_accepted_or_answered_with_a_hint(capsys: Capture) -> None:
    usage = subprocess.run(["redis-cli", "--help"], capture_output=True, text=True, check=True)
    flags = {*re.findall(r"^  (-[-\w]+)", usage.stdout + usage.stderr, re.MULTILINE)} - {
        *GLOBAL_OPTIONS,
        "-h",
        "--help",
    }
    assert len(flags) > 40
    for flag in flags:
        assert f"No such option: {flag}; " in refusal(capsys, "ctl", flag, "get", "k")
    assert "use --endpoint HOST:PORT" in refusal(capsys, "ctl", "get", "k", "-p", "6379")


@pytest.mark.parametrize(
    ("line", "is_noted"), [("-h db1 get k", True), ("get k -h db1", True), ("get -h", False), ("-h get", False)]
)
def test_cli_prints_help_and_a_hint_when_dash_h_is_used_for_host_as_in_redis_cli(
    line: str, is_noted: bool, capsys: Capture
) -> None:
    assert run_command(["ctl", *line.split()]) == 0
    assert ("use --endpoint HOST:PORT" in capsys.readouterr().err) == is_noted


@pytest.mark.parametrize(
    ("flags", "error"),
    [
        ("--node 3", "--node: no such setting; did you mean --nodes?"),
        ("--maxmemory plenty", "maxmemory takes a size"),
        ("--resp-addr 127.0.0.1:6380", "--resp-addr: 3 nodes cannot share one value"),
    ],
)
def test_dev_cluster_rejects_invalid_flags_before_creating_any_files(
    flags: str, error: str, tmp_path: Path, capsys: Capture
) -> None:
    assert error in refusal(capsys, "dev", "--dir", str(tmp_path / "cluster"), *flags.split())
    assert list(tmp_path.iterdir()) == []
