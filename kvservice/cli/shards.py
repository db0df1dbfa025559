"""`redan ctl shard`: lists the shards, and writes plans that move slots between them.

Guarantees: a plan is in the log of shard 0 before the command begins to wait, so the move goes on if the command is
    interrupted. The exit code is 0 once the plan is done, 2 for a usage error, 130 after Ctrl-C, and 1 otherwise.
Leaves to the caller: starting the nodes of a new shard, and stopping those of a retired one.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable
from functools import partial
from time import monotonic, sleep
from typing import Any, Final

import click
from click.exceptions import Exit

from kvservice.cli.command_classes import CtlGroup, Group
from kvservice.cli.complaint import complain
from kvservice.cli.connection import Connection, connects, refuse
from kvservice.cli.ctl import OutputFormat, attempt, output_option, table, timeout_option
from kvservice.cli.exit_codes import EXIT_FAILURE, EXIT_PARTIAL
from kvservice.cli.help_text import examples
from kvservice.cli.options import duration_option, option
from kvservice.cli.shard_adopt import adopt
from kvservice.keyspace.slots import SLOTS
from kvservice.state_machine.shard_plan import HOME, HOME_SLOT, SHARDS_MAX

shard_app = CtlGroup(
    "shard",
    help="Divide the keys among several shards.",
    epilog=examples("redan ctl shard prepare", "redan ctl shard add 1 2", "redan ctl shard list"),
)
app = Group()
app.add_command(shard_app)

CALL_SECONDS: Final = 120.0
"""For computing a plan, which measures every slot."""
POLL_SECONDS: Final = 0.2
POLLS_BEFORE_COMPLAINT: Final = 5
"""A problem that passes sooner is part of an ordinary move, such as a link that is being opened."""
RANGES_SHOWN: Final = 4
GOES_ON: Final = "It goes on; see `redan ctl shard list`, or end it with `redan ctl shard stop`"
RANGE: Final = re.compile(r"([0-9]{1,5})(?:-([0-9]{1,5}))?")

numbers_argument = click.argument(
    "numbers", nargs=-1, required=True, metavar="SHARD...", help="Numbers of shards, from 0 to 31."
)
dry_run_option = option("--dry-run", is_flag=True, help="Show what would move, and change nothing.")
allow_pause_option = option(
    "--allow-pause", is_flag=True, help="Also move slots above 4 MiB, each of which pauses both of its shards."
)
no_wait_option = option("--no-wait", is_flag=True, help="Return once the plan is written.")
plan_timeout_option = partial(duration_option, "--timeout", "How long to wait; the move goes on.", most=604_800)
DAY_SECONDS: Final = 86_400.0


@shard_app.command(epilog=examples("redan ctl shard prepare", "redan ctl shard prepare --undo"))
@option("--undo", is_flag=True, help="Turn the rules off again.")
@timeout_option(default="20s")
@connects
def prepare(connection: Connection, undo: bool, timeout: float) -> None:
    """Turn on the rules for several shards while there is still one, so that you can try your programs."""
    from redan.shard.v1 import shard_pb2

    client = connection.cluster_client(timeout)
    attempt(lambda: client.call("PrepareShards", shard_pb2.PrepareShardsRequest(undo=undo)))
    print("the rules for shards are off" if undo else "the rules for shards are on: a command's keys must share a slot")


@shard_app.command("list", epilog=examples("redan ctl shard list", "redan ctl shard list -o json"))
@output_option
@timeout_option(default="10s")
@connects
def list_shards(connection: Connection, output: OutputFormat, timeout: float) -> None:
    """Show the shards, their slots, and how many slots have yet to move; exit code 4 if a shard does not answer."""
    listed = attempt(_lister(connection, timeout))
    if output == "json":
        print(json.dumps(_as_json(listed), indent=2))
    elif not listed.shards:
        print("one shard, not prepared for more")
    else:
        headings = ("SHARD", "STATE", "SLOTS", "GOAL", "KEYS", "MEMORY", "LEADER", "RANGES")
        print(table(headings, [_row_of(shard) for shard in listed.shards]))
        print("the plan is done" if listed.is_done else f"{listed.slots_to_move:,} slots have yet to move")
        print("keys and memory are counted once a second")
        for problem in _problems(listed):
            complain(problem)
    # A shard that has a leader is described in full, and its problem only says why its slots wait.
    if any(shard.problem and not shard.leader for shard in listed.shards):
        raise Exit(EXIT_PARTIAL)


@shard_app.command(epilog=examples("redan ctl shard add 1 2", "redan ctl shard add 3 --dry-run"))
@numbers_argument
@dry_run_option
@allow_pause_option
@no_wait_option
@output_option
@plan_timeout_option(default="1d")
@connects
def add(
    connection: Connection,
    numbers: tuple[str, ...],
    dry_run: bool,
    allow_pause: bool,
    no_wait: bool,
    output: OutputFormat,
    timeout: float,
) -> None:
    """Give shards that have registered their share of the slots."""
    change = {"numbers": [*map(_number_of, _items(numbers))]}
    _carry_out(connection, output, timeout, no_wait, add=change, dry_run=dry_run, allow_pause=allow_pause)


@shard_app.command(epilog=examples("redan ctl shard remove 2"))
@numbers_argument
@dry_run_option
@allow_pause_option
@no_wait_option
@output_option
@plan_timeout_option(default="1d")
@connects
def remove(
    connection: Connection,
    numbers: tuple[str, ...],
    dry_run: bool,
    allow_pause: bool,
    no_wait: bool,
    output: OutputFormat,
    timeout: float,
) -> None:
    """Move all slots away from shards. Stop their nodes only once they are retired."""
    change = {"numbers": [*map(_number_of, _items(numbers))]}
    _carry_out(connection, output, timeout, no_wait, remove=change, dry_run=dry_run, allow_pause=allow_pause)


@shard_app.command(epilog=examples("redan ctl shard rebalance", "redan ctl shard rebalance --shards 4"))
@option(
    "--shards", type=click.IntRange(min=1, max=32), metavar="N", help="Use shards 0 to N-1, once all have registered."
)
@dry_run_option
@allow_pause_option
@no_wait_option
@output_option
@plan_timeout_option(default="1d")
@connects
def rebalance(
    connection: Connection,
    shards: int | None,
    dry_run: bool,
    allow_pause: bool,
    no_wait: bool,
    output: OutputFormat,
    timeout: float,
) -> None:
    """Give all active shards equally many slots, moving as few as possible."""
    deadline_s = monotonic() + timeout
    if shards is not None and not dry_run:
        _wait_for_new_shards(connection, shards, deadline_s)
    change = {"shards": shards or 0}
    left_s = max(deadline_s - monotonic(), 1.0)
    _carry_out(connection, output, left_s, no_wait, rebalance=change, dry_run=dry_run, allow_pause=allow_pause)


@shard_app.command(epilog=examples("redan ctl shard move 100-200,866 --to 1"))
@click.argument("slots", nargs=-1, required=True, metavar="SLOTS...", help="Slots and ranges, such as 100-200,866.")
@option("--to", type=click.IntRange(min=0, max=31), required=True, metavar="SHARD", help="The shard that gets them.")
@dry_run_option
@allow_pause_option
@no_wait_option
@output_option
@plan_timeout_option(default="1d")
@connects
def move(
    connection: Connection,
    slots: tuple[str, ...],
    to: int,
    dry_run: bool,
    allow_pause: bool,
    no_wait: bool,
    output: OutputFormat,
    timeout: float,
) -> None:
    """Move some slots to a shard. The slot of {home} stays on shard 0."""
    ranges = [*map(_range_of, _items(slots))]
    if to != HOME and any(each["first"] <= HOME_SLOT <= each["last"] for each in ranges):
        stays = f"slot {HOME_SLOT} holds the keys of leases, with the hash tag {{home}}, and stays on shard {HOME}"
        if all(each["first"] == each["last"] == HOME_SLOT for each in ranges):
            refuse(stays)
        complain(stays)
    change = {"slots": ranges, "to": to}
    _carry_out(connection, output, timeout, no_wait, move=change, dry_run=dry_run, allow_pause=allow_pause)


@shard_app.command(epilog=examples("redan ctl shard stop"))
@no_wait_option
@output_option
@plan_timeout_option(default="1d")
@connects
def stop(connection: Connection, no_wait: bool, output: OutputFormat, timeout: float) -> None:
    """End the current plan, and leave every slot where it is now."""
    _carry_out(connection, output, timeout, no_wait, stop={})


@shard_app.command(epilog=examples("redan ctl shard serve --endpoint host4:7400"))
@timeout_option(default="10s")
@connects
def serve(connection: Connection, timeout: float) -> None:
    """Let a shard serve that has started and reaches no other shard. Do this only if it was not replaced."""
    from redan.shard.v1 import shard_pb2

    client = connection.cluster_client(timeout)
    attempt(lambda: client.call("ServeShard", shard_pb2.ServeShardRequest()))
    print("the node serves, and the other nodes of its shard follow within seconds")


shard_app.add_command(adopt)


def _items(arguments: tuple[str, ...]) -> list[str]:
    """Split arguments at commas and blanks, but not within a range. If there is nothing else, return an empty item."""
    return re.sub(r"\s*[-\u2013]\s*", "-", " ".join(arguments)).replace(",", " ").split() or [""]


def _number_of(text: str) -> int:
    if not re.fullmatch("[0-9]{1,2}", text) or int(text) >= SHARDS_MAX:
        refuse(f"{text!r} is not the number of a shard, from 0 to {SHARDS_MAX - 1}")
    return int(text)


def _range_of(text: str) -> dict[str, int]:
    found = RANGE.fullmatch(text)
    if found is None or not int(found[1]) <= int(found[2] or found[1]) < SLOTS:
        refuse(f"{text!r} is not a slot from 0 to {SLOTS - 1}, or a range such as 100-200")
    return {"first": int(found[1]), "last": int(found[2] or found[1])}


def _lister(connection: Connection, timeout_s: float, *, needs_node: bool = True) -> Callable[[], Any]:
    from redan.shard.v1 import shard_pb2

    client = connection.cluster_client(timeout_s, needs_node=needs_node)
    return lambda: client.call("ListShards", shard_pb2.ListShardsRequest())


def _lists_until(connection: Connection, deadline_s: float, say: Callable[[str], None]) -> Iterable[Any]:
    """Yield the shards again and again. A lasting problem is shown once and waited out, because nodes may restart."""
    from kvservice.cluster.client import CallFailed

    times_seen: dict[str, int] = {}
    while (left_s := deadline_s - monotonic()) > 0:
        try:
            listed = _lister(connection, min(left_s, 10.0), needs_node=False)()
            yield listed
            problems = set(_problems(listed))
        except CallFailed as error:
            problems = {str(error)}
        times_seen = {problem: times_seen.get(problem, 0) + 1 for problem in sorted(problems)}
        for problem, times in times_seen.items():
            if times == POLLS_BEFORE_COMPLAINT:
                say(problem)
        sleep(POLL_SECONDS)


def _wait_for_new_shards(connection: Connection, count: int, deadline_s: float) -> None:
    """Return when shards 0 to ``count - 1`` can be used, or at the deadline. The plan then names what is missing."""

    def missing(listed: Any) -> set[int]:
        return set(range(count)) - {it.number for it in listed.shards if not (it.state == "registered" and it.problem)}

    listed = attempt(_lister(connection, min(deadline_s - monotonic(), CALL_SECONDS)))
    if listed.shards and missing(listed):
        complain(f"waiting for shard {min(missing(listed))} to register and answer")
        all(map(missing, _lists_until(connection, deadline_s, complain)))


def _carry_out(connection: Connection, output: OutputFormat, timeout_s: float, no_wait: bool, **fields: Any) -> None:
    """Write a plan, show it, and wait until it is done."""
    from redan.shard.v1 import shard_pb2

    deadline_s = monotonic() + timeout_s
    client = connection.cluster_client(min(timeout_s, CALL_SECONDS))
    planned = attempt(lambda: client.call_long("PlanShards", shard_pb2.PlanShardsRequest(**fields)))
    if output == "json":
        print(json.dumps(_as_json(planned), indent=2), flush=True)
    else:
        _print_plan(planned)
        if fields.get("dry_run"):
            print("this was a dry run: nothing has changed")
    if no_wait or not planned.goal_version:
        return
    try:
        problem = _wait_for_plan(connection, planned, deadline_s)
    except KeyboardInterrupt:
        complain(f"the plan is not done yet. {GOES_ON}")
        raise
    if problem:
        complain(problem)
        raise Exit(EXIT_FAILURE)
    if output == "table":
        print("the plan is done")


def _wait_for_plan(connection: Connection, planned: Any, deadline_s: float) -> str:
    """Show the progress of a plan. Return why it is not done, or an empty string."""
    from kvservice.migration.display import Display

    total, moved, display = sum(_count(each.slots) for each in planned.transfers), 0, Display()
    with display.bar("moving", total, "slots") as advance:
        for listed in _lists_until(connection, deadline_s, display.say):
            if listed.goal_version > planned.goal_version:
                return "another plan has replaced this one; see `redan ctl shard list`"
            if listed.goal_version == planned.goal_version:
                advance(step := max(total - listed.slots_to_move - moved, 0))
                moved += step
                if listed.is_done:
                    return ""
    return f"the plan is not done in time. {GOES_ON}"


def _print_plan(planned: Any) -> None:
    rows = [
        (str(it.source), str(it.target), f"{_count(it.slots):,}", f"{it.keys:,}", _size(it.bytes), _shown(it.slots))
        for it in planned.transfers
    ]
    print(table(("FROM", "TO", "SLOTS", "KEYS", "MEMORY", "RANGES"), rows) if rows else "no slot moves", flush=True)
    for large in planned.large_slots:
        fate = "its move pauses both shards" if large.is_moved else "it stays, unless you give --allow-pause"
        print(f"slot {large.slot} holds {_size(large.bytes)} in {large.keys:,} keys: {fate}", flush=True)


def _row_of(shard: Any) -> tuple[str, ...]:
    counts = [f"{count:,}" for count in (_count(shard.slots), shard.goal_slots, shard.keys)]
    return str(shard.number), shard.state, *counts, _size(shard.used_bytes), shard.leader or "-", _shown(shard.slots)


def _problems(listed: Any) -> list[str]:
    return [f"shard {shard.number}: {shard.problem}" for shard in listed.shards if shard.problem]


def _count(ranges: Any) -> int:
    return sum(each.last + 1 - each.first for each in ranges)


def _shown(ranges: Any) -> str:
    texts = [f"{each.first}-{each.last}" if each.last > each.first else str(each.first) for each in ranges]
    more = f" and {len(texts) - RANGES_SHOWN} more" if len(texts) > RANGES_SHOWN else ""
    return ",".join(texts[:RANGES_SHOWN]) + more or "-"


def _size(size_bytes: int) -> str:
    return f"{size_bytes / (1 << 20):,.1f} MiB"


def _as_json(message: Any) -> dict[str, Any]:
    """Return all fields of a response. Unlike protobuf's JSON, this keeps 64-bit integers as numbers."""
    values = {field: getattr(message, field.name) for field in message.DESCRIPTOR.fields}
    return {field.name: [*map(_as_json, value)] if field.message_type else value for field, value in values.items()}
