"""`redan ctl lease grant|keep-alive|revoke|get|list`, over the gRPC plane of any node, by the Python client.

Guarantees: exit codes 0 done, 1 not done (also: there is no such lease any more), 2 usage. `keep-alive` ends when the
lease has ended, or it is told to stop; the lease lives on for its ttl then. It prints a line, or with `-o json` a
document, for each time.
Leaves to the caller: attaching keys (`redan ctl put --lease`).
"""

from __future__ import annotations

import json
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Annotated, Final, TypeVar

import typer

from kvservice.cli.connection import Connection, connects
from kvservice.cli.ctl import Output, table
from kvservice.cli.help_text import examples
from kvservice.cli.keys import KeyTimeout, app, as_json, escaped, with_client

if TYPE_CHECKING:
    from redan_client import Client
    from redan_client.calls import Call

__all__ = ["app"]

T = TypeVar("T")
LeaseNumber = Annotated[int, typer.Argument(metavar="LEASE", min=1, help="Number of the lease.", show_default=False)]
lease_app = typer.Typer(
    help="Make leases, keep them alive, and end them.",
    no_args_is_help=True,
    epilog=examples("redan ctl lease grant 30"),
)
app.add_typer(lease_app, name="lease")

KEPT_SHARE: Final = 3
"""A lease is kept alive so many times in its ttl."""


@lease_app.command(epilog=examples("redan ctl lease grant 30"))
@connects
def grant(
    connection: Connection,
    ttl: Annotated[
        float, typer.Argument(metavar="SECONDS", min=1, max=30 * 86_400, help="How long it lives.", show_default=False)
    ],
    output: Output = "table",
    timeout: KeyTimeout = 10.0,
) -> None:
    """Make a lease, and show its number."""
    number, seconds = with_client(
        connection, timeout, 0, lambda client: _call(client, client._requests.grant_lease(ttl))
    )
    print(json.dumps({"lease": number, "ttl": seconds}) if output == "json" else f"{number} lives for {seconds:g} s")


@lease_app.command(epilog=examples("redan ctl lease keep-alive 17", "redan ctl lease keep-alive 17 --once"))
@connects
def keep_alive(
    connection: Connection,
    lease: LeaseNumber,
    once: Annotated[bool, typer.Option("--once", help="Only now, and not until it is told to stop.")] = False,
    output: Output = "table",
    timeout: KeyTimeout = 10.0,
) -> None:
    """Keep a lease alive until it has ended."""

    def keep(client: Client) -> None:
        while True:
            seconds = _call(client, client._requests.keep_alive(lease))
            told = json.dumps({"lease": lease, "ttl": seconds}) if output == "json" else f"{lease} lives {seconds:g} s"
            print(told, flush=True)
            if once:
                return
            time.sleep(seconds / KEPT_SHARE)

    with suppress(KeyboardInterrupt):
        with_client(connection, timeout, 0, keep)


@lease_app.command(epilog=examples("redan ctl lease revoke 17"))
@connects
def revoke(
    connection: Connection,
    lease: LeaseNumber,
    output: Output = "table",
    timeout: KeyTimeout = 10.0,
) -> None:
    """End a lease, with its keys and locks."""
    deleted = with_client(connection, timeout, 0, lambda client: _call(client, client._requests.revoke_lease(lease)))
    print(json.dumps({"lease": lease, "deleted": deleted}) if output == "json" else f"{deleted} deleted")


@lease_app.command(epilog=examples("redan ctl lease get 17"))
@connects
def get(
    connection: Connection,
    lease: LeaseNumber,
    output: Output = "table",
    timeout: KeyTimeout = 10.0,
) -> None:
    """Show how long a lease still lives, and its keys and locks."""
    found = with_client(connection, timeout, 0, lambda client: client.get_lease(lease))
    if output == "json":
        keys = [{"database": database, **as_json("key", key)} for database, key in found.keys]
        locks = [as_json("name", name) for name in found.locks]
        told = {"lease": lease, "remaining": found.remaining, "ttl": found.ttl, "keys": keys, "locks": locks}
        print(json.dumps(told, indent=2))
        return
    print(f"{lease} lives for {found.remaining:g} s of {found.ttl:g} s")
    rows = [("key", str(database), escaped(key)) for database, key in found.keys]
    rows += [("lock", "-", escaped(name)) for name in found.locks]
    if rows:
        print(table(("HOLDS", "DATABASE", "NAME"), rows))


@lease_app.command("list", epilog=examples("redan ctl lease list -o json"))
@connects
def list_(
    connection: Connection,
    output: Output = "table",
    timeout: KeyTimeout = 10.0,
) -> None:
    """List all leases, the oldest first."""
    numbers = with_client(connection, timeout, 0, lambda client: list(client.list_leases()))
    print(json.dumps(numbers) if output == "json" else table(("LEASE",), [(str(number),) for number in numbers]))


def _call(client: Client, call: Call[T]) -> T:
    """Make a call of the client. Its own methods let a lease end with the program that made it."""
    return client._run(call)
