"""A node that cannot open another file still answers the clients that are connected."""

import resource
from contextlib import closing
from http.client import HTTPConnection

from kvservice.node.commands.registry import TABLE
from tests.harness.oracle import Connection
from tests.harness.process import TIMEOUT_S, NodeProcess
from tests.kvservice.commands.strategies import EVERY_COMMAND, whole_pool_of

LEFT_OUT = {"shutdown", "quit", "monitor", "sync", "save", "bgsave", "bgrewriteaof"}
"""These end the conversation, or exist to write a file."""
FIRST_USES = [
    "INFO everything",
    "CONFIG GET *",
    "EVAL return(cjson.encode({redis.call('INFO')})) 0",
    'JSON.SET boat $ {"text":"sailing"}',
    "FT.CREATE boats ON JSON SCHEMA $.text AS text TEXT",
    "FT.SEARCH boats sailed",
    "FT.INFO boats",
]
ROUTES = ("/metrics", "/readyz", "/livez", "/v1/cluster", "/v1/keys", "/openapi.json")


def test_commands_and_routes_work_without_a_free_file_descriptor(tmp_path, monkeypatch):
    # A forked node has modules that a real one would have to import.
    monkeypatch.setenv("TEST_FORK_NODES", "no")
    names = [spec.name for spec in TABLE.with_subcommands() if spec.name not in LEFT_OUT]
    calls = [line.replace("|", " ").encode().split() for line in (*FIRST_USES, *names)]
    calls += [whole_pool_of(name)[-1] for name in EVERY_COMMAND if not TABLE.find(name.encode()).blocking]
    with (
        NodeProcess(tmp_path) as node,
        node.connect() as socket,
        closing(HTTPConnection(*node.addresses["admin"], timeout=TIMEOUT_S)) as http,
    ):

        def status_of(route):
            http.request("GET", route)
            response = http.getresponse()
            response.read()
            return response.status

        connection = Connection(socket)
        assert (connection.send([[b"PING"]]), status_of("/livez")) == ([b"+PONG\r\n"], 200)
        resource.prlimit(node.pid, resource.RLIMIT_NOFILE, (3, 3))
        failed = [route for route in ROUTES if status_of(route) != 200]
        failed += [call for call in calls if b"internal error" in connection.send([call, [b"RESET"]])[0]]
        assert failed == []
        assert [line for line in node.events() if line["event"] in ("command_defect", "defect_found")] == []
