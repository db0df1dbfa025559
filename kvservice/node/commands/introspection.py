"""COMMAND: the command table, as clients read it.

Guarantees: everything is read from the table; nothing is told here that dispatch does not act upon.
Reference: the Redis command pages of COMMAND; texts of redis-server 7.2.
"""

from __future__ import annotations

from typing import Any, Final

from kvservice.commands.base.arguments import SYNTAX_ERROR
from kvservice.commands.base.containers import help_reply, server_row
from kvservice.commands.base.glob import matcher
from kvservice.errors import RedanError, RequestError
from kvservice.node.acl.key_specs import key_specifications, keys_min_of, statuses, words_of, words_of_call
from kvservice.node.commands.arguments import arguments_of
from kvservice.node.commands.notation import documented
from kvservice.node.commands.tips import TIPS
from kvservice.node.ports import ServerCall, ServerHandler
from kvservice.protocol.reply import Reply
from kvservice.protocol.table import Args, CommandSpec, leaf

# The order in which Redis lists flags and categories; what is not named here comes last, by name.
FLAG_ORDER: Final = (
    "write", "readonly", "denyoom", "admin", "pubsub", "noscript", "blocking", "loading", "stale", "skip_monitor",
    "asking", "fast", "no_auth", "no_async_loading", "no_multi", "allow_busy", "movablekeys",
)  # fmt: skip
CATEGORY_ORDER: Final = (
    "keyspace", "read", "write", "set", "sortedset", "list", "hash", "string", "bitmap", "hyperloglog", "geo", "stream",
    "pubsub", "admin", "fast", "slow", "blocking", "dangerous", "connection", "transaction", "scripting",
)  # fmt: skip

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


def _ordered(words: frozenset[str], order: tuple[str, ...]) -> list[str]:
    return sorted(words, key=lambda word: (order.index(word) if word in order else len(order), word))


def details(spec: CommandSpec) -> Reply:
    """Return COMMAND INFO's ten fields of a row."""
    # Where a container's keys are depends on the subcommand, and that has a row of its own.
    moves = spec.find_keys is not None and not spec.subcommands and words_of(spec) != ("not_key",)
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
        [*TIPS.get(spec.name, ())],
        key_specifications(spec),
        [details(subcommand) for subcommand in spec.subcommands.values()],
    ]


def documentation(spec: CommandSpec) -> Reply:
    """Return COMMAND DOCS' fields of a row."""
    fields: dict[Reply, Reply] = {
        b"summary": spec.summary.encode(),
        b"since": spec.since.encode(),
        b"group": spec.group.encode(),
        b"complexity": spec.complexity.encode(),
    }
    if arguments := arguments_of(spec.name):
        fields[b"arguments"] = documented(arguments)
    if spec.subcommands:
        fields[b"subcommands"] = {
            subcommand.name.encode(): documentation(subcommand) for subcommand in spec.subcommands.values()
        }
    return fields


def all_details(call: ServerCall, _args: Args) -> Reply:
    """Answer the details of every command."""
    return [details(spec) for spec in call.node.table.specs]


def count(call: ServerCall, _args: Args) -> Reply:
    """Answer the number of commands, subcommands not counted."""
    return len(call.node.table.specs)


def info(call: ServerCall, args: Args) -> Reply:
    """Answer the details of the named commands, null for unknown ones."""
    if len(args) == 2:
        return all_details(call, args)
    specs = [call.node.table.named(name) for name in args[2:]]
    return [None if spec is None else details(spec) for spec in specs]


def docs(call: ServerCall, args: Args) -> Reply:
    """Answer the documentation of the named commands, or of all; unknown ones are left out."""
    table = call.node.table
    specs = [table.named(name) for name in args[2:]] if len(args) > 2 else [*table.specs]
    return {spec.name.encode(): documentation(spec) for spec in specs if spec is not None}


def list_(call: ServerCall, args: Args) -> Reply:
    """Answer the names of commands and subcommands that pass a filter."""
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


def getkeys(call: ServerCall, args: Args) -> Reply:
    """Answer the keys that a command names."""
    return [*_keys(call, args)[2]]


def getkeysandflags(call: ServerCall, args: Args) -> Reply:
    """Answer the keys that a command names, each with what is done to it."""
    spec, inner, keys = _keys(call, args)
    return [[key, statuses(words_of_call(spec, inner, at))] for at, key in enumerate(keys)]


def _help(_call: ServerCall, _args: Args) -> Reply:
    return help_reply("command", HELP)


def command(call: Any, args: Args) -> Reply:
    """Answer the details of every command, or run the subcommand that is named."""
    if len(args) == 1:
        return all_details(call, args)
    return leaf(_COMMAND, args).run(call, args)


_OF_COMMANDS: Final = "O(N) where N is the number of commands"
_OF_ARGUMENTS: Final = "O(N) where N is the number of arguments"


def _row(name: str, run: ServerHandler, arity: int, since: str, summary: str, complexity: str = "O(1)") -> CommandSpec:
    return server_row(
        f"command|{name}", run, arity, "loading stale", "connection", since, summary, complexity=complexity
    )


_SUBCOMMANDS: Final = [
    _row("count", count, 2, "2.8.13", "Counts the commands."),
    _row("docs", docs, -2, "7.0.0", "Documents commands.", _OF_COMMANDS),
    _row("getkeys", getkeys, -3, "2.8.13", "Returns the keys that a command names.", _OF_ARGUMENTS),
    _row(
        "getkeysandflags",
        getkeysandflags,
        -3,
        "7.0.0",
        "Returns the keys of a command and what is done to them.",
        _OF_ARGUMENTS,
    ),
    _row("help", _help, 2, "5.0.0", "Lists the subcommands."),
    _row("info", info, -2, "2.8.13", "Describes commands.", _OF_COMMANDS),
    _row("list", list_, -2, "7.0.0", "Lists the names of commands.", _OF_COMMANDS),
]
_COMMAND: Final = server_row(
    "command", command, -1, "loading stale", "connection", "2.8.13", "Describes all commands.",
    complexity=_OF_COMMANDS,
)  # fmt: skip
_COMMAND.subcommands.update({spec.name.partition("|")[2].upper().encode(): spec for spec in _SUBCOMMANDS})

ROWS: Final = [_COMMAND]
