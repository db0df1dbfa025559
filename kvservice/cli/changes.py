"""`redan ctl watch`: streams changes of keys from any node, through the Python gRPC client.

Guarantees: each change is printed immediately, on one line. After a failover the stream resumes without missing or
    repeating a change. While no node responds, the command prints a warning and retries. Exit codes: 0 when interrupted
    or after --limit changes; 1 if the requested changes are older than the history that the node keeps; 4 instead of 0
    if a value was too long to be shown.
Leaves to the caller: choosing a node and resuming the stream (redan_client).
"""

from __future__ import annotations

import json
import re
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

import click
from click.exceptions import Exit

from kvservice.cli.command_classes import Group
from kvservice.cli.complaint import complain
from kvservice.cli.connection import Connection, connects, refuse
from kvservice.cli.ctl import OutputFormat, output_option
from kvservice.cli.exit_codes import EXIT_PARTIAL
from kvservice.cli.help_text import examples
from kvservice.cli.keys import argument_bytes, as_json, database_option, key_timeout_option, with_client
from kvservice.cli.options import option
from kvservice.cli.ranges import from_option, range_arguments, to_option, value_cell
from kvservice.cli.typed import escapes_option
from kvservice.settings.printable import escaped, printable

if TYPE_CHECKING:
    from redan_client import Change, Client


POSITION: Final = re.compile(r"([0-9]{1,19}):([0-9]{1,9})")
"""INDEX:PLACE, the index of a log entry and the number of a change within that entry."""

app = Group()


@app.command(epilog=examples("redan ctl watch greeting", "redan ctl watch --prefix config/ --previous --json"))
@click.argument("key", required=False, metavar="[KEY]", help="Watch a single key.")
@option("--prefix", metavar="PREFIX", help="Watch all keys with this prefix.")
@from_option
@to_option
@option("--previous", is_flag=True, help="Also show the previous values.")
@option("--after", metavar="INDEX:PLACE", help="Resume after this change.")
@option("--limit", type=click.IntRange(min=0), metavar="N", default=0, help="Exit after N changes (0: never).")
@option("--json", "json_lines", is_flag=True, help="Print JSON lines; the same as -o json.")
@escapes_option
@database_option
@output_option
@key_timeout_option
@connects
def watch(
    connection: Connection,
    key: str | None,
    prefix: str | None,
    start: str | None,
    end: str | None,
    previous: bool,
    after: str | None,
    limit: int,
    json_lines: bool,
    escapes: bool,
    database: int,
    output: OutputFormat,
    timeout: float,
) -> None:
    """Show changes of a key, a prefix or a range as they happen, until interrupted."""
    keys = range_arguments(prefix, start, end, escapes)
    if (key is None) != bool(keys):
        refuse("specify exactly one of: a key, --prefix, or a range (--from, --to)")
    if key is not None:
        keys = {"key": argument_bytes(key, escapes)}
    place = None if after is None else POSITION.fullmatch(after)
    if after is not None and place is None:
        refuse(f"--after must be INDEX:PLACE, the index and place fields of the --json output, not {after!r}")
    format_line = _json_line if json_lines or output == "json" else _text_line
    is_partial = False

    def follow(client: Client) -> None:
        nonlocal is_partial
        from redan_client import NotAppliedError, OutcomeUnknownError, Position

        position = None if place is None else Position(int(place[1]), int(place[2]) + 1)
        shown = 0
        with client.watch(**keys, with_previous=previous, position=position) as changes:
            while True:
                try:
                    for change in changes:
                        print(format_line(change, previous), flush=True)
                        if not is_partial and _lacks_value(change):
                            is_partial = True
                            complain("a value is too long for a watch; `redan ctl get` reads the current one")
                        shown += 1
                        if shown == limit:
                            return
                except (NotAppliedError, OutcomeUnknownError) as error:
                    complain(f"no node is responding, retrying: {error}")

    with suppress(KeyboardInterrupt):
        # A restored cluster ends the watch with an error. A client that refused it would wait forever.
        with_client(connection, timeout, database, follow, follows_restore=True)
    if is_partial:
        raise Exit(EXIT_PARTIAL)


def _lacks_value(change: Change) -> bool:
    lacks_new = change.kind == "stored" and change.type == "string" and change.value is None
    return lacks_new or (change.previous_type == "string" and change.previous_value is None)


def _text_line(change: Change, previous: bool) -> str:
    if change.kind in ("flushed", "swapped"):
        return f"{printable(change.event)}  (all keys)"
    parts = [printable(change.event), escaped(change.key)]
    if change.kind == "stored":
        parts.append(value_cell(change.type, change.value))
    if previous and change.previous_type:
        parts.append(f"(was: {value_cell(change.previous_type, change.previous_value)})")
    return "  ".join(parts)


def _json_line(change: Change, previous: bool) -> str:
    document: dict[str, Any] = {
        "index": change.position.index,
        "place": change.position.place,
        "kind": change.kind,
        "event": change.event,
        **as_json("key", change.key),
        "type": change.type,
        **as_json("value", change.value),
    }
    if previous:
        document |= {"previous_type": change.previous_type, **as_json("previous_value", change.previous_value)}
    return json.dumps(document)
