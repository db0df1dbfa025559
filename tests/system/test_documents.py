"""The commands that the documentation shows to a new user work as shown."""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import grpc
import pytest
import redis
from google.protobuf import text_format
from redis.exceptions import NoPermissionError

from redan.kv.v1 import kv_pb2, kv_pb2_grpc
from tests.harness.certificates import authority, certificate
from tests.harness.process import ROOT, TIMEOUT_S, NodeProcess

README = ROOT / "README.md"
FIRST = "## Start one node\n"
CONVERSATION = re.compile(r"^\$ redis-cli (.+)\n(.+(?:\n(?!\$ |```).+)*)$", re.MULTILINE)
BUF_CURL = re.compile(r"^\$ buf (curl .+)$", re.MULTILINE)
GRPCURL = re.compile(r"^\$ grpcurl -plaintext -format text -d '(.+)' \S+ redan.kv.v1.KVService/(\w+)$", re.MULTILINE)
SHOWN_ADDRESS = "127.0.0.1:7400"
WITHOUT_REDIS_CLI = re.compile(r"`\.venv/bin/redan (ctl [^`]+)`")


def needs(*programs: str) -> pytest.MarkDecorator:
    missing = [program for program in programs if shutil.which(program) is None]
    return pytest.mark.skipif(bool(missing), reason=f"not installed: {', '.join(missing)}")


def output_of(*command: str) -> str:
    ran = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=TIMEOUT_S, check=True)
    return ran.stdout.strip()


def first_section() -> str:
    return README.read_text(encoding="utf-8").partition(FIRST)[2].partition("\n## ")[0]


def test_readme_quickstart_commands_print_documented_output(tmp_path: Path) -> None:
    if not shutil.which("redis-cli"):
        pytest.skip("redis-cli is not installed")
    conversation = CONVERSATION.findall(first_section())
    assert [command.split()[0] for command, _ in conversation] == ["SET", "GET"]
    with NodeProcess(tmp_path) as node:
        port = str(node.addresses["resp"][1])
        for command, shown in conversation:
            assert output_of("redis-cli", "--no-raw", "-p", port, *shlex.split(command)) == shown


def test_readme_quickstart_works_with_redan_cli_instead_of_redis_cli(tmp_path: Path) -> None:
    commands = [shlex.split(command) for command in WITHOUT_REDIS_CLI.findall(first_section())]
    assert len(commands) == 2
    with NodeProcess(tmp_path) as node:
        host, port = node.addresses["grpc"]
        put, get = (
            output_of(sys.executable, "-m", "kvservice", *command, "--endpoint", f"{host}:{port}")
            for command in commands
        )
    assert (put, get.splitlines()[-1].split()) == ("stored", ["greeting", "hello"])


def test_grpc_client_in_the_readme_prints_its_value(tmp_path: Path) -> None:
    program = first_section().split("```python\n")[1].split("```")[0]
    with NodeProcess(tmp_path, "--grpc-front", "no") as node:
        program = program.replace(SHOWN_ADDRESS, "{}:{}".format(*node.addresses["grpc"]))
        assert output_of(sys.executable, "-c", program) == "b'hello'"


def test_buf_curl_examples_in_grpc_docs_work(tmp_path: Path) -> None:
    page = (ROOT / "docs/reference/grpc.md").read_text(encoding="utf-8")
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


def test_grpcurl_example_requests_in_grpc_docs_work(tmp_path: Path) -> None:
    page = (ROOT / "docs/reference/grpc.md").read_text(encoding="utf-8")
    with NodeProcess(tmp_path) as node, grpc.insecure_channel("{}:{}".format(*node.addresses["grpc"])) as channel:
        for text, method in GRPCURL.findall(page):
            request = text_format.Parse(text, getattr(kv_pb2, f"{method}Request")())
            response = getattr(kv_pb2_grpc.KVServiceStub(channel), method)(request, timeout=TIMEOUT_S)
        assert response.value == node.client().get("city") == b"Riga"


@needs("curl")
def test_readme_examples_for_http_backup_and_rdb_export_work(tmp_path: Path) -> None:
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


@needs("redis-cli")
@pytest.mark.parametrize("page", ["scripts.md", "documents.md"])
def test_examples_in_guides_print_documented_output(tmp_path: Path, page: str) -> None:
    conversation = CONVERSATION.findall((ROOT / "docs/guides" / page).read_text(encoding="utf-8"))
    assert conversation
    with NodeProcess(tmp_path) as node:
        for command, shown in conversation:
            assert typed(f"redis-cli --no-raw -p {node.addresses['resp'][1]} {command}", tmp_path) == shown


def blocks_of_security() -> list[str]:
    """Return the code blocks of the security guide: a user, scripts, the aclfile, TLS, certificates, reset-admin."""
    blocks = (ROOT / "docs/guides/security.md").read_text(encoding="utf-8").replace("\\\n", "").split("```")[1::2]
    blocks = [block for block in blocks if not block.startswith("json")]  # tests/system/test_audit.py has that one
    assert len(blocks) == 6, "a new block of the page needs a test"
    return [block.strip() for block in blocks]


