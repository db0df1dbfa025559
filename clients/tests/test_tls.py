"""TLS and named users against real nodes: our five clients, bare gRPC stubs, and stock Redis clients."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from socketserver import BaseRequestHandler, ThreadingTCPServer
from threading import Thread
from typing import Final, NamedTuple

import pytest

from clients.tests.soaks import BUILT, LANGUAGES, STEP, Soak, skip_without, soaks, wait_for_each
from clients.tests.test_leader_kill import FEW, assert_all_there, assert_coordinated
from redan_client import AsyncClient, NotAppliedError, Settings, Tls
from replication.http2.libraries import HAS_HTTP2
from tests.harness.cluster_processes import SECRET, ClusterProcesses
from tests.harness.process import ROOT, TIMEOUT_S, NodeProcess
from tests.harness.sizes import first_in_ci, sized
from tests.harness.tls_nodes import (
    PASSWORD,
    SERVER_NAME,
    USER,
    Certificates,
    add_user,
    address_of,
    tls_nodes,
    tls_options,
)

pytestmark = pytest.mark.timeout(600)
STOCK: Final = ROOT / "clients" / "tests" / "stock"
NODE_MODULES: Final = ROOT / "build" / "user-tools" / "node_modules"
ALL_PROGRAMS: Final = {
    **{one: ("grpc", [str(STEP), one, "soak"]) for one in LANGUAGES},
    **{f"{one}-stub": ("grpc", [str(STEP), one, "soak", "--bare"]) for one in ("python", "go", "node")},
    "redis-py": ("resp", [sys.executable, str(STOCK / "redis_py.py")]),
    "ioredis": ("resp", ["env", f"NODE_PATH={NODE_MODULES}", "node", str(STOCK / "ioredis.mjs")]),
    "go-redis": ("resp", [str(BUILT / "go" / "go-redis")]),
}
"""The port that each program connects to, and its command line."""
PROGRAMS: Final = {name: ALL_PROGRAMS[name] for name in sized(LANGUAGES, ALL_PROGRAMS)}
TLS_HANDSHAKE: Final = b"\x16"


class Case(NamedTuple):
    """How a client connects, and the error that it reports if connecting fails."""

    node: str = "mutual"
    shows: str = "good"
    trusts: str = "good"
    user: str = USER
    password: str = PASSWORD
    says: str = ""

    def variables(self, made: Certificates) -> dict[str, str]:
        # A gRPC log line about a handshake would be counted as a failed write.
        found = {"GRPC_VERBOSITY": "NONE", "REDAN_USER": self.user, "REDAN_PASSWORD": self.password}
        if self.trusts:
            found["REDAN_CACERT"] = str(getattr(made, self.trusts).authority)
        if self.shows:
            own = getattr(made, self.shows)
            found |= {"REDAN_CERT": str(own.certificate), "REDAN_KEY": str(own.key)}
        return found


TURNED_AWAY: Final = "certificate|alert|reset|closed|pipe|EOF|Unwrap failed"
"""A client that is already writing may find the connection closed before it reads the node's alert."""
NO_ALERT: Final = "" if HAS_HTTP2 else "|Failed to connect"
"""grpc.aio's server closes the connection with no alert, so grpc-js reports no cause."""
REFUSED: Final = {
    "other CA": Case(trusts="foreign", says="verif|issuer|certification path|self.signed"),
    "expired node": Case("expired", says="expired"),
    "other name": Case("named", says="hostname|mismatch|IP SANs|alternative names|not valid for name"),
    "no certificate": Case(shows="", says=TURNED_AWAY + NO_ALERT),
    "wrong password": Case(password="wrong", says="invalid username-password"),
    "no right": Case(user="reader", says="no permissions"),
}


@pytest.fixture(scope="module")
def made(tmp_path_factory: pytest.TempPathFactory) -> Certificates:
    return Certificates(tmp_path_factory.mktemp("certificates"))


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory, made: Certificates) -> Iterator[dict[str, NodeProcess]]:
    with tls_nodes(tmp_path_factory.mktemp("nodes"), made) as running:
        yield running


def run_all_until(line: str, node: NodeProcess, folder: Path, **variables: str) -> None:
    """Run every program against TLS ports until it prints `line`. Its keys are prefixed with the folder's name."""
    skip_without(*LANGUAGES)
    if "ioredis" in PROGRAMS and not NODE_MODULES.exists():
        pytest.skip("make user-tools installs ioredis")

    def run(name: str) -> None:
        plane, command = PROGRAMS[name]
        program = Soak(f"{folder.name}-{name}", command, (), [address_of(node, f"{plane}_tls")], folder, **variables)
        try:
            program.wait_for_line(line)
        finally:
            program.stop()

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(run, PROGRAMS))


@pytest.mark.parametrize("case", first_in_ci([Case(), Case("open", shows="")]), ids=["client certificate", "none"])
def test_every_client_writes_over_tls_as_a_named_user(
    tmp_path: Path, made: Certificates, nodes: dict[str, NodeProcess], case: Case
) -> None:
    run_all_until("set .*:1$", nodes[case.node], tmp_path, **case.variables(made))
    assert nodes[case.node].client().mget(f"{tmp_path.name}-{name}:1" for name in PROGRAMS) == [b"1"] * len(PROGRAMS)


