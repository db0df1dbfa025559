"""Protected mode: which addresses count as loopback, and how callers from other addresses are treated."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any, cast

import pytest

from kvservice.errors import NoAuthentication
from kvservice.grpc.calls import CallContext, Gate
from kvservice.grpc.status import outcome_of
from kvservice.grpc.unsent import UnsentAnswers
from kvservice.protocol.reply import Pending
from kvservice.security.protected_mode import ProtectedMode, denies, is_loopback
from kvservice.settings.config import Config
from redan.kv.v1 import kv_pb2
from tests.harness.server_plane import FakeThisNode

OUTSIDE = "10.1.2.3:40000"


@pytest.mark.parametrize("address", ["127.0.0.1:1", "127.9.8.7:65535", "[::1]:1", "[::ffff:127.0.0.1]:1"])
def test_protected_mode_recognizes_ipv4_and_ipv6_loopback_addresses(address: str) -> None:
    assert is_loopback(address)


@pytest.mark.parametrize(
    "address",
    [
        OUTSIDE,
        "128.0.0.1:1",
        "[fd00::2]:1",
        "[fe80::1%eth0]:1",
        "[::ffff:10.0.0.1]:1",
        "0.0.0.0:1",
        "[::]:1",
        "",
        "x:1",
    ],
)
def test_protected_mode_treats_remote_and_malformed_addresses_as_non_loopback(address: str) -> None:
    assert not is_loopback(address)


@pytest.mark.parametrize(
    ("settings", "is_denied"),
    [({}, True), ({"protected_mode": False}, False)],
)
def test_protected_mode_denies_remote_clients_unless_disabled(settings: dict[str, object], is_denied: bool) -> None:
    config = Config.model_validate(settings)
    assert denies(config, OUTSIDE) is is_denied
    assert not denies(config, "127.0.0.1:40000")


def called_from(peer: str) -> CallContext:
    """Return the context of a call without metadata."""
    called = SimpleNamespace(peer=lambda: peer, invocation_metadata=tuple, time_remaining=lambda: None)
    return cast(CallContext, called)


def gate(**settings: Any) -> Gate:
    config = Config(**settings)
    node = FakeThisNode(config)
    unsent = UnsentAnswers(config, node.buffers, node.replies)
    return Gate(config, node.permissions, Pending, unsent, lambda _method, _error: None)


def test_protected_mode_rejects_remote_grpc_call_and_explains_how_to_allow_it() -> None:
    with pytest.raises(ProtectedMode) as refused:
        asyncio.run(gate().admit(called_from("ipv4:10.1.2.3:40000")))
    assert (refused.value.grpc_status, refused.value.reason) == ("PERMISSION_DENIED", "PROTECTED_MODE")
    assert outcome_of(refused.value) == kv_pb2.OUTCOME_REJECTED
    assert "--requirepass-file" in refused.value.text
    assert "--protected-mode no" in refused.value.text
    with pytest.raises(ProtectedMode):
        asyncio.run(gate().admit(called_from("ipv6:%5Bfd00::2%5D:40000")))


def test_grpc_call_is_admitted_from_loopback_or_with_protected_mode_off() -> None:
    for peer in ("ipv4:127.0.0.1:40000", "ipv6:%5B::1%5D:40000"):
        asyncio.run(gate().admit(called_from(peer)))
    asyncio.run(gate(protected_mode=False).admit(called_from("ipv4:10.1.2.3:40000")))


def test_remote_grpc_call_must_authenticate_when_password_is_set() -> None:
    with pytest.raises(NoAuthentication):
        asyncio.run(gate(requirepass="secret").admit(called_from("ipv4:10.1.2.3:40000")))
