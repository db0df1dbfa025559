"""Every client says so if its address is another port of a node than the gRPC port."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from clients.tests.soaks import LANGUAGES, STEP, Soak, skip_without
from tests.harness.process import NodeProcess
from tests.harness.tls_nodes import Certificates, address_of, tls_options

pytestmark = pytest.mark.timeout(300)


@pytest.fixture(scope="module")
def made(tmp_path_factory: pytest.TempPathFactory) -> Certificates:
    return Certificates(tmp_path_factory.mktemp("certificates"))


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory, made: Certificates) -> Iterator[NodeProcess]:
    with NodeProcess(tmp_path_factory.mktemp("node"), *tls_options(made.good, "no")) as running:
        yield running


@pytest.mark.parametrize("port", ["resp", "admin", "resp_tls"])
@pytest.mark.parametrize("language", LANGUAGES)
def test_client_reports_that_a_port_is_not_the_grpc_port(
    language: str, port: str, node: NodeProcess, made: Certificates, tmp_path: Path
) -> None:
    skip_without(language)
    variables = {"REDAN_TIMEOUT": "1", **({"REDAN_CACERT": str(made.ca)} if port == "resp_tls" else {})}
    program = Soak(language, [str(STEP), language, "soak"], (), [address_of(node, port)], tmp_path, **variables)
    try:
        program.wait_for_line("failed .*this is not the gRPC port")
    finally:
        program.stop()
