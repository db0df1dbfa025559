"""The limit of processor time is read from both versions of cgroups."""

from math import inf

import pytest

from kvservice.observability import cgroups


@pytest.mark.parametrize(
    ("own", "files", "cores"),
    [
        ("0::/pod/node", {"pod/cpu.max": "25000 100000", "pod/node/cpu.max": "max 100000"}, 0.25),
        ("3:cpu,cpuacct:/", {"cpu/cpu.cfs_quota_us": "200000", "cpu/cpu.cfs_period_us": "100000"}, 2),
        ("3:cpu,cpuacct:/", {"cpu/cpu.cfs_quota_us": "-1", "cpu/cpu.cfs_period_us": "100000"}, inf),
    ],
)
def test_lowest_cgroup_cpu_limit_is_detected_for_v1_and_v2(tmp_path, monkeypatch, own, files, cores):
    for name, text in (files | {"own": own}).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text + "\n")
    monkeypatch.setattr(cgroups, "CGROUPS", tmp_path)
    monkeypatch.setattr(cgroups, "OWN_CGROUPS", tmp_path / "own")
    assert cgroups.cores_max() == cores
