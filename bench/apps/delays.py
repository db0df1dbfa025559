"""Distance between the servers of a deployment, and a slow disk for each: the same for every product.

Clients stay next to the servers. The proxies take processor time too, which is not counted as that of the servers.
"""

from __future__ import annotations

import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Final

from bench.apps.drivers import built
from bench.lib.servers import free_port

ROUND_TRIP_US: Final = 1000
SYNC_US: Final = 2000


def on_slow_disk(command: Sequence[str], sync_us: int = SYNC_US) -> list[str]:
    """Return a command line whose syncs take so long."""
    library = built("slow_sync", "-shared", "-fPIC")
    return ["env", f"LD_PRELOAD={library}", f"SYNC_MICROSECONDS={sync_us}", *command]


@contextmanager
def distant(ports: Sequence[int]) -> Iterator[list[int]]:
    """Yield other ports that lead to these, with a round trip of ROUND_TRIP_US."""
    outer = [free_port() for _ in ports]
    pairs = [str(port) for pair in zip(outer, ports, strict=True) for port in pair]
    command = [str(built("distance")), str(ROUND_TRIP_US // 2), *pairs]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as proxy:
        assert proxy.stdout is not None
        if not proxy.stdout.readline():
            raise RuntimeError("the proxy did not start")
        yield outer
