"""The limits of processor time and memory are read from both versions of cgroups."""

import errno
from math import inf
from pathlib import Path

import pytest

from kvservice.observability import cgroups, process_memory
from kvservice.observability.process_memory import process_memory_bytes

NO_LIMIT = "9223372036854771712"
"""What cgroup v1 shows then."""


def use_cgroups(monkeypatch, folder, own, files):
    """Let this process see other cgroups."""
    for name, text in (files | {"own": own}).items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text + "\n")
    monkeypatch.setattr(cgroups, "CGROUPS", folder)
    monkeypatch.setattr(cgroups, "OWN_CGROUPS", folder / "own")


@pytest.mark.parametrize(
    ("own", "files", "cores"),
    [
        ("0::/pod/node", {"pod/cpu.max": "25000 100000", "pod/node/cpu.max": "max 100000"}, 0.25),
        ("3:cpu,cpuacct:/", {"cpu/cpu.cfs_quota_us": "200000", "cpu/cpu.cfs_period_us": "100000"}, 2),
        ("3:cpu,cpuacct:/", {"cpu/cpu.cfs_quota_us": "-1", "cpu/cpu.cfs_period_us": "100000"}, inf),
    ],
)
def test_lowest_cgroup_cpu_limit_is_detected_for_v1_and_v2(tmp_path, monkeypatch, own, files, cores):
    use_cgroups(monkeypatch, tmp_path, own, files)
    assert cgroups.cores_max() == cores


@pytest.mark.parametrize(
    ("own", "files"),
    [
        ("0::/pod/node", {"pod/memory.max": "1000", "pod/node/memory.max": "max", "pod/node/memory.high": "2000"}),
        ("0::/pod/node", {"pod/node/memory.max": "2000", "pod/node/memory.high": "1000"}),
        ("0::/pod/node", {"pod/memory.high": "1000", "pod/node/memory.high": "max"}),
        ("4:memory:/hidden/node", {"memory/memory.limit_in_bytes": "1000"}),
        (
            "4:memory:/",
            {
                "memory/memory.limit_in_bytes": NO_LIMIT,
                "memory/memory.stat": "rss 5\nhierarchical_memory_limit 1000\nhierarchical_memsw_limit 2000",
            },
        ),
    ],
)
def test_lowest_cgroup_memory_limit_is_detected_for_v1_and_v2(tmp_path, monkeypatch, own, files):
    use_cgroups(monkeypatch, tmp_path, own, files)
    assert process_memory_bytes() == 1000


@pytest.mark.parametrize(
    ("meminfo", "limit"),
    [
        ("MemTotal:       4 kB\nMemFree:  1 kB\n", 4096),
        ("MemTotal: 16 kB\n", 8192),
        ("MemTotal: 0 kB\n", 8192),
        ("", 8192),
    ],
)
def test_smaller_of_meminfo_and_cgroup_is_the_memory_limit(tmp_path, monkeypatch, meminfo, limit):
    use_cgroups(monkeypatch, tmp_path, "0::/", {"memory.max": "8192", "meminfo": meminfo})
    monkeypatch.setattr(process_memory, "MEMINFO", tmp_path / "meminfo")
    assert process_memory_bytes() == limit


@pytest.mark.parametrize("name", ["own", "memory.max"])
def test_memory_limit_that_cannot_be_read_for_lack_of_descriptors_is_not_taken_for_none(tmp_path, monkeypatch, name):
    use_cgroups(monkeypatch, tmp_path, "0::/", {"memory.max": "1000"})
    read_text = Path.read_text

    def read_or_fail(path):
        if path.name == name:
            raise OSError(errno.EMFILE, "Too many open files")
        return read_text(path)

    monkeypatch.setattr(Path, "read_text", read_or_fail)
    with pytest.raises(OSError, match="Too many open files"):
        process_memory_bytes()
