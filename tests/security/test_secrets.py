"""A real node's output about its clients contains no secrets and no terminal control sequences."""

from __future__ import annotations

import contextlib
from base64 import b64encode
from hashlib import sha256

import grpc
import httpx
import pytest
from prometheus_client.parser import text_string_to_metric_families

from redan.kv.v1 import kv_pb2, kv_pb2_grpc
from tests.harness.oracle import Connection
from tests.harness.process import TIMEOUT_S, NodeProcess
from tests.harness.waiting import until
from tests.kvservice.http.api.calling import http_of
from tests.security.doors import channel_of, fetch

SECRETS = [f"hush-{name}" for name in ("default", "file", "set", "multi", "wrong", "next", "between-the-nodes")]
TALK = [
    "AUTH hush-wrong", "AUTH filed hush-file", "HELLO 2 AUTH default hush-default",
    "ACL SETUSER ann on >hush-set ~* +@all", "MULTI", "SET k v", "ACL SETUSER bob on >hush-multi",
    "AUTH default hush-default", "EXEC", "MIGRATE 127.0.0.1 0 k 0 1 AUTH hush-wrong",
    "CONFIG SET requirepass hush-next", "ECHO the-end",
]  # fmt: skip
NASTY = '\x1b]0;title\x07\x9b2J\u202e"\\'


def log_in_by_grpc_and_http(node, name, password):
    header = "Basic " + b64encode(f"{name}:{password}".encode()).decode()
    with channel_of(node.addresses["grpc"]) as channel, contextlib.suppress(grpc.RpcError):
        kv_pb2_grpc.KVServiceStub(channel).Get(kv_pb2.GetRequest(key=b"k"), TIMEOUT_S, [("authorization", header)])
    url = "http://{}:{}/v1/activity".format(*node.addresses["admin"])
    return httpx.get(url, headers={"authorization": header}, timeout=TIMEOUT_S, trust_env=False)


def test_passwords_and_their_hashes_never_appear_in_logs_or_diagnostics(tmp_path):
    (tmp_path / "users.acl").write_text("user filed on >hush-file ~* &* +@all")
    options = ["--requirepass", "hush-default", "--cluster-secret", "hush-between-the-nodes", "--log-level", "debug"]
    options += ["--aclfile", str(tmp_path / "users.acl"), "--slowlog-log-slower-than", "0"]
    with NodeProcess(tmp_path, *options) as node, node.connect() as peer, node.connect() as monitor:
        Connection(monitor).send([[b"AUTH", b"hush-default"], [b"MONITOR"]])
        caller = Connection(peer)
        for line in TALK:
            caller.send([line.encode().split()])
        shown = {"MONITOR": ""}
        while "the-end" not in shown["MONITOR"]:
            shown["MONITOR"] += monitor.recv(65536).decode()
        assert log_in_by_grpc_and_http(node, "ann", "hush-wrong").status_code == 401
        shown["activity"] = log_in_by_grpc_and_http(node, "filed", "hush-file").raise_for_status().text
        for line in ("SLOWLOG GET -1", "INFO everything", "ACL LOG", "CLIENT LIST"):
            shown[line] = caller.send([line.encode().split()])[0].decode()
        with http_of(node) as http:
            http.auth = "filed", "hush-file"
            shown |= {path: http.get(path).raise_for_status().text for path in ("/metrics", "/v1/cluster")}
        assert node.stop() == 0
    shown["log"] = node.log_path.read_text()
    shown["redan log"] = node.redan("log", str(node.data_dir))[1] + node.redan("log", str(node.data_dir), "--json")[1]
    shown["config print"] = node.redan("config", "print", *options)[1]
    hidden = ["hush-", *(sha256(secret.encode()).hexdigest()[:16] for secret in SECRETS)]
    assert [(place, word) for place, text in shown.items() for word in hidden if word in text] == []
    assert all("(redacted)" in shown[place] for place in ("MONITOR", "SLOWLOG GET -1", "redan log"))
    assert "requirepass" in shown["config print"]
    # One wrong password on each of the three ports.
    assert "acl_access_denied_auth:3\r\n" in shown["INFO everything"]


@pytest.mark.parametrize("form", ["text", "json"])
def test_control_characters_from_clients_are_escaped_in_logs_metrics_and_cli(tmp_path, form):
    nasty = NASTY.encode()
    with NodeProcess(tmp_path) as node:
        ports = [
            word for plane, (host, port) in node.addresses.items() for word in (f"--{plane}-addr", f"{host}:{port}")
        ]
        addresses = node.addresses
    node = NodeProcess(tmp_path, *ports, "--log-format", form, "--log-level", "debug")
    node.launch()
    try:
        until(lambda: "node_ready" in node.log_path.read_text())
        node.addresses = addresses
        with node.connect() as peer:
            script = b"redis.log(redis.LOG_WARNING, ARGV[1]) return redis.error_reply(ARGV[1])"
            commands = [[b"SET", nasty, nasty], [nasty], [b"AUTH", nasty, nasty], [b"ACL", b"SETUSER", nasty]]
            Connection(peer).send([*commands, [b"EVAL", script, b"0", nasty + b"\xff \nforged line"]])
            peer.sendall(b"*1\r\n\x1b\r\n")
            peer.recv(100)
        metrics = fetch(addresses["admin"], "/metrics")[1]
        keys = node.redan("ctl", "range", "--endpoint", "{}:{}".format(*addresses["grpc"]))[1]
        assert node.stop() == 0
    finally:
        node.kill()
    written = [node.log_path.read_text(), keys, node.redan("log", str(node.data_dir))[1]]
    assert all("title" in text for text in written), written
    lines = [line for text in (*written, metrics) for line in text.split("\n")]
    assert [line for line in lines if not line.isprintable() or line.startswith("forged")] == []
    assert list(text_string_to_metric_families(metrics))
