"""The examples of docs/guides/grpc-clients.md apply a write once, although its first response is lost."""

import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import grpc
import pytest

from tests.harness.cluster_processes import free_ports
from tests.harness.process import ROOT, TIMEOUT_S, NodeProcess

BLOCKS = dict(block.split("\n", 1) for block in (ROOT / "docs/guides/grpc-clients.md").read_text().split("```")[1::2])
NODE_MODULES = ROOT / "build" / "clients" / "node" / "node_modules"


@contextmanager
def losing_responses(address):
    """Yield the address of a proxy that forwards Increment, and then fails as if the connection had broken."""
    with grpc.insecure_channel(address) as channel, ThreadPoolExecutor(1) as threads:

        def increment(request, context):
            channel.unary_unary("/redan.kv.v1.KVService/Increment")(request, timeout=TIMEOUT_S)
            context.abort(grpc.StatusCode.UNAVAILABLE, "the response is lost")

        handlers = {"Increment": grpc.unary_unary_rpc_method_handler(increment)}
        proxy = grpc.server(threads, [grpc.method_handlers_generic_handler("redan.kv.v1.KVService", handlers)])
        port = proxy.add_insecure_port("127.0.0.1:0")
        proxy.start()
        try:
            yield f"127.0.0.1:{port}"
        finally:
            proxy.stop(0).wait()


def run_example(folder, *command):
    (folder / "proto").symlink_to(ROOT / "proto")
    environment = {**os.environ, "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
    subprocess.run(BLOCKS["sh"], shell=True, cwd=folder, env=environment, check=True, timeout=TIMEOUT_S)
    with NodeProcess(folder) as node, losing_responses(address := "{}:{}".format(*node.addresses["grpc"])) as proxy:
        addresses = [f"127.0.0.1:{free_ports(1)[0]}", proxy, address]
        ran = subprocess.run([*command, *addresses], cwd=folder, capture_output=True, text=True, timeout=TIMEOUT_S)
    assert ran.returncode == 0, ran.stderr
    return ran.stdout.split()


def test_python_grpc_example_applies_retried_write_once(tmp_path):
    (tmp_path / "example.py").write_text(BLOCKS["python"])
    assert run_example(tmp_path, sys.executable, "example.py") == ["1", "5000000", "rejected"]
    assert (tmp_path / "redan" / "kv" / "v1" / "kv_pb2_grpc.py").exists()


@pytest.mark.skipif(not NODE_MODULES.exists(), reason="run make clients")
@pytest.mark.parametrize(("keeps_case", "count"), [("true", "1"), ("false", "2")])
def test_nodejs_grpc_example_applies_retried_write_once_only_with_keep_case_option(tmp_path, keeps_case, count):
    (tmp_path / "node_modules").symlink_to(NODE_MODULES)
    (tmp_path / "example.mjs").write_text(BLOCKS["js"].replace("keepCase: true", f"keepCase: {keeps_case}"))
    assert run_example(tmp_path, "node", "example.mjs") == [count, "5000000"]
