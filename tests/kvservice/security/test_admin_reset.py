"""Only a plain file of the data directory's owner is a request to reset a user."""

import errno
import os

import pytest

from kvservice.node.acl.rules import digest_of
from kvservice.security.admin_reset import PREFIX, read_requests, write_request
from persistence.reserve import META_BYTES, RESERVE


def test_admin_password_reset_ignores_request_files_that_are_links_pipes_or_incomplete(tmp_path):
    (tmp_path / "META").touch()
    request = write_request(tmp_path, b"admin", b"secret")
    for name, link in (("symbolic", os.symlink), ("hard", os.link)):
        (tmp_path / name).write_bytes(request.read_bytes())
        link(tmp_path / name, tmp_path / f"{PREFIX}{name}")
    os.mkfifo(tmp_path / f"{PREFIX}pipe")
    (tmp_path / f"{PREFIX}unfinished").write_bytes(request.read_bytes()[:-1])
    assert read_requests(tmp_path) == [(request, b"admin", digest_of(b"secret"))]
    assert request.stat().st_mode & 0o077 == 0


@pytest.mark.parametrize("name", [b"", b"two words", b"line\nbreak", b"x" * 1025], ids=len)
def test_admin_password_reset_rejects_invalid_user_name(tmp_path, name):
    with pytest.raises(ValueError, match="name of a user"):
        write_request(tmp_path, name, b"secret")


@pytest.mark.root
@pytest.mark.skipif(os.geteuid() != 0, reason="changing a file's owner needs root")
def test_admin_password_reset_accepts_request_file_from_root_but_not_from_other_user(tmp_path):
    (tmp_path / "META").touch()
    os.chown(tmp_path / "META", 10001, -1)
    request = write_request(tmp_path, b"admin", b"secret")
    assert len(read_requests(tmp_path)) == 1
    os.chown(request, 10002, -1)
    assert read_requests(tmp_path) == []


def test_admin_password_reset_uses_reserved_space_when_disk_is_full(tmp_path, monkeypatch):
    (tmp_path / "META").touch()
    (tmp_path / RESERVE).write_bytes(bytes(META_BYTES))
    real_open = os.open

    def open_if_there_is_space(*arguments):
        if (tmp_path / RESERVE).stat().st_size == META_BYTES:
            raise OSError(errno.ENOSPC, "No space left on device")
        return real_open(*arguments)

    monkeypatch.setattr(os, "open", open_if_there_is_space)
    request = write_request(tmp_path, b"admin", b"secret")
    assert read_requests(tmp_path) == [(request, b"admin", digest_of(b"secret"))]
