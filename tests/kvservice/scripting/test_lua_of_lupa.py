"""The Lua host works when it is built without Lua's headers, and so uses the Lua in the package lupa."""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest

from compiled_modules import C_FILES, C_STANDARD
from kvservice.scripting.host import IS_LUA_STATIC

ROOT = Path(__file__).parents[3]
LOAD_HOST = """
import importlib.util, sys
spec = importlib.util.spec_from_file_location("kvservice.scripting.host", sys.argv[1])
sys.modules[spec.name] = host = importlib.util.module_from_spec(spec)
spec.loader.exec_module(host)
assert not host.IS_LUA_STATIC
"""

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not IS_LUA_STATIC, reason="all other tests of scripts use the Lua of lupa here"),
]


def compile_library(source: Path, library: Path) -> Path:
    compiler = shlex.split(os.environ.get("CC") or sysconfig.get_config_var("CC"))
    folders = [f"-I{sysconfig.get_path('include')}", f"-I{ROOT / 'kvservice/scripting'}"]
    flags = [C_STANDARD, "-shared", "-fPIC", "-fwrapv", "-Werror=implicit-function-declaration"]
    subprocess.run([*compiler, *flags, *folders, source, "-o", library], check=True)
    return library


@pytest.fixture(scope="module")
def host(tmp_path_factory):
    return compile_library(ROOT / C_FILES / "kvservice/scripting/host.c", tmp_path_factory.mktemp("lua") / "host.so")


def run_with(host, code, *arguments, first=""):
    command = [sys.executable, "-c", first + LOAD_HOST + code, host, *arguments]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)


@pytest.mark.parametrize("markers", ["not slow", pytest.param("slow", marks=pytest.mark.nightly)])
def test_tests_of_the_engine_pass_with_the_lua_of_lupa(host, markers, monkeypatch):
    # The inner run skips the tests that need the system's Lua, this one among them.
    monkeypatch.delenv("TEST_NO_SKIPS", raising=False)
    arguments = ["-p", "no:cacheprovider", "-m", markers, str(Path(__file__).parent)]
    result = run_with(host, "import pytest; sys.exit(pytest.main(sys.argv[2:]))", *arguments)
    assert result.returncode == 0, result.stdout + result.stderr


@pytest.mark.parametrize(
    ("has_library", "problem"), [(False, "lupa.lua51 is not installed"), (True, "it does not export lua_newstate")]
)
def test_unsuitable_lupa_is_reported_in_one_line(host, tmp_path, has_library, problem):
    (tmp_path / "lupa").mkdir()
    (tmp_path / "lupa/__init__.py").touch()
    if has_library:
        (tmp_path / "empty.c").write_text("int unused;\n")
        compile_library(tmp_path / "empty.c", tmp_path / "lupa/lua51.so")
    result = run_with(host, "", first=f"import sys; sys.path.insert(0, {str(tmp_path)!r})")
    expected = f"ImportError: Redan needs the Lua 5.1 of the package lupa, but {problem}. Install"
    assert result.stderr.splitlines()[-1].startswith(expected)
