"""Run three nodes with large data for a long time.

The run fails if a job is lost, a query has a wrong result, a defect is logged, or anything grows.

In the first half one node leads, so that no restart hides a leak, and only one follower restarts. In the second half
the leader changes and all nodes restart. Snapshots and backups happen throughout. The first eighth is the warm-up.
"""

from __future__ import annotations

import argparse
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from threading import Event, Thread
from time import monotonic
from typing import Final

from bench.lib.chart import CHART_SETTINGS, POD_MIB_MAX
from bench.lib.clusters import RedanCluster
from bench.lib.report import ROOT, TOOLS
from bench.lib.resp_client import RespClient
from bench.soak import documents, loads
from bench.soak.samples import Sample, growth_in, picture, sample, variation_in

JOBS_PER_SECOND: Final = 50
SAMPLE_SECONDS: Final = 1.0
RESTART_SECONDS_MAX: Final = 180.0
"""A node replays up to ten minutes of the load, while the load goes on."""
WARM_UP_SHARE: Final = 1 / 8
DEFECTS: Final = ('"defect_found"', '"command_defect"', "Traceback")
PICTURE: Final = ROOT / "build" / "soak.svg"


class Soak:
    """One run on a started and filled cluster."""

    def __init__(self, cluster: RedanCluster, seconds: float) -> None:
        self.samples: list[Sample] = []
        self.problems: list[str] = []
        self._cluster = cluster
        self._seconds = seconds
        self._began_s = monotonic()
        self._restarts: list[tuple[int, float]] = []
        """Each restarted node, with the seconds since the run began."""
        self._is_over_limit = Event()
        """Ends the run early, because a node that leaks would go on to take all memory of the machine."""

    def measure(self, stopped: Event) -> None:
        """Take samples until stopped."""
        cluster = self._cluster
        while not stopped.wait(SAMPLE_SECONDS):
            for node, (pid, port) in enumerate(zip(cluster.pids, cluster.resp_ports, strict=True)):
                with suppress(OSError, RuntimeError):
                    taken = sample(monotonic() - self._began_s, node, pid, port, cluster.folder / f"n{node}")
                    self.samples.append(taken)
                    if taken.memory_mib > POD_MIB_MAX and not self._is_over_limit.is_set():
                        self.problems.append(f"node {node} exceeded {POD_MIB_MAX} MiB after {taken.seconds:.0f} s")
                        self._is_over_limit.set()

    def disturb(self) -> None:
        """Carry out the events of the run, evenly spread over its time."""
        first_leader, term = self._leader(), self._term()

        def check_leader() -> None:
            if (self._leader(), self._term()) != (first_leader, term):
                self.problems.append("the leader changed in the first half")

        def restart_follower() -> None:
            self._restart((first_leader + 1) % 3)

        def restart_leader() -> None:
            self._restart(self._leader())

        events: list[Callable[[], None]] = [
            self._snapshot, self._back_up, restart_follower, self._snapshot, self._back_up, check_leader,
            self._transfer, restart_leader, self._snapshot, self._transfer, restart_leader, self._back_up,
        ]  # fmt: skip
        for number, event in enumerate(events, 1):
            if self._is_over_limit.wait(self._began_s + self._seconds * number / len(events) - monotonic()):
                return
            try:
                event()
            except RuntimeError as error:
                # The samples so far are still worth judging and drawing.
                self.problems.append(str(error))
                return

    def _leader(self) -> int:
        self._cluster.wait_until_whole()
        leader = self._cluster.leader()
        assert leader is not None, "the cluster was whole a moment ago"
        return leader

    def _term(self) -> str:
        with RespClient(self._cluster.resp_ports[self._leader()]) as client:
            return client.info(b"raft")["raft_term"]

    def _snapshot(self) -> None:
        for port in self._cluster.resp_ports:
            with RespClient(port) as client:
                client.call(b"BGSAVE")

    def _back_up(self) -> None:
        command = [sys.executable, "-m", "kvservice", "backup", str(self._cluster.folder / "backup"), "--keep", "1"]
        ran = subprocess.run([*command, "--endpoint", self._cluster.endpoints[0]], capture_output=True, check=False)
        if ran.returncode:
            self.problems.append(f"a backup failed: {ran.stderr.decode()}")

    def _transfer(self) -> None:
        leader = self._leader()
        self._cluster.hand_over(leader, (leader + 1) % 3)

    def _restart(self, node: int) -> None:
        self._restarts.append((node, monotonic() - self._began_s))
        self._cluster.kill(node)
        self._cluster.start_node(node)
        self._cluster.wait_until_whole(RESTART_SECONDS_MAX)

    def _is_warming_up(self, taken: Sample) -> bool:
        """Return whether a node has restarted shortly before a sample. A new process is smaller for a while."""
        since = [taken.seconds - seconds for node, seconds in self._restarts if node == taken.node]
        return any(0 <= seconds < WARM_UP_SHARE * self._seconds for seconds in since)

    def judge(self) -> Iterator[str]:
        """Yield what is wrong with the samples and the logs."""
        if self._is_over_limit.is_set():
            return
        settled = [each for each in self.samples if each.seconds >= WARM_UP_SHARE * self._seconds]
        yield from growth_in([each for each in settled if each.seconds <= self._seconds / 2])
        yield from growth_in(settled)
        for node in self._cluster.numbers:
            own = [each for each in settled if each.node == node]
            yield from variation_in(node, own, self._is_warming_up)
            lines = (self._cluster.folder / f"log{node}").read_text(errors="replace").splitlines()
            yield from [f"node {node} logged {line}" for line in lines if any(word in line for word in DEFECTS)][:3]


