"""huey's locks with a TTL, which are hash fields that expire: one that its holder never releases becomes free.

huey takes a lock with HSETNX and then sets its TTL with HEXPIRE. If either ends as UNKNOWN, the lock may be held
without a TTL, on Redis too, so each round uses a new lock.
"""

from __future__ import annotations

import itertools
import sys
import time
from typing import Final

from huey import RedisHuey
from huey.exceptions import TaskLockedException
from rounds import Tally, until_told

TTL_S: Final = 1
WAIT_S: Final = 60

huey = RedisHuey("locks", host=sys.argv[1], port=int(sys.argv[2]))
numbers = itertools.count()
tally = Tally()


def abandon_a_lock() -> None:
    """Take a lock, and wait until it can be taken again."""
    lock = huey.lock_task(f"report{next(numbers)}", ttl=TTL_S)
    # Wall-clock time, which the nodes' deadlines are in.
    began_s = time.time()
    lock.acquire()
    while True:
        try:
            lock.acquire()
            break
        except TaskLockedException:
            assert time.time() < began_s + WAIT_S, "a lock does not expire"
            time.sleep(0.05)
    assert time.time() >= began_s + TTL_S - 0.001, "a lock was taken while it was held"


def main() -> None:
    """Abandon locks, of which the last ones must go although nobody reads them."""
    held = huey.lock_task("held", ttl=3600)
    held.acquire()
    until_told(lambda: tally.add(abandon_a_lock))
    assert held.is_locked()
    assert huey.storage.conn.httl(huey.storage.result_key, "locks.lock.held")[0] > 0
    until_s = time.monotonic() + WAIT_S
    while huey.result_count() > 1 + tally.unknown:
        assert time.monotonic() < until_s, f"locks are left: {huey.all_results()}"
        time.sleep(0.05)
    print(f"huey: {tally.acknowledged} locks expired, {tally.unknown} unknown")


if __name__ == "__main__":
    main()
