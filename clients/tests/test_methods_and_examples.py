"""Tests of every client method, the README examples and `buf curl` with reflection, on three real nodes."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
from base64 import b64encode
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

import pytest

from clients.tests.soaks import LANGUAGES, STEP, skip_without
from kvservice.node.commands.registry import TABLE
from tests.harness.cluster_processes import ClusterProcesses
from tests.harness.process import ROOT

RUN_S: Final = 300
"""A loaded machine may take long to build the example."""
pytestmark = pytest.mark.timeout(600)
ADDRESS: Final = re.compile(r"127\.0\.0\.1:710[1-3]")
FENCES: Final = {"node": "js"}
"""The tag of code blocks in a README, where it differs from the name of the language."""
PRINTED: Final = re.compile(r"^.*(?:print|console\.log).* (?:#|//) (.+)$", re.MULTILINE | re.IGNORECASE)
"""Matches a print statement whose trailing comment gives the expected output."""
RAN: Final = re.compile(r"[1-9]\d* passed|--- PASS|# pass [1-9]|Tests run: [1-9]")
BUF: Final = shutil.which("buf", path=f"{Path(sys.executable).parent}:{os.environ['PATH']}") or "buf"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClusterProcesses]:
    with ClusterProcesses(tmp_path_factory.mktemp("cluster"), 3) as running:
        yield running


def programs(language: str) -> list[str]:
    """Return the programs in the README of a client."""
    text = (ROOT / "clients" / language / "README.md").read_text(encoding="utf-8")
    return re.findall(rf"^```{FENCES.get(language, language)}\n(.*?)^```$", text, re.MULTILINE | re.DOTALL)


def at_cluster(program: str, cluster: ClusterProcesses) -> str:
    """Return the program with its example addresses replaced by the addresses of the cluster's nodes."""
    endpoints = [node.grpc_endpoint for node in cluster.nodes.values()]
    assert ADDRESS.search(program)
    return ADDRESS.sub(lambda found: endpoints[int(found[0][-1]) - 1], program)


