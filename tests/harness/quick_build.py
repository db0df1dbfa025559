"""Shortens the builds of the tests that install Redan, which would each take minutes."""

from __future__ import annotations

import shlex
import shutil
from pathlib import Path


def quick_compiler(folder: Path) -> Path:
    """Write a compiler for CC that does not optimize, and that caches its results if ccache is installed."""
    cache = ""
    if ccache := shutil.which("ccache"):
        # ccache compares contents. By default it also skips files that have only just been written.
        settings = [f"CCACHE_DIR={folder}/ccache", "CCACHE_SLOPPINESS=include_file_mtime,include_file_ctime"]
        cache = shlex.join(["env", *settings, ccache])
    compiler = folder / "quick-gcc"
    compiler.write_text(f'#!/bin/sh\nexec {cache} gcc "$@" -O0\n')
    compiler.chmod(0o755)
    return compiler
