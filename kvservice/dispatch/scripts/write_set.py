"""The commands of one batch of scripts on a fork of the keyspace, and what the log is to get of them.

A write that ran in the process of the scripts (scripting/key_cache) is only noted. It runs on the fork when another
command has to run there. In many batches that never happens, and then no fork is made.

Guarantees: applying ``writes`` in order, at the time of the fork, makes of the databases what the fork is.
Leaves to the caller: whether a command may run; a bound on ``written_bytes``.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import chain, groupby
from operator import itemgetter
from typing import Final, Protocol, cast

from kvservice.dispatch.batch import COMMAND_BYTES, Batch
from kvservice.errors import RedanError, RequestError
from kvservice.keyspace.database import Database
from kvservice.keyspace.values import cost_of
from kvservice.protocol.encoding import encode_commands
from kvservice.protocol.long_reply import LongReply
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.protocol.table import Args, CommandSpec, SizeOf
from kvservice.state_machine.call_modes import Mode
from kvservice.state_machine.context import Context
from kvservice.state_machine.fork import ForkedTables, clock_at
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables.watched_keys import WatchTable

Write = tuple[int, int, CommandSpec, Args]
"""Position in the batch of the client's command that it comes from; database, row and command."""

MISSES_MAX: Final = 10_000
"""Of so many keys that a batch did not find subscribers are told: a script may look for keys until it is killed."""


def size_of(commands: Sequence[Args]) -> int:
    """Return what writes count for in an entry, in bytes."""
    return sum(map(len, chain.from_iterable(commands))) + COMMAND_BYTES * sum(map(len, commands))


class NoRoom(Exception):  # noqa: N818 - not an error yet: the command may fit into a later batch
    """With a command, the writes of a batch would add more memory than the node has for them. It has not run."""

    def __init__(self, refusal: RedanError) -> None:
        self.refusal = refusal


class WriteSetHost(Protocol):
    """The node, as a trial needs it (dispatch/scripts/host)."""

    def run_server_command(self, database: Database, spec: CommandSpec, args: Args) -> Reply:
        """Run a command of the server plane, for a script that has selected a database of the fork."""

    def refusal_of_growth(self, added_bytes: int, largest_bytes: int) -> RedanError | None:
        """Return why the writes of one entry may not add so much memory, of which one adds ``largest_bytes``."""


