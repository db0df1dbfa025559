"""Backups of real nodes under writes, through a failover and after kill -9, and restores from them."""

from __future__ import annotations

import copy
import json
import os
import random
import re
import shutil
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from multiprocessing.connection import wait
from pathlib import Path
from typing import Any, NamedTuple
from urllib.request import urlopen

import grpc
import pytest
import redis

from kvservice.backup.archive import PART_BYTES
from kvservice.backup.times import format_time
from redan.kv.v1 import kv_pb2, kv_pb2_grpc
from tests.harness.backups import back_up, endpoint_of, listed, redan, redan_running, restored, until_said
from tests.harness.certificates import authority, certificate
from tests.harness.cluster_processes import ClusterNode, ClusterProcesses, free_ports, store
from tests.harness.manual import section
from tests.harness.process import TIMEOUT_S, NodeProcess
from tests.harness.sizes import first_in_ci
from tests.harness.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400)]

CALM = ("--election-timeout-ms", "3000")
"""A busy machine must not cause an election."""
State = dict[tuple[int, bytes], Any]


class Step(NamedTuple):
    log_index: int
    time_ms: int
    state: State


class Model:
    """Writes commands one at a time, and records the expected state after each. Every command changes the state."""

    def __init__(self) -> None:
        self.steps: list[Step] = []
        self._state: State = {}
        self._rng = random.Random(27)

    def write(self, leader: NodeProcess, count: int) -> None:
        with grpc.insecure_channel(endpoint_of(leader)) as channel:
            for _ in range(count):
                database = self._rng.choice((0, 3))
                request = kv_pb2.ExecuteRequest(args=self._command(database), database=database)
                index = kv_pb2_grpc.KVServiceStub(channel).Execute(request, timeout=TIMEOUT_S).header.index
                self.steps.append(Step(index, time.time_ns() // 1_000_000, copy.deepcopy(self._state)))
                until(lambda: time.time_ns() // 1_000_000 > self.steps[-1].time_ms, "the next millisecond")

    def _command(self, database: int) -> list[bytes]:
        name = self._rng.choice(b"SET INCR RPUSH SADD HSET ZADD".split())
        key, value = b"%s:%d" % (name, self._rng.randrange(3)), b"%d" % len(self.steps)
        state, place = self._state, (database, key)
        if place in state and self._rng.random() < 0.2:
            del state[place]
            return [b"DEL", key]
        if name == b"INCR":
            state[place] = b"%d" % (int(state.get(place, 0)) + 1)
            return [name, key]
        state[place] = value if name == b"SET" else [*state.get(place, []), value]
        return [name, key, value, value] if name in (b"HSET", b"ZADD") else [name, key, value]


def state_of(node: NodeProcess) -> State:
    state: State = {}
    for database in (0, 3):
        with redis.Redis(port=node.addresses["resp"][1], db=database) as client:
            for key in client.scan_iter(count=20_000):
                match client.type(key):
                    case b"string":
                        state[database, key] = client.get(key)
                    case b"list":
                        state[database, key] = client.lrange(key, 0, -1)
                    case b"zset":
                        state[database, key] = client.zrange(key, 0, -1)
                    case kind:
                        members = client.smembers(key) if kind == b"set" else client.hvals(key)
                        state[database, key] = sorted(members, key=int)
    return state


def known_backups(node: NodeProcess) -> Any:
    with urlopen(f"http://{endpoint_of(node, 'admin')}/v1/backups", timeout=TIMEOUT_S) as response:
        return json.load(response)["backups"]


def test_point_in_time_restore_gives_expected_data_from_backup_taken_across_failover(tmp_path: Path) -> None:
    model, target, output = Model(), tmp_path / "target", tmp_path / "follow.log"
    with ClusterProcesses(tmp_path, 3, *CALM) as cluster:
        leader = cluster.leader()
        command = ("backup", target, "--endpoint", leader.grpc_endpoint)
        with redan_running(output, *command, "--follow", "--interval", "100ms") as following:
            until(lambda: model.write(leader, 5) or "following" in output.read_text(), output.read_text)
            first = len(model.steps)
            with redan_running(tmp_path / "once.log", *command, "--from-follower") as once:
                until(lambda: model.write(leader, 5) or once.poll() is not None, "the second backup")
            assert (once.returncode, "(follower, " in (tmp_path / "once.log").read_text()) == (0, True)
            model.write(leader, 50)
            failover = len(model.steps)
            leader.kill()
            successor = cluster.leader()
            model.write(successor, 50)
            cluster.ctl("remove", leader.name)
            model.write(successor, 50)
            until_said(output, "(?s)following.*trying again.*following")
            model.write(successor, 1)
            following.terminate()
            assert following.wait(TIMEOUT_S) == 0, output.read_text()
        found = listed(target)
        cluster.until_all_applied()
        for node in cluster.running():
            known = {(backup["entry"], backup["bytes"]) for backup in known_backups(node)}
            assert known == {(snapshot["index"], snapshot["bytes"]) for snapshot in found["snapshots"]}
    assert (len(found["snapshots"]), len(found["restorable"]), found["gaps"]) == (2, 1, [])
    rng = random.Random(20)
    steps = rng.sample(model.steps[first:failover], 10) + rng.sample(model.steps[failover:], 10)
    for number, step in enumerate(steps):
        moment = ("--to-index", step.log_index) if number % 2 else ("--to-time", format_time(step.time_ms))
        with restored(target, tmp_path / f"restored{number}", *moment) as node:
            assert state_of(node) == step.state, moment
        shutil.rmtree(node.data_dir)
    with restored(target, tmp_path / "latest") as node:
        assert state_of(node) == model.steps[-1].state
        assert known_backups(node) == []


@pytest.mark.nightly
def test_restored_cluster_has_new_id_and_accepts_nodes_with_old_names(tmp_path: Path) -> None:
    target = tmp_path / "target"
    with ClusterProcesses(tmp_path / "old", 3, *CALM) as old:
        survivor = old.leader()
        store(survivor.client(), "city", "Riga")
        old_id = survivor.status().cluster_id
        for node in old.followers():
            node.kill()
        old.until(lambda: bool(survivor.status().not_ready), "the loss of the majority")
        assert "--stale takes what it has" in back_up(target, survivor, "--timeout", "1s", code=1)
        assert not target.exists()
        back_up(target, survivor, "--stale")
    new = ClusterProcesses(tmp_path / "new", 1, *CALM)
    new.nodes = {"n2": (founder := ClusterNode("n2", new.folder / "n2", free_ports(1)[0], *CALM))}
    redan("restore", target, "--data-dir", founder.data_dir, "--name", "n2")
    redan("verify", founder.data_dir)
    with new:
        assert founder.status().cluster_id != old_id
        assert f"holds backups of the cluster {old_id}" in back_up(target, founder, code=2)
        for name in ("n1", "n3"):
            new.joining(name).start()
        addresses = {node.peer_address for node in new.running()}
        new.until(lambda: {one.peer_address for one in new["n3"].status().members} == addresses, "all addresses")
        new.until_all_applied()
        founder.kill()
        store(new.leader().client(), "river", "Daugava")
        assert founder.start().client().mget("city", "river") == [b"Riga", b"Daugava"]


@contextmanager
def stalling(node: NodeProcess, bytes_max: int) -> Iterator[str]:
    """Yield the endpoint of a proxy to a node. Each connection stalls after ``bytes_max`` bytes."""

    def relay(client: socket.socket) -> None:
        left = bytes_max
        with client, node.connect("grpc") as server, suppress(OSError):
            while ready := wait([client, server] if left > 0 else [client], TIMEOUT_S):
                if not (content := ready[0].recv(1 << 16)):
                    return
                (server if ready[0] is client else client).sendall(content)
                left -= len(content)

    def accept() -> None:
        with suppress(OSError):
            while True:
                threading.Thread(target=relay, args=(listener.accept()[0],), daemon=True).start()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=accept, daemon=True).start()
        yield f"127.0.0.1:{listener.getsockname()[1]}"
        listener.shutdown(socket.SHUT_RDWR)


@pytest.mark.parametrize("front", first_in_ci(["yes", "no"]))
def test_killed_backup_resumes_after_its_last_complete_part(tmp_path: Path, front: str) -> None:
    target, late = tmp_path / "target", tmp_path / "late"
    values = {f"key{number}": os.urandom(1 << 20) for number in range(14)}
    with NodeProcess(tmp_path, "--grpc-front", front, "--grpc-max-message-bytes", "64kb") as node:
        client = node.client()
        client.mset(values)
        with (
            stalling(node, PART_BYTES * 3 // 2) as endpoint,
            redan_running(tmp_path / "killed.log", "backup", target, "--endpoint", endpoint),
        ):
            [part] = until(lambda: list(target.glob("snapshots/*/*.part")), "the first part")
        inode = part.stat().st_ino
        shutil.copytree(target, late)
        damaged = shutil.copytree(target, tmp_path / "damaged")
        (damaged / part.relative_to(target)).write_bytes(bytes(PART_BYTES))
        assert "at 0 bytes" in back_up(damaged, node)
        redan("backups", "verify", damaged)
        assert "no finished backup" in redan("restore", target, "--data-dir", tmp_path / "new", code=2)
        values["longer than a message"] = os.urandom(300_000)
        client.set("longer than a message", values["longer than a message"])
        assert "resuming the snapshot" in back_up(target, node)
        assert part.stat().st_ino == inode
        for _ in range(2):
            client.incr("count")
            client.save()
        assert "a new one is taken" in back_up(late, node)
        assert listed(late)["unfinished"] == []
    with restored(target, tmp_path / "new") as node:
        assert node.client().mget(values) == list(values.values())


def test_backup_reports_purged_log_entries_as_gap(tmp_path: Path) -> None:
    target = tmp_path / "target"
    with NodeProcess(tmp_path, "--wal-segment-bytes", "64kb") as node:
        client = node.client()
        back_up(target, node)
        allowed, pruned = (shutil.copytree(target, tmp_path / name) for name in ("allowed", "pruned"))
        oldest = min((node.data_dir / "wal").glob("0*"))
        for _ in range(6):
            client.set("large", bytes(40_000))
            client.save()
        until(lambda: not oldest.exists(), "the purge of the log")
        assert "gap: no node has all of entries" in back_up(target, node, code=4)
        assert "gap: no node has all of entries" in back_up(allowed, node, "--allow-gaps")
        back_up(pruned, node, "--keep", "1")
        assert (len(listed(allowed)["gaps"]), listed(pruned)["gaps"]) == (1, [])
        [gap] = listed(target)["gaps"]
        assert "were never archived" in redan("backups", "log", target, "--from", gap["last_index"], code=4)
        redan("backups", "log", target, "--from", gap["last_index"] + 1)
        assert "were never archived" in redan("backups", "verify", target)
        arguments = ("restore", target, "--data-dir", tmp_path / "new", "--to-index")
        assert "in a gap" in redan(*arguments, gap["first_index"], code=2)
        redan(*arguments, gap["last_index"])
        assert "gap" not in back_up(target, node, "--keep", "2").replace(str(target), "")
    found = listed(target)
    assert (len(found["snapshots"]), len(found["restorable"]), found["gaps"]) == (2, 1, [])


@pytest.mark.nightly
def test_continuous_backup_takes_snapshots_and_retries_while_target_is_unavailable(tmp_path: Path) -> None:
    target, output = tmp_path / "target", tmp_path / "follow.log"
    (tmp_path / "volume").mkdir()
    target.symlink_to("volume")

    def point_to(name: str) -> None:
        (tmp_path / "link").symlink_to(name)
        (tmp_path / "link").replace(target)

    options = ("--follow", "--interval", "50ms", "--snapshot-every", "200ms", "--keep", 2)
    with (
        NodeProcess(tmp_path) as node,
        redan_running(output, "backup", target, "--endpoint", endpoint_of(node), *options) as following,
    ):
        until_said(output, "removed the snapshot")
        point_to(output.name)
        until_said(output, "trying again")
        node.client().set("meanwhile", "written")
        point_to("volume")
        until_said(output, "(?s)trying again.*following")
        following.terminate()
        assert following.wait(TIMEOUT_S) == 0, output.read_text()
    assert len(listed(target)["snapshots"]) == 2
    with restored(target, tmp_path / "new") as node:
        assert node.client().get("meanwhile") == b"written"


@pytest.mark.nightly
def test_continuous_backup_starts_over_when_target_directory_is_removed(tmp_path: Path) -> None:
    target, output = tmp_path / "target", tmp_path / "follow.log"
    with (
        NodeProcess(tmp_path) as node,
        redan_running(output, "backup", target, "--endpoint", endpoint_of(node), "--follow", "--interval", "50ms"),
    ):
        until_said(output, "following")
        until(lambda: listed(target)["log_bytes"], "the entry that records the backup")
        last_index = listed(target)["restorable"][0]["last_index"]
        until(lambda: json.loads((target / "archive.json").read_text())["archived_index"] == last_index, "an idle run")
        target.rename(tmp_path / "away")
        until_said(output, "(?s)following.*restorable")
    redan("backups", "verify", target)


@pytest.mark.nightly
def test_backup_walkthrough_in_manual_produces_documented_output(tmp_path: Path) -> None:
    page = section("docs/guides/backup.md", "Undo a mistake")
    steps = re.findall(r"^\$ (.*)\n((?:[^$`].*\n)*)", page, re.MULTILINE)
    assert len(steps) >= 8
    environment = {**os.environ, "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"}

    def general(text: str) -> str:
        """Leave out identities, times, ports, sizes and paths."""
        return re.sub(r"[0-9a-f]{16,}|\d{4}-\S+Z|:\d{4,5}|[\d.]+ (bytes|kB)|/\S+", "…", text)

    with NodeProcess(tmp_path) as node:
        for command, shown in steps:
            if command.startswith("redan serve "):
                assert node.stop() == 0
                node.data_dir = tmp_path / command.split("--data-dir ")[1].split()[0]
                node.start()
                continue
            environment["REDANCTL_ENDPOINT"] = endpoint_of(node)
            said = subprocess.check_output(
                command, shell=True, cwd=tmp_path, env=environment, text=True, timeout=TIMEOUT_S
            )
            assert general(said) == general(shown), command


def test_backup_rejects_node_rolled_back_to_older_copy_of_its_disk(tmp_path: Path) -> None:
    target, node = tmp_path / "target", NodeProcess(tmp_path)
    node.start().stop()
    shutil.copytree(node.data_dir, tmp_path / "copy" / "data")
    with node:
        node.client().set("history", "first")
        back_up(target, node)
    with NodeProcess(tmp_path / "copy") as other:
        for _ in range(10):
            other.client().set("history", "second")
        assert "log differs" in back_up(target, other, code=2)


def test_backup_made_with_full_permissions_restores_users_but_not_blocked_clients(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    target, signer = tmp_path / "target", authority(tmp_path, "ca")
    cert, key, ca = map(str, certificate(tmp_path, "node", signer)[:3])
    tls = ("--grpc-tls-addr", "127.0.0.1:0", "--tls-cert", cert, "--tls-key", key, "--tls-ca", ca)
    monkeypatch.setenv("REDANCTL_PASSWORD", "secret-word")
    with NodeProcess(tmp_path, *tls) as node, node.connect() as waiting:
        client = node.client()
        client.execute_command("ACL SETUSER", "app", "on", ">secret-word", "+@all", "~app:*", "&*")
        client.execute_command("ACL SETUSER", "admin", "on", ">secret-word", "+@all", "~*", "&*")
        client.set("session", "open", pxat=4_000_000_000_000)
        waiting.sendall(b"BLPOP jobs 0\r\n")
        until(lambda: client.info("clients")["blocked_clients"], "a client that waits")
        assert "needs a user with the rules +@all ~* &*" in back_up(target, node, "--user", "app", code=1)
        assert "invalid username-password" in back_up(target, node, "--user", "nobody", code=1)
        assert not target.exists()
        node.addresses["grpc"] = node.addresses["grpc_tls"]
        back_up(target, node, "--user", "admin", "--cacert", ca, "--cert", cert, "--key", key)
    redan("restore", target, "--data-dir", tmp_path / "new" / "data", "--name", "other")
    with NodeProcess(tmp_path / "new", "--name", "other") as node:
        client = node.client()
        client.rpush("jobs", "first")
        assert client.lrange("jobs", 0, -1) == [b"first"]
        assert client.acl_users() == ["admin", "app", "default"]
        assert client.pexpiretime("session") == 4_000_000_000_000
