"""``python -m bench.cluster`` compares three nodes with three of etcd. It needs etcd and Go."""

import sys
from typing import Final

from bench.lib.suite import Suite

SUITE: Final = Suite(
    "bench.cluster",
    {
        "request_ids": "--rounds 1 --seconds 0.3 --filled 1000",
        "failovers": "--faults 1",
    },
)

if __name__ == "__main__":
    sys.exit(SUITE.main())
