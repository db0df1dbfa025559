# cython: nonecheck=True, annotation_typing=False
"""``redis.call``: checks a command that a script calls, runs it on the draft, and counts it.

A short command that admission calls plain, and whose keys are certainly open to the script, runs at once.
dispatch/scripts/refusals decides about all others.

Guarantees: what a script writes, and the memory that this adds, are bounded.
Leaves to the caller: undoing the writes of a script that has raised NoRoom (dispatch/scripts/runs).
Reference: Redis ``script.c``, scriptCall.
"""

from __future__ import annotations

from collections.abc import Callable
from sys import maxsize
from typing import Final

import cython

from kvservice.commands.generic.keys import selected_database
from kvservice.commands.scripting.scripts import Work
from kvservice.dispatch.admission.plain_commands import is_plain_in_script
from kvservice.dispatch.limits.growth import StoredSizes, grows_string
from kvservice.dispatch.scripts.ports import Host
from kvservice.dispatch.scripts.refusals import KEEPS_TOO_MUCH, UNKNOWN, NoRoom, Refusals, TooMuchWritten
from kvservice.dispatch.scripts.sort import SORTS, sort_in_script
from kvservice.errors import NoMemoryForReply, OutOfMemory, RedanError, RequestError
from kvservice.keyspace.slots import slot_of
from kvservice.node.acl.prefixes import EVERY_KEY, Prefixes, PrefixesBySpec
from kvservice.observability.stats import Stats
from kvservice.protocol.glob_segments import is_covered
from kvservice.protocol.reply import OK, ErrorReply, Reply
from kvservice.protocol.session import Session
from kvservice.protocol.table import Args, CommandSpec, CommandTable, unknown_command
from kvservice.protocol.unsupported_types import unsupported_type
from kvservice.state_machine.draft import Draft, FixedKeys, bytes_in
from kvservice.state_machine.slot_check import OF_ALL_KEYS

if not cython.compiled:
    from time import perf_counter_ns as now_ns

MAY: Final = b"REDAN.MAY"
"""The engine passes ``redis.acl_check_cmd`` as this command."""


class _Usage:
    """A command that scripts call, and how often it ran since the statistics were last updated."""

    __slots__ = (
        "allowed", "arity_max", "arity_min", "calls", "deny_oom", "has_no_keys", "is_publish", "is_write", "keys",
        "may_grow", "prefixes", "runs_on_node", "spec", "spent_ns",
    )  # fmt: skip

    def __init__(self, spec: CommandSpec) -> None:
        self.spec = spec
        self.arity_min, self.arity_max = spec.arity_min, spec.arity_max
        self.is_write, self.deny_oom = spec.is_write, spec.deny_oom
        self.may_grow = spec.sizes_after is not None and (spec.deny_oom or not spec.moves_data)
        self.runs_on_node = not spec.is_data or spec.name == "select"
        self.is_publish = spec.name == "publish"
        has_positions = spec.find_keys is None and spec.slot_keys is None
        self.keys = FixedKeys(spec) if has_positions and spec.keys.first == 1 else None
        self.has_no_keys = has_positions and spec.keys.first == 0 and spec.name not in OF_ALL_KEYS
        self.prefixes: PrefixesBySpec | None = None
        """Those of the last restricted user who has called it."""
        self.allowed: tuple[Prefixes, ...] = ()
        """What each selector of that user allows."""
        self.calls = self.spent_ns = 0

    def is_in_slot(self, args: list[bytes], slot: int) -> bool:
        """Return True only if the command has no key in another slot."""
        if self.keys is None:
            return self.has_no_keys
        at, end = 1, self.keys.end_in(args)
        while at < end and slot_of(args[at]) == slot:
            at += self.keys.step
        return at >= end

    def is_allowed_by(self, args: list[bytes], prefixes: PrefixesBySpec) -> bool:
        """Return True only if a restricted user may run the command."""
        if prefixes is not self.prefixes:
            self.allowed, self.prefixes = prefixes.of_each_selector(self.spec), prefixes
        for allowed in self.allowed:
            if self.keys is not None:
                at, end = 1, self.keys.end_in(args)
                while at < end and is_covered(allowed, args[at]):
                    at += self.keys.step
                if at >= end > 1:
                    return True
            elif is_covered(allowed, args[1]) if self.is_publish else self.has_no_keys and allowed is EVERY_KEY:
                return True
        return False


