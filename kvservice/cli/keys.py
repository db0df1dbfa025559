"""`redan ctl get|put|del|scan|show`: keys from the command line, over the gRPC plane of any node, by the Python client.

Guarantees: exit codes 0 done, 1 not done (also: a key that get does not find, a put whose condition does not hold), 2
usage. A write that was repeated runs once. Arguments are bytes as the shell gave them. What `-o json` prints is one
JSON document that loses nothing: what is not UTF-8 is in base64, and a field beside it says so. A table shows such
bytes, and what would move the cursor, as escapes.
Leaves to the caller: finding the leader, repeating (redan_client). grpc is imported when a command runs.
"""

from __future__ import annotations

import json
import os
import sys
from base64 import b64encode
from collections.abc import Callable, Sequence
from itertools import islice
from math import isfinite
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Final, TypeVar

import typer

from kvservice.cli.complaint import complain
from kvservice.cli.connection import Connection, connects, refuse
from kvservice.cli.ctl import Output, app, table
from kvservice.cli.help_text import examples
from kvservice.cli.settings import EXIT_FAILURE
from kvservice.cli.typed import Escapes, typed
from kvservice.settings.printable import printable

if TYPE_CHECKING:
    from redan_client import Client, Entry

__all__ = ["app"]

T = TypeVar("T")
_LATIN: Final = {code: f"\\u{code:04x}" for code in (*range(0x80, 0xA1), 0xAD)}
"""Escapes of characters that cannot be printed and whose code would look like that of a byte."""
Database = Annotated[int, typer.Option("--database", metavar="N", min=0, max=2**31, help="Number of the database.")]
KeyTimeout = Annotated[
    float, typer.Option("--timeout", metavar="SECONDS", min=0.1, max=3600, help="For all attempts, and for a leader.")
]
Keys = Annotated[list[str], typer.Argument(metavar="KEY...", show_default=False)]
KeysOrNone = Annotated[list[str] | None, typer.Argument(metavar="[KEY...]", show_default=False)]
TTL_SECONDS_MIN: Final = 0.001
TTL_SECONDS_MAX: Final = 315_576_000_000
"""10,000 years: the bound that google.protobuf.Duration sets."""
STEP_KEYS: Final = 10_000
"""Where not all keys can be removed in one step, steps are short: others are served between them."""
ABSENT: Final = "(none)"
"""What a table has in the place of a value that is not there."""


@app.command(epilog=examples("redan ctl get greeting", "redan ctl get user:1 user:2 -o json"))
@connects
def get(
    connection: Connection,
    key: Keys,
    with_version: Annotated[
        bool, typer.Option("--with-version", help="Show versions too, of keys of any type; `txn` compares them.")
    ] = False,
    escapes: Escapes = False,
    database: Database = 0,
    output: Output = "table",
    timeout: KeyTimeout = 10.0,
) -> None:
    """Show the strings at keys; exit code 1 if one has none."""
    keys = [meant(one, escapes) for one in key]
    if with_version:
        if not with_client(connection, timeout, database, lambda client: _show_with_versions(client, keys, output)):
            raise typer.Exit(EXIT_FAILURE)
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
    else:
        print(
            table(("KEY", "VALUE"), [(escaped(one), escaped(value)) for one, value in zip(keys, values, strict=True)])
        )
    if None in values:
        raise typer.Exit(EXIT_FAILURE)


def _show_with_versions(client: Client, keys: list[bytes], output: str) -> bool:
    """Print keys with their versions and strings; tell whether all exist."""
    # Versions are read first, so a transaction that expects them fails if a string that is shown is newer.
    versions = [client.version(key) for key in keys]
    found = list(zip(keys, versions, client.get_many(*keys), strict=True))
    if output == "json":
        rows = [{**as_json("key", key), "version": version, **as_json("value", value)} for key, version, value in found]
        print(json.dumps(rows, indent=2))
    else:
        cells = [(escaped(key), str(version), escaped(value)) for key, version, value in found]
        print(table(("KEY", "VERSION", "VALUE"), cells))
    return all(versions)