def run(cluster: RedanCluster, seconds: float, elements: int) -> list[str]:
    """Load and disturb a filled cluster; return the problems."""
    soak, stopped, ports = Soak(cluster, seconds), Event(), cluster.resp_ports
    done = {step.__name__: 0 for step in loads.STEPS}
    threads = [Thread(target=soak.measure, args=(stopped,))]
    for number, step in enumerate(loads.STEPS):
        arguments = (step, ports[number % len(ports)], elements, stopped, done, soak.problems)
        threads.append(Thread(target=loads.repeat, args=arguments))
    command = ["node", Path(__file__).with_name("queue.mjs"), TOOLS, elements, JOBS_PER_SECOND, *ports]
    with subprocess.Popen(list(map(str, command)), stdin=subprocess.PIPE, stdout=subprocess.PIPE) as queue:
        for thread in threads:
            thread.start()
        try:
            soak.disturb()
            stopped.set()
            added, lost = map(int, queue.communicate(timeout=120)[0].split())
        finally:
            stopped.set()
            queue.kill()
    for thread in threads:
        thread.join()
    for node, port in enumerate(ports):
        try:
            with RespClient(port) as client:
                documents.check_all(client)
        except (documents.WrongResultError, OSError, RuntimeError) as error:
            soak.problems.append(f"the index of node {node}: {error}")
    PICTURE.write_text(picture(soak.samples))
    print(f"{added} jobs, {lost} lost; steps of the other loads: {done}; picture: {PICTURE.relative_to(ROOT)}")
    problems = [*soak.problems, *soak.judge(), *[f"{name} never ran" for name, steps in done.items() if not steps]]
    return [*problems, f"{lost} jobs were lost"] if lost else problems


def main() -> int:
    """Run a soak; return the exit code."""
    parser = argparse.ArgumentParser(prog="python -m bench.soak", description=__doc__)
    parser.add_argument("--minutes", type=float, default=40)
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--elements", type=int, default=300_000, help="of the stream, and completed jobs that are kept")
    options = parser.parse_args()
    with RedanCluster(options=CHART_SETTINGS) as cluster:
        cluster.start()
        with RespClient(cluster.resp_ports[cluster.leader() or 0]) as client:
            loads.fill(client, options.keys, options.elements)
        problems = run(cluster, 60 * options.minutes, options.elements)
    print("\n".join(f"failed: {problem}" for problem in problems) or "passed")
    return int(bool(problems))


if __name__ == "__main__":
    sys.exit(main())
