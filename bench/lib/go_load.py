"""The Go client that loads etcd and Redan through gRPC alike (``bench/lib/grpc_load``), built on first use.

Go because neither side's figure should be that of a Python client, and because etcd's own clients are written in it.

Guarantees: it uses the stubs of ``clients/go``; what is built stays below ``build/``.
Leaves to the caller: a Go tool chain, and module sources in reach on the first build.
"""

from __future__ import annotations

import json
import shutil
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Final, Literal, NamedTuple

from bench.lib.report import ROOT

Target = Literal["etcd", "redan", "redan-ids", "redan-client", "redan-pipeline"]

SOURCE: Final = ROOT / "bench" / "lib" / "grpc_load"
BUILD: Final = ROOT / "build" / "grpc_load"
BUILD_SECONDS_MAX: Final = 600.0
SPARE_SECONDS: Final = 20.0


class GrpcLoad(NamedTuple):
    """What one run found; latencies are of requests, in ms; the rate counts writes."""

    writes: int
    errors: int
    rate: float
    p50_ms: float
    p99_ms: float
    p999_ms: float


def go_program() -> str | None:
    """Return the Go tool, from PATH or where its own installer puts it; None if there is none."""
    usual = Path("/usr/local/go/bin/go")
    return shutil.which("go") or (str(usual) if usual.exists() else None)


def build(source: Path = SOURCE) -> Path:
    """Build the client, or another program with its dependencies, and return its path. Raise RuntimeError."""
    go = go_program()
    if go is None:
        raise RuntimeError("bench: no Go tool chain: install Go, the client of both clusters is written in it")
    command = [go, "build", "-buildvcs=false", "-o", str(BUILD / source.stem), str(source)]
    ran = subprocess.run(command, cwd=SOURCE, capture_output=True, text=True, check=False, timeout=BUILD_SECONDS_MAX)
    if ran.returncode:
        raise RuntimeError(f"{' '.join(command)} failed:\n{ran.stdout}{ran.stderr}")
    return BUILD / source.stem


def run_grpc_load(
    program: Path, target: Target, endpoints: Sequence[str], *, clients: int, seconds: float, batch: int = 100
) -> GrpcLoad:
    """Load some endpoints and return what was found; raises RuntimeError if not one write was acknowledged."""
    command = [str(program), "-target", target, "-endpoints", ",".join(endpoints), "-clients", str(clients)]
    command += ["-seconds", str(seconds), "-batch", str(batch)]
    ran = subprocess.run(command, capture_output=True, text=True, check=True, timeout=seconds + SPARE_SECONDS)
    found = json.loads(ran.stdout)
    if not found["writes"]:
        raise RuntimeError(f"no write to {target} was acknowledged; first error: {found.get('first_error')}")
    names = ("writes", "errors", "rate", "p50_ms", "p99_ms", "p999_ms")
    return GrpcLoad(*(found[name] for name in names))
