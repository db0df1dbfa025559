"""The limits of a pod with the chart's default values, for nodes that run without Helm and Kubernetes."""

from __future__ import annotations

from typing import Final

import yaml

from bench.lib.report import ROOT

_VALUES: Final = yaml.safe_load((ROOT / "helm" / "redan" / "values.yaml").read_text())

POD_MIB_MAX: Final = int(_VALUES["resources"]["limits"]["memory"].removesuffix("Gi")) * 1024
STOP_SECONDS_MAX: Final = _VALUES["shutdown"]["drainSeconds"] + _VALUES["shutdown"]["snapshotSeconds"]
"""What is left of the grace period when the node gets SIGTERM."""
CHART_SETTINGS: Final = (
    f"--maxmemory={_VALUES['settings']['maxmemory']}",
    # As redan.memoryBounds in the chart's templates derives them.
    f"--script-memory-max={POD_MIB_MAX // 16}mb",
    f"--query-buffer-bytes-max={POD_MIB_MAX // 16}mb",
    f"--output-buffer-bytes-max={POD_MIB_MAX // 16}mb",
)
