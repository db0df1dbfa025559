"""What the plain Redis port, gRPC and HTTP refuse in a cluster with shards, because it would cover only one of them."""

from __future__ import annotations

from typing import Final

from kvservice.dispatch.clients.partial_notifications import refusal_of_subscription
from kvservice.errors import NotWithShards
from kvservice.node.commands.tracking import tracks_at_once
from kvservice.protocol.session import Session
from kvservice.protocol.table import Args, CommandSpec
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.slot_check import OF_ALL_KEYS

ADVICE: Final = "connect to the cluster port of each shard (cluster_addr) instead"


def refusal_on_plain_port(machine: Machine, session: Session, spec: CommandSpec, args: Args) -> NotWithShards | None:
    """Return why a relayed session may not send a command while there is a plan, or None."""
    # OPTIN tracks nothing until CLIENT CACHING YES, which is refused. rueidis turns it on for every connection.
    if spec.name == "client|tracking" and tracks_at_once(args):
        return NotWithShards(f"with shards, client tracking covers only one of them; {ADVICE}")
    if spec.name in ("subscribe", "psubscribe"):
        return refusal_of_subscription(machine, session, args[1:], are_patterns=spec.name == "psubscribe")
    if session.transaction is not None:
        return refusal_in_transaction(spec)
    # An import sends its batches to each shard itself.
    if spec.take_apart is not None and spec.group != "transactions" and not spec.name.startswith("redan.import."):
        # A Txn, or any command with a request id, which may be a Txn.
        table = machine.table
        if spec.inside is None:
            return refusal_on_plain_port(machine, session, table.spec_for(args[2:]), args[2:])
        return next(filter(None, [refusal_in_transaction(table.spec_for(each)) for each in spec.inside(args)]), None)
    return None


def refusal_in_transaction(spec: CommandSpec) -> NotWithShards | None:
    """Return why a transaction of a relayed session may not contain a command, or None."""
    if spec.name in OF_ALL_KEYS or (spec.is_write and spec.name.startswith(("script|", "function|"))):
        name = spec.name.replace("|", " ").upper()
        return NotWithShards(f"with shards, {name} needs all of them, and a transaction runs on one; send it by itself")
    return None
