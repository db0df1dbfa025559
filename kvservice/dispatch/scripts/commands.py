"""The commands that scripts call while the other process runs a list of them: whether each may run, and where.

Guarantees: a script runs no command that its caller, or its own flags, would not allow. Texts are those of Redis.
Leaves to the caller: a bound on what is written (``WriteSet.written_bytes``).
Reference: Redis ``script.c``, scriptCall.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import chain
from typing import Final, Protocol

from msgspec import Struct

from kvservice.commands.generic.keys import database_of
from kvservice.commands.scripting.scripts import Work
from kvservice.dispatch.batch import Call
from kvservice.dispatch.scripts.write_set import WriteSet, WriteSetHost, size_of
from kvservice.errors import RedanError, RequestError
from kvservice.protocol.reply import OK, ErrorReply, Reply
from kvservice.protocol.session import Session
from kvservice.protocol.table import Args, CommandSpec, CommandTable
from kvservice.state_machine.context import Context

UNKNOWN: Final = ErrorReply(RequestError("Unknown Redis command called from script"))
WRONG_COUNT: Final = ErrorReply(RequestError("Wrong number of args calling Redis command from script"))
NOT_ALLOWED: Final = ErrorReply(RequestError("This Redis command is not allowed from script"))
READ_ONLY: Final = ErrorReply(RequestError("Write commands are not allowed from read-only scripts."))

MAY: Final = b"REDAN.MAY"
"""What ``redis.acl_check_cmd`` asks with."""


class Host(WriteSetHost, Protocol):
    """The node, as its scripts need it (dispatch/scripts/host)."""

    @property
    def replies_bytes_max(self) -> int:
        """What the replies of commands that run together may take."""

    def first_part(self, call: Call, count: int) -> Call:
        """Return the first commands of a call as a call of their own. The others run once these are answered."""

    def reserve(self, added_bytes: int) -> None:
        """Count memory that the entry which is about to be proposed will add, until that is applied."""

    def check_flags(self, work: Work) -> None:
        """Raise RedanError if a script or function may not run here and now, by what it says of itself."""

    def looks_at_each(self) -> bool:
        """Tell whether the node has to see every command of a script before it runs."""

    def refusal(self, spec: CommandSpec, args: Args, context: Context, allows_oom: bool) -> RedanError | None:
        """Return why a command may not run, for its size or, unless that is allowed, for want of memory."""

    def takes_all(self, writes: list[Args], size_bytes: int) -> bool:
        """Tell whether it is certain that ``refusal`` has nothing against any of some plain writes."""

    def show(self, db: int, spec: CommandSpec, args: Args) -> None:
        """Show a command that a script has called to those who watch the node."""


class Script(Struct):
    """One script that the other process has."""

    work: Work
    number: int
    """Position of its command in the batch, or of the transaction that it is in."""
    session: Session
    db: int
    """The database that it has selected."""
    has_written: bool = False
    """Once it has, it is not stopped for want of memory, and its failure takes nothing back."""


class ScriptCommands:
    """Those of one list of scripts; ``step`` is the position of a script in it."""

    def __init__(self, scripts: list[Script], trial: WriteSet, table: CommandTable, host: Host) -> None:
        self.scripts = scripts
        self._trial = trial
        self._table = table
        self._host = host

    def call(self, step: int, command: list[bytes]) -> Reply:
        """Run a command that a script calls; hot. Raise NoRoom."""
        script, trial = self.scripts[step], self._trial
        # The other process may forget its keys behind any command, also a refused one, and ask for them again.
        trial.catch_up()
        if command[0] == MAY:
            return self._may(script.session, command[1:])
        spec = self._table.find(command[0])
        if spec is not None and spec.subcommands and len(command) > 1:
            spec = spec.subcommands.get(command[1].upper())
        if spec is None:
            return UNKNOWN
        if not spec.arity_min <= len(command) <= spec.arity_max:
            return WRONG_COUNT
        if "noscript" in spec.flags:
            return NOT_ALLOWED
        if spec.is_write and script.work.read_only:
            return READ_ONLY
        forbids = script.session.forbids
        if forbids is not None and (forbidden := forbids(spec, command, in_script=True)) is not None:
            return ErrorReply(RequestError(f"ACL failure in script: {forbidden.text}"))
        if spec.name == "select":
            reply = self._select(script, command[1])
        elif spec.is_data and (refused := self._refusal(script, spec, command)) is not None:
            return ErrorReply(refused)
        else:
            reply = trial.run(script.number, script.db, spec, command)
            if spec.is_write and type(reply) is not ErrorReply:
                script.has_written = True
        self._host.show(script.db, spec, command)
        return reply

    def take_writes(self, first: int, writes: Sequence[list[list[bytes]]]) -> tuple[int, RedanError] | None:
        """Do what ``scripting.process.Wrote`` says; hot. Raise ValueError for a command that does not exist."""
        find = self._table.by_name.get
        scripts = self.scripts[first : first + len(writes)]
        noted = [
            (script.number, script.db, find(args[0]) or self._spec_of(args), args)
            for script, commands in zip(scripts, writes, strict=True)
            for args in commands
        ]
        commands: list[Args] = [*chain.from_iterable(writes)]
        size_bytes = size_of(commands)
        is_taken = self._host.takes_all(commands, size_bytes)
        for step, (script, its_commands) in enumerate(zip(scripts, writes, strict=True), first):
            for args in its_commands:
                if not is_taken and (refused := self._refusal(script, self._spec_of(args), args)) is not None:
                    return step, refused
                script.has_written = True
        self._trial.note(noted, size_bytes)  # type: ignore[arg-type]  # a list is a sequence
        return None

    def _spec_of(self, args: Args) -> CommandSpec:
        spec = self._table.find(args[0])
        if spec is None:
            raise ValueError("a write is a known command")
        return spec

    def _refusal(self, script: Script, spec: CommandSpec, args: Args) -> RedanError | None:
        context = self._trial.context
        context.db = context.databases[script.db]
        return self._host.refusal(spec, args, context, script.has_written or script.work.allows_oom)

    def _select(self, script: Script, name: bytes) -> Reply:
        try:
            script.db = database_of(self._trial.context, name).index
        except RedanError as error:
            return ErrorReply(error)
        return OK

    def _may(self, session: Session, command: list[bytes]) -> Reply:
        """Answer whether the user of a script may run a command."""
        try:
            spec = self._table.spec_for(command)
        except RequestError as error:
            return ErrorReply(error)
        return int(session.forbids is None or session.forbids(spec, command, in_script=True, is_noted=False) is None)
