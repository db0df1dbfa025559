"""`redan ctl get|put|del|scan|show`: reads and writes keys on any node, through the Python gRPC client.

Guarantees: exit codes are 0 success, 1 failure (including a key that `get` does not find and a `put` whose condition is
    false), 2 usage, 4 a table that was cut. Other formats are never cut unless --limit asks for it. A retried write is
    applied once. Arguments are the raw bytes that the shell passed. `-o json` prints one lossless JSON document: bytes
    that are not UTF-8 are in base64, and an `…_encoding` field says so. Tables show such bytes and terminal control
    characters as escapes.
Leaves to the caller: leader discovery and retries (redan_client). grpc is imported only when a command runs.
"""

from __future__ import annotations

import json
import os
import sys
from base64 import b64encode
from collections.abc import Callable, Iterable, Sequence
from itertools import chain, islice
from math import isfinite
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Literal

import click
from click.exceptions import Exit

from kvservice.cli.command_classes import Group, WritingCommand
from kvservice.cli.complaint import complain
from kvservice.cli.connection import Connection, connects, refuse
from kvservice.cli.ctl import OutputFormat, output_option, table
from kvservice.cli.exit_codes import EXIT_FAILURE, EXIT_PARTIAL
from kvservice.cli.help_text import examples
from kvservice.cli.options import PATH, duration_option, option
from kvservice.cli.typed import escapes_option, typed
from kvservice.settings.printable import escaped

if TYPE_CHECKING:
    from redan_client import Client, Entry, RangeEntry


TABLE_ROWS: Final = 1000
"""The default limit of a table, which a person reads, and which is formatted in memory."""
limit_option = option(
    "--limit",
    type=click.IntRange(min=0),
    metavar="N",
    help=f"Show at most N results; 0 for all. Without it, only a table is cut, at {TABLE_ROWS}, with exit code 4.",
)
database_option = option(
    "--database", type=click.IntRange(min=0, max=2**31), metavar="N", default=0, help="Database number."
)
key_timeout_option = duration_option(
    "--timeout", "Total timeout, including retries and waiting for a leader.", default="10s"
)
ValueFormat = Literal["table", "json", "raw"]
value_output_option = option(
    "-o",
    "--output",
    type=click.Choice(["table", "json", "raw"], case_sensitive=False),
    default="table",
    help="Output format; raw prints each value as it is, with a newline.",
)
TTL_SECONDS_MIN: Final = 0.001
TTL_SECONDS_MAX: Final = 315_576_000_000
"""10,000 years: the bound that google.protobuf.Duration sets."""
STEP_KEYS: Final = 10_000
"""Batch size for a prefix that is too large to delete atomically. Other clients are served between batches."""
STEP_FIELDS: Final = 1_000
"""Fields whose TTLs one call reads, so that the request stays small."""
ABSENT: Final = "(none)"
"""What a table shows for a missing value."""

app = Group()


@app.command(epilog=examples("redan ctl get greeting", "redan ctl get user:1 user:2 -o json"))
@click.argument("key", nargs=-1, required=True, metavar="KEY...")
@option("--with-version", is_flag=True, help="Also show each key's version, for any type; `txn` can compare it.")
@escapes_option
@database_option
@value_output_option
@key_timeout_option
@connects
def get(
    connection: Connection,
    key: tuple[str, ...],
    with_version: bool,
    escapes: bool,
    database: int,
    output: ValueFormat,
    timeout: float,
) -> None:
    """Show the string values of keys; exit code 1 if a key has none."""
    keys = [argument_bytes(one, escapes) for one in key]
    if with_version:
        if not with_client(connection, timeout, database, lambda client: _show_with_versions(client, keys, output)):
            raise Exit(EXIT_FAILURE)
        return
    values = with_client(
        connection,
        timeout,
        database,
        lambda client: client.get_many(*keys) if keys[1:] else [client.get(keys[0])],
    )
    if output == "json":
        print(
            json.dumps(
                [{**as_json("key", one), **as_json("value", value)} for one, value in zip(keys, values, strict=True)],
                indent=2,
            )
        )
    elif output == "raw":
        print_raw([values])
    else:
        print(table(("KEY", "VALUE"), [(escaped(one), _cell(value)) for one, value in zip(keys, values, strict=True)]))
    if None in values:
        raise Exit(EXIT_FAILURE)


