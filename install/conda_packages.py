"""Install packages of conda-forge, with their dependencies, into a folder: `conda_packages.py FOLDER NAME=VERSION...`.

This needs neither root nor conda. A version such as 3.15 selects the newest 3.15.x release. For the root file
system of a container, give the folder as `ROOT:PATH`: the packages go to ROOT/PATH, and expect to be run from PATH.

Guarantees: does nothing if the folder already has these packages. After a failure, the next run starts from scratch.
"""

import asyncio
import os
import shutil
import sys
from pathlib import Path

from rattler import VirtualPackage, install, solve


async def install_packages(folder: Path, seen_at: str | None, wanted: list[str]) -> None:
    """Install the packages, unless an earlier run has installed the same list into this folder."""
    stamp, names = folder / "installed", ", ".join(wanted)
    if stamp.exists() and stamp.read_text() == names:
        return
    shutil.rmtree(folder, ignore_errors=True)
    specifications = [f"{package.replace('=', ' ')}.*" for package in wanted]
    packages = await solve(["conda-forge"], specifications, virtual_packages=VirtualPackage.detect())
    megabytes = sum(package.size or 0 for package in packages) / 1e6
    print(f"install: {names} from conda-forge, {megabytes:.0f} MB to download", flush=True)
    await install(packages, folder, show_progress=False, alternative_target_prefix=seen_at)
    stamp.write_text(names)


if __name__ == "__main__":
    place, *wanted = sys.argv[1:]
    root, _, seen_at = place.partition(":")
    code = 0
    try:
        asyncio.run(install_packages(Path(root + seen_at).resolve(), seen_at or None, wanted))
    except Exception as error:  # The errors of rattler have no common base class.
        print(
            f"install: {', '.join(wanted)} cannot be installed from conda-forge: {error}", file=sys.stderr, flush=True
        )
        code = 1
    # Exit without the interpreter's normal shutdown, which would crash if a rattler thread still called into Python.
    os._exit(code)
