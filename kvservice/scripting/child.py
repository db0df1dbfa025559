"""The process that runs scripts: it gets tasks by a socket and asks for every command that a script runs.

Guarantees: it has no descriptor but that socket, no environment, and can open, start and write nothing; it ends with
the node that started it; signals of a terminal or a service manager, which mean the node, do not end it.
Leaves to the caller: ending it when a script takes too long (``process.py``).
"""

from __future__ import annotations

import ctypes
import os
import resource
import signal
import socket
from collections.abc import Sequence
from pathlib import Path
from traceback import extract_tb
from typing import Final, cast

from kvservice.errors import RedanError
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.protocol.table import ONE_KEY
from kvservice.scripting import frames
from kvservice.scripting.core import ScriptCore
from kvservice.scripting.key_cache import KeyCache
from kvservice.scripting.link import Link, end
from kvservice.scripting.task import Task
from kvservice.state_machine.tables.functions import Library

SOCKET: Final = 3
_SET_PARENT_DEATH_SIGNAL: Final = 1
_SET_NO_NEW_PRIVILEGES: Final = 38
_WARNING: Final = 3
_ADDRESS_SPACE_FACTOR: Final = 3
"""A reply is there up to three times: as it came, as Python has it and as Lua has it."""


def serve(parent: int, memory_bytes_max: int, families: list[str]) -> None:
    """Run what the node sends until it is gone. ``families``: the modules of data commands."""
    _bind_to(parent)
    link = Link(socket.socket(fileno=SOCKET))
    try:
        core = ScriptCore(memory_bytes_max, link.log, link.give_up)
        batches = Batches(core, link, KeyCache(families))
        _give_up_rights(memory_bytes_max)
        link.tell(frames.READY, [])
        while True:
            kind, body = link.receive()
            if kind == frames.RUN:
                batches.run(*frames.run_in(body))
            else:
                link.ended(_examine(core, kind, cast("bytes", frames.values_in(body)[0])), [])
            link.send()
    except Exception as error:
        # There is no file to report a defect to.
        place = extract_tb(error.__traceback__)[-1]
        link.log(_WARNING, f"the process of the scripts ends: {error!r} at {place.name}:{place.lineno}".encode())
        raise


class Batches:
    """Runs lists of tasks: commands here where that is possible, and on the node where not."""

    def __init__(self, core: ScriptCore, link: Link, near: KeyCache) -> None:
        self._core = core
        self._link = link
        self._near = near
        self._is_near = False
        """Whether commands may run here; not once a script has chosen another database."""
        self._may_write = False
        self._writes: frames.Writes = []
        """What the task has written here and the node does not know of yet."""

    def run(self, states: list[frames.State] | None, tasks: list[Task]) -> None:
        """Run the tasks of a RUN frame; they have one time."""
        near, run, call, ended = self._near, self._core.run, self._call, self._link.ended
        near.forget()
        near.stand_at(tasks[0].now_ms)
        near.learn(states or ())
        for task in tasks:
            self._is_near = states is not None
            self._may_write = not task.read_only
            self._writes = []
            reply = run(task, call)
            ended(reply, self._writes)

    def _call(self, command: list[bytes], protocol: int) -> Reply:
        """Run a command of a script; hot."""
        near = self._near
        spec = near.specs.get(command[0]) or near.specs.get(command[0].upper())
        if (
            spec is None
            or not self._is_near
            or protocol != 2
            or not spec.arity_min <= len(command) <= spec.arity_max
            or (spec.is_write and not self._may_write)
        ):
            return self._call_node(command, protocol)
        if not (spec.keys is ONE_KEY and command[1] in near.known) and not self._fetch(spec.keys_of(command)):
            return self._call_node(command, protocol)
        try:
            reply: Reply = spec.run(near.context, command)
        except RedanError as error:
            return ErrorReply(error)
        except Exception:
            # It needs more than its keys (near_keys.Elsewhere), or has a defect: the node knows what to do with both.
            near.forget()
            return self._call_node(command, protocol)
        if spec.is_write and type(reply) is not ErrorReply:
            self._writes.append(command)
        return reply

    def _fetch(self, keys: Sequence[bytes]) -> bool:
        """Ask the node for those of the keys that are not here; tell whether all are small enough to be here."""
        near = self._near
        if near.has(keys):
            return True
        if unknown := near.unknown(keys):
            near.learn(self._link.look(unknown))
        return near.has(keys)

    def _call_node(self, command: list[bytes], protocol: int) -> Reply:
        """Have the node run a command, behind the writes so far."""
        writes, self._writes = self._writes, []
        reply = self._link.call(writes, protocol, command)
        self._near.forget_what_changed(command)
        if command[0].upper() == b"SELECT":
            self._is_near = False
        return reply


def _examine(core: ScriptCore, kind: int, source: bytes) -> Reply:
    """Compile a script, or load a library and return what it has."""
    try:
        if kind == frames.CHECK:
            core.check(source)
            return None
        return reply_of_library(core.load_library(source))
    except RedanError as error:
        return ErrorReply(error)


def reply_of_library(library: Library) -> Reply:
    """Return what a library has as values that a frame can carry."""
    functions: list[Reply] = [
        [each.name, each.description, *(flag.encode() for flag in sorted(each.flags))] for each in library.functions
    ]
    return [library.name, *functions]


def _bind_to(parent: int) -> None:
    """End with the node, and only with it."""
    for each in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT):
        signal.signal(each, signal.SIG_IGN)
    control = getattr(ctypes.CDLL(None), "prctl", None)
    if control is not None:
        control(_SET_PARENT_DEATH_SIGNAL, signal.SIGKILL, 0, 0, 0)
        control(_SET_NO_NEW_PRIVILEGES, 1, 0, 0, 0)
    if os.getppid() != parent:
        end()


def _give_up_rights(memory_bytes_max: int) -> None:
    """Keep memory for scripts, and nothing to open files, start processes or write anything."""
    try:
        # If the machine runs out of memory, this process is to end and not the node.
        Path("/proc/self/oom_score_adj").write_text("1000")
        pages = int(Path("/proc/self/statm").read_text().split()[0])
    except OSError:
        pages = 0
    os.closerange(SOCKET + 1, resource.getrlimit(resource.RLIMIT_NOFILE)[0])
    if pages:
        space = pages * resource.getpagesize() + _ADDRESS_SPACE_FACTOR * memory_bytes_max
        resource.setrlimit(resource.RLIMIT_AS, (space, space))
    for limit in (resource.RLIMIT_CORE, resource.RLIMIT_FSIZE, resource.RLIMIT_NPROC, resource.RLIMIT_NOFILE):
        resource.setrlimit(limit, (0, 0))
