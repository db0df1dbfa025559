"""`redan ctl diff` shows the keys on which members differ, and `redan ctl repair` copies a trusted member's state.

Guarantees: the exit code is 0 if all members were compared and are equal (diff) or all have the trusted state (repair),
    1 otherwise, and 2 for a usage error. `-o json` prints one JSON document.
Leaves to the caller: deciding which member is right (docs/guides/trouble.md).
"""

from __future__ import annotations

import json
from datetime import UTC, datetime
from functools import partial
from typing import Any, Final

import click
from click.exceptions import Exit

from kvservice.cli.command_classes import Group
from kvservice.cli.complaint import complain
from kvservice.cli.connection import Connection, checked, connects
from kvservice.cli.ctl import OutputFormat, attempt, output_option, table
from kvservice.cli.exit_codes import EXIT_FAILURE
from kvservice.cli.help_text import examples
from kvservice.cli.keys import as_json
from kvservice.cli.options import duration_option, option
from kvservice.settings.printable import escaped, printable, quoted
from kvservice.settings.values import parse_member_name

EXPIRY_TIME_MAX_MS: Final = 253_402_300_799_000
"""The end of the year 9999, the latest time that `datetime` can represent."""

long_timeout_option = partial(duration_option, "--timeout", "Timeout of the whole command.", most=86_400)

app = Group()


@app.command(epilog=examples("redan ctl diff", "redan ctl diff --limit 1000 -o json"))
@option(
    "--limit", type=click.IntRange(min=1, max=1000), metavar="N", default=100, help="Maximum number of keys to show."
)
@output_option
@long_timeout_option(default="1h")
@connects
def diff(connection: Connection, limit: int, output: OutputFormat, timeout: float) -> None:
    """Show the keys on which the members differ; exit code 1 if there are any."""
    from redan.repair.v1 import repair_pb2

    client = connection.cluster_client(timeout)
    found = attempt(lambda: client.call_long("CompareMembers", repair_pb2.CompareMembersRequest(limit=limit)))
    if output == "json":
        print(json.dumps(_differences_as_json(found), indent=2))
    else:
        _print_differences(found)
    for member in found.not_compared:
        complain(f"{member} was not compared: it does not answer, or is behind")
    if found.keys or found.tables or found.not_compared:
        raise Exit(EXIT_FAILURE)


@app.command(epilog=examples("redan ctl repair --trust n1"))
@option("--trust", required=True, metavar="NAME", help="The member whose data is correct.")
@output_option
@long_timeout_option(default="1h")
@connects
def repair(connection: Connection, trust: str, output: OutputFormat, timeout: float) -> None:
    """Replace the data of every member that has diverged from the trusted one, one member at a time."""
    from redan.repair.v1 import repair_pb2

    request = repair_pb2.RepairMembersRequest(trusted=checked(parse_member_name, trust))
    client = connection.cluster_client(timeout)
    done = attempt(lambda: client.call_long("RepairMembers", request))
    if output == "json":
        print(json.dumps({"repaired": list(done.repaired), "left": {each.name: each.reason for each in done.left}}))
    else:
        for member in done.repaired:
            print(printable(f"{member} has loaded the state of {trust}"))
        if not done.repaired and not done.left:
            print(printable(f"no member has diverged from {trust}"))
    for each in done.left:
        complain(f"{each.name} was not repaired: it {each.reason}")
    if done.left:
        raise Exit(EXIT_FAILURE)


def _differences_as_json(found: Any) -> dict[str, Any]:
    keys = [
        {
            "database": key.database,
            **as_json("key", key.key),
            "values": dict.fromkeys(found.members)
            | {
                value.member: {
                    "type": value.type,
                    "length": value.length,
                    **as_json("beginning", value.beginning if value.type == "string" else None),
                    "deadline_ms": value.deadline_ms or None,
                    "digest": f"{value.digest:016x}",
                }
                for value in key.values
            },
        }
        for key in found.keys
    ]
    return {
        "index": found.index,
        "members": list(found.members),
        "not_compared": list(found.not_compared),
        "keys": keys,
        "has_more": found.has_more,
        "tables": list(found.tables),
    }


def _print_differences(found: Any) -> None:
    print(printable(f"{', '.join(found.members)} at entry {found.index}"))
    rows = []
    for key in found.keys:
        held = {value.member: _described(value) for value in key.values}
        rows.append([str(key.database), escaped(key.key), *(held.get(member, "-") for member in found.members)])
    print(table(("DB", "KEY", *found.members), rows) if rows else "no key differs")
    if found.has_more:
        print("more keys differ than are shown")
    if found.tables:
        print(printable(f"state beside keys differs: {', '.join(found.tables)}"))


def _described(value: Any) -> str:
    """Summarize a value. If it is not shown in full, add its digest, which shows which members agree."""
    digest = f"#{value.digest >> 40:06x}"
    if value.type != "string":
        text = f"{value.type} of {value.length} {digest}"
    elif value.length > len(value.beginning):
        text = f"{quoted(value.beginning)}... of {value.length} bytes {digest}"
    else:
        text = quoted(value.beginning)
    if value.deadline_ms:
        ends = datetime.fromtimestamp(min(value.deadline_ms, EXPIRY_TIME_MAX_MS) / 1000, UTC)
        text += f" until {ends.isoformat(timespec='milliseconds')}"
    return text
