"""A node answers PING and INFO while it works through many commands of which none is long."""

from contextlib import ExitStack

import pytest

from kvservice.protocol.encoding import encode_commands
from tests.harness.cluster_processes import ClusterProcesses

CLIENTS, DEPTH, ELEMENTS = 60, 3, 500_000
PROBES_MAX = 10_000


@pytest.fixture(scope="module", params=[1, 3], ids="{} nodes".format)
def cluster(request, tmp_path_factory):
    with ClusterProcesses(tmp_path_factory.mktemp("many"), request.param, "--election-timeout-ms", "1800") as nodes:
        client = nodes.leader().client()
        for first in range(0, ELEMENTS, 10_000):
            client.rpush("jobs", *(f"job-{number:08}" for number in range(first, first + 10_000)))
        nodes.until_all_applied()
        yield nodes


@pytest.mark.parametrize(
    ("command", "reply"), [("LPOS jobs job-99999999", b"$-1\r\n"), ("LREM jobs 1 job-99999999", b":0\r\n")]
)
def test_ping_and_info_are_answered_between_many_searches_of_a_long_list(cluster, command, reply):
    node, counted = cluster.running()[-1], f"cmdstat_{command.split()[0].lower()}"
    with ExitStack() as stack, node.client() as probe:
        clients = [stack.enter_context(node.connect()) for _ in range(CLIENTS)]
        for client in clients:
            client.sendall(b"PING\r\n")
            assert client.recv(100) == b"+PONG\r\n"
        node.pause()
        for client in clients:
            client.sendall(encode_commands([command.encode().split()] * DEPTH))
        node.resume()
        counts = {0}
        for _ in range(PROBES_MAX):
            assert probe.ping()
            counts.add(probe.info("commandstats").get(counted, {}).get("calls", 0))
            if CLIENTS * DEPTH in counts:
                break
        assert len(counts - {0, CLIENTS * DEPTH}) >= 4
        for client in clients:
            assert client.makefile("rb").read(len(reply) * DEPTH) == reply * DEPTH
