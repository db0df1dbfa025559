"""Redan installs as its documents say: `make run` as a normal user, and pip. tests/platforms has other systems.

The sources are those of the working tree, in a repository of their own. Packages come from a folder, filled once.
"""

from __future__ import annotations

import fcntl
import os
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
import tomllib
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import pytest
import redis

from tests.harness.quick_build import quick_compiler

ROOT: Final = Path(__file__).resolve().parents[2]
WHEELS: Final = ROOT / "build" / "wheels"
NOBODY: Final = 65534
SECONDS_MAX: Final = 500
# An installation takes two minutes on a busy machine.
# One test compiles all modules, and gets only a share of a core beside the clusters of other tests.
pytestmark = pytest.mark.timeout(1800)
SYSTEM_PATH: Final = "/usr/local/bin:/usr/bin:/bin"
UV: Final = "uv>=0.8"
THROUGH_A_FAILOVER: Final = """
from redan_client import Client
from redan_testing import Cluster

with Cluster(3) as cluster, Client([node.grpc_address for node in cluster.nodes]) as client:
    client.set("greeting", "hello")
    cluster.kill_leader()
    print(client.get("greeting"))
"""


def pins(lock: str, pattern: str = ".+") -> list[str]:
    return re.findall(rf"^{pattern}==.+", (ROOT / lock).read_text(), re.MULTILINE)


def filled_folder_of_wheels() -> Path:
    """Return a folder with what installing needs, as wheels: a package that has none fails here."""
    WHEELS.mkdir(parents=True, exist_ok=True)
    builder = pins("requirements-dev.lock", "(?:cython|pip|setuptools)")
    demo = pins("requirements-dev.lock", "redis")
    wanted = [pins("requirements.lock"), builder, demo, pins(".ci/locks/wheel-tools/requirements.lock")]
    options = ["--quiet", "--no-deps", "--only-binary", ":all:", "--dest", str(WHEELS)]
    with (WHEELS / "lock").open("a+") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        lock.seek(0)
        if lock.read() != str(wanted):
            for packages in wanted:
                subprocess.run([sys.executable, "-m", "pip", "download", *options, *packages], check=True)
            lock.truncate(0)
            lock.write(str(wanted))
    return WHEELS


