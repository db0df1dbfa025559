"""Tests of `redan ctl` with TLS and named users on real nodes, including the error message for each mistake."""

from __future__ import annotations

import codecs
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest

from kvservice.cli import handshakes
from kvservice.cli.program import run_command
from tests.harness.certificates import encrypted_key
from tests.harness.cluster_processes import ClusterProcesses
from tests.harness.process import TIMEOUT_S, NodeProcess
from tests.harness.tls_nodes import PASSWORD, SERVER_NAME, USER, Certificates, address_of, tls_nodes, tls_options

Nodes = dict[str, NodeProcess]
Capture = pytest.CaptureFixture[str]
MUTUAL: Final = "--cacert ca.pem --cert good.crt --key good.key"


@pytest.fixture(scope="module")
def made(tmp_path_factory: pytest.TempPathFactory) -> Certificates:
    folder = tmp_path_factory.mktemp("certificates")
    made = Certificates(folder)
    (folder / "password").write_text(PASSWORD, encoding="utf-8")
    (folder / "damaged.pem").write_bytes(made.ca.read_bytes()[:200])
    (folder / "locked.key").write_bytes(encrypted_key(made.good.key, b"secret"))
    for file in (made.good.certificate, made.good.key, made.good.authority):
        (folder / f"windows-{file.name}").write_bytes(codecs.BOM_UTF8 + file.read_bytes().replace(b"\n", b"\r\n"))
    return made


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory, made: Certificates) -> Iterator[Nodes]:
    with tls_nodes(tmp_path_factory.mktemp("nodes"), made) as running:
        yield running


@pytest.fixture(autouse=True)
def _beside_the_certificates(made: Certificates, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(made.ca.parent)
    # On a loaded machine a handshake may take longer than a user is made to wait.
    monkeypatch.setattr(handshakes, "PROBE_SECONDS", TIMEOUT_S)


def ctl(line: str, *more: str) -> int:
    return run_command(["ctl", *line.split(), *more])


def test_cli_commands_work_with_client_certificate_and_named_user(nodes: Nodes, capsys: Capture) -> None:
    options = f"--endpoint {address_of(nodes['mutual'])} {MUTUAL} --user {USER} --password-file password".split()
    assert ctl("lease grant 600 -o json", *options) == 0
    lease = json.loads(capsys.readouterr().out)["lease"]
    for command in (
        *("status", "members", "transfer n1", "snapshot", "put k v", "get k", "scan", "show k", "range", "del k"),
        *("lease list", f"lease get {lease}", f"lease keep-alive {lease} --once", f"lease revoke {lease}"),
    ):
        assert ctl(command, *options) == 0, capsys.readouterr()
    assert ctl("txn", "then SET k w", *options) == 0
    assert nodes["mutual"].client().get("k") == b"w"


def test_cli_reads_options_from_environment_and_flags_override_them(
    nodes: Nodes, capsys: Capture, monkeypatch: pytest.MonkeyPatch
) -> None:
    variables = {
        "ENDPOINT": f"{address_of(nodes['expired'])}, {address_of(nodes['mutual'])}",
        "CACERT": "ca.pem",
        "CERT": "good.crt",
        "KEY": "good.key",
        "USER": "reader",
        "PASSWORD": PASSWORD,
    }
    for name, value in variables.items():
        monkeypatch.setenv(f"REDANCTL_{name}", value)
    assert ctl("scan") == 0
    for command in ("put k v", "snapshot --endpoint " + address_of(nodes["mutual"])):
        assert ctl(command) == 1
        assert "no permissions" in capsys.readouterr().err
        assert ctl(command, "--user", USER) == 0
    assert ctl("scan --user nobody") == 1
    assert "invalid username-password" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("node", "options"),
    [
        ("open", "--tls"),
        ("named", f"--cacert ca.pem --server-name {SERVER_NAME}"),
        ("mutual", "--cacert windows-ca.pem --cert windows-good.crt --key windows-good.key"),
    ],
)
def test_cli_connects_over_tls_with_system_cas_custom_server_name_and_windows_pem_files(
    nodes: Nodes, monkeypatch: pytest.MonkeyPatch, node: str, options: str
) -> None:
    monkeypatch.setenv("SSL_CERT_FILE", "ca.pem")
    assert ctl(f"scan {options} --endpoint", address_of(nodes[node])) == 0