class WriteSet:
    """One fork, and what has happened on it."""

    def __init__(self, machine: Machine, stamp_ms: int, host: WriteSetHost) -> None:
        self._machine = machine
        self._host = host
        self._stamp_ms = stamp_ms
        self._context: Context | None = None
        self._tables: ForkedTables
        self._lent: dict[int, Database] = {}
        """Databases of the fork that were asked for before it was made."""
        self.writes: list[Write] = []
        self.written_bytes = 0
        self.added_bytes = self._largest_bytes = 0
        """Memory that writes like SETRANGE and COPY have added, and the most that one of them has."""
        self._tried = 0
        """How many of the writes have run on the fork."""
        self.misses: list[tuple[int, int, bytes]] = []
        """Position in the batch, database and key of what reads did not find, while somebody listens to that."""
        self._missed: list[bytes] = []
        """The keys that the command which runs did not find."""

    @property
    def context(self) -> Context:
        """The fork, which is made when it is first asked for."""
        if self._context is None:
            context = self._context = self._machine.fork(self._stamp_ms)
            for db, database in self._lent.items():
                database.clock = context.clock
                context.databases[db] = database
            context.tables = self._tables = ForkedTables(self._machine.tables, context.databases)
            if self._machine.context.on_miss is not None:
                context.on_miss = self._missed.append
        return self._context

    @property
    def context_of_tables(self) -> Context:
        """A world in which to look at what is beside the keys, such as scripts, and at nothing else."""
        return self._context or self._machine.context

    def database(self, db: int) -> Database:
        """Return one database of the fork, without the writes that are only noted."""
        if self._context is not None:
            return self._context.databases[db]
        if db not in self._lent:
            self._lent[db] = self._machine.fork_database(db, clock_at(self._stamp_ms))
        return self._lent[db]

    def follow_watches(self) -> None:
        """Let writes break the watches of their keys from now on."""
        cast("ForkedTables", self.context.tables).take_copy(WatchTable)

    def run(self, number: int, db: int, spec: CommandSpec, args: Args) -> Reply:
        """Run a command for the one at a position of the batch; hot. Requires ``catch_up``. Raise NoRoom."""
        if not spec.is_data:
            return self._host.run_server_command(self.database(db), spec, args)
        context = self.context
        context.db = context.databases[db]
        if spec.sizes_after is not None and spec.deny_oom:
            self._count_growth(context.db, spec.sizes_after, args)
        self._tables.is_writing = spec.is_write
        [reply] = self._machine.call(context, spec, [args], Mode.FORK)
        self._tables.is_writing = False
        if type(reply) is LongReply:
            # Its size has to be known. Its texts are still those of the keys, so this copies none.
            reply = reply.whole()
        if spec.is_write and type(reply) is not ErrorReply:
            if context.effect is not None:
                args, context.effect = context.effect, None
                spec = self._machine.table.spec_for(args)
            self.log(number, db, spec, args)
        elif self._missed:
            # What a write does not find is told when its entry is applied.
            self.misses += [(number, db, key) for key in self._missed[: MISSES_MAX - len(self.misses)]]
        self._missed.clear()
        return reply

    def _count_growth(
        self, database: Database, sizes_after: Callable[[Args, SizeOf], dict[bytes, int]], args: Args
    ) -> None:
        """Count what a write is about to add: the fork has to hold it, and then every node. Raise NoRoom."""

        def size_at(key: bytes) -> int:
            value = database.get(key)
            return 0 if value is None else cost_of(value)

        added_bytes = 0
        # A command with wrong arguments fails when it runs, and adds nothing.
        with suppress(RequestError):
            added_bytes = sum([size - size_at(key) for key, size in sizes_after(args, size_at).items()])
        if added_bytes > 0:
            self.added_bytes += added_bytes
            self._largest_bytes = max(self._largest_bytes, added_bytes)
            if (refusal := self._host.refusal_of_growth(self.added_bytes, self._largest_bytes)) is not None:
                raise NoRoom(refusal)

    def log(self, number: int, db: int, spec: CommandSpec, args: Args) -> None:
        """Take a write that has had its effect on the fork. Requires ``catch_up``."""
        self.writes.append((number, db, spec, args))
        self.written_bytes += sum(map(len, args)) + COMMAND_BYTES * len(args)
        self._tried += 1

    def note(self, writes: list[Write], size_bytes: int) -> None:
        """Take writes that have not run on the fork."""
        self.writes += writes
        self.written_bytes += size_bytes

    def catch_up(self) -> None:
        """Run the writes that are only noted."""
        if self._tried == len(self.writes):
            return
        context = self.context
        self._tables.is_writing = True
        for _number, db, spec, args in self.writes[self._tried :]:
            context.db = context.databases[db]
            self._machine.call(context, spec, [args], Mode.FORK)
        self._tables.is_writing = False
        context.effect = None
        self._tried = len(self.writes)

    def first_beyond(self, size_bytes: int) -> int | None:
        """Return the position of the command with whose writes all take more than so much, or None."""
        if self.written_bytes > size_bytes:
            # The write that keeps a new script stands behind the writes of later commands.
            for number, _db, _row, args in sorted(self.writes, key=itemgetter(0)):
                size_bytes -= size_of([args])
                if size_bytes < 0:
                    return number
        return None

    def drop_from(self, number: int) -> None:
        """Forget what the commands from a position on have done; no command may run afterwards."""
        self.writes = [write for write in self.writes if write[0] < number]
        self.misses = [miss for miss in self.misses if miss[0] < number]

    def fill(self, batch: Batch) -> None:
        """Make the writes the entry of a batch."""
        selected = 0
        for db, group in groupby(self.writes, itemgetter(1)):
            if db != selected:
                batch.payload.append(encode_commands([[b"SELECT", b"%d" % db]]))
                selected = db
            _numbers, _dbs, specs, commands = map(list, zip(*group, strict=True))
            batch.written.append((db, specs, commands))
            batch.payload.append(encode_commands(commands))
