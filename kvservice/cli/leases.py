"""`redan ctl lease grant|keep-alive|revoke|get|list`: manages leases on any node, through the Python gRPC client.

Guarantees: exit codes are 0 success, 1 failure (including a lease that no longer exists), 2 usage. `keep-alive` runs
    until the lease has ended or the command is interrupted; after an interrupt, the lease expires after its TTL. It
    prints one line, or one JSON document, for each renewal.
Leaves to the caller: attaching keys (`redan ctl put --lease`).
"""

from __future__ import annotations

import json
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import click

from kvservice.cli.command_classes import CtlGroup, Group
from kvservice.cli.connection import Connection, connects
from kvservice.cli.ctl import OutputFormat, output_option, table
from kvservice.cli.help_text import examples
from kvservice.cli.keys import as_json, key_timeout_option, with_client
from kvservice.cli.options import Duration, option
from kvservice.settings.printable import escaped

if TYPE_CHECKING:
    from redan_client import Client
    from redan_client.calls import Call


lease_argument = click.argument("lease", type=click.IntRange(min=1), help="ID of the lease.")
lease_app = CtlGroup(
    "lease",
    help="Grant, renew and revoke leases.",
    epilog=examples("redan ctl lease grant 30s"),
)
app = Group()
app.add_command(lease_app)

LEASE_TTL_SECONDS_MAX: Final = 30 * 86_400
RENEWALS_PER_TTL: Final = 3
"""How often `keep-alive` renews a lease within one TTL."""


@lease_app.command(epilog=examples("redan ctl lease grant 30s"))
@click.argument("ttl", type=Duration(1, LEASE_TTL_SECONDS_MAX), metavar="DURATION", help="TTL of the lease.")
@output_option
@key_timeout_option
@connects
def grant(connection: Connection, ttl: float, output: OutputFormat, timeout: float) -> None:
    """Create a lease, and show its ID."""
    number, seconds = with_client(
        connection, timeout, 0, lambda client: _call(client, client._requests.grant_lease(ttl))
    )
    print(json.dumps({"lease": number, "ttl": seconds}) if output == "json" else f"{number} lives for {seconds:g} s")


@lease_app.command(epilog=examples("redan ctl lease keep-alive 17", "redan ctl lease keep-alive 17 --once"))
@lease_argument
@option("--once", is_flag=True, help="Renew the lease once, and exit.")
@output_option
@key_timeout_option
@connects
def keep_alive(connection: Connection, lease: int, once: bool, output: OutputFormat, timeout: float) -> None:
    """Keep renewing a lease until interrupted or until the lease is revoked."""

    def keep(client: Client) -> None:
        while True:
            seconds = _call(client, client._requests.keep_alive(lease))
            line = json.dumps({"lease": lease, "ttl": seconds}) if output == "json" else f"{lease} lives {seconds:g} s"
            print(line, flush=True)
            if once:
                return
            time.sleep(seconds / RENEWALS_PER_TTL)

    with suppress(KeyboardInterrupt):
        with_client(connection, timeout, 0, keep)


@lease_app.command(epilog=examples("redan ctl lease revoke 17"))
@lease_argument
@output_option
@key_timeout_option
@connects
def revoke(connection: Connection, lease: int, output: OutputFormat, timeout: float) -> None:
    """Revoke a lease, which deletes its keys and releases its locks."""
    deleted = with_client(connection, timeout, 0, lambda client: _call(client, client._requests.revoke_lease(lease)))
    print(json.dumps({"lease": lease, "deleted": deleted}) if output == "json" else f"{deleted} deleted")


@lease_app.command(epilog=examples("redan ctl lease get 17"))
@lease_argument
@output_option
@key_timeout_option
@connects
def get(connection: Connection, lease: int, output: OutputFormat, timeout: float) -> None:
    """Show a lease's remaining TTL, and its keys and locks."""
    found = with_client(connection, timeout, 0, lambda client: client.get_lease(lease))
    if output == "json":
        keys = [{"database": database, **as_json("key", key)} for database, key in found.keys]
        locks = [as_json("name", name) for name in found.locks]
        document = {"lease": lease, "remaining": found.remaining, "ttl": found.ttl, "keys": keys, "locks": locks}
        print(json.dumps(document, indent=2))
        return
    print(f"{lease} lives for {found.remaining:g} s of {found.ttl:g} s")
    rows = [("key", str(database), escaped(key)) for database, key in found.keys]
    rows += [("lock", "-", escaped(name)) for name in found.locks]
    if rows:
        print(table(("HOLDS", "DATABASE", "NAME"), rows))


@lease_app.command("list", epilog=examples("redan ctl lease list -o json"))
@output_option
@key_timeout_option
@connects
def list_(connection: Connection, output: OutputFormat, timeout: float) -> None:
    """List all leases, the oldest first."""
    numbers = with_client(connection, timeout, 0, lambda client: list(client.list_leases()))
    print(json.dumps(numbers) if output == "json" else table(("LEASE",), [(str(number),) for number in numbers]))


def _call[T](client: Client, call: Call[T]) -> T:
    """Send a raw request. The client's public lease methods would revoke the lease when this command exits."""
    return client._run(call)
