"""`redan ctl`: the state of a cluster and changes of its members, over the gRPC plane of any node.

Guarantees: exit codes 0 done (status: every member answers, none diverges, and one leads), 1 not done, 2 usage. What is
printed with `-o json` is one JSON document. Nothing is asked before the arguments are known to be lawful.
Leaves to the caller: finding the leader (kvservice.cluster.client). grpc is imported when a command runs: the help of
`redan` does not pay for it.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import replace
from typing import Annotated, Any, Literal

import typer

from kvservice.cli.complaint import complain
from kvservice.cli.connection import Connection, checked, connects
from kvservice.cli.help_text import examples
from kvservice.cli.settings import EXIT_FAILURE
from kvservice.settings.printable import printable
from kvservice.settings.values import parse_member_name, parse_reachable_address

app = typer.Typer(
    help="See and change a running cluster.",
    no_args_is_help=True,
    epilog=examples("redan ctl status", "redan ctl get greeting --endpoint db1:7410 --cacert ca.pem"),
)

Form = Literal["table", "json"]
Output = Annotated[Form, typer.Option("-o", "--output", help="Form.")]
Timeout = Annotated[
    float,
    typer.Option("--timeout", metavar="SECONDS", min=0.1, max=3600, help="For all attempts; 5 at most for a leader."),
]
NodeName = Annotated[str, typer.Argument(metavar="NAME", help="Name of the node.", show_default=False)]


@app.command(epilog=examples("redan ctl status", "redan ctl status --endpoint db1:7410 --cacert ca.pem -o json"))
@connects
def status(
    connection: Connection,
    output: Output = "table",
    timeout: Timeout = 10.0,
) -> None:
    """Show every member, as it sees itself and as the leader sees it; exit code 1 if something is wrong."""
    from kvservice.cluster.overview import HEADINGS, overview

    seen = attempt(lambda: overview(connection.cluster_client(timeout), connection.endpoints))
    if output == "json":
        print(json.dumps(seen.as_json(), indent=2))
    else:
        print(printable(f"cluster {seen.cluster_id}, {'leader ' + seen.leader if seen.leader else 'no leader'}"))
        print(table(HEADINGS, seen.rows()))
        for line in seen.verdict_lines():
            print(printable(line))
    for problem in seen.problems:
        complain(problem)
    if seen.problems:
        raise typer.Exit(EXIT_FAILURE)


@app.command(epilog=examples("redan ctl members", "redan ctl members --user admin --password-file admin.password"))
@connects
def members(
    connection: Connection,
    output: Output = "table",
    timeout: Timeout = 10.0,
) -> None:
    """List the members."""
    from redan.cluster.v1 import cluster_pb2

    client = connection.cluster_client(timeout)
    _print_members(attempt(lambda: client.call("ListMembers", cluster_pb2.ListMembersRequest())).members, output)


@app.command(epilog=examples("redan ctl add n4 10.0.0.4:7401"))
@connects
def add(
    connection: Connection,
    name: NodeName,
    address: Annotated[str, typer.Argument(metavar="HOST:PORT", help="Its peer address.", show_default=False)],
    output: Output = "table",
    timeout: Timeout = 20.0,
) -> None:
    """Add a node as a learner, without a vote; or change the peer address of a member."""
    from redan.cluster.v1 import cluster_pb2

    request = cluster_pb2.AddMemberRequest(name=checked(parse_member_name, name), peer_address=address)
    checked(parse_reachable_address, address)
    client = connection.cluster_client(timeout)
    _print_members(attempt(lambda: client.call("AddMember", request)).members, output)


@app.command(epilog=examples("redan ctl promote n4"))
@connects
def promote(
    connection: Connection,
    name: NodeName,
    output: Output = "table",
    timeout: Timeout = 60.0,
) -> None:
    """Give a learner a vote, once it has caught up."""
    from google.protobuf.duration_pb2 import Duration

    from redan.cluster.v1 import cluster_pb2

    # The node gives up a little earlier, so that its own words are what is shown.
    catch_up = Duration(nanos=int(timeout * 0.8e9) % 1_000_000_000, seconds=int(timeout * 0.8))
    request = cluster_pb2.PromoteMemberRequest(name=checked(parse_member_name, name), catch_up_timeout=catch_up)
    client = connection.cluster_client(timeout)
    _print_members(attempt(lambda: client.call("PromoteMember", request)).members, output)


@app.command(epilog=examples("redan ctl remove n2"))
@connects
def remove(
    connection: Connection,
    name: NodeName,
    force: Annotated[
        bool, typer.Option("--force", help="Even if the members that answer would be no majority of the rest.")
    ] = False,
    output: Output = "table",
    timeout: Timeout = 20.0,
) -> None:
    """Remove a member; a leader hands over first. Stop its process afterwards."""
    from redan.cluster.v1 import cluster_pb2

    request = cluster_pb2.RemoveMemberRequest(name=checked(parse_member_name, name), force=force)
    client = connection.cluster_client(timeout)
    _print_members(attempt(lambda: client.call("RemoveMember", request)).members, output)


@app.command(epilog=examples("redan ctl transfer", "redan ctl transfer n3"))
@connects
def transfer(
    connection: Connection,
    name: Annotated[
        str, typer.Argument(metavar="[NAME]", help="The next leader; by default the one that is furthest.")
    ] = "",
    output: Output = "table",
    timeout: Timeout = 20.0,
) -> None:
    """Make another voter the leader."""
    from redan.cluster.v1 import cluster_pb2

    request = cluster_pb2.TransferLeadershipRequest(name=checked(parse_member_name, name) if name else "")
    client = connection.cluster_client(timeout)
    response = attempt(lambda: client.call("TransferLeadership", request))
    if output == "json":
        print(json.dumps({"leader": response.leader, "term": response.term}))
    else:
        print(printable(f"{response.leader} leads"))


@app.command(epilog=examples("redan ctl snapshot --endpoint db1:7400,db2:7400"))
@connects
def snapshot(
    connection: Connection,
    output: Output = "table",
    timeout: Timeout = 600.0,
) -> None:
    """Write a snapshot on the node of each endpoint."""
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
    """Return what a call returns; print why it failed and end if it does."""
    from kvservice.cluster.client import CallFailed

    try:
        return call()
    except CallFailed as error:
        complain(error)
        raise typer.Exit(EXIT_FAILURE) from error


def _print_members(rows: Any, form: Form) -> None:
    if form == "json":
        keys = ("name", "voter", "leader", "peer_address", "resp_address", "grpc_address")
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
    """Return rows under headings, in columns as wide as their longest cell, without what acts on terminals."""
    lines = [[printable(cell) for cell in line] for line in (headings, *rows)]
    widths = [max(len(line[column]) for line in lines) for column in range(len(headings))]
    return "\n".join(
        "  ".join(cell.ljust(width) for cell, width in zip(line, widths, strict=True)).rstrip() for line in lines
    )
