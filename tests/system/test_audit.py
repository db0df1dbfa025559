"""The audit trail: one event, on the node that received the command, with the index of its entry."""

from __future__ import annotations

import json
import os
import socket
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from hashlib import sha256
from importlib import import_module
from itertools import count
from pathlib import Path
from typing import Any, TextIO, cast
from urllib.request import Request, urlopen

import grpc
import pytest
import redis

from kvservice.commands.base.declare import REFUSED
from kvservice.dispatch.scripts.audit_notes import DISTINCT_MAX
from kvservice.grpc.audited_methods import AUDITED_METHODS
from kvservice.node.commands.registry import TABLE
from kvservice.observability import logs
from kvservice.observability.log_limit import LINES_MAX
from kvservice.observability.log_stream import LogStream
from kvservice.protocol.auditing import MANY_KEYS
from kvservice.state_machine.bulk_deletions import KEYS_DELETED_BY
from redan.cluster.v1 import cluster_pb2, cluster_pb2_grpc
from redan.kv.v1 import kv_pb2, kv_pb2_grpc
from redan.migration.v1 import migration_pb2, migration_pb2_grpc
from tests.harness.cluster_processes import DEFAULT_ELECTION_TIMEOUT, KEEPS_CLIENTS, SECRET, ClusterProcesses
from tests.harness.process import ROOT, NodeProcess
from tests.harness.shard_processes import ShardProcesses
from tests.harness.waiting import until
from tests.kvservice.migration.servers import Node
from tests.system.test_slow_followers import overload

PASSWORD = "pw-4711"
LOGIN = (("authorization", "Basic aW50ZXJuOnB3LTQ3MTE="),)
LIBRARY = "#!lua name=lib\nredis.register_function('wipe', function() return redis.call('FLUSHDB') end)"
MANY = [f"{{k}}{number}" for number in range(MANY_KEYS)]
WRITES: dict[str, list[Any]] = {
    "ft.create": ["i", "SCHEMA", "a", "TAG"], "ft.alter": ["i", "SCHEMA", "ADD", "b", "TAG"],
    "ft.aliasadd": ["a", "i"], "ft.aliasupdate": ["a", "i"], "ft.aliasdel": ["a"], "ft.dropindex": ["i"],
    "function|load": [LIBRARY], "function|delete": ["lib"], "function|restore": [], "function|flush": [],
    "script|flush": [], "del": MANY, "unlink": MANY * 6, "swapdb": ["0", "1"], "flushdb": [], "flushall": [],
}  # fmt: skip
"""In an order in which each succeeds."""
NODE_COMMANDS: dict[str, list[Any]] = {
    "acl|setuser": ["guest", "on", f">{PASSWORD}", f"#{sha256(PASSWORD.encode()).hexdigest()}"],
    "acl|deluser": ["guest"], "config|set": ["maxmemory-policy", "noeviction"], "debug": ["POPULATE", "1"],
}  # fmt: skip
NOT_AUDITED = {
    "reads, or changes single keys": "keys sort sort_ro restore restore-asking pfdebug pfselftest publish",
    "only shows something": "info role lastsave monitor sync replconf acl|dryrun acl|getuser acl|list acl|log "
    "acl|users config|get module|list client|list cluster|replicas cluster|slaves cluster|count-failure-reports",
    "what it calls is audited": "eval evalsha fcall script|load",
    "changes nothing that is stored": "client|kill client|no-evict client|pause client|unblock client|unpause "
    "config|resetstat shutdown save bgsave bgrewriteaof acl|save slowlog|get slowlog|len slowlog|reset latency|doctor "
    "latency|graph latency|histogram latency|history latency|latest latency|reset",
    "refused, or without effect": "config|rewrite replicaof slaveof cluster|addslots cluster|addslotsrange "
    "cluster|bumpepoch cluster|delslots cluster|delslotsrange cluster|failover cluster|flushslots cluster|forget "
    "cluster|meet cluster|replicate cluster|reset cluster|saveconfig cluster|set-config-epoch cluster|setslot",
}
OTHER_METHODS = {
    "changes no data": "Status ListMembers TakeSnapshot CompareMembers ListShards BeginBackup ReadSnapshot ReadLog "
    "RecordBackup ReadShards GetImport HoldPlan",
    "sends audited commands": "BeginImport ImportKeys Replay ApplyCommands",
    "continues an import": "ImportPiece ReleaseDeadlines EndImport",
}
_marks = count()


