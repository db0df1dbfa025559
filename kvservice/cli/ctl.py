"""`redan ctl`: shows the status of a cluster and changes its membership, over gRPC to any node.

Guarantees: exit codes are 0 success, 1 failure, 2 usage. `status` succeeds if every member responds, none has diverged,
    and there is a leader. `-o json` prints one JSON document. Arguments are validated before any request.
Leaves to the caller: finding the leader (kvservice.cluster.client). grpc is imported only when a command runs, which
    keeps `redan --help` fast.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Literal

import click
from click.exceptions import Exit

from kvservice.cli.command_classes import Group
from kvservice.cli.complaint import complain
from kvservice.cli.connection import Connection, checked, connects
from kvservice.cli.exit_codes import EXIT_FAILURE
from kvservice.cli.help_text import examples
from kvservice.cli.options import duration_option, option
from kvservice.settings.printable import printable
from kvservice.settings.values import parse_member_name, parse_reachable_address

app = Group()

OutputFormat = Literal["table", "json"]
output_option = option(
    "-o", "--output", type=click.Choice(["table", "json"], case_sensitive=False), default="table", help="Output format."
)
timeout_option = partial(
    duration_option, "--timeout", "Total timeout, including retries; waits at most 5 s for a leader."
)
name_argument = click.argument("name", help="Name of the node.")


@app.command(epilog=examples("redan ctl status", "redan ctl status --endpoint db1:7410 --cacert ca.pem -o json"))
@output_option
@timeout_option(default="10s")
@connects
def status(connection: Connection, output: OutputFormat, timeout: float) -> None:
    """Show each member's status, as reported by itself and by the leader; exit code 1 if something is wrong."""
    from kvservice.cluster.overview import overview

    seen = attempt(lambda: overview(connection.cluster_client(timeout), connection.endpoints))
    if output == "json":
        print(json.dumps(seen.as_json(), indent=2))
    else:
        print(printable(f"cluster {seen.cluster_id}, {'leader ' + seen.leader if seen.leader else 'no leader'}"))
        print(table(seen.headings(), seen.rows()))
        for line in seen.verdict_lines():
            print(printable(line))
    for problem in seen.problems:
        complain(problem)
    if seen.problems:
        raise Exit(EXIT_FAILURE)


@app.command(epilog=examples("redan ctl members", "redan ctl members --user admin --password-file admin.password"))
@output_option
@timeout_option(default="10s")
@connects
def members(connection: Connection, output: OutputFormat, timeout: float) -> None:
    """List the members."""
    from redan.cluster.v1 import cluster_pb2

    client = connection.cluster_client(timeout)
    _print_members(attempt(lambda: client.call("ListMembers", cluster_pb2.ListMembersRequest())).members, output)


@app.command(epilog=examples("redan ctl add n4 10.0.0.4:7401"))
@name_argument
@click.argument("address", metavar="HOST:PORT", help="The node's peer address.")
@output_option
@timeout_option(default="20s")
@connects
def add(connection: Connection, name: str, address: str, output: OutputFormat, timeout: float) -> None:
    """Add a node as a learner (a non-voting member), or change the peer address of a member."""
    from redan.cluster.v1 import cluster_pb2

    request = cluster_pb2.AddMemberRequest(name=checked(parse_member_name, name), peer_address=address)
    checked(parse_reachable_address, address)
    client = connection.cluster_client(timeout)
    _print_members(attempt(lambda: client.call("AddMember", request)).members, output)


@app.command(epilog=examples("redan ctl promote n4"))
@name_argument
@output_option
@timeout_option(default="1m")
@connects
def promote(connection: Connection, name: str, output: OutputFormat, timeout: float) -> None:
    """Promote a learner to a voter, once it has caught up."""
    from google.protobuf.duration_pb2 import Duration

    from redan.cluster.v1 import cluster_pb2

    # Let the node time out a little before the client does, so that the user sees the node's explanation.
    catch_up = Duration(nanos=int(timeout * 0.8e9) % 1_000_000_000, seconds=int(timeout * 0.8))
    request = cluster_pb2.PromoteMemberRequest(name=checked(parse_member_name, name), catch_up_timeout=catch_up)
    client = connection.cluster_client(timeout)
    _print_members(attempt(lambda: client.call("PromoteMember", request)).members, output)


