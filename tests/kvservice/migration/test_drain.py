"""A drain takes what the source sends while nobody reads, up to a bound, and returns it in order."""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from random import Random
from threading import Event

import pytest

from kvservice.migration import drain
from kvservice.migration.drain import Drain, FullError
from tests.harness.waiting import TIMEOUT_S

CONTENT = Random(1).randbytes(8 * 1024 * 1024)


@pytest.fixture(autouse=True)
def small_queue(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(drain, "MEMORY_BYTES_MAX", 500_000)
    monkeypatch.setattr(drain, "FILE_BYTES", 500_000)


@contextmanager
def connected(may_wait: Callable[[], bool] = lambda: False) -> Iterator[tuple[socket.socket, Drain]]:
    source, own = socket.socketpair()
    source.settimeout(TIMEOUT_S)
    own.settimeout(TIMEOUT_S)
    with source, closing(Drain(own, b"", may_wait)) as drained:
        yield source, drained


def read_into(received: bytearray, drained: Drain) -> None:
    while chunk := drained.recv(70_000):
        received += chunk


def test_drain_keeps_unread_bytes_in_order_and_returns_them_before_the_end() -> None:
    received = bytearray()
    with connected() as (source, drained):
        source.sendall(CONTENT)
        received += drained.recv(1000)
        source.sendall(CONTENT)
        source.close()
        drained.sendall(b"to a closed connection")
        read_into(received, drained)
    assert received == 2 * CONTENT


def test_full_drain_closes_the_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(drain, "FILES_MAX", 1)
    received = bytearray()
    with connected() as (source, drained):
        with pytest.raises(ConnectionError):
            source.sendall(CONTENT)
        with pytest.raises(FullError):
            read_into(received, drained)
    assert (len(received) >= 1_000_000, CONTENT.startswith(received)) == (True, True)


def test_drain_without_a_usable_tmpdir_waits_for_its_reader_if_it_may(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(drain, "gettempdir", lambda: "/no/such/directory")
    received, is_full = bytearray(), Event()

    def may_wait() -> bool:
        is_full.set()
        return True

    with connected(may_wait) as (source, drained), ThreadPoolExecutor(1) as thread:
        thread.submit(source.sendall, CONTENT)
        thread.submit(source.close)
        assert is_full.wait(TIMEOUT_S)
        read_into(received, drained)
    assert received == CONTENT
