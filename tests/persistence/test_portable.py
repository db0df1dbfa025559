"""The fallbacks that Linux never takes, with stand-ins for the calls of macOS."""

import fcntl
import os
import resource
import socket
import subprocess
import sys
from errno import EIO, ENOTSUP
from types import SimpleNamespace

import pytest

from persistence import portable
from persistence.disk import RealDisk
from persistence.errors import DiskFailed
from tests.harness.linux_only import environment_without_linux

F_FULLFSYNC = 51


@pytest.fixture
def syncs(monkeypatch):
    """The sync calls that are made, on a system with F_FULLFSYNC."""
    made = []
    monkeypatch.setattr(fcntl, "F_FULLFSYNC", F_FULLFSYNC, raising=False)
    monkeypatch.setattr(fcntl, "fcntl", lambda _handle, command: made.append(command))
    monkeypatch.setattr(os, "fsync", lambda _handle: made.append("fsync"))
    monkeypatch.setattr(os, "fdatasync", lambda _handle: made.append("fdatasync"))
    return made


def fail_full_sync(monkeypatch, errno):
    def fail(_handle, _command):
        raise OSError(errno, os.strerror(errno))

    monkeypatch.setattr(fcntl, "fcntl", fail)


def test_every_sync_uses_f_fullfsync_on_macos(syncs, tmp_path):
    disk = RealDisk()
    handle = disk.open(tmp_path / "file", "create")
    disk.pwritev_durable(handle, (b"abc",), 0)
    disk.fdatasync(handle)
    disk.fsync(handle)
    disk.fsync_dir(tmp_path)
    disk.close(handle)
    assert syncs == [F_FULLFSYNC] * 4


def test_sync_falls_back_to_fsync_if_f_fullfsync_is_unsupported(syncs, monkeypatch):
    fail_full_sync(monkeypatch, ENOTSUP)
    portable.sync_data(0)
    assert syncs == ["fsync"]


def test_failed_f_fullfsync_is_reported_and_not_retried(syncs, monkeypatch):
    fail_full_sync(monkeypatch, EIO)
    with pytest.raises(DiskFailed):
        RealDisk().fdatasync(0)
    assert syncs == []


def test_open_files_limit_is_raised_to_fallback_value_if_unlimited_is_rejected(monkeypatch):
    limits = [(256, resource.RLIM_INFINITY)]

    def set_limit(_kind, wanted):
        if wanted[0] == resource.RLIM_INFINITY:
            raise ValueError("current limit exceeds maximum limit")
        limits.append(wanted)

    monkeypatch.setattr(resource, "getrlimit", lambda _kind: limits[-1])
    monkeypatch.setattr(resource, "setrlimit", set_limit)
    assert portable.raise_open_files_limit() == portable.OPEN_FILES_FALLBACK


@pytest.mark.skipif(not hasattr(socket, "TCP_NOTSENT_LOWAT"), reason="needs the option's name to read its value")
def test_unsent_bytes_are_limited_even_if_python_lacks_the_name_of_the_socket_option():
    code = """
import socket
option = vars(socket).pop("TCP_NOTSENT_LOWAT")
from persistence.portable import limit_unsent_bytes
with socket.socket() as sock:
    limit_unsent_bytes(sock, 12345)
    print(sock.getsockopt(socket.IPPROTO_TCP, option))
"""
    assert subprocess.check_output([sys.executable, "-c", code], text=True) == "12345\n"


@pytest.mark.skipif(sys.platform != "linux", reason="the stand-in for the call of macOS reads /proc")
def test_resident_memory_falls_again_after_a_spike_on_macos(tmp_path):
    code = """
from persistence.portable import resident_bytes
before, spike = resident_bytes(), b"x" * (64 << 20)
during = resident_bytes()
del spike
print(round((during - before) / (64 << 20)), round((resident_bytes() - before) / (64 << 20)))
"""
    environment = os.environ | environment_without_linux(tmp_path / "site")
    assert subprocess.check_output([sys.executable, "-c", code], text=True, env=environment) == "1 0\n"


def test_listen_queue_is_unknown_if_tcp_info_is_short_as_under_qemu():
    listener = SimpleNamespace(getsockopt=lambda *_: bytes(4))
    assert portable.listen_queue_share(listener) is None
