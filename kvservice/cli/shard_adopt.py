"""`redan ctl shard adopt`: the arguments and the output of backup/adopting."""

from __future__ import annotations

import asyncio
from typing import Annotated, Final

import typer

from kvservice.cli.complaint import complain
from kvservice.cli.connection import Connection, checked, connects
from kvservice.cli.settings import EXIT_FAILURE, EXIT_USAGE
from kvservice.settings.printable import printable
from kvservice.settings.values import parse_reachable_address

TIMEOUT_SECONDS: Final = 15.0


@connects
def adopt(
    connection: Connection,
    nodes: Annotated[
        list[str],
        typer.Argument(metavar="HOST:PORT...", help="grpc_addr of one node of each new shard.", show_default=False),
    ],
    yes: Annotated[bool, typer.Option("--yes", help="Do it; the lost shards must never start again.")] = False,
) -> None:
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
        raise typer.Exit(EXIT_USAGE if isinstance(error, UsageError) else EXIT_FAILURE) from None
