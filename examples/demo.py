"""`make demo`: runs the job queue on three real nodes, and kills their leader with SIGKILL three times.

The counts are kept in this process, so they do not depend on what the cluster claims. Exit code 1 if a job is lost.
"""

import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from threading import Event, Lock
from typing import Any

from failover import connect, retry
from job_queue import JobQueue

from redan_testing import Cluster

KILLS = 3
WORKERS = 3
LOAD_SECONDS = 2
ROW = "{:<22}{:>13}{:>7}{:>6}{:>17}{:>15}"


class Demo:
    """A producer, workers, and what they have seen."""

    def __init__(self, nodes: list[str]) -> None:
        self.nodes = nodes
        self.acknowledged = 0  # The jobs are numbered, so these are the jobs below this number.
        self.deliveries: Counter[int] = Counter()
        self.longest_pause = 0.0
        self.stopping = Event()
        self._counting = Lock()

    def produce(self) -> None:
        """Add jobs one after the other, and time the gaps between their acknowledgements."""
        with connect(self.nodes) as client:
            queue, last = JobQueue(client), time.monotonic()
            while not self.stopping.wait(0.005):
                queue.add(str(self.acknowledged))
                self.acknowledged += 1
                now = time.monotonic()
                self.longest_pause, last = max(self.longest_pause, now - last), now

    def work(self) -> None:
        """Handle jobs until the producer has stopped and none is left."""
        with connect(self.nodes) as client:
            queue = JobQueue(client)
            while queue.work_once(self._count) or not self.stopping.is_set():
                pass

    def _count(self, job: str) -> None:
        with self._counting:
            self.deliveries[int(job)] += 1

    def report(self, event: str) -> None:
        """Print the counts. A job is lost if it was acknowledged, but is neither in the queue nor done."""
        jobs = range(self.acknowledged)
        with connect(self.nodes) as client:
            entries: Any = retry(lambda: client.xrange("jobs"))
        waiting = {int(fields["job"]) for _id, fields in entries}
        done = sum(self.deliveries[job] > 0 for job in jobs)
        lost = sum(not self.deliveries[job] and job not in waiting for job in jobs)
        twice = sum(self.deliveries[job] > 1 for job in jobs)
        print(ROW.format(event, len(jobs), done, lost, twice, f"{self.longest_pause:.2f} s"), flush=True)


def main() -> None:
    """Run the demo."""
    print(f"Starting three nodes, a producer and {WORKERS} workers.", flush=True)
    with Cluster(nodes=3) as cluster, ThreadPoolExecutor(1 + WORKERS) as threads:
        demo = Demo([f"{node.host}:{node.port}" for node in cluster.nodes])
        running = [threads.submit(task) for task in (demo.produce, *[demo.work] * WORKERS)]
        try:
            print(ROW.format("", "acknowledged", "done", "lost", "delivered twice", "longest pause"))
            time.sleep(LOAD_SECONDS)
            demo.report("all nodes run")
            for _ in range(KILLS):
                killed = cluster.kill_leader()
                time.sleep(LOAD_SECONDS)
                demo.report(f"kill -9 {killed.name}; {cluster.leader().name} leads")
                cluster.restart(killed)
        finally:
            demo.stopping.set()
        for task in running:
            task.result()
        demo.work()  # The last job may have been added after the workers had left.
        demo.report("the queue is empty")
    if missing := [job for job in range(demo.acknowledged) if not demo.deliveries[job]]:
        sys.exit(f"{len(missing)} acknowledged jobs were never done.")
    print("Every acknowledged job was done.")


if __name__ == "__main__":
    try:
        main()
    except KeyboardInterrupt:
        sys.exit(130)