class Newcomer:
    """An unprivileged user with a clone and a home directory. It is root if no other user can run Python."""

    def __init__(self, home: Path) -> None:
        self.home = home
        self.clone = home / "redan"
        self.address = f"127.7.{os.getpid() // 250 % 250}.{os.getpid() % 250 + 1}"
        self.python = os.path.realpath(sys.executable)
        self.user: int | None = NOBODY if os.getuid() == 0 else None
        if self.run("env", self.python, "-c", "import ensurepip", check=False):
            self.user = None

    def environment(self) -> dict[str, str]:
        ports = {"RESP": 6379, "GRPC": 7400, "PEER": 7401, "ADMIN": 7402}
        return {
            **{f"REDAN_{plane}_ADDR": f"{self.address}:{port}" for plane, port in ports.items()},
            "HOME": str(self.home),
            "LANG": "C.UTF-8",
            "PATH": SYSTEM_PATH,
            "PYTHON": self.python,
            "CC": str(self.home / "quick-gcc"),
            "PIP_NO_INDEX": "1",
            "PIP_FIND_LINKS": str(self.home / "wheels"),
        }

    def run(self, *command: str, check: bool = True, folder: Path | None = None) -> int:
        """Run a command in the home; return its exit code."""
        return subprocess.run(
            command, cwd=folder or self.home, env=self.environment(), user=self.user, timeout=SECONDS_MAX, check=check
        ).returncode

    def read(self, *command: str) -> str:
        """Return what a command prints."""
        return subprocess.check_output(
            command, cwd=self.home, env=self.environment(), user=self.user, timeout=SECONDS_MAX, text=True
        )

    @contextmanager
    def serving(self, *command: str, until: str) -> Iterator[list[str]]:
        """Run a server until the block ends. Yield its output up to the first line that contains ``until``."""
        folder = self.clone if command[0] == "make" else self.home
        process = subprocess.Popen(
            command,
            cwd=folder,
            env=self.environment(),
            user=self.user,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        assert process.stdout is not None
        try:
            lines: list[str] = []
            for line in process.stdout:
                lines.append(line.rstrip())
                if until in line:
                    break
            assert until in lines[-1], "\n".join(lines)
            yield lines
            with redis.Redis(self.address) as client:
                client.shutdown()
            process.communicate(timeout=SECONDS_MAX)
        finally:
            process.kill()
            process.communicate()


@pytest.fixture
def newcomer() -> Iterator[Newcomer]:
    wheels = filled_folder_of_wheels()
    # Not below pytest's own folder, which nobody else may enter.
    home = Path(tempfile.mkdtemp(prefix="redan-newcomer-"))
    try:
        shutil.copytree(wheels, home / "wheels")
        quick_compiler(home)
        found = Newcomer(home)
        listed = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
        for name in subprocess.check_output(listed, cwd=ROOT, text=True).split("\0"):
            if name and (ROOT / name).is_file():
                (found.clone / name).parent.mkdir(parents=True, exist_ok=True)
                shutil.copy(ROOT / name, found.clone / name)
        if found.user is not None:
            subprocess.run(["chown", "-R", str(found.user), str(home)], check=True)
        author = ["-c", "user.name=newcomer", "-c", "user.email="]
        for words in (["init", "-q"], ["add", "."], [*author, "commit", "-q", "-m", "clone"]):
            found.run("git", *words, folder=found.clone)
        yield found
    finally:
        shutil.rmtree(home)


@pytest.mark.nightly
def test_make_run_installs_once_and_again_after_a_change(newcomer: Newcomer) -> None:
    python = newcomer.clone / ".venv" / "bin" / "python"
    with newcomer.serving("make", "run", until="Ready") as lines:
        assert redis.Redis(newcomer.address).set("greeting", "hello")
        assert re.search(r"redis-cli -h 127\S+ SET greeting hello|redan ctl put greeting hello", lines[-1])
    frozen = newcomer.read(str(python), "-m", "pip", "freeze", "--exclude-editable").splitlines()
    assert {re.sub("[_.]", "-", line.partition("==")[0]).lower() for line in frozen} == {
        pin.partition("==")[0] for pin in pins("requirements.lock")
    }
    newcomer.run(str(newcomer.clone / "install/demo"))
    newcomer.run(str(python), "-c", "import demo, fenced_lock", folder=newcomer.clone / "examples")
    with newcomer.serving("make", "run", until="Ready") as lines:
        assert [line for line in lines if line.startswith("install:")] == []
        assert redis.Redis(newcomer.address).get("greeting") == b"hello"
    check_that_a_changed_header_is_compiled(newcomer)
    check_that_a_compile_error_fails_and_is_shown(newcomer)


def check_that_a_changed_header_is_compiled(newcomer: Newcomer) -> None:
    modules = {"kvservice/scripting/lua_limits.h": "host", "replication/http2/tls.h": "compiled"}
    for header in modules:
        with (newcomer.clone / header).open("a") as file:
            file.write(f'__attribute__((used)) static const char changed[] = "changed {header}";\n')
    newcomer.run("make", "program", folder=newcomer.clone)
    for header, module in modules.items():
        [binary] = (newcomer.clone / header).parent.glob(f"{module}.*.so")
        assert f"changed {header}".encode() in binary.read_bytes()


def check_that_a_compile_error_fails_and_is_shown(newcomer: Newcomer) -> None:
    with (newcomer.clone / "kvservice/scripting/lua_limits.h").open("a") as file:
        file.write("static int broken(void) { return function_that_does_not_exist(); }\n")
    with pytest.raises(subprocess.CalledProcessError) as failure:
        newcomer.read("sh", "-c", "make -C redan program 2>&1")
    assert "function_that_does_not_exist" in failure.value.output


@pytest.mark.nightly
def test_make_program_gets_no_package_from_an_index_that_the_settings_of_pip_forbid(newcomer: Newcomer) -> None:
    [missing] = (newcomer.home / "wheels").glob("cython-*")
    missing.unlink()
    with pytest.raises(subprocess.CalledProcessError) as failure:
        newcomer.read("sh", "-c", "PIP_QUIET=1 make -C redan program 2>&1")
    assert "No matching distribution found for cython" in failure.value.output


@pytest.mark.nightly
def test_make_demo_works_as_the_first_command_in_a_clone(newcomer: Newcomer) -> None:
    assert "Every acknowledged job was done." in newcomer.read("make", "-C", "redan", "demo")


@pytest.mark.nightly
def test_pip_installed_server_works_with_and_without_separate_client_package(newcomer: Newcomer) -> None:
    programs = newcomer.home / "environment" / "bin"
    pip = (str(programs / "python"), "-m", "pip", "--quiet", "--disable-pip-version-check")
    newcomer.run(newcomer.python, "-m", "venv", "environment")
    newcomer.run(*pip, "install", f"git+file://{newcomer.clone}")

    def get() -> str:
        return newcomer.read(
            str(programs / "redan"), "ctl", "get", "greeting", "--endpoint", f"{newcomer.address}:7400"
        )

    def place_of_the_client() -> Path:
        code = "import redan_client.errors; from redan_client import Client; print(redan_client.__file__)"
        return Path(newcomer.read(str(programs / "python"), "-c", code).strip()).parent

    with newcomer.serving(str(programs / "redan"), "serve", until="node_ready"):
        assert redis.Redis(newcomer.address).set("greeting", "hello")
        assert "hello" in get()
        assert place_of_the_client().parent.name == "kvservice"
        newcomer.run(*pip, "install", "--no-deps", f"{newcomer.clone}/clients/python")
        assert place_of_the_client().parent.name == "site-packages"
        assert "hello" in get()
        newcomer.run(*pip, "uninstall", "--yes", "redan-client")
        assert place_of_the_client().parent.name == "kvservice"
        assert "hello" in get()


@pytest.mark.nightly
def test_pip_and_uv_installs_from_git_and_wheel_can_run_three_node_cluster(newcomer: Newcomer) -> None:
    version = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"]
    subprocess.run(
        [sys.executable, "-m", "pip", "install", "--quiet", "--target", newcomer.home / "uv", UV], check=True
    )
    uv = [
        str(newcomer.home / "uv/bin/uv"),
        "pip",
        "install",
        "--quiet",
        "--no-index",
        "--find-links=wheels",
        "--python",
    ]
    newcomer.run("make", "wheels", folder=newcomer.clone)
    [wheel] = (newcomer.clone / "dist").glob(f"redan-{version}-*.whl")
    # Compiling is what takes long, and the test above has pip with git.
    installs = [("uv", f"git+file://{newcomer.clone}"), ("pip", str(wheel)), ("uv", str(wheel))]
    for number, (tool, source) in enumerate(installs):
        programs = newcomer.home / f"environment{number}" / "bin"
        python = str(programs / "python")
        newcomer.run(newcomer.python, "-m", "venv", str(programs.parent))
        install = [python, "-m", "pip", "install", "--quiet"] if tool == "pip" else [*uv, python]
        newcomer.run(*install, source)
        assert newcomer.read(str(programs / "redan"), "--version").startswith(f"redan {version}\n")
        assert newcomer.read(python, "-c", THROUGH_A_FAILOVER) == "b'hello'\n"


def test_sdist_has_cython_sources_and_no_generated_c_is_shipped_or_tracked(tmp_path: Path) -> None:
    def tracked(pattern: str) -> set[str]:
        return set(subprocess.check_output(["git", "ls-files", pattern], cwd=ROOT, text=True).split())

    code = "import sys; from setuptools.build_meta import build_sdist; build_sdist(sys.argv[1])"
    command = [sys.executable, "-c", code, str(tmp_path)]
    # The build writes into the sources, where other tests would find its files. The copy has the compiled modules too.
    left_out = shutil.ignore_patterns(".*", "__pycache__", "build", "data")
    sources_copy = shutil.copytree(ROOT, tmp_path / "sources", ignore=left_out)
    subprocess.run(command, cwd=sources_copy, check=True, stdout=subprocess.DEVNULL)
    (archive,) = tmp_path.glob("*.tar.gz")
    with tarfile.open(archive) as packed:
        names = {name.partition("/")[2] for name in packed.getnames()}
    sources = tracked("*.pyx") | tracked("*.pxd") | tracked("*.pxi") | tracked("kvservice/*.pyi") | tracked("*.h")
    assert names >= sources | {
        "setup.py",
        "compiled_modules.py",
        "README.md",
        "LICENSE",
        "clients/python/beside_server.py",
    }
    assert {name for name in names if name.endswith((".c", ".so"))} == set()
    # These are the only C files that Cython does not generate.
    programs = ("apps/jobs", "apps/distance", "apps/slow_sync", "breadth/resp_load", "cost/lockstep")
    of_benchmarks = {f"bench/{name}.c" for name in programs}
    of_tests = {"tests/harness/frozen_clock.c", "tests/degraded/slow_disk.c", "tests/degraded/slow_link.c"}
    assert tracked("*.c") == of_benchmarks | of_tests
