"""The wrong clock of a checked node is wrong for Redan, and for nothing else."""

import struct
import subprocess
import sys
from pathlib import Path

PROGRAM = """
import runpy, sys, time
true_time = time.time
runpy.run_path(sys.argv[1])["skew_wall_clock"](sys.argv[2])
from grpc.aio._utils import _timeout_to_deadline
print(round((time.time() - true_time()) / 3600), round((_timeout_to_deadline(0) - true_time()) / 3600))
"""


def test_a_clock_that_is_behind_does_not_put_the_deadlines_of_grpc_into_the_past(tmp_path):
    clock = tmp_path / "clock"
    clock.write_bytes(struct.pack("q", -3600 * 10**9))
    command = [sys.executable, "-c", PROGRAM, Path(__file__).with_name("start_node.py"), clock]
    assert subprocess.run(command, capture_output=True, text=True, check=True).stdout.split() == ["-1", "0"]
