"""The programs that `make checker-tools` installs."""

import os
from pathlib import Path

from tests.harness.oracle import BUILD, REDIS_7_2, REDIS_8_8

HISTORIES = BUILD / "checker-tools" / "histories"
REDIS_SERVER = Path(os.environ.get("REDIS_SERVER") or REDIS_7_2.path)
REDIS_8_SERVER = REDIS_8_8.path


def missing(*tools: Path) -> str:
    """Return what to tell the user if one of the tools is not there, else nothing."""
    absent = [str(tool) for tool in tools if not tool.exists()]
    return f"missing: {', '.join(absent)}; run `make checker-tools`" if absent else ""
