"""`redan ctl range`: lists keys in byte order from any node, through the Python gRPC client.

Guarantees: the same as kvservice.cli.keys, which also says what is left to the caller.
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any

import click

from kvservice.cli.command_classes import Group
from kvservice.cli.connection import Connection, connects, refuse
from kvservice.cli.ctl import table
from kvservice.cli.help_text import examples
from kvservice.cli.keys import (
    Listing,
    ValueFormat,
    argument_bytes,
    as_json,
    database_option,
    key_timeout_option,
    limit_option,
    print_raw_entries,
    value_output_option,
    with_client,
)
from kvservice.cli.options import option
from kvservice.cli.typed import escapes_option
from kvservice.settings.printable import escaped, printable

if TYPE_CHECKING:
    from redan_client import Client, RangeEntry


from_option = option("--from", "start", metavar="KEY", help="Range start, inclusive.")
to_option = option("--to", "end", metavar="KEY", help="Range end, exclusive.")

app = Group()


@app.command("range", epilog=examples("redan ctl range config/", "redan ctl range --from a --to m --keys-only"))
@click.argument("prefix", required=False, metavar="[PREFIX]", help="Key prefix; by default all keys.")
@from_option
@to_option
@option("--reverse", is_flag=True, help="List in descending order.")
@option("--keys-only", is_flag=True, help="Do not show values.")
@limit_option
@escapes_option
@database_option
@value_output_option
@key_timeout_option
@connects
def range_(
    connection: Connection,
    prefix: str | None,
    start: str | None,
    end: str | None,
    reverse: bool,
    keys_only: bool,
    limit: int | None,
    escapes: bool,
    database: int,
    output: ValueFormat,
    timeout: float,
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
