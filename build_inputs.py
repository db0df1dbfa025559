"""Records what a file of the build was made from, so that it is made again only if one of these inputs has changed.

    python build_inputs.py   fail if a compiled module in this source tree has an input that has changed since its build

Guarantees: imports only the standard library. Files are compared by their contents, never by their times. A file whose
build was interrupted, or whose input changed during its build, does not count as current.
Leaves to the caller: naming every input. setup.py gets them from Cython, the C compiler and the linker.
"""

from __future__ import annotations

import hashlib
import json
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from compiled_modules import MODULES, SHARED_MODULE

C_FILES: Final = Path("build", "cython")
BINARIES: Final = Path("build", "modules")


class Output:
    """A file that the build makes. Its record lies beside it."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._record = path.with_name(f"{path.name}.inputs")

    def is_current(self, settings: object) -> bool:
        """Return whether the file was made with these settings, from files that have not changed since."""
        recorded_settings, digests = self._read_record()
        return recorded_settings == repr(settings) and _are_unchanged(digests)

    def digests(self) -> dict[str, str]:
        """Return the recorded digest of the file and of each input; nothing if its last build did not end."""
        return self._read_record()[1]

    def begin(self) -> None:
        """Remove the file and empty its record, whose time then says when the build began."""
        self.path.parent.mkdir(parents=True, exist_ok=True)
        self._record.write_text("")
        self.path.unlink(missing_ok=True)

    def finish(self, settings: object, inputs: Iterable[str]) -> None:
        """Record what the file was made from, unless an input has changed since ``begin``."""
        began_ns = self._record.stat().st_ctime_ns
        digests = {name: _digest_of(name) for name in inputs}
        if all(digest and Path(name).stat().st_ctime_ns <= began_ns for name, digest in digests.items()):
            digests[str(self.path)] = _digest_of(str(self.path))
            self._record.write_text(json.dumps([repr(settings), digests], indent=0))

    def _read_record(self) -> tuple[str, dict[str, str]]:
        try:
            settings, digests = json.loads(self._record.read_text())
        except (OSError, ValueError):
            return "", {}
        return settings, digests


def c_file_of(module: str) -> Output:
    """Return the C file into which Cython translates a module."""
    return Output(C_FILES.joinpath(*module.split(".")).with_suffix(".c"))


def binary_of(module: str, file_name: str) -> Output:
    """Return the copy of a compiled module that later builds reuse. Its file name includes the version of Python."""
    return Output(BINARIES / module / file_name)


def _digest_of(name: str) -> str:
    """Return the digest of a file's contents, or nothing if it cannot be read."""
    try:
        return hashlib.sha256(Path(name).read_bytes()).hexdigest()
    except OSError:
        return ""


def _are_unchanged(digests: dict[str, str]) -> bool:
    return bool(digests) and all(_digest_of(name) == digest for name, digest in digests.items())


def are_installed_modules_current() -> bool:
    """Return whether no input of a compiled module in this source tree has changed since its build."""
    # Most modules have the same headers and libraries, which are read only once.
    recorded: set[tuple[str, str]] = set()
    for module in (*MODULES, SHARED_MODULE):
        for installed in Path().glob(f"{module.replace('.', '/')}.*.so"):
            binary = binary_of(module, installed.name)
            of_c_file, of_binary = c_file_of(module).digests(), binary.digests()
            if not (of_c_file and of_binary):
                return False
            # The build of a wheel renews the records, but not the installed module.
            recorded.update(of_c_file.items(), of_binary.items(), [(str(installed), of_binary[str(binary.path)])])
    return all(_digest_of(name) == digest for name, digest in recorded)


if __name__ == "__main__":
    sys.exit(not are_installed_modules_current())
