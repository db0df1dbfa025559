"""A Redis or Valkey server whose wall clock moves only when a test sets it.

Its TTLs, idle times and stream ids can then be compared exactly with Redan's. The server preloads frozen_clock.c, which
needs Linux and a C compiler.
"""

from __future__ import annotations

import os
import struct
import subprocess
import tempfile
import time
from pathlib import Path

from compiled_modules import C_STANDARD
from tests.harness.oracle import TIMEOUT_S, Oracle, Server
from tests.harness.resp2 import bulk_of, parts_of


class FrozenOracle(Oracle):
    def __init__(self, *options: str, server: Server, now_ms: int) -> None:
        self._files = tempfile.TemporaryDirectory(prefix="clock-")
        library, clock = Path(self._files.name) / "frozen_clock.so", Path(self._files.name) / "now"
        clock.write_bytes(struct.pack("q", now_ms))
        self._clock, self.now_ms = clock, now_ms
        try:
            source = Path(__file__).with_suffix(".c")
            subprocess.run(["cc", C_STANDARD, "-shared", "-fPIC", "-o", library, source], check=True)
            environment = {**os.environ, "LD_PRELOAD": str(library), "FROZEN_CLOCK": str(clock)}
            super().__init__(*options, server=server, environment=environment)
        except BaseException:
            self._files.cleanup()
            raise

    def set_now(self, now_ms: int) -> None:
        with self._clock.open("r+b", buffering=0) as clock:
            clock.write(struct.pack("q", now_ms))
        self.now_ms = now_ms
        # Wait until the server reports the new time, because Valkey rereads the wall clock only once a millisecond.
        deadline = time.monotonic() + TIMEOUT_S
        while self._its_time_ms() != now_ms:
            assert time.monotonic() < deadline, "the server does not use the frozen clock"

    def _its_time_ms(self) -> int:
        seconds, microseconds = (int(bulk_of(part)) for part in parts_of(self.send([[b"TIME"]])[0]))
        return seconds * 1000 + microseconds // 1000

    def close(self) -> None:
        super().close()
        self._files.cleanup()
