"""The command table: one row a command, the only place that knows what commands exist.

A row names the command, its arity, flags, key positions, documentation and function; dispatch, admission, COMMAND,
COMMAND DOCS, snapshots and the reference pages all read it. A container (CLIENT, OBJECT …) is a row with subcommands.

Guarantees: rows are immutable; names are unique; ``find`` accepts any letter case and costs one dict look-up for the
spellings ``GET`` and ``get``.
Leaves to the caller: running the functions. ``Plane.DATA`` functions are deterministic and get a ``Context``;
``Plane.SERVER`` functions look at or change this node or connection only and get a ``ServerCall``.
Reference: Redis command metadata (arity, flags, key specifications) as COMMAND INFO shows it; `lookupSubcommand`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from enum import Enum
from operator import itemgetter
from typing import Any, Final, NamedTuple, Protocol

from kvservice.errors import RequestError
from kvservice.protocol.reply import Reply
from kvservice.protocol.syntax import Argument
from replication.feature_level import OLDEST_LEVEL

Args = Sequence[bytes]
"""A command as clients send it: the name at position 0, then its arguments."""

Handler = Callable[[Any, Args], Reply]
GroupHandler = Callable[[Any, list[Args]], list[Reply] | None]
"""Runs a group of commands of one row and one length; raises nothing. None leaves the group to ``run``: nothing was
changed or counted then."""
KeyFinder = Callable[[Args], Sequence[bytes]]
GrowthCheck = Callable[[Args, Callable[[bytes], int], int], None]
"""Raises RequestError if the command would make a value longer than so many bytes; the function in between tells how
long the value at a key is now. Says nothing of arguments that the command itself refuses."""
SizeOf = Callable[[bytes], int]
"""Returns about how many bytes the value at a key takes; 0 if there is none."""

MANY_ARGUMENTS: Final = 5_000
"""From so many on a command is looked at by itself: some ms of work."""
NAME_OF: Final = itemgetter(0)
QUOTED_BYTES_MAX: Final = 128
"""How much of a name, and of the arguments behind it, an error repeats, as in Redis."""


def are_alike(commands: Sequence[Args]) -> bool:
    """Tell whether all commands have the same name and number of arguments; C speed."""
    return len(set(map(NAME_OF, commands))) == 1 and len(set(map(len, commands))) == 1


class Plane(Enum):
    """Where a command runs."""

    DATA = "data"
    SERVER = "server"


class Walk(Protocol):
    """A read that goes over very many keys, some at a time, while other commands run between."""

    used: Sequence[bytes]
    """The keys that the last step has used, as eviction goes by it."""

    def step(self, budget_keys: int) -> bool:
        """Look at about so many keys; tell whether all is done."""

    def reply(self) -> Reply:
        """Return the reply, once all is done."""

    def save_before(self, slot: int) -> None:
        """Look at a slot now, unless it was looked at: something in it is about to change."""


class Blocking(NamedTuple):
    """How a command waits: one that answers null if there is nothing for it, and runs again when there may be.

    It runs again, in the order in which clients came, behind each command that changes a key of ``keys``, as long as
    the key holds a value of ``type_name``. A wait ends with the first reply that is not null, an error too; the others
    wait on. So what one of them takes (BLPOP) is gone for the next, and what none takes (XREAD) comes to all.

    XREAD waits only with BLOCK (``waits``) and has ``$`` replaced by an id first (``fixed``). XREADGROUP waits only
    with BLOCK too, and ends when its stream or group goes (``needs_key``). What it got stays with its consumer,
    whatever becomes of the client, so it has no ``give_back``.
    """

    type_name: bytes
    """The type of the values that it waits for, as TYPE answers it."""
    timeout_ms: Callable[[Args], int]
    """Returns how long it waits at most; 0 = for ever. Raises RequestError."""
    keys: Callable[[Args], Sequence[bytes]]
    """Returns the keys of which one has to be filled."""
    give_back: Callable[[Any, Args, Reply], None] | None = None
    """Puts back what a command has got, in a Context, because nobody was there to take it; None if it takes nothing."""
    waits: Callable[[Args], bool] | None = None
    """Tells whether the command waits as it is written; else it runs as any other. Raises nothing. None: it waits."""
    fixed: Callable[[Any, Args], Args] | None = None
    """Returns, in a Context, the command that waits instead: one that does not mean the state of the moment any more.

    A command that has this changes nothing: it runs as a read first, and goes into the log only if it has to wait."""
    needs_key: bool = False
    """Whether it runs again too when a key is gone or has another type by the end of an entry, for the error."""

    def may_wait(self, args: Args) -> bool:
        """Tell whether the command may wait as it is written."""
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
AS_CALL: Final = -3


class CheckedAs(NamedTuple):
    """The public command whose permission a user needs for an internal command that a gRPC call sends."""

    command: str
    key_at: int = 0
    """Position of the key, or 0 for none. KEY_RANGE: arguments 1 and 2 bound a range. EVERY_KEY: all keys are needed.
    AS_CALL: checked exactly like a call of ``command`` with argument 1."""


@dataclass(frozen=True, slots=True, eq=False)
class CommandSpec:
    """One row. ``arity`` counts the name; negative means at least that many."""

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
    run_group: GroupHandler | None = None
    """Does what ``run`` does for each of many; only where the calls in between would cost more than the work."""
    quick: bool | None = None
    """Whether the work depends on nothing but the bytes of the command itself; None: what the flag ``fast`` says."""
    check_growth: GrowthCheck | None = None
    """Where a value can become longer than the longest argument: asked before the command is proposed."""
    sizes_after: Callable[[Args, SizeOf], dict[bytes, int]] | None = None
    """Where it can add far more memory than its own bytes: returns how large keys will be (commands/base/growth)."""
    begin: Callable[[Any, Args], Walk | None] | None = None
    """Begins what ``run`` does at once, where that would take long; returns None where it does not."""
    begins_from: int = 0
    """``begin`` is asked from so many arguments on, the name among them."""
    start: Handler | None = None
    """Does what ``run`` does, but returns a ``LongReply`` where a read has very many elements."""
    inside: Callable[[Args], list[Args]] | None = None
    """Returns the commands that it runs, if it is made of others. Its reply has what reads answer, in which nodes may
    differ (DBSIZE), so the digest of the state takes in what each write inside answers instead."""
    take_apart: Callable[[Any, Args], Any] | None = None
    """Of a command that runs others: returns them, in a Context, as ``commands.inside.Several`` and runs none.

    Beside a script each of them runs by itself, because the log gets the effect of each (dispatch/scripts/runs)."""
    find_level: Callable[[Args], int] | None = None
    """Returns the feature level of what stands inside, if that may be above its own."""
    counts_as: CommandSpec | None = None
    """The command that a client sent for it, under which it is counted."""
    level: int = OLDEST_LEVEL
    """The feature level that the cluster must have reached: members below it could not read the command in the log."""
    access: str = ""
    """``write`` or ``readonly`` where it changes or reads what is beside the keys, and Redis has no flag for that."""
    is_script: bool = False
    """Whether it runs Lua, on the leader alone: its function returns what is to be done (scripting/scripts)."""
    blocking: Blocking | None = None
    """How it waits if a client sends it by itself; in a transaction or a script it never does."""
    makes_collection: bool = False
    """Whether it is a write that may go through all elements of its keys: it runs ahead then (slicing/speculator)."""
    needs_order: bool = False
    """Whether it reads keys in order, and waits for that if the node has to put them there first."""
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
    channels: slice | None = None
    """The arguments that ACL checks as Pub/Sub channels, or as patterns if ``has_channel_patterns``."""
    has_channel_patterns: bool = False
    checked_as: CheckedAs | None = None
    touches_keys: bool = True
    """Whether LRU and LFU eviction count the command as a use of its keys."""
    always_batched: bool = False
    """Whether the compiled front may batch the command although the fast path does not take it."""
    while_subscribed: bool = False
    """Whether a RESP2 connection may send it while it has subscriptions."""
    never_queued: bool = False
    """Whether it runs at once after MULTI, instead of being queued."""
    asked_of_leader: bool = False
    """Whether a follower may forward this node command: only the leader tracks the replicas and runs scripts."""
    needs_connection: bool = False
    """Whether it acts on the caller's connection, so that gRPC and HTTP refuse it."""
    subcommands: dict[bytes, CommandSpec] = field(default_factory=dict)
    arity_min: int = field(init=False)
    arity_max: int = field(init=False)
    fast_path_args_max: int = field(init=False)
    """Most arguments, the name among them, with which the hot path takes it."""
    is_write: bool = field(init=False)
    is_data: bool = field(init=False)
    takes_fast_path: bool = field(init=False)
    """Of the data plane, never long, without subcommands and a check of its own: what the hot path takes."""
    needs_leader: bool = field(init=False)
    """Whether it reads or changes data, so that a round or the leader decides when it runs; PING does not."""
    deny_oom: bool = field(init=False)
    is_quick: bool = field(init=False)
    """As ``quick`` says, so that a group of them is timed as one, and each counts as an equal part of it."""

    def __post_init__(self) -> None:
        fixed = object.__setattr__
        fixed(self, "arity_min", abs(self.arity))
        fixed(self, "arity_max", self.arity if self.arity > 0 else 1 << 31)
        fixed(self, "fast_path_args_max", min(self.arity_max, MANY_ARGUMENTS - 1))
        # What a script does shows when it has run.
        uses = self.flags | {self.access}
        fixed(self, "is_write", "write" in uses or (self.is_script and "readonly" not in uses))
        fixed(self, "is_data", self.plane is Plane.DATA)
        takes_fast_path = self.is_data and not (
            self.subcommands or self.check_growth or self.is_script or self.blocking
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
        fixed(self, "deny_oom", "denyoom" in self.flags)
        fixed(self, "is_quick", "fast" in self.flags if self.quick is None else self.quick)

    def keys_of(self, args: Args) -> Sequence[bytes]:
        """Return the keys that ``args`` names."""
        if self.find_keys is not None:
            return self.find_keys(args)
        key_spec = self.keys
        if key_spec.first == 0:
            return ()
        last = key_spec.last if key_spec.last >= 0 else len(args) + key_spec.last
        return args[key_spec.first : last + 1 : key_spec.step]

    def may_be_long(self, args: Args) -> bool:
        """Tell whether ``begin`` is to be asked."""
        return self.begin is not None and len(args) >= self.begins_from

    def arity_error(self) -> RequestError:
        """Return Redis's error for a wrong number of arguments."""
        return RequestError(f"wrong number of arguments for '{self.name.lower()}' command")


class CommandTable:
    """All rows by name, in any letter case."""

    def __init__(self, specs: Iterable[CommandSpec]) -> None:
        self.specs: list[CommandSpec] = []
        self.by_name: dict[bytes, CommandSpec] = {}
        for spec in specs:
            upper = spec.name.upper().encode()
            assert upper not in self.by_name, f"two rows for {spec.name}"
            self.specs.append(spec)
            self.by_name[upper] = spec
            self.by_name[upper.lower()] = spec
        self._internal: dict[bytes, CommandSpec] = {}

    def add_internal(self, specs: Iterable[CommandSpec]) -> None:
        """Add rows that only nodes may name: they stand in the log, and no client finds them."""
        self._internal.update((spec.name.upper().encode(), spec) for spec in specs)

    @property
    def internal_specs(self) -> list[CommandSpec]:
        """The rows that only nodes may name."""
        return [*self._internal.values()]

    def is_internal(self, name: bytes) -> bool:
        """Tell whether only nodes may name a command, whose name is in capitals."""
        return name in self._internal

    def find_any(self, name: bytes) -> CommandSpec | None:
        """Return the row of a command of the log or of a trusted caller, or None."""
        spec = self.by_name.get(name)
        return spec if spec is not None else self._internal.get(name) or self.find(name)

    def find(self, name: bytes) -> CommandSpec | None:
        """Return the row of a command in any letter case, or None."""
        spec = self.by_name.get(name)
        return spec if spec is not None else self.by_name.get(bytes(name).upper())

    def named(self, name: bytes) -> CommandSpec | None:
        """Return the row of ``get`` or ``config|get``, in any letter case, or None."""
        first, bar, second = name.partition(b"|")
        spec = self.find(first)
        return spec.subcommands.get(second.upper()) if spec is not None and bar else spec

    def with_subcommands(self) -> Iterator[CommandSpec]:
        """Yield all rows but those that only nodes may name, each container before its subcommands."""
        for spec in self.specs:
            yield spec
            yield from spec.subcommands.values()

    def spec_for(self, args: Args) -> CommandSpec:
        """Return the row that runs a command, which may be one of nodes: that of its subcommand if it has any.

        Raise Redis's error for a command that does not exist or has the wrong number of arguments.
        """
        spec = self.find_any(args[0])
        if spec is None:
            raise unknown_command(args)
        return leaf(spec, args)

    def may_write(self, args: Args) -> bool:
        """Tell whether a command changes anything if it is run."""
        try:
            return self.spec_for(args).is_write
        except RequestError:
            return False


def leaf(spec: CommandSpec, args: Args) -> CommandSpec:
    """Return the row that runs ``args``: its subcommand's, or ``spec`` if it is no container. Raise RequestError."""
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
    """Return Redis's error for a command that does not exist."""
    shown = b""
    for arg in args[1:]:
        if len(shown) >= QUOTED_BYTES_MAX:
            break
        shown += b"'%b' " % arg[: QUOTED_BYTES_MAX - len(shown)]
    name = args[0][:QUOTED_BYTES_MAX]
    text = b"unknown command '%b', with args beginning with: %b" % (name, shown)
    return RequestError(text.replace(b"\r", b" ").replace(b"\n", b" ").decode("utf-8", "surrogateescape"))


def flags(words: str) -> frozenset[str]:
    """Return the flags of a row, written as one blank-separated string."""
    return frozenset(words.split())