@app.command(epilog=examples("redan ctl put greeting hello --ttl 60", "redan ctl put logo --file logo.png --if-absent"))
@connects
def put(
    connection: Connection,
    key: Annotated[str, typer.Argument(metavar="KEY", show_default=False)],
    value: Annotated[str | None, typer.Argument(metavar="[VALUE]", show_default=False)] = None,
    file: Annotated[
        Path | None, typer.Option("--file", metavar="FILE", help="Take the value from a file, - for standard input.")
    ] = None,
    ttl: Annotated[
        float | None, typer.Option("--ttl", metavar="SECONDS", help="Let the key expire after this; 0.001 at least.")
    ] = None,
    lease: Annotated[
        int | None, typer.Option("--lease", metavar="LEASE", min=1, help="Let the key live as long as a lease.")
    ] = None,
    if_absent: Annotated[bool, typer.Option("--if-absent", help="Only if the key does not exist.")] = False,
    if_present: Annotated[bool, typer.Option("--if-present", help="Only if the key exists.")] = False,
    escapes: Escapes = False,
    database: Database = 0,
    output: Output = "table",
    timeout: KeyTimeout = 10.0,
) -> None:
    """Store a string at a key; exit code 1 if the condition does not hold."""
    if (value is None) == (file is None):
        refuse("either a value or --file is needed")
    if if_absent and if_present:
        refuse("--if-absent and --if-present exclude each other")
    if ttl is not None and lease is not None:
        refuse("--ttl and --lease exclude each other")
    if ttl is not None and not TTL_SECONDS_MIN <= ttl <= TTL_SECONDS_MAX:
        refuse(f"--ttl is {ttl:g}, and has to be from {TTL_SECONDS_MIN} to {TTL_SECONDS_MAX} seconds (10,000 years)")
    name = meant(key, escapes)
    stored = meant(value, escapes) if value is not None else read_file(file or Path("-"))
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
        raise typer.Exit(EXIT_FAILURE)


@app.command("del", epilog=examples("redan ctl del greeting", "redan ctl del --prefix cache/"))
@connects
def delete(
    connection: Connection,
    key: KeysOrNone = None,
    prefix: Annotated[
        str | None,
        typer.Option("--prefix", metavar="PREFIX", help="Remove all keys that begin so.", show_default=False),
    ] = None,
    escapes: Escapes = False,
    database: Database = 0,
    output: Output = "table",
    timeout: KeyTimeout = 10.0,
) -> None:
    """Remove keys, all in one step; exit code 0 also if there were none.

    More than 100,000 keys with a prefix go in several steps.
    """
    if bool(key) == (prefix is not None):
        refuse("either keys or --prefix is needed")
    if prefix == "":
        refuse("--prefix is empty, which would mean every key; FLUSHDB removes those")
    keys = [meant(one, escapes) for one in key or [prefix or ""]]
    deleted = with_client(
        connection,
        timeout,
        database,
        lambda client: client.delete(*keys) if key else _delete_prefix(client, keys[0]),
    )
    print(json.dumps({"deleted": deleted}) if output == "json" else f"{deleted} deleted")


@app.command(epilog=examples("redan ctl scan 'user:*' --values"))
@connects
def scan(
    connection: Connection,
    match: Annotated[
        str,
        typer.Argument(metavar="[PATTERN]", help="Glob that keys must match, such as 'user:*'.", show_default=False),
    ] = "",
    values: Annotated[bool, typer.Option("--values", help="Show the strings too.")] = False,
    limit: Annotated[int, typer.Option("--limit", metavar="N", min=0, help="At most so many keys; 0 for all.")] = 1000,
    database: Database = 0,
    output: Output = "table",
    timeout: KeyTimeout = 10.0,
) -> None:
    """List keys."""

    def read(client: Client) -> list[Entry]:
        entries = client.scan(os.fsencode(match), with_values=values)
        return list(islice(entries, limit + 1) if limit else entries)

    found = with_client(connection, timeout, database, read)
    shown = found[:limit] if limit else found
    if output == "json":
        print(json.dumps([_entry_as_json(entry, values) for entry in shown], indent=2))
    elif values:
        rows = [(escaped(entry.key), "(too long)" if entry.value_omitted else escaped(entry.value)) for entry in shown]
        print(table(("KEY", "VALUE"), rows))
    else:
        print(table(("KEY",), [(escaped(entry.key),) for entry in shown]))
    if len(found) > len(shown):
        complain(f"there are more than {limit} keys; --limit 0 lists all")


