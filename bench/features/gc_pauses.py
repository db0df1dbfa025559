"""The longest pause of the garbage collector in a node with many keys: ``python -m bench.features.gc_pauses [KEYS]``.

For each kind of data, a node is filled over RESP, builds the sorted index of its keys for a range request, and takes a
snapshot while keys are overwritten. Full collections are rare, so one is forced at the end. A pause is measured in the
node, as the processor time of the thread that collects.
"""

from __future__ import annotations

import argparse
import gc
import os
import platform
import signal
import sys
from collections.abc import Callable
from time import sleep, thread_time
from typing import Final

import grpc

from bench.lib.resp_client import encode, key_of, value_of
from bench.lib.servers import Redan
from redan.kv.v1 import kv_pb2, kv_pb2_grpc

KEYS: Final = 2_000_000
DATA: Final[dict[str, Callable[[int], bytes]]] = {
    "strings": lambda number: encode(b"SET", key_of(number), value_of(number)),
    "strings with a TTL": lambda number: encode(b"SET", key_of(number), value_of(number), b"EX", b"86400"),
    "strings in one slot": lambda number: encode(b"SET", b"{one}" + key_of(number), value_of(number)),
    "small hashes": lambda number: encode(b"HSET", key_of(number), b"field", value_of(number)),
    "hashes with an expiring field": lambda number: encode(
        b"HSETEX", key_of(number), b"EX", b"86400", b"FIELDS", b"1", b"field", value_of(number)
    ),
}
MARK: Final = "collections: "
WAIT_SECONDS_MAX: Final = 90
POLL_SECONDS: Final = 0.1


class MeasuredNode(Redan):
    def command(self) -> list[str]:
        python, _option, _module, *arguments = super().command()
        return [python, "-m", __spec__.name, *arguments]

    def pauses(self) -> str:
        """Force a full collection, and return what the node has measured."""
        os.kill(self.pid, signal.SIGUSR2)
        for _ in range(int(WAIT_SECONDS_MAX / POLL_SECONDS)):
            if said := (self.folder / "log").read_text().partition(MARK)[2]:
                return said.splitlines()[0]
            sleep(POLL_SECONDS)
        raise TimeoutError("the node does not report its collections")


def serve_and_measure() -> int:
    """Run a node in this process. At SIGUSR2, collect all garbage and print the pauses."""
    from kvservice.__main__ import main

    pauses: list[float] = []

    def note(phase: str, _details: dict[str, int]) -> None:
        pauses.append(thread_time() - (pauses.pop() if phase == "stop" else 0))

    def report(*_signal: object) -> None:
        longest_ms = max(pauses, default=0) * 1000
        gc.collect()
        print(
            f"{MARK}{len(pauses) - 1}, the longest {longest_ms:.1f} ms; forced {pauses[-1] * 1000:.1f} ms", flush=True
        )

    gc.callbacks.append(note)
    signal.signal(signal.SIGUSR2, report)
    return main()


def measure(command: Callable[[int], bytes], keys: int) -> str:
    with MeasuredNode("os") as node:
        node.start()
        with node.client() as client, grpc.insecure_channel(f"127.0.0.1:{node.grpc_port}") as channel:
            client.run_many(keys, command)
            kv_pb2_grpc.KVServiceStub(channel).Range(
                kv_pb2.RangeRequest(prefix=b"key:", limit=1), timeout=WAIT_SECONDS_MAX
            )
            client.call(b"BGSAVE")
            client.run_many(keys // 10, command)
        return node.pauses()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("keys", nargs="?", type=int, default=KEYS)
    parser.add_argument("--data", action="append", choices=DATA, help="a kind of data; by default all")
    options = parser.parse_args()
    print(f"Python {platform.python_version()}, {options.keys:,} keys")
    for name in options.data or DATA:
        print(f"{name}: {MARK}{measure(DATA[name], options.keys)}", flush=True)


if __name__ == "__main__":
    sys.exit(serve_and_measure() if sys.argv[1:2] == ["serve"] else main())