def run(command: Sequence[str], folder: Path, **variables: str) -> str:
    """Run a program that must succeed; return what it printed."""
    environment = {**os.environ, **variables}
    done = subprocess.run(
        command, cwd=folder, env=environment, capture_output=True, text=True, timeout=RUN_S, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.mark.nightly
@pytest.mark.parametrize("language", LANGUAGES)
def test_client_readme_examples_print_the_output_given_in_their_comments(
    language: str, tmp_path: Path, cluster: ClusterProcesses
) -> None:
    skip_without(language)
    cluster.leader().client().flushall()
    examples = programs(language)
    assert examples
    for number, program in enumerate(examples):
        file = tmp_path / f"example{number}"
        file.write_text(at_cluster(program, cluster))
        said = iter(run([str(STEP), language, "example", str(file)], tmp_path).splitlines())
        expected = PRINTED.findall(program)
        assert expected
        # Statements without a comment, such as a loop over unordered keys, may print other lines in between.
        assert [line for line in expected if line not in said] == []


@pytest.mark.parametrize("language", LANGUAGES)
def test_api_tests_of_each_client_library_pass_on_real_cluster(
    language: str, tmp_path: Path, cluster: ClusterProcesses
) -> None:
    skip_without(language)
    addresses = ",".join(node.grpc_endpoint for node in cluster.nodes.values())
    said = run([str(STEP), language, "methods"], tmp_path, REDAN_ADDRESSES=addresses)
    assert RAN.search(said)
    assert "skip" not in said.lower().replace("# skipped 0", "").replace("skipped: 0", "")


def test_go_readme_example_matches_example_program_in_module() -> None:
    source = (ROOT / "clients" / "go" / "tests" / "example" / "main.go").read_text(encoding="utf-8")
    assert source.endswith(programs("go")[0])


def test_buf_curl_finds_methods_and_types_by_reflection(tmp_path: Path, cluster: ClusterProcesses) -> None:
    def curl(path: str, request: dict[str, object], node: str) -> dict[str, object]:
        url = f"http://{cluster[node].grpc_endpoint}/{path}"
        command = [BUF, "curl", "--protocol", "grpc", "--http2-prior-knowledge", "--data", json.dumps(request), url]
        answered: dict[str, object] = json.loads(run(command, tmp_path))
        return answered

    key, value = (b64encode(text).decode() for text in (b"from curl", b"\x00\xff"))
    assert curl("redan.kv.v1.KVService/Set", {"key": key, "value": value}, "n1")["applied"] is True
    for node in cluster.nodes:
        answered = curl("redan.kv.v1.KVService/Get", {"key": key}, node)
        assert (answered["value"], answered["header"]) == (value, {**dict(answered["header"]), "node": node})  # type: ignore[call-overload]
        assert curl("redan.cluster.v1.ClusterService/Status", {}, node)["node"] == node


def test_each_client_library_agrees_with_server_on_which_commands_are_retryable() -> None:
    # A command is retryable if it only reads or if a request id makes it run once. Node-local commands are excluded.
    # So are blocking commands, because no node remembers their request ids.
    specs = [spec for spec in TABLE.specs if spec.is_data and spec.blocking is None]
    data = {spec.name.upper() for spec in specs if not spec.name.upper().startswith("REDAN.")}
    for source, begin, end in (
        ("python/redan_client/requests.py", "DATA_COMMANDS", ".split()"),
        ("go/commands.go", "dataCommands = wordsOf(`", "`"),
        ("node/src/values.ts", "new Set(\n  `", "`.split"),
        ("rust/src/commands.rs", 'const DATA_COMMANDS: &str = "', '"'),
        ("java/src/main/java/io/redan/client/Commands.java", 'DATA_COMMANDS =\n      words(\n          """', '""")'),
    ):
        text = (ROOT / "clients" / source).read_text(encoding="utf-8")
        listed = text.partition(begin)[2].partition(end)[0]
        assert set(re.findall(r"\b[A-Z][A-Z._]{2,}\b", listed)) == data, source


def test_each_client_library_agrees_with_server_on_which_commands_are_read_only() -> None:
    for source, begin, end in (
        ("python/redan_client/requests.py", "READ_COMMANDS: Final = ", ".split()"),
        ("go/commands.go", "readCommands = wordsOf(`", "`"),
        ("node/src/values.ts", "READ_COMMANDS = new Set(", "`.split"),
        ("rust/src/commands.rs", 'const READ_COMMANDS: &str = "', '"'),
        ("java/src/main/java/io/redan/client/Commands.java", 'READ_COMMANDS =\n      words(\n          """', '""")'),
    ):
        text = (ROOT / "clients" / source).read_text(encoding="utf-8")
        listed, known = (
            set(re.findall(r"\b[A-Z][A-Z._]{2,}\b", text.partition(start)[2].partition(end)[0]))
            for start in (begin, begin.replace("READ", "DATA").replace("read", "data"))
        )
        specs = {name: TABLE.by_name[name.encode()] for name in known}
        reads = {
            name for name, spec in specs.items() if not any(one.is_write for one in (spec, *spec.subcommands.values()))
        }
        assert listed == reads, source


def test_client_libraries_agree_on_which_errors_show_whether_retried_write_was_applied() -> None:
    found = {}
    for source in (
        "python/redan_client/policy.py",
        "go/policy.go",
        "node/src/policy.ts",
        "rust/src/policy.rs",
        "java/src/main/java/io/redan/client/Attempts.java",
    ):
        lines = (ROOT / "clients" / source).read_text(encoding="utf-8").splitlines()
        [listing] = [line for line in lines if "KEY_EXISTS" in line]
        found[source] = re.findall(r"[\"']([A-Z_]+)[\"']", listing)
    assert found == dict.fromkeys(found, found["python/redan_client/policy.py"])