def typed(line: str, folder: Path, **variables: str) -> str:
    """Return what a line prints in a shell."""
    environment = {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}", **variables}
    ended = subprocess.run(
        ["bash", "-c", line], cwd=folder, env=environment, capture_output=True, text=True, timeout=TIMEOUT_S
    )
    assert ended.returncode == 0, ended.stdout + ended.stderr
    return ended.stdout.strip()


def assert_shop_keeps_to_its_keys(node: NodeProcess, folder: Path, password: str) -> None:
    with redis.Redis(port=node.addresses["resp"][1], username="shop", password=password) as shop:
        assert shop.set("shop:1", "sold")
        for command in (("GET", "other"), ("FLUSHALL",)):
            with pytest.raises(NoPermissionError):
                shop.execute_command(*command)
    (folder / "of-shop").write_text(password + "\n")
    endpoint = "{}:{}".format(*node.addresses["grpc"])
    assert "sold" in typed(
        "redan ctl get shop:1 --user shop --password-file of-shop", folder, REDANCTL_ENDPOINT=endpoint
    )


@needs("redis-cli")
def test_security_docs_example_sets_password_and_creates_user(tmp_path: Path) -> None:
    line = blocks_of_security()[0]
    (tmp_path / "password").write_text("of-default\n")
    with NodeProcess(tmp_path, "--requirepass-file", str(tmp_path / "password")) as node:
        with node.client() as stranger, pytest.raises(redis.AuthenticationError):
            stranger.ping()
        line = line.replace("redis-cli", f"redis-cli -p {node.addresses['resp'][1]}")
        assert typed(line, tmp_path, REDISCLI_AUTH="of-default") == "OK"
        assert_shop_keeps_to_its_keys(node, tmp_path, "a-long-password")


@needs("redis-cli")
def test_security_docs_example_denies_scripts_to_user(tmp_path: Path) -> None:
    with NodeProcess(tmp_path) as node:
        port = node.addresses["resp"][1]
        create, deny = (line.replace("redis-cli", f"redis-cli -p {port}") for line in blocks_of_security()[:2])
        assert typed(create, tmp_path) == "OK"
        with redis.Redis(port=port, username="shop", password="a-long-password") as shop:
            assert shop.eval("return 1", 0) == 1
            assert typed(deny, tmp_path) == "OK"
            with pytest.raises(redis.exceptions.NoPermissionError):
                shop.eval("return 1", 0)
            assert shop.set("shop:1", "still allowed")


def test_aclfile_example_in_security_docs_admits_only_its_users(tmp_path: Path) -> None:
    (tmp_path / "users.acl").write_text(blocks_of_security()[2])
    with NodeProcess(tmp_path, "--aclfile", str(tmp_path / "users.acl")) as node:
        with node.client() as stranger, pytest.raises(redis.AuthenticationError):
            stranger.ping()
        with redis.Redis(port=node.addresses["resp"][1], username="admin", password="a-long-password") as admin:
            assert admin.flushall()
        assert_shop_keeps_to_its_keys(node, tmp_path, "another-long-password")


@needs("redis-cli", "curl", "openssl")
def test_security_docs_example_enables_tls_for_every_client_type(tmp_path: Path) -> None:
    serve, *clients = blocks_of_security()[3].splitlines()
    certificate(tmp_path, "node", authority(tmp_path, "ca"))
    (tmp_path / "ca.pem").rename(tmp_path / "ca.crt")
    planes = {port: f"{plane}_tls" for plane, port in re.findall(r"--(\w+)-tls-addr \S+:(\d+)", serve)}
    ports = re.compile("|".join(planes))
    program, command, *options = shlex.split(ports.sub("0", serve))
    assert (program, command) == ("redan", "serve")
    options = [str(tmp_path / word) if (tmp_path / word).is_file() else word for word in options]
    with NodeProcess(tmp_path, *options) as node:
        pong, status, readiness = (
            typed(ports.sub(lambda port: str(node.addresses[planes[port[0]]][1]), line), tmp_path) for line in clients
        )
    assert (pong, "leader" in status, json.loads(readiness)["ready"]) == ("PONG", True, True)


@needs("redis-cli")
def test_security_docs_example_logs_in_by_certificate(tmp_path: Path) -> None:
    signer = authority(tmp_path, "ca")
    for name in ("node", "reports"):
        certificate(tmp_path, name, signer)
    (tmp_path / "ca.pem").rename(tmp_path / "ca.crt")
    options = ["--resp-tls-addr", "127.0.0.1:0", "--grpc-tls-addr", "127.0.0.1:0", "--tls-auth-clients-user", "CN"]
    for flag, file in (("--tls-cert", "node.crt"), ("--tls-key", "node.key"), ("--tls-ca", "ca.crt")):
        options += [flag, str(tmp_path / file)]
    create, *reads = blocks_of_security()[4].splitlines()
    with NodeProcess(tmp_path, *options) as node, node.client() as client:
        client.set("order:1", "paid")
        typed(create.replace("redis-cli", f"redis-cli -p {node.addresses['resp'][1]}"), tmp_path)
        client.config_set("requirepass", "a-long-password")
        ports = {"6380": str(node.addresses["resp_tls"][1]), "7410": str(node.addresses["grpc_tls"][1])}
        said = [typed(re.sub("|".join(ports), lambda port: ports[port[0]], line), tmp_path) for line in reads]
    assert ["paid" in text for text in said] == [True, True]