def words_of(reasons: dict[str, str]) -> set[str]:
    return set(" ".join(reasons.values()).split())


def test_every_dangerous_command_is_audited_or_has_a_reason() -> None:
    specs = [spec for spec in TABLE.with_subcommands() if not spec.summary.startswith(REFUSED)]
    audited = {spec.name for spec in specs if spec.audit is not None}
    candidates = {
        spec.name
        for spec in specs
        if "dangerous" in spec.categories or (spec.is_write and (spec.is_script or not spec.key_access))
    }
    assert candidates - audited == words_of(NOT_AUDITED)
    assert audited == {*WRITES, *NODE_COMMANDS, "acl|load"}


def test_every_administrative_method_is_audited_or_has_a_reason() -> None:
    modules = [import_module(f"redan.{it}.v1.{it}_pb2") for it in ("cluster", "repair", "shard", "backup", "migration")]
    services = [service for module in modules for service in module.DESCRIPTOR.services_by_name.values()]
    methods = {method.name for service in services for method in service.methods}
    assert methods - AUDITED_METHODS.keys() == words_of(OTHER_METHODS)


def intern_at(node: NodeProcess) -> redis.Redis:
    port = node.addresses["resp"][1]
    client = redis.Redis(port=port, username="intern", password=PASSWORD, single_connection_client=True, retry=None)
    client.response_callbacks.clear()
    return client


def add_intern(node: NodeProcess) -> None:
    node.client().execute_command("ACL", "SETUSER", "intern", "on", f">{PASSWORD}", "~*", "&*", "+@all")


def events_of(node: NodeProcess) -> list[dict[str, Any]]:
    return [line for line in node.events() if line["event"] == "audit"]


def all_events_of(node: NodeProcess) -> list[dict[str, Any]]:
    """Return a node's events once it has applied and logged all earlier ones, as a later event shows."""
    name = f"mark-{next(_marks)}"
    node.client().execute_command("ACL", "SETUSER", name)
    until(lambda: any(line.get("arguments") == name for line in events_of(node)), "the last event")
    return [line for line in events_of(node) if not line.get("arguments", "").startswith("mark-")]


@contextmanager
def recorded(node: NodeProcess, others: list[Any] = []) -> Iterator[list[dict[str, Any]]]:  # noqa: B006
    """Collect the events that a block leaves on a node, and assert that it leaves none on the others."""
    before = [len(all_events_of(each)) for each in (node, *others)]
    found: list[dict[str, Any]] = []
    yield found
    found += all_events_of(node)[before[0] :]
    assert [all_events_of(each)[skipped:] for each, skipped in zip(others, before[1:], strict=True)] == [[]] * len(
        others
    )


def stub_at(node: Any) -> Any:
    return kv_pb2_grpc.KVServiceStub(grpc.insecure_channel(node.grpc_endpoint))


def encoded(args: list[Any]) -> list[bytes]:
    return [word if isinstance(word, bytes) else word.encode() for word in args]


