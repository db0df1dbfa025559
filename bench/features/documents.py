"""What documents and indexes cost: ``python -m bench.features.documents``.

One node has documents of 1 KB with five indexed fields. Rates are of 50 clients without an index, in alternating
rounds. Memory is the growth of the process. Times of queries are medians at one client. Beside a build and wide
queries, another client sends GET and SET in turn, for a key that no index covers.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
from array import array
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from random import Random
from statistics import median
from time import perf_counter, sleep
from typing import Any, Final

from bench.lib.experiment import Cell, Table, print_and_save
from bench.lib.load import RUN_SECONDS_MAX, read_output
from bench.lib.report import percentile
from bench.lib.resp_client import RespClient, encode
from bench.lib.servers import Redan

CREATE: Final = (
    b"FT.CREATE orders ON JSON PREFIX 1 order: SCHEMA $.customer AS customer TAG $.state AS state TAG "
    b"$.total AS total NUMERIC $.placed AS placed NUMERIC $.title AS title TEXT"
)
DOCUMENT_BYTES: Final = 1000
FIRST_PLACED: Final = 1_700_000_000
DIMENSIONS: Final = 1536
ROUNDS: Final = 3
BUILD_TRIES_MAX: Final = 200
SAMPLE_SECONDS: Final = 4.0

Latencies = dict[str, list[float]]
"""Milliseconds, by the name of the command."""


def document(number: int) -> bytes:
    """Return an order. Each customer has ten."""
    fields = {
        "customer": f"c{number // 10}",
        "state": ("open", "paid")[number % 2],
        "total": number % 9973 / 4,
        "placed": FIRST_PLACED + number,
        "title": f"order {number} of spare parts",
        "lines": [{"item": f"part-{line}", "count": line, "price": 2.5} for line in range(12)],
        "note": "",
    }
    return json.dumps(fields, separators=(",", ":")).encode()[:-2].ljust(DOCUMENT_BYTES - 2, b"x") + b'"}'


@contextmanager
def node() -> Iterator[tuple[Redan, RespClient]]:
    """Start an empty node."""
    server = Redan("always")
    try:
        server.start()
        with server.client() as client:
            yield server, client
    finally:
        server.kill()
        server.remove()


def search(client: RespClient, total: int, *words: bytes) -> Any:
    """Run a query that must have so many matches, and wait for its index if need be."""
    for _ in range(BUILD_TRIES_MAX):
        if not isinstance(reply := client.call(b"FT.SEARCH", *words), Exception) or "LOADING" not in str(reply):
            break
    if not isinstance(reply, list) or reply[0] != total:
        raise RuntimeError(f"expected {total} matches, and got {reply}")
    return reply


def milliseconds(act: Callable[[], object]) -> float:
    """Return how long something takes."""
    started = perf_counter()
    act()
    return (perf_counter() - started) * 1000


def beside_other_client(server: Redan, act: Callable[[], float]) -> tuple[float, Latencies]:
    """Return the result of something, and the latencies of another client meanwhile."""
    latencies: Latencies = {"SET": [], "GET": []}
    with ThreadPoolExecutor(1) as pool, server.client() as client:
        running = pool.submit(act)
        while not (running.done() and latencies["GET"]):
            for command, expected in (("SET other value", b"OK"), ("GET other", b"value")):
                started = perf_counter()
                if (reply := client.call(*command.encode().split())) != expected:
                    raise RuntimeError(f"{command} answered {reply!r}")
                latencies[command.split()[0]].append((perf_counter() - started) * 1000)
                sleep(0.002)
        return running.result(), latencies


def latency_rows(busy: Latencies, idle: Latencies) -> Iterator[list[Cell]]:
    """Compare the other client's latencies with those on the idle node."""
    for name in ("GET", "SET"):
        for title, figure in (("p99", lambda times: percentile(times, 99)), ("longest", max)):
            yield compared(f"{name} meanwhile, {title}, ms", figure(busy[name]), "idle node", figure(idle[name]))


def median_ms(act: Callable[[], object]) -> float:
    """Repeat something for SAMPLE_SECONDS, and return how long it takes."""
    times, end = [], perf_counter() + SAMPLE_SECONDS
    while perf_counter() < end:
        times.append(milliseconds(act))
    return median(times)


def compared(measure: str, ours: float, other: str, theirs: float | None) -> list[Cell]:
    """Return a row with a ratio."""
    return [measure, ours, other, theirs, ours / theirs if theirs else None]


