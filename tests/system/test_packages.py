"""Third-party packages are used as their users would use them, on a follower whose leader is killed meanwhile.

The programs in ``packages`` first check what the manuals of their packages promise; a real redis-server passes the same
checks. Then they increment counters, and finally compare the stored values with the acknowledged writes.
"""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from shutil import which
from typing import Final

import pytest

from tests.harness.cluster_processes import ClusterProcesses
from tests.harness.process import ROOT

PROGRAMS: Final = Path(__file__).parent / "packages"
PACKAGES: Final = ROOT / "build" / "user-tools"
PYTHON: Final = PACKAGES / "venv" / "bin" / "python"
PYTHON_OF_ARQ: Final = PACKAGES / "arq" / "bin" / "python"
JARS: Final = PACKAGES / "jars"
JARS_OF_REDISSON: Final = PACKAGES / "clients" / "java"
CENTRIFUGE: Final = PACKAGES / "frameworks" / "centrifuge_broker"
DAPR: Final = PACKAGES / "frameworks" / "dapr_stores"
END_S: Final = 240
"""The time that a program may take to finish its work on a busy machine."""
ROUNDS: Final = 2
"""The number of rounds that each program does before the leader dies, and again afterwards."""
MANY_ROUNDS: Final = 20
"""The number of rounds for a program that runs alone."""

pytestmark = pytest.mark.timeout(420)


class Program:
    """A running program, which works until its standard input is closed."""

    def __init__(self, folder: Path, address: tuple[str, int], runtime: str, name: str, *arguments: str) -> None:
        self.name = " ".join([name, *arguments])
        jars = JARS_OF_REDISSON if name.startswith("Redisson") else JARS
        source = [] if name.endswith(".go") else [str(PROGRAMS / name)]  # A compiled program is its own runtime.
        self._output = folder / f"{self.name}.txt"
        with self._output.open("wb") as output:
            self.running = subprocess.Popen(
                [runtime, *source, address[0], str(address[1]), *arguments],
                stdin=subprocess.PIPE,
                stdout=output,
                stderr=output,
                env={**os.environ, "PACKAGES": str(PACKAGES), "CLASSPATH": f"{jars}/*"},
            )

    @property
    def said(self) -> str:
        """What it has printed."""
        return self._output.read_text()

    @property
    def rounds(self) -> int:
        """How many rounds it has done; raises AssertionError if it has ended."""
        assert self.running.poll() is None, f"{self.name} ended too early:\n{self.said}"
        return self.said.splitlines().count("round")

    def end(self) -> None:
        """Tell the program to finish, and assert that its check of the stored data passes."""
        self.running.communicate(timeout=END_S)
        assert self.running.returncode == 0, f"{self.name}:\n{self.said}"
        print(*(line for line in self.said.splitlines() if line != "round"), sep="\n")


@contextmanager
def started(program: Program) -> Iterator[Program]:
    """Yield a program, and kill it afterwards."""
    with program.running:
        try:
            yield program
        finally:
            program.running.kill()


def work_through_a_failover(
    folder: Path, runtime: str, *programs: tuple[str, ...], rounds: int = ROUNDS, plane: str = "resp"
) -> set[str]:
    """Run programs concurrently on a follower, and kill the leader. Return the commands that the other nodes ran."""
    options = () if plane == "resp" else (f"--{plane}-addr", "127.0.0.1:0")
    with ClusterProcesses(folder, 3, *options) as cluster, ExitStack() as stack:
        leader, address = cluster.leader(), cluster.followers()[0].addresses[plane]
        working = [stack.enter_context(started(Program(folder, address, runtime, *program))) for program in programs]

        def work_on() -> None:
            for program in working:
                goal = program.rounds + rounds
                cluster.until(lambda: program.rounds >= goal, f"{program.name} to work")  # noqa: B023 - called here.

        work_on()
        leader.kill()
        work_on()
        for program in working:
            program.end()
        ran = set()
        for node in cluster.nodes.values():
            if node is not leader:
                with node.client() as client:
                    ran |= {name.removeprefix("cmdstat_") for name in client.info("commandstats")}
        return ran


@pytest.mark.skipif(not PYTHON.exists(), reason="make user-tools installs the packages for Python")
def test_redis_py_django_cache_and_limits_package_lose_no_write_across_failover(tmp_path: Path) -> None:
    programs = ("redis_py.py",), ("django_caches.py",), ("limits_windows.py",)
    work_through_a_failover(tmp_path, str(PYTHON), *programs)


@pytest.mark.nightly
@pytest.mark.skipif(not PYTHON.exists(), reason="make user-tools installs the packages for Python")
def test_stream_consumers_process_every_entry_across_failover(tmp_path: Path) -> None:
    work_through_a_failover(tmp_path, str(PYTHON), ("stream_workers.py",))


@pytest.mark.nightly
@pytest.mark.skipif(not PYTHON.exists(), reason="make user-tools installs the packages for Python")
def test_celery_dramatiq_and_huey_run_every_job_across_failover(tmp_path: Path) -> None:
    programs = [("job_queues.py", package) for package in ("celery", "dramatiq", "huey")]
    work_through_a_failover(tmp_path, str(PYTHON), *programs)


