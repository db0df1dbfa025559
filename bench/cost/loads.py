"""The loads of the meter. Each prepares its data, and then does one job for each client whenever it is resumed.

``tag`` is unique to a case, so that the cases of one run do not meet each other's keys.
"""

from __future__ import annotations

import json
import subprocess
from collections.abc import Callable, Iterator, Sequence
from itertools import count
from socket import socket
from typing import Final

from msgspec.msgpack import encode as pack

from bench.apps.loads import LIMITER, UNLOCK
from bench.cost.lockstep import WALL_MS, Command, Servers
from bench.lib.load import VALUE_BYTES
from bench.lib.report import TOOLS

BULLMQ_SCRIPTS: Final = TOOLS / "node_modules/bullmq/dist/cjs/scripts"
KEYS: Final = 200
KEYS_PER_CLIENT: Final = 4
VALUE: Final = "v" * VALUE_BYTES

Load = Callable[[Servers, Sequence[socket], str], Iterator[None]]


def _job_numbers(clients: Sequence[socket]) -> Iterator[range]:
    return (range(first, first + len(clients)) for first in count(0, len(clients)))


def _expect(is_met: bool) -> None:
    if not is_met:
        raise RuntimeError("a job has got a wrong reply")


def _set(servers: Servers, clients: Sequence[socket], _tag: str) -> Iterator[None]:
    servers.wave(clients[:1], [("SET", f"key:{n:012}", VALUE) for n in range(KEYS)])
    for jobs in _job_numbers(clients):
        servers.wave(clients, [("SET", f"key:{n % KEYS:012}", VALUE) for n in jobs])
        yield


def _get(servers: Servers, clients: Sequence[socket], tag: str) -> Iterator[None]:
    next(_set(servers, clients, tag))
    for jobs in _job_numbers(clients):
        _expect(all(servers.wave(clients, [("GET", f"key:{n % KEYS:012}") for n in jobs])))
        yield


def _limiter(servers: Servers, clients: Sequence[socket], tag: str) -> Iterator[None]:
    sha, keys = servers.call(servers.ports[0], "SCRIPT", "LOAD", LIMITER), len(clients) * KEYS_PER_CLIENT
    for jobs in _job_numbers(clients):
        calls = [("EVALSHA", sha, 1, f"rate:{tag}{n % keys:08}", WALL_MS + n, 10000, 1000, f"{n:012}") for n in jobs]
        _expect(all(allowed for allowed, _used in servers.wave(clients, calls)))
        yield


def _lock(servers: Servers, clients: Sequence[socket], _tag: str) -> Iterator[None]:
    sha, keys = servers.call(servers.ports[0], "SCRIPT", "LOAD", UNLOCK), len(clients) * KEYS_PER_CLIENT
    for jobs in _job_numbers(clients):
        names = [f"{n % keys:012}" for n in jobs]
        _expect(all(servers.wave(clients, [("SET", f"lock:{name}", name, "NX", "PX", 30000) for name in names])))
        _expect(all(servers.wave(clients, [("EVALSHA", sha, 1, f"lock:{name}", name) for name in names])))
        yield


def _bullmq(servers: Servers, clients: Sequence[socket], tag: str) -> Iterator[None]:
    """Run the installed library's scripts, in one pipeline each: add jobs; then finish jobs and fetch the next."""
    prefix, one, at_once = f"bull:{tag}:", clients[:1], len(clients)

    def script(name: str, keys: str) -> Callable[..., Command]:
        path = BULLMQ_SCRIPTS / f"{name}-{len(keys.split())}.js"
        source = subprocess.check_output(["node", "-p", f"require({json.dumps(str(path))}).{name}.content"])
        head = "EVALSHA", servers.call(servers.ports[0], "SCRIPT", "LOAD", source), len(keys.split())
        return lambda job, *arguments: (*head, *(prefix + key for key in keys.format(job).split()), *arguments)

    common = "wait active prioritized events stalled limiter delayed paused meta pc"
    add = script("addStandardJob", "wait paused meta id completed delayed active events marker")
    fetch = script("moveToActive", f"{common} marker")
    finish = script("moveToFinished", common + " completed {} metrics:completed marker")
    settings = {"token": "t" * 40, "keepJobs": {"count": 20}, "lockDuration": 30000, "attempts": 3}
    worker = pack(settings | {"maxMetricsSize": ""} | dict.fromkeys(("fpof", "cpof", "idof", "rdof"), False))
    about = pack([prefix, "", "send", float(WALL_MS), *[None] * 6])
    options = pack({"removeOnComplete": 20, "attempts": 3})

    def add_jobs(jobs: Sequence[int]) -> None:
        servers.wave(one, [add(n, about, json.dumps({"number": n, "text": "x" * 125}), options) for n in jobs])

    add_jobs(range(2 * at_once))
    servers.wave(one, [fetch(0, prefix, WALL_MS, worker)] * at_once)
    for numbers in _job_numbers(clients):
        jobs = [1 + n for n in numbers]
        add_jobs(jobs)
        calls = [finish(n, n, WALL_MS + n, "returnvalue", n, "completed", 1, prefix, worker, "") for n in jobs]
        _expect([int(reply[1]) for reply in servers.wave(one, calls)] == [n + at_once for n in jobs])
        yield


LOADS: Final[dict[str, Load]] = {"set": _set, "get": _get, "limiter": _limiter, "lock": _lock, "bullmq": _bullmq}
