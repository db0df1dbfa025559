"""Three nodes with the delays of a real network and disk, beside Redis and Valkey: ``python -m bench.features.delays``.

It runs some loads of ``bench.apps`` with ``--delays``, and then Redan alone with ``--shared-connection`` too. Other
arguments go to ``bench.apps``.
"""

from __future__ import annotations

import sys
from typing import Final

from bench.apps.compare import measure, parse
from bench.apps.tables import Result, with_delays
from bench.lib.experiment import progress, publish

ARGUMENTS: Final = ("--nodes", "3", "--delays", "--load", "limiter", "lock", "sessions")


def measured(*arguments: str) -> Result:
    """Run the loads. Raise RuntimeError if one of them fails."""
    result = measure(parse([*ARGUMENTS, *arguments, *sys.argv[1:]]), progress)
    if result["failures"]:
        raise RuntimeError("; ".join(result["failures"]))
    return result


if __name__ == "__main__":
    publish("delays", with_delays(measured(), measured("--shared-connection", "--product", "redan")))
