"""A build compiles exactly the modules whose inputs have changed, and a stale module is never kept."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import time
from pathlib import Path

import pytest

from build_inputs import BINARIES, C_FILES, Output
from compiled_modules import LUA, make_plan, prerequisites_in
from tests.harness.process import ROOT, NodeProcess
from tests.image.sources import source_files

MARK_IN_C = '__attribute__((used)) static const char mark[] = "changed declarations";'
LUA_HOST = "kvservice.scripting.host"
BUILD_WHEEL = "from setuptools.build_meta import build_wheel; build_wheel('dist')"


@pytest.fixture
def source(tmp_path):
    (tmp_path / "source").write_text("first")
    return tmp_path / "source"


def made_from(source, while_building=lambda: None):
    output = Output(source.with_name("output"))
    output.begin()
    output.path.write_text(source.read_text())
    while_building()
    output.finish(["-O2"], [str(source)])
    return output


def replace_keeping_time(path, text):
    before = path.stat()
    path.write_text(text)
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))


def test_output_is_current_only_with_the_same_settings_and_contents(source):
    output = made_from(source)
    source.touch()
    assert (output.is_current(["-O2"]), output.is_current(["-O1"])) == (True, False)
    replace_keeping_time(source, "other")
    assert not output.is_current(["-O2"])


@pytest.mark.parametrize("name", ["source", "output", "output.inputs"])
@pytest.mark.parametrize("damage", [Path.unlink, lambda path: path.write_text("[")], ids=["deleted", "cut"])
def test_output_is_not_current_after_damage_to_any_of_its_files(source, name, damage):
    output = made_from(source)
    damage(source.with_name(name))
    assert not output.is_current(["-O2"])


def test_output_is_not_current_if_its_build_was_interrupted(source):
    output = made_from(source)
    output.begin()
    output.path.write_text("first")
    assert not output.is_current(["-O2"])


def test_output_is_not_current_if_an_input_changed_during_its_build(source):
    def edit():
        # File times advance in steps of some milliseconds.
        while source.stat().st_ctime_ns <= source.with_name("output.inputs").stat().st_ctime_ns:
            time.sleep(0.001)
            source.write_text("other")

    assert not made_from(source, edit).is_current(["-O2"])


def test_paths_with_special_characters_are_read_from_the_rule_of_the_compiler():
    assert prerequisites_in("a.o: a.c \\\n /my\\ lua/l$$a.h /x/\\#b.h\n") == ["a.c", "/my lua/l$a.h", "/x/#b.h"]


class Checkout:
    """A copy of the sources, with what `make install` has built from them."""

    def __init__(self, folder):
        self.folder = folder
        self.environment = {name: value for name, value in os.environ.items() if name != "REDAN_COMPILED"}
        for path in source_files():
            (folder / path).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / path, folder / path)
        for built in (C_FILES, BINARIES):
            shutil.copytree(ROOT / built, folder / built)

    def run(self, *arguments):
        return subprocess.run([sys.executable, *arguments], cwd=self.folder, env=self.environment, check=False)

    def compiled_by(self, *arguments):
        """Run a build, and return the modules that it has compiled."""
        before = self._times()
        self.run(*arguments).check_returncode()
        return {module for module, time_ns in self._times().items() if before.get(module) != time_ns}

    def build(self):
        compiled = self.compiled_by("setup.py", "--quiet", "build_ext", "--inplace")
        assert self.is_current()
        return compiled

    def is_current(self):
        return self.run("build_inputs.py").returncode == 0

    def _times(self):
        return {path.parent.name: path.stat().st_mtime_ns for path in (self.folder / BINARIES).glob("*/*.so")}


@pytest.fixture
def checkout(tmp_path, monkeypatch):
    monkeypatch.delenv("REDAN_COMPILED", raising=False)
    if obstacle := make_plan().obstacle:
        pytest.skip(obstacle)
    return Checkout(tmp_path / "checkout")


@pytest.mark.slow
def test_build_compiles_only_the_modules_that_include_a_changed_file(checkout):
    assert checkout.build() == set()
    included = checkout.folder / "replication/protobuf.pxd"
    replace_keeping_time(included, included.read_text() + f"\ncdef extern from *:\n    '{MARK_IN_C}'\n")
    assert not checkout.is_current()
    users = {f"replication.{name}wire_compiled" for name in ("", "forward_")}
    assert checkout.build() == {*users, "kvservice.grpc.changes", "kvservice.grpc.front"}
    [binary] = (checkout.folder / "replication").glob("wire_compiled.*.so")
    assert b"changed declarations" in binary.read_bytes()


@pytest.mark.slow
def test_installed_module_is_not_current_after_a_wheel_was_built_from_a_changed_source(checkout):
    checkout.build()
    with (checkout.folder / "persistence/durable.pyx").open("a") as file:
        file.write("\nCHANGED = True\n")
    assert checkout.compiled_by("-c", BUILD_WHEEL) == {"persistence.durable"}
    assert not checkout.is_current()
    assert checkout.build() == set()
    checkout.run("-c", "from persistence.durable import CHANGED").check_returncode()


@pytest.mark.nightly
def test_build_compiles_the_lua_module_again_after_each_change_of_the_systems_lua(checkout, tmp_path):
    def system_file(name):
        return next(Path(file) for file in make_plan().system_files[LUA_HOST] if Path(file).match(name))

    lua = shutil.copytree(system_file("lua.h").parent, tmp_path / "lua")
    library = Path(shutil.copy(system_file("liblua*.a"), lua))
    shutil.copy(system_file("liblua*.a").with_suffix(".so"), lua)
    flags = f"-I{lua} -L{lua} -l{library.stem.removeprefix('lib')}"
    (tmp_path / "pkg-config").write_text(f'#!/bin/sh\n[ "$3" = {LUA.pkg_config_names[0]} ] && echo {flags}\n')
    (tmp_path / "pkg-config").chmod(0o755)
    checkout.environment["PKG_CONFIG"] = str(tmp_path / "pkg-config")
    assert LUA_HOST in checkout.build()

    replace_keeping_time(lua / "luaconf.h", (lua / "luaconf.h").read_text() + "/* changed */\n")
    assert not checkout.is_current()
    assert checkout.build() == {LUA_HOST}

    (lua / "added.c").write_text("int added;\n")
    subprocess.run(f"cc -c added.c && ar r {library.name} added.o", shell=True, cwd=lua, check=True)
    assert not checkout.is_current()
    assert checkout.build() == {LUA_HOST}


@pytest.mark.slow
def test_wheel_has_the_modules_of_the_checkout_and_serves_outside_of_it(checkout, tmp_path):
    assert checkout.compiled_by("-c", BUILD_WHEEL) == set()
    [wheel] = (checkout.folder / "dist").iterdir()
    shutil.unpack_archive(wheel, tmp_path / "installed", "zip")
    shutil.rmtree(checkout.folder)
    # Without its startup files, the interpreter has the dependencies of .venv, but not the editable Redan.
    dependencies = str(Path(pytest.__file__).parents[1])
    node = NodeProcess(tmp_path)
    node.code, node.python = tmp_path / "installed", getattr(sys, "_base_executable", sys.executable)
    node.environment = {"PYTHONPATH": dependencies, "PYTHONNOUSERSITE": "1", "REDAN_COMPILED": None}
    with node, node.client() as client:
        assert client.eval("return redis.call('INCR', KEYS[1])", 1, "counter") == 1
        assert client.info("server")["redan_hot_path"] == "compiled"
