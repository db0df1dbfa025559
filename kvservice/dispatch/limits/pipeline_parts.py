"""Lets a client have one short part of its pipeline in flight, so that clients take turns.

The order of the log is fixed when a command is admitted, so every other client waits for all that is in flight. The
first part of a client is FIRST_QUICK quick commands or FIRST_OTHERS others. Each further part is as many commands as
ran for about ``part_ns`` last time. This is learned for each command name, so that a client whose SETs were cheap does
not get as many updates of a large document in flight.

Only the time in which commands run counts (``Session.work_ns``). A leader or another shard reports it with the replies.
The time until the replies would not do, because a slow link or disk would shrink every part to one command.

If a part has waited in vain for a leader or a shard, the commands behind it are submitted together. Part by part, they
would each wait as long again before they fail.

Guarantees: a part has at least one command, and never ends inside a transaction. A client that waits for each reply
costs nothing here. The compiled front counts its own parts (gateway/front_parts.pxi), and has them sized here.
Leaves to the caller: keeping the rest of the pipeline until the part is answered.
Reference: Redis runs 16 KiB of one client's input, and then turns to the next client.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from itertools import accumulate
from typing import Final

from kvservice.commands.internal import request_ids
from kvservice.protocol.pipeline_part import PipelinePart
from kvservice.protocol.session import Kind, Session
from kvservice.protocol.table import NAME_OF, Args, CommandSpec, CommandTable
from persistence.wal_stats import WalStats

FIRST_QUICK: Final = 256
"""About as many short commands as Redis reads from a client at once."""
FIRST_OTHERS: Final = 16
UNCOUNTED_QUICK: Final = FIRST_QUICK // 4
"""Counting costs as much as running ten quick commands."""
PART_NS: Final = 5_000_000
"""How long the commands of a part run if commits take no time."""
COMMITS_PER_PART: Final = 2
"""A part runs longer by the time of this many commits. A bulk load stands still during each, and others wait for
their own anyway."""
PART_NS_MAX: Final = 200_000_000
GROWTH_MAX: Final = 4
"""From one part to the next, because a few commands say little about the following ones."""
QUICK_NS_MIN: Final = 2_000
OTHER_NS_MIN: Final = 10_000
"""No command is expected to take less. This bounds the first part after a client's commands have become slow."""

# A first part is never larger than one of the cheapest commands.
assert FIRST_QUICK * QUICK_NS_MIN < PART_NS < PART_NS_MAX
assert FIRST_OTHERS * OTHER_NS_MIN < PART_NS


def is_quick(spec: CommandSpec) -> bool:
    """Return whether a command never takes far longer than its size suggests. Node commands have their own limit."""
    return spec.is_quick or "fast" in spec.flags or not spec.is_data


def first_share(spec: CommandSpec) -> float:
    """Return the fraction of a part that a command takes before it has been measured."""
    return 1 / (FIRST_QUICK if is_quick(spec) else FIRST_OTHERS)


def assumed_work_ns(specs: Iterable[CommandSpec]) -> int:
    """Return what to count for commands that another node has run without reporting their time."""
    return int(PART_NS * sum(map(first_share, specs)))


def note_timeout(session: Session) -> None:
    """Stop dividing the commands in a session's backlog, because the part before them has waited in vain."""
    if session.part is not None:
        session.part.overdue_commands = session.backlog.command_count


