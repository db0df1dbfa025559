"""One node for each file of tests, empty at the start of each test, and a new redis-server for each test."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from kvservice.migration import record
from kvservice.migration.target import Target
from tests.harness.process import NodeProcess
from tests.kvservice.migration.servers import Node, Server, redis_server


@pytest.fixture(scope="module")
def node_process(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    options = ("--enable-debug-command", "yes", "--value-bytes-max", "200kb", "--grpc-max-message-bytes", "2mb")
    with NodeProcess(tmp_path_factory.mktemp("node"), *options) as process:
        yield process


@pytest.fixture
def node(node_process: NodeProcess) -> Iterator[Node]:
    with closing(Node(node_process)) as client:
        client("CONFIG SET maxmemory 0")
        with Target([client.endpoint]) as target:
            record.end(target)  # of an import that an earlier test has killed
        client("FLUSHALL")
        client("FUNCTION FLUSH")
        yield client


@pytest.fixture
def source(tmp_path: Path) -> Iterator[Server]:
    with redis_server(tmp_path, "--databases", "20") as server:
        yield server
