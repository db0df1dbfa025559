"""Measure all published figures. It takes about 50 minutes, and needs a machine that does nothing else.

Each part is saved to bench/results when it ends. A part that fails does not stop the others, and leaves its earlier
result as it was. Afterwards, `make bench-docs` updates the pages.
"""

from __future__ import annotations

import argparse
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from time import monotonic
from typing import Final

from bench.apps import compare as apps
from bench.lib.experiment import progress
from bench.lib.go_load import go_program
from bench.lib.report import ROOT, environment, program_commit, write
from bench.lib.servers import Redan
from bench.published import PARTS, PUBLISHED, QUICK, problems, read

PART_SECONDS_MAX: Final = 1400.0
"""About twice what the longest part needs."""
CLEAN_UP_SECONDS_MAX: Final = 30.0


def unmet_requirements(names: Sequence[str], *, is_quick: bool) -> Iterator[str]:
    """Yield what a run lacks, so that it fails at once and not near its end."""
    yield from apps.missing_tools(apps.parse([]))
    yield from (program for program in ("redis-benchmark", "etcd", "openssl") if not shutil.which(program))
    if not go_program():
        yield "Go"
    if "slow-disks" in names and os.geteuid() != 0:
        yield "root (for slow-disks)"
    if is_quick:
        return
    if not program_commit():
        yield "a git checkout without uncommitted changes to the server"
    with Redan("os") as node:
        node.start()
        with node.client() as client:
            if client.info(b"server")["redan_grpc_server"] != "compiled":
                yield "a build with nghttp2 and OpenSSL"


def run_module(arguments: Sequence[str], results: str) -> None:
    """Run a benchmark, and leave none of its servers to disturb the next. Raise SubprocessError if it fails."""
    # Without .pyc files, each start of a node would include compiling its modules.
    variables = os.environ | {"BENCH_RESULTS": results, "PYTHONDONTWRITEBYTECODE": ""}
    command = [sys.executable, "-m", *arguments]
    with subprocess.Popen(command, cwd=ROOT, env=variables, stdin=subprocess.DEVNULL, process_group=0) as process:
        try:
            if code := process.wait(PART_SECONDS_MAX):
                raise subprocess.CalledProcessError(code, " ".join(arguments))
        finally:
            process.send_signal(signal.SIGINT)
            with suppress(subprocess.TimeoutExpired):
                process.wait(CLEAN_UP_SECONDS_MAX)
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


def measure(name: str, folder: Path, *, is_quick: bool) -> None:
    """Run a part and save its result. Raise SubprocessError or RuntimeError if it fails."""
    part, before, started = PARTS[name], environment(), monotonic()
    with TemporaryDirectory() as results:
        run_module([*part.command.split(), *(part.quick.split() if is_quick else ())], results)
        [result] = read(Path(results)).values()
    if result["environment"]["commit"] != before["commit"]:
        raise RuntimeError("the server's source changed during the measurement")
    seconds = round(monotonic() - started)
    path = write(name, result | {"environment": before, "is_quick": is_quick, "took_seconds": seconds}, folder)
    progress(f"{name} took {seconds} s, and is saved as {path}")


def main(arguments: list[str]) -> int:
    """Measure the chosen parts; return the exit code."""
    parser = argparse.ArgumentParser(prog="python -m bench", description=__doc__)
    parser.add_argument("--only", nargs="+", choices=PARTS, default=list(PARTS), metavar="PART", help=", ".join(PARTS))
    parser.add_argument("--quick", action="store_true", help="small sizes, to see that it works; saved under build/")
    options = parser.parse_args(arguments)
    if unmet := list(unmet_requirements(options.only, is_quick=options.quick)):
        progress(f"The benchmarks need {', '.join(unmet)}. See bench/README.md.")
        return 1
    failed: list[str] = []
    for name in options.only:
        progress(f"\n== {name}\n")
        try:
            measure(name, QUICK if options.quick else PUBLISHED, is_quick=options.quick)
        except (subprocess.SubprocessError, RuntimeError) as error:
            progress(f"{name} failed: {error}")
            failed.append(name)
    if failed:
        again = " ".join([*["--quick"] * options.quick, "--only", *failed])
        progress(f"\nRepeat what has failed with: python -m bench {again}")
    elif not options.quick:
        progress("\n".join(problems(read(PUBLISHED))) or "\nAll parts are measured. Now run: make bench-docs")
    return int(bool(failed))


if __name__ == "__main__":
    # A part has its own process group, so it ends only if this process unwinds.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    signal.signal(signal.SIGINT, signal.default_int_handler)
    sys.exit(main(sys.argv[1:]))