class PipelineParts:
    """Divides the pipelines of one node's clients."""

    def __init__(self, table: CommandTable, wal_stats: Callable[[], WalStats]) -> None:
        self.part_ns = PART_NS
        """How long the commands of a part should run now."""
        self.measured_ns: Callable[[Session, int], int] = lambda _session, work_ns: work_ns
        self.sync_ns: Callable[[], int] = self._recent_sync_ns
        """All times from a real clock pass through these two. The simulator sets its own, so that a seed replays."""
        self._table = table
        self._wal_stats = wal_stats
        self._unknown = table.by_name[b"PING"]
        """Stands for the commands that admission is going to refuse by their names."""
        self._quick_names = frozenset(name for name, spec in table.by_name.items() if spec.is_data and spec.is_quick)
        self._round_trip_ns = 0
        self._majority_sync_ns = PART_NS_MAX
        self._syncs_seen = 0
        self._sync_seconds_seen = 0.0
        self._mean_sync_ns = 0

    def set_delays(self, round_trip_ms: int, majority_sync_ms: int) -> None:
        """Take the round trip to a majority, and the most that its syncs take. It need not include this node's disk."""
        self._round_trip_ns = round_trip_ms * 1_000_000
        self._majority_sync_ns = majority_sync_ms * 1_000_000

    # -- dividing -----------------------------------------------------------------------------------------------------

    def begin(self, session: Session) -> PipelinePart:
        """Return the part that a session's next commands join. It is a new one if all earlier ones are answered."""
        part = session.part
        if part is None:
            part = session.part = PipelinePart(work_before_ns=session.work_ns)
        elif not session.pending:
            if part.counts is not None:
                self.learn(session, part.counts, session.work_ns - part.work_before_ns, is_full=part.is_full)
            part.submitted.clear()
            part.counts = None
            part.work_before_ns = session.work_ns
            part.is_full = False
        return part

    def is_short_message(self, session: Session, part: PipelinePart, commands: list[Args]) -> bool:
        """Return whether a batch of a gRPC stream is so small a fraction of a part that it is not counted. Hot path."""
        is_few = session.kind is Kind.CALL and len(commands) <= UNCOUNTED_QUICK and not part.shares
        return is_few and self._quick_names.issuperset(map(NAME_OF, commands))

    def specs_of(self, session: Session, commands: list[Args]) -> list[CommandSpec]:
        """Return the spec by which each command is estimated, before it is admitted."""
        if session.is_trusted:
            names = [_name_inside(args) if args[0].startswith(request_ids.ONCE) else args[0] for args in commands]
        else:
            names = [*map(NAME_OF, commands)]
        specs = {name: self._table.find(name) or self._unknown for name in set(names)}
        return [*map(specs.__getitem__, names)]

    def count_fitting(self, session: Session, part: PipelinePart, specs: list[CommandSpec]) -> int:
        """Return how many of a session's next commands may be submitted now."""
        shares = {spec: share_of(part, spec) for spec in set(specs)}
        in_flight = sum(part.submitted[-session.pending :]) if session.pending else 0.0
        count = bisect_right([*accumulate(map(shares.__getitem__, specs))], 1 - in_flight)
        count = max(count, part.overdue_commands)
        return len(specs) if count >= len(specs) else _between_transactions(session, specs, count)

    def note_submitted(self, session: Session, part: PipelinePart, specs: list[CommandSpec]) -> None:
        """Add commands to a part, after they have been submitted."""
        counts = Counter(specs) if len(specs) > 1 else dict.fromkeys(specs, 1)
        part.overdue_commands = max(0, part.overdue_commands - len(specs)) if session.backlog else 0
        part.submitted.append(sum([count * share_of(part, spec) for spec, count in counts.items()]))
        del part.submitted[: -session.pending or len(part.submitted)]
        if part.counts is None:
            part.counts = counts
            return
        for spec, count in counts.items():
            part.counts[spec] = part.counts.get(spec, 0) + count

    # -- sizing -------------------------------------------------------------------------------------------------------

    def learn(self, session: Session, counts: Mapping[CommandSpec, int], work_ns: int, *, is_full: bool) -> None:
        """Size a session's next parts by the time of some commands, which have all been answered."""
        work_ns = self.measured_ns(session, work_ns)
        if not counts or not (is_full or work_ns > self.part_ns):
            return
        commit_ns = self._round_trip_ns + min(self.sync_ns(), self._majority_sync_ns)
        self.part_ns = min(PART_NS + COMMITS_PER_PART * commit_ns, PART_NS_MAX)
        part = session.part = session.part or PipelinePart(work_before_ns=session.work_ns)
        expected = {spec: count * share_of(part, spec) for spec, count in counts.items()}
        factor = work_ns / self.part_ns / sum(expected.values())
        largest = max(expected.values())
        for spec, total in expected.items():
            share = share_of(part, spec)
            # The time of all says little about a command that was expected to take a small fraction of it.
            measured = share * factor ** (total / largest)
            # One delay, such as a garbage collection, must not leave a client with small parts for long.
            after_growth = min(share / GROWTH_MAX, first_share(spec))
            cheapest = (QUICK_NS_MIN if is_quick(spec) else OTHER_NS_MIN) / self.part_ns
            part.shares[spec] = min(1.0, max(measured, after_growth, cheapest))

    def _recent_sync_ns(self) -> int:
        """Update and return the mean time of this node's latest syncs."""
        stats = self._wal_stats()
        syncs = stats.syncs
        seconds = stats.sync_seconds
        if syncs > self._syncs_seen:
            self._mean_sync_ns = max(0, int(1e9 * (seconds - self._sync_seconds_seen) / (syncs - self._syncs_seen)))
        self._syncs_seen = syncs
        self._sync_seconds_seen = seconds
        return self._mean_sync_ns


def share_of(part: PipelinePart, spec: CommandSpec) -> float:
    """Return the fraction of a part that a command of its client is expected to take."""
    return part.shares.get(spec) or first_share(spec)


def _name_inside(args: Args) -> bytes:
    """Return the name of a command that has a request id."""
    return args[request_ids.COMMAND_AT] if len(args) > request_ids.COMMAND_AT else args[0]


def _between_transactions(session: Session, specs: list[CommandSpec], count: int) -> int:
    """Return the end of a part that has room for ``count`` commands, but must not end inside a transaction.

    A transaction that has begun is completed. A part with nothing else in it takes one command or transaction anyway.
    """
    is_open = session.transaction is not None
    end = 0 if session.pending and not is_open else None
    for position, spec in enumerate(specs):
        if position >= count and end is not None:
            return end
        if spec.name == "multi":
            is_open = True
        elif spec.name in ("exec", "discard", "reset"):
            is_open = False
        if not is_open:
            end = position + 1
    return len(specs) if end is None else end