@pytest.mark.parametrize(
    ("node", "plane", "options", "cause"),
    [
        ("open", "grpc_tls", "--cacert other-ca.pem", "give the authority that signed it in --cacert"),
        ("open", "grpc_tls", "--tls", "give the authority that signed it in --cacert"),
        ("expired", "grpc_tls", "--cacert ca.pem", "not trusted: certificate has expired"),
        ("named", "grpc_tls", "--cacert ca.pem", "not valid for '127.0.0.1'"),
        ("open", "grpc_tls", "--cacert ca.pem --server-name other.test", "not valid for 'other.test'"),
        ("mutual", "grpc_tls", "--cacert ca.pem", "requires a client certificate"),
        ("mutual", "grpc_tls", "--cacert ca.pem --cert expired.crt --key expired.key", "expired.crt has expired"),
        ("mutual", "grpc_tls", "--cacert ca.pem --cert foreign.crt --key foreign.key", "refused the client cert"),
        ("mutual", "grpc_tls", "", "this port speaks TLS; add --tls"),
        ("mutual", "grpc", MUTUAL, "this port does not speak TLS"),
        ("mutual", "resp_tls", MUTUAL, "speaks TLS, but not gRPC"),
    ],
)
def test_cli_reports_cause_of_failed_tls_handshake(
    nodes: Nodes, capsys: Capture, node: str, plane: str, options: str, cause: str
) -> None:
    endpoint = address_of(nodes[node], plane)
    for command in ("members", "put k v"):
        assert ctl(f"{command} --endpoint {endpoint} {options}") == 1
        (line,) = capsys.readouterr().err.splitlines()
        assert line.startswith(f"redan: {endpoint}: ")
        assert cause in line


def test_cli_suppresses_grpc_log_output_on_failed_tls_handshake(
    nodes: Nodes, made: Certificates, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("GRPC_VERBOSITY", raising=False)
    code, said = NodeProcess.redan("ctl", "scan", "--endpoint", address_of(nodes["expired"]), "--cacert", str(made.ca))
    assert (code, len(said.splitlines())) == (1, 1), said


@pytest.mark.parametrize(
    ("options", "cause"),
    [
        ("--cacert absent\x1b.pem", "absent\\x1b.pem cannot be read: No such file"),
        ("--cacert .", ". cannot be read: Is a directory"),
        ("--cacert good.key", "good.key holds no certificate"),
        ("--cacert damaged.pem", "damaged.pem holds a damaged certificate"),
        ("--cert good.crt", "--cert and --key must be given together"),
        ("--cert good.crt --key good.crt", "good.crt holds no private key"),
        ("--cert good.crt --key foreign.key", "are not a certificate and its key"),
        ("--cert good.crt --key locked.key", "locked.key is encrypted"),
        ("--cert good.crt --key=-----BEGIN-secret", "give the path of its file"),
        ("--user app:secret", "--user takes only a name"),
    ],
)
def test_cli_reports_invalid_tls_files_and_options_as_usage_errors(
    nodes: Nodes, capsys: Capture, options: str, cause: str
) -> None:
    assert ctl(f"members {options} --endpoint", address_of(nodes["open"])) == 2
    said = capsys.readouterr().err
    assert cause in said
    assert "secret" not in said


def test_cli_escapes_terminal_control_characters_in_keys_and_values(nodes: Nodes, capsys: Capture) -> None:
    text = "text\x1b[2J\x9b\x7f\u202e"
    nodes["open"].client().set(text, text)
    nodes["open"].client().hset(f"{text}h", text, text)
    for command in (("get", text), ("scan", "--values"), ("range",), ("show", f"{text}h"), ("txn", f"then GET {text}")):
        for form in ("table", "json"):
            assert ctl(*command, "-o", form, "--endpoint", address_of(nodes["open"], "grpc")) == 0
            said = capsys.readouterr().out
            assert "[2J" in said
            assert said.replace("\n", "").isprintable()


def test_cli_reaches_other_nodes_over_tls_to_show_status_and_transfer_leadership(
    tmp_path: Path, made: Certificates, capsys: Capture
) -> None:
    with ClusterProcesses(tmp_path, 2, *tls_options(made.good)) as cluster:
        (follower,) = cluster.followers()
        options = f"{MUTUAL} --endpoint {address_of(follower)}"
        cluster.until(lambda: ctl(f"status {options}") == 0, "both members to answer")
        assert ctl(f"transfer {follower.name} {options}") == 0
        assert capsys.readouterr().out.endswith(f"{follower.name} leads\n")
