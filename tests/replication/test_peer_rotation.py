"""Which nodes work with each other while the cluster secret or TLS is being changed, turned on or turned off."""

from __future__ import annotations

import asyncio
from itertools import product

import grpc
import pytest

from kvservice.cli.program import run_command
from redan.raft.v1 import raft_pb2
from replication.peer_secret import ClusterSecret
from tests.harness.certificates import authority, certificate
from tests.harness.peer_nodes import QUICK, PeerNode
from tests.harness.peer_transports import NEEDS_COMPILED, each_transport  # noqa: F401


async def reaches(caller, server):
    try:
        await caller.peers.introduce(server.address, raft_pb2.IntroduceRequest(name=caller.name), 30)
    except grpc.aio.AioRpcError:
        return False
    return True


def secret_of(letters):
    """Return a node's secrets, a letter each; with "-" it works with nodes that have none."""
    return letters.strip("-") and ClusterSecret(*letters.strip("-"), is_optional="-" in letters)


@pytest.mark.slow
@pytest.mark.usefixtures("each_transport")
async def test_peers_connect_only_if_they_share_a_secret_or_both_allow_connecting_without_one(tmp_path):
    for own, theirs in product(("-", "a", "b", "ab", "ba", "bc", "a-", "c-"), repeat=2):
        shared = set(own) & set(theirs)
        expected = bool(shared - {"-"} or (shared and "-" in (own, theirs)))
        async with (
            PeerNode("n1", tmp_path / "1", secret=secret_of(own)) as n1,
            PeerNode("n2", tmp_path / "2", secret=secret_of(theirs)) as n2,
        ):
            assert await reaches(n1, n2) == expected, (own, theirs)
            assert bool(n2.refused) != expected, (own, theirs)


@pytest.fixture(scope="module")
def pems(tmp_path_factory):
    folder = tmp_path_factory.mktemp("pems")
    return [certificate(folder, name, authority(folder, f"{name}-ca")) for name in ("old", "new")]


@pytest.mark.slow
@pytest.mark.usefixtures("each_transport")
async def test_peers_connect_only_if_at_most_one_step_apart_in_ca_rotation(tmp_path, pems):
    old, new = pems
    steps = [old, old._replace(alternate_authority=new.authority), new._replace(alternate_authority=old.authority), new]
    for own, theirs in product(range(4), repeat=2):
        async with (
            PeerNode("n1", tmp_path / "1", tls=steps[own]) as n1,
            PeerNode("n2", tmp_path / "2", tls=steps[theirs]) as n2,
        ):
            assert await reaches(n1, n2) == (abs(own - theirs) <= 1), (own, theirs)


@NEEDS_COMPILED
@pytest.mark.usefixtures("each_transport")
@pytest.mark.parametrize("has_tls", [False, True])
async def test_node_with_optional_peer_tls_works_with_plaintext_and_tls_peers(tmp_path, pems, has_tls):
    async with (
        PeerNode("n1", tmp_path / "1", tls=pems[0]._replace(is_optional=True), is_compiled=True) as n1,
        PeerNode("n2", tmp_path / "2", tls=pems[0] if has_tls else None) as n2,
    ):
        assert await reaches(n1, n2)
        assert await reaches(n2, n1)


@NEEDS_COMPILED
async def test_node_with_optional_peer_tls_reports_tls_error_when_plaintext_also_fails(tmp_path, pems):
    async with (
        PeerNode("n1", tmp_path / "1", tls=pems[0]._replace(is_optional=True), is_compiled=True) as n1,
        PeerNode("n2", tmp_path / "2", tls=pems[1]) as n2,
    ):
        with pytest.raises(grpc.aio.AioRpcError, match=r"with TLS: .*certificate"):
            await n1.peers.introduce(n2.address, raft_pb2.IntroduceRequest(name="n1"), 30)
        assert not await reaches(n2, n1)


@NEEDS_COMPILED
async def test_peer_port_with_optional_tls_closes_silent_connection(tmp_path, pems):
    tls, options = pems[0]._replace(is_optional=True), QUICK._replace(keepalive_seconds=0.05)
    async with PeerNode("n1", tmp_path, tls=tls, options=options, is_compiled=True) as n1:
        reader, writer = await asyncio.open_connection(*n1.address.split(":"))
        assert await asyncio.wait_for(reader.read(), 30) == b""
        writer.close()


def test_invalid_secret_or_tls_rotation_settings_are_rejected_at_startup(tmp_path, pems, capsys, monkeypatch):
    monkeypatch.setattr("kvservice.security.certificates.HAS_HTTP2", False)
    tls = f"--peer-tls-cert {pems[0].certificate} --peer-tls-key {pems[0].key} --peer-tls-ca {pems[0].authority}"
    for options, told in (
        ("--requirepass-alternate hush", "requirepass_alternate needs requirepass"),
        (f"--cluster-secret-alternate {'hush' * 4}", "cluster_secret_alternate needs cluster_secret"),
        (f"--cluster-secret {'hush' * 4} --cluster-secret-alternate hush", "cluster_secret_alternate has 4 characters"),
        ("--peer-tls-optional yes", "peer_tls_optional needs peer_tls_ca"),
        (f"{tls} --peer-tls-ca-alternate {pems[1].key}", f"--peer-tls-ca-alternate: {pems[1].key} holds no certific"),
        (f"{tls} --peer-tls-optional yes", "--peer-tls-optional: grpc.aio cannot serve"),
    ):
        assert run_command(("serve", "--data-dir", str(tmp_path / "n1"), *options.split())) == 2
        (line,) = capsys.readouterr().err.splitlines()
        assert told in line
        assert "hush" not in line
