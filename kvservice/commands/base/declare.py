"""The decorator that declares a command: everything about a command stands on its function.

    command = CommandGroup("hash")

    @command("hsetnx key:0 field value", "write denyoom fast", keys="RW insert", since="2.0.0")
    def hsetnx(ctx: Context, args: Args) -> Reply:

The first string is the name and the syntax (protocol/syntax), the second the flags of COMMAND INFO. The first line of
the docstring is the summary of COMMAND DOCS. The arity and the key positions follow from the syntax, the ACL categories
from the group and the flags. ``Options`` lists the rest.

Guarantees: the decorated function stays as it is. Importing a module fails if a command has keys and does not say how
it accesses them.
Leaves to the caller: naming the group ``command``, and listing a new module in node/commands/registry.
Reference: Redis "Command key specifications", "Command tips" and ACL categories; `addExtendedReplyHelp`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from itertools import takewhile
from typing import Any, Final, Required, TypedDict, Unpack

from kvservice.commands.base.audited import audited
from kvservice.commands.base.growth import copying
from kvservice.commands.base.sliced_reads import sliced
from kvservice.errors import RequestError
from kvservice.protocol.auditing import Audit
from kvservice.protocol.reply import Reply, Status
from kvservice.protocol.syntax import Argument, parse, words_of
from kvservice.protocol.table import (
    NO_KEYS,
    Args,
    Blocking,
    ChangeFinder,
    CheckedAs,
    CommandSpec,
    CommandTable,
    GrowthCheck,
    Job,
    KeyFinder,
    KeysAfter,
    KeysAnywhere,
    KeySpec,
    Plane,
    SizeOf,
    Walk,
    flags,
)
from replication.feature_level import OLDEST_LEVEL, OLDEST_SERVING_LEVEL

SpecMaker = Callable[[CommandTable], Iterable[CommandSpec]]

CATEGORY_OF_GROUP: Final = {
    "sorted-set": "sortedset", "generic": "keyspace", "transactions": "transaction", "server": "", "cluster": "",
    "sentinel": "",
}  # fmt: skip
"""Every other group has the ACL category of its own name."""
CATEGORIES_OF_FLAG: Final = {
    "write": "write", "readonly": "read", "fast": "fast", "blocking": "blocking", "pubsub": "pubsub",
    "admin": "admin dangerous",
}  # fmt: skip
KEY_FLAGS: Final = flags("RO RW OW RM access update insert delete variable_flags not_key incomplete")

OF_KEYS: Final = "O(N) where N is the number of keys named"
OF_VALUE: Final = "O(N) where N is the size of the value"
REFUSED: Final = "Refused: "
"""Prefix of the summary of a command that exists only to say why it is not supported."""


class Fields(TypedDict, total=False):
    """Options that public and internal commands share. ``CommandSpec`` explains the field of the same name."""

    level: int
    group: str
    plane: Plane
    positions: KeySpec
    """The field ``keys``. A public command needs it only if its syntax does not show the positions."""
    quick: bool
    shown_as: Callable[[Args], list[Args]]
    begin: Callable[[Any, Args], Walk | Job | None]
    needs_order: bool
    find_level: Callable[[Args], int]
    slot_keys: KeyFinder
    checked_as: CheckedAs
    changes_only_tables: bool
    changes: ChangeFinder
    shows_time: bool
    audit: Audit
    sizes_after: Callable[[Args, SizeOf], dict[bytes, int]]


class Options(Fields, total=False):
    """Options of a public command. The undocumented ones are fields of ``CommandSpec``."""

    since: Required[str]
    summary: str
    """Replaces the docstring, for a function that serves several commands or comes from a factory."""
    complexity: str
    arity: int
    """Needed only where Redis reports another arity than the syntax implies."""
    keys: str
    """The field ``key_access``. If the first key differs from the others, a comma separates the two."""
    key_access_of: Callable[[Args], str]
    find_keys: KeyFinder
    more_keys: tuple[KeysAfter | KeysAnywhere, ...]
    categories: str
    """ACL categories in place of the group's. The categories that follow from the flags are added."""
    tips: str
    sliced: bool
    """Whether the function may return a ``LongReply`` (commands/base/sliced_reads)."""
    copies_to: int
    """Index, among the keys, of the key that receives what the other keys hold (commands/base/growth)."""
    check_growth: GrowthCheck
    makes_collection: bool
    begins_from: int
    blocking: Blocking
    access: str
    runs_as: bytes
    is_script: bool
    has_key_patterns: bool
    channels: slice
    has_channel_patterns: bool
    touches_keys: bool
    reads_node_state: bool
    keeps_values: bool
    crosses_databases: bool
    always_batched: bool
    while_subscribed: bool
    never_queued: bool
    asked_of_leader: bool
    needs_connection: bool


