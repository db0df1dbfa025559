"""On a processor without x86-64-v2, a node runs or says why it cannot."""

import re
import sys

import pytest

from kvservice import __main__ as entry_point
from kvservice.cli import processor
from tests.harness.process import ROOT

KVM64 = "flags\t\t: fpu sse sse2 syscall nx lm pni cx16 hypervisor"
NEHALEM = f"{KVM64} ssse3 sse4_1 sse4_2 popcnt lahf_lm"


@pytest.fixture
def machine(tmp_path, monkeypatch):
    def pretend(line, *, numpy_dies):
        (tmp_path / "cpuinfo").write_text(f"processor\t: 0\n{line}\n")
        (tmp_path / "numpy.py").write_text("import os; os._exit(132)" if numpy_dies else "")
        monkeypatch.setattr(processor, "CPU_INFO", tmp_path / "cpuinfo")
        monkeypatch.setenv("PYTHONPATH", str(tmp_path))

    return pretend


def test_node_names_the_cause_and_the_cure_if_numpy_cannot_run(machine, monkeypatch, capsys):
    machine(KVM64, numpy_dies=True)
    monkeypatch.setattr(sys, "argv", ["redan", "serve"])
    monkeypatch.setattr(entry_point.os, "environ", dict(entry_point.os.environ))
    for step in ("heed_early_signals", "unblock_signals", "open_missing_streams"):
        monkeypatch.setattr(entry_point, step, lambda: None)
    assert entry_point.main() == 1
    [line] = capsys.readouterr().err.splitlines()
    assert re.search("x86-64-v2, and this one lacks lahf_lm, popcnt, .*numpy<2.4", line)


@pytest.mark.parametrize(("line", "numpy_dies"), [(KVM64, False), (NEHALEM, True), ("Features\t: fp asimd", True)])
def test_processor_is_not_blamed_otherwise(machine, line, numpy_dies):
    machine(line, numpy_dies=numpy_dies)
    assert processor.processor_problem() == ""


def test_clones_and_the_image_get_a_numpy_for_any_x86_64_processor():
    [version] = re.findall(r"^numpy==(\d+)\.(\d+)", (ROOT / "requirements.lock").read_text(), re.MULTILINE)
    assert tuple(map(int, version)) < (2, 4)
