"""The examples of docs/guides/grpc-clients.md apply a write once, in order and in their own cluster."""

import os
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import grpc
import pytest

from clients.tests.proxies import Lost, Proxy
from kvservice.errors import OutOfMemory, Overloaded
from redan.kv.v1 import kv_pb2
from tests.harness.cluster_processes import ClusterProcesses, free_ports
from tests.harness.process import ROOT, TIMEOUT_S

BLOCKS = dict(block.split("\n", 1) for block in (ROOT / "docs/guides/grpc-clients.md").read_text().split("```")[1::2])
NODE_MODULES = ROOT / "build" / "clients" / "node" / "node_modules"
LOST_CALL = ["UNAVAILABLE", "DEADLINE_EXCEEDED", "CANCELLED", "INTERNAL", "UNKNOWN"]
"""How proxies and gRPC libraries end a call whose node has died."""
LOST_COMMAND = kv_pb2.CommandError(reason="LEADERSHIP_LOST", outcome=kv_pb2.OUTCOME_UNKNOWN)


def disturbing(refusal):
    """Lose an Increment's response with each code in turn and then refuse it; fail a pipeline's second command once."""
    codes, refusals, batches = [grpc.StatusCode[name] for name in LOST_CALL], [refusal], []

    def on_write(request, forward):
        if isinstance(request, kv_pb2.PipelineRequest):
            batches.append(request)
            if len(batches) == 1:
                response = kv_pb2.PipelineResponse.FromString(forward())
                response.values[1].error.CopyFrom(LOST_COMMAND)
                return response.SerializeToString()
        elif codes:
            forward()
            raise Lost(codes.pop())
        elif refusals:
            raise refusals.pop()
        return forward()

    return on_write


def run_example(folder, refusal, *command):
    """Return the example's process, and the writes that it has sent."""
    (folder / "proto").symlink_to(ROOT / "proto")
    environment = {**os.environ, "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
    subprocess.run(BLOCKS["sh"], shell=True, cwd=folder, env=environment, check=True, timeout=TIMEOUT_S)
    with (
        ClusterProcesses(folder / "ours", 1) as ours,
        ClusterProcesses(folder / "theirs", 1) as theirs,
        closing(Proxy()) as proxy,
    ):
        proxy.target, proxy.on_write = ours["n1"].grpc_endpoint, disturbing(refusal)
        dead, other = f"127.0.0.1:{free_ports(1)[0]}", theirs["n1"].grpc_endpoint
        addresses = [dead, *[proxy.address] * (len(LOST_CALL) + 1), other, proxy.address]
        ran = subprocess.run([*command, *addresses], cwd=folder, capture_output=True, text=True, timeout=TIMEOUT_S)
        assert theirs["n1"].client().dbsize() == 0
    return ran, proxy.writes


def have_ages(writes):
    return [write.request_age.ToNanoseconds() > 0 for write in writes if getattr(write, "key", b"") == b"visits"]


def run_python_example(folder, refusal):
    (folder / "example.py").write_text(BLOCKS["python"])
    return run_example(folder, refusal, sys.executable, "example.py")


def run_nodejs_example(folder, refusal):
    if not NODE_MODULES.exists():
        pytest.skip("run make clients")
    (folder / "node_modules").symlink_to(NODE_MODULES)
    (folder / "example.mjs").write_text(BLOCKS["js"])
    return run_example(folder, refusal, "node", "example.mjs")


def test_python_grpc_example_applies_retried_writes_once_and_in_order(tmp_path):
    ran, writes = run_python_example(tmp_path, Overloaded("too many calls"))
    assert (ran.returncode, ran.stdout.split()) == (0, ["1", "1", "2", "5000000", "rejected"]), ran.stderr
    assert (tmp_path / "redan" / "kv" / "v1" / "kv_pb2_grpc.py").exists()
    assert have_ages(writes)[:3] == [False, True, True]
    first, again, *_ = (write for write in writes if isinstance(write, kv_pb2.PipelineRequest))
    assert (first.ordered, again.ordered, again.HasField("request_age")) == (True, True, True)
    assert list(again.commands) == first.commands[1:]


def test_nodejs_grpc_example_applies_retried_write_once(tmp_path):
    ran, writes = run_nodejs_example(tmp_path, Overloaded("too many calls"))
    assert (ran.returncode, ran.stdout.split()) == (0, ["1", "5000000"]), ran.stderr
    assert have_ages(writes)[:3] == [False, True, True]


@pytest.mark.nightly
@pytest.mark.parametrize("run", [run_python_example, run_nodejs_example])
def test_grpc_example_does_not_retry_write_that_was_refused_for_lack_of_memory(tmp_path, run):
    ran, _ = run(tmp_path, OutOfMemory())
    assert (ran.stdout, "RESOURCE_EXHAUSTED" in ran.stderr) == ("", True)
