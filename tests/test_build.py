"""A build compiles only the modules whose sources have changed, and a stale module is noticed and replaced."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from compiled_modules import BINARIES, C_FILES, LUA, MODULES, make_plan
from tests.harness.process import ROOT, NodeProcess
from tests.harness.quick_build import quick_compiler
from tests.image.sources import source_files

pytestmark = pytest.mark.slow
TOY_FILES = {
    "README.md": "",
    "pyproject.toml": '[project]\nname = "toy"\nversion = "1"\ndynamic = ["readme"]\n'
    '[tool.setuptools]\npackages = ["persistence"]\n',
    "persistence/__init__.py": "",
    "persistence/typed.py": "def scaled(number):\n    return 2 * number\n",
    "persistence/typed.pxd": "cpdef long scaled(long number)\n",
    "persistence/plain.py": "",
    "persistence/native.pyx": 'include "part.pxi"\ncdef extern from "outer.h":\n    int INNER\nOF_HEADER = INNER\n'
    "from persistence.helpers cimport helper\nOF_HELPER = helper()\n",
    "persistence/helpers.pxd": "cdef inline int helper():\n    return 2\n",
    "persistence/part.pxi": "OF_PART = 2\n",
    "persistence/outer.h": '#include "inner.h"\n',
    "persistence/inner.h": "#define INNER 2\n",
}
TOY_MODULES = {"cython_shared", "native", "typed"}


class Project:
    """A folder with Redan's setup.py."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        # Cython's own files count as sources, so another copy of it would translate everything again.
        self.environment = os.environ | {"PYTHONPATH": str(ROOT / "build" / "builder"), "TEST_UNCOMPILED": ""}

    def python(self, *arguments: str, **variables: str) -> str:
        command, environment = [sys.executable, *arguments], self.environment | variables
        return subprocess.check_output(command, cwd=self.folder, env=environment, text=True).strip()

    def compiled_by(self, *arguments: str) -> set[str]:
        """Run a build, and return the modules that it has compiled."""
        before = self._times()
        self.python(*arguments)
        return {module for module, time_ns in self._times() - before}

    def build(self) -> set[str]:
        compiled = self.compiled_by("setup.py", "--quiet", "build_ext", "--inplace")
        assert self.outdated() == []
        return compiled

    def outdated(self) -> list[str]:
        return self.python("compiled_modules.py", "outdated").split()

    def replace_keeping_time(self, name: str, old: str, new: str) -> None:
        path = self.folder / name
        before = path.stat()
        path.write_text(path.read_text().replace(old, new))
        os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))

    def _times(self) -> set[tuple[str, int]]:
        return {(path.name.split(".")[0], path.stat().st_mtime_ns) for path in (self.folder / BINARIES).rglob("*.so")}


@pytest.fixture(scope="module")
def built_toy(tmp_path_factory) -> Project:
    toy = Project(tmp_path_factory.mktemp("toy"))
    (toy.folder / "persistence").mkdir()
    for name, text in TOY_FILES.items():
        (toy.folder / name).write_text(text)
    for name in ("setup.py", "compiled_modules.py"):
        shutil.copy(ROOT / name, toy.folder)
    toy.environment["CC"] = str(quick_compiler(tmp_path_factory.mktemp("compiler")))
    assert toy.build() == TOY_MODULES
    return toy


@pytest.fixture
def toy(built_toy, tmp_path) -> Project:
    copy = Project(shutil.copytree(built_toy.folder, tmp_path / "toy"))
    copy.environment = built_toy.environment.copy()
    return copy


def test_python_file_with_pxd_is_compiled_and_runs_uncompiled_on_request(toy):
    code = "from persistence import typed; print(typed.__file__[-3:], typed.scaled(1 << 62))"
    assert toy.python("-c", code) == f".so {-1 << 63}"
    assert toy.python("-c", code, TEST_UNCOMPILED="persistence") == f".py {1 << 63}"


@pytest.mark.parametrize(
    ("source", "module", "expression"),
    [
        ("typed.py", "typed", "scaled(1)"),
        ("part.pxi", "native", "OF_PART"),
        ("helpers.pxd", "native", "OF_HELPER"),
        ("inner.h", "native", "OF_HEADER"),
    ],
)
def test_stale_module_is_noticed_and_compiled_again_even_if_its_source_looks_older(toy, source, module, expression):
    toy.replace_keeping_time(f"persistence/{source}", "2", "3")
    assert toy.outdated() == [f"persistence/{source}"]
    compiled = toy.build()
    # A header counts for all modules of its folder.
    assert compiled == (TOY_MODULES if source.endswith(".h") else {module})
    assert toy.python("-c", f"from persistence.{module} import *; print({expression})") == "3"


def test_tests_refuse_to_run_with_a_stale_module(toy):
    shutil.copy(ROOT / "tests/conftest.py", toy.folder)
    toy.replace_keeping_time("persistence/typed.py", "2", "3")
    command = [sys.executable, "-m", "pytest", "--collect-only"]
    environment = toy.environment | {"PYTHONPATH": str(ROOT)}
    ended = subprocess.run(command, cwd=toy.folder, env=environment, capture_output=True, text=True, check=False)
    assert ended.returncode == pytest.ExitCode.USAGE_ERROR
    assert "persistence/typed.py has changed since the modules were compiled" in ended.stderr


def test_all_modules_are_compiled_again_with_other_flags(toy):
    toy.environment["CFLAGS"] = "-DOTHER"
    assert toy.build() == TOY_MODULES


def test_toolchain_changes_with_the_static_lua_library(monkeypatch, tmp_path):
    if LUA.debian_package in make_plan().packages:
        pytest.skip(f"{LUA.debian_package} is missing")
    system = Path(subprocess.check_output(["gcc", "-print-file-name=liblua5.1.a"], text=True).strip())
    monkeypatch.setenv("LDFLAGS", f"-L{tmp_path}")
    (tmp_path / system.name).write_bytes(system.read_bytes())
    before = make_plan().toolchain
    (tmp_path / system.name).write_bytes(system.read_bytes().replace(b"not enough memory", b"NOT ENOUGH MEMORY"))
    assert make_plan().toolchain != before


def test_wheel_has_the_modules_of_the_checkout_and_serves_outside_of_it(tmp_path):
    checkout = Project(tmp_path / "checkout")
    for path in source_files():
        (checkout.folder / path).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy2(ROOT / path, checkout.folder / path)
    for built in (C_FILES, BINARIES):
        shutil.copytree(ROOT / built, checkout.folder / built)
    checkout.python("-c", "from setuptools.build_meta import build_wheel; build_wheel('dist')")
    [wheel] = (checkout.folder / "dist").iterdir()
    installed = tmp_path / "installed"
    shutil.unpack_archive(wheel, installed, "zip")
    shutil.rmtree(checkout.folder)
    for name in make_plan().flags.keys() & MODULES.keys():
        assert list(installed.glob(f"{name.replace('.', '/')}.*.so")), name
    stubs = [path for path in source_files() if path.startswith("kvservice/") and path.endswith(".pyi")]
    assert [path for path in stubs if not (installed / path).exists()] == []
    # Without its startup files, the interpreter has the dependencies of .venv, but not the editable Redan.
    dependencies = str(Path(pytest.__file__).parents[1])
    node = NodeProcess(tmp_path)
    node.code, node.python = installed, getattr(sys, "_base_executable", sys.executable)
    node.environment = {"PYTHONPATH": dependencies, "PYTHONNOUSERSITE": "1"}
    with node, node.client() as client:
        assert client.eval("return redis.call('INCR', KEYS[1])", 1, "counter") == 1
