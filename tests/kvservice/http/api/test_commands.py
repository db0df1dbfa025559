"""Commands and transactions over HTTP, and whether their errors report the write as applied."""

import json
import socket
from contextlib import closing
from http.client import HTTPConnection

import pytest

from kvservice.errors import CommitTimeout, LeadershipLost, OutcomeUnknownError
from kvservice.http.api.decoding import ARGUMENTS_MAX, VALUES_MAX
from kvservice.http.api.errors import error_of_request, failure_of, status_of
from kvservice.http.api.routes import ROUTES
from kvservice.node.commands.registry import TABLE
from tests.harness.cluster_processes import ClusterProcesses
from tests.harness.process import TIMEOUT_S, NodeProcess
from tests.kvservice.http.api.calling import command, http_of, refusal


def transaction(http, **body):
    return http.post("/v1/transaction", json=body)


def popping(node, http):
    """Return a connection that is blocked in BLPOP."""
    connection = HTTPConnection(*node.addresses["admin"], timeout=TIMEOUT_S)
    connection.request("POST", "/v1/command", '{"command": ["BLPOP", "jobs", 0]}', {"content-type": "application/json"})
    # INFO counts only blocked RESP clients, so it cannot show this one. Two later writes cannot both overtake it.
    for _ in range(2):
        command(http, "INCR", "n")
    return closing(connection)


def test_http_command_encodes_every_reply_type_as_json(http):
    for args, reply in [
        (["set", "k", 2**63 - 2], "OK"),
        (["INCR", "k"], 2**63 - 1),
        (["MGET", "none"], [None]),
        (["HSET", "h", "base64", {"base64": "/w=="}], 1),
        (["HGETALL", "h"], [["base64", {"base64": "/w=="}]]),
        (["ZADD", "z", 1.5, "a", "inf", "b"], 2),
        (["ZRANGE", "z", 0, -1, "WITHSCORES"], [["a", 1.5], ["b", "inf"]]),
        (["BLPOP", "none", 0.01], None),
        (["EVAL", "return {1, 'two'}", 0], [1, "two"]),
    ]:
        assert command(http, *args).json() == {"reply": reply}


@pytest.mark.parametrize("line", ["NOSUCH", "GET", "SUBSCRIBE c", "MULTI", "CLIENT REPLY OFF", "REDAN.ONCE 1 SET k v"])
def test_http_api_rejects_unknown_internal_and_connection_commands(http, line):
    assert refusal(command(http, *line.split())) == (400, "ERR")


def test_http_error_for_unknown_command_or_wrong_arity_is_same_for_restricted_user(http, resp):
    resp.execute_command("ACL", "SETUSER", "restricted", "on", ">secret", "~app:*", "+@all")
    incomplete = [spec.name for spec in TABLE.by_name.values() if abs(spec.arity) > 1]
    for name in ("", "NOSUCH", "REDAN.ONCE", *incomplete):
        answer = command(http, name, auth=("restricted", "secret"))
        assert (answer.status_code, answer.json()) == (400, command(http, name).json()), name


def test_http_argument_limit_applies_to_whole_request(http):
    longest = ["RPUSH", "k", *range(ARGUMENTS_MAX - 2)]
    assert refusal(command(http, *longest, "more")) == (413, "TOO_LARGE")
    assert refusal(transaction(http, commands=[longest], otherwise=[["GET", "k"]])) == (413, "TOO_LARGE")
    assert command(http, *longest).json() == {"reply": ARGUMENTS_MAX - 2}


def test_every_http_route_counts_the_values_of_a_body_before_it_decodes_them(http):
    # Decoding would fail with another error.
    body = b'{"command": [' + b"[1]," * VALUES_MAX + b"?"
    for route in [route for route in ROUTES if route.has_body]:
        url = route.path + "?key=k" * ("query" in route.types)
        answer = http.request(route.method, url, content=body, headers={"content-type": "application/json"})
        assert refusal(answer) == (413, "TOO_LARGE"), route.path
    assert command(http, "SET", "k", '",' * 2 * VALUES_MAX).json() == {"reply": "OK"}


