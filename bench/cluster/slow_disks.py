"""Three nodes with slow or hung disks, beside etcd: ``python -m bench.cluster.slow_disks``. It needs root.

The situations are some of those of `make test-degraded`. An expectation of that test which Redan misses is a result
here, and gets a table of its own.
"""

from __future__ import annotations

import argparse
from typing import Final

from bench.lib.clusters import SIDES
from bench.lib.experiment import Cell, Table, print_and_save, side_by_side
from tests.degraded.__main__ import DEFAULTS, measure, prepare_process
from tests.degraded.clusters import MIB

SITUATIONS: Final = ("slow-leader-disk", "syncs-350ms", "hung-leader-disk", "two-hung-disks")
HEAD: Final = ("Situation", "No service, s: etcd / Redan", "Elections", "Peak, MiB", "Lost writes")


def main() -> None:
    """Take both sides through each situation."""
    parser = argparse.ArgumentParser(prog="python -m bench.cluster.slow_disks", description=__doc__)
    parser.add_argument("--only", nargs="+", choices=SITUATIONS, default=SITUATIONS)
    names = parser.parse_args().only
    prepare_process()
    rows: list[list[Cell]] = []
    missed: list[list[Cell]] = []
    for name in names:
        situation = DEFAULTS[name]
        etcd, redan = (measure(name, situation, side) for side in SIDES)
        figures = [
            (round(trial.longest_pause_s(), 2), trial.elections, trial.peak_bytes // MIB, trial.lost)
            for trial in (etcd, redan)
        ]
        rows.append([situation.title, *map(side_by_side, zip(*figures, strict=True))])
        missed += [[situation.title, redan.by_role(failure)] for failure in redan.failures]
    tables = [Table("", HEAD, rows), Table("Redan did not behave as expected", ("Situation", "Outcome"), missed)]
    print_and_save("slow_disks", *(table for table in tables if table.rows))


if __name__ == "__main__":
    main()