@app.command(epilog=examples("redan ctl show queue --limit 10"))
@connects
def show(
    connection: Connection,
    key: Annotated[str, typer.Argument(metavar="KEY", show_default=False)],
    limit: Annotated[
        int, typer.Option("--limit", metavar="N", min=0, help="At most so many elements; 0 for all.")
    ] = 1000,
    escapes: Escapes = False,
    database: Database = 0,
    output: Output = "table",
    timeout: KeyTimeout = 10.0,
) -> None:
    """Show what a key holds: a string, hash, list, set, sorted set or stream; exit code 1 if it does not exist."""
    name = meant(key, escapes)
    kind, headings, elements = with_client(
        connection, timeout, database, lambda client: _content_of(client, name, limit + 1 if limit else 0)
    )
    shown = elements[:limit] if limit else elements
    if output == "json":
        columns = [heading.lower() for heading in headings]
        told = [_element_as_json(columns, element) for element in shown]
        print(json.dumps({**as_json("key", name), "type": kind, "elements": told}, indent=2))
    else:
        rows = [tuple(repr(part) if isinstance(part, float) else escaped(part) for part in one) for one in shown]
        print(table(headings, rows))
    if kind == "none":
        raise typer.Exit(EXIT_FAILURE)
    if len(elements) > len(shown):
        complain(f"there are more than {limit} elements; --limit 0 shows all")


def _delete_prefix(client: Client, prefix: bytes) -> int:
    """Remove all keys with a prefix: in one step if there are not too many for that."""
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


def _content_of(client: Client, key: bytes, count: int) -> tuple[str, tuple[str, ...], list[tuple[Any, ...]]]:
    """Return the type of a key, what its elements consist of, and up to ``count`` of them, all for 0."""
    kind = str(client.execute("TYPE", key))
    match kind:
        case "hash":
            return kind, ("FIELD", "VALUE"), [*islice(client.hash_scan(key), count or None)]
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
        case "string":
            return kind, ("VALUE",), [(client.get(key),)]
    return kind, ("VALUE",), []


def _element_as_json(columns: Sequence[str], element: Sequence[bytes | float | None]) -> dict[str, Any]:
    told: dict[str, Any] = {}
    for column, part in zip(columns, element, strict=True):
        # JSON has no infinite numbers.
        told |= {column: part if isfinite(part) else str(part)} if isinstance(part, float) else as_json(column, part)
    return told


def as_json(name: str, content: bytes | None) -> dict[str, str | None]:
    """Return bytes as two fields: text, and the encoding that makes bytes of it again."""
    if content is None:
        return {name: None, f"{name}_encoding": None}
    try:
        return {name: content.decode("utf-8"), f"{name}_encoding": "utf-8"}
    except UnicodeDecodeError:
        return {name: b64encode(content).decode("ascii"), f"{name}_encoding": "base64"}


def escaped(content: bytes | None) -> str:
    r"""Return bytes for a line of a table: printable text as it is, a backslash twice, all else as \n or \xff."""
    if content is None:
        return ABSENT
    return printable(content.replace(b"\\", b"\\\\").decode("utf-8", "backslashreplace").translate(_LATIN))


def _entry_as_json(entry: Entry, with_value: bool) -> dict[str, Any]:
    shown: dict[str, Any] = dict(as_json("key", entry.key))
    if with_value:
        shown |= as_json("value", entry.value)
        shown["value_omitted"] = entry.value_omitted
    return shown


def with_client(
    connection: Connection,
    timeout_seconds: float,
    database: int,
    call: Callable[[Client], T],
) -> T:
    """Return what a call returns; print why it failed and end if it does."""
    from redan_client import RedanError

    with connection.client(timeout_seconds, database) as client:
        try:
            return call(client)
        except RedanError as error:
            where = "" if error.reason else f"{', '.join(connection.endpoints)}: {error.code}: "
            complain(f"{where}{error}")
            raise typer.Exit(EXIT_FAILURE) from error


def read_file(file: Path) -> bytes:
    try:
        return sys.stdin.buffer.read() if str(file) == "-" else file.read_bytes()
    except OSError as error:
        refuse(f"{file} cannot be read: {error}")


def meant(text: str, escapes: bool) -> bytes:
    """Return the bytes that an argument stands for; end with the exit code for usage if it has a wrong escape."""
    try:
        return typed(text, escapes)
    except ValueError as error:
        refuse(str(error))
