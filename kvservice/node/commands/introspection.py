"""The COMMAND commands: describe the command table to clients.

Guarantees: everything is read from the same table that dispatch uses.
Reference: the Redis command pages of COMMAND; texts of redis-server 7.2.
"""

from __future__ import annotations

from typing import Final

from kvservice.commands.base.arguments import SYNTAX_ERROR
from kvservice.commands.base.declare import CommandGroup, help_reply
from kvservice.errors import RedanError, RequestError
from kvservice.node.acl.key_specs import key_specifications, keys_min_of, statuses, words_of_call
from kvservice.node.ports import ServerCall
from kvservice.protocol.glob import matcher
from kvservice.protocol.reply import Reply
from kvservice.protocol.syntax import Argument
from kvservice.protocol.table import Args, CommandSpec, Plane, leaf

# The order in which Redis lists flags and categories; what is not named here comes last, by name.
FLAG_ORDER: Final = (
    "write", "readonly", "denyoom", "admin", "pubsub", "noscript", "blocking", "loading", "stale", "skip_monitor",
    "asking", "fast", "no_auth", "no_async_loading", "no_multi", "allow_busy", "movablekeys",
)  # fmt: skip
CATEGORY_ORDER: Final = (
    "keyspace", "read", "write", "set", "sortedset", "list", "hash", "string", "bitmap", "hyperloglog", "geo", "stream",
    "pubsub", "admin", "fast", "slow", "blocking", "dangerous", "connection", "transaction", "scripting", "json",
    "search",
)  # fmt: skip

NAMES_MAX: Final = 2000
"""Several times as many as there are commands. The details of one can take tens of kilobytes."""

HELP: Final = """
(no subcommand)
    Return details of all commands.
COUNT
    Return how many commands there are.
DOCS [<command-name> ...]
    Return the documentation of some commands, or of all.
GETKEYS <full-command>
    Return the keys that a command names.
GETKEYSANDFLAGS <full-command>
    Return the keys that a command names and what it does to them.
INFO [<command-name> ...]
    Return details of some commands, or of all.
LIST [FILTERBY (MODULE <name>|ACLCAT <category>|PATTERN <pattern>)]
    Return the names of commands.
"""
_OF_COMMANDS: Final = "O(N) where N is the number of commands"
_OF_ARGUMENTS: Final = "O(N) where N is the number of arguments"

command = CommandGroup("server", plane=Plane.SERVER)


def _ordered(words: frozenset[str], order: tuple[str, ...]) -> list[str]:
    return sorted(words, key=lambda word: (order.index(word) if word in order else len(order), word))


def details(spec: CommandSpec) -> Reply:
    """Return the ten fields of COMMAND INFO for a command."""
    # A container's key positions depend on the subcommand, which has its own command spec.
    moves = spec.find_keys is not None and not spec.subcommands and spec.key_access != ("not_key",)
    shown = spec.flags | {"movablekeys"} if moves else spec.flags
    categories = [f"@{category}" for category in _ordered(spec.categories, CATEGORY_ORDER)]
    return [
        spec.name.encode(),
        spec.arity,
        statuses(_ordered(shown, FLAG_ORDER)),
        spec.keys.first,
        spec.keys.last,
        spec.keys.step,
        statuses(categories),
        [*spec.tips],
        key_specifications(spec),
        [details(subcommand) for subcommand in spec.subcommands.values()],
    ]


def documentation(spec: CommandSpec) -> Reply:
    """Return the fields of COMMAND DOCS for a command."""
    fields: dict[Reply, Reply] = {
        b"summary": spec.summary.encode(),
        b"since": spec.since.encode(),
        b"group": spec.group.encode(),
        b"complexity": spec.complexity.encode(),
    }
    if spec.arguments:
        fields[b"arguments"] = documented(spec.arguments)
    if spec.subcommands:
        fields[b"subcommands"] = {
            subcommand.name.encode(): documentation(subcommand) for subcommand in spec.subcommands.values()
        }
    return fields


def documented(arguments: tuple[Argument, ...]) -> list[Reply]:
    """Return arguments in the form of COMMAND DOCS."""
    return [_fields(argument) for argument in arguments]


def _fields(argument: Argument) -> Reply:
    fields: dict[Reply, Reply] = {b"name": argument.name.encode(), b"type": argument.kind.encode()}
    if not argument.parts:
        fields[b"display_text"] = argument.name.encode()
    if argument.key_spec is not None:
        fields[b"key_spec_index"] = argument.key_spec
    for name, text in (
        (b"token", argument.token), (b"since", argument.since), (b"deprecated_since", argument.deprecated_since)
    ):  # fmt: skip
        if text:
            fields[name] = text.encode()
    if argument.flags:
        fields[b"flags"] = statuses(argument.flags)
    if argument.parts:
        fields[b"arguments"] = documented(argument.parts)
    return fields


