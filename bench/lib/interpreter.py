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


def optimised_redan(checkout: Path | None = None) -> list[str]:
    """Return the beginning of a command line that runs Redan: this one, or another checkout with its own .venv."""
    python, packages, prefix = sys.executable, sysconfig.get_path("purelib"), []
    if checkout:
        python = str(checkout / ".venv" / "bin" / "python")
        packages = sysconfig.get_path("purelib", "venv", {"base": str(checkout / ".venv")})
        # The working directory and PYTHONPATH come first in sys.path, and would supply this checkout's code.
        prefix = ["env", "-C", str(checkout), "-u", "PYTHONPATH"]
    if _is_optimised() or not SYSTEM_PYTHON.exists():
        return [*prefix, python, "-m", "kvservice"]
    start = f"import runpy, site; site.addsitedir({packages!r}); runpy.run_module('kvservice', run_name='__main__')"
    return [*prefix, str(SYSTEM_PYTHON), "-S", "-c", start]


def description() -> str:
    """Return which Python ``optimised_redan`` uses."""
    if _is_optimised():
        return f"Python {platform.python_version()}, optimised"
    if SYSTEM_PYTHON.exists():
        return f"the system's {SYSTEM_PYTHON.name}, optimised"
    return f"Python {platform.python_version()}, NOT optimised"