def test_http_errors_carry_redis_error_codes(http, resp):
    resp.set("k", "v" * 2_000_000)
    assert refusal(command(http, "LPOP", "k")) == (400, "WRONGTYPE")
    resp.config_set("maxmemory", "1mb")
    assert refusal(command(http, "SET", "l", "v")) == (507, "OOM")


def test_http_reports_script_that_fails_after_writing_as_possibly_applied(http, resp):
    answer = command(http, "EVAL", "redis.call('SET', 'k', 1) return redis.error_reply('MINE \\255')", 0)
    assert refusal(answer, applied="unknown") == (400, "MINE")
    assert resp.get("k") == b"1"
    commands = [["EVAL", "redis.call('SET', 'k', 'x') error('late')", 0], ["INCR", "k"]]
    replies = http.post("/v1/transaction", json={"commands": commands}).json()["replies"]
    assert [reply["error"]["applied"] for reply in replies] == ["unknown", "no"]


def test_http_reports_failed_read_only_script_as_not_applied(http):
    assert refusal(command(http, "EVAL_RO", "error('late')", 0)) == (400, "ERR")


@pytest.mark.parametrize("count", [3, 60])
def test_oversized_http_reply_fails_for_a_read_and_is_sent_whole_for_a_write(tmp_path, count):
    limits = [word for name in ("output-buffer", "query-buffer", "value") for word in (f"--{name}-bytes-max", "1mb")]
    read = ["LRANGE", "k", 0, -1]
    with ClusterProcesses(tmp_path, 2, *limits) as cluster, cluster.leader().client() as client:
        for _ in range(count):
            client.rpush("k", "v" * 500_000)
        client.set("job", "first")
        for node in cluster.running():
            with http_of(node) as http:
                answers = [
                    command(http, *read),
                    command(http, "EVAL_RO", "return redis.call(unpack(ARGV))", 0, *read),
                    transaction(http, commands=[read]),
                ]
                elements, taken = transaction(http, commands=[read, ["SET", "job", "next", "GET"]]).json()["replies"]
            assert ([*map(len, elements)], taken) == ([500_000] * count, "first")
            client.set("job", "first")
            for answer in answers:
                assert refusal(answer, "no") == (400, "REPLY_TOO_LARGE"), answer.request.content
                assert "output-buffer-bytes-max" in answer.json()["error"]["message"]


@pytest.mark.parametrize("error", [*OutcomeUnknownError.__subclasses__(), OutcomeUnknownError])
def test_no_http_error_leaves_a_read_in_doubt(error):
    raised = error("outcome: no reply")
    assert failure_of(error_of_request(raised, is_evicted=False, only_reads=True)).error.applied == "no"
    assert failure_of(error_of_request(raised, is_evicted=False, only_reads=False)).error.applied == "unknown"


@pytest.mark.parametrize("error", [CommitTimeout(), LeadershipLost()])
def test_http_returns_504_for_write_that_may_have_been_applied(error):
    assert (status_of(error), failure_of(error).error.applied) == (504, "unknown")


def test_http_transaction_runs_branch_selected_by_its_comparison(http):
    body = {"compare": [{"key": "k", "exists": False}], "otherwise": [["GET", "k"]]}
    body["commands"] = [["SET", "k", "v"], ["LPOP", "k"], ["INCR", "n"]]
    first, failed, third = transaction(http, **body).json()["replies"]
    assert (first, failed["error"]["code"], third) == ("OK", "WRONGTYPE", 1)
    assert transaction(http, **body).json() == {"succeeded": False, "replies": ["v"]}


@pytest.mark.parametrize("wrong", [["NOSUCH"], ["GET"], ["CONFIG", "GET", "*"], ["SELECT", 1]])
def test_http_transaction_with_invalid_command_runs_nothing(http, resp, wrong):
    assert refusal(transaction(http, commands=[["SET", "k", "v"], wrong])) == (400, "ERR")
    assert resp.dbsize() == 0