def routes_at(node: Any) -> dict[str, Callable[[list[Any]], object]]:
    client, stub = intern_at(node), stub_at(node)

    def in_multi(args: list[Any], *, watch: bool = False, beside: tuple[str, ...] = ("PING",)) -> None:
        for each in [*[["WATCH", "w"]] * watch, ["MULTI"], beside, args]:
            client.execute_command(*each)
        if isinstance(reply := client.execute_command("EXEC")[-1], Exception):
            raise reply

    def twice(args: list[Any]) -> None:
        request = kv_pb2.ExecuteRequest(args=encoded(args), request_id=f"id-{next(_marks)}")
        stub.Execute(request, metadata=LOGIN)
        stub.Execute(request, metadata=LOGIN)

    def in_txn(args: list[Any]) -> None:
        not_run = [kv_pb2.Command(args=[b"FLUSHALL"])]
        stub.Txn(kv_pb2.TxnRequest(success=[kv_pb2.Command(args=encoded(args))], failure=not_run), metadata=LOGIN)

    def on_stream(args: list[Any]) -> None:
        request = kv_pb2.PipelineRequest(commands=[kv_pb2.Command(args=encoded(args))])
        list(stub.Pipeline(iter([request]), metadata=LOGIN))

    def over_http(args: list[Any]) -> None:
        body = json.dumps({"command": args}).encode()
        headers = {"Content-Type": "application/json", **dict(LOGIN)}
        urlopen(Request(f"http://127.0.0.1:{node.addresses['admin'][1]}/v1/command", body, headers)).close()

    def in_pipeline(args: list[Any]) -> None:
        # On a follower, APPEND has the commands around it forwarded.
        client.pipeline(transaction=False).append("p", "x").execute_command(*args).get("p").execute()

    return {
        "alone": lambda args: client.execute_command(*args),
        "pipeline": in_pipeline,
        "multi": in_multi,
        "watch": lambda args: in_multi(args, watch=True),
        "multi with a node command": lambda args: in_multi(args, beside=("CLIENT", "ID")),
        "multi with a script": lambda args: in_multi(args, beside=("EVAL", "return 1", "0")),
        "script": lambda args: client.execute_command("EVAL", "return redis.call(unpack(ARGV))", "0", *args),
        "request id": twice,
        "txn": in_txn,
        "stream": on_stream,
        "http": over_http,
    }


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClusterProcesses]:
    options = ("--fsync", "os", "--enable-debug-command", "yes", *SECRET)
    with ClusterProcesses(tmp_path_factory.mktemp("audit"), 3, *options) as started:
        add_intern(started.leader())
        yield started


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_each_command_leaves_one_event_on_each_route(cluster: ClusterProcesses, role: str) -> None:
    node = cluster.leader() if role == "leader" else cluster.followers()[0]
    empty_dump = intern_at(node).execute_command("FUNCTION", "DUMP")
    for route, send in routes_at(node).items():
        names = [name for name in WRITES if route != "script" or "|" not in name]
        names = [name for name in names if route != "http" or name != "function|restore"]
        with recorded(node, [each for each in cluster.running() if each is not node]) as found:
            for name in names:
                send(
                    [*name.upper().split("|"), *([empty_dump, "FLUSH"] if name == "function|restore" else WRITES[name])]
                )
        assert [line["command"] for line in found] == [name.upper().replace("|", " ") for name in names], route
        assert {(line["user"], line["address"][:10], line["outcome"]) for line in found} == {
            ("intern", "127.0.0.1:", "done")
        }, route
        indexes = [line["index"] for line in found]
        assert indexes == sorted(set(indexes)), route


def small_deletions(name: bytes, key_count: int) -> list[list[Any]]:
    return [[name.decode().lower(), key, *["value"] * (name == b"DELIFEQ")] for key in MANY[:key_count]]


def bulk_routes_at(node: Any) -> dict[str, Callable[[list[list[Any]]], object]]:
    client, stub = intern_at(node), stub_at(node)
    loop = "for _, each in ipairs(cjson.decode(ARGV[1])) do redis.call(unpack(each)) end"

    def in_multi(commands: list[list[Any]], *, watch: bool = False) -> None:
        with client.pipeline() as pipeline:
            pipeline.response_callbacks = {}
            if watch:
                pipeline.watch("w")
                pipeline.multi()
            for args in commands:
                pipeline.execute_command(*args)
            pipeline.execute()

    def in_txn(commands: list[list[Any]]) -> None:
        success = [kv_pb2.Command(args=encoded(args)) for args in commands]
        stub.Txn(kv_pb2.TxnRequest(success=success, request_id=f"id-{next(_marks)}"), metadata=LOGIN)

    return {
        "multi": in_multi,
        "watch": lambda commands: in_multi(commands, watch=True),
        "multi with a script": lambda commands: in_multi([["EVAL", "return 1", "0"], *commands]),
        "script": lambda commands: client.execute_command("EVAL", loop, "0", json.dumps(commands)),
        "script in multi": lambda commands: in_multi([["EVAL", loop, "0", json.dumps(commands)]]),
        "txn": in_txn,
    }


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_many_small_deletions_of_a_script_or_transaction_leave_one_event(cluster: ClusterProcesses, role: str) -> None:
    node = cluster.leader() if role == "leader" else cluster.followers()[0]
    for route, send in bulk_routes_at(node).items():
        with recorded(node, [each for each in cluster.running() if each is not node]) as found:
            for name in KEYS_DELETED_BY:
                send(small_deletions(name, MANY_KEYS - 1))
                send(small_deletions(name, MANY_KEYS))
        assert [(line["command"], line["user"], line["db"], line["outcome"]) for line in found] == [
            ("DEL", "intern", 0, "done")
        ] * len(KEYS_DELETED_BY), route
        for line in found:
            assert line["arguments"].startswith("{k}0 {k}1 "), route
            assert line["arguments"].endswith(f"({MANY_KEYS} in all)"), route
            assert line["index"] > 0
            assert ("script" in line) == route.startswith("script")


