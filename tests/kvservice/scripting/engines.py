"""Small engines for tests, and a short way to run a script in one."""

from __future__ import annotations

from kvservice.scripting.engine import Engine
from kvservice.scripting.task import Task

MEMORY_BYTES_MAX = 16 << 20


def small_engine(log=lambda level, text: None) -> Engine:
    return Engine(MEMORY_BYTES_MAX, log)


def evaluate(engine, source, *arguments, call=lambda command, protocol: None):
    return engine.run(Task(source.encode("latin-1"), b"", [], arguments, seed=1), call)
