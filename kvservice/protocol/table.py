"""The command table: one ``CommandSpec`` for each command, as commands/base/declare builds them.

Dispatch, admission, ACL, COMMAND, COMMAND DOCS and the command reference all read the specs. A container (CLIENT,
OBJECT …) is a spec with subcommands.

Guarantees: specs are immutable and their names unique. ``find`` accepts any letter case, and costs one dict lookup for
the spellings ``GET`` and ``get``.
Leaves to the caller: running the functions. ``Plane.DATA`` functions are deterministic and get a ``Context``.
``Plane.SERVER`` functions read or change only this node or connection, and get a ``ServerCall``.
Reference: Redis command metadata (arity, flags, key specifications) as COMMAND INFO shows it; `lookupSubcommand`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from enum import Enum
from operator import itemgetter
from typing import Any, Final, NamedTuple, Protocol

from kvservice.errors import RequestError
from kvservice.protocol.auditing import MANY_KEYS, Audit
from kvservice.protocol.reply import Reply
from kvservice.protocol.syntax import Argument
from kvservice.protocol.unsupported_types import unsupported_type
from replication.feature_level import NEWEST_LEVEL, OLDEST_LEVEL

Args = Sequence[bytes]
"""A command as clients send it: the name at position 0, then its arguments."""

Handler = Callable[[Any, Args], Reply]
KeyFinder = Callable[[Args], Sequence[bytes]]
ChangeFinder = Callable[[Args], Sequence[bytes] | None]
"""Returns the names of the keys, in any database, that a command may change; None for every key."""
GrowthCheck = Callable[[Args, Callable[[bytes], int], int], None]
"""Raises RequestError if the command would make a value longer than the limit (third argument). The second argument
returns the current length of a key's value. Arguments that the command itself rejects are ignored."""


class SizeOf(Protocol):
    """The keys of a database as a write will find them, for the estimate of what it adds."""

    def __call__(self, key: bytes, /) -> int:
        """Return about how many bytes the value at a key takes; 0 if there is none."""

    def copied(self, key: bytes, /) -> int:
        """Return about how many bytes its elements take in another collection."""

    def stored(self, key: bytes, /) -> Any:
        """Return the value that a key has now, or None. Writes that are not applied yet may change it."""

    def is_changing(self, key: bytes, /) -> bool:
        """Return whether such a write is known."""

    @property
    def total_bytes(self) -> int:
        """The size of all keys."""


MANY_ARGUMENTS: Final = 5_000
"""A command with this many arguments is milliseconds of work, so it leaves the fast path."""
NAME_OF: Final = itemgetter(0)
QUOTED_BYTES_MAX: Final = 128
"""How many bytes of a command's name, and of its arguments, an error message quotes, as in Redis."""


def are_alike(commands: Sequence[Args]) -> bool:
    """Return whether all commands have the same name and number of arguments, without a loop in Python."""
    return len(set(map(NAME_OF, commands))) == 1 and len(set(map(len, commands))) == 1


def no_keys(_args: Args) -> Sequence[bytes]:
    """The ``KeyFinder`` or ``ChangeFinder`` of a command that names or changes no key."""
    return ()


class Plane(Enum):
    """Where a command runs."""

    DATA = "data"
    SERVER = "server"


Job = Callable[[Callable[[int], object]], Reply]
"""The rest of a query whose instant is fixed (commands/search/reading). Its argument is told the work so far."""


class Walk(Protocol):
    """A read of very many keys that runs in steps, while other commands run between the steps."""

    used: Sequence[bytes]
    """The keys that the last step read, for LRU and LFU eviction."""

    def step(self, budget_keys: int) -> bool:
        """Read about ``budget_keys`` keys, and return whether the read is complete."""

    def reply(self) -> Reply:
        """Return the reply of the completed read."""

    def save_before(self, slot: int, key: bytes) -> None:
        """Save what the read still needs of a key that is about to change."""


