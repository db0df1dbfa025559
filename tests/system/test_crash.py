"""After kill -9 at random moments under load, every acknowledged write is present, and no write is partial."""

from __future__ import annotations

import os
import random
import socket
import threading
import time
from pathlib import Path

import pytest

from tests.harness.process import NodeProcess

# Starting the node takes most of the time. The nightly run kills it 200 times.
KILLS = int(os.environ.get("TEST_KILLS", "10"))
WRITERS = 4
BATCH = 8
PLACES = 100


class Writer(threading.Thread):
    """Writes numbered values over one connection until it breaks, and records which were acknowledged.

    Each MSET writes a number under two keys, so that a partial write would be visible. The number selects the pair of
    keys. A pipeline of BATCH commands is in flight. After a crash, a new writer continues where the previous one ended.
    """

    def __init__(self, port: int, name: int, before: Writer | None = None) -> None:
        super().__init__(daemon=True)
        # Connect now, because the node may be killed before the thread runs.
        self._socket = socket.create_connection(("127.0.0.1", port), timeout=20)
        self.name_number = name
        self.sent: int = before.sent if before is not None else 0
        self.newest: list[int] = list(before.newest) if before is not None else [0] * PLACES
        """The newest acknowledged number for each pair of keys."""
        self.acknowledged = 0
        """How many writes were acknowledged to this writer."""

    def run(self) -> None:
        with self._socket as sock:
            replies = sock.makefile("rb")
            while True:
                request = b""
                numbers = range(self.sent + 1, self.sent + BATCH + 1)
                for number in numbers:
                    request += self._command(number)
                self.sent += BATCH
                try:
                    sock.sendall(request)
                    for number in numbers:
                        if replies.readline() != b"+OK\r\n":
                            return
                        self.newest[number % PLACES] = number
                        self.acknowledged += 1
                except OSError:
                    return

    def _command(self, number: int) -> bytes:
        text = b"%d" % number
        keys = (b"w%d:a:%d" % (self.name_number, number % PLACES), b"w%d:b:%d" % (self.name_number, number % PLACES))
        parts = [b"MSET", keys[0], text, keys[1], text]
        return b"*5\r\n" + b"".join(b"$%d\r\n%b\r\n" % (len(part), part) for part in parts)


def check(node: NodeProcess, writers: list[Writer]) -> None:
    """Compare the node's keys with what each writer sent and what was acknowledged to it."""
    with node.client() as client:
        for writer in writers:
            found = client.mget([f"w{writer.name_number}:{half}:{place}" for place in range(PLACES) for half in "ab"])
            for place, newest in enumerate(writer.newest):
                first, second = found[2 * place], found[2 * place + 1]
                where = f"writer {writer.name_number}, place {place}, acknowledged {newest}, sent {writer.sent}"
                assert first == second, f"half of a write: {where}, found {first!r} and {second!r}"
                assert newest <= int(first or 0) <= writer.sent, f"a lost or invented write: {where}, found {first!r}"


@pytest.mark.timeout(60 + 10 * KILLS)
def test_no_acknowledged_write_is_lost_across_random_kills_under_load(tmp_path: Path) -> None:
    seed = int(os.environ.get("REDAN_TEST_SEED", random.SystemRandom().randrange(1 << 32)))
    print(f"REDAN_TEST_SEED={seed}")
    rng = random.Random(seed)
    acknowledged = 0
    writers: list[Writer] = []
    flags = ("--wal-segment-bytes", "256kb", "--snapshot-every-bytes", "1mb")
    with NodeProcess(tmp_path, *flags) as node:
        for _ in range(KILLS):
            port = node.addresses["resp"][1]
            writers = [Writer(port, name, writers[name] if writers else None) for name in range(WRITERS)]
            for writer in writers:
                writer.start()
            time.sleep(rng.uniform(0.0, 0.15))  # the moment of the crash is what the test varies
            node.kill()
            for writer in writers:
                writer.join(20)
                assert not writer.is_alive()
            node.start()
            check(node, writers)
            acknowledged += sum(writer.acknowledged for writer in writers)
        assert acknowledged > KILLS, "the load wrote next to nothing"
        print(f"{KILLS} kills, {acknowledged} acknowledged writes, none lost")


POINTS = ("proposed", "persisting", "durable", "applying", "applied")


@pytest.mark.parametrize("point", POINTS)
def test_node_process_killed_at_each_crash_point_loses_no_acknowledged_write(tmp_path: Path, point: str) -> None:
    node = NodeProcess(tmp_path)
    node.environment = {"REDAN_CRASH_POINT": f"{point}:40"}
    try:
        node.start()
        writer = Writer(node.addresses["resp"][1], 0)
        writer.start()
        assert node.wait() == -9
        writer.join(20)
        node.environment = {}
        node.start()
        check(node, [writer])
        assert writer.acknowledged > 0
    finally:
        node.kill()
