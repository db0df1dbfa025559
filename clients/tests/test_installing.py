"""The client packages can be installed from local files and from the URL of a git repository."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import pytest

from clients.tests.soaks import BUILT, skip_without
from tests.harness.process import ROOT

RUN_S: Final = 300
NPM: Final = ("npm", "install", "--silent", "--no-audit", "--no-fund", "--prefer-offline")
GO_REPOSITORY: Final = "github.com/redan-kv/redan"
AUTHOR: Final = {
    f"GIT_{role}_{what}": value for role in ("AUTHOR", "COMMITTER") for what, value in (("NAME", "a"), ("EMAIL", "a@b"))
}
pytestmark = pytest.mark.timeout(2 * RUN_S)


def run(command: Sequence[str | Path], folder: Path, **variables: str) -> str:
    """Run a program that must succeed; return what it printed."""
    environment = {**os.environ, **variables}
    done = subprocess.run(
        command, cwd=folder, env=environment, capture_output=True, text=True, timeout=RUN_S, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.fixture(scope="module")
def repository(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("repository")
    for part in (*(f"clients/{language}" for language in ("python", "node", "go", "java", "rust")), "proto"):
        shutil.copytree(
            ROOT / part, folder / part, ignore=shutil.ignore_patterns("node_modules", "dist", "target", "__pycache__")
        )
    for command in ("init --quiet", "add .", "commit --quiet --message all"):
        run(["git", *command.split()], folder, **AUTHOR)
    return folder


@pytest.mark.parametrize("source", ["folder", "git"])
def test_pip_installs_the_python_client(source: str, repository: Path, tmp_path: Path) -> None:
    skip_without("python")
    url = str(repository / "clients" / "python")
    if source == "git":
        url = f"git+file://{repository}#subdirectory=clients/python"
    # The client's dependencies are already installed.
    command = [sys.executable, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--no-deps"]
    run([*command, "--no-build-isolation", "--target", tmp_path / "installed", url], tmp_path)
    program = (
        "import redan_client; from redan_client.stubs.kv_pb2_grpc import KVServiceStub;"
        "print(redan_client.__file__, KVServiceStub.__name__, redan_client.Client('127.0.0.1').lease(5).ttl)"
    )
    said = run([sys.executable, "-c", program], tmp_path, PYTHONPATH=str(tmp_path / "installed"))
    assert said.split() == [str(tmp_path / "installed" / "redan_client" / "__init__.py"), "KVServiceStub", "5"]


@pytest.mark.parametrize("source", ["tarball", "git"])
def test_npm_installs_the_nodejs_client(source: str, repository: Path, tmp_path: Path) -> None:
    skip_without("node")
    client = repository / "clients" / "node"
    if not (client / "node_modules").exists():
        (client / "node_modules").symlink_to(BUILT / "node" / "node_modules")
    if source == "git":
        names = {
            "GIT_AUTHOR_NAME": "a",
            "GIT_AUTHOR_EMAIL": "a@b",
            "GIT_COMMITTER_NAME": "a",
            "GIT_COMMITTER_EMAIL": "a@b",
        }
        run([client / "branch.sh"], tmp_path, **names)
        package = f"git+file://{repository}#node-client"
    else:
        run(["npm", "pack", "--silent", "--pack-destination", tmp_path], client)
        (package,) = map(str, tmp_path.glob("*.tgz"))
    program = tmp_path / "program"
    program.mkdir()
    (program / "package.json").write_text(json.dumps({"name": "program", "private": True, "type": "module"}))
    run([*NPM, package], program)
    (program / "main.js").write_text(
        "import { Client, KVService } from 'redan-client';\n"
        "console.log(typeof KVService.service.Watch, new Client('127.0.0.1').transaction().success.length);\n"
    )
    assert run(["node", "main.js"], program) == "object 0\n"


@pytest.mark.parametrize("source", ["archive", "git"])
def test_go_client_can_be_fetched_with_its_dependencies_from_archive_and_from_git(
    source: str, repository: Path, tmp_path: Path
) -> None:
    skip_without("go")
    go = os.environ.get("GO") or shutil.which("go") or "/usr/local/go/bin/go"
    module = f"{GO_REPOSITORY}/clients/go"
    program = tmp_path / "program"
    program.mkdir()
    (program / "go.mod").write_text("module program\n")
    shutil.copy(repository / "clients" / "go" / "tests" / "example" / "main.go", program)
    # The test uses its own module cache. Dependencies come from the machine's cache if they are there.
    cache, proxies = run([go, "env", "GOMODCACHE", "GOPROXY"], tmp_path).split()
    proxies = f"{Path(cache, 'cache', 'download').as_uri()},{proxies}"
    variables = {"GOMODCACHE": str(tmp_path / "cache"), "GOFLAGS": "-mod=mod -modcacherw", "GOSUMDB": "off"}
    variables |= {"GOPROXY": proxies, "GOTOOLCHAIN": "local", "GIT_ALLOW_PROTOCOL": "file"}
    if source == "git":
        variables |= {"GOPRIVATE": GO_REPOSITORY, "GIT_CONFIG_COUNT": "1"}
        variables |= {
            "GIT_CONFIG_KEY_0": f"url.{repository.as_uri()}.insteadOf",
            "GIT_CONFIG_VALUE_0": f"https://{GO_REPOSITORY}",
        }
        commit, expected = run(["git", "rev-parse", "HEAD"], repository).strip(), tmp_path / "cache"
        run([go, "get", f"{module}@{commit}"], program, **variables)
    else:
        run(["git", "archive", "--output", tmp_path / "client.tar", "HEAD:clients/go"], repository)
        expected = tmp_path / "client"
        expected.mkdir()
        run(["tar", "--extract", "--file", tmp_path / "client.tar"], expected)
        run([go, "mod", "edit", "-replace", f"{module}={expected}", "-require", f"{module}@v0.0.0"], program)
    # Building with a new cache would recompile gRPC, so this only resolves packages. Other tests run the example.
    folders = run([go, "list", "-deps", "-f", "{{.ImportPath}} {{.Dir}}", "."], program, **variables)
    assert f"\n{module} {expected}" in folders


def test_maven_builds_a_jar_of_the_java_client_in_a_clone(repository: Path, tmp_path: Path) -> None:
    # Maven does not accept a git URL as a dependency, so users clone the repository and install the jar from there.
    skip_without("java")
    run(["git", "clone", "--quiet", repository.as_uri(), "clone"], tmp_path)
    client = tmp_path / "clone" / "clients" / "java"
    run(["mvn", "-B", "-q", "package", "-Dmaven.test.skip"], client)
    (jar,) = (client / "target").glob("redan-client-*[0-9].jar")
    (tmp_path / "Main.java").write_text(
        "class Main { public static void main(String[] words) {"
        ' try (var client = io.redan.client.RedanClient.builder("127.0.0.1:1").build()) {'
        " System.out.println(io.redan.kv.v1.KVServiceGrpc.SERVICE_NAME); } } }"
    )
    said = run(["java", "-cp", f"{jar}:{BUILT / 'java' / 'jars'}/*", "Main.java"], tmp_path)
    assert said == "redan.kv.v1.KVService\n"


def test_cargo_builds_rust_client_as_git_dependency(repository: Path, tmp_path: Path) -> None:
    # The packaged crate is tested by the `example` step of .ci/clients/languages/rust.
    skip_without("rust")
    cargo = os.environ.get("CARGO") or shutil.which("cargo") or str(Path.home() / ".cargo" / "bin" / "cargo")
    (tmp_path / "src").mkdir()
    (tmp_path / "src" / "main.rs").write_text(
        'fn main() { println!("{}", redan_client::Client::connect(["nowhere:0"]).lazy().unwrap_err()) }'
    )
    # Using the same features and versions as the client's own tests avoids rebuilding the dependencies.
    (tmp_path / "Cargo.toml").write_text(
        f"""
        [package]
        name = "by-git"
        edition = "2024"
        [dependencies]
        redan-client.git = "file://{repository}"
        tokio = {{ version = "1", features = ["macros", "net", "rt-multi-thread"] }}
        tonic = {{ version = "0.14", default-features = false, features = ["router", "server"] }}
        [profile.dev]
        debug = false
        """
    )
    shutil.copy(repository / "clients" / "rust" / "Cargo.lock", tmp_path)
    said = run([cargo, "run", "--quiet"], tmp_path, CARGO_TARGET_DIR=str(BUILT / "rust"))
    assert "invalid address" in said
