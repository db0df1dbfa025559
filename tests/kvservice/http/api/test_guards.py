"""Access control of the HTTP API: host names, origins, request limits, passwords and ACL permissions."""

from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from kvservice.errors import Loading, WrongPassword
from kvservice.http.api import guards
from kvservice.http.api.decoding import body_bytes_max
from kvservice.http.api.errors import HttpError
from kvservice.http.api.request import Request
from kvservice.http.api.routes import ROUTES
from kvservice.node.acl.users import FAILURES_FREE, Permissions
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.reply import Pending
from kvservice.settings.config import Config
from kvservice.state_machine.tables.users import UserTable
from tests.harness.process import ROOT
from tests.kvservice.http.api.calling import command, refusal, url_of

JSON = {"content-type": "application/json"}
APP = ("app", "sécret")
STATUS = {"/v1/cluster", "/v1/members", "/v1/history"}


def allow(resp, rules):
    resp.execute_command("ACL", "SETUSER", "app", "reset", "on", ">sécret", *rules.split())


def call_all(http, **options):
    """Yield the path of each route and its response to a well-formed request."""
    for route in ROUTES:
        params = {"key": "k"} if route.path in ("/v1/key", "/v1/expiry") else {}
        yield route.path, http.request(route.method, route.path, params=params, json=route.example, **options)


@pytest.mark.parametrize("host", ["localhost:1", "LOCALHOST", "[::1]:1", "192.0.2.1", "redan.example.:443"])
def test_http_api_accepts_ip_address_or_configured_name_in_host_header(http, host):
    assert command(http, "PING", headers={"host": host}).json() == {"reply": "PONG"}


@pytest.mark.parametrize("host", ["other.example", "127.0.0.1.example", "localhost:1@other.example", "[x]", ""])
def test_unknown_host_header_is_rejected_except_for_probes_metrics_and_root_page(http, host):
    assert {refusal(answer) for _, answer in call_all(http, headers={"host": host})} == {(421, "WRONG_HOST")}
    assert {http.get(path, headers={"host": host}).status_code for path in ("/", "/readyz", "/metrics")} == {200}


@pytest.mark.parametrize(
    "headers",
    [
        {"origin": "http://other.example"},
        {"origin": "http://127.0.0.1:1"},
        {"origin": "null"},
        {"sec-fetch-site": "same-site"},
    ],
)
def test_http_api_rejects_cross_origin_requests(http, resp, headers):
    assert {refusal(answer) for _, answer in call_all(http, headers=headers)} == {(403, "WRONG_ORIGIN")}
    preflight = http.options("/v1/command", headers={**headers, "access-control-request-method": "POST"})
    assert refusal(preflight) == (405, "WRONG_METHOD")
    assert not any(name.startswith("access-control") for name in preflight.headers)
    assert resp.dbsize() == 0


def test_http_api_accepts_same_origin_request(http, node):
    assert command(http, "PING", headers={"origin": url_of(node)}).is_success


@pytest.mark.parametrize("kind", ["", "text/plain", "application/x-www-form-urlencoded", "text/plain;application/json"])
def test_http_api_rejects_post_without_json_content_type(http, kind):
    for path in ("/v1/command", "/v1/snapshots"):
        assert refusal(http.post(path, content="{}", headers={"content-type": kind})) == (415, "NOT_JSON")


BODY_BYTES_MAX = body_bytes_max(Config())


def test_manual_states_current_http_body_size_limit():
    assert f"body can have up to {BODY_BYTES_MAX // 2**20} MiB" in (ROOT / "docs/reference/http.md").read_text()


@pytest.mark.parametrize(("table", "depth_max"), [("{t}", 256), ("{map={k=t}}", 128)])
def test_http_api_returns_error_for_too_deeply_nested_reply(http, table, depth_max):
    def nested(depth):
        script = f"local t = 1 for _ = 1, {depth} do t = {table} end return t"
        return http.post("/v1/command", json={"command": ["EVAL", script, 0]})

    assert nested(depth_max).status_code == 200
    for depth in (depth_max + 1, 900):
        assert refusal(nested(depth), "unknown") == (400, "REPLY_TOO_LARGE")


