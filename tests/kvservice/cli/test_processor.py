"""On a processor without x86-64-v2, a node says why it cannot run."""

import re
import sys

import pytest

from kvservice import __main__ as entry_point
from kvservice.cli import processor

KVM64 = "flags\t\t: fpu sse sse2 syscall nx lm pni cx16 hypervisor"
NEHALEM = f"{KVM64} ssse3 sse4_1 sse4_2 popcnt lahf_lm"


@pytest.fixture
def machine(tmp_path, monkeypatch):
    def pretend(line):
        (tmp_path / "cpuinfo").write_text(f"processor\t: 0\n{line}\n")
        monkeypatch.setattr(processor, "CPU_INFO", tmp_path / "cpuinfo")

    return pretend


def test_node_names_the_cause_and_the_cure_if_numpy_cannot_run(machine, monkeypatch, capsys):
    machine(KVM64)
    monkeypatch.setattr(sys, "argv", ["redan", "serve"])
    monkeypatch.setattr(entry_point.os, "environ", dict(entry_point.os.environ))
    for step in ("heed_early_signals", "unblock_signals", "open_missing_streams"):
        monkeypatch.setattr(entry_point, step, lambda: None)
    assert entry_point.main() == 1
    [line] = capsys.readouterr().err.splitlines()
    assert re.search("x86-64-v2, and this one lacks lahf_lm, popcnt, .*newer type of processor", line)


@pytest.mark.parametrize("line", [NEHALEM, "Features\t: fp asimd"])
def test_processor_is_not_blamed_otherwise(machine, line):
    machine(line)
    assert processor.processor_problem() == ""
