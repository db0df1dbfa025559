"""Every port is open at the same addresses."""

from __future__ import annotations

import asyncio
import socket
from pathlib import Path

import pytest

from kvservice.settings.values import parse_listening
from kvservice.sockets import listening
from tests.harness.process import PLANES, TIMEOUT_S, NodeProcess

FAMILIES = [family for family in ("127.0.0.1", "::1") if family == "127.0.0.1" or socket.has_dualstack_ipv6()]


@pytest.mark.parametrize("host", ["[::]", "127.0.0.1:0,[::1]"])
def test_node_listens_on_ipv4_and_ipv6_on_every_port(tmp_path: Path, host: str) -> None:
    if "::1" in host and len(FAMILIES) == 1:
        pytest.skip("no IPv6 here")
    with NodeProcess(tmp_path, *(part for plane in PLANES for part in (f"--{plane}-addr", f"{host}:0"))) as node:
        for _, port in node.addresses.values():
            for address in FAMILIES:
                socket.create_connection((address, port), TIMEOUT_S).close()
        assert len(node.addresses) == len(PLANES)


def test_ephemeral_port_is_chosen_again_if_in_use_on_another_listen_address(monkeypatch) -> None:
    with socket.create_server(("127.0.0.2", 0)) as other:
        taken, port_of = [other.getsockname()[1]], listening._port_of
        monkeypatch.setattr(
            listening, "_port_of", lambda sockets: taken.pop() if taken and sockets[1:] else port_of(sockets)
        )
        sockets = asyncio.run(listening.bound("resp_addr", parse_listening("127.0.0.1:0,127.0.0.2:0")))
    ports = {one.getsockname()[1] for one in sockets}
    for one in sockets:
        one.close()
    assert (len(sockets), len(ports), taken) == (2, 1, [])
