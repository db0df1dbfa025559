"""Runs the measurements of a package one after the other, each as a program of its own.

Leaves to the caller: a machine that does nothing else.
"""

from __future__ import annotations

import argparse
import subprocess
import sys
from time import monotonic
from typing import Final, NamedTuple

from bench.lib.report import ROOT

SCRIPT_SECONDS_MAX: Final = 3600.0


class Suite(NamedTuple):
    """The measurements of one package."""

    package: str
    scripts: dict[str, str]
    """Its modules, each with the arguments that make it small."""

    def command_of(self, name: str, *, quick: bool) -> list[str]:
        """Return the command line of one measurement."""
        return [sys.executable, "-m", f"{self.package}.{name}", *(self.scripts[name].split() if quick else ())]

    def main(self) -> int:
        """Run those that the command line names; return 1 if one of them failed."""
        parser = argparse.ArgumentParser(prog=f"python -m {self.package}")
        parser.add_argument("--quick", action="store_true", help="small sizes, to see that it works")
        parser.add_argument("--only", nargs="+", choices=self.scripts, default=list(self.scripts))
        options = parser.parse_args()
        failed: list[str] = []
        for name in options.only:
            started = monotonic()
            print(f"\n== {name}\n", flush=True)
            command = self.command_of(name, quick=options.quick)
            if subprocess.run(command, cwd=ROOT, timeout=SCRIPT_SECONDS_MAX, check=False).returncode:
                failed.append(name)
            print(f"{name}: {monotonic() - started:.0f} s", flush=True)
        if failed:
            print(f"failed: {', '.join(failed)}", file=sys.stderr)
        return int(bool(failed))
