"""The commands that create, change and drop indexes and their aliases. They change only definitions.

As in Redis, an index covers database 0, and a flush of that database drops all indexes.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from operator import methodcaller
from typing import Final

from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.generic.keys import remove_keys
from kvservice.errors import NoPermission, NotWithShards, RequestError, SearchError
from kvservice.keyspace.database import Database
from kvservice.keyspace.pausing import each_of, pause
from kvservice.protocol.auditing import AUDITED
from kvservice.protocol.reply import OK, Reply, SetReply, Status
from kvservice.protocol.scopes import Scope, without_scope
from kvservice.protocol.table import Args
from kvservice.search.arguments import shown
from kvservice.search.definitions import Definition, altered, parse_definition
from kvservice.search.field_values import InvalidValueError, UnreadableError
from kvservice.search.rows import Schema
from kvservice.search.work import Work
from kvservice.state_machine.behaviour_levels import INDEXES_SHARE_A_BUDGET
from kvservice.state_machine.context import Context
from kvservice.state_machine.tables.indexes import IndexTable, Meaning, Usage
from kvservice.state_machine.tables.shards import ShardTable
from kvservice.structures import Document, ExpiringHash, Hash, SortedSet

USAGE_MAX: Final = Usage(fields=32_768, prefixes=8192, tokens=256 * 1024, encoded_bytes=8 << 20)
"""Bounds the memory that indexes take without any row, outside ``maxmemory``: about 3 KB for a field, and up to 300
bytes for a token. It applies from level 7 on, and allows whatever the earlier limits did."""
INDEXES_MAX: Final = 4096
ALIASES_MAX: Final = 4096
LEVEL_6_INDEXES_MAX: Final = 128
LEVEL_6_ALIASES_MAX: Final = 1024
PARSED_BYTES_MAX: Final = 256 * 1024
"""The paths and stop words of all indexes, below level 7."""
OVERLAP_MAX: Final = 16
"""A write notes its key once for each prefix that it has, and a command with thousands of keys does not pause."""
NAME_BYTES_MAX: Final = 1024
DELETED_KEYS_MAX: Final = 100_000
DELETION_UNITS_MAX: Final = 5_000_000
"""With DD, every node reads each key to see whether it is in the index. This much work takes a few seconds.
Changing any of these limits, or the costs in search/rows, needs a new feature level."""
DELETE_YOURSELF: Final = "drop the index without DD, and delete its keys with SCAN and UNLINK"

command = CommandGroup("search")


def find(ctx: Context, name: bytes, scope: Scope, if_missing: str = "") -> tuple[bytes, Definition]:
    """Return the own name and the definition of an index, if the user may access all its keys. Raise RequestError."""
    table = ctx.tables.of(IndexTable)
    definition = table.find(name)
    if definition is None:
        raise SearchError(if_missing or f"{shown(name)}: no such index")
    return table.aliases.get(name, name), _allowed(definition, scope)


def status_of(text: bytes | str) -> Reply:
    """Return a name as a simple string, as Redis does, unless only a bulk string can hold it."""
    text = text.encode() if isinstance(text, str) else text
    return Status(text) if text.isascii() and text.decode().isprintable() else text


def _allowed(definition: Definition, scope: Scope) -> Definition:
    if not all(prefix.startswith(scope) for prefix in definition.prefixes):
        raise NoPermission("User does not have the required permissions to query the index")
    return definition


def _check_new_name(name: bytes, count: int, count_max: int, plural: str) -> None:
    if len(name) > NAME_BYTES_MAX:
        raise RequestError(f"the names of {plural} may have at most {NAME_BYTES_MAX} bytes")
    if count >= count_max:
        raise RequestError(f"there may be at most {count_max} {plural}")


def _store(ctx: Context, name: bytes, meaning: Meaning) -> None:
    """Store a definition or an alias, if it keeps to the limits for all of them together."""
    table = ctx.tables.of(IndexTable)
    if ctx.tables.level >= INDEXES_SHARE_A_BUDGET:
        _check_usage(table.usage_with(name, meaning))
    elif isinstance(meaning, Definition):
        _check_parsed_bytes((table.definitions | {name: meaning}).values())
    if isinstance(meaning, Definition) and name not in table.definitions:
        _check_overlap(table, meaning.prefixes)
    table.put(name, meaning)


def _check_usage(usage: Usage) -> None:
    for count, count_max, plural in (
        (usage.fields, USAGE_MAX.fields, "fields"),
        (usage.prefixes, USAGE_MAX.prefixes, "prefixes"),
        (usage.tokens, USAGE_MAX.tokens, "words and other characters in their paths and stop words"),
        (usage.encoded_bytes, USAGE_MAX.encoded_bytes, "bytes in their names, definitions and aliases"),
    ):
        if count > count_max:
            raise RequestError(f"all indexes together may have at most {count_max} {plural}")


def _check_parsed_bytes(definitions: Iterable[Definition]) -> None:
    if sum(sum(map(len, definition.parsed_texts())) for definition in definitions) > PARSED_BYTES_MAX:
        raise RequestError(f"the paths and stop words of all indexes may have at most {PARSED_BYTES_MAX} bytes")


def _check_overlap(table: IndexTable, added: tuple[bytes, ...]) -> None:
    """Raise RequestError if some more prefixes would let too many match one key."""
    # Two prefixes can match the same key only if one begins with the other.
    related: set[bytes] = set()
    for prefix in added:
        related.update(filter(prefix.startswith, table.prefix_counts))
        related.update(filter(methodcaller("startswith", prefix), table.prefix_counts))
        pause()
    present = [prefix for prefix in related for _ in range(table.prefix_counts[prefix])]
    # In sorted order, a prefix comes after all those with which it begins.
    matching: list[bytes] = []
    for prefix in each_of(sorted([*present, *added])):
        matching = [*filter(prefix.startswith, matching), prefix]
        if len(matching) > OVERLAP_MAX:
            raise RequestError(f"at most {OVERLAP_MAX} prefixes of indexes may match one key; use a narrower PREFIX")


@command("ft.create index [option+] SCHEMA field field-option+", "write denyoom", since="8.0.0", audit=AUDITED)
def create(ctx: Context, args: Args) -> Reply:
    """Creates an index on the hashes or documents whose keys have given prefixes."""
    name, scope = without_scope(args[1])
    table = ctx.tables.of(IndexTable)
    if ctx.tables.of(ShardTable).plan is not None:
        raise NotWithShards("indexes need a single shard, and this cluster is prepared for several")
    if ctx.db.index:
        raise SearchError("Cannot create index on db != 0")
    if table.find(name) is not None:
        raise SearchError("Index already exists")
    count_max = INDEXES_MAX if ctx.tables.level >= INDEXES_SHARE_A_BUDGET else LEVEL_6_INDEXES_MAX
    _check_new_name(name, len(table.definitions), count_max, "indexes")
    _store(ctx, name, _allowed(parse_definition(args[2:]), scope))
    return OK


@command("ft.alter index SCHEMA ADD field+", "write denyoom", since="8.0.0", audit=AUDITED)
def alter(ctx: Context, args: Args) -> Reply:
    """Adds fields to an index, which every node then builds anew."""
    name, definition = find(ctx, *without_scope(args[1]))
    _store(ctx, name, altered(definition, args[2:]))
    return OK


@command(
    "ft.dropindex index [DD]", "write", since="8.0.0", categories="search dangerous",
    complexity="O(N) with DD, where N is the number of keys",
    audit=AUDITED,
)  # fmt: skip
def drop(ctx: Context, args: Args) -> Reply:
    """Drops an index and its aliases, and with DD also deletes the keys that are in it."""
    # Without DD, redis-py 4 and 5 send an empty argument.
    if len(args) > 3 or (len(args) == 3 and args[2].upper() not in (b"DD", b"")):
        raise SearchError(f"Unknown argument `{shown(args[-1])}`")
    name, definition = find(ctx, *without_scope(args[1]), "Unknown Index name")
    if any(args[2:]):
        if not ctx.applying:
            raise RequestError("FT.DROPINDEX with DD is not supported in or beside a script; send it by itself")
        keys = _keys_in(ctx.databases[0], definition)
        selected, ctx.db = ctx.db, ctx.databases[0]
        remove_keys(ctx, [b"DEL", *keys])
        ctx.db = selected
    table = ctx.tables.of(IndexTable)
    aliases = [alias for alias, target in table.aliases.items() if target == name]
    for dropped in [name, *aliases]:
        table.put(dropped, None)
    return OK


def _keys_in(db: Database, definition: Definition) -> list[bytes]:
    """Return the keys of an index in order. The content is not used, because nodes have different parts of it."""

    def check(units: int) -> None:
        if units > DELETION_UNITS_MAX:
            raise SearchError(f"The keys of this index are too large for DD; {DELETE_YOURSELF}")

    schema, work = Schema(definition), Work(check)
    candidates = SortedSet()
    for key in each_of(db.table):
        if key.startswith(definition.prefixes) and type(db.get(key)) in schema.types:
            candidates.put(key, 0.0)
            if len(candidates) > DELETED_KEYS_MAX:
                raise RequestError(f"DD deletes at most {DELETED_KEYS_MAX} keys; {DELETE_YOURSELF}")
    keys = []
    for key in candidates.names(0, len(candidates)):
        value = db.get(key)
        assert isinstance(value, Document | Hash | ExpiringHash)
        # A key with an invalid value is not in the index. One that is only too large to read belongs to it.
        with suppress(InvalidValueError):
            with suppress(UnreadableError):
                for _values in schema.values_of(value, db.is_expired, work):
                    pass
            keys.append(key)
    check(work.units)
    return keys


@command("ft._list", "readonly", since="8.0.0")
def list_indexes(ctx: Context, _args: Args) -> Reply:
    """Returns the names of all indexes."""
    return SetReply(map(status_of, sorted(ctx.tables.of(IndexTable).definitions)))


@command("ft.aliasadd alias index", "write denyoom", since="8.0.0", audit=AUDITED)
def add_alias(ctx: Context, args: Args) -> Reply:
    """Gives an index another name."""
    if without_scope(args[1])[0] in ctx.tables.of(IndexTable).aliases:
        raise SearchError("Alias already exists")
    return update_alias(ctx, args)


@command("ft.aliasupdate alias index", "write denyoom", since="8.0.0", audit=AUDITED)
def update_alias(ctx: Context, args: Args) -> Reply:
    """Gives an index another name, and takes that name from the index that had it."""
    alias, scope = without_scope(args[1])
    table = ctx.tables.of(IndexTable)
    name, _definition = find(ctx, bytes(args[2]), scope)
    if alias in table.definitions:
        raise SearchError("Alias conflicts with an existing index name")
    if alias in table.aliases:
        find(ctx, alias, scope)
    else:
        count_max = ALIASES_MAX if ctx.tables.level >= INDEXES_SHARE_A_BUDGET else LEVEL_6_ALIASES_MAX
        _check_new_name(alias, len(table.aliases), count_max, "aliases")
    _store(ctx, alias, name)
    return OK


@command("ft.aliasdel alias", "write", since="8.0.0", audit=AUDITED)
def delete_alias(ctx: Context, args: Args) -> Reply:
    """Removes an alias."""
    alias, scope = without_scope(args[1])
    table = ctx.tables.of(IndexTable)
    if alias not in table.aliases:
        raise SearchError("Alias does not exist")
    find(ctx, alias, scope)
    table.put(alias, None)
    return OK
