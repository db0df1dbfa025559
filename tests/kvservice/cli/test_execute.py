"""`redan ctl exec`, raw output, and the advice for commands and endpoints that do not exist."""

import io
import json
import os
import pty
import subprocess
import sys

import pytest

from kvservice.cli import connection
from kvservice.cli.command_advice import INSTEAD
from kvservice.cli.command_table import LazyCommands
from kvservice.cli.program import run_command
from tests.harness.process import TIMEOUT_S, NodeProcess
from tests.harness.tls_nodes import address_of
from tests.kvservice.cli.test_help import COMMANDS
from tests.kvservice.cli.test_typed_flags import refusal

CLOSED = "127.0.0.1:1"


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with NodeProcess(tmp_path_factory.mktemp("node")) as running:
        yield running


@pytest.fixture
def ctl(node, capsysbinary, monkeypatch):
    def run(line, code=0, typed=b""):
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(typed)))
        ended = run_command(["ctl", "--endpoint", address_of(node, "grpc"), *line.split()])
        shown = capsysbinary.readouterr()
        assert ended == code, shown.err
        return shown.out + shown.err

    run("exec FLUSHALL")
    return run


def test_exec_prints_replies_in_each_format(ctl):
    assert ctl(r"exec HSET h a \xff --escapes") == b"(integer) 1\n"
    assert ctl("exec hgetall h") == b'1# "a" => "\\xff"\n'
    assert ctl("exec HGETALL h -o RAW") == b"a\n\xff\n"
    assert json.loads(ctl("-o json exec HGETALL h")) == {"a": {"base64": "/w=="}}
    assert b"\nraft_role:leader\n" in ctl("exec INFO raft")
    assert ctl("exec GET h", code=1).startswith(b"redan: WRONGTYPE Operation")
    ctl("exec RPUSH long" + " x" * 2000)
    assert ctl("exec LRANGE long 0 -1").endswith(b'2000) "x"\n')


def test_exec_passes_arguments_with_dashes_but_no_misspelt_option(ctl):
    ctl("exec RPUSH l -1 -inf -foo -@hash - -- --tls -o")
    assert ctl("exec LRANGE l 0 -1 -o raw") == b"-1\n-inf\n-foo\n-@hash\n-\n--tls\n-o\n"
    for line in ("exec DEL l --endpont other:7400", "exec -p 7001 DEL l", "exec DEL l --user", "exec DEL l -n 1"):
        ctl(line, code=2)
    assert ctl("exec EXISTS l") == b"(integer) 1\n"


@pytest.mark.parametrize("flag", ["-h", "--help"])
def test_write_with_a_help_flag_among_its_arguments_fails_instead_of_succeeding_without_effect(ctl, flag):
    ctl(f"exec -- SET k {flag}")
    for line in ("exec SET k {}", "exec DEL k {} db1", "put k {}", "set k {}", "del k {}", "lock name df {}"):
        assert b"nothing was done" in ctl(line.format(flag), code=2)
        assert b"Usage" in ctl(f"{line.split()[0]} --timeout 5 {flag}")
    assert ctl("get k -o raw") == f"{flag}\n".encode()


def test_exec_reads_commands_with_select_and_transactions_from_its_input(ctl):
    typed = b'\xef\xbb\xbfSELECT 2\r\n\r\n# a comment\nmulti\nSET k "a b"\nGET k\nEXEC\nquit\nDEL k'
    assert ctl("exec", typed=typed) == b'OK\nOK\nQUEUED\nQUEUED\n1) OK\n2) "a b"\n'
    assert ctl("get k --database 2 -o raw") == b"a b\n"


@pytest.mark.parametrize("first", [b"WATCH k", b"SELECT 99", b'GET "k', b"MULTI", b"MULTI\nSET k 1\nNOPE\nEXEC"])
def test_exec_runs_nothing_of_its_input_after_a_failure(ctl, first):
    ctl("exec", code=1, typed=first + b"\nSET k 1\n")
    assert ctl("exec GET k") == b"(nil)\n"


def test_exec_errors_name_what_the_user_can_change(ctl):
    assert b"because of command 2: " in ctl("exec", code=1, typed=b"MULTI\nSET k 1\nNOPE\nEXEC")
    assert b"--timeout is 1s" in ctl("exec BLPOP empty 0 --timeout 1s", code=1)
    assert b"--password-file" in ctl("exec AUTH secret", code=1)
    assert b"WRONGPASS" in ctl(f"exec PING --user nobody --endpoint {CLOSED}", code=1)


def test_exec_prompt_skips_a_dead_endpoint_and_goes_on_after_an_error(node):
    keyboard, terminal = pty.openpty()
    os.write(keyboard, b"NOPE\nSELECT 1\nPING\nexit\n")
    address = address_of(node, "grpc")
    command = [sys.executable, "-m", "kvservice", "ctl", "exec", "--endpoint", f"{CLOSED},{address}"]
    ended = subprocess.run(command, stdin=terminal, capture_output=True, text=True, timeout=TIMEOUT_S, check=True)
    os.close(keyboard)
    os.close(terminal)
    assert "ERR unknown command" in ended.stderr
    assert f"{address}[1]> PONG\n" in ended.stdout


def test_raw_output_has_the_bytes_of_values(ctl):
    ctl(r"put k \x00\xff\\ --escapes")
    assert ctl("get k -o raw") == ctl("show k -o raw") == b"\0\xff\\\n"
    assert ctl("scan --values -o raw") == ctl("range -o raw") == b"k\n\0\xff\\\n"
    assert ctl("scan -o raw") == b"k\n"
    assert ctl("get missing -o raw", code=1) == b"\n"


def test_command_of_another_group_or_program_is_answered_with_the_right_one(capsys):
    for name in LazyCommands("ctl"):
        assert f"use `redan ctl {name}`" in refusal(capsys, name)
    for name in set(LazyCommands("redan")) - {"ctl"}:
        assert f"use `redan {name}`" in refusal(capsys, "ctl", name)
    for name, meant in INSTEAD.items():
        assert tuple(filter(str.islower, meant.split())) in COMMANDS
        assert f"use `redan {meant}`" in refusal(capsys, "ctl", name)
    assert "use `redan ctl exec HGETALL`" in refusal(capsys, "ctl", "hgetall", "k")
    assert "Did you mean 'status'" in refusal(capsys, "ctl", "statsu")


@pytest.mark.parametrize("line", ["status", "get k", "exec PING", "lease list", "shard list", "watch k", "diff"])
def test_command_without_a_node_says_so_and_names_the_port_of_redan_dev(capsys, monkeypatch, line):
    monkeypatch.setattr(connection, "DEFAULT_ENDPOINT", CLOSED)
    assert run_command(["ctl", *line.split(), "--timeout", "0.1"]) == 1
    said = capsys.readouterr().err
    assert said == f"redan: no node at {CLOSED} (connection refused){connection.DEFAULT_ENDPOINT_ADVICE}\n"


def test_url_as_endpoint_is_answered_with_its_address_and_without_its_password(capsys):
    said = refusal(capsys, "ctl", "status", "--endpoint", f"http://me:hunter2@{CLOSED}/")
    assert said.endswith(f"write only {CLOSED}")
    assert "hunter2" not in said
