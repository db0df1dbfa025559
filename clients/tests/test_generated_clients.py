"""The examples of docs/guides/grpc-clients.md apply a write once, although its first responses are lost."""

import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import grpc
import pytest
from grpc_status import rpc_status

from kvservice.errors import OutOfMemory, Overloaded
from kvservice.grpc.status import status_of
from tests.harness.cluster_processes import free_ports
from tests.harness.process import ROOT, TIMEOUT_S, NodeProcess

BLOCKS = dict(block.split("\n", 1) for block in (ROOT / "docs/guides/grpc-clients.md").read_text().split("```")[1::2])
NODE_MODULES = ROOT / "build" / "clients" / "node" / "node_modules"
LOST_CALL = ["UNAVAILABLE", "DEADLINE_EXCEEDED", "CANCELLED", "INTERNAL", "UNKNOWN"]
"""How proxies and gRPC libraries end a call whose node has died."""


@contextmanager
def losing_responses(address, refusal):
    """Yield the address of a proxy that forwards Increment and fails with each code in turn, and then refuses it."""
    codes = [grpc.StatusCode[name] for name in LOST_CALL]
    with grpc.insecure_channel(address) as channel, ThreadPoolExecutor(1) as threads:

        def increment(request, context):
            if not codes:
                context.abort_with_status(rpc_status.to_status(status_of(refusal)))
            channel.unary_unary("/redan.kv.v1.KVService/Increment")(request, timeout=TIMEOUT_S)
            context.abort(codes.pop(), "the response is lost")

        handlers = {"Increment": grpc.unary_unary_rpc_method_handler(increment)}
        proxy = grpc.server(threads, [grpc.method_handlers_generic_handler("redan.kv.v1.KVService", handlers)])
        port = proxy.add_insecure_port("127.0.0.1:0")
        proxy.start()
        try:
            yield f"127.0.0.1:{port}"
        finally:
            proxy.stop(0).wait()


def run_example(folder, refusal, *command):
    (folder / "proto").symlink_to(ROOT / "proto")
    environment = {**os.environ, "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
    subprocess.run(BLOCKS["sh"], shell=True, cwd=folder, env=environment, check=True, timeout=TIMEOUT_S)
    with NodeProcess(folder) as node:
        address = "{}:{}".format(*node.addresses["grpc"])
        with losing_responses(address, refusal) as proxy:
            addresses = [f"127.0.0.1:{free_ports(1)[0]}", *[proxy] * (len(LOST_CALL) + 1), address]
            return subprocess.run([*command, *addresses], cwd=folder, capture_output=True, text=True, timeout=TIMEOUT_S)


def run_python_example(folder, refusal):
    (folder / "example.py").write_text(BLOCKS["python"])
    return run_example(folder, refusal, sys.executable, "example.py")


def run_nodejs_example(folder, refusal, keeps_case="true"):
    if not NODE_MODULES.exists():
        pytest.skip("run make clients")
    (folder / "node_modules").symlink_to(NODE_MODULES)
    (folder / "example.mjs").write_text(BLOCKS["js"].replace("keepCase: true", f"keepCase: {keeps_case}"))
    return run_example(folder, refusal, "node", "example.mjs")


def test_python_grpc_example_applies_retried_write_once(tmp_path):
    ran = run_python_example(tmp_path, Overloaded("too many calls"))
    assert (ran.returncode, ran.stdout.split()) == (0, ["1", "5000000", "rejected"]), ran.stderr
    assert (tmp_path / "redan" / "kv" / "v1" / "kv_pb2_grpc.py").exists()


@pytest.mark.parametrize(("keeps_case", "count"), [("true", 1), ("false", len(LOST_CALL) + 1)])
def test_nodejs_grpc_example_applies_retried_write_once_only_with_keep_case_option(tmp_path, keeps_case, count):
    ran = run_nodejs_example(tmp_path, Overloaded("too many calls"), keeps_case)
    assert (ran.returncode, ran.stdout.split()) == (0, [str(count), "5000000"]), ran.stderr


@pytest.mark.nightly
@pytest.mark.parametrize("run", [run_python_example, run_nodejs_example])
def test_grpc_example_does_not_retry_write_that_was_refused_for_lack_of_memory(tmp_path, run):
    ran = run(tmp_path, OutOfMemory())
    assert (ran.stdout, "RESOURCE_EXHAUSTED" in ran.stderr) == ("", True)
