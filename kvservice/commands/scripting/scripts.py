"""EVAL and its kin, as rows that say what a script run needs; SCRIPT and its subcommands.

A row with ``is_script`` runs on the leader alone (dispatch/scripts/runs): its function returns the ``Work`` for the
process that runs Lua, or raises; what follows from the result is a reply, and writes for the log.

Guarantees: texts of Redis 7.2.
Leaves to the caller: running the work.
Reference: Redis ``eval.c``.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from enum import Enum
from typing import Any, Final

from msgspec import Struct

from kvservice.commands.base.arguments import NOT_AN_INTEGER, integer
from kvservice.commands.base.containers import container, refused_row, server_row
from kvservice.commands.base.declare import keys_counted_at
from kvservice.commands.scripting.shebang import script_flags
from kvservice.errors import RedanError, RequestError, ScriptMissing
from kvservice.protocol.reply import OK, ErrorReply, Pending, Reply
from kvservice.protocol.table import Args, CommandSpec, Handler, Plane, flags
from kvservice.state_machine.context import Context
from kvservice.state_machine.tables.scripts import Scripts, script_digest

KEEP: Final = b"REDAN.SCRIPT.KEEP"
COMPILE_ERROR: Final = "Error compiling"
LEVEL: Final = 2
OF_ARGUMENTS: Final = "O(N) where N is the number of arguments"
_FEW: Final = {b"%d" % count: count for count in range(64)}
"""The usual numbers of keys: looking one up is quicker than reading it."""


class FailedAfterWrites(RequestError):  # noqa: N818 - named as the rest of the tree
    """A script has failed after it wrote. As in Redis, its writes stay."""

    reason = "SCRIPT_FAILED_AFTER_WRITES"

    @classmethod
    def of(cls, error: RedanError) -> FailedAfterWrites:
        """Return the error of such a script, with the same line."""
        failed = cls(error.text)
        failed.__dict__["resp_prefix"] = error.resp_prefix
        return failed


class Job(Enum):
    """What the process that runs Lua can do."""

    RUN = "run a script or function"
    COMPILE = "compile a script"
    LOAD = "load libraries of functions"


class Work(Struct):
    """What the process that runs Lua has to do for a command."""

    source: bytes = b""
    function: bytes = b""
    """The function of the library ``source`` to run; empty for a script."""
    keys: Sequence[bytes] = ()
    arguments: Sequence[bytes] = ()
    """For ``Job.LOAD`` the sources of the libraries."""
    read_only: bool = False
    flags: frozenset[str] | None = None
    """What a script or function says of itself; None for a script without a first line that begins with `#!`."""
    job: Job = Job.RUN
    settle: Callable[[Any], tuple[Reply, list[Args]]] | None = None
    """Makes the command's reply, and writes that are logged behind those of the script, of what the process answers.

    For ``Job.LOAD`` that is a list of ``Library``, or the first error. None: the answer is the reply."""

    @property
    def allows_oom(self) -> bool:
        """Whether it may run, and write, while memory is above the limit."""
        return self.flags is not None and "allow-oom" in self.flags

    @property
    def needs_room(self) -> bool:
        """Whether it may not even begin while memory is above the limit."""
        return self.flags is not None and self.flags.isdisjoint({"allow-oom", "no-writes"})


def parts_of(args: Args, refusal: str = NOT_AN_INTEGER) -> tuple[Sequence[bytes], Sequence[bytes]]:
    """Return the keys and arguments of EVAL or FCALL. Raise RequestError."""
    count = _FEW.get(args[2]) or integer(args[2], refusal)
    if count < 0:
        raise RequestError("Number of keys can't be negative")
    if count > len(args) - 3:
        raise RequestError("Number of keys can't be greater than number of args")
    return args[3 : 3 + count], args[3 + count :]


keys_of: Final = keys_counted_at(2)
"""Returns the keys that EVAL or FCALL names."""


def bounded(work: Work) -> Work:
    """Return work that may do what its flags say. Raise RequestError if a command that only reads may not run it."""
    if work.flags is None:
        return work
    if "no-writes" in work.flags:
        work.read_only = True
    elif work.read_only:
        raise RequestError("Can not execute a script with write flag using *_ro command.")
    return work


def _keeping(source: bytes) -> Callable[[Reply], tuple[Reply, list[Args]]]:
    """Return the ``settle`` of a script whose use is to be logged."""

    def settle(reply: Reply) -> tuple[Reply, list[Args]]:
        if isinstance(reply, ErrorReply) and reply.cause.text.startswith(COMPILE_ERROR):
            return reply, []
        return reply, [[KEEP, b"passing", source]]

    return settle


def _evaluate(read_only: bool) -> Handler:
    def run(ctx: Context, args: Args) -> Work:
        keys, arguments = parts_of(args)
        source = bytes(args[1])
        work = bounded(Work(source, b"", keys, arguments, read_only, script_flags(source)))
        if ctx.tables.of(Scripts).needs_keeping(script_digest(source), ctx.tables.level):
            work.settle = _keeping(source)
        return work

    return run  # type: ignore[return-value]  # rows with is_script return work


def _evaluate_known(read_only: bool) -> Handler:
    def run(ctx: Context, args: Args) -> Work:
        scripts, digest = ctx.tables.of(Scripts), args[1].lower()
        source = scripts.find(digest)
        if source is None:
            raise ScriptMissing
        keys, arguments = parts_of(args)
        work = bounded(Work(source, b"", keys, arguments, read_only, script_flags(source)))
        if scripts.needs_keeping(digest, ctx.tables.level):
            work.settle = _keeping(source)
        return work

    return run  # type: ignore[return-value]


def load(_ctx: Context, args: Args) -> Work:
    """Compile a script, and keep it if it is one."""
    source = bytes(args[2])
    script_flags(source)

    def settle(reply: Reply) -> tuple[Reply, list[Args]]:
        return (reply, []) if isinstance(reply, ErrorReply) else (script_digest(source), [[KEEP, b"lasting", source]])

    return Work(source, job=Job.COMPILE, settle=settle)


def keep(ctx: Context, args: Args) -> Reply:
    """Know a script from now on."""
    ctx.tables.of(Scripts).keep(bytes(args[2]), args[1] == b"lasting", ctx.tables.level)
    return OK


def exists(ctx: Context, args: Args) -> Reply:
    """Answer for each digest whether its script is known."""
    scripts = ctx.tables.of(Scripts)
    return [int(scripts.find(digest) is not None) for digest in args[2:]]


def flush(ctx: Context, args: Args) -> Reply:
    """Forget all scripts."""
    if len(args) > 3 or (len(args) == 3 and args[2].upper() not in (b"SYNC", b"ASYNC")):
        raise RequestError("SCRIPT FLUSH only support SYNC|ASYNC option")
    ctx.tables.of(Scripts).clear()
    return OK


def script_row(name: str, run: Handler, arity: int, words: str, since: str, summary: str) -> CommandSpec:
    """Return a row that runs on the leader, in the process that runs Lua."""
    read_only = " readonly" if name.endswith("_ro") else ""
    return CommandSpec(
        name, run, arity, flags(f"noscript stale skip_monitor no_mandatory_keys movablekeys {words}{read_only}"),
        group="scripting", since=since, summary=summary, complexity="O(N) where N is what the script does",
        categories=frozenset({"slow", "scripting"}), find_keys=keys_of, quick=False, level=LEVEL, is_script=True,
    )  # fmt: skip


def kill(call: Any, args: Args) -> Reply | Pending:
    """End the script that runs."""
    killed: Reply | Pending = call.service.kill_script(call.session, args)
    return killed


HELP_LINES: Final = """
EXISTS <sha1> [<sha1> ...]
    Return information about the existence of the scripts in the script cache.
