"""Tests of backups in a bucket of a local S3 server over TLS, and of the AWS_* environment variables."""

from __future__ import annotations

import os
import ssl
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest

from kvservice.backup.errors import UsageError
from kvservice.backup.s3_settings import settings_of
from tests.harness.backups import S3_PYTHON, back_up, endpoint_of, listed, redan, restored, s3_server
from tests.harness.certificates import authority, certificate
from tests.harness.cluster_processes import free_ports
from tests.harness.process import ROOT, TIMEOUT_S, NodeProcess

KEYS = {"AWS_ACCESS_KEY_ID": "tester", "AWS_SECRET_ACCESS_KEY": "secret-word"}


def ask(variables: dict[str, str], method: str, path: str, body: bytes = b"") -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(variables["AWS_CA_BUNDLE"])
    headers = {"Content-Type": "text/plain"}
    request = urllib.request.Request(variables["AWS_ENDPOINT_URL"] + path, body, headers, method=method)
    urllib.request.urlopen(request, timeout=TIMEOUT_S, context=context).close()


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, str]]:
    if not S3_PYTHON.exists():
        pytest.skip("needs .ci/install/s3_tools")
    folder = tmp_path_factory.mktemp("s3")
    cert, key, signer = certificate(folder, "s3", authority(folder, "ca"))[:3]
    with s3_server(folder / "s3.log", "--ssl-cert", cert, "--ssl-key", key) as url:
        variables = {**KEYS, "AWS_ENDPOINT_URL": url, "AWS_CA_BUNDLE": str(signer)}
        ask(variables, "PUT", "/backups")
        yield variables


@pytest.fixture
def s3(server: dict[str, str], monkeypatch: pytest.MonkeyPatch) -> dict[str, str]:
    for name in [name for name in os.environ if name.startswith("AWS_") or name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)
    for name, value in server.items():
        monkeypatch.setenv(name, value + "\n")  # A Kubernetes Secret created with `echo` ends with a newline.
    return server


WITH_SLOW_THREADS = """
import asyncio, sys, time
from kvservice.__main__ import main

def wake_loop_slowly(*arguments, wake=asyncio.BaseEventLoop.call_soon_threadsafe, **options):
    handle = wake(*arguments, **options)
    if type(arguments[1]).__name__ == "CheckedCompletor":  # a callback of the S3 library
        print("slow thread", flush=True)
        time.sleep(1)
    return handle

class SlowFinalization:
    def __del__(self, sleep=time.sleep):
        sleep(2)

asyncio.BaseEventLoop.call_soon_threadsafe, sys.slow = wake_loop_slowly, SlowFinalization()
sys.exit(main())
"""


@pytest.mark.usefixtures("s3")
def test_s3_backup_exits_with_success_although_a_thread_of_the_s3_library_is_still_running(tmp_path: Path) -> None:
    with NodeProcess(tmp_path) as node:
        arguments = ["backup", "s3://backups/slow", "--endpoint", endpoint_of(node)]
        command = [sys.executable, "-c", WITH_SLOW_THREADS, *arguments]
        ended = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
    assert (ended.returncode, "slow thread" in ended.stdout, "restorable" in ended.stdout) == (0, True, True), ended


@pytest.mark.usefixtures("s3")
def test_s3_backup_can_be_listed_verified_pruned_and_restored(tmp_path: Path) -> None:
    target, large = "s3://backups/shop/Rīga orders/", os.urandom(9 << 20)
    with NodeProcess(tmp_path) as node:
        back_up(target, node)
        node.client().set("large", large)
        back_up(target, node)
        node.client().set("city", "Riga")
        node.client().flushall()
        assert "removed the snapshot" in back_up(target, node, "--keep", "2")
        assert "is not empty and holds no backup" in back_up("s3://backups/shop", node, code=2)
    assert [snapshot["keys"] for snapshot in listed(target)["snapshots"]] == [1, 0]
    assert "all checksums match" in redan("backups", "verify", target)
    assert "removed" not in redan("backups", "prune", target, "--keep", 2)
    lines = redan("backups", "log", target).splitlines()
    mistake = int(lines[lines.index("    [0] FLUSHALL") - 1].split()[0])
    with restored(target, tmp_path / "new", "--to-index", mistake - 1) as node:
        assert node.client().mget("city", "large") == [b"Riga", large]


def test_s3_access_errors_are_reported_in_one_line_without_secret_key(
    s3: dict[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def complaint(target: str = "s3://backups/any") -> str:
        [line] = redan("backups", "list", target, code=1).splitlines()
        assert "secret-word" not in line
        return line

    assert "NoSuchBucket" in complaint("s3://missing")
    ask(s3, "POST", "/moto-api/reset-auth", b"0")
    try:
        assert "InvalidAccessKeyId" in complaint()
    finally:
        ask(s3, "POST", "/moto-api/reset-auth", b"inf")
    monkeypatch.delenv("AWS_CA_BUNDLE")
    assert "AWS_CA_BUNDLE" in complaint()
    monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{free_ports(1)[0]}")
    assert "Connection refused" in complaint()


@pytest.mark.parametrize(
    ("target", "variables", "said"),
    [
        ("s3://b", {}, "no credentials for S3: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"),
        ("s3://b", {"AWS_ACCESS_KEY_ID": "tester"}, "set AWS_SECRET_ACCESS_KEY"),
        ("s3://b", {"AWS_ROLE_ARN": "role", "AWS_WEB_IDENTITY_TOKEN_FILE": " "}, "no credentials"),
        ("s3://b", {"AWS_PROFILE": "work"}, "credentials cannot be read"),
        ("s3://b", {**KEYS, "AWS_SESSION_TOKEN": "secret-word\nmore"}, "AWS_SESSION_TOKEN contains a line break"),
        ("s3://b", {**KEYS, "AWS_ENDPOINT_URL": ""}, "AWS_ENDPOINT_URL must be"),
        ("s3://b", {**KEYS, "AWS_ENDPOINT_URL": "127.0.0.1:9000"}, "AWS_ENDPOINT_URL must be"),
        ("s3://b", {**KEYS, "AWS_ENDPOINT_URL": "http://me:secret-word@127.0.0.1"}, "without a password"),
        ("s3://b", {**KEYS, "AWS_REGION": "EU (Ireland)"}, "AWS_REGION"),
        ("s3://me:secret-word@b/p", KEYS, "s3://BUCKET/PREFIX"),
        ("s3://b/p?key=secret-word", KEYS, "s3://BUCKET/PREFIX"),
        ("s3://", KEYS, "s3://BUCKET/PREFIX"),
    ],
)
def test_invalid_s3_settings_are_rejected_without_revealing_secrets(
    tmp_path: Path, target: str, variables: dict[str, str], said: str
) -> None:
    with pytest.raises(UsageError, match=said) as refusal:
        settings_of(target, {"HOME": str(tmp_path), **variables})
    assert "secret-word" not in str(refusal.value)


def test_s3_credentials_file_with_bom_and_crlf_is_accepted(tmp_path: Path) -> None:
    file = tmp_path / "profiles"
    file.write_bytes(b"\xef\xbb\xbf[work]\r\naws_access_key_id = tester\r\naws_secret_access_key=a%b \r\n")
    config = settings_of("s3://b", {"AWS_SHARED_CREDENTIALS_FILE": str(file), "AWS_PROFILE": "work"}).config
    assert (config["aws_access_key_id"], config["aws_secret_access_key"]) == ("tester", "a%b")