def _show_with_versions(client: Client, keys: list[bytes], output: str) -> bool:
    """Print keys with their versions and string values, and return whether all of them exist."""
    # Read the versions first. If a value changes in between, a transaction that expects the old version fails safely.
    versions = [client.version(key) for key in keys]
    found = list(zip(keys, versions, client.get_many(*keys), strict=True))
    if output == "json":
        rows = [{**as_json("key", key), "version": version, **as_json("value", value)} for key, version, value in found]
        print(json.dumps(rows, indent=2))
    elif output == "raw":
        print_raw((version, value) for _key, version, value in found)
    else:
        cells = [(escaped(key), str(version), _cell(value)) for key, version, value in found]
        print(table(("KEY", "VERSION", "VALUE"), cells))
    return all(versions)


@app.command(
    cls=WritingCommand,
    epilog=examples("redan ctl put greeting hello --ttl 5m", "redan ctl put logo --file logo.png --if-absent"),
)
@click.argument("key")
@click.argument("value", required=False, metavar="[VALUE]")
@option("--file", type=PATH, metavar="FILE", help="Read the value from a file, - for standard input.")
@duration_option("--ttl", "Expire the key after this time.", least=TTL_SECONDS_MIN, most=TTL_SECONDS_MAX)
@option(
    "--lease",
    type=click.IntRange(min=1),
    metavar="LEASE",
    help="Attach the key to a lease, so that it expires with it.",
)
@option("--if-absent", is_flag=True, help="Only if the key does not exist.")
@option("--if-present", is_flag=True, help="Only if the key exists.")
@escapes_option
@database_option
@output_option
@key_timeout_option
@connects
def put(
    connection: Connection,
    key: str,
    value: str | None,
    file: Path | None,
    ttl: float | None,
    lease: int | None,
    if_absent: bool,
    if_present: bool,
    escapes: bool,
    database: int,
    output: OutputFormat,
    timeout: float,
) -> None:
    """Set a key to a string; exit code 1 if the condition is not met."""
    if (value is None) == (file is None):
        refuse("either a value or --file is needed")
    if if_absent and if_present:
        refuse("--if-absent and --if-present exclude each other")
    if ttl is not None and lease is not None:
        refuse("--ttl and --lease exclude each other")
    name = argument_bytes(key, escapes)
    stored = argument_bytes(value, escapes) if value is not None else read_file(file or Path("-"))
    applied = with_client(
        connection,
        timeout,
        database,
        lambda client: client.set(
            name,
            stored,
            ttl=ttl,
            lease_id=lease,
            condition="if_absent" if if_absent else "if_present" if if_present else "always",
        ),
    )
    if output == "json":
        print(json.dumps({**as_json("key", name), "stored": applied}))
    else:
        print("stored" if applied else "not stored")
    if not applied:
        raise Exit(EXIT_FAILURE)


app.add_command(
    WritingCommand(
        "set",
        callback=put.callback,
        params=put.params,
        help="The same as put.",
        epilog=examples("redan ctl set greeting hello"),
    )
)


@app.command("del", cls=WritingCommand, epilog=examples("redan ctl del greeting", "redan ctl del --prefix cache/"))
@click.argument("key", nargs=-1, metavar="[KEY...]")
@option("--prefix", metavar="PREFIX", help="Remove all keys with this prefix.")
@escapes_option
@database_option
@output_option
@key_timeout_option
@connects
def delete(
    connection: Connection,
    key: tuple[str, ...],
    prefix: str | None,
    escapes: bool,
    database: int,
    output: OutputFormat,
    timeout: float,
) -> None:
    """Remove keys atomically; exit code 0 even if none existed.

    A prefix with more than 100,000 keys is removed in several steps.
    """
    if bool(key) == (prefix is not None):
        refuse("either keys or --prefix is needed")
    if prefix == "":
        refuse("--prefix is empty, which would mean every key; FLUSHDB removes those")
    keys = [argument_bytes(one, escapes) for one in key or [prefix or ""]]
    deleted = with_client(
        connection,
        timeout,
        database,
        lambda client: client.delete(*keys) if key else _delete_prefix(client, keys[0]),
    )
    print(json.dumps({"deleted": deleted}) if output == "json" else f"{deleted} deleted")


@app.command(epilog=examples("redan ctl scan 'user:*' --values"))
@click.argument("match", metavar="[PATTERN]", default="", help="Glob that keys must match, such as 'user:*'.")
@option("--values", is_flag=True, help="Also show string values.")
@limit_option
@database_option
@value_output_option
@key_timeout_option
@connects
def scan(
    connection: Connection,
    match: str,
    values: bool,
    limit: int | None,
    database: int,
    output: ValueFormat,
    timeout: float,
) -> None:
    """List keys."""
    listing = Listing(limit, output)

    def read(client: Client) -> list[Entry]:
        entries = client.scan(os.fsencode(match), with_values=values)
        return listing.with_values(client, listing.cut(entries, "keys"))

    shown = with_client(connection, timeout, database, read)
    if output == "json":
        print(json.dumps([_entry_as_json(entry, values) for entry in shown], indent=2))
    elif output == "raw":
        print_raw_entries(shown, values)
    elif values:
        rows = [(escaped(entry.key), "(too long)" if entry.value_omitted else _cell(entry.value)) for entry in shown]
        print(table(("KEY", "VALUE"), rows))
    else:
        print(table(("KEY",), [(escaped(entry.key),) for entry in shown]))
    listing.end()


