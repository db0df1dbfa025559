"""arq, Celery, dramatiq, huey and RQ: every job that was taken is done. RQ has workers of its own, all others this one.

A worker notes each job that it has done. Who puts a job into the queue while the leader dies may learn that its fate is
unknown: such a job may be done or not.
"""

from __future__ import annotations

import asyncio
import itertools
import logging
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

import noted
import redis
from rounds import until_told

HOST, PORT, PACKAGE = sys.argv[1], int(sys.argv[2]), sys.argv[3]
URL: Final = f"redis://{HOST}:{PORT}/0"
WAIT_S: Final = 60
RETRIES: Final = 20
"""Of a job that was not stored, or could not note that it was done."""
ONCE: Final = {"huey", "rq"}
"""Packages that give no job to a second worker while the first one lives."""
QUEUED_MAX: Final = 20
"""Jobs that may wait for a worker. Without a limit, a slow machine builds a backlog that takes minutes to work off."""

client = noted.client_of(HOST, PORT)
numbers = itertools.count()
taken: set[int] = set()
in_doubt: set[int] = set()


def note(number: int) -> None:
    """Do a job."""
    noted.note(HOST, PORT, PACKAGE, number)


def put(send: Callable[[int], object]) -> None:
    """Put one more job into the queue."""
    until_s = time.monotonic() + WAIT_S
    while (waiting := len(taken) - client.hlen(f"done:{PACKAGE}")) > QUEUED_MAX:
        assert time.monotonic() < until_s, f"{PACKAGE}: {waiting} of {len(taken)} jobs are lost"
        time.sleep(0.02)
    number = next(numbers)
    try:
        send(number)
    except Exception as error:
        # Packages raise errors of their own instead.
        if "UNKNOWN" not in f"{error} {error.__cause__} {error.__context__}":
            raise
        in_doubt.add(number)
    else:
        taken.add(number)


@contextmanager
def arq_jobs() -> Iterator[Callable[[int], object]]:
    """arq: a sorted set that its worker polls, WATCH to take a job, keys with a time to live."""
    from arq import Retry, Worker, create_pool, func
    from arq.connections import RedisSettings

    async def job(_context: dict[str, Any], number: int) -> None:
        try:
            note(number)
        except redis.RedisError as error:
            raise Retry(0) from error

    async def work() -> None:
        """Run a worker, and a new one when that has met an error, as a supervisor does."""
        while not is_over.is_set():
            worker = Worker([func(job, name="note")], redis_settings=settings, poll_delay=0.05, handle_signals=False)
            working = asyncio.ensure_future(worker.async_run())
            while not working.done() and not is_over.is_set():
                await asyncio.sleep(0.05)
            working.cancel()
            await asyncio.gather(working, return_exceptions=True)
            await worker.close()

    def send(number: int) -> object:
        # A change of leader aborts its WATCH. arq takes that for a duplicate, stores nothing, and returns None.
        tries = (asyncio.run_coroutine_threadsafe(pool.enqueue_job("note", number), loop) for _ in range(RETRIES))
        return next(job for each in tries if (job := each.result(WAIT_S)) is not None)

    settings, is_over, loop = RedisSettings(HOST, PORT), threading.Event(), asyncio.new_event_loop()
    turning = threading.Thread(target=loop.run_forever)
    turning.start()
    pool = asyncio.run_coroutine_threadsafe(create_pool(settings), loop).result(WAIT_S)
    working = asyncio.run_coroutine_threadsafe(work(), loop)
    yield send
    is_over.set()
    working.result(WAIT_S)
    loop.call_soon_threadsafe(loop.stop)
    turning.join(WAIT_S)


@contextmanager
def huey_jobs() -> Iterator[Callable[[int], object]]:
    """huey: a list with BRPOP, a sorted set for later ones, hashes for results."""
    from huey import RedisHuey

    huey = RedisHuey("jobs", host=HOST, port=PORT)
    job = huey.task(retries=RETRIES)(note)
    consumer = huey.create_consumer(workers=2, initial_delay=0.01, max_delay=0.1)
    consumer.start()
    yield job
    consumer.stop(graceful=True)


@contextmanager
def dramatiq_jobs() -> Iterator[Callable[[int], object]]:
    """dramatiq: one script that has all work on lists, hashes and sorted sets in it."""
    import dramatiq
    from dramatiq.brokers.redis import RedisBroker

    broker = RedisBroker(host=HOST, port=PORT)
    dramatiq.set_broker(broker)
    job = dramatiq.actor(note, max_retries=RETRIES, min_backoff=50, max_backoff=500)
    worker = dramatiq.Worker(broker, worker_timeout=100, worker_threads=2)
    worker.start()
    yield job.send
    worker.stop()


@contextmanager
def celery_jobs() -> Iterator[Callable[[int], object]]:
    """Celery without what needs publish and subscribe: remote control and events."""
    from celery import Celery
    from celery.contrib.testing.worker import start_worker

    app = Celery(broker=URL, set_as_current=True)
    app.conf.update(
        worker_enable_remote_control=False,
        task_ignore_result=True,
        # A job whose worker met an error comes again after this time, which is an hour otherwise.
        broker_transport_options={"visibility_timeout": 3},
    )
    job = app.task(name="note", autoretry_for=(redis.RedisError,), max_retries=RETRIES, default_retry_delay=0)(note)
    with start_worker(app, pool="threads", concurrency=2, perform_ping_check=False, shutdown_timeout=WAIT_S):
        yield job.delay


@contextmanager
def rq_jobs() -> Iterator[Callable[[int], object]]:
    """RQ: lists with BLMOVE, hashes, sorted sets, streams for results, and a channel on which workers are told."""
    from rq import Queue, Retry

    queue = Queue("jobs", connection=client)

    def send(number: int) -> object:
        return queue.enqueue("noted.note", HOST, PORT, PACKAGE, number, retry=Retry(RETRIES))

    command = [str(Path(sys.executable).with_name("rq")), "worker", "--url", URL, "--quiet", "jobs"]
    workers = [subprocess.Popen(command, cwd=Path(__file__).parent) for _ in range(2)]
    try:
        yield send
        assert [worker.poll() for worker in workers] == [None, None], "a worker has ended"
    finally:
        for worker in workers:
            worker.terminate()
        for worker in workers:
            worker.wait(WAIT_S)


QUEUES: Final = {
    "arq": arq_jobs,
    "celery": celery_jobs,
    "dramatiq": dramatiq_jobs,
    "huey": huey_jobs,
    "rq": rq_jobs,
}


def done() -> dict[int, int]:
    """Return how often each job was done."""
    return {int(number): int(count) for number, count in client.hgetall(f"done:{PACKAGE}").items()}


def main() -> None:
    """Work, and see that nothing taken was lost."""
    logging.disable(logging.CRITICAL)
    with QUEUES[PACKAGE]() as send:
        until_told(lambda: put(send))
        until_s = time.monotonic() + WAIT_S
        while not taken <= (counts := done()).keys():
            missing = len(taken - counts.keys())
            assert time.monotonic() < until_s, f"{PACKAGE}: {missing} of {len(taken)} jobs are lost"
            time.sleep(0.05)
    counts = done()
    assert counts.keys() <= taken | in_doubt
    again = {number for number, count in counts.items() if count > 1}
    again -= set(map(int, client.smembers(f"doubtful:{PACKAGE}")))
    assert not again or PACKAGE not in ONCE, f"{PACKAGE}: {sorted(again)} were done more than once"
    print(f"{PACKAGE}: {len(taken)} jobs taken and done, {len(again)} more than once, {len(in_doubt)} unknown")


if __name__ == "__main__":
    main()
