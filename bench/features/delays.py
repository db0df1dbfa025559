"""Three nodes with the delays of a real network and disk, beside Redis: ``python -m bench.features.delays``.

It runs two loads of ``bench.apps`` with ``--delays``. Other arguments go to ``bench.apps``.
"""

from __future__ import annotations

import sys
from typing import Final

from bench.apps.compare import measure, parse
from bench.apps.tables import Result, rates
from bench.lib.experiment import progress, publish

ARGUMENTS: Final = ("--nodes", "3", "--delays", "--load", "limiter", "lock", "--latency")


def measured() -> Result:
    """Run the loads. Raise RuntimeError if one of them fails."""
    result = measure(parse([*ARGUMENTS, *sys.argv[1:]]), progress)
    if result["failures"]:
        raise RuntimeError("; ".join(result["failures"]))
    return result


if __name__ == "__main__":
    publish("delays", rates(measured(), nodes=3))
