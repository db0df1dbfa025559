"""The rules of the house that no reader can check by eye: imports, purity, lock files."""

import ast
import re
import sys
import tomllib
from collections.abc import Iterable, Iterator
from functools import cache
from importlib.metadata import packages_distributions, version
from pathlib import Path
from typing import NamedTuple

import pytest

ROOT = Path(__file__).resolve().parents[1]
PACKAGES = ("kvservice", "replication", "persistence")
CYTHON_SUFFIXES = (".pyx", ".pxd", ".pxi")
CYTHON_IMPORT = re.compile(
    r"^\s*(?:from ([\w.]+) c?import (\w*)|c?import ([\w.]+(?:, [\w.]+)*)(?: as \w+)?$)", re.MULTILINE
)

# Imports go one way: a package may import itself and what stands to its right.
MAY_IMPORT = {
    "kvservice": {"kvservice", "replication", "persistence"},
    "replication": {"replication", "persistence"},
    "persistence": {"persistence"},
}
IMPURE = {"asyncio", "time", "random", "os", "socket", "grpc", "threading", "secrets", "uvloop", "datetime"}
IMPURE_IN_C = ("libc.time", "cpython.time", "cpython.datetime", "posix.")
# The commands about the server itself (INFO, CLIENT, DEBUG …) are answered by the node and not by the replicated state:
# they say so by importing the door to the node. All other commands must be pure.
SERVER_PLANE = "kvservice.node.ports"
PURE_FOLDERS = (
    "replication/core",
    "kvservice/rdb",
    "kvservice/state_machine",
    "kvservice/commands",
    "kvservice/keyspace",
)
SHARED_NAMES = {
    "google.protobuf": "protobuf",
    "google.rpc": "googleapis-common-protos",
    "grpc": "grpcio",
    "grpc_health": "grpcio-health-checking",
    "grpc_reflection": "grpcio-reflection",
    "grpc_status": "grpcio-status",
}
# The rooms of kvservice from top to bottom: each uses those below it. The forwarding room has the leader's side.
ROOMS = (
    "cli",
    "migration",
    "process",
    "http",
    "grpc",
    "backup",
    "simulation",
    "health",
    "cluster",
    "gateway",
    "snapshots",
    "dispatch",
    "scripting",
    "node",
    "commands",
    "rdb",
    "state_machine",
    "keyspace",
    "structures",
    "observability",
    "protocol",
    "security",
    "sockets",
    "settings",
    "errors",
)


def source_files(*folders: str) -> list[Path]:
    return sorted(
        path
        for folder in folders
        for path in (ROOT / folder).rglob("*.p*")
        if path.suffix in (".py", *CYTHON_SUFFIXES)
        and not re.search(r"_pb2(_grpc)?\.py$", path.name)
        and not {"__pycache__", "build", "node_modules"} & set(path.parts[len(ROOT.parts) :])
    )


class Outline(NamedTuple):
    """What the rules look at in a module."""

    imports: frozenset[str]
    run_time_imports: frozenset[str]


@cache
def outline_of(path: Path) -> Outline:
    """Read a module; every rule asks for it again, and its tree would take a hundred times the memory."""
    if path.suffix in CYTHON_SUFFIXES:
        modules = frozenset(cython_imports(path.read_text(encoding="utf-8")))
        return Outline(modules, modules)
    tree = ast.parse(path.read_text(encoding="utf-8"), str(path))
    return Outline(frozenset(imported_modules(ast.walk(tree))), frozenset(imported_modules(at_run_time(tree))))


def cython_imports(text: str) -> Iterator[str]:
    """Yield the modules that Cython source imports; Python's parser cannot read it."""
    for package, name, modules in CYTHON_IMPORT.findall(text):
        yield from [f"{package}.{name}" if package in PACKAGES else package] if package else modules.split(", ")


def at_run_time(tree: ast.Module) -> Iterator[ast.AST]:
    """Walk a module without what stands under `if TYPE_CHECKING:`."""
    waiting: list[ast.AST] = [tree]
    while waiting:
        node = waiting.pop()
        if isinstance(node, ast.If) and "TYPE_CHECKING" in ast.unparse(node.test):
            waiting.extend(node.orelse)
            continue
        yield node
        waiting.extend(ast.iter_child_nodes(node))