def test_small_deletions_are_counted_in_their_database_and_not_across_scripts(cluster: ClusterProcesses) -> None:
    node = cluster.followers()[0]
    client = intern_at(node)
    loop = "redis.call('SELECT', ARGV[1]) for key = 1, ARGV[2] do redis.call('DEL', key) end"
    with recorded(node) as found:
        pipeline = client.pipeline(transaction=False)
        for db, key_count in [(3, MANY_KEYS - 1), (3, MANY_KEYS - 1), (3, MANY_KEYS), (0, MANY_KEYS)]:
            pipeline.execute_command("EVAL", loop, 0, db, key_count)
        pipeline.execute()
    assert [(line["db"], line.get("count", 1)) for line in found] == [(3, 1), (0, 1)]


@pytest.mark.parametrize("route", ["alone", "watch", "script"])
def test_index_is_that_of_the_entry(cluster: ClusterProcesses, route: str) -> None:
    node = cluster.followers()[0]
    stub, send = stub_at(node), routes_at(node)[route]
    with recorded(node) as found:
        before = stub.Set(kv_pb2.SetRequest(key=b"k", value=b"v")).header.index
        send(["FLUSHALL"])
        after = stub.Get(kv_pb2.GetRequest(key=b"k")).header.index
    assert before < found[0]["index"] <= after


def test_event_has_the_fields_of_the_example_in_the_manual(cluster: ClusterProcesses) -> None:
    page = (ROOT / "docs/guides/security.md").read_text(encoding="utf-8")
    example = json.loads(page.split("```json")[1].split("```")[0])
    with recorded(cluster.leader()) as found:
        intern_at(cluster.leader()).execute_command("FLUSHALL")
    differing = {name for name, value in example.items() if found[0][name] != value}
    assert differing <= {"node", "address", "index"}


def test_node_commands_and_typed_calls_leave_events_without_secrets(cluster: ClusterProcesses) -> None:
    node = cluster.followers()[0]
    client, stub = intern_at(node), stub_at(node)
    imports = migration_pb2_grpc.MigrationServiceStub(grpc.insecure_channel(node.grpc_endpoint))
    with recorded(node, [cluster.leader()]) as found:
        for name, args in NODE_COMMANDS.items():
            client.execute_command(*name.split("|"), *args)
        stub.DeleteRange(kv_pb2.DeleteRangeRequest(prefix=b"cart:"), metadata=LOGIN)
        stub.Delete(kv_pb2.DeleteRequest(keys=encoded(MANY), request_id="many"), metadata=LOGIN)
        lease = stub.LeaseGrant(kv_pb2.LeaseGrantRequest(ttl={"seconds": 60}), metadata=LOGIN).lease_id
        stub.LeaseRevoke(kv_pb2.LeaseRevokeRequest(lease_id=lease), metadata=LOGIN)
        imports.BeginImport(migration_pb2.BeginImportRequest(importer="i", flush=True, request_id="b"), metadata=LOGIN)
        imports.EndImport(migration_pb2.EndImportRequest(importer="i", request_id="e"), metadata=LOGIN)
    typed = "DeleteRange", "DEL", "LeaseRevoke", "BeginImport"
    assert [(line["command"], line["user"], line["index"] is not None) for line in found] == [
        (name, "intern", name != "DEBUG") for name in [*(it.upper().replace("|", " ") for it in NODE_COMMANDS), *typed]
    ]
    text = node.log_path.read_text()
    assert PASSWORD not in text
    assert sha256(PASSWORD.encode()).hexdigest()[:16] not in text