@pytest.mark.nightly
@pytest.mark.skipif(not PYTHON.exists(), reason="make user-tools installs the packages for Python")
def test_rq_runs_every_job_across_failover(tmp_path: Path) -> None:
    work_through_a_failover(tmp_path, str(PYTHON), ("job_queues.py", "rq"), rounds=MANY_ROUNDS)


@pytest.mark.nightly
@pytest.mark.skipif(not PYTHON_OF_ARQ.exists(), reason="make user-tools installs arq")
def test_arq_runs_every_job_across_failover(tmp_path: Path) -> None:
    work_through_a_failover(tmp_path, str(PYTHON_OF_ARQ), ("job_queues.py", "arq"), rounds=MANY_ROUNDS)


@pytest.mark.skipif(not (PACKAGES / "node_modules").exists(), reason="make user-tools installs the packages for Node")
def test_rate_limiters_on_ioredis_and_node_redis_lose_no_write_across_failover(tmp_path: Path) -> None:
    programs = ("rate_limiters.mjs", "ioredis"), ("rate_limiters.mjs", "redis")
    work_through_a_failover(tmp_path, which("node") or "node", *programs)


@pytest.mark.skipif(not (PACKAGES / "node_modules").exists(), reason="make user-tools installs the packages for Node")
def test_bullmq_runs_every_job_across_failover(tmp_path: Path) -> None:
    work_through_a_failover(tmp_path, which("node") or "node", ("job_queues.mjs",), rounds=MANY_ROUNDS)


@pytest.mark.skipif(not (PACKAGES / "node_modules").exists(), reason="make user-tools installs the packages for Node")
def test_bullmq_lists_workers_connected_to_all_three_nodes(tmp_path: Path) -> None:
    with ClusterProcesses(tmp_path, 3) as cluster:
        ports = [str(node.addresses["resp"][1]) for node in cluster.running()]
        command = [which("node") or "node", str(PROGRAMS / "listed_workers.mjs"), *ports]
        output = subprocess.check_output(command, env={**os.environ, "PACKAGES": str(PACKAGES)}, timeout=END_S)
    assert output.splitlines() == [b"found 3 workers"] * 3


@pytest.mark.nightly
@pytest.mark.skipif(not PYTHON.exists(), reason="make user-tools installs the packages for Python")
def test_client_caches_subscribers_and_celery_events_miss_nothing_across_failover(tmp_path: Path) -> None:
    work_through_a_failover(tmp_path, str(PYTHON), ("messages.py",))


@pytest.mark.nightly
@pytest.mark.skipif(not (PACKAGES / "node_modules").exists(), reason="make user-tools installs the packages for Node")
def test_socket_io_reaches_clients_of_all_its_servers_across_failover(tmp_path: Path) -> None:
    programs = ("socket_servers.mjs", "channels"), ("socket_servers.mjs", "shards")
    work_through_a_failover(tmp_path, which("node") or "node", *programs)


@pytest.mark.nightly
@pytest.mark.skipif(which("sidekiq") is None, reason="sidekiq is not installed")
def test_sidekiq_runs_every_job_across_failover(tmp_path: Path) -> None:
    work_through_a_failover(tmp_path, "ruby", ("job_queues.rb",), rounds=MANY_ROUNDS)


@pytest.mark.nightly
@pytest.mark.skipif(not JARS.exists(), reason="make user-tools installs the packages for Java")
def test_spring_session_receives_each_expiry_event_once_across_failover(tmp_path: Path) -> None:
    work_through_a_failover(tmp_path, which("java") or "java", ("SpringSessions.java",))


@pytest.mark.nightly
@pytest.mark.skipif(not PYTHON.exists(), reason="make user-tools installs the packages for Python")
def test_huey_locks_expire_across_failover(tmp_path: Path) -> None:
    assert {"hsetnx", "hexpire"} <= work_through_a_failover(tmp_path, str(PYTHON), ("huey_locks.py",))


@pytest.mark.nightly
@pytest.mark.skipif(not JARS_OF_REDISSON.exists(), reason="make user-tools installs the packages for Java")
def test_redisson_cache_entries_expire_or_persist_as_set_across_failover(tmp_path: Path) -> None:
    ran = work_through_a_failover(tmp_path, which("java") or "java", ("RedissonCaches.java",))
    assert {"hpexpire", "hpersist", "hpttl"} <= ran


@pytest.mark.nightly
@pytest.mark.skipif(not CENTRIFUGE.exists(), reason="make all-user-tools builds the programs for Go")
@pytest.mark.parametrize(("mode", "plane"), [("standalone", "resp"), ("sentinel", "resp"), ("cluster", "cluster")])
def test_centrifuge_keeps_each_publication_once_across_failover(tmp_path: Path, mode: str, plane: str) -> None:
    work_through_a_failover(tmp_path, str(CENTRIFUGE), ("centrifuge_broker.go", mode), rounds=MANY_ROUNDS, plane=plane)


@pytest.mark.nightly
@pytest.mark.skipif(not DAPR.exists(), reason="make all-user-tools builds the programs for Go")
@pytest.mark.parametrize("mode", ["standalone", "sentinel"])
def test_dapr_keeps_its_locks_and_state_across_failover(tmp_path: Path, mode: str) -> None:
    work_through_a_failover(tmp_path, str(DAPR), ("dapr_stores.go", mode), rounds=MANY_ROUNDS)
