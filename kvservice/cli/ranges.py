"""`redan ctl range`: lists keys in byte order from any node, through the Python gRPC client.

Guarantees: the same as kvservice.cli.keys, which also says what is left to the caller.
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Annotated, Any

import typer

from kvservice.cli.app import App
from kvservice.cli.connection import Connection, connects, refuse
from kvservice.cli.ctl import table
from kvservice.cli.help_text import examples
from kvservice.cli.keys import (
    Database,
    KeyTimeout,
    Limit,
    Listing,
    ValueOutput,
    argument_bytes,
    as_json,
    print_raw_entries,
    with_client,
)
from kvservice.cli.typed import Escapes
from kvservice.settings.printable import escaped, printable

if TYPE_CHECKING:
    from redan_client import Client, RangeEntry


From = Annotated[str | None, typer.Option("--from", metavar="KEY", help="Range start, inclusive.", show_default=False)]
To = Annotated[str | None, typer.Option("--to", metavar="KEY", help="Range end, exclusive.", show_default=False)]

app = App()


@app.command("range", epilog=examples("redan ctl range config/", "redan ctl range --from a --to m --keys-only"))
@connects
def range_(
    connection: Connection,
    prefix: Annotated[
        str | None,
        typer.Argument(metavar="PREFIX", help="Key prefix; by default all keys.", show_default=False),
    ] = None,
    start: From = None,
    end: To = None,
    reverse: Annotated[bool, typer.Option("--reverse", help="List in descending order.")] = False,
    keys_only: Annotated[bool, typer.Option("--keys-only", help="Do not show values.")] = False,
    limit: Limit = None,
    escapes: Escapes = False,
    database: Database = 0,
    output: ValueOutput = "table",
    timeout: KeyTimeout = 10.0,
) -> None:
    """List keys in order."""
    keys, listing = range_arguments(prefix, start, end, escapes), Listing(limit, output)

    def read(client: Client) -> list[RangeEntry]:
        entries = client.range(**keys, limit=listing.count_to_read, reverse=reverse, keys_only=keys_only)
        return listing.with_values(client, listing.cut(entries, "keys"))

    shown = with_client(connection, timeout, database, read)
    if output == "json":
        print(json.dumps([_as_json(entry, keys_only) for entry in shown], indent=2))
    elif output == "raw":
        print_raw_entries(shown, not keys_only)
    elif keys_only:
        print(table(("KEY",), [(escaped(entry.key),) for entry in shown]))
    else:
        print(table(("KEY", "VALUE"), [(escaped(entry.key), value_cell(entry.type, entry.value)) for entry in shown]))
    listing.end()


def range_arguments(prefix: str | None, start: str | None, end: str | None, escapes: bool) -> dict[str, Any]:
    """Convert the range options to the client's keyword arguments, or exit with a usage error."""
    if prefix is not None and (start is not None or end is not None):
        refuse("a prefix cannot be combined with --from or --to")
    given = {"prefix": prefix, "start": start, "end": end}
    keys = {name: argument_bytes(text, escapes) for name, text in given.items() if text is not None}
    if "end" in keys and keys["end"] <= keys.get("start", b""):
        refuse("--to must sort after --from")
    return keys


def value_cell(type_name: str, value: bytes | None) -> str:
    """Format a value for a table: the string itself, or a placeholder that names the type."""
    if value is not None:
        return escaped(value)
    return "(too long)" if type_name == "string" else f"({printable(type_name)})"


def _as_json(entry: RangeEntry, keys_only: bool) -> dict[str, Any]:
    shown: dict[str, Any] = {**as_json("key", entry.key), "type": entry.type}
    return shown if keys_only else {**shown, **as_json("value", entry.value), "value_omitted": entry.value_omitted}