@pytest.mark.parametrize(
    ("name", "create", "beside", "change"),
    [
        ("field", ["HSET", "k", "a b", 1], ["HSET", "k", "c", 1], ["HSET", "k", "a b", 2]),
        ("field", ["HSET", "k", "", ""], ["HSET", "k", "c", 1], ["HDEL", "k", ""]),
        ("index", ["RPUSH", "k", "a"], ["RPUSH", "k", "b"], ["LPUSH", "k", "c"]),
        ("member", ["ZADD", "k", 1, "a"], ["ZADD", "k", 2, "b"], ["ZINCRBY", "k", 1e-15, "a"]),
        ("member", ["ZADD", "k", "inf", "a"], ["ZADD", "k", 2, "b"], ["SET", "k", "inf"]),
    ],
)
def test_http_transaction_conditional_on_checksum_of_element_fails_once_that_element_changes(
    http, name, create, beside, change
):
    command(http, *create)
    [entry] = http.get("/v1/key?key=k").json()["entries"]
    seen = {"key": "k", name: entry[name], "digest": entry["digest"]}
    command(http, *beside)
    assert not transaction(http, compare=[{**seen, "digest": None}], commands=[]).json()["succeeded"]
    assert transaction(http, compare=[seen], commands=[change]).json()["succeeded"]
    assert not transaction(http, compare=[seen], commands=[change]).json()["succeeded"]


def test_http_write_is_applied_once_per_idempotency_key(http, resp):
    http.headers["idempotency-key"] = "once"
    assert [command(http, "INCR", "n").json()["reply"] for _ in range(2)] == [1, 1]
    assert refusal(command(http, "DECR", "n")) == (400, "ERR")
    assert refusal(command(http, "INCR", "n", headers={"idempotency-key": "x" * 65})) == (400, "ERR")
    assert resp.get("n") == b"1"


def test_http_retry_with_an_age_runs_once_and_a_request_for_another_cluster_never(http, resp):
    retry = {"idempotency-key": "retried", "redan-request-age-ms": "60000"}
    assert [command(http, "INCR", "n", headers=retry).json()["reply"] for _ in range(2)] == [1, 1]
    assert refusal(command(http, "INCR", "n", headers=retry | {"redan-request-age-ms": "1s"})) == (400, "ERR")
    for route in ROUTES:
        response = http.request(route.method, route.path, headers={"redan-cluster-id": "other"})
        assert refusal(response) == (412, "WRONG_CLUSTER")
    own = {"redan-cluster-id": http.get("/v1/cluster").json()["cluster"]["id"]}
    assert command(http, "INCR", "n", headers=own).json()["reply"] == 2


def test_blpop_of_disconnected_http_client_consumes_nothing(node, http, resp):
    with popping(node, http) as leaving, popping(node, http) as staying:
        leaving.sock.shutdown(socket.SHUT_WR)
        assert leaving.sock.recv(1) == b""
        command(http, "INCR", "n")
        resp.rpush("jobs", "first", "second")
        assert json.load(staying.getresponse()) == {"reply": ["jobs", "first"]}


def test_stopping_node_tells_blocked_http_client_that_its_request_was_not_applied(tmp_path):
    with NodeProcess(tmp_path) as node, http_of(node) as http, popping(node, http) as waiting:
        assert node.stop() == 0
        assert json.load(waiting.getresponse())["error"]["applied"] == "no"


def test_http_write_can_be_retried_after_failover_and_returns_503_without_majority(tmp_path):
    with ClusterProcesses(tmp_path, 3) as cluster:
        leader, (second, third) = cluster.leader(), cluster.followers()
        with http_of(second) as before, http_of(third) as after:
            cluster.until(lambda: before.put("/v1/key?key=k", json={"value": "1"}).is_success, "the first write")
            body = {"value": "2", "digest": before.get("/v1/key?key=k").json()["digest"]}

            def edit(http, request_id):
                return http.put("/v1/key?key=k", json=body, headers={"idempotency-key": request_id})

            cluster.until(lambda: edit(before, "first").is_success, "the edit")
            leader.kill()
            cluster.until(lambda: edit(after, "first").is_success, "the same answer from another node")
            assert refusal(edit(after, "second")) == (409, "CHANGED")
            second.kill()
            cluster.until(lambda: not third.status().leader, "the loss of the majority")
            answer = edit(after, "third")
            assert (*refusal(answer), answer.headers["retry-after"]) == (503, "CLUSTERDOWN", "1")