class Blocking(NamedTuple):
    """How a blocking command waits. Its function returns null if it has nothing to return, and runs again later.

    After each command that changes one of ``keys``, the blocked commands run again in their order of arrival, as long
    as the key holds a value of ``type_name``. The first reply that is not null, even an error, unblocks that client;
    the other clients stay blocked. So an element that BLPOP takes reaches one client, and an entry that XREAD reads
    reaches all of them.

    XREAD blocks only with BLOCK (``waits``), and its ``$`` is first replaced by an id (``fixed``). XREADGROUP also
    blocks only with BLOCK, and is unblocked when its stream or group is deleted (``needs_key``). It has no
    ``give_back``, because delivered entries stay pending for the consumer even if the client disconnects.
    """

    type_name: bytes
    """The type of the values that it waits for, as TYPE answers it."""
    timeout_ms: Callable[[Args], int]
    """Returns the timeout, or 0 for none. Raises RequestError."""
    keys: Callable[[Args], Sequence[bytes]]
    """Returns the keys that the command blocks on."""
    give_back: Callable[[Any, Args, Reply], None] | None = None
    """Puts back, in a Context, the elements taken for a client that has gone. None if the command takes nothing.
    A move has it only for the entries below feature level 9."""
    waits: Callable[[Args], bool] | None = None
    """Returns whether these arguments ask for blocking, and raises nothing. None: the command always may block."""
    fixed: Callable[[Any, Args], Args] | None = None
    """Returns, in a Context, the command to block with instead, with references to the current state (``$``) resolved.
    Such a command changes nothing: it runs as a read first, and enters the log only if it has to block."""
    needs_key: bool = False
    """Whether it also runs again, to return an error, if an entry deletes one of its keys or changes the key's type."""
    is_due: Callable[[Args], Callable[[object, int], bool] | None] | None = None
    """For arguments with which time alone can end the wait, returns a test of a key's value at a time in ms."""
    is_move: bool = False
    """Whether it takes one element of its one key, and stores it where other clients can see it."""

    @property
    def is_pop(self) -> bool:
        """Whether its reply is a key and elements, which are put back if the reply cannot be delivered."""
        return self.give_back is not None and not self.is_move

    def may_wait(self, args: Args) -> bool:
        """Return whether the command may block with these arguments."""
        return self.waits is None or self.waits(args)


@dataclass(frozen=True, slots=True)
class KeySpec:
    """Positions of the keys among the arguments, as COMMAND INFO gives them; ``last`` < 0 counts from the end."""

    first: int
    last: int
    step: int = 1


NO_KEYS: Final = KeySpec(0, 0, 0)
ONE_KEY: Final = KeySpec(1, 1, 1)
ALL_KEYS: Final = KeySpec(1, -1, 1)


class KeysAfter(NamedTuple):
    """Keys that follow a keyword, such as STORE. The numbers are those of Redis's key specifications."""

    keyword: str
    search_from: int
    last: int = 0
    limit: int = 0


class KeysAnywhere(NamedTuple):
    """Keys whose positions no key specification can describe, and the reason that COMMAND INFO gives."""

    key_access: str
    why: str


KEY_RANGE: Final = -1
EVERY_KEY: Final = -2


class CheckedAs(NamedTuple):
    """The public command whose permission a user needs for an internal command that a gRPC call sends."""

    command: str
    key_at: int = 0
    """Position of the key, or 0 for none. KEY_RANGE: arguments 1 and 2 bound a range. EVERY_KEY: all keys are needed.
    With a key, it is checked exactly like a call of ``command`` with the arguments from there on."""


