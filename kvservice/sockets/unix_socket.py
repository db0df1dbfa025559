"""A Unix domain socket, for clients on this machine.

Guarantees: a stale socket file of a dead process is replaced. A socket in use, or any other kind of file, is left alone
and raises OSError. No client can connect before the file has its permissions.
Leaves to the caller: removing the file at shutdown.
Reference: unix(7); redis/src/anet.c (anetUnixServer).
"""

from __future__ import annotations

import socket
from errno import EADDRINUSE
from pathlib import Path


def listening_at(path: Path, permissions: int, backlog: int) -> socket.socket:
    """Return a socket that listens at a path; permissions of 0 leave those of the umask. Raise OSError."""
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        if path.is_socket() and _is_dead(path):
            path.unlink(missing_ok=True)
        listener.bind(str(path))
        if permissions:
            path.chmod(permissions)
        listener.listen(backlog)
        listener.setblocking(False)
    except OSError as error:
        listener.close()
        reason = "somebody has it" if error.errno == EADDRINUSE else error.strerror or error
        raise OSError(f"cannot listen at {path}: {reason}") from error
    return listener


def _is_dead(path: Path) -> bool:
    """Return whether no process is listening on a socket file."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        probe.setblocking(False)
        try:
            probe.connect(str(path))
        except ConnectionRefusedError:
            return True
        except BlockingIOError:  # a process is listening, but its backlog is full
            return False
        return False
