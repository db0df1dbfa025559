"""``redis.call``: checks a command that a script calls, runs it on the draft, and counts it.

Guarantees: a script runs no command that its caller, or its own flags, would not allow. Its commands have the same size
limits as those of a client. What it writes, and the memory that this adds, are bounded.
Leaves to the caller: undoing the writes of a script that has raised NoRoom (dispatch/scripts/runs).
Reference: Redis ``script.c``, scriptCall.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from time import perf_counter_ns
from typing import Final, Protocol

from kvservice.commands.base.lookup import raw_of
from kvservice.commands.generic.keys import selected_database
from kvservice.commands.scripting.scripts import Work
from kvservice.dispatch.admission.rules import too_new
from kvservice.dispatch.limits.growth import StoredSizes, grows_string
from kvservice.dispatch.scripts.commands_compiled import PlainCalls
from kvservice.dispatch.scripts.sort import SORTS, sort_in_script
from kvservice.errors import CrossSlot, NotWithShards, OutOfMemory, RedanError, RequestError
from kvservice.keyspace.slots import NO_SLOT
from kvservice.node.acl.prefixes import PrefixesBySpec
from kvservice.observability.stats import Stats
from kvservice.protocol.reply import OK, ErrorReply, Reply
from kvservice.protocol.session import Session
from kvservice.protocol.table import Args, CommandSpec, CommandTable, unknown_command
from kvservice.protocol.unsupported_types import unsupported_type
from kvservice.settings.config import Config
from kvservice.settings.size_limits import SMALL_VALUE_BYTES
from kvservice.state_machine.draft import Draft
from kvservice.state_machine.slot_check import OF_ALL_KEYS, slot_of_command

UNKNOWN: Final = RequestError("Unknown Redis command called from script")
WRONG_COUNT: Final = RequestError("Wrong number of args calling Redis command from script")
KEEPS_TOO_MUCH: Final = (
    "the node has too little memory to keep the old values of the keys that the script changes; none of it was applied"
)
NOT_ALLOWED: Final = RequestError("This Redis command is not allowed from script")
READ_ONLY: Final = RequestError("Write commands are not allowed from read-only scripts.")
OTHER_SLOT: Final = (
    "Script attempted to access keys that do not hash to the same slot; with shards, give them one hash tag"
)
NO_KEYS_DECLARED: Final = "Script attempted to access a key without declaring any; with shards, pass one in KEYS"

MAY: Final = b"REDAN.MAY"
"""The engine passes ``redis.acl_check_cmd`` as this command."""


class TooMuchWritten(RequestError):  # noqa: N818 - named like the other errors
    """The writes of a script do not fit into an entry of the log."""

    grpc_status = "RESOURCE_EXHAUSTED"
    reason = "SCRIPT_WRITES_TOO_MUCH"
    default_text = "the script writes more than script-write-bytes-max allows; none of it was applied"


class NoRoom(Exception):  # noqa: N818 - not an error yet
    """A command does not fit into its batch. It gets ``refusal`` only if it does not fit into an empty one either."""

    def __init__(self, refusal: RedanError) -> None:
        self.refusal = refusal


class Host(Protocol):
    """What the commands of scripts need of the node (dispatch/scripts/host)."""

    config: Config
    disk_refusal: OutOfMemory | None
    """The error for writes that add data, if what the running batch is short of is disk space."""

    def observer_for(self, session: Session) -> Callable[[int, CommandSpec, Args], None] | None:
        """Return what must learn the database and each command of a session's script; None if nothing must."""

    def prefixes_for(self, session: Session) -> PrefixesBySpec:
        """Return the keys that a restricted session may access with each command."""

    @property
    def string_bytes_max(self) -> int:
        """The length to which a command may grow a string."""

    def refusal_of_growth(
        self, added_bytes: int, largest_bytes: int, string_bytes: int, stored_bytes: int
    ) -> RedanError | None:
        """Return why the writes of one entry may not add so much memory, of which some is in the databases now."""

    def run_node_command(self, db: int, spec: CommandSpec, args: Args) -> Reply:
        """Run a command about the node, such as INFO."""


