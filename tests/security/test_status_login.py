"""With a password, the status of the cluster needs a login over HTTP and gRPC. Probes and metrics need none."""

import grpc
import pytest

from kvservice.grpc.backend import NEEDS
from kvservice.http.admin import AdminPlane
from kvservice.http.api.routes import ROUTES
from tests.harness.cluster_processes import free_ports
from tests.harness.process import TIMEOUT_S, NodeProcess
from tests.harness.tls_nodes import address_of
from tests.harness.waiting import until
from tests.kvservice.grpc.every_call import SERVICES
from tests.kvservice.http.api.calling import http_of, refusal

pytestmark = pytest.mark.slow

PASSWORD = "a-long-password"
STATUS_PATHS = ["/v1/cluster", "/v1/members", "/v1/history"]
METHODS = {method.name: f"/{service.full_name}/{method.name}" for service in SERVICES for method in service.methods}
CHANGES = {
    "requirepass": f"CONFIG SET requirepass {PASSWORD}",
    "default user": f"ACL SETUSER default >{PASSWORD}",
    "default user is off": "ACL SETUSER default off",
}


@pytest.fixture(scope="module", params=CHANGES)
def node(request, tmp_path_factory):
    with NodeProcess(tmp_path_factory.mktemp("node")) as node:
        with node.client() as client:
            client.execute_command("ACL", "SETUSER", "viewer", "on", f">{PASSWORD}", "+info")
            client.execute_command("ACL", "SETUSER", "shop", "on", f">{PASSWORD}", "~*", "+@all", "-info")
            client.execute_command(*CHANGES[request.param].split())
        yield node


def test_only_probes_and_metrics_answer_without_a_login(node):
    with http_of(node) as http:
        answers = {(route.method, route.path): http.request(route.method, route.path, json={}) for route in ROUTES}
        assert [route for route, answer in answers.items() if answer.status_code != 401] == []
        assert all(http.get(route.path).is_success for route in AdminPlane(None, None, None).routes())


def test_no_grpc_method_answers_without_a_login(node):
    assert {name for name, command in NEEDS.items() if command == b"INFO"} <= METHODS.keys()
    with grpc.insecure_channel(address_of(node, "grpc")) as channel:
        codes = {name: channel.unary_unary(path).future(b"", TIMEOUT_S).code() for name, path in METHODS.items()}
    assert [name for name, code in codes.items() if code is not grpc.StatusCode.UNAUTHENTICATED] == []


def test_status_is_shown_to_users_who_may_run_info(node, tmp_path):
    with http_of(node) as http:
        for path in STATUS_PATHS:
            assert http.get(path, auth=("viewer", PASSWORD)).is_success
            assert refusal(http.get(path, auth=("shop", PASSWORD))) == (403, "NOPERM")
            assert refusal(http.get(path, auth=("viewer", "guessed"))) == (401, "WRONGPASS")
    (tmp_path / "password").write_text(PASSWORD)
    status = ("ctl", "status", "--endpoint", address_of(node, "grpc"))
    assert node.redan(*status, "--user", "viewer", "--password-file", str(tmp_path / "password"))[0] == 0
    assert node.redan(*status)[0] != 0


@pytest.mark.parametrize("password", [PASSWORD, ""])
def test_node_that_waits_for_its_cluster_shows_its_status_under_the_same_rules(tmp_path, password):
    node = NodeProcess(tmp_path, "--join", f"127.0.0.1:{free_ports(1)[0]}", "--requirepass", password)
    node.launch()
    try:
        until(lambda: node.read_addresses() or "admin" in node.addresses, "the admin port")
        with http_of(node) as http:
            assert {http.get(path).status_code for path in STATUS_PATHS} == {401 if password else 200}
            assert http.get("/v1/cluster", auth=("default", "guessed")).status_code == (401 if password else 200)
            http.auth = "default", PASSWORD
            assert http.get("/v1/cluster").json()["headline"] == "Starting"
            assert refusal(http.get("/v1/keys")) == (503, "LOADING")
    finally:
        node.kill()
