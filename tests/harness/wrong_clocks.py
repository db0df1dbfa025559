"""Gives a node process a wall clock that the test can set, also while the node runs (tests/checkers/start_node.py)."""

from __future__ import annotations

import struct
from pathlib import Path
from typing import Final

from tests.harness.process import NodeProcess

YEAR_S: Final = 365 * 86_400
START_NODE: Final = Path(__file__).resolve().parents[1] / "checkers" / "start_node.py"
# The wrapper's arguments are the usual command line, of which "-m kvservice" is replaced.
SCRIPT: Final = 'start=$1 clock=$2 python=$3; shift 5; exec "$python" -P "$start" "$clock" "" "$@"'


def set_clock(node: NodeProcess, off_s: float) -> None:
    """Make a node's clock that far ahead. The first call must come before the node starts."""
    path = node.log_path.with_name("clock")
    path.touch()
    with path.open("r+b") as file:
        file.write(struct.pack("q", int(off_s * 1e9)))
    node.wrapper = ("sh", "-c", SCRIPT, "sh", str(START_NODE), str(path))