def imported_modules(nodes: Iterable[ast.AST]) -> set[str]:
    modules: set[str] = set()
    for node in nodes:
        if isinstance(node, ast.Import):
            modules.update(alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            assert node.level == 0, "imports are absolute"
            modules.add(node.module or "")
    return modules


def named(path: Path) -> str:
    return str(path.relative_to(ROOT))


@pytest.mark.parametrize("package", PACKAGES)
def test_imports_point_one_way(package: str) -> None:
    wrong = [
        f"{named(path)} imports {module}"
        for path in source_files(package)
        for module in outline_of(path).imports
        if (top := module.partition(".")[0]) in (*PACKAGES, "tests", "bench") and top not in MAY_IMPORT[package]
    ]
    assert wrong == []


def test_no_room_imports_from_one_above_it() -> None:
    wrong = [
        f"{named(path)} imports {module}"
        for path in source_files("kvservice")
        if len(parts := path.relative_to(ROOT / "kvservice").with_suffix("").parts) > 1 or parts[0] in ROOMS
        for module in outline_of(path).imports
        if module.startswith("kvservice.") and ROOMS.index(module.split(".")[1]) < ROOMS.index(parts[0])
    ]
    assert wrong == []


@pytest.mark.parametrize("folder", PURE_FOLDERS)
def test_pure_modules_reach_neither_clock_nor_chance_nor_the_world(folder: str) -> None:
    wrong = [
        f"{named(path)} imports {module}"
        for path in source_files(folder)
        if SERVER_PLANE not in outline_of(path).imports
        for module in outline_of(path).run_time_imports
        if module.partition(".")[0] in IMPURE or module.startswith(IMPURE_IN_C)
    ]
    assert wrong == []


def test_the_keyspace_does_not_reach_the_node() -> None:
    wrong = [
        named(path)
        for path in source_files("kvservice/keyspace", "replication/core")
        if SERVER_PLANE in outline_of(path).imports
    ]
    assert wrong == []


def test_persistence_knows_no_event_loop() -> None:
    wrong = [path for path in source_files("persistence") if "asyncio" in outline_of(path).imports]
    assert wrong == []


def test_gateway_and_api_never_import_each_other() -> None:
    wrong = [
        f"{named(path)} imports {module}"
        for folder, other in (("kvservice/gateway", "kvservice.grpc"), ("kvservice/grpc", "kvservice.gateway"))
        for path in source_files(folder)
        for module in outline_of(path).imports
        if module.startswith(other)
    ]
    assert wrong == []


def test_the_lock_files_pin_what_is_declared_and_name_no_registry() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    declared = [*project["project"]["dependencies"], *project["dependency-groups"]["dev"]]
    names = {re.split(r"[^A-Za-z0-9_.-]", text)[0].lower().replace("_", "-") for text in declared}
    pins: dict[str, str] = {}
    for file_name in ("requirements.lock", "requirements-dev.lock"):
        for line in (ROOT / file_name).read_text().splitlines():
            if not line.startswith("#"):
                name, equals, pinned = line.partition("==")
                assert equals, f"{file_name}: '{line}' pins nothing"
                assert name not in pins, f"{name} is pinned twice"
                pins[name] = pinned
            assert "://" not in line
    assert names <= pins.keys()
    assert {name: version(name) for name in names} == {name: pins[name] for name in names}


def test_the_rules_see_what_they_forbid() -> None:
    text = "import time\nfrom os import path\nif TYPE_CHECKING:\n    import random\ndef later():\n    import socket.x\n"
    assert imported_modules(at_run_time(ast.parse(text))) == {"time", "os", "socket.x"}
    text = "from libc.time cimport time\ncimport cython\nimport os, a.b\ndef f():\n    from kvservice import cli\n"
    assert list(cython_imports(text)) == ["libc.time", "cython", "os", "a.b", "kvservice.cli"]
    assert ROOT / "kvservice" / "state_machine" / "fast_path.pyx" in source_files("kvservice")
    assert all(source_files(package) for package in PACKAGES)


def test_every_declared_dependency_is_imported_and_every_import_is_declared() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    declared = {re.split(r"[^A-Za-z0-9_.-]", text)[0].lower() for text in project["project"]["dependencies"]}
    modules = {
        module for path in source_files(*PACKAGES) if path.suffix == ".py" for module in outline_of(path).imports
    }
    tops = {module.partition(".")[0] for module in modules} - {*PACKAGES, "redan", "redan_client", "google", "grpc"}
    distributions = packages_distributions()
    imported = {distributions[top][0].lower().replace("_", "-") for top in tops if top not in sys.stdlib_module_names}
    # Two names that many distributions share: which of them is meant shows in the next part of the name.
    for prefix, name in SHARED_NAMES.items():
        if any(module == prefix or module.startswith(prefix + ".") for module in modules):
            imported.add(name)
    assert declared == imported
