"""A bit flips in the last write of a killed node, which no later frame records as durable."""

from __future__ import annotations

from pathlib import Path

import pytest

from persistence.disk import RealDisk
from persistence.log_reading import read_log
from persistence.record import FRAME_HEADER, FRAME_HEADER_BYTES
from tests.harness.cluster_processes import ClusterProcesses, store
from tests.harness.process import NodeProcess
from tests.harness.waiting import until

VALUE = b"paid-in-full"


def damage_write(node: NodeProcess) -> None:
    """Flip a bit of the value, and remove what followed it, as if the node had been killed right after the write."""
    [(path, offset, _)] = [found for found in read_log(node.data_dir / "wal", RealDisk()) if VALUE in found[2].body]
    content = path.read_bytes()
    end = offset + FRAME_HEADER_BYTES + FRAME_HEADER.unpack_from(content, offset)[1]
    path.write_bytes(content[:end].replace(VALUE, b"q" + VALUE[1:]).ljust(len(content), b"\0"))


def test_single_node_with_damaged_last_write_refuses_to_start_and_restore_names_the_loss(tmp_path: Path) -> None:
    node = NodeProcess(tmp_path)
    with node, node.client() as client:
        assert client.set("order", "new")
        assert client.set("order", VALUE)
    damage_write(node)
    with pytest.raises(RuntimeError, match=r"(?s)ended with 3.*a crash cannot have left it so"):
        node.start().kill()
    code, *said = node.redan("restore", str(node.data_dir), "--data-dir", str(tmp_path / "new"))
    assert (code, "damaged or missing after entry" in "".join(said)) == (3, True)


def test_member_with_damaged_last_write_is_repaired_from_the_others(tmp_path: Path) -> None:
    with ClusterProcesses(tmp_path, 3) as cluster:
        with cluster.leader().client() as client:
            store(client, "order", VALUE)
        member = cluster.followers()[0]
        until(lambda: any(VALUE in path.read_bytes() for path in member.data_dir.glob("wal/*.wal")), "the write")
        member.kill()
        damage_write(member)
        member.start()
        cluster.until_settled()
        with member.client() as client:
            assert client.get("order") == VALUE
        assert "damage_set_aside" in [line["event"] for line in member.events()]
