"""Makes Python run Redan's .py files even where they are compiled, so that they can be patched, traced and debugged.

TEST_UNCOMPILED names the packages or modules, separated by commas. If it is set, every interpreter of .venv imports
this file when it starts.
Leaves to the caller: not naming a module whose .pxd a compiled module cimports, because that needs its C types.
"""

import os
import sys
from collections.abc import Sequence
from importlib.machinery import ModuleSpec
from importlib.util import spec_from_file_location
from pathlib import Path
from typing import Final

PREFIXES: Final = tuple(f"{name}." for name in os.environ["TEST_UNCOMPILED"].split(","))


class SourcesFirst:
    """Finds a .py file that has a .pxd file beside it, before Python finds its compiled module."""

    @staticmethod
    def find_spec(name: str, path: Sequence[str] | None, target: object = None) -> ModuleSpec | None:
        """Return where the source of a module is, or None to leave the module to the other finders."""
        if path and f"{name}.".startswith(PREFIXES):
            source = Path(path[0], f"{name.rpartition('.')[2]}.py")
            if source.exists() and source.with_suffix(".pxd").exists():
                return spec_from_file_location(name, source)
        return None


sys.meta_path.insert(0, SourcesFirst)
