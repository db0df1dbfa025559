"""The check for duplicate nodes keeps DNS lookups out of the event loop, where they could not be cancelled."""

from __future__ import annotations

import asyncio
import socket
import threading
from typing import Any

import pytest

from kvservice.cluster.copies import _takes_connections
from tests.harness.peer_nodes import WAIT_SECONDS


def test_hanging_dns_lookup_in_duplicate_node_check_does_not_block_process_exit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    asked, release, threads = threading.Event(), threading.Event(), []

    def getaddrinfo(*_arguments: Any, flags: int = 0, **_options: Any) -> Any:
        if not flags:
            threads.append(threading.current_thread())
            asked.set()
            release.wait(WAIT_SECONDS)
        raise socket.gaierror(socket.EAI_AGAIN, "no answer")

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    loop = asyncio.SelectorEventLoop()
    try:
        assert not loop.run_until_complete(_takes_connections("silent.test:7401", 0.01))
        assert asked.wait(WAIT_SECONDS)
        assert [thread.daemon for thread in threads] == [True]
    finally:
        release.set()
        loop.close()
    threads[0].join(WAIT_SECONDS)
