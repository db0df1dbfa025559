"""The gRPC API's Txn in the log: comparisons, the commands to run if all hold, and those to run otherwise.

In the log: REDAN.TXN <number of comparisons> {<word> <key> <text>}… <number of commands if they hold> {<n> <n
arguments>}…, one RESP array; the remaining commands run if a comparison fails. As with EXEC there are
REDAN.TXN.GROWING, REDAN.TXN.READING and REDAN.TXN.SCRIPTED.

Guarantees: those of EXEC (commands/internal/transactions). The reply is 1 or 0, for whether all comparisons held, and
the replies of the commands.
Leaves to the caller: checking that the commands are allowed in a transaction (grpc/txn).
Reference: etcd's Txn.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from hashlib import sha256
from operator import eq, gt, lt, ne
from typing import Any, Final, NamedTuple

from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.base.lookup import raw_of
from kvservice.commands.base.nested import Several, Variants, commands_from, transaction_fields
from kvservice.commands.internal.versions import has_version
from kvservice.keyspace.values import STRING_TYPES
from kvservice.protocol.long_reply import LongReply
from kvservice.protocol.reply import Reply
from kvservice.protocol.returned_data import has_short_replies, needs_entry
from kvservice.protocol.table import Args, CommandSpec, CommandTable
from kvservice.state_machine.behaviour_levels import REPLIES_ARE_HELD_FOR_RETRIES
from kvservice.state_machine.context import Context
from kvservice.state_machine.slot_check import with_home
from kvservice.state_machine.tables.leases import LeaseTable

TXN: Final = Variants(b"REDAN.TXN")
GROWING: Final = TXN.growing
COMPARISONS_AT: Final = 2
PRESENT: Final = b"+"
ABSENT: Final = b"-"
EQUAL: Final = b"="
OTHER: Final = b"!"
GREATER: Final = b">"
LESS: Final = b"<"
HELD: Final = b"#"
"""The key is the name of a lock, and the text is its fencing token."""
VERSION: Final = b"v"
OTHER_VERSION: Final = b"!v"
"""With these two the text is a version (state_machine/tables/versions)."""
DIGEST: Final = b"~"
"""Compares the digest of a read's reply. The text is the digest, the command and its argument, space-separated."""
DIGEST_DIGITS: Final = 32
OPERATORS: Final[dict[bytes, Callable[[bytes, bytes], bool]]] = {EQUAL: eq, OTHER: ne, GREATER: gt, LESS: lt}

command = CommandGroup()


class Comparison(NamedTuple):
    """One condition on a key."""

    word: bytes
    key: bytes
    text: bytes = b""


def digest_of(value: bytes | float) -> str:
    """Return the digest of a string or a score. Adding 0.0 gives the scores -0 and 0 the same one."""
    return sha256(repr(value + 0.0).encode() if isinstance(value, float) else value).hexdigest()[:DIGEST_DIGITS]


def has_digest(read: Args, digest: str | None) -> Comparison:
    """Return a comparison: a read such as GET or HGET finds a value with this digest, or no value for None."""
    name, key, *argument = read
    return Comparison(DIGEST, key, b" ".join([(digest or "").encode(), name, *argument]))


def _digest_and_read(key: bytes, text: bytes) -> tuple[str, Args]:
    digest, name, *argument = text.split(b" ", 2)
    return digest.decode(), [name, key, *argument]


def composed(
    comparisons: Sequence[Comparison],
    specs: Sequence[CommandSpec],
    if_so: Sequence[Args],
    if_not: Sequence[Args],
    level: int = 0,
) -> Args:
    """Return the REDAN.TXN that runs ``if_so`` or ``if_not``; ``specs`` are the specs of both.

    A caller whose commands may have long replies gives the feature level. Below 9 they do not run on a draft, because a
    leader of 0.7.0 would take the retry in one form for another command than the first attempt in the other.
    """
    name, count = TXN.name_for(set(specs)), len(if_so)
    may_draft = level >= REPLIES_ARE_HELD_FOR_RETRIES and name in (TXN.writing, TXN.growing) and not needs_entry(specs)
    if may_draft and not (has_short_replies(specs[:count], if_so) and has_short_replies(specs[count:], if_not)):
        name = TXN.scripted
    args = [name, b"%d" % len(comparisons)]
    for comparison in comparisons:
        args += comparison
    args.append(b"%d" % len(if_so))
    for command in (*if_so, *if_not):
        args.append(b"%d" % len(command))
        args += command
    return args