def test_function_and_imports_leave_events(cluster: ClusterProcesses, tmp_path: Path) -> None:
    node, path = cluster.leader(), tmp_path / "dump.rdb"
    client = intern_at(node)
    client.execute_command("SET", "k", "v")
    with closing(Node(node)) as tools:
        assert tools.redan("export", "--rdb", path).code == 0
    client.execute_command("FUNCTION", "LOAD", LIBRARY)
    with recorded(node, cluster.followers()) as found, closing(Node(node)) as tools:
        client.execute_command("FCALL", "wipe", 0)
        assert tools.redan("import", path, "--flush").code == 0
        assert tools.redan("import", path, "--replace").code == 0
    assert [line["command"] for line in found] == ["FLUSHDB", "FLUSHALL", "FUNCTION FLUSH", "ImportKeys"]
    assert found[0]["script"] == "wipe"


def test_command_without_effect_leaves_no_event(cluster: ClusterProcesses) -> None:
    node = cluster.followers()[0]
    client = intern_at(node)
    with recorded(node, [cluster.leader()]) as found:
        for args in (
            ["FLUSHALL", "NOW"],
            ["FT.DROPINDEX", "none"],
            ["ACL", "SETUSER", "x", "bad"],
            ["CONFIG", "SET", "x", "1"],
        ):
            with pytest.raises(redis.ResponseError):
                client.execute_command(*args)
        client.execute_command("DEL", *MANY[1:])
        for args in (["WATCH", "w"], ["SET", "w", "1"], ["MULTI"], ["FLUSHALL"]):
            client.execute_command(*args)
        assert client.execute_command("EXEC") is None
    assert found == []


def test_client_that_leaves_before_the_reply_leaves_an_event(cluster: ClusterProcesses) -> None:
    node = cluster.followers()[0]
    before = len(all_events_of(node))
    with node.connect() as connection:
        connection.sendall(b"EVAL \"for i = 1, 3 do redis.call('FLUSHDB') end\" 0\r\n")
    until(lambda: events_of(node)[-1]["command"] == "FLUSHDB", "the event")
    assert [line["count"] for line in all_events_of(node)[before:]] == [3]


@pytest.mark.slow
def test_follower_that_lags_names_the_sender_and_not_the_next_user_of_the_connection(cluster: ClusterProcesses) -> None:
    leader, node = cluster.leader(), cluster.followers()[0]
    client, rounds = intern_at(node), count(1)

    def changes_user_before_the_event() -> bool:
        client.execute_command("HELLO", "3", "AUTH", "intern", PASSWORD, "SETNAME", "job")
        client.execute_command("SWAPDB", "1", "2")
        client.execute_command("HELLO", "3", "AUTH", "default", "", "SETNAME", "next")
        return len(events_of(node)) < before + next(rounds)

    with recorded(node) as found, ExitStack() as stack:
        before = len(events_of(node))
        overload(stack, leader, [node])
        until(changes_user_before_the_event, "a reply that overtakes its entry")
    assert {(line["user"], line["client_name"]) for line in found} == {("intern", "job")}


def test_calls_in_one_entry_of_scripts_share_an_event_only_if_alike_or_many(cluster: ClusterProcesses) -> None:
    node = cluster.followers()[0]
    client = intern_at(node)
    with recorded(node) as found:
        pipeline = client.pipeline(transaction=False)
        for name in "abc":
            pipeline.execute_command("FUNCTION", "LOAD", LIBRARY.replace("lib", name).replace("wipe", name))
        pipeline.execute()
        client.execute_command("EVAL", "for a = 0, 15 do for b = 0, 15 do redis.call('SWAPDB', a, b) end end", 0)
    client.execute_command("FUNCTION", "FLUSH")
    assert [line["arguments"] for line in found[:5]] == ["a", "b", "c", "0 0", "0 1"]
    assert (len(found[3:]), sum(line.get("count", 1) for line in found[3:])) == (DISTINCT_MAX + 1, 256)


def test_change_of_members_has_the_index_of_its_configuration(cluster: ClusterProcesses) -> None:
    leader = cluster.leader()
    stub = cluster_pb2_grpc.ClusterServiceStub(grpc.insecure_channel(leader.grpc_endpoint))
    with socket.create_server(("127.0.0.1", 0)) as silent, recorded(leader) as found:
        stub.AddMember(cluster_pb2.AddMemberRequest(name="n9", peer_address=f"127.0.0.1:{silent.getsockname()[1]}"))
        stub.RemoveMember(cluster_pb2.RemoveMemberRequest(name="n9"))
    assert [line["command"] for line in found] == ["AddMember", "RemoveMember"]
    assert 0 < found[0]["index"] < found[1]["index"]


