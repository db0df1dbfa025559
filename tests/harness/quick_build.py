"""Shortens the builds of the tests that install Redan, which would each take minutes."""

from __future__ import annotations

import shlex
import shutil
from pathlib import Path

from build_inputs import C_FILES
from tests.harness.process import ROOT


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


def copy_generated_c(sources: Path) -> None:
    """Give a copy of the sources the C files that Cython wrote for `make install`. They suit every Python."""
    if (ROOT / C_FILES).exists():
        shutil.copytree(ROOT / C_FILES, sources / C_FILES, dirs_exist_ok=True)
