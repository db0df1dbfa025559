"""Which compiled modules a machine builds, and what the user is told about the others."""

from __future__ import annotations

import re
import sys
from importlib import import_module
from pathlib import Path

import pytest

import compiled_modules
from compiled_modules import MODULES, STATIC_LUA_FLAGS, make_plan

ROOT = Path(__file__).resolve().parents[1]
LUA_HOST = "kvservice.scripting.host"


@pytest.fixture(autouse=True)
def _without_the_switch(monkeypatch):
    monkeypatch.delenv("REDAN_COMPILED", raising=False)


@pytest.fixture
def _with_a_toolchain():
    if obstacle := make_plan().obstacle:
        pytest.skip(obstacle)


def script(path: Path, text: str) -> str:
    path.write_text(f"#!/bin/sh\n{text}\n")
    path.chmod(0o755)
    return str(path)


def test_every_cython_source_is_listed_in_compiled_modules():
    sources = [path for top in ("kvservice", "replication", "persistence") for path in (ROOT / top).rglob("*.pyx")]
    assert sorted(MODULES) == sorted(".".join(path.relative_to(ROOT).with_suffix("").parts) for path in sources)


def test_every_cython_module_buildable_on_this_machine_is_built():
    plan = make_plan()
    if not plan.flags:
        pytest.skip(plan.obstacle)
    assert [name for name in plan.flags if not import_module(name).__file__.endswith(".so")] == []


@pytest.mark.parametrize(("name", "value"), [("platform", "darwin"), ("byteorder", "big"), ("maxsize", 2**31 - 1)])
def test_no_cython_module_is_built_on_unsupported_platform(name, value, monkeypatch):
    with monkeypatch.context() as patched:
        patched.setattr(sys, name, value)
        plan = make_plan()
    assert (plan.flags, plan.packages) == ({}, ())
    assert plan.notice().startswith("this is not a 64-bit little-endian Linux, so slower Python code is used")


def test_missing_compiler_gives_install_hint_and_fails_release_build(monkeypatch, tmp_path):
    monkeypatch.setenv("CC", str(tmp_path / "missing"))
    plan = make_plan()
    assert plan.flags == {}
    assert "\n" not in plan.notice()
    assert "apt-get install gcc libc6-dev" in plan.notice()
    assert "must have all compiled modules" in compiled_modules.main("require")


@pytest.mark.slow
@pytest.mark.usefixtures("_with_a_toolchain")
def test_lua_host_is_built_without_flags_if_the_systems_lua_is_unsupported(monkeypatch, tmp_path):
    (tmp_path / "lua.h").write_text("#define LUA_VERSION_NUM 504\n")
    (tmp_path / "lauxlib.h").write_text("void *luaL_newstate(void);\n")
    monkeypatch.setenv("CFLAGS", f"-I{tmp_path}")
    plan = make_plan()
    assert (plan.flags.keys(), plan.flags[LUA_HOST], plan.notice()) == (MODULES.keys(), [], "")


@pytest.mark.slow
@pytest.mark.usefixtures("_with_a_toolchain")
def test_build_finds_lua_under_alternative_pkg_config_name(monkeypatch, tmp_path):
    flags = [f"-I{tmp_path}", *make_plan().flags[LUA_HOST]]
    shared = re.sub(r"-l:lib(\S+)\.a", r"-l\1", " ".join(flags).removesuffix(STATIC_LUA_FLAGS))
    monkeypatch.setenv("PKG_CONFIG", script(tmp_path / "pkg-config", f'[ "$3" = lua-5.1 ] && echo {shared}'))
    assert make_plan().flags[LUA_HOST] == flags