@pytest.mark.slow
def test_join_and_administrative_calls_leave_events(tmp_path: Path) -> None:
    with ClusterProcesses(tmp_path, 1, "--fsync", "os") as cluster:
        first, second = cluster["n1"], cluster.joining("n2", "--promote-learners", "no")
        with recorded(first) as found:
            second.start()
            cluster.ctl("promote", "n2")
            cluster.ctl("repair", "--trust", "n1")
            cluster.ctl("set-time-back")
            # The time was right, so the call waits in vain for an entry.
            until(lambda: events_of(first)[-1]["command"] == "SetTimeBack", "the event")
            cluster.ctl("transfer", "n2")
        assert [(line["command"], line["user"], line["index"] is not None) for line in found] == [
            ("AddMember", None, True), ("PromoteMember", "default", True), ("RepairMembers", "default", False),
            ("SetTimeBack", "default", False), ("TransferLeadership", "default", False),
        ]  # fmt: skip
        assert (found[0]["address"], found[0]["arguments"].split()[0]) == (second.peer_address, "name=n2")
        assert {it["index"] for it in found[:2]} <= {it["index"] for it in first.wait_for_events("members_changed")}
        assert all_events_of(second) == []


def test_changed_setting_and_reset_admin_leave_local_events(tmp_path: Path) -> None:
    (tmp_path / "password").write_text(PASSWORD)
    with NodeProcess(tmp_path, "--fsync", "os") as node:
        assert node.stop() == 0
        node.add_options("--maxmemory-policy", "allkeys-lru")
        node.start()
        reset = ("reset-admin", str(node.data_dir), "--user", "boss", "--password-file", str(tmp_path / "password"))
        assert NodeProcess.redan(*reset)[0] == 0
        assert [(it["command"], it["arguments"], it["address"], bool(it["index"])) for it in all_events_of(node)] == [
            ("ApplySettings", "maxmemory-policy allkeys-lru", "local", True), ("ChangeUser", "boss", "local", True),
        ]  # fmt: skip


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_unknown_outcome_leaves_an_event(tmp_path: Path, role: str) -> None:
    options = ("--fsync", "os", "--outcome-timeout-ms", "500", *KEEPS_CLIENTS)
    with ClusterProcesses(tmp_path, 2, *options, *DEFAULT_ELECTION_TIMEOUT) as pair:
        node, other = (pair.leader(), pair.followers()[0])[:: 1 if role == "leader" else -1]
        client = node.client()
        client.set("k", "v")
        other.pause()
        with pytest.raises(redis.ResponseError, match="UNKNOWN"):
            client.flushall()
        [event] = node.wait_for_events("audit")
        assert (event["command"], event["outcome"], event["index"]) == ("FLUSHALL", "unknown", None)
        assert event["after_index"]


@pytest.mark.parametrize("role", ["leader", "follower"])
@pytest.mark.parametrize("route", ["multi", "watch", "txn"])
def test_unknown_outcome_of_many_small_deletions_leaves_an_event(tmp_path: Path, role: str, route: str) -> None:
    options = ("--fsync", "os", "--outcome-timeout-ms", "500", *KEEPS_CLIENTS)
    with ClusterProcesses(tmp_path, 2, *options, *DEFAULT_ELECTION_TIMEOUT) as pair:
        node, other = (pair.leader(), pair.followers()[0])[:: 1 if role == "leader" else -1]
        halves = [["DEL", *MANY[first::2]] for first in (0, 1)]
        pipeline = node.client().pipeline()
        node.client().set("k", "v")
        if route == "watch":
            pipeline.watch("w")
            pipeline.multi()
        for args in halves:
            pipeline.execute_command(*args)
        txn = kv_pb2.TxnRequest(success=[kv_pb2.Command(args=encoded(args)) for args in halves])
        other.pause()
        with pytest.raises((redis.ResponseError, grpc.RpcError)):
            stub_at(node).Txn(txn) if route == "txn" else pipeline.execute()
        [event] = node.wait_for_events("audit")
        assert (event["command"], event["outcome"], event["index"]) == ("DEL", "unknown", None)