class ScriptCommands:
    """Runs the commands of one batch at a time, in the database that the draft's context has selected."""

    def __init__(self, draft: Draft, table: CommandTable, stats: Stats, host: Host) -> None:
        self._draft = draft
        self._replies = draft.context.replies
        self._table = table
        self._stats = stats
        self._host = host
        self._refusals = Refusals(draft, host)
        self._usages: dict[CommandSpec, _Usage] = {}
        self._plain_by_name: dict[bytes, _Usage] = {}
        """The plain commands seen so far, by name in upper or lower case."""
        self._used: list[_Usage] = []
        self._session = Session(0, "", "", 0.0)
        self._work = Work()
        self._observer: Callable[[int, CommandSpec, Args], None] | None = None
        self._slot: int | None = None
        self._prefixes: PrefixesBySpec | None = None
        """The keys that the script's user may access; None if it is unrestricted."""
        self._is_read_only = False
        self.has_written = False
        """Whether the script has written. It is then no longer refused for lack of memory."""
        self.last_error: ErrorReply | None = None
        """The last error that the script got, which the statistics have counted."""
        self.begin_batch(0, is_short_of_memory=False)

    def begin_batch(self, admitted_bytes: int, *, is_short_of_memory: bool) -> None:
        """Reset the bounds. ``admitted_bytes``: the size of a write at the start that was admitted by itself."""
        self._written_bytes_max = min(self._host.config.script_write_bytes_max + admitted_bytes, maxsize)
        self._short_bytes = self._refusals.short_bytes
        self.is_short_of_memory = is_short_of_memory
        self.added_bytes = self._largest_bytes = 0
        """Memory that writes like SETRANGE and COPY have added, and the most that one of them has."""

    def begin_script(self, session: Session, work: Work, slot: int | None = None) -> None:
        """Take the calls of a script from now on. Hot path. ``slot``: with shards, the only one that it may use."""
        self._session = session
        self._work = work
        self._is_read_only = work.read_only
        self._observer = self._host.observer_for(session)
        self._slot = slot
        self._prefixes = None if session.forbids is None else self._host.prefixes_for(session)
        self.has_written = False
        self.last_error = None

    def call(self, args: list[bytes], _protocol: int) -> Reply:
        """Run a command that the script calls. Hot path. Raise NoRoom."""
        return self._call(args)

    def _call(self, args: list[bytes]) -> Reply:
        usage = self._plain_by_name.get(args[0])
        if usage is None or not self._needs_no_check(usage, args):
            return self._check_and_run(args)
        reply = self._run(usage, args)
        if self._observer is not None:
            self._observer(self._draft.context.db.index, usage.spec, args)
        return reply

    def _needs_no_check(self, usage: _Usage, args: list[bytes]) -> bool:
        """Return True only if a plain command is certain not to be refused."""
        return (
            usage.arity_min <= len(args) <= usage.arity_max
            and bytes_in(args) <= self._short_bytes
            and not (usage.is_write and self._is_read_only)
            and not (usage.deny_oom and self.is_short_of_memory)
            and (self._slot is None or usage.is_in_slot(args, self._slot))
            and (self._prefixes is None or usage.is_allowed_by(args, self._prefixes))
        )

    def _check_and_run(self, args: list[bytes]) -> Reply:
        if args[0] == MAY:
            return self._may(args[1:])
        spec = self._table.find(args[0])
        if spec is not None and spec.runs_as:
            return self._check_and_run([spec.runs_as, *args[1:]])
        # The feature level never falls. Mixed case has too many spellings to keep them all.
        if spec is not None and is_plain_in_script(spec, self._draft.level) and args[0] in self._table.by_name:
            self._plain_by_name[args[0]] = self._usage_of(spec)
        if spec is not None and spec.subcommands and len(args) > 1:
            spec = spec.subcommands.get(args[1].upper())
        if spec is None:
            return self._reject(None, unknown_command(args) if unsupported_type(args[0]) else UNKNOWN)
        error = self._refusals.of(spec, args, self._session, self._work, self._slot)
        if error is None and spec.deny_oom and self.is_short_of_memory:
            error = self._refusal_of_memory()
        if error is not None:
            return self._reject(spec, error)
        db = self._draft.context.db
        scoped = self._prefixes.scoped(spec, args) if spec.uses_index and self._prefixes is not None else args
        reply = self._run(self._usage_of(spec), sort_in_script(db, args) if spec.name in SORTS else scoped)
        if self._observer is not None:
            self._observer(db.index, spec, args)
        return reply

    def _reject(self, spec: CommandSpec | None, error: RedanError) -> Reply:
        self._stats.rejected(spec, error)
        self.last_error = ErrorReply(error)
        return self.last_error

    def _refusal_of_memory(self) -> RedanError | None:
        """Return why the script may not add data while the node is short of memory, or None. Raise NoRoom."""
        if not (self.has_written or self._work.allows_oom):
            return self._host.disk_refusal or OutOfMemory()
        # A script may exceed maxmemory, as in Redis. A disk cannot be exceeded, so the script is undone.
        if self._host.disk_refusal is not None:
            raise NoRoom(self._host.disk_refusal)
        return None

    def _may(self, args: list[bytes]) -> Reply:
        """Answer whether the script's user may run a command."""
        try:
            spec = self._table.spec_for(args)
        except RequestError as error:
            return ErrorReply(error)
        forbids = self._session.forbids
        return int(forbids is None or forbids(spec, args, in_script=True, is_noted=False) is None)

    # -- running and counting -----------------------------------------------------------------------------------------

    def run(self, spec: CommandSpec, args: Args) -> Reply:
        """Run an admitted command that a client has sent together with a script. Raise NoRoom."""
        return self._run(self._usage_of(spec), args)

    def _run(self, usage: _Usage, args: Args) -> Reply:
        spec = usage.spec
        draft = self._draft
        started_ns = now_ns()
        if usage.is_write:
            if usage.may_grow:
                self._count_growth(spec, args)
            reply = draft.write(spec, args)
            if draft.size_bytes > self._written_bytes_max:
                self.check_written()
        elif usage.runs_on_node:
            reply = self._run_on_node(spec, args)
        else:
            self._replies.may_refuse = True
            try:
                reply = draft.read(spec, args)
            finally:
                self._replies.may_refuse = False
        if not usage.calls:
            self._used.append(usage)
        usage.calls += 1
        usage.spent_ns += now_ns() - started_ns
        if type(reply) is ErrorReply:
            if type(reply.cause) is NoMemoryForReply:
                # The writes beside this read must not take effect without it.
                raise NoRoom(OutOfMemory(f"{reply.cause.text}; nothing was done"))
            self._stats.failed(spec, reply.cause)
            self.last_error = reply
        elif usage.is_write:
            self.has_written = True
        return reply

    def refuse_writes(self) -> None:
        """Let the next write of this batch raise NoRoom, because the node is about to run out of memory."""
        self._written_bytes_max = -1

    def check_written(self) -> None:
        """Raise NoRoom if the draft has become too large."""
        if self._written_bytes_max < 0:
            raise NoRoom(OutOfMemory(KEEPS_TOO_MUCH))
        if self._draft.size_bytes > self._written_bytes_max:
            raise NoRoom(self._too_much_written())

    def _too_much_written(self) -> TooMuchWritten:
        allowed = self._host.config.script_write_bytes_max
        return TooMuchWritten(
            f"the script writes more than {allowed} bytes, the limit (script-write-bytes-max); none of it was applied"
        )

    def _run_on_node(self, spec: CommandSpec, args: Args) -> Reply:
        context = self._draft.context
        if spec.name != "select":
            return self._host.run_node_command(context.db.index, spec, args)
        try:
            context.db = context.databases[selected_database(context, args)]
        except RedanError as error:
            return ErrorReply(error)
        return OK

    def _count_growth(self, spec: CommandSpec, args: Args) -> None:
        """Count the memory that a write is about to add, here and then on every node. Raise NoRoom."""
        sizes_after, size_at = spec.sizes_after, StoredSizes(self._draft.context.db)
        assert sizes_after is not None
        try:
            more_bytes = sum([size - size_at(key) for key, size in sizes_after(args, size_at).items()])
        except RequestError:
            # A command with wrong arguments fails when it runs, and adds nothing.
            return
        if more_bytes > 0:
            added_bytes = self.added_bytes + more_bytes
            largest_bytes = max(self._largest_bytes, more_bytes)
            stored_bytes = self._draft.journal.added_bytes
            string_bytes = more_bytes if grows_string(spec) else 0
            refusal = self._host.refusal_of_growth(added_bytes, largest_bytes, string_bytes, stored_bytes)
            if refusal is not None:
                raise NoRoom(refusal)
            self.added_bytes = added_bytes
            self._largest_bytes = largest_bytes

    def _usage_of(self, spec: CommandSpec) -> _Usage:
        if spec not in self._usages:
            self._usages[spec] = _Usage(spec)
        return self._usages[spec]

    def update_statistics(self) -> int:
        """Add the commands that have run since the last call; return the nanoseconds that the writes took."""
        write_ns = 0
        for usage in self._used:
            self._stats.ran(usage.spec, usage.calls, usage.spent_ns, usage.spent_ns // usage.calls // 1000)
            if usage.is_write:
                write_ns += usage.spent_ns
            usage.calls = usage.spent_ns = 0
        self._used.clear()
        return write_ns
