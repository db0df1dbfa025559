"""A job queue that loses no job when a node or a worker dies: a stream with a consumer group, used through redis-py.

python examples/job_queue.py add "send the invoice"
python examples/job_queue.py work
"""

import sys
import traceback
from collections.abc import Callable
from contextlib import suppress
from typing import Any
from uuid import uuid4

import redis
from failover import connect, retry

GROUP = "workers"
FAILED = "failed"  # The consumer that holds failed jobs until their next attempt. XPENDING lists them.


class JobQueue:
    """One producer or worker. Each thread needs its own."""

    def __init__(self, client: redis.Redis, key: str = "jobs", job_ms_max: int = 30_000) -> None:
        self.client, self.key = client, key
        self.job_ms_max = job_ms_max  # After this time, an unfinished job goes to another worker.
        self.name = uuid4().hex
        self._claim_cursor = "0-0"
        self._has_failed = False
        try:
            retry(lambda: client.xgroup_create(key, GROUP, id="0", mkstream=True))
        except redis.OutOfMemoryError:
            # At maxmemory, the command is refused even if the group exists. Only workers can free the memory.
            if not retry(lambda: client.exists(key)):
                raise
        except redis.ResponseError as error:
            if not str(error).startswith("BUSYGROUP"):
                raise

    def add(self, job: str) -> None:
        """Add a job. When this returns, the job is on the disks of a majority."""
        # The stream remembers this id for 100 seconds, so a retry after UNKNOWN adds no second job.
        job_id = uuid4().hex
        retry(lambda: self.client.xadd(self.key, {"job": job}, idmp=(self.name, job_id.encode())))

    def work_once(self, handle: Callable[[str], object]) -> bool:
        """Handle the next job, and return whether one came within a second.

        If a worker dies before it acknowledges a job, the job is delivered again, so ``handle`` must be idempotent.
        A job that raises is tried again after ``job_ms_max``, until it succeeds or you delete it.
        """
        entries = retry(self._take)
        self._has_failed = False
        if not entries:
            return False
        entry_id, fields = entries[0]
        try:
            if fields:  # A job that somebody has deleted meanwhile has none.
                handle(fields["job"])
        except Exception:
            traceback.print_exc()
            self._has_failed = True
            # If the job stayed with this worker, it would come first again.
            retry(lambda: self.client.xclaim(self.key, GROUP, FAILED, 0, [entry_id], justid=True))
        else:
            retry(lambda: self.client.xackdel(self.key, GROUP, entry_id))
        return True

    def _take(self) -> Any:
        # A job whose reply was lost in a failover is pending for this worker, and the id 0 reads it again.
        return self._read("0") or self._claim_abandoned() or self._read(">")

    def _read(self, after: str) -> Any:
        streams: Any = self.client.xreadgroup(GROUP, self.name, {self.key: after}, count=1, block=1000)
        return streams[0][1] if streams else []

    def _claim_abandoned(self) -> Any:
        if self._has_failed:  # A new job comes next, so that jobs which always fail cannot take all the time.
            return []
        reply = self.client.xautoclaim(self.key, GROUP, self.name, self.job_ms_max, self._claim_cursor, count=1)
        self._claim_cursor, entries, _deleted = reply
        return entries


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["add", job]:
            JobQueue(connect()).add(job)
        case ["work"]:
            queue = JobQueue(connect())
            with suppress(KeyboardInterrupt):
                while True:
                    queue.work_once(lambda job: print("done:", job, flush=True))
        case _:
            sys.exit(__doc__)