def test_each_shard_reports_to_the_node_of_the_client(tmp_path: Path) -> None:
    with ShardProcesses(tmp_path, 2, 2, SECRET) as shards:
        assert {"PrepareShards", "PlanShards"} == {
            line["command"] for each in shards.nodes() for line in events_of(each) if line["index"]
        }
        node = shards[1].followers()[0]
        add_intern(node)
        client, key = intern_at(node), shards.key_on(0)
        with recorded(node, [each for each in shards.nodes() if each is not node]) as found:
            client.execute_command("FLUSHALL")
            client.execute_command("FUNCTION", "LOAD", LIBRARY)
            client.execute_command("DEL", *[key] * MANY_KEYS)
            client.execute_command("EVAL", "return redis.call('DEL', unpack(ARGV))", 1, key, *[key] * MANY_KEYS)
            client.execute_command("CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
        assert sorted((line["command"], line["shard"]) for line in found) == [
            ("CONFIG SET", 1), ("DEL", 0), ("DEL", 0), ("FLUSHALL", 0), ("FLUSHALL", 1), ("FUNCTION LOAD", 0),
            ("FUNCTION LOAD", 1),
        ]  # fmt: skip
        assert all(line["user"] == "intern" and line["index"] for line in found)


@pytest.mark.parametrize("form", ["json", "text"])
def test_flood_is_counted_and_hides_no_other_event(tmp_path: Path, form: str) -> None:
    users = tmp_path / "users.acl"
    users.write_text(f"user default on nopass ~* &* +@all\nuser intern on >{PASSWORD} ~* &* +@all\n")
    with NodeProcess(tmp_path, "--fsync", "os", "--aclfile", str(users)) as node:
        until(lambda: events_of(node), "the file")
        assert [line["command"] for line in events_of(node)] == ["LoadUsers"]
        port = node.addresses["resp"][1]
        assert node.stop() == 0
        node.add_options("--log-format", form, "--log-level", "error", "--resp-addr", f"127.0.0.1:{port}")
        node.log_path.write_text("")
        node.launch()
        node.addresses["resp"] = "127.0.0.1", port

        def is_serving() -> bool:
            with suppress(redis.RedisError):
                return bool(node.client().set("k", "v"))
            return False

        until(is_serving, "the node")
        flood = node.client().pipeline(transaction=False)
        for _ in range(10 * LINES_MAX):
            flood.flushdb()
        flood.execute()
        client = intern_at(node)
        client.execute_command("FLUSHDB")
        client.execute_command("ACL", "LOAD")
        client.execute_command("DEL", b"\nforged\x1b[2J\xff" * 1000, *MANY)
        assert node.stop() == 0
    lines = node.log_path.read_text().splitlines()
    assert all(line.isprintable() and len(line) < 2000 and "audit" in line for line in lines)
    assert sum("intern" in line for line in lines) == 3
    if form == "json":
        written = sum(line["user"] == "default" for line in events_of(node))
        dropped = sum(line["count"] for line in map(json.loads, lines) if line.get("dropped") == "audit")
        assert (written + dropped, dropped > 0) == (10 * LINES_MAX, True)


def test_events_that_nobody_reads_are_kept_before_other_lines_or_counted() -> None:
    reading, writing = os.pipe()
    stream = LogStream(writing)
    logs.configure(node="n1", level="debug", form="json", stream=cast("TextIO", stream))
    sent, lines = 4000, []
    try:
        while not stream.lines_dropped:
            logs.Log("test").debug(logs.Event.KEYS_EXPIRED, text="x" * 1000)
        for number in range(sent):
            fields = {"command": "FLUSHALL", "user": f"u{number}", "address": "", "shard": 0, "index": number}
            logs.log_audit({**fields, "arguments": "x" * 1000})
        with open(reading) as pipe:
            while not lines or lines[-1]["event"] != "log_lines_dropped":
                lines.append(json.loads(pipe.readline()))
    finally:
        logs.configure(node="", level="warning", form="json")
    written = sum(line["event"] == "audit" for line in lines)
    assert (written > sent / 2, written + lines[-1]["audit_lines"]) == (True, sent)
