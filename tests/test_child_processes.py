"""How the program starts other processes."""

import re

from tests.harness.process import ROOT

SOURCES = [
    path
    for package in ("kvservice", "persistence", "replication", "redan_testing")
    for path in (ROOT / package).rglob("*.py")
]


def test_child_python_processes_do_not_import_from_working_directory():
    options = [(path, word) for path in SOURCES for word in re.findall(r"sys\.executable,\s*([^,]+)", path.read_text())]
    assert options
    assert [path for path, word in options if word != '"-P"'] == []


def test_source_code_never_forks_to_start_child_process():
    forks = ("subprocess_exec(", "subprocess_shell(", "os.fork(", "preexec_fn")
    assert [path for path in SOURCES if any(map(path.read_text().__contains__, forks))] == []