class _Usage:
    """A command that scripts call, and how often it ran since the statistics were last updated."""

    __slots__ = ("calls", "is_plain", "spec", "spent_ns")

    def __init__(self, spec: CommandSpec) -> None:
        self.spec = spec
        self.is_plain = (
            spec.is_data
            and not (spec.subcommands or spec.check_growth or spec.blocking or "noscript" in spec.flags)
            and not spec.uses_index
            and spec.name not in ("select", *SORTS)
        )
        """Whether its name and its size alone say that it may run."""
        self.calls = self.spent_ns = 0


class ScriptCommands:
    """Runs the commands of one batch at a time, in the database that the draft's context has selected."""

    def __init__(self, draft: Draft, table: CommandTable, stats: Stats, host: Host) -> None:
        self._draft = draft
        self._table = table
        self._stats = stats
        self._host = host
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
        self._checks_each = False
        """Whether plain commands need checks too. ``PlainCalls`` makes all but that for memory itself."""
        self.has_written = False
        """Whether the script has written. It is then no longer refused for lack of memory."""
        self.last_error: ErrorReply | None = None
        """The last error that the script got, which the statistics have counted."""
        self._plain_calls = PlainCalls(self, draft)
        self.call: Callable[[list[bytes], int], Reply] = self._plain_calls.call
        """Runs a command that the script calls. Raises NoRoom."""
        self.begin_batch(0, is_short_of_memory=False)

    def begin_batch(self, admitted_bytes: int, *, is_short_of_memory: bool) -> None:
        """Reset the bounds. ``admitted_bytes``: the size of a write at the start that was admitted by itself."""
        config = self._host.config
        self._written_bytes_max = config.script_write_bytes_max + admitted_bytes
        self._short_bytes = config.key_bytes_max if config.key_bytes_max < SMALL_VALUE_BYTES else SMALL_VALUE_BYTES
        self.is_short_of_memory = is_short_of_memory
        self.added_bytes = self._largest_bytes = 0
        """Memory that writes like SETRANGE and COPY have added, and the most that one of them has."""

    def begin_script(self, session: Session, work: Work, slot: int | None = None) -> None:
        """Take the calls of a script from now on. Hot path. ``slot``: with shards, the only one that it may use."""
        self._session = session
        self._work = work
        self._observer = self._host.observer_for(session)
        self._slot = slot
        self._prefixes = None if session.forbids is None else self._host.prefixes_for(session)
        self.has_written = False
        self.last_error = None
        is_restricted = self._prefixes is not None or self._slot is not None
        self._checks_each = self.is_short_of_memory or is_restricted or self._observer is not None
        self._plain_calls.update_checks()

    def _check_and_run(self, args: list[bytes]) -> Reply:
        """Run any command that the script calls. ``PlainCalls`` calls this for those that it cannot run itself."""
        if args[0] == MAY:
            return self._may(args[1:])
        spec = self._table.find(args[0])
        if spec is not None and spec.runs_as:
            return self._check_and_run([spec.runs_as, *args[1:]])
        # Plain calls skip the check of the feature level, which never falls.
        is_plain = spec is not None and self._usage_of(spec).is_plain and spec.level <= self._draft.level
        if spec is not None and is_plain and (args[0].isupper() or args[0].islower()):
            self._plain_by_name[args[0]] = self._usage_of(spec)
        if spec is not None and spec.subcommands and len(args) > 1:
            spec = spec.subcommands.get(args[1].upper())
        if spec is None:
            return self._reject(None, unknown_command(args) if unsupported_type(args[0]) else UNKNOWN)
        if (error := self._refusal(spec, args)) is not None:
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

    def _refusal(self, spec: CommandSpec, args: Args) -> RedanError | None:
        """Return why the script may not run a known command, or None. Raise NoRoom."""
        if not spec.arity_min <= len(args) <= spec.arity_max:
            return WRONG_COUNT
        if "noscript" in spec.flags:
            return NOT_ALLOWED
        if spec.level > self._draft.level:
            return too_new(spec)
        if spec.is_write and self._work.read_only:
            return READ_ONLY
        forbids = self._session.forbids
        if forbids is not None and (forbidden := forbids(spec, args, in_script=True)) is not None:
            return RequestError(f"ACL failure in script: {forbidden.text}")
        if self._slot is not None and (outside := self._refusal_of_slot(spec, args)) is not None:
            return outside
        if spec.blocking is not None and spec.blocking.waits is not None and spec.blocking.waits(args):
            name = args[0].decode("utf-8", "surrogateescape")
            return RequestError(f"{name} command is not allowed with BLOCK option from scripts")
        if spec.is_data and (error := self._refusal_of_size(spec, args)) is not None:
            return error
        if spec.deny_oom and self.is_short_of_memory:
            if not (self.has_written or self._work.allows_oom):
                return self._host.disk_refusal or OutOfMemory()
            # A script may exceed maxmemory, as in Redis. A disk cannot be exceeded, so the script is undone.
            if self._host.disk_refusal is not None:
                raise NoRoom(self._host.disk_refusal)
        return None

    def _refusal_of_slot(self, spec: CommandSpec, args: Args) -> RedanError | None:
        """Return why a command is outside the script's slot. Never MOVED: the client would run the script again."""
        if spec.name in OF_ALL_KEYS:
            return NotWithShards(f"with shards, {spec.name.upper()} would reach only one of them; send it by itself")
        try:
            if slot_of_command(spec, args) in (NO_SLOT, self._slot):
                return None
        except CrossSlot:
            pass
        except NotWithShards as error:
            return error
        return NotWithShards(NO_KEYS_DECLARED if self._slot == NO_SLOT else OTHER_SLOT)

    def _refusal_of_size(self, spec: CommandSpec, args: Args) -> RedanError | None:
        config = self._host.config
        db = self._draft.context.db
        try:
            if sum(map(len, args)) > self._short_bytes:
                if (longest := max(map(len, spec.keys_of(args)), default=0)) > config.key_bytes_max:
                    return RequestError(f"key is {longest} bytes long, allowed are 0..{config.key_bytes_max}")
                # A low limit applies only to what clients send.
                allowed = max(config.value_bytes_max, SMALL_VALUE_BYTES)
                if spec.is_write and (longest := max(map(len, args))) > allowed:
                    text = f"the script writes a value of {longest} bytes, and the limit is {allowed} (value-bytes-max)"
                    raise NoRoom(TooMuchWritten(f"{text}; none of it was applied"))
            if spec.check_growth is not None:
                spec.check_growth(args, lambda key: len(raw_of(db.get(key))), self._host.string_bytes_max)
        except RequestError as refused:
            return refused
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
        started_ns = perf_counter_ns()
        if spec.is_write:
            if spec.sizes_after is not None:
                self._count_growth(spec, args)
            reply = draft.write(spec, args)
            if draft.size_bytes > self._written_bytes_max:
                self.check_written()
        elif usage.is_plain or (spec.is_data and spec.name != "select"):
            reply = draft.read(spec, args)
        else:
            reply = self._run_on_node(spec, args)
        if not usage.calls:
            self._used.append(usage)
        usage.calls += 1
        usage.spent_ns += perf_counter_ns() - started_ns
        if type(reply) is ErrorReply:
            self._stats.failed(spec, reply.cause)
            self.last_error = reply
        elif spec.is_write:
            self.has_written = True
        return reply

    def refuse_writes(self) -> None:
        """Let the next write of this batch raise NoRoom, because the node is about to run out of memory."""
        self._written_bytes_max = -1
        self._plain_calls.update_checks()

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
        more_bytes = 0
        # A command with wrong arguments fails when it runs, and adds nothing.
        with suppress(RequestError):
            more_bytes = sum([size - size_at(key) for key, size in sizes_after(args, size_at).items()])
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
        self._plain_calls.update_usages()
        for usage in self._used:
            self._stats.ran(usage.spec, usage.calls, usage.spent_ns, usage.spent_ns // usage.calls // 1000)
            if usage.spec.is_write:
                write_ns += usage.spent_ns
            usage.calls = usage.spent_ns = 0
        self._used.clear()
        return write_ns