@app.command(epilog=examples("redan ctl show queue --limit 10"))
@click.argument("key")
@limit_option
@escapes_option
@database_option
@value_output_option
@key_timeout_option
@connects
def show(
    connection: Connection,
    key: str,
    limit: int | None,
    escapes: bool,
    database: int,
    output: ValueFormat,
    timeout: float,
) -> None:
    """Show the value of a key of any type; exit code 1 if it does not exist."""
    name, listing = argument_bytes(key, escapes), Listing(limit, output)
    kind, headings, elements = with_client(
        connection, timeout, database, lambda client: _content_of(client, name, listing)
    )
    shown = listing.cut(elements, "elements")
    if output == "json":
        columns = [heading.lower() for heading in headings]
        document = [_element_as_json(columns, element) for element in shown]
        print(json.dumps({**as_json("key", name), "type": kind, "elements": document}, indent=2))
    elif output == "raw":
        print_raw(shown)
    else:
        rows = [tuple(repr(part) if isinstance(part, float) else _cell(part) for part in one) for one in shown]
        print(table(headings, rows))
    if kind == "none":
        raise Exit(EXIT_FAILURE)
    listing.end()


class Listing:
    """Decides what a command that lists results leaves out, and reports it."""

    def __init__(self, limit: int | None, output: str) -> None:
        self._is_table = output == "table"
        self._has_own_limit = limit is not None
        self._limit = (TABLE_ROWS if self._is_table else 0) if limit is None else limit
        self._notes: list[str] = []
        self._is_partial = False

    @property
    def count_to_read(self) -> int:
        """One more than is shown, which tells whether there are more; 0 for all."""
        return self._limit and self._limit + 1

    def cut[T](self, results: Iterable[T], noun: str) -> list[T]:
        """Return the results to show."""
        found = [*islice(results, self.count_to_read or None)]
        if 0 < self._limit < len(found):
            found.pop()
            self._notes.append(f"there are more than {self._limit} {noun}; --limit 0 lists all")
            self._is_partial |= not self._has_own_limit
        return found

    def with_values[Listed: (Entry, RangeEntry)](self, client: Client, entries: list[Listed]) -> list[Listed]:
        """Read the values that did not fit into the node's pages, unless they are for a table."""
        if not self._is_table:
            return [
                entry._replace(value=client.get_many(entry.key)[0], value_omitted=False)
                if entry.value_omitted
                else entry
                for entry in entries
            ]
        if any(entry.value_omitted for entry in entries):
            self.omit("some values are too long for a table; -o raw and -o json show them")
        return entries

    def omit(self, note: str) -> None:
        """Record something that is left out although the user has not asked for that."""
        self._notes.append(note)
        self._is_partial = True

    def end(self) -> None:
        """Say what was left out, and exit with EXIT_PARTIAL unless the user has asked for that."""
        for note in self._notes:
            complain(note)
        if self._is_partial:
            raise Exit(EXIT_PARTIAL)


def _delete_prefix(client: Client, prefix: bytes) -> int:
    """Remove all keys with a prefix, atomically unless there are too many."""
    from redan_client import RequestError

    try:
        return client.delete_range(prefix=prefix)
    except RequestError as error:
        if error.reason != "RANGE_TOO_LONG":
            raise
    deleted = 0
    while some := client.delete_range(prefix=prefix, limit=STEP_KEYS):
        deleted += some
    return deleted


def _content_of(client: Client, key: bytes, listing: Listing) -> tuple[str, tuple[str, ...], list[tuple[Any, ...]]]:
    """Return the type of a key, the column headings for that type, and as many elements as the listing reads."""
    kind, count = str(client.execute("TYPE", key)), listing.count_to_read
    match kind:
        case "hash":
            return kind, *_fields_of(client, key, listing)
        case "list":
            return kind, ("VALUE",), [(value,) for value in client.list_range(key, 0, count - 1)]
        case "set":
            return kind, ("MEMBER",), [(member,) for member in islice(client.set_scan(key), count or None)]
        case "zset":
            return kind, ("MEMBER", "SCORE"), [*client.sorted_set_range(key, limit=count)]
        case "stream":
            entries: Any = client.execute("XRANGE", key, "-", "+", *(("COUNT", count) if count else ()))
            fields = [(entry_id, *texts[at : at + 2]) for entry_id, texts in entries for at in range(0, len(texts), 2)]
            return kind, ("ID", "FIELD", "VALUE"), fields
        case "ReJSON-RL":
            return kind, ("VALUE",), [(client.execute("JSON.GET", key),)]
        case "string":
            return kind, ("VALUE",), [(client.get(key),)]
    return kind, ("VALUE",), []