def test_oversized_http_body_is_rejected_with_content_length_or_chunked(http, node):
    with node.connect("admin") as connection:
        head = "POST /v1/command HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n"
        connection.sendall(f"{head}Content-Length: {BODY_BYTES_MAX + 1}\r\n\r\n".encode())
        assert connection.recv(12) == b"HTTP/1.1 413"
    chunks = (b" " * (BODY_BYTES_MAX // 32) for _ in range(33))
    assert refusal(http.post("/v1/command", content=chunks, headers=JSON)) == (413, "TOO_LARGE")


def test_with_requirepass_every_route_needs_a_password(http, resp):
    resp.config_set("requirepass", "sécret")
    for path, answer in call_all(http):
        assert refusal(answer) == (401, "NOAUTH"), path
    assert command(http, "PING", headers={"authorization": "Bearer sécret".encode()}).is_success
    assert command(http, "PING", auth=("default", "sécret")).is_success


def test_wrong_http_password_is_counted_once_and_not_logged(http, resp, node):
    allow(resp, "+@all")
    assert refusal(command(http, "PING", auth=("app", "guessed"))) == (401, "WRONGPASS")
    assert resp.info("stats")["acl_access_denied_auth"] == 1
    assert "guessed" not in node.log_path.read_text()


def test_http_user_without_permissions_can_use_only_whoami(http, resp):
    allow(resp, "-@all")
    for path, answer in call_all(http, auth=APP, headers={"idempotency-key": "refused"}):
        assert answer.is_success if path == "/v1/whoami" else refusal(answer) == (403, "NOPERM"), path


def test_acl_key_patterns_apply_to_http_values_and_conditions_but_not_key_listing(http, resp):
    resp.mset({"app:1": "mine", "other": "theirs"})
    allow(resp, "+@all ~app:*")
    http.auth = APP
    assert http.get("/v1/key?key=app:1").json()["value"] == "mine"
    assert refusal(http.get("/v1/key?key=other")) == (403, "NOPERM")
    assert http.get("/v1/keys?prefix=other").json()["keys"] == [{"key": "other"}]
    assert "other" not in http.get("/v1/survey").text
    for condition in ({"value": "theirs"}, {"field": "f", "digest": None}):
        body = {"compare": [{"key": "other", **condition}], "commands": []}
        assert refusal(http.post("/v1/transaction", json=body)) == (403, "NOPERM")


def test_http_read_requires_permission_for_equivalent_redis_command(http, resp):
    resp.set("k", "v")
    body = {"compare": [{"key": "h", "field": "f", "digest": None}], "commands": []}
    allow(resp, "+get ~*")
    assert http.get("/v1/key?key=k", auth=APP).json()["value"] == "v"
    assert refusal(http.post("/v1/transaction", json=body, auth=APP)) == (403, "NOPERM")
    allow(resp, "+hget ~*")
    assert http.post("/v1/transaction", json=body, auth=APP).json()["succeeded"]


def test_proxied_http_requests_need_password_even_without_protected_mode(http, resp):
    resp.config_set("protected-mode", "no")
    http.headers["x-forwarded-for"] = "127.0.0.1"
    allow(resp, "+@all")
    for path, answer in call_all(http):
        assert answer.is_success if path in STATUS else refusal(answer) == (403, "DENIED"), path
    assert refusal(command(http, "PING", auth=("default", "anything"))) == (403, "DENIED")
    assert command(http, "PING", auth=APP).is_success


async def user_from(host, replica, *headers):
    scope = {"type": "http", "client": (host, 1), "headers": headers, "state": {guards.AUTHENTICATED: lambda: None}}
    return await guards.user_of(
        Request(scope, None), replica.config, replica.this_node.permissions, replica.status, replica.catch_up
    )


def replica_with(refusal=None, **settings):
    config = Config(**settings)
    permissions = Permissions(config, TABLE, UserTable(), list, str)

    def catch_up():
        caught_up = Pending()
        caught_up.resolve(None)
        return caught_up

    status, this_node = SimpleNamespace(refusal=refusal), SimpleNamespace(permissions=permissions)
    return SimpleNamespace(config=config, status=status, this_node=this_node, catch_up=catch_up)


async def test_remote_http_client_is_served_only_with_password():
    assert await user_from("::1", replica_with()) == b"default"
    with pytest.raises(HttpError, match="need a password"):
        await user_from("192.0.2.1", replica_with())
    assert await user_from("192.0.2.1", replica_with(requirepass="pw"), (b"authorization", b"Bearer pw")) == b"default"


async def test_http_authentication_fails_while_node_is_loading():
    with pytest.raises(Loading):
        await user_from("::1", replica_with(Loading()))


async def test_repeated_wrong_http_passwords_are_increasingly_delayed(monkeypatch):
    monkeypatch.setattr(guards, "asyncio", SimpleNamespace(sleep=(sleep := AsyncMock())))
    replica = replica_with(requirepass="pw")
    for _ in range(FAILURES_FREE + 2):
        with pytest.raises(WrongPassword):
            await user_from("::1", replica, (b"authorization", b"Bearer guessed"))
    *_, free, first, second = (call.args[0] for call in sleep.await_args_list)
    assert 0 == free < first < second


@pytest.mark.parametrize("path", ["/v1/key?key=a%0d%0aplanted:1", "/v1/planted%0d%0aa:1/", "/v1/keys?planted%0a=1"])
def test_http_request_text_cannot_inject_response_headers(http, path):
    answer = http.get(path, headers={"idempotency-key": "planted"})
    assert answer.is_client_error
    assert "planted" not in str(answer.headers.raw)


@pytest.mark.parametrize("path", ["/static/..%2fpages.py", "/static/", "/static/none.js", "/static/%00.js"])
def test_static_route_returns_404_for_paths_outside_console_files(http, path):
    assert refusal(http.get(path)) == (404, "NO_SUCH_ROUTE")


def test_http_root_serves_console_to_browsers_and_text_index_to_other_clients(http):
    assert http.get("/").text.startswith("Redan admin plane\n")
    page = http.get("/", headers={"accept": "text/html,*/*"})
    assert page.text.startswith("<!doctype html>")
    assert page.headers["content-security-policy"].startswith("default-src 'none'")