class CommandGroup:
    """The commands of one module, in the order of their declarations.

    ``group`` is the group of COMMAND DOCS. A declaration may override it, and ``plane`` too.
    """

    def __init__(self, group: str = "generic", plane: Plane = Plane.DATA) -> None:
        self._defaults: dict[str, Any] = {"group": group, "plane": plane}
        self._containers: set[str] = set()
        self.specs: dict[str, CommandSpec] = {}
        self.internal_makers: list[SpecMaker] = []
        """The registry calls each with the table of public commands, and adds the specs as internal commands."""

    def __call__[Function: Callable[..., Any]](
        self, syntax: str, words: str, **options: Unpack[Options]
    ) -> Callable[[Function], Function]:
        """Declare the decorated function as a command, or as a subcommand such as ``config|get``."""
        return lambda run: self.add(run, syntax, words, **options)

    def add[Function: Callable[..., Any]](
        self, run: Function, syntax: str, words: str, **options: Unpack[Options]
    ) -> Function:
        """Declare a command without a ``def`` of its own: an alias, or the product of a factory."""
        spec = _spec_of(run, syntax, flags(words), self._fields(syntax, options))
        container, _, name = spec.name.partition("|")
        if not name:
            assert container not in self.specs, f"{spec.name} is declared twice"
            self.specs[container] = spec
            return run
        subcommands = self.specs[container].subcommands
        assert name.upper().encode() not in subcommands, f"{spec.name} is declared twice"
        subcommands[name.upper().encode()] = spec
        if container in self._containers:
            subcommands[b"HELP"] = subcommands.pop(b"HELP")  # A generated HELP is listed last.
        return run

    def refuse(self, syntax: str, words: str, why: str, **options: Unpack[Options]) -> None:
        """Declare a command that only answers why it is not supported, and what to use instead."""
        name = syntax.partition(" ")[0].replace("|", " ").upper()

        def refuse(_call: Any, _args: Args) -> Reply:
            raise RequestError(f"{name} is not supported: {why}")

        options["summary"] = f"{REFUSED}{why}."
        options["plane"] = Plane.SERVER
        self.add(refuse, syntax, words, **options)

    def container(
        self, name: str, summary: str, help_lines: str, *, since: str, level: int = OLDEST_LEVEL, has_key: bool = False
    ) -> None:
        """Declare a container such as CLIENT, with its HELP. Its subcommands must be declared after it.

        ``has_key``: the argument after the subcommand is a key.
        """

        def run(_call: Any, _args: Args) -> Reply:
            raise AssertionError("a container does not run: ``leaf`` selects the spec of its subcommand")

        def help_(_call: Any, _args: Args) -> Reply:
            return help_reply(name, help_lines)

        fields = {**self._defaults, "plane": Plane.SERVER, "since": "5.0.0", "summary": "Lists the subcommands."}
        if name == fields["group"]:
            fields["categories"] = ""  # In Redis, PUBSUB HELP is not in @pubsub.
        help_spec = _spec_of(help_, f"{name}|help", flags("loading stale"), fields)
        self._containers.add(name)
        self.specs[name] = CommandSpec(
            name, run, -2, since=since, summary=summary, complexity="O(N) where N depends on the subcommand",
            categories=frozenset({"slow"}), find_keys=(lambda args: args[2:3]) if has_key else None, level=level,
            subcommands={b"HELP": help_spec}, **self._defaults,
        )  # fmt: skip

    def internal[Function: Callable[..., Any]](
        self, name: bytes, arity: int, words: str, *, counts_as: bytes = b"", with_table: bool = False,
        **options: Unpack[Fields],
    ) -> Callable[[Function], Function]:  # fmt: skip
        """Declare a ``REDAN.*`` command, which nodes send and no client may name.

        It has no summary, so the statistics show it only under the public command that ``counts_as`` names.
        ``with_table``: the function takes the command table as its first argument.
        """
        fields = self._fields(name.decode(), {"group": "generic", **options})
        fields["keys"] = fields.pop("positions", NO_KEYS)

        def declare(run: Function) -> Function:
            def make(table: CommandTable) -> list[CommandSpec]:
                handler = partial(run, table) if with_table else run
                counted = table.by_name[counts_as] if counts_as else None
                spec = CommandSpec(name.decode().lower(), handler, arity, flags(words), counts_as=counted, **fields)
                return [audited(spec)]

            self.internal_makers.append(make)
            return run

        return declare

    def derived(self, make: SpecMaker) -> SpecMaker:
        """Declare internal commands whose specs the decorated function computes from the command table."""
        self.internal_makers.append(make)
        return make

    def _fields(self, name: str, options: Any) -> dict[str, Any]:
        fields: dict[str, Any] = {**self._defaults, **options}
        if fields["plane"] is not Plane.SERVER:
            # A new command names the newest level instead; tests/released/test_declared_levels.py checks that.
            fields.setdefault("level", OLDEST_SERVING_LEVEL)
        return fields