@dataclass(frozen=True, slots=True, eq=False)
class CommandSpec:
    """Everything that is known about one command. ``arity`` counts the name; a negative arity is a minimum."""

    name: str
    run: Handler
    arity: int
    flags: frozenset[str] = frozenset()
    keys: KeySpec = NO_KEYS
    group: str = "generic"
    since: str = "1.0.0"
    summary: str = ""
    complexity: str = "O(1)"
    categories: frozenset[str] = frozenset()
    plane: Plane = Plane.DATA
    find_keys: KeyFinder | None = None
    slot_keys: KeyFinder | None = None
    """With shards, returns the keys that decide where it runs, if those are not its keys (state_machine/slot_check).
    It raises NotWithShards for a call that no shard may run."""
    quick: bool | None = None
    """Whether the cost depends only on the size of the command itself. None: as the flag ``fast`` says."""
    check_growth: GrowthCheck | None = None
    """Checked before the command is proposed, if it can make a value longer than its longest argument."""
    sizes_after: Callable[[Args, SizeOf], dict[bytes, int]] | None = None
    """Predicts the sizes of its keys, if it can add far more memory than its own size (commands/base/growth)."""
    begin: Callable[[Any, Args], Walk | Job | None] | None = None
    """Starts the command as a read in steps if ``run`` would take long, and returns None otherwise.
    A command with ``uses_index`` always returns a job."""
    begins_from: int = 0
    """``begin`` is tried only from this many arguments on, counting the name."""
    start: Handler | None = None
    """Like ``run``, but returns a ``LongReply`` if the reply, or that of a read inside, has very many elements."""
    inside: Callable[[Args], list[Args]] | None = None
    """Returns the commands inside a transaction. Its reply includes replies of reads, which may differ between nodes
    (DBSIZE), so the state digest covers the reply of each write inside instead."""
    shown_as: Callable[[Args], list[Args]] | None = None
    """For a wrapper: returns what MONITOR and the slow log show in its place. That is one command, which may be a
    wrapper again, or several between MULTI and EXEC."""
    take_apart: Callable[[Any, Args], Any] | None = None
    """For a wrapper: returns its commands, in a Context, as ``Several`` (commands/base/nested) and runs none. Next to a
    script they run one by one, because the log records the effect of each (dispatch/scripts/runs)."""
    find_level: Callable[[Args], int] | None = None
    """Returns the feature level that the arguments need, if that can be higher than ``level``. It raises nothing.
    It only gives clients a clear refusal: the command's function must check ``ctx.tables.level`` too."""
    runs_as: bytes = b""
    """The command into which admission turns it, so that the log has only that name."""
    counts_as: CommandSpec | None = None
    """For an internal command: the public command under which the statistics count it."""
    level: int = OLDEST_LEVEL
    """The feature level that the cluster must have reached, because older members cannot apply the command.
    Released commands of the data plane have OLDEST_SERVING_LEVEL."""
    access: str = ""
    """``write`` or ``readonly`` if it uses replicated state other than keys, for which Redis sets no flag."""
    is_script: bool = False
    """Whether it runs Lua, on the leader only. Its function then returns a ``Work`` (commands/scripting/scripts)."""
    blocking: Blocking | None = None
    """How it blocks. Inside a transaction or a script it never does."""
    makes_collection: bool = False
    """Whether it is a write that may visit every element of its keys, and so runs ahead (slicing/speculator)."""
    needs_order: bool = False
    """Whether it reads keys in sorted order, and so must wait until the node has sorted them."""
    arguments: tuple[Argument, ...] = ()
    tips: tuple[bytes, ...] = ()
    """Redis's command tips, which tell a cluster client how to route the command and merge its replies."""
    key_access: tuple[str, ...] = ()
    """Flags of the first key and, if they differ, of the other keys (node/acl/key_specs). ACL checks use them."""
    key_access_of: Callable[[Args], str] | None = None
    """Returns the key flags of one call, for a command whose options decide them (``variable_flags``)."""
    key_count_at: int = 0
    """Position of the ``numkeys`` argument, or 0."""
    more_keys: tuple[KeysAfter | KeysAnywhere, ...] = ()
    has_key_patterns: bool = False
    """Whether its BY and GET options read keys that it does not name, which ACL must check (SORT)."""
    channels: slice | None = None
    """The arguments that ACL checks as Pub/Sub channels, or as patterns if ``has_channel_patterns``."""
    has_channel_patterns: bool = False
    checked_as: CheckedAs | None = None
    touches_keys: bool = True
    """Whether LRU and LFU eviction count the command as a use of its keys."""
    reads_node_state: bool = False
    """Whether nodes that have applied the same entries may give different replies, as with DBSIZE or a random pick."""
    shows_time: bool = False
    """Whether the reply of this read can change with the clock although no key expires, as that of TTL does."""
    changes: ChangeFinder | None = None
    """Replaces the default of ``changed_keys``. It must include keys on which the command wakes blocked clients, and be
    None if the command can change the reply to a read of any key, as a change of users or slots does."""
    keeps_values: bool = False
    """Whether the write neither changes a value in place nor moves it, so that a script's journal need not copy it."""
    crosses_databases: bool = False
    """Whether the write may change its last key in another database, whose number is among its arguments."""
    changes_only_tables: bool = False
    """Whether this internal write without keys may run beside a script, because it finds no keys by itself."""
    always_batched: bool = False
    """Whether the compiled front skips the check of growth where the arguments show that it adds about its own size."""
    while_subscribed: bool = False
    """Whether a RESP2 connection may send it while it has subscriptions."""
    never_queued: bool = False
    """Whether it runs at once after MULTI, instead of being queued."""
    asked_of_leader: bool = False
    """Whether a follower may forward this node command: only the leader tracks the replicas and runs scripts."""
    needs_connection: bool = False
    """Whether it acts on the caller's connection, so that gRPC and HTTP refuse it."""
    audit: Audit | None = None
    """Set if it deletes in bulk, or changes users, settings, functions or indexes (node/audit)."""
    subcommands: dict[bytes, CommandSpec] = field(default_factory=dict)
    arity_min: int = field(init=False)
    arity_max: int = field(init=False)
    fast_path_args_max: int = field(init=False)
    """The most arguments, counting the name, with which it takes the fast path."""
    may_be_audited: bool = field(init=False)
    """Whether it declares ``audit``, or is a wrapper."""
    is_write: bool = field(init=False)
    is_data: bool = field(init=False)
    uses_index: bool = field(init=False)
    """Whether its first argument names an index. It then runs alone, and with a scope (protocol/scopes)."""
    changes_data: bool = field(init=False)
    """Whether it changes keys or libraries for a client, which a replica of Redis would refuse. Not for wrappers."""
    takes_fast_path: bool = field(init=False)
    """True for a data command that is never long, and has no subcommands and no check before it is proposed."""
    needs_leader: bool = field(init=False)
    """Whether it reads or changes data, and so needs a ReadIndex round or the leader. PING does not."""
    deny_oom: bool = field(init=False)
    moves_data: bool = field(init=False)
    """Whether it can take data of any size to another key or database without adding any, as RENAME and LMOVE do."""
    is_quick: bool = field(init=False)
    """The resolved ``quick``. A batch of quick commands is timed once, and each counts an equal share."""
    depends_only_on_keys: bool = field(init=False)
    """Whether it is a read whose reply depends only on the keys that it names, and on whether they have expired.
    A follower may answer it while unapplied entries change other keys (dispatch/reads/unapplied_keys)."""

    def __post_init__(self) -> None:
        fixed = object.__setattr__
        fixed(self, "arity_min", abs(self.arity))
        fixed(self, "arity_max", self.arity if self.arity > 0 else 1 << 31)
        args_max = MANY_KEYS if self.audit is not None and self.audit.only_many_keys else MANY_ARGUMENTS - 1
        fixed(self, "fast_path_args_max", min(self.arity_max, args_max))
        fixed(self, "may_be_audited", self.audit is not None or self.take_apart is not None)
        # A script counts as a write unless it is declared read-only: what it does is known only after it has run.
        uses = self.flags | {self.access}
        fixed(self, "is_data", self.plane is Plane.DATA)
        # A refused command, such as MIGRATE, has the flags that it has in Redis, but writes nothing.
        fixed(self, "is_write", self.is_data and ("write" in uses or (self.is_script and "readonly" not in uses)))
        fixed(self, "uses_index", self.group == "search" and self.arity != 1)
        takes_fast_path = self.is_data and not (
            self.subcommands or self.check_growth or self.is_script or self.blocking or self.uses_index
        )
        takes_fast_path = (
            takes_fast_path and not self.makes_collection and not (self.sizes_after and "denyoom" in self.flags)
        )
        fixed(
            self,
            "takes_fast_path",
            takes_fast_path and (self.begin is None or self.begins_from > self.fast_path_args_max),
        )
        fixed(self, "needs_leader", self.is_write or "readonly" in uses)
        fixed(self, "deny_oom", self.is_data and "denyoom" in self.flags)
        empties_first_key = len(self.key_access) == 2 and "delete" in self.key_access[0]
        fixed(self, "moves_data", empties_first_key or self.name in ("move", "swapdb"))
        is_public = not self.name.startswith("redan.")
        is_of_client = is_public or bool(self.counts_as and self.counts_as.changes_data)
        is_import = self.checked_as is not None and self.deny_oom
        fixed(self, "changes_data", self.is_data and "write" in self.flags and (is_of_client or is_import))
        fixed(self, "is_quick", "fast" in self.flags if self.quick is None else self.quick)
        is_keyed_read = self.is_data and self.needs_leader and not self.is_write and (self.keys.first or self.find_keys)
        has_own_path = self.is_script or self.blocking or self.uses_index or self.has_key_patterns
        # Subcommands (OBJECT, XINFO) describe how a key is stored and used.
        shows_more = self.access or self.reads_node_state or self.shows_time or "|" in self.name
        fixed(self, "depends_only_on_keys", bool(is_keyed_read and is_public and not (has_own_path or shows_more)))

    def keys_of(self, args: Args) -> Sequence[bytes]:
        """Return the keys that ``args`` names."""
        if self.find_keys is not None:
            return self.find_keys(args)
        key_spec = self.keys
        if key_spec.first == 0:
            return ()
        last = key_spec.last if key_spec.last >= 0 else len(args) + key_spec.last
        return args[key_spec.first : last + 1 : key_spec.step]

    def changed_keys(self, args: Args) -> Sequence[bytes] | None:
        """Return the keys that the command may change as part of a log entry; None for every key.

        Unless ``changes`` says otherwise, a public write changes the keys that it names, and every key if it names
        none. An internal command changes every key. What the blocked clients that it wakes change is not included.
        """
        if self.changes is not None:
            return self.changes(args)
        if self.is_script or self.name.startswith("redan."):
            return None
        return (self.keys_of(args) or None) if self.is_write else ()

    def slot_keys_of(self, args: Args) -> Sequence[bytes]:
        """Return the keys whose slot decides on which shard the command runs."""
        return self.keys_of(args) if self.slot_keys is None else self.slot_keys(args)

    def level_for(self, args: Args) -> int:
        """Return the feature level that the command needs with these arguments."""
        return self.level if self.find_level is None else max(self.level, self.find_level(args))

    @property
    def level_of_any_call(self) -> int:
        """The feature level from which a public command is certain to be allowed with all of its options."""
        return self.level if self.find_level is None else NEWEST_LEVEL

    def is_audited(self, args: Args) -> bool:
        """Return whether a call with these arguments leaves an event in the audit trail."""
        audit = self.audit
        if audit is None or audit.step_of:
            return False
        return len(args) > MANY_KEYS if audit.only_many_keys else audit.applies is None or audit.applies(args)

    def may_be_long(self, args: Args) -> bool:
        """Return whether ``begin`` should be tried."""
        return self.begin is not None and len(args) >= self.begins_from

    def arity_error(self) -> RequestError:
        """Return Redis's error for a wrong number of arguments."""
        return RequestError(f"wrong number of arguments for '{self.name.lower()}' command")


