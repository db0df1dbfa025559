"""Nodes that the test harness forks have their own identities and exit codes, like separately started ones."""

from __future__ import annotations

import os
import signal
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.harness import fork_server
from tests.harness.process import NodeProcess


@pytest.mark.parametrize("name", ["PYTHONPATH", "LD_PRELOAD", "TEST_FORK_NODES"])
def test_harness_does_not_fork_node_when_environment_affects_interpreter(name):
    assert not fork_server.can_fork({**os.environ, name: "no"})


def test_forked_test_nodes_have_their_own_settings_ids_and_exit_codes(tmp_path: Path):
    with ExitStack() as stack:
        nodes = []
        # One more than there are servers, so that two nodes come from the same one.
        for number in range(fork_server.SERVERS + 1):
            (tmp_path / str(number)).mkdir()
            node = NodeProcess(tmp_path / str(number))
            node.environment["REDAN_DATABASES"] = str(number + 1)
            nodes.append(stack.enter_context(node))
        clients = [stack.enter_context(node.client()) for node in nodes]
        assert [client.config_get("databases")["databases"] for client in clients] == ["1", "2", "3", "4"]
        infos = [client.info("server") for client in clients]
        assert [info["process_id"] for info in infos] == [node.pid for node in nodes]
        assert len({info["run_id"] for info in infos}) == len(nodes)
        nodes[0].kill()
        assert (nodes[0].wait(), nodes[1].stop()) == (-signal.SIGKILL, 0)