def test_every_client_is_logged_in_by_its_certificate(tmp_path: Path, made: Certificates) -> None:
    users = "user default off\nuser good on ~* +@all"
    options = (*tls_options(made.good), "--tls-auth-clients-user", "CN", "--acl-users", users)
    variables = Case().variables(made)
    del variables["REDAN_USER"], variables["REDAN_PASSWORD"]
    with NodeProcess(tmp_path, *options) as node:
        run_all_until("set .*:1$", node, tmp_path, **variables)


@pytest.mark.parametrize("case", first_in_ci(REFUSED.values()), ids=REFUSED)
def test_every_client_fails_and_writes_nothing_with_bad_certificate_or_credentials(
    tmp_path: Path, made: Certificates, nodes: dict[str, NodeProcess], case: Case
) -> None:
    run_all_until(f"failed .*({case.says})", nodes[case.node], tmp_path, **case.variables(made), REDAN_TIMEOUT="1")
    assert nodes[case.node].client().keys(f"{tmp_path.name}-*") == []


@pytest.mark.nightly
@pytest.mark.parametrize("step", ["soak", "coordinate"])
def test_tls_clients_keep_working_after_leader_is_killed(tmp_path: Path, made: Certificates, step: str) -> None:
    skip_without(*LANGUAGES)
    with ClusterProcesses(tmp_path, 3, *tls_options(made.named)) as cluster:
        leader = cluster.leader()
        if step == "soak":
            # The writers are given only one node, so they have to discover the TLS addresses of the others.
            add_user(leader)
            known = [leader]
            cluster.until(lambda: all(one.grpc_address for one in leader.status().members), "the members' addresses")
        else:
            # A typical application user has no permission for INFO, and therefore none for Status.
            add_user(leader, USER, "-@dangerous")
            known = [leader, *cluster.followers()]
        cluster.until_all_applied()
        variables = {**Case().variables(made), "REDAN_SERVER_NAME": SERVER_NAME}
        with soaks([address_of(node) for node in known], tmp_path, step, **variables) as running:
            wait_for_each(running, FEW)
            leader.kill()
            wait_for_each(running, FEW)
        if step == "soak":
            for soak in running:
                assert_all_there(soak, cluster.leader().client())
        else:
            assert_coordinated(running, [int(one) for one in cluster.leader().client().lrange("soak:tokens", 0, -1)])


@contextmanager
def dead_end() -> Iterator[tuple[str, list[bytes]]]:
    """Run a server that records the first byte of each connection and then closes the connection."""
    first_bytes: list[bytes] = []

    class Noting(BaseRequestHandler):
        def handle(self) -> None:
            first_bytes.append(self.request.recv(1))

    with ThreadingTCPServer(("127.0.0.1", 0), Noting) as server:
        Thread(target=server.serve_forever).start()
        try:
            yield f"127.0.0.1:{server.server_address[1]}", first_bytes
        finally:
            server.shutdown()


@pytest.mark.nightly
@pytest.mark.parametrize("told", ["missing", "unusable"])
def test_clients_keep_using_follower_over_tls_when_leader_tls_address_is_unusable(
    tmp_path: Path, made: Certificates, told: str
) -> None:
    skip_without(*LANGUAGES)
    with dead_end() as (nowhere, first_bytes):
        options = (*tls_options(made.good), "--advertise-grpc-tls-addr", nowhere) if told == "unusable" else ()
        with ClusterProcesses(tmp_path, 1, *SECRET, *options) as cluster:
            add_user(cluster["n1"])
            follower = cluster.joining("n2", *tls_options(made.good)).start()
            with soaks([address_of(follower)], tmp_path, "soak", **Case().variables(made)) as running:
                wait_for_each(running, FEW)
            for soak in running:
                assert_all_there(soak, follower.client())
    assert set(first_bytes) - {b""} == ({TLS_HANDSHAKE} if told == "unusable" else set())


@pytest.mark.nightly
async def test_async_client_follows_leader_over_tls_and_never_falls_back_to_plaintext(
    tmp_path: Path, made: Certificates
) -> None:
    tls = Tls(made.ca, cert=made.good.certificate, key=made.good.key, server_name=SERVER_NAME)
    with ClusterProcesses(tmp_path, 3, *tls_options(made.named)) as cluster:
        leader = cluster.leader()
        add_user(leader)
        cluster.until_all_applied()
        async with AsyncClient(leader.grpc_endpoint, tls=tls, settings=Settings(timeout=0.5)) as client:
            with pytest.raises(NotAppliedError):
                await client.get("counter")
        addresses = [address_of(node) for node in cluster.running()]
        async with AsyncClient(
            addresses, user=USER, password=PASSWORD, tls=tls, settings=Settings(timeout=TIMEOUT_S)
        ) as client:
            assert await client.increment("counter") == 1
            leader.kill()
            assert await client.increment("counter") == 2
            assert await client.execute("ACL", "WHOAMI") == USER.encode()