def rates(requests: int) -> Iterator[list[Cell]]:
    """Compare whole documents with strings of the same bytes."""
    text = document(0).decode()
    loads = {
        "SET": ["s:__rand_int__", text],
        "JSON.SET": ["j:__rand_int__", "$", text],
        "GET": ["s:__rand_int__"],
        "JSON.GET": ["j:__rand_int__"],
    }
    found: dict[str, list[float]] = {name: [] for name in loads}
    with node() as (server, _client):
        for name in [*loads] * ROUNDS:
            line = f"redis-benchmark -h 127.0.0.1 -p {server.port} -c 50 -n {requests} -r {requests // 10} {name}"
            output = subprocess.check_output([*line.split(), *loads[name]], text=True, timeout=RUN_SECONDS_MAX)
            found[name].append(read_output(output).rate)
    for name in ("SET", "GET"):
        yield compared(f"JSON.{name}, per s", median(found[f"JSON.{name}"]), name, median(found[name]))


def queries(count: int) -> Iterator[list[Cell]]:
    """Measure an index of ``count`` documents, beside a node that has a tenth of them."""
    with node() as (server, client), node() as (_small, small_client):
        sides, empty_bytes, random = {client: count, small_client: count // 10}, server.rss_bytes(), Random(0)
        for each, size in sides.items():
            each.run_many(size, lambda number: encode(b"JSON.SET", b"order:%d" % number, b"$", document(number)), 500)
        filled_bytes = server.rss_bytes()
        yield compared("Memory of a document, bytes", (filled_bytes - empty_bytes) / count, "its text", DOCUMENT_BYTES)
        _, idle = beside_other_client(server, partial(milliseconds, partial(sleep, SAMPLE_SECONDS)))
        client.call(*CREATE.split())
        wait_for_index = partial(search, client, count, b"orders", b"*", b"LIMIT", b"0", b"0")
        build_ms, busy = beside_other_client(server, partial(milliseconds, wait_for_index))
        yield ["Memory of its index, bytes", (server.rss_bytes() - filled_bytes) / count, "", None, None]
        yield [f"Indexing {count:,} documents, s", build_ms / 1000, "", None, None]
        yield from latency_rows(busy, idle)
        small_client.call(*CREATE.split())
        times: dict[RespClient, list[float]] = {each: [] for each in sides}
        for each, size in [*sides.items()] * 1000:
            query = b"@customer:{c%d} @state:{open|paid}" % random.randrange(size // 10)
            times[each].append(milliseconds(partial(search, each, 10, b"orders", query, b"SORTBY", b"total")))
        yield compared(
            "Query with 10 matches, ms", median(times[client]), f"among {count // 10:,}", median(times[small_client])
        )
        wide_query = partial(search, client, count // 2, b"orders", b"-@state:{paid}")
        wide_ms, busy = beside_other_client(server, partial(median_ms, wide_query))
        yield ["Query that matches half of them, ms", wide_ms, "", None, None]
        yield from latency_rows(busy, idle)


def nearest(count: int) -> list[Cell]:
    """Compare a whole KNN request with numpy's product of a matrix that is normalized already."""
    os.environ["OPENBLAS_NUM_THREADS"] = "1"
    import numpy as np

    random = Random(0)
    vectors = [array("f", memoryview(random.randbytes(DIMENSIONS)).cast("b")).tobytes() for _ in range(count)]
    matrix = np.frombuffer(b"".join(vectors), "f").reshape(count, DIMENSIONS)
    matrix = matrix / np.linalg.norm(matrix, axis=1, keepdims=True)
    ours, theirs = [], []
    with node() as (_server, client):
        client.call(
            *b"FT.CREATE v SCHEMA v VECTOR FLAT 6 TYPE FLOAT32 DISTANCE_METRIC COSINE DIM".split(), b"%d" % DIMENSIONS
        )
        client.run_many(count, lambda number: encode(b"HSET", b"%d" % number, b"v", vectors[number]), 100)
        for number in range(100):
            query = [b"v", b"*=>[KNN 10 @v $q]", *b"NOCONTENT DIALECT 2 PARAMS 2 q".split(), vectors[number]]
            started = perf_counter()
            found = search(client, 10, *query)
            ours.append((perf_counter() - started) * 1000)
            started = perf_counter()
            best = np.argpartition(matrix @ matrix[number], -10)[-10:]
            theirs.append((perf_counter() - started) * 1000)
            assert set(best) == set(map(int, found[1:]))
    return compared(f"Nearest 10 of {count:,} vectors, ms", median(ours), "numpy, one thread", median(theirs))


def main() -> None:
    """Print a table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--documents", type=int, default=200_000)
    count = parser.parse_args().documents
    rows = [*rates(count // 5), *queries(count), nearest(max(100, count // 20))]
    print_and_save("documents", Table("", ["Measure", "Result", "Compared with", "Its result", "Ratio"], rows))


if __name__ == "__main__":
    main()
