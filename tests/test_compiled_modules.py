"""Which compiled modules a machine builds, and what the user is told about what it lacks."""

from __future__ import annotations

import os
import subprocess
import sys
from importlib import import_module
from pathlib import Path

import pytest

import compiled_modules
from compiled_modules import HTTP2_MODULES, LUA, LUA_HOST, MODULES, ROOT, CannotBuildError, make_plan


def script(path: Path, text: str) -> str:
    path.write_text(f"#!/bin/sh\n{text}\n")
    path.chmod(0o755)
    return str(path)


def test_every_module_that_this_machine_can_build_is_built():
    assert {LUA_HOST, *HTTP2_MODULES} <= MODULES.keys()
    written_in_cython = [name for name in make_plan().flags if name in MODULES and MODULES[name].suffix == ".pyx"]
    assert [name for name in written_in_cython if not import_module(name).__file__.endswith(".so")] == []


@pytest.mark.parametrize(("name", "value"), [("platform", "darwin"), ("byteorder", "big"), ("maxsize", 2**31 - 1)])
def test_build_is_refused_on_unsupported_platform(name, value, monkeypatch):
    with monkeypatch.context() as patched:
        patched.setattr(sys, name, value)
        refusal = compiled_modules.main("packages")
    assert refusal == "redan: Redan runs only on 64-bit little-endian Linux"


def test_build_without_compiler_fails_with_one_line_that_names_the_packages(tmp_path):
    command = [sys.executable, "-W", "ignore", "setup.py", "--version"]
    environment = os.environ | {"CC": str(tmp_path / "missing")}
    ended = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, check=False)
    [line] = ended.stderr.splitlines()
    assert (ended.returncode, ended.stdout) == (1, "")
    assert "apt-get install gcc libc6-dev" in line


def test_missing_headers_of_python_count_as_a_missing_compiler(monkeypatch, tmp_path):
    monkeypatch.setattr("sysconfig.get_path", lambda _name: str(tmp_path))
    monkeypatch.setattr(sys, "base_prefix", "/usr")
    with pytest.raises(CannotBuildError, match=r"python3\.\d+-dev$"):
        make_plan()


def plan_without(header: str, monkeypatch, tmp_path):
    (tmp_path / header).parent.mkdir(exist_ok=True)
    (tmp_path / header).write_text("#error\n")
    monkeypatch.setenv("CFLAGS", f"-I{tmp_path}")
    return make_plan()


@pytest.mark.slow
def test_lua_host_is_built_without_flags_if_the_system_has_no_suitable_lua(monkeypatch, tmp_path):
    plan = plan_without("lua.h", monkeypatch, tmp_path)
    assert (plan.flags[LUA_HOST], plan.packages[0]) == ([], LUA.debian_package)
    assert LUA.debian_package in compiled_modules.main("require")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("header", "package"), [("nghttp2/nghttp2.h", "libnghttp2-dev"), ("openssl/ssl.h", "libssl-dev")]
)
def test_only_the_http2_modules_are_left_out_if_a_library_is_missing(header, package, monkeypatch, tmp_path):
    plan = plan_without(header, monkeypatch, tmp_path)
    assert MODULES.keys() - plan.flags.keys() == set(HTTP2_MODULES)
    assert "grpc.aio" in plan.notice()
    assert package in plan.notice()


@pytest.mark.slow
def test_build_finds_lua_under_alternative_pkg_config_name(monkeypatch, tmp_path):
    if not (flags := make_plan().flags[LUA_HOST]):
        pytest.skip(f"{LUA.debian_package} is missing")
    flags = [f"-I{tmp_path}", *flags]
    known = " ".join(flags).removesuffix(LUA.added_flags)
    monkeypatch.setenv("PKG_CONFIG", script(tmp_path / "pkg-config", f'[ "$3" = lua-5.1 ] && echo {known}'))
    assert make_plan().flags[LUA_HOST] == flags
