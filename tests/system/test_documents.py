"""What the documents tell a new user to type goes as they show it."""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.harness.process import ROOT, TIMEOUT_S, NodeProcess

README = ROOT / "README.md"
FIRST = "## Start one node\n"
CONVERSATION = re.compile(r"^\$ redis-cli (.+)\n(.+)$", re.MULTILINE)
BUF_CURL = re.compile(r"^\$ buf (curl .+)$", re.MULTILINE)
SHOWN_ADDRESS = "127.0.0.1:7400"
WITHOUT_REDIS_CLI = re.compile(r"`\.venv/bin/redan (ctl [^`]+)`")


def output_of(*command: str) -> str:
    ran = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=TIMEOUT_S, check=True)
    return ran.stdout.strip()


def first_section() -> str:
    return README.read_text(encoding="utf-8").partition(FIRST)[2].partition("\n## ")[0]


def test_the_first_commands_of_the_readme_answer_what_it_shows(tmp_path: Path) -> None:
    if not shutil.which("redis-cli"):
        pytest.skip("redis-cli is not installed")
    conversation = CONVERSATION.findall(first_section())
    assert [command.split()[0] for command, _ in conversation] == ["SET", "GET"]
    with NodeProcess(tmp_path) as node:
        port = str(node.addresses["resp"][1])
        for command, shown in conversation:
            assert output_of("redis-cli", "--no-raw", "-p", port, *shlex.split(command)) == shown


def test_who_has_no_redis_cli_gets_the_same_with_redan(tmp_path: Path) -> None:
    commands = [shlex.split(command) for command in WITHOUT_REDIS_CLI.findall(first_section())]
    assert len(commands) == 2
    with NodeProcess(tmp_path) as node:
        host, port = node.addresses["grpc"]
        put, get = (
            output_of(sys.executable, "-m", "kvservice", *command, "--endpoint", f"{host}:{port}")
            for command in commands
        )
    assert (put, get.splitlines()[-1].split()) == ("stored", ["greeting", "hello"])


def test_the_calls_that_the_page_of_grpc_shows_go_in_a_shell(tmp_path: Path) -> None:
    page = (ROOT / "docs" / "grpc.md").read_text(encoding="utf-8")
    commands = [shlex.split(text) for text in BUF_CURL.findall(page.replace("\\\n", ""))]
    assert [command[4].rpartition("/")[2] for command in commands] == ["Set", "Get", "Scan"]
    buf = str(Path(sys.executable).with_name("buf"))
    with NodeProcess(tmp_path) as node:
        host, port = node.addresses["grpc"]
        set_, get, scan = (
            json.loads(output_of(buf, *[word.replace(SHOWN_ADDRESS, f"{host}:{port}") for word in command]))
            for command in commands
        )
    assert set_["applied"]
    assert f'`"value": "{get["value"]}"`' in page
    assert scan["entries"] == [{"key": "Y2l0eQ==", "value": get["value"]}]


@pytest.mark.skipif(shutil.which("curl") is None, reason="curl is not installed")
def test_the_readme_takes_a_key_through_http_a_backup_and_an_rdb_file(tmp_path: Path) -> None:
    script = README.read_text(encoding="utf-8").partition("## Console, HTTP")[2].split("```")[1]
    with NodeProcess(tmp_path) as node:
        environment = {
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "REDANCTL_ENDPOINT": "{}:{}".format(*node.addresses["grpc"]),
        }
        script = script.replace("7402", str(node.addresses["admin"][1]))
        ended = subprocess.run(["bash", "-ec", script], cwd=tmp_path, env=environment, capture_output=True, text=True)
    assert ended.returncode == 0, ended.stderr
    assert b"Riga" in (tmp_path / "dump.rdb").read_bytes()
    with NodeProcess(tmp_path, "--data-dir", str(tmp_path / "restored")) as restored, restored.client() as client:
        assert client.get("city") == b"Riga"
