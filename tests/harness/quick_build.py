"""Shortens the builds of the tests that install Redan, which would each take minutes."""

from __future__ import annotations

import os
import shlex
import shutil
import time
from pathlib import Path

from tests.harness.process import ROOT
from tests.image.sources import source_files

DAY_S = 24 * 3600


def quick_compiler(folder: Path) -> Path:
    """Write a compiler for CC that does not optimize, and that caches its results if ccache is installed."""
    cache = ""
    if ccache := shutil.which("ccache"):
        # ccache compares contents. By default it also skips files as new as those of ``copy_generated_c``.
        settings = [f"CCACHE_DIR={folder}/ccache", "CCACHE_SLOPPINESS=include_file_mtime,include_file_ctime"]
        cache = shlex.join(["env", *settings, ccache])
    compiler = folder / "quick-gcc"
    compiler.write_text(f'#!/bin/sh\nexec {cache} gcc "$@" -O0\n')
    compiler.chmod(0o755)
    return compiler


def copy_generated_c(sources: Path) -> None:
    """Give a copy of the sources the C files that Cython wrote for `make install`. They suit every Python."""
    installed = ROOT / ".venv" / ".program"
    changed_at = max((ROOT / path).stat().st_mtime for path in source_files() if Path(path).match("*.p[xy][dix]"))
    if not installed.exists() or installed.stat().st_mtime < changed_at:
        return
    for file in (ROOT / "build" / "cython").rglob("*.c"):
        copy = sources / file.relative_to(ROOT)
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(file, copy)
        # They must also be newer than Cython's own include files, which are yet to be installed.
        os.utime(copy, (time.time() + DAY_S,) * 2)
