"""Chooses the Python that runs the nodes of a benchmark.

The image and the distributions build Python with profile-guided optimisation. pyenv does not, which makes a node up to
a tenth slower. So the system's Python of the same version is preferred; it can load this environment's packages.
"""

from __future__ import annotations

import platform
import sys
import sysconfig
from pathlib import Path
from typing import Final

SYSTEM_PYTHON: Final = Path("/usr/bin/python{}.{}".format(*sys.version_info))


def _is_optimised() -> bool:
    return sys.base_prefix == "/usr" or "--enable-optimizations" in (sysconfig.get_config_var("CONFIG_ARGS") or "")


def optimised_redan(python: str = sys.executable) -> list[str]:
    """Return the beginning of a command line that runs Redan."""
    if python != sys.executable or _is_optimised() or not SYSTEM_PYTHON.exists():
        return [python, "-m", "kvservice"]
    packages = sysconfig.get_path("purelib")
    # The node's child processes would not find the packages with the system's Python.
    start = f"import runpy, site, sys; site.addsitedir({packages!r}); sys.executable = {sys.executable!r}; "
    start += "runpy.run_module('kvservice', run_name='__main__')"
    return [str(SYSTEM_PYTHON), "-S", "-c", start]


def description() -> str:
    """Return which Python ``optimised_redan`` uses."""
    if _is_optimised():
        return f"Python {platform.python_version()}, optimised"
    if SYSTEM_PYTHON.exists():
        return "the system's Python {}.{}, optimised".format(*sys.version_info)
    return f"Python {platform.python_version()}, NOT optimised"