FLUSH [ASYNC|SYNC]
    Flush the Lua scripts cache. Very dangerous on replicas.
KILL
    Kill the currently executing Lua script.
LOAD <script>
    Load a script into the scripts cache without executing it.
"""


def _subcommand(name: str, run: Any, arity: int, access: str, summary: str, complexity: str) -> CommandSpec:
    is_script = name == "load"
    spec = server_row(
        f"script|{name}", run, arity, "noscript stale" if is_script else "noscript", "scripting", "2.6.0", summary,
        group="scripting", complexity=complexity, plane=Plane.DATA, level=LEVEL,
    )  # fmt: skip
    return replace(spec, access=access, is_script=is_script)


_CONTAINER: Final = container(
    "script",
    [
        _subcommand(
            "load", load, 3, "write", "Keeps a script for EVALSHA.", "O(N) where N is the length of the script"
        ),
        _subcommand("exists", exists, -3, "readonly", "Tells which scripts are kept.", OF_ARGUMENTS),
        _subcommand("flush", flush, -2, "write", "Forgets all scripts.", "O(N) where N is the number of scripts"),
        server_row(
            "script|kill",
            kill,
            2,
            "noscript allow_busy",
            "scripting",
            "2.6.0",
            "Ends the script that runs.",
            group="scripting",
        ),
        refused_row(
            "script|debug",
            3,
            "noscript",
            "scripting",
            "3.2.0",
            "there is no debugger; let the script return what it has",
            group="scripting",
        ),
    ],
    "2.6.0",
    "Keeps scripts and ends them.",
    help_lines=HELP_LINES,
    help_categories="scripting",
    group="scripting",
)

ROWS: Final = [
    script_row("eval", _evaluate(False), -3, "", "2.6.0", "Runs a Lua script."),
    script_row("eval_ro", _evaluate(True), -3, "", "7.0.0", "Runs a Lua script that only reads."),
    script_row(
        "evalsha", _evaluate_known(False), -3, "", "2.6.0", "Runs a Lua script that is kept, by its SHA1 digest."
    ),
    script_row("evalsha_ro", _evaluate_known(True), -3, "", "7.0.0", "Runs a Lua script that is kept and only reads."),
    replace(_CONTAINER, plane=Plane.DATA),
]

INTERNAL: Final = [CommandSpec("redan.script.keep", keep, 3, flags("write"), level=LEVEL)]