def _commands_at(args: Args) -> int:
    """Return the position after the comparisons."""
    return COMPARISONS_AT + 3 * int(args[1])


def commands_in(args: Args) -> list[Args]:
    """Return the commands of both branches."""
    return commands_from(args, _commands_at(args) + 1)


def holds(context: Context, word: bytes, key: bytes, text: bytes) -> bool:
    """Return whether a comparison holds."""
    if word == HELD:
        held = context.tables.of(LeaseTable).holder(key, context.clock.has_reached)
        return held is not None and held.token == int(text)
    if word in (VERSION, OTHER_VERSION):
        return has_version(context, key, int(text)) == (word == VERSION)
    if word == DIGEST:
        digest, read = _digest_and_read(key, text)
        found = context.call(read)
        return digest_of(found) == digest if isinstance(found, (bytes, float)) else found is None and not digest
    value = context.db.get(key)
    if word in (PRESENT, ABSENT):
        return (value is None) == (word == ABSENT)
    stored = bytes(raw_of(value)[: len(text) + 1]) if type(value) in STRING_TYPES else None
    return word == OTHER if stored is None else OPERATORS[word](stored, text)


def _chosen(context: Context, args: Args) -> tuple[bool, list[Args]]:
    """Return whether all comparisons hold, and the commands of the branch that this selects."""
    at = _commands_at(args)
    is_so = all(holds(context, *args[start : start + 3]) for start in range(COMPARISONS_AT, at, 3))
    commands, count = commands_from(args, at + 1), int(args[at])
    return is_so, commands[:count] if is_so else commands[count:]


def run(context: Context, args: Args) -> Reply:
    """Evaluate the comparisons, and run the selected branch."""
    is_so, commands = _chosen(context, args)
    return [int(is_so), context.call_all(commands)]


def start(context: Context, args: Args) -> Reply:
    """Like ``run``, but long reads only copy their collections."""
    is_so, commands = _chosen(context, args)
    reply = context.start_all(commands)
    if type(reply) is not LongReply:
        return [int(is_so), reply]
    reply.cursor = int(is_so)
    return reply


def run_scripted(context: Context, args: Args) -> Several:
    """Return the commands to run one by one, because one of them runs Lua, or their replies may not fit."""
    is_so, commands = _chosen(context, args)
    replies: list[Reply] = []
    return Several(commands, replies, [int(is_so), replies], [])


def compared_keys(args: Args) -> Sequence[bytes]:
    """Return the keys that are compared, without the names of locks."""
    end = _commands_at(args)
    words, keys = args[COMPARISONS_AT:end:3], args[COMPARISONS_AT + 1 : end : 3]
    return keys if HELD not in words else [key for word, key in zip(words, keys, strict=True) if word != HELD]


def compared_reads(args: Args) -> list[Args]:
    """Return the reads that are equivalent to the comparisons, for ACL checks."""
    comparisons = (args[start : start + 3] for start in range(COMPARISONS_AT, _commands_at(args), 3))
    return [
        _digest_and_read(key, text)[1] if word == DIGEST else [b"GET", key]
        for word, key, text in comparisons
        if word != HELD
    ]


def _shown_as(args: Args) -> list[Args]:
    """Return the comparisons and both branches, because MONITOR shows a command before it runs."""
    at = _commands_at(args)
    comparisons = [[b"REDAN.IF", args[each + 1], args[each], args[each + 2]] for each in range(COMPARISONS_AT, at, 3)]
    commands, count = commands_in(args), int(args[at])
    if count < len(commands):
        commands.insert(count, [b"REDAN.ELSE"])
    return [[b"MULTI"], *comparisons, *commands, [b"EXEC"]]


@command.derived
def _specs(table: CommandTable) -> Iterable[CommandSpec]:
    fields: dict[str, Any] = transaction_fields(table, commands_in, compared_keys) | {"shown_as": _shown_as}
    fields["changes"] = lambda args: table.changed_keys(commands_in(args))
    keys_of = fields.pop("slot_keys")

    def slot_keys(args: Args) -> Sequence[bytes]:
        keys: Sequence[bytes] = keys_of(args)
        return with_home(keys) if HELD in args[COMPARISONS_AT : _commands_at(args) : 3] else keys

    return TXN.specs(run, run_scripted, -2, start, slot_keys=slot_keys, **fields).values()
