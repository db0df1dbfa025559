"""``python -m bench.features`` runs the unpublished benchmarks of single features. It needs `make bench-tools`."""

import sys
from typing import Final

from bench.lib.suite import Suite

SUITE: Final = Suite(
    "bench.features",
    {
        "field_expiry": "--fields 3000",
        "large_queue": "--completed 1000 --rounds 1",
        "size_sweep": "--dimensions consumers",
        "backup": "--keys 1000 --rounds 1",
        "migration": "--keys 1000 --rounds 1 --kinds hashes",
        "shard_move": "--keys 1000",
        "shard_costs": "--rounds 1 --scale 0.01",
        "key_order": "--keys 20000",
        "indexes": "--documents 1000 --seconds 0.2",
        "local_reads": "--rounds 1 --seconds 0.2",
        "watchers": "--watchers 10 --changes 100 --seconds 1",
        "idle": "1",
    },
)

if __name__ == "__main__":
    sys.exit(SUITE.main())
