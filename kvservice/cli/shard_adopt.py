"""`redan ctl shard adopt`: the arguments and the output of backup/adopting."""

from __future__ import annotations

import asyncio
from typing import Final

import click
from click.exceptions import Exit

from kvservice.cli.command_classes import Command
from kvservice.cli.complaint import complain
from kvservice.cli.connection import Connection, checked, connects
from kvservice.cli.exit_codes import EXIT_FAILURE, EXIT_USAGE
from kvservice.cli.help_text import examples
from kvservice.cli.options import option
from kvservice.settings.printable import printable
from kvservice.settings.values import parse_reachable_address

TIMEOUT_SECONDS: Final = 15.0


@click.command(cls=Command, epilog=examples("redan ctl shard adopt new-host:7400 --endpoint host1:7400 --yes"))
@click.argument(
    "nodes", nargs=-1, required=True, metavar="HOST:PORT...", help="grpc_addr of one node of each new shard."
)
@option("--yes", is_flag=True, help="Do it; the lost shards must never start again.")
@connects
def adopt(connection: Connection, nodes: tuple[str, ...], yes: bool) -> None:
    """Replace lost shards by ones that were recovered, or restored with --alone. --endpoint names a living shard."""
    from kvservice.backup import adopting
    from kvservice.backup.errors import BackupError, UsageError
    from kvservice.backup.shard_sources import ShardSources

    endpoints = [checked(parse_reachable_address, node) for node in nodes]
    connection.check(TIMEOUT_SECONDS)

    async def run() -> list[str]:
        sources = ShardSources(connection.endpoints, connection.aio_channel, connection.metadata, TIMEOUT_SECONDS)
        try:
            return await adopting.adopt(sources, endpoints, is_confirmed=yes)
        finally:
            await sources.close()

    try:
        print(*map(printable, asyncio.run(run())), sep="\n")
    except BackupError as error:
        complain(error)
        raise Exit(EXIT_USAGE if isinstance(error, UsageError) else EXIT_FAILURE) from None