def _spec_of(run: Any, syntax: str, its_flags: frozenset[str], fields: dict[str, Any]) -> CommandSpec:
    """Build the spec of a public command from its declaration; consumes ``fields``."""
    name, _, text = syntax.partition(" ")
    arguments, name_words = parse(text), 1 + name.count("|")
    least, is_fixed = words_of(arguments)
    arity = fields.pop("arity", (name_words + least) * (1 if is_fixed else -1))
    positions, count_at = _key_positions(arguments, name_words)
    positions = fields.pop("positions", positions)
    if count_at:
        fields.setdefault("find_keys", keys_counted_at(count_at, positions.first))
    key_access = tuple(part.strip() for part in fields.pop("keys").split(",")) if "keys" in fields else ()
    # ACL checks go by the keys and their flags. A default or a typo would let a write pass without write permission.
    key_count, found_count = _count_keys(arguments), _count_keys(takewhile(_has_fixed_position, arguments))
    assert key_access or not (key_count or positions.first), f"{name}: keys= is missing"
    assert set(" ".join(key_access).split()) <= KEY_FLAGS, f"{name}: unknown key flag"
    assert "find_keys" in fields or key_count <= found_count, f"{name}: find_keys= is missing"
    fields.setdefault("summary", (run.__doc__ or "").partition("\n")[0])
    assert fields["summary"], f"{name}: the docstring is missing"
    if fields.get("complexity", "O(1)") != "O(1)":
        fields.setdefault("quick", False)
    categories = _categories(its_flags, fields.pop("categories", None), fields["group"], fields.get("is_script", False))
    tips = tuple(fields.pop("tips", "").encode().split())
    is_sliced, copies_to = fields.pop("sliced", False), fields.pop("copies_to", None)
    spec = CommandSpec(
        name, run, arity, its_flags, positions, categories=categories, arguments=arguments, tips=tips,
        key_access=key_access, key_count_at=count_at, **fields,
    )  # fmt: skip
    spec = audited(spec)
    if copies_to is not None:
        spec = copying(spec, copies_to)
    return sliced(spec) if is_sliced else spec


def _categories(its_flags: frozenset[str], given: str | None, group: str, is_script: bool) -> frozenset[str]:
    """Return the ACL categories of a command, without the ``@``."""
    own = CATEGORY_OF_GROUP.get(group, group) if given is None else given
    # As in Redis, EVAL_RO and the other read-only scripts are not in @read.
    implying = its_flags - {"readonly"} if is_script else its_flags
    implied = " ".join(CATEGORIES_OF_FLAG.get(flag, "") for flag in implying)
    return flags(f"{own} {implied} {'' if 'fast' in its_flags else 'slow'}")


def _has_fixed_position(argument: Argument) -> bool:
    return "optional" not in argument.flags and not argument.token


def _count_keys(arguments: Iterable[Argument]) -> int:
    return sum((argument.kind == "key") + _count_keys(argument.parts) for argument in arguments)


def _key_positions(arguments: Sequence[Argument], start: int) -> tuple[KeySpec, int]:
    """Return the fixed key positions that a syntax shows, and the position of ``numkeys`` or 0."""
    first = last = 0
    for at, argument in enumerate(takewhile(_has_fixed_position, arguments), start):
        if argument.name == "numkeys":
            return KeySpec(first, last) if first else NO_KEYS, at
        parts = argument.parts if argument.kind == "block" else (argument,)
        if parts[0].kind != "key":
            continue
        first, last = first or at, at
        if "multiple" in argument.flags:
            # The keys run up to the arguments that follow them, such as the timeout of BLPOP.
            return KeySpec(first, at - start - len(arguments), len(parts)), 0
    return KeySpec(first, last) if first else NO_KEYS, 0


def keys_counted_at(position: int, destination_at: int = 0) -> KeyFinder:
    """Return the key finder of a command whose ``numkeys`` is at ``position``; an invalid count gives no keys."""

    def keys_of(args: Args) -> Sequence[bytes]:
        count = args[position] if len(args) > position else b""
        if not count.isdigit() or len(count) > 7 or int(count) > len(args) - position - 1:
            return ()
        return args[position + 1 : position + 1 + int(count)]

    if destination_at:
        return lambda args: [*args[destination_at : destination_at + 1], *keys_of(args)]
    return keys_of


def help_reply(name: str, lines: str) -> Reply:
    """Return the reply of HELP; ``lines`` has one line for each line of the reply, with subcommands unindented."""
    texts = [f"{name.upper()} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"]
    texts += lines.strip().splitlines()
    texts += ["HELP", "    Show this text."]
    return [Status(text.encode()) for text in texts]
