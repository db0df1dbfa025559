"""Start Redan with a wall clock that a test can set, and perhaps with a planted bug or fewer request ids.

    [REQUEST_IDS_MAX=COUNT] python -P start_node.py CLOCK_FILE PLANTED_BUG serve FLAGS...

The file holds the offset of the clock in nanoseconds. It is mapped into memory, so a change counts at once. The steady
clocks stay as they are, as they do when a time service sets the clock of a machine.
"""

import mmap
import os
import runpy
import sys
import time
from pathlib import Path


def skew_wall_clock(clock_file: str) -> None:
    with open(clock_file, "rb") as file:
        offset_ns = memoryview(mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)).cast("q")
    true_time_ns = time.time_ns
    time.time_ns = lambda: true_time_ns() + offset_ns[0]

    def time_s() -> float:
        # grpc.aio converts between timeouts and the deadlines of its C core, which reads the true clock. Calls would be
        # too late at once, which does not happen on a machine whose clock is wrong. time_remaining is compiled, so the
        # nearest frame is that of its caller.
        caller = sys._getframe(1)
        is_for_grpc = caller.f_globals.get("__name__", "").startswith("grpc.") or (
            "time_remaining" in caller.f_code.co_names
        )
        return (true_time_ns() if is_for_grpc else time.time_ns()) / 1e9

    time.time = time_s


if __name__ == "__main__":
    clock_file, planted_bug = sys.argv[1:3]
    del sys.argv[1:3]
    # Before Redan is imported, because its modules take these functions by name.
    skew_wall_clock(clock_file)
    if request_ids_max := int(os.environ.get("REQUEST_IDS_MAX", "0")):
        from kvservice.state_machine.tables import request_ids

        request_ids.REQUESTS_MAX = request_ids_max
    if planted_bug:
        runpy.run_path(str(Path(__file__).with_name("planted_bugs.py")))[planted_bug]()
    runpy.run_module("kvservice", run_name="__main__")
