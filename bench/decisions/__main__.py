"""``python -m bench.decisions`` runs the measurements behind docs/internals/decisions.md, in the order of that page."""

import sys
from typing import Final

from bench.lib.suite import Suite

SUITE: Final = Suite(
    "bench.decisions",
    {
        "shards": "--quick",
        "recovery": "--quick",
        "runtimes": "--quick",
        "protocols": "--quick",
        "fsync_modes": "--quick",
        "second_copy": "--quick",
        "eviction": "--keys 5000 --reads 20000",
        "memory_or_disk": "--quick",
        "placement": "--quick",
    },
)

if __name__ == "__main__":
    sys.exit(SUITE.main())
