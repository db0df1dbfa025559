"""The protobuf sources: stale generated code is detected, and messages have the fields that clients rely on."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from redan.cluster.v1 import cluster_pb2
from redan.kv.v1 import kv_pb2
from redan.raft.v1 import raft_pb2

ROOT = Path(__file__).resolve().parent.parent
PROTO = ROOT / "proto"


@pytest.mark.nightly
def test_protobuf_check_detects_stale_missing_and_extra_generated_files(tmp_path: Path) -> None:
    copy = tmp_path / "proto"
    shutil.copytree(PROTO, copy)
    environment = {**os.environ, "PYTHON": sys.executable}

    def check() -> subprocess.CompletedProcess[str]:
        command = [str(copy / "generate.sh"), "--check"]
        return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=60, check=False)

    stubs = copy / "redan" / "kv" / "v1"
    with (stubs / "kv_pb2.pyi").open("a") as file:
        file.write("# edited\n")
    (stubs / "kv_pb2_grpc.py").unlink()
    (stubs / "old_pb2.py").write_text("")
    stale = check()
    assert stale.returncode == 1
    for name in ("kv_pb2.pyi", "kv_pb2_grpc.py", "old_pb2.py"):
        assert f"proto/redan/kv/v1/{name} is not what" in stale.stderr


def test_every_kv_service_response_has_header_field() -> None:
    for method in kv_pb2.DESCRIPTOR.services_by_name["KVService"].methods:
        header = method.output_type.fields_by_name["header"]
        assert header.number == 1, method.name
        assert header.message_type is kv_pb2.ResponseHeader.DESCRIPTOR


def test_grpc_write_requests_have_request_id_field() -> None:
    service = kv_pb2.DESCRIPTOR.services_by_name["KVService"]
    for name in ("Set", "Delete", "Expire", "Increment", "MultiSet", "Execute"):
        assert service.methods_by_name[name].input_type.fields_by_name["request_id"].number == 15, name
    assert "request_id" in kv_pb2.Command.DESCRIPTOR.fields_by_name


def test_every_grpc_data_request_has_database_field() -> None:
    for method in kv_pb2.DESCRIPTOR.services_by_name["KVService"].methods:
        # Leases and locks belong to the cluster.
        if not method.name.startswith(("Lease", "Lock", "Unlock")):
            assert "database" in method.input_type.fields_by_name, method.name


def test_raft_message_proto_has_group_and_term_fields() -> None:
    assert {"group", "term"} <= set(raft_pb2.Message.DESCRIPTOR.fields_by_name)
    assert set(cluster_pb2.Role.keys()) >= {"ROLE_LEADER", "ROLE_FOLLOWER", "ROLE_CANDIDATE", "ROLE_LEARNER"}
