"""All rows of the server plane, for the registry.

Leaves to the registry: the rows of the data plane's families.
"""

from __future__ import annotations

from typing import Final

from kvservice.node.commands import (
    acl,
    client,
    cluster,
    connection,
    debug,
    info,
    introspection,
    latency,
    lolwut,
    server,
    slowlog,
    subscribing,
    transactions,
)
from kvservice.node.commands import config as config_commands
from kvservice.node.commands import memory as memory_commands
from kvservice.protocol.table import CommandSpec

ROWS: Final[list[CommandSpec]] = [
    *connection.ROWS,
    *acl.ROWS,
    *client.ROWS,
    *introspection.ROWS,
    *info.ROWS,
    *config_commands.ROWS,
    *slowlog.ROWS,
    *latency.ROWS,
    *memory_commands.ROWS,
    *debug.ROWS,
    *lolwut.ROWS,
    *server.ROWS,
    *cluster.ROWS,
    *transactions.ROWS,
    *subscribing.ROWS,
]
