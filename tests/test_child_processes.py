"""How the program starts other processes."""

import re

from tests.harness.process import ROOT

SOURCES = [
    path
    for package in ("kvservice", "persistence", "replication", "redan_testing")
    for path in (ROOT / package).rglob("*.py")
]


def test_no_child_interpreter_imports_from_the_working_directory():
    options = [(path, word) for path in SOURCES for word in re.findall(r"sys\.executable,\s*([^,]+)", path.read_text())]
    assert options
    assert [path for path, word in options if word != '"-P"'] == []


def test_no_process_is_started_by_a_fork_which_would_copy_the_page_tables():
    forks = ("subprocess_exec(", "subprocess_shell(", "os.fork(", "preexec_fn")
    assert [path for path in SOURCES if any(map(path.read_text().__contains__, forks))] == []
