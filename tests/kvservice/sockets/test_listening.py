"""On which addresses a port is open."""

from __future__ import annotations

import asyncio
import socket

import pytest

from kvservice.settings.values import HostPort, parse_listening
from kvservice.sockets.listening import bound


def names_here(monkeypatch: pytest.MonkeyPatch, names: dict[str, list[str]]) -> None:
    """Let the system's look-up know some names, and addresses as they are."""

    async def look_up(_loop: object, host: str, port: int, **_: object) -> list[tuple[object, ...]]:
        return [
            (family, socket.SOCK_STREAM, 6, "", (address, port) if family == socket.AF_INET else (address, port, 0, 0))
            for address in names.get(host, [host])
            for family in [socket.AF_INET6 if ":" in address else socket.AF_INET]
        ]

    monkeypatch.setattr(asyncio.get_running_loop().__class__, "getaddrinfo", look_up)


@pytest.mark.parametrize(
    ("text", "addresses"),
    [
        ("both:0", {"127.0.0.2", "127.0.0.3"}),
        ("127.0.0.2:0,127.0.0.3:0,both:0", {"127.0.0.2", "127.0.0.3"}),
        ("elsewhere:0", {"127.0.0.2"}),
    ],
)
async def test_listener_binds_every_local_address_of_host_name(
    monkeypatch: pytest.MonkeyPatch, text: str, addresses: set[str]
) -> None:
    names_here(monkeypatch, {"both": ["127.0.0.2", "127.0.0.3"], "elsewhere": ["192.0.2.1", "127.0.0.2"]})
    sockets = await bound("resp_addr", parse_listening(text))
    assert {one.getsockname()[0] for one in sockets} == addresses
    assert len({one.getsockname()[1] for one in sockets}) == 1
    for one in sockets:
        one.close()


async def test_wildcard_address_binds_ipv4_and_ipv6_if_available() -> None:
    sockets = await bound("resp_addr", HostPort("::", 0))
    families = {one.family for one in sockets}
    for one in sockets:
        one.close()
    assert socket.AF_INET in families
    assert (socket.AF_INET6 in families) == socket.has_dualstack_ipv6()


async def test_listen_address_list_with_non_local_address_is_rejected() -> None:
    with pytest.raises(OSError, match=r"resp_addr 127.0.0.1:0,192.0.2.1:0 cannot be used: Cannot assign"):
        await bound("resp_addr", parse_listening("127.0.0.1:0,192.0.2.1:0"))


def test_listen_address_list_must_use_a_single_port() -> None:
    assert str(parse_listening("127.0.0.1:1,[::1]:1")) == "127.0.0.1:1,[::1]:1"
    with pytest.raises(ValueError, match="several ports"):
        parse_listening("127.0.0.1:1,[::1]:2")