@command(
    "command", "loading stale", since="2.8.13", arity=-1, categories="connection", complexity=_OF_COMMANDS,
    tips="nondeterministic_output_order",
)  # fmt: skip
def all_details(call: ServerCall, _args: Args) -> Reply:
    """Describes all commands."""
    return [details(spec) for spec in call.node.table.specs]


@command("command|count", "loading stale", since="2.8.13", categories="connection")
def count(call: ServerCall, _args: Args) -> Reply:
    """Counts the commands."""
    return len(call.node.table.specs)


@command(
    "command|docs [command-name+]", "loading stale", since="7.0.0", categories="connection", complexity=_OF_COMMANDS,
    tips="nondeterministic_output_order",
)  # fmt: skip
def docs(call: ServerCall, args: Args) -> Reply:
    """Returns the documentation of commands."""
    table = call.node.table
    specs = [table.named(name) for name in args[2:]] if len(args) > 2 else [*table.specs]
    distinct = {spec.name: spec for spec in specs if spec is not None}
    return {spec.name.encode(): documentation(spec) for spec in distinct.values()}


def _keys(call: ServerCall, args: Args) -> tuple[CommandSpec, Args, list[bytes]]:
    # The arguments are themselves a command: COMMAND GETKEYS SET a 1 answers a.
    inner = args[2:]
    spec = call.node.table.find(inner[0])
    if spec is None:
        raise RequestError("Invalid command specified")
    try:
        spec = leaf(spec, inner)
    except RedanError as error:
        wrong_subcommand = error.text.startswith("unknown subcommand")
        raise RequestError(
            "Invalid command specified" if wrong_subcommand else "Invalid number of arguments specified for command"
        ) from error
    if not spec.keys.first and spec.find_keys is None:
        raise RequestError("The command has no key arguments")
    keys = list(spec.keys_of(inner))
    if len(keys) < keys_min_of(spec):
        raise RequestError("Invalid arguments specified for command")
    return spec, inner, keys


@command(
    "command|getkeys command [arg+]", "loading stale", since="2.8.13", categories="connection", complexity=_OF_ARGUMENTS
)
def getkeys(call: ServerCall, args: Args) -> Reply:
    """Returns the keys that a command names."""
    return [*_keys(call, args)[2]]


@command(
    "command|getkeysandflags command [arg+]", "loading stale", since="7.0.0", categories="connection",
    complexity=_OF_ARGUMENTS,
)  # fmt: skip
def getkeysandflags(call: ServerCall, args: Args) -> Reply:
    """Returns the keys of a command, with their access flags."""
    spec, inner, keys = _keys(call, args)
    return [[key, statuses(words_of_call(spec, inner, at))] for at, key in enumerate(keys)]


@command("command|help", "loading stale", since="5.0.0", categories="connection")
def _help(_call: ServerCall, _args: Args) -> Reply:
    """Lists the subcommands."""
    return help_reply("command", HELP)


@command(
    "command|info [command-name+]", "loading stale", since="2.8.13", categories="connection", complexity=_OF_COMMANDS,
    tips="nondeterministic_output_order",
)  # fmt: skip
def info(call: ServerCall, args: Args) -> Reply:
    """Describes commands."""
    if len(args) == 2:
        return all_details(call, args)
    if len(args) - 2 > NAMES_MAX:
        raise RequestError(f"COMMAND INFO takes at most {NAMES_MAX} names")
    specs = [call.node.table.named(name) for name in args[2:]]
    return [None if spec is None else details(spec) for spec in specs]


@command(
    "command|list [FILTERBY=filterby<MODULE=module-name | ACLCAT=category | PATTERN=pattern:pattern>]", "loading stale",
    since="7.0.0", categories="connection", complexity=_OF_COMMANDS, tips="nondeterministic_output_order",
)  # fmt: skip
def list_(call: ServerCall, args: Args) -> Reply:
    """Lists the names of commands."""
    if len(args) == 2:
        return [spec.name.encode() for spec in call.node.table.with_subcommands()]
    if len(args) != 5 or args[2].upper() != b"FILTERBY":
        raise RequestError(SYNTAX_ERROR)
    wanted = args[4].lower()
    word = wanted.decode("utf-8", "replace")
    match args[3].upper():
        case b"MODULE":
            return []
        case b"ACLCAT":
            return [spec.name.encode() for spec in call.node.table.with_subcommands() if word in spec.categories]
        case b"PATTERN":
            matches = matcher(wanted)
            return [name for spec in call.node.table.with_subcommands() if matches(name := spec.name.encode())]
    raise RequestError(SYNTAX_ERROR)
