"""The node commands that need not wait for the earlier commands of their pipeline.

Such a command neither reports on data commands nor changes how those that are under way run or are answered. So it runs
as soon as it is admitted, and only its reply keeps its place. It must not return a ``Pending``.

Any other node command waits for the replies before it, and so divides its pipeline into two log entries.
dispatch/node_commands makes exceptions for SELECT, CLIENT REPLY, and SUBSCRIBE and its relatives.
"""

from __future__ import annotations

from typing import Final

from kvservice.commands.base.declare import REFUSED
from kvservice.protocol.table import CommandSpec, CommandTable

_NAMES: Final = frozenset(
    {"asking", "command", "lastsave", "lolwut", "readonly", "readwrite", "replconf", "replicaof", "slaveof"}
)
_SUBCOMMANDS: Final = {
    "acl": "cat dryrun genpass getuser list users whoami",
    "client": "caching getname getredir id no-evict setinfo setname trackinginfo",
    "cluster": (
        "addslots addslotsrange bumpepoch count-failure-reports delslots delslotsrange failover flushslots forget info "
        "keyslot links meet myid myshardid nodes replicas replicate reset saveconfig set-config-epoch setslot shards "
        "slaves slots"
    ),
    "command": "count docs getkeys getkeysandflags info list",
    "config": "get",
    "module": "list",
    "script": "debug",
    "sentinel": "ckquorum myid",
}


def independent_commands(table: CommandTable) -> frozenset[CommandSpec]:
    """Return those commands. They include each HELP, and the commands that only say that they are not supported."""
    names = _NAMES | {f"{name}|{each}" for name, subcommands in _SUBCOMMANDS.items() for each in subcommands.split()}
    return frozenset(
        spec
        for spec in table.with_subcommands()
        if spec.name in names or spec.name.endswith("|help") or spec.summary.startswith(REFUSED)
    )
