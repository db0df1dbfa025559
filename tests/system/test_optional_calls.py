"""A node serves on a system that refuses the calls which only tune or measure, or answers them in part.

Emulators such as qemu-user do that, and so do sandboxes and seccomp profiles.
"""

from __future__ import annotations

import urllib.request

import pytest

from tests.harness.backups import endpoint_of
from tests.harness.cluster_processes import ClusterProcesses, store
from tests.harness.process import TIMEOUT_S

REFUSING = """
import errno, os, resource, socket, sys

def refuse(*_arguments):
    raise OSError(errno.ENOPROTOOPT, os.strerror(errno.ENOPROTOOPT))

def unless(is_needed, call):
    return lambda *arguments: (call if is_needed(*arguments) else refuse)(*arguments)

def hide_files(event, arguments):
    if event == "open" and str(arguments[0]).startswith(("/proc", "/sys")):
        raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), arguments[0])

socket.socket.setsockopt = unless(lambda _, level, *__: level == socket.IPPROTO_IPV6, socket.socket.setsockopt)
socket.socket.getsockopt = unless(lambda _, level, *__: level == socket.SOL_SOCKET, socket.socket.getsockopt)
resource.getrusage = unless(lambda who: who <= resource.RUSAGE_SELF, resource.getrusage)
os.posix_fadvise = os.posix_fallocate = os.statvfs = resource.setrlimit = refuse
sys.addaudithook(hide_files)
"""
ANSWERING_IN_PART = """
import builtins, io, os, socket

def emptied(call):
    return lambda path, *more, **named: call(os.devnull if str(path).startswith("/proc") else path, *more, **named)

def get_option(self, level, name, *size, call=socket.socket.getsockopt):
    return call(self, level, name, *(min(each, 4) for each in size))

socket.socket.getsockopt = get_option
os.open = emptied(os.open)
builtins.open = io.open = emptied(io.open)
"""


@pytest.mark.parametrize("system", [REFUSING, ANSWERING_IN_PART], ids=["refused", "answered in part"])
def test_cluster_serves_on_every_port_if_optional_system_calls_fail(system, tmp_path, monkeypatch):
    (tmp_path / "sitecustomize.py").write_text(system)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    with ClusterProcesses(tmp_path / "cluster", 2) as cluster:
        node = cluster.followers()[0]
        with node.client() as client:
            store(client, "key", "value")
            assert client.save()
            assert client.info("everything")["used_memory_rss"] == 0
        code, output, *_ = node.redan("ctl", "get", "key", "--endpoint", endpoint_of(node))
        assert (code, output.split()[-1]) == (0, "value")
        with urllib.request.urlopen(f"http://{endpoint_of(node, 'admin')}/metrics", timeout=TIMEOUT_S) as response:
            assert b"redan_commands_total" in response.read()
        assert [line for each in cluster.nodes.values() for line in each.events() if line["level"] == "error"] == []