def _fields_of(client: Client, key: bytes, listing: Listing) -> tuple[tuple[str, ...], list[tuple[Any, ...]]]:
    """Return the headings and rows of a hash. If a field expires, they include the TTL in seconds."""
    rows = [*islice(client.hash_scan(key), listing.count_to_read or None)]
    ttls = _ttls_of(client, key, [field for field, _value in rows])
    if ttls is None:
        listing.omit("fields may have TTLs, which are not shown, because the user may not run HPTTL")
    if ttls is None or not any(ttl is not None and isfinite(ttl) for ttl in ttls):
        return ("FIELD", "VALUE"), [*rows]
    return ("FIELD", "VALUE", "TTL"), [(*row, ttl) for row, ttl in zip(rows, ttls, strict=True) if ttl is not None]


def _ttls_of(client: Client, key: bytes, fields: list[bytes]) -> list[float | None] | None:
    """Return the TTLs of fields, or None if the user may not read them."""
    from redan_client import RedanError

    try:
        steps = range(0, len(fields), STEP_FIELDS)
        return [ttl for at in steps for ttl in client.hash_ttl(key, *fields[at : at + STEP_FIELDS])]
    except RedanError as error:
        if error.code == "PERMISSION_DENIED":
            return None
        raise


def _element_as_json(columns: Sequence[str], element: Sequence[bytes | float | None]) -> dict[str, Any]:
    fields: dict[str, Any] = {}
    for column, part in zip(columns, element, strict=True):
        # JSON has no infinite numbers.
        fields |= {column: part if isfinite(part) else str(part)} if isinstance(part, float) else as_json(column, part)
    return fields


def as_json(name: str, content: bytes | None) -> dict[str, str | None]:
    """Return bytes as two JSON fields: the text, and its encoding (utf-8 or base64)."""
    if content is None:
        return {name: None, f"{name}_encoding": None}
    try:
        return {name: content.decode("utf-8"), f"{name}_encoding": "utf-8"}
    except UnicodeDecodeError:
        return {name: b64encode(content).decode("ascii"), f"{name}_encoding": "base64"}


def print_raw(rows: Iterable[Iterable[bytes | float | None]]) -> None:
    """Print each cell unchanged and followed by a newline, and a missing one as an empty line, as redis-cli does."""
    for cell in chain.from_iterable(rows):
        sys.stdout.buffer.writelines((str(cell).encode() if isinstance(cell, (int, float)) else cell or b"", b"\n"))
    sys.stdout.buffer.flush()


def print_raw_entries(entries: Sequence[Entry | RangeEntry], with_values: bool) -> None:
    """Print keys, each followed by its value if asked."""
    print_raw((entry.key, entry.value) if with_values else (entry.key,) for entry in entries)


def _cell(value: bytes | None) -> str:
    return ABSENT if value is None else escaped(value)


def _entry_as_json(entry: Entry, with_value: bool) -> dict[str, Any]:
    shown: dict[str, Any] = dict(as_json("key", entry.key))
    if with_value:
        shown |= as_json("value", entry.value)
        shown["value_omitted"] = entry.value_omitted
    return shown


def with_client[T](
    connection: Connection,
    timeout_seconds: float,
    database: int,
    call: Callable[[Client], T],
    *,
    follows_restore: bool = False,
) -> T:
    """Run a call with a connected client and return its result. If the call fails, print the error and exit."""
    from redan_client import RedanError

    with connection.client(timeout_seconds, database, follows_restore=follows_restore) as client:
        try:
            return call(client)
        except RedanError as error:
            where = "" if error.reason else f"{', '.join(connection.endpoints)}: {error.code}: "
            complain(f"{where}{error}")
            raise Exit(EXIT_FAILURE) from error


def read_file(file: Path) -> bytes:
    """Return the content of a file, or of standard input for `-`."""
    try:
        return sys.stdin.buffer.read() if str(file) == "-" else file.read_bytes()
    except OSError as error:
        refuse(f"{file} cannot be read: {error}")


def argument_bytes(text: str, escapes: bool) -> bytes:
    """Return the bytes of an argument, or exit with a usage error if it has an invalid escape."""
    try:
        return typed(text, escapes)
    except ValueError as error:
        refuse(str(error))