class CommandTable:
    """All command specs by name, in any letter case."""

    def __init__(self, specs: Iterable[CommandSpec]) -> None:
        self.specs: list[CommandSpec] = []
        self.by_name: dict[bytes, CommandSpec] = {}
        for spec in specs:
            upper = spec.name.upper().encode()
            assert upper not in self.by_name, f"two specs for {spec.name}"
            self.specs.append(spec)
            self.by_name[upper] = spec
            self.by_name[upper.lower()] = spec
        self.connection_names = frozenset(spec.name.upper().encode() for spec in self.specs if spec.needs_connection)
        """The upper-case names of the commands that gRPC and HTTP refuse."""
        self._internal: dict[bytes, CommandSpec] = {}

    def add_internal(self, specs: Iterable[CommandSpec]) -> None:
        """Add internal commands: only nodes may send them, and ``find`` does not return them."""
        self._internal.update((spec.name.upper().encode(), spec) for spec in specs)

    @property
    def internal_specs(self) -> list[CommandSpec]:
        """The specs of the internal commands."""
        return [*self._internal.values()]

    def is_internal(self, name: bytes) -> bool:
        """Return whether an upper-case name is that of an internal command."""
        return name in self._internal

    def find_any(self, name: bytes) -> CommandSpec | None:
        """Return the spec of a public or internal command, or None. For the log and for trusted callers."""
        spec = self.by_name.get(name)
        return spec if spec is not None else self._internal.get(name) or self.find(name)

    def find(self, name: bytes) -> CommandSpec | None:
        """Return the spec of a public command in any letter case, or None."""
        spec = self.by_name.get(name)
        return spec if spec is not None else self.by_name.get(bytes(name).upper())

    def named(self, name: bytes) -> CommandSpec | None:
        """Return the spec of ``get`` or ``config|get``, in any letter case, or None."""
        first, bar, second = name.partition(b"|")
        spec = self.find(first)
        return spec.subcommands.get(second.upper()) if spec is not None and bar else spec

    def with_subcommands(self) -> Iterator[CommandSpec]:
        """Yield the specs of all public commands, each container before its subcommands."""
        for spec in self.specs:
            yield spec
            yield from spec.subcommands.values()

    def spec_for(self, args: Args) -> CommandSpec:
        """Return the spec that runs a public or internal command: that of the subcommand, for a container.

        Raise Redis's error for a command that does not exist or has the wrong number of arguments.
        """
        spec = self.find_any(args[0])
        if spec is None:
            raise unknown_command(args)
        return leaf(spec, args)

    def may_have(self, commands: Sequence[Args], is_wanted: Callable[[CommandSpec], object]) -> bool:
        """Return False only if none of many commands is wanted, a wrapper, or invalid by its name.

        It looks once at each name, so that a pass over a large transaction can be skipped at a tenth of its cost.
        """
        for name in set(map(NAME_OF, commands)):
            spec = self.find(name)
            if spec is None or is_wanted(spec) or (spec.subcommands and any(map(is_wanted, spec.subcommands.values()))):
                return True
        return False

    def changed_keys(self, commands: Iterable[Args]) -> list[bytes] | None:
        """Return the keys that logged commands may change, with repetitions; None for every key. Hot path."""
        keys: list[bytes] = []
        for args in commands:
            try:
                found = self.spec_for(args).changed_keys(args)
            except RequestError:
                return None
            if found is None:
                return None
            keys += found
        return keys

    def may_write(self, args: Args) -> bool:
        """Return whether a command is a valid write."""
        try:
            return self.spec_for(args).is_write
        except RequestError:
            return False


