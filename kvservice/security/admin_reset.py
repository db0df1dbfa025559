"""The files with which `redan reset-admin` asks a running node to reset one user (process/user_files).

A request is a file in the data directory, so no port offers this. The node removes it once the change is committed.

Guarantees: a request counts only if it belongs to the owner of META, who could rewrite the log anyway. Being able to
create files in a shared directory is not enough. The file has only the password's hash.
Layout of ``RESET-ADMIN-<random>``: the user's name, a space, and the SHA-256 of the password in hexadecimal.
"""

from __future__ import annotations

import os
import re
import stat
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from typing import Final, NamedTuple

from persistence.data_dir import META
from persistence.reserve import NO_SPACE, Reserve

PREFIX: Final = "RESET-ADMIN-"
FILE_BYTES_MAX: Final = 2048

_REQUEST: Final = re.compile(rb"([^\s\0]{1,1024}) ([0-9a-f]{64})")


class ResetRequest(NamedTuple):
    """A valid request."""

    path: Path
    user: bytes
    password_hash: bytes


def write_request(directory: Path, user: bytes, password: bytes) -> Path:
    """Create a request, and return its file. Raises OSError, and ValueError for an invalid name."""
    content = b"%b %b" % (user, sha256(password).hexdigest().encode())
    if not _REQUEST.fullmatch(content):
        raise ValueError("the name of a user has 1 to 1024 bytes, and no spaces")
    owner = (directory / META).stat().st_uid
    path = directory / f"{PREFIX}{os.urandom(8).hex()}"
    try:
        _create(path, owner, content)
    except OSError as error:
        # Deleting keys to make room may need this very password.
        if error.errno not in NO_SPACE or not Reserve(directory).release(path, len(content)):
            raise
        _create(path, owner, content)
    return path


def _create(path: Path, owner: int, content: bytes) -> None:
    try:
        with open(path, "xb", opener=lambda name, flags: os.open(name, flags, 0o600)) as file:
            if os.fstat(file.fileno()).st_uid != owner:
                os.fchown(file.fileno(), owner, -1)
            file.write(content)
    except OSError:
        path.unlink(missing_ok=True)
        raise


def read_requests(directory: Path) -> list[ResetRequest]:
    """Return the valid requests; a file that is still being written is not valid yet. Blocks."""
    requests = []
    with suppress(OSError):
        for path in sorted(directory.glob(f"{PREFIX}*")):
            with suppress(OSError), open(path, "rb", opener=_open_plain_file) as file:
                found = os.fstat(file.fileno())
                # A link would let somebody pass off another file of the node as a request.
                is_plain = stat.S_ISREG(found.st_mode) and found.st_nlink == 1
                is_owners = is_plain and found.st_uid == (directory / META).stat().st_uid
                if is_owners and (request := _REQUEST.fullmatch(file.read(FILE_BYTES_MAX))):
                    requests.append(ResetRequest(path, request[1], request[2]))
    return requests


def _open_plain_file(name: str, flags: int) -> int:
    return os.open(name, flags | os.O_NOFOLLOW | os.O_NONBLOCK)
