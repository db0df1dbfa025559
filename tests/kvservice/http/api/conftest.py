"""One node for the tests of a module. Each test finds it without keys, users and password."""

import pytest

from tests.harness.process import NodeProcess
from tests.kvservice.http.api.calling import http_of


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with NodeProcess(tmp_path_factory.mktemp("node"), "--admin-hosts", "redan.example") as node:
        yield node
        assert [line for line in node.events() if line["level"] == "error"] == []


@pytest.fixture
def resp(node):
    with node.client() as client:
        client.flushall()
        yield client
        client.config_set("requirepass", "", "maxmemory", 0, "protected-mode", "yes")
        client.execute_command("ACL", "DELUSER", "app")
        client.acl_log_reset()


@pytest.fixture
def http(node, resp):
    with http_of(node) as client:
        yield client