def leaf(spec: CommandSpec, args: Args) -> CommandSpec:
    """Return the spec of the subcommand, or ``spec`` if it is no container. Raise RequestError for a wrong arity."""
    if spec.subcommands and len(args) > 1:
        found = spec.subcommands.get(args[1].upper())
        if found is None:
            raise unknown_subcommand(spec.name, args[1])
        spec = found
    count = len(args)
    if count < spec.arity_min or count > spec.arity_max:
        raise spec.arity_error()
    return spec


def unknown_subcommand(container_name: str, subcommand: bytes) -> RequestError:
    """Return Redis's error for a subcommand that does not exist."""
    quoted = subcommand[:QUOTED_BYTES_MAX].decode("utf-8", "surrogateescape")
    return RequestError(f"unknown subcommand '{quoted}'. Try {container_name.upper()} HELP.")


def unknown_command(args: Args) -> RequestError:
    """Return Redis's error for a command that does not exist, or name the data type that Redan lacks."""
    shown = b""
    for arg in args[1:]:
        if len(shown) >= QUOTED_BYTES_MAX:
            break
        shown += b"'%b' " % arg[: QUOTED_BYTES_MAX - len(shown)]
    name = args[0][:QUOTED_BYTES_MAX]
    text = b"unknown command '%b', with args beginning with: %b" % (name, shown)
    if (kind := unsupported_type(name)) is not None:
        text = b"unknown command '%b': Redan does not support %b" % (name, kind.encode())
    return RequestError(text.replace(b"\r", b" ").replace(b"\n", b" ").decode("utf-8", "surrogateescape"))


def flags(words: str) -> frozenset[str]:
    """Return the set of the flags in a space-separated string."""
    return frozenset(words.split())