@app.command(epilog=examples("redan ctl remove n2"))
@name_argument
@option("--force", is_flag=True, help="Remove it even if the remaining reachable members are not a majority.")
@output_option
@timeout_option(default="20s")
@connects
def remove(connection: Connection, name: str, force: bool, output: OutputFormat, timeout: float) -> None:
    """Remove a member; a leader transfers leadership first. Stop the member's process afterwards."""
    from redan.cluster.v1 import cluster_pb2

    request = cluster_pb2.RemoveMemberRequest(name=checked(parse_member_name, name), force=force)
    client = connection.cluster_client(timeout)
    _print_members(attempt(lambda: client.call("RemoveMember", request)).members, output)


@app.command(epilog=examples("redan ctl transfer", "redan ctl transfer n3"))
@click.argument(
    "name", metavar="[NAME]", default="", help="The new leader; by default the up-to-date voter of highest priority."
)
@output_option
@timeout_option(default="20s")
@connects
def transfer(connection: Connection, name: str, output: OutputFormat, timeout: float) -> None:
    """Transfer leadership to another voter. If a voter has a higher priority, it takes over after 5 minutes."""
    from redan.cluster.v1 import cluster_pb2

    request = cluster_pb2.TransferLeadershipRequest(name=checked(parse_member_name, name) if name else "")
    client = connection.cluster_client(timeout)
    response = attempt(lambda: client.call("TransferLeadership", request))
    if output == "json":
        print(json.dumps({"leader": response.leader, "term": response.term, "preferred": response.preferred}))
    elif response.preferred:
        later = f"{response.preferred} has a higher leader_priority, and takes over after 5 minutes if it is fit"
        print(printable(f"{response.leader} leads; {later}"))
    else:
        print(printable(f"{response.leader} leads"))


@app.command(epilog=examples("redan ctl snapshot --endpoint db1:7400,db2:7400"))
@output_option
@timeout_option(default="10m")
@connects
def snapshot(connection: Connection, output: OutputFormat, timeout: float) -> None:
    """Take a snapshot on the node at each endpoint."""
    from redan.cluster.v1 import cluster_pb2

    taken = []
    for one in connection.endpoints:
        client = replace(connection, endpoints=(one,)).cluster_client(timeout)
        response = attempt(lambda client=client: client.call("TakeSnapshot", cluster_pb2.TakeSnapshotRequest()))
        taken.append((one, response.last_index, response.bytes))
    if output == "json":
        print(json.dumps([{"endpoint": one, "last_index": index, "bytes": size} for one, index, size in taken]))
    else:
        print(table(("ENDPOINT", "INDEX", "BYTES"), [(one, str(index), str(size)) for one, index, size in taken]))


def attempt(call: Any) -> Any:
    """Return the result of a call. If the call fails, print the error and exit."""
    from kvservice.cluster.client import CallFailed

    try:
        return call()
    except CallFailed as error:
        complain(error)
        raise Exit(EXIT_FAILURE) from error


def _print_members(rows: Any, output_format: OutputFormat) -> None:
    if output_format == "json":
        keys = ("name", "voter", "leader", "peer_address", "resp_address", "grpc_address", "leader_priority")
        print(json.dumps([{key: getattr(row, key) for key in keys} for row in rows], indent=2))
        return
    lines = [
        (
            row.name,
            "leader" if row.leader else "voter" if row.voter else "learner",
            row.peer_address or "-",
            row.resp_address or "-",
            row.grpc_address or "-",
        )
        for row in rows
    ]
    print(table(("NAME", "ROLE", "PEER", "RESP", "GRPC"), lines))


def table(headings: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    """Format rows as a table with aligned columns, and escape terminal control characters."""
    lines = [[printable(cell) for cell in line] for line in (headings, *rows)]
    widths = [max(len(line[column]) for line in lines) for column in range(len(headings))]
    return "\n".join(
        "  ".join(cell.ljust(width) for cell, width in zip(line, widths, strict=True)).rstrip() for line in lines
    )
