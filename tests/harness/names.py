"""Host names that a test controls, and addresses that lose packets."""

from __future__ import annotations

import socket
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import pytest

from tests.harness.process import TIMEOUT_S

_ENTER: Final = 'mount --bind "$0/hosts" /etc/hosts && mount --bind "$0/resolv.conf" /etc/resolv.conf && exec "$@"'


class HostsFile:
    """A private /etc/hosts, without DNS, for processes run under ``wrapper``. Skips the test if it cannot mount."""

    def __init__(self, folder: Path) -> None:
        folder.mkdir(parents=True, exist_ok=True)
        self._path = folder / "hosts"
        self._addresses = {"localhost": "127.0.0.1"}
        self.update({})
        # No DNS server listens at this address, so resolving a name that is not in the hosts file fails at once.
        (folder / "resolv.conf").write_text("nameserver 127.0.0.254\n")
        self.wrapper = ("unshare", "--mount", "sh", "-c", _ENTER, str(folder))
        if subprocess.run([*self.wrapper, "true"], check=False, capture_output=True).returncode:
            pytest.skip("names need a mount namespace, and this user may have none")

    def update(self, addresses: Mapping[str, str]) -> None:
        """Add or change names, also for running processes."""
        self._addresses |= addresses
        self._path.write_text("".join(f"{address} {name}\n" for name, address in self._addresses.items()))


@contextmanager
def dropping_packets(host: str, port: int) -> Iterator[None]:
    """Make connection attempts to an address hang, by filling its accept queue so that Linux drops each SYN."""
    with socket.create_server((host, port), backlog=0), socket.create_connection((host, port), TIMEOUT_S):
        yield
