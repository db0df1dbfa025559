"""`redan ctl set-time-back`: sets the time of a cluster, or of each of its shards, back to that of the clocks.

Guarantees: the exit code is 0 if no shard's time is far ahead afterwards, 1 otherwise, and 2 for a usage error. A shard
    that fails does not keep the others from being set. `-o json` prints one JSON document.
Leaves to the caller: making sure that the clocks are right.
"""

from __future__ import annotations

import json
from dataclasses import replace
from typing import Any

from click.exceptions import Exit

from kvservice.backup.times import format_time
from kvservice.cli.command_classes import Group
from kvservice.cli.complaint import complain
from kvservice.cli.connection import Connection, connects
from kvservice.cli.ctl import OutputFormat, attempt, output_option, timeout_option
from kvservice.cli.exit_codes import EXIT_FAILURE
from kvservice.cli.help_text import examples
from kvservice.observability.time_spans import span_text
from kvservice.state_machine.shard_plan import Plan, ShardState

app = Group()


@app.command("set-time-back", epilog=examples("redan ctl set-time-back"))
@output_option
@timeout_option(default="2m")
@connects
def set_time_back(connection: Connection, output: OutputFormat, timeout: float) -> None:
    """Set the cluster's time back to that of its clocks, after they were ahead and have been corrected."""
    from kvservice.cluster.client import CallFailed
    from redan.backup.v1 import backup_pb2
    from redan.repair.v1 import repair_pb2

    client = connection.cluster_client(timeout)
    shards = _shards_of(connection, attempt(lambda: client.call("ReadShards", backup_pb2.ReadShardsRequest())))
    done = []
    for number, cluster_id, nodes in shards:
        of_shard = f"shard {number}: " if len(shards) > 1 else ""
        if not nodes.endpoints:
            complain(f"{of_shard}no node is known")
            continue
        try:
            answer = nodes.cluster_client(timeout, needs_node=False).call(
                "SetTimeBack", repair_pb2.SetTimeBackRequest(cluster_id=cluster_id)
            )
        except CallFailed as failure:
            complain(f"{of_shard}{failure}")
            continue
        done.append({"shard": number, "by_ms": answer.by_ms, "time": format_time(answer.now_ms)})
        if output != "json":
            change = f"was set back by {span_text(answer.by_ms / 1000)}" if answer.by_ms else "is not ahead"
            print(f"{of_shard}the time {change}; it is {format_time(answer.now_ms)}")
    if output == "json":
        print(json.dumps({"shards": done}))
    elif len(shards) > 1 and any(each["by_ms"] for each in done):
        print("back up to a new target from now on")
    if len(done) < len(shards):
        raise Exit(EXIT_FAILURE)


def _shards_of(connection: Connection, known: Any) -> list[tuple[int, str, Connection]]:
    """Return the number, the cluster id and the nodes of each shard that is not retired."""
    own_id = known.header.cluster_id
    if not known.plan:
        return [(known.shard, own_id, connection)]
    addresses = {shard.cluster_id: tuple(shard.grpc_addresses) for shard in known.shards}
    # The given endpoints may be the only addresses of their shard that this machine can reach.
    if len(connection.endpoints) == 1 or len(addresses) == 1:
        addresses[own_id] = connection.endpoints
    return [
        (shard.number, shard.cluster_id, replace(connection, endpoints=addresses.get(shard.cluster_id, ())))
        for shard in Plan.decode(known.plan).shards
        if shard.state is not ShardState.RETIRED
    ]
