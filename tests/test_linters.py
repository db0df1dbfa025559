"""`make lint-new` runs a linter for each language on the new files, and on no others."""

import os
import subprocess
import sys
from typing import NamedTuple

import pytest

from tests.harness.process import ROOT

pytestmark = [
    pytest.mark.tools,
    pytest.mark.skipif(not (ROOT / "build/lint-tools").exists(), reason="the linters need `make lint-tools`"),
]


class Case(NamedTuple):
    path: str
    """With {} in place of the file's name."""
    clean: str
    faulty: str
    finding: str


C = "#include <stddef.h>\nint {}(int *p);\nint {}(int *p) {{ return p == nullptr ? {} : 1; }}\n"
CLEAN_C, FAULTY_C = C.format("f", "f", "0"), C.format("f", "f", "*p")
CLEAN_RUST = "pub fn f(v: &[u8]) -> bool {\n    v.is_empty()\n}\n"
CASES = {
    "C": Case("{}.c", CLEAN_C, FAULTY_C, "NullDereference"),
    "C header": Case("{}.h", CLEAN_C, "#define TWICE(x) x * 2\n", "bugprone-macro-parentheses"),
    "Cython": Case("{}.pyx", "cdef int f():\n    return 1\n", "cdef f():\n    cdef int a\n", "defined but unused"),
    "Go": Case("{}.go", "package p\n", "package  p\n", "-package  p"),
    "Java": Case("{}.java", "class A {}\n", "import java.util.List;\n\nclass A {}\n", "UnusedImports"),
    "JavaScript": Case("{}.mjs", "console.log(process.pid);\n", "console.log(pid);\n", "no-undef"),
    "Lua": Case("{}.lua", "return KEYS[1]\n", "return KEY[1]\n", "undefined variable"),
    "Rust": Case("crate/src/{}.rs", CLEAN_RUST, CLEAN_RUST.replace("is_empty()", "len() == 0"), "len_zero"),
    "shell": Case("{}.sh", '#!/bin/sh\nls "$1"\n', "#!/bin/sh\nls $1\n", "SC2086"),
    "shell without suffix": Case("{}", '#!/usr/bin/env bash\nls "$1"\n', "#!/usr/bin/env bash\nls $1\n", "SC2086"),
    "stub": Case("{}.pyi", "def f(a: int) -> int: ...\n", "def f(b: int) -> int: ...\n", "is inconsistent"),
    "TypeScript": Case("{}.ts", "export const a: number = 1;\n", "export const a: any = 1;\n", "no-explicit-any"),
}
MODULE = "__test__ = {}  # as in every module that Cython compiles\ndef f(a):\n    return a\n"
CRATE = {
    "crate/Cargo.toml": '[package]\nname = "a"\nversion = "0.1.0"\nedition = "2024"\n',
    "crate/Cargo.lock": 'version = 4\n\n[[package]]\nname = "a"\nversion = "0.1.0"\n',
    "crate/src/lib.rs": "pub mod new;\npub mod old;\n",
}


def write(folder, files):
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)


def git(folder, *arguments):
    identity = ["-c", "user.name=test", "-c", "user.email=test@example.com", "-c", "commit.gpgsign=false"]
    subprocess.run(["git", *identity, *arguments], cwd=folder, check=True, capture_output=True)


def lint(folder, since="base", **variables):
    command = [sys.executable, ROOT / ".ci/lint/new_files.py", since]
    ended = subprocess.run(command, cwd=folder, env=os.environ | variables, capture_output=True, text=True)
    return ended.returncode, ended.stdout + ended.stderr


@pytest.fixture
def checkout(tmp_path):
    """A checkout that has an old file with a finding in every language."""
    old = {case.path.format("old"): case.faulty for case in CASES.values()}
    write(tmp_path, {".gitignore": "build\n", "old.py": MODULE, "new.py": MODULE, **CRATE, **old})
    for command in ("init", "add .", "commit -m base", "tag base"):
        git(tmp_path, *command.split())
    return tmp_path


@pytest.mark.parametrize("language", CASES)
def test_new_file_fails_only_if_it_has_a_finding_and_old_one_is_left_alone(checkout, language):
    case = CASES[language]
    write(checkout, {case.path.format("new"): case.clean})
    status, output = lint(checkout)
    assert status == 0, output
    write(checkout, {case.path.format("new"): case.faulty})
    status, output = lint(checkout)
    assert (status, case.finding in output) == (1, True), output


def test_new_rust_file_must_be_formatted(checkout):
    write(checkout, {"crate/src/new.rs": "pub fn  f() {}\n"})
    status, output = lint(checkout)
    assert (status, "Diff in" in output) == (1, True), output


def test_finding_in_old_header_does_not_count_for_new_file_that_includes_it(checkout):
    write(checkout, {"new.c": '#include "old.h"\n' + CLEAN_C})
    status, output = lint(checkout)
    assert status == 0, output


def test_changed_moved_ignored_and_generated_files_are_not_new_but_committed_ones_are(checkout):
    faulty = CASES["Lua"].faulty
    git(checkout, "mv", "old.sh", "moved.sh")
    write(checkout, {"old.lua": faulty + "\n", "build/a.lua": faulty, "generated.lua": faulty})
    write(checkout, {".gitattributes": "generated.lua linguist-generated\n", "committed.lua": "return 1\n"})
    git(checkout, "add", ".")
    git(checkout, "commit", "-m", "more")
    status, output = lint(checkout)
    assert (status, [line for line in output.splitlines() if line.startswith("lint:")]) == (0, ["lint: committed.lua"])


def test_missing_linter_and_missing_history_are_failures(checkout):
    write(checkout, {"crate/src/new.rs": CLEAN_RUST})
    status, output = lint(checkout, CARGO="no-cargo")
    assert (status, "no-cargo is missing" in output) == (1, True), output
    status, output = lint(checkout, since="unknown")
    assert (status, "history has the commit unknown" in output) == (1, True), output
