"""The fallbacks that Linux never takes, with stand-ins for the calls of macOS."""

import fcntl
import os
import resource
from errno import EIO, ENOTSUP

import pytest

from persistence import portable
from persistence.disk import RealDisk
from persistence.errors import DiskFailed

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


def test_every_sync_of_the_disk_flushes_the_cache_of_the_drive(syncs, tmp_path):
    disk = RealDisk()
    handle = disk.open(tmp_path / "file", "create")
    disk.pwritev_durable(handle, (b"abc",), 0)
    disk.fdatasync(handle)
    disk.fsync(handle)
    disk.fsync_dir(tmp_path)
    disk.close(handle)
    assert syncs == [F_FULLFSYNC] * 4


def test_a_file_system_without_the_full_sync_gets_fsync(syncs, monkeypatch):
    fail_full_sync(monkeypatch, ENOTSUP)
    portable.sync_data(0)
    assert syncs == ["fsync"]


def test_a_failed_full_sync_is_reported_and_not_repeated(syncs, monkeypatch):
    fail_full_sync(monkeypatch, EIO)
    with pytest.raises(DiskFailed):
        RealDisk().fdatasync(0)
    assert syncs == []


def test_the_limit_of_open_files_is_raised_where_it_cannot_be_unlimited(monkeypatch):
    limits = [(256, resource.RLIM_INFINITY)]

    def set_limit(_kind, wanted):
        if wanted[0] == resource.RLIM_INFINITY:
            raise ValueError("current limit exceeds maximum limit")
        limits.append(wanted)

    monkeypatch.setattr(resource, "getrlimit", lambda _kind: limits[-1])
    monkeypatch.setattr(resource, "setrlimit", set_limit)
    assert portable.raise_open_files_limit() == portable.OPEN_FILES_FALLBACK
