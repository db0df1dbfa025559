"""How commands and errors appear in MONITOR, the slow log, the node's log, /metrics and gRPC statuses."""

import re
from contextlib import contextmanager

import grpc
import pytest

from kvservice.node.commands.registry import TABLE
from kvservice.node.config_names import FIXED, TUNING
from kvservice.settings.config import SETTINGS
from redan.kv.v1 import kv_pb2, kv_pb2_grpc
from tests.harness.oracle import Connection
from tests.harness.process import TIMEOUT_S, NodeProcess
from tests.security.doors import channel_of, fetch

pytestmark = pytest.mark.slow

SECRET_SETTINGS = [
    *(name.replace("_", dash) for name, setting in SETTINGS.items() if setting.secret for dash in "-_"),
    *(name for name in (*FIXED, *TUNING) if name.endswith(("auth", "pass"))),
]
WITH_PASSWORDS = {
    "auth": ["AUTH hush", "AUTH ann hush"],
    "hello": ["HELLO 2 AUTH ann hush"],
    "migrate": ["MIGRATE 127.0.0.1 0 k 0 1 AUTH hush", "MIGRATE 127.0.0.1 0 k 0 1 AUTH2 ann hush"],
    "acl|setuser": ["ACL SETUSER ann >hush", "ACL SETUSER ann <hush-other"],
    "sentinel|set": ["SENTINEL SET redan auth-pass hush"],
    # The unknown setting makes CONFIG SET fail, so the node's password does not change.
    "config|set": [f"CONFIG SET {name} hush unknown 1" for name in SECRET_SETTINGS],
}


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    options = ("--slowlog-log-slower-than", "0", "--slowlog-max-len", "1000", "--log-level", "debug")
    with NodeProcess(tmp_path_factory.mktemp("node"), *options) as node:
        yield node


@pytest.fixture
def stub(node):
    with channel_of(node.addresses["grpc"]) as channel:
        yield kv_pb2_grpc.KVServiceStub(channel)


@contextmanager
def observed(node):
    """Yield two lists, which afterwards hold the commands that MONITOR and the slow log have shown."""
    monitored, logged = [], []
    with node.client() as client, node.connect() as peer:
        client.ping()
        monitor = Connection(peer)
        monitor.send([[b"MONITOR"]])
        client.slowlog_reset()
        yield monitored, logged
        client.echo("the-end")
        while "the-end" not in (line := monitor.receive().decode()):
            monitored.append(" ".join(re.findall(r'"(.*?)"', line)))
        logged += [entry["command"].decode() for entry in reversed(client.slowlog_get(-1))][1:-1]


@pytest.mark.parametrize("line", ["SET k v", "DEL k", "BLPOP list 0.001", "EVAL return 0"])
def test_command_with_idempotency_key_appears_unchanged_in_monitor_and_slowlog(node, stub, line):
    with observed(node) as (monitored, logged):
        stub.Execute(kv_pb2.ExecuteRequest(args=line.encode().split(), request_id=line), TIMEOUT_S)
    assert (monitored, logged) == ([line], [line])


@pytest.mark.parametrize("request_id", ["", "id"])
def test_grpc_txn_and_delete_range_appear_in_monitor_and_slowlog(node, stub, request_id):
    commands = [kv_pb2.Command(args=[b"SET", b"k", b"v"])]
    with observed(node) as (monitored, logged):
        stub.Txn(kv_pb2.TxnRequest(success=commands, request_id=request_id), TIMEOUT_S)
        stub.DeleteRange(kv_pb2.DeleteRangeRequest(prefix=b"a", request_id=request_id * 2), TIMEOUT_S)
    assert (monitored[:3], logged[0]) == (["MULTI", "SET k v", "EXEC"], "EXEC SET k v")
    assert monitored[-1] == logged[-1]
    assert logged[-1].startswith("REDAN.DELETERANGE a b")


def test_redaction_tests_cover_every_command_with_password_argument():
    declared = {spec.name for spec in TABLE.with_subcommands() if "password" in repr(spec.arguments)}
    assert {"auth"} < declared <= set(WITH_PASSWORDS)


@pytest.mark.parametrize("name", WITH_PASSWORDS)
def test_password_arguments_are_hidden_in_monitor_slowlog_log_and_replies(node, stub, name):
    replies = []
    with observed(node) as (monitored, logged), node.connect() as peer:
        client = Connection(peer)
        for line in WITH_PASSWORDS[name]:
            lines = [line, "MULTI", "SET k v", line, "EXEC", f"COMMAND GETKEYS {line}", f"ACL DRYRUN default {line}"]
            replies += client.send([each.encode().split() for each in lines])
            try:
                stub.Execute(kv_pb2.ExecuteRequest(args=line.encode().split(), request_id=line), TIMEOUT_S)
            except grpc.RpcError as error:
                replies.append(error.details())
    shown = [*monitored, *logged, *replies, *node.events()]
    assert [text for text in shown if "hush" in str(text)] == []
    assert any("(redacted)" in text for text in logged)


@pytest.mark.parametrize("write", [b"", b"redis.call('SET', 'k', 1)"], ids=["no write", "write"])
@pytest.mark.parametrize(
    "line",
    [b"chosen text", b"chosen", b"chosen  ", b"", b"chosen\xff text", b"chosen" * 5000, (b"\xff" * 9000 + b" ") * 2],
    ids=["usual", "one word", "blank text", "empty", "binary", "long", "long and binary"],
)
def test_script_error_text_reaches_grpc_client_but_not_metric_labels(node, stub, line, write):
    args = [b"EVAL", write + b" return {err = ARGV[1]}", b"0", line]
    with pytest.raises(grpc.RpcError) as failure:
        stub.Execute(kv_pb2.ExecuteRequest(args=args), TIMEOUT_S)
    assert failure.value.code() == grpc.StatusCode.INVALID_ARGUMENT
    assert failure.value.details().strip()
    assert "SCRIPT_" in str(stub.Txn(kv_pb2.TxnRequest(success=[kv_pb2.Command(args=args)]), TIMEOUT_S))
    metrics = fetch(node.addresses["admin"], "/metrics")[1]
    assert re.findall('error="(OTHER|chosen)', metrics) == ["OTHER"]
