"""A million keys: how long a start takes.

Both servers fill without waiting for the disk. Redis finds its log in the page cache, which outlives a kill; Redan
reads segments that were full from the disk.
"""

from __future__ import annotations

from collections.abc import Callable

from bench.lib.comparison import Figures
from bench.lib.servers import Redan, Redis, Server, Side, in_turn


def measure_starts(rounds: int, keys_max: int, figures: Figures, say: Callable[[str], None]) -> None:
    """Measure restarts without keys, from a snapshot and from the log. Every round reads the same data."""
    for name, keys, is_from_log in (
        ("Without keys", 0, False),
        (f"{keys_max:,} keys from a snapshot", keys_max, False),
        (f"{keys_max:,} keys from the log, after kill -9", keys_max, True),
    ):
        # Redis may put off a write of its log while a sync runs; with "appendfsync no" it never does.
        with Redis("interval", ["--appendfsync", "no"]) if is_from_log else Redis("os") as redis, Redan("os") as redan:
            servers: dict[Side, Server] = {"redis": redis, "redan": redan}
            for server in servers.values():
                _start_and_fill(server, keys)
                if is_from_log:
                    server.kill()
                else:
                    server.stop()
            for round_number in range(rounds):
                for side in in_turn(round_number):
                    seconds = servers[side].start(keys=keys)
                    servers[side].kill()
                    figures.add(side, seconds, section="start", name=name, unit="s")
                    say(f"round {round_number + 1}: {side:5} {name}: {seconds:.2f} s")


def _start_and_fill(server: Server, keys: int) -> None:
    server.start()
    with server.client() as client:
        client.fill(keys)
