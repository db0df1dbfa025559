"""Makes Python run Redan's .py files even where they are compiled, so that they can be patched, traced and debugged.

If TEST_UNCOMPILED is set, every interpreter of .venv imports this file when it starts. It applies to all such files,
because a compiled one needs the C types of those that it cimports. A .pyx file cimports none of them.
"""

import sys
from collections.abc import Sequence
from importlib.machinery import ModuleSpec
from importlib.util import spec_from_file_location
from pathlib import Path


class SourcesFirst:
    """Finds a .py file that has a .pxd file beside it, before Python finds its compiled module."""

    @staticmethod
    def find_spec(name: str, path: Sequence[str] | None, target: object = None) -> ModuleSpec | None:
        """Return where the source of a module is, or None to leave the module to the other finders."""
        if path and name.startswith(("kvservice.", "persistence.", "replication.")):
            source = Path(path[0], f"{name.rpartition('.')[2]}.py")
            if source.exists() and source.with_suffix(".pxd").exists():
                return spec_from_file_location(name, source)
        return None


sys.meta_path.insert(0, SourcesFirst)
