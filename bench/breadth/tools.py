"""The command line's tools beside their counterparts in Redis."""

from __future__ import annotations

import resource
import shutil
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final, NamedTuple

from bench.breadth import servers as start
from bench.breadth.loads import run_untimed
from bench.breadth.memory import KEYS
from bench.breadth.run import Labels, Run
from bench.breadth.servers import CaseError, Servers
from bench.lib.report import REDIS_SERVER, ROOT
from bench.lib.servers import Redan, Redis, Server

HASHES: Final = 200_000
SECONDS_MAX: Final = 300
PROCESSOR_MS: Final = "processor ms"
REDAN: Final = (sys.executable, "-m", "kvservice")
LOADING: Final = "loading an RDB file"


class Times(NamedTuple):
    """The processor time of a program and its server together, and its time by the clock."""

    processor_ms: float
    clock_ms: float


def tools(run: Run) -> None:
    """`redan ctl`, and backup, restore, export and import of 200,000 hashes of five fields."""

    def add(name: str, against: str, ours: Sequence[Times], theirs: Sequence[Times]) -> None:
        for at, unit in enumerate((PROCESSOR_MS, "clock ms")):
            figures = ([times[at] for times in side] for side in (ours, theirs))
            run.add(Labels("tools", "1 client", "tools", name, "", unit, against), *figures)

    redis, redan = Redis("always"), Redan("always")
    with run.attempt("tools"), start.single(redis) as theirs, start.single(redan) as ours:
        cli = (Path(REDIS_SERVER).with_name("redis-cli"), "-h", "127.0.0.1", "-p", redis.port)
        endpoint, folder, rounds = ("--endpoint", ours.grpc), redan.folder, range(run.rounds)
        for servers in (theirs, ours):
            run_untimed(servers, "SET greeting hello", 0, 1)
        got = [_time_program(ours, *REDAN, "ctl", "get", "greeting", *endpoint, prints="hello") for _ in rounds]
        by_cli = [_time_program(theirs, *cli, "GET", "greeting", prints="hello") for _ in rounds]
        add("ctl get", "redis-cli", got, by_cli)

        for servers in (theirs, ours):
            run_untimed(servers, "DEL greeting", 0, 1)
            run_untimed(servers, KEYS["hash of 5"], 0, HASHES)
        saved = _time_program(theirs, *cli, "SAVE", prints="OK")
        add("backup", "SAVE", [_time_program(ours, *REDAN, "backup", folder / "backup", *endpoint)], [saved])
        add("export", "SAVE", [_time_program(ours, *REDAN, "export", "--rdb", folder / "dump.rdb", *endpoint)], [saved])

        loading, restored = Redis("os"), Redan("always")
        shutil.copy(folder / "dump.rdb", loading.folder)
        loaded = _time_start(loading)
        restoring = _time_program(ours, *REDAN, "restore", folder / "backup", "--data-dir", restored.folder / "data")
        in_all = Times(*map(sum, zip(restoring, _time_start(restored), strict=True)))
        add("restore and start", LOADING, [in_all], [loaded])
        with start.single(Redan("always")) as empty:
            imported = _time_program(empty, *REDAN, "import", redis.folder / "dump.rdb", "--endpoint", empty.grpc)
            empty.require_keys(HASHES)
        add("import", LOADING, [imported], [loaded])


def _time_program(servers: Servers, *command: object, prints: str = "") -> Times:
    def now() -> Times:
        children = resource.getrusage(resource.RUSAGE_CHILDREN)
        return Times((children.ru_utime + children.ru_stime) * 1000 + servers.cpu_us() / 1000, time.monotonic() * 1000)

    servers.wait_until_quiet()
    earlier, words = now(), list(map(str, command))
    ran = subprocess.run(words, cwd=ROOT, capture_output=True, text=True, timeout=SECONDS_MAX, check=False)
    if ran.returncode or prints not in ran.stdout:
        raise CaseError(f"{' '.join(words)}: {(ran.stdout + ran.stderr)[-300:]}")
    return Times(*(after - before for after, before in zip(now(), earlier, strict=True)))


def _time_start(server: Server) -> Times:
    with server:
        seconds = server.start(keys=HASHES)
        return Times(server.cpu_seconds() * 1000, seconds * 1000)
