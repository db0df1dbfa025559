"""How much a server's resident memory grows for each key or element of some common shapes."""

from __future__ import annotations

from typing import Final

from bench.breadth import servers as start
from bench.breadth.jobs import Case, each
from bench.breadth.loads import PIPELINE_DEPTH, resp_load
from bench.breadth.run import Labels, Run
from bench.breadth.servers import CaseError
from bench.lib.servers import Redan, Redis, Server

KEYS: Final = {
    "string of 64 B": "SET key:@n <64>",
    "counter": "INCR count:@n",
    "counter with TTL": "INCR rate:@n ; EXPIRE rate:@n 3600",
    "lock or token, 32 B with TTL": "SET lock:@n <32> EX 3600",
    "session, 400 B with TTL": "SET session:<24>@n <400> EX 3600",
    "hash of 5": "HSET user:@n " + each(5, "field# <8>@n"),
    "hash of 10 with TTL": "HSET session:@n " + each(10, "field# <8>@n") + " ; EXPIRE session:@n 3600",
    "job: hash of 5 with 300 B": "HSET job:@n data <300> " + each(4, "field# @n"),
    "hash of 2 expiring fields": "HSETEX tokens:@n EX 3600 FIELDS 2 a <8>@n b <8>@n",
    "list of 5": "RPUSH recent:@n " + each(5, "item#:@n"),
    "set of 5 integers": "SADD ids:@n " + each(5, "@n+#"),
    "sorted set of 5 with TTL": "ZADD window:@n " + each(5, "@n+# r#:@n") + " ; EXPIRE window:@n 3600",
    "HyperLogLog of 5": "PFADD seen:@n " + each(5, "u@n+#"),
}
"""Each job makes one key."""
ELEMENTS: Final = {
    "field of a large hash": "HSET large f@n <10>",
    "element of a large list": "RPUSH large e:@n",
    "member of a large set": "SADD large m:@n",
    "member of a large sorted set": "ZADD large @n m:@n",
    "entry of a large stream": "XADD large * f v:@n",
}
"""Each job adds to the same key."""
COUNTS: Final = (50_000, 250_000)
"""Growth is measured between these numbers of jobs, which leaves out buffers that fill only once."""


def memory(run: Run) -> None:
    """Resident memory of an empty server, and for each key or element."""
    if run.wants("empty process"):
        redan, redis = (_empty_mib(side("always")) for side in (Redan, Redis))
        run.add(Labels("memory", "in all", "memory", "empty process", "", "MiB", "Redis"), [redan], [redis])
    for name, job in (KEYS | ELEMENTS).items():
        if run.wants(name):
            with run.attempt(f"memory, {name}"):
                keys = COUNTS[-1] if name in KEYS else 1
                redan, redis = (_bytes_per_job(side("always"), job, keys) for side in (Redan, Redis))
                run.add(Labels("memory", "each", "memory", name, "", "bytes", "Redis"), [redan], [redis])


def _empty_mib(server: Server) -> float:
    with start.single(server):
        return server.rss_bytes() / 2**20


def _bytes_per_job(server: Server, job: str, keys: int) -> float:
    fewer, more = COUNTS
    resident = []
    with start.single(server) as servers, resp_load(servers, Case("", "", job, ""), depth=PIPELINE_DEPTH) as load:
        for first, end in ((0, fewer), (fewer, more)):
            load.run(first, end - first)
            servers.wait_until_quiet()
            resident.append(server.rss_bytes())
        servers.require_keys(keys)
    if resident[1] <= resident[0]:
        raise CaseError(f"{servers.name} has not grown")
    return (resident[1] - resident[0]) / (more - fewer)
