"""Measure what every kind of operation costs in Redan, beside Redis and etcd. It needs `make bench-tools`.

Each row has Redan's figure, the other side's, and their ratio, so lower is better. A case with an error or an
unexpected reply has no row, and makes the exit code 1.
"""

from __future__ import annotations

import argparse
import signal
import sys
from typing import Final

from bench.breadth import summary
from bench.breadth.interfaces import cluster, commands, grpc, http, latency
from bench.breadth.memory import memory
from bench.breadth.python_client import python
from bench.breadth.run import KEYS_MAX, Run
from bench.breadth.sizing import sizing
from bench.breadth.tools import tools
from bench.lib.experiment import print_and_save, progress

PARTS: Final = {part.__name__: part for part in (commands, latency, cluster, grpc, http, python, tools, memory, sizing)}


def main(arguments: list[str]) -> int:
    """Measure the chosen parts; return the exit code."""
    parser = argparse.ArgumentParser(
        prog="python -m bench.breadth",
        description=__doc__,
        epilog="parts:\n" + "\n".join(f"  {name:10}{part.__doc__}" for name, part in PARTS.items()),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--part", nargs="+", choices=PARTS, default=list(PARTS), metavar="PART", help="by default all")
    parser.add_argument("--only", default="", metavar="REGEX", help="only the cases whose names match")
    parser.add_argument("--common", action="store_true", help="only the common cases")
    parser.add_argument("--rounds", type=int, default=3, help="per case (default: %(default)s)")
    parser.add_argument("--seconds", type=float, default=0.05, help="processor time per round (default: %(default)s)")
    parser.add_argument("--keys", type=int, default=KEYS_MAX, help="for the part sizing (default: %(default)s)")
    options = parser.parse_args(arguments)
    run = Run(options.only, options.common, options.rounds, options.seconds, options.keys)
    for name in options.part:
        PARTS[name](run)
    if tables := [*summary.tables(run.rows), *run.tables]:
        print_and_save("breadth", *tables)
    if run.failures or not tables:
        progress(f"failed: {'; '.join(run.failures) or 'no case has such a name'}")
        return 1
    return 0


if __name__ == "__main__":
    # The servers are stopped only if this process unwinds.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    sys.exit(main(sys.argv[1:]))
