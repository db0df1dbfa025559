"""Calls that only tune or measure do not fail where the system or its Python lacks or refuses them."""

import resource
import subprocess
import sys
from types import SimpleNamespace

from persistence import portable


def test_open_files_limit_stays_if_the_system_refuses_to_raise_it(monkeypatch):
    def refuse(_kind, _wanted):
        raise ValueError("not allowed to raise maximum limit")

    monkeypatch.setattr(resource, "getrlimit", lambda _kind: (256, 4096))
    monkeypatch.setattr(resource, "setrlimit", refuse)
    assert portable.raise_open_files_limit() == 256


def test_unsent_bytes_are_limited_even_if_python_lacks_the_name_of_the_socket_option():
    code = """
import socket
option = vars(socket).pop("TCP_NOTSENT_LOWAT", 25)
from persistence.portable import limit_unsent_bytes
with socket.socket() as sock:
    limit_unsent_bytes(sock, 12345)
    print(sock.getsockopt(socket.IPPROTO_TCP, option))
"""
    assert subprocess.check_output([sys.executable, "-c", code], text=True) == "12345\n"


def test_listen_queue_is_unknown_if_tcp_info_is_short_as_under_qemu():
    listener = SimpleNamespace(getsockopt=lambda *_: bytes(4))
    assert portable.listen_queue_share(listener) is None
