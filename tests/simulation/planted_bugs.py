"""Bugs that are planted to see whether the simulator finds them, as a table: each a context in which one is there.

Not here are bugs that simulations of some minutes were not seen to find, since they harm nothing by themselves, or only
where several rare things meet in one order. Tests of one module show that the code has not got them:

    a late report of the disk counts for entries that       test_core_safety.py; no promise rests on it: a promise
    have taken the place of those it is about               waits for its own report; the log writes in order
    acknowledgements of an earlier leadership count         test_thesis.py; takes two elections in a message's time
    a peer that lost its disk counts before an entry was    test_core_quarantine.py; takes a vote, a lost disk and a
    committed without it                                    leader that knows of neither, within a second
    no restart record behind a received snapshot            test_storage.py; takes a tail that nobody else has, longer
                                                            than what the snapshot is ahead by
    a node that has just started votes while a lease may    test_leased_node.py; takes a leader cut off from one voter,
    be left                                                 and then from another that starts again within 341 ms
    calls run in another term than they were sent in        test_refusals.py; each is sent once all the same
    a follower gets a read index before the leader's first  test_node_follower_reads.py; takes a read within a message's
    commit, or commits an announced index of another term   time of an election, or a tail that no append has replaced
    a batch is taken behind one that was refused            test_conversations.py; its cause must end at once
    a late snapshot takes the place of newer state          the story snapshot_old of test_interactions.py; takes a
                                                            transfer that the follower overtakes by the log

Guarantees: they patch classes of the shipped code while a context is open, and are part of the tests only: nothing in
the program can switch one on.
Leaves to the caller: running simulations (`catch`), and what counts as quick enough.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager
from time import process_time
from types import ModuleType
from typing import Final, NamedTuple

from kvservice.simulation.conditions import ANY, Conditions
from kvservice.simulation.report import Failure, simulate
from kvservice.simulation.thresholds import LONG_REPLY
from replication.feature_level import NEWEST_LEVEL
from tests.simulation import (
    planted_around_core,
    planted_between_paths,
    planted_in_collections,
    planted_in_elections,
    planted_in_events,
    planted_in_fields,
    planted_in_followers,
    planted_in_fronts,
    planted_in_indexes,
    planted_in_keys,
    planted_in_leases,
    planted_in_local_state,
    planted_in_locks,
    planted_in_messages,
    planted_in_queues,
    planted_in_ranges,
    planted_in_replication,
    planted_in_requests,
    planted_in_scripts,
    planted_in_transactions,
)
from tests.simulation.ordinary_search import Bug, main
from tests.simulation.planted_in_shards import MISTAKES

Plant = Callable[[], AbstractContextManager[None]]


def _plants(module: ModuleType) -> dict[str, Plant]:
    return {
        name.replace("_", " "): plant
        for name, plant in vars(module).items()
        if not name.startswith("_") and hasattr(plant, "__wrapped__") and plant.__module__ == module.__name__
    }


PLANTED_BUGS: Final[dict[str, Plant]] = (
    _plants(planted_in_elections)
    | _plants(planted_in_replication)
    | _plants(planted_around_core)
    | _plants(planted_in_transactions)
    | _plants(planted_in_scripts)
    | _plants(planted_in_queues)
    | _plants(planted_in_collections)
    | _plants(planted_in_messages)
    | _plants(planted_in_events)
    | _plants(planted_in_locks)
    | _plants(planted_in_ranges)
    | _plants(planted_in_indexes)
    | _plants(planted_in_fields)
    | _plants(planted_between_paths)
    | _plants(planted_in_followers)
    | _plants(planted_in_fronts)
    | _plants(planted_in_local_state)
    | _plants(planted_in_requests)
    | _plants(planted_in_leases)
    | _plants(planted_in_keys)
)


RESTLESS: Final = Conditions(3, ("partition", "kill", "transfer", "pause", "storm", "power cut"), 400_000, 60_000)
"""Leaders change all the time, under many writes."""
CROWD: Final = RESTLESS._replace(nodes=5)
LONG_TAILS: Final = Conditions(5, ("partition", "transfer"), 400_000, 1_000_000, check_quorum=False)
"""Leaders in a minority that go on appending what the few others never get."""
CUT_OFF: Final = Conditions(3, ("partition", "pause", "reset", "slow link"), 700_000, 20_000)
"""Leaders that do not know yet that they lead no more, under many reads."""
LEASED: Final = CUT_OFF._replace(faults=("partition", "slow link"), lease=True, readers=6)
"""Leaders that serve reads by the clock, while others may be elected."""
DELAYED: Final = Conditions(3, ("slow link",), 400_000, 50_000, check_quorum=False, readers=2)
"""Leaders that are answered late, when others lead already."""
FALLING: Final = Conditions(3, ("kill", "slow disk", "slow link"), 400_000, 20_000)
"""Leaders that end just after they have acknowledged something."""
HANDED_OVER: Final = Conditions(3, ("transfer", "transfer", "slow disk"), 400_000, 50_000, readers=2)
"""Leaders that are asked before they know what is committed."""
RESET: Final = Conditions(3, ("reset", "slow link"), 400_000, 50_000, types=("list",))
"""Streams to the leader that end with writes on them."""
COMING_AND_GOING: Final = Conditions(5, ("members", "transfer", "partition"), 400_000, 200_000)
BEHIND: Final = Conditions(3, ("snapshot", "partition", "kill", "slow link", "pause"), 400_000, 100_000)
"""Followers that need snapshots."""
SMALL_BUCKETS: Final = BEHIND._replace(
    thresholds=(("keyspace.key_table.BUCKET_KEYS_MAX", 2), ("keyspace.key_table.CHILDREN_MAX", 4))
)
"""Snapshots of slots that have several buckets."""
WORN: Final = Conditions(3, ("wipe", "rot", "partition", "kill", "transfer"), 700_000, 200_000)
"""Disks that lose what they had."""
FORGETFUL: Final = Conditions(
    5, ("power cut", "power cut everywhere", "kill at a point", "slow disk"), 400_000, 200_000
)

TRANSACTIONS: Final = Conditions(3, ("transfer", "kill", "partition"), 400_000, 100_000, transactors=4)
CONTENDED: Final = TRANSACTIONS._replace(pause_us=20_000, transactors=8, first_level=NEWEST_LEVEL)
"""Optimistic transactions that meet in one entry."""
SCRIPTS: Final = TRANSACTIONS._replace(transactors=0, scripters=4)
QUEUES: Final = Conditions(3, ("transfer",), 700_000, 200_000, takers=4, fault_seconds=12)
MESSAGES: Final = Conditions(3, ("transfer", "partition"), 700_000, 100_000, publishers=3)
EVENTS: Final = Conditions(3, ("transfer", "kill", "partition", "snapshot"), 700_000, 100_000, watchers=4)
LOCKS: Final = Conditions(3, ("transfer", "kill", "partition", "clock step", "snapshot"), 700_000, 100_000, lockers=5)
DOCUMENTS: Final = Conditions(
    3, ("transfer", "kill", "partition", "snapshot"), 700_000, 100_000, document_clients=3, fault_seconds=10
)
"""Queries at nodes that restart and fall behind."""
SLOW_QUERIES: Final = Conditions(
    3, ("transfer",), 2_000_000, 100_000, document_clients=8, fault_seconds=5, entry_pause_us=200,
    thresholds=(("dispatch.slicing.jobs.SLICE_SECONDS", 0.02), ("search.updates.UNITS_PER_KEY_MIN", 60_000)),
)  # fmt: skip
"""Writes overtake queries, and a single key that waits for its index slows the writers."""
RANGES: Final = Conditions(3, ("transfer", "kill", "partition", "snapshot"), 700_000, 100_000, rangers=3)
FIELDS: Final = Conditions(3, ("transfer", "kill", "partition", "snapshot"), 700_000, 100_000, field_clients=4)
LISTS: Final = Conditions(3, ("transfer", "partition"), 700_000, 100_000, types=("list",))
HASHES: Final = LISTS._replace(types=("hash",))
SORTED_SETS: Final = LISTS._replace(types=("zset",))
GROUPS: Final = Conditions(3, ("transfer", "kill", "partition"), 700_000, 100_000, consumers=4)
MIXED: Final = Conditions(3, ("transfer", "kill", "snapshot"), 2_000_000, 100_000, mixers=2)
EVICTING: Final = MIXED._replace(faults=("transfer", "partition"), fault_mean_us=700_000, evicts=True)
STALLED: Final = Conditions(3, ("pause at a write",), 3_000_000, 100_000)
"""Leaders that stand still with a write on its way, while their clients send more."""
ABSENT: Final = Conditions(3, ("long absence",), 400_000, 700_000, mixers=12, cut_off_ms=0)
"""Nodes that keep their clients for longer than the leader keeps their watches."""
JOBS: Final = Conditions(3, ("long absence", "snapshot"), 700_000, 100_000, workers=3)

DIFFERING: Final = MIXED._replace(mixers=4, settings_differ=True)
SHARED: Final = Conditions(3, ("transfer",), 200_000, 2_000_000, fronts=True, shared_connections=6, fault_seconds=12)
HOLDING: Final = Conditions(
    3, ("partition", "slow link"), 400_000, 50_000, readers=3, fault_seconds=10, first_level=NEWEST_LEVEL,
    read_mode="follower-lease",
)  # fmt: skip
"""Holders of read leases that fall behind, or are cut off."""
SUCCEEDED: Final = HOLDING._replace(faults=("partition", "transfer"), read_leases_ms=(500,))
"""Read leases that outlast their leader."""


class Expected(NamedTuple):
    """How the simulator finds a bug."""

    violation: str | tuple[str, ...]
    """The start of the reason for which the run fails; several if more than one checker can find it first."""
    conditions: Conditions = ANY
    """Conditions under which the bug shows soon. Any run may show it, but not within the time that a test has."""
    seed: int = 0
    """The seed that is known to find it. If a change of the code makes this one miss, the search goes on from here."""


REPEATED: Final = ("linearizability", "AssertionError: a call is sent again")
"""The product's own assertion may notice a repeated write before a client does."""
MISSED_CHANGE: Final = ("linearizability", "watched keys are unchanged")

EXPECTED: Final = {
    "acknowledges before durable": Expected("durable acknowledgment"),
    "leader counts what its disk has not": Expected("quorum", FORGETFUL),
    "acknowledges alone": Expected("quorum"),
    "commits older terms by counting": Expected("own term", CROWD),
    "counts learners": Expected("quorum", COMING_AND_GOING),
    "counts a removed leader": Expected("quorum", COMING_AND_GOING, seed=3),
    "half commits": Expected("quorum", RESTLESS._replace(nodes=4)),
    "half elects": Expected("elected", RESTLESS._replace(nodes=4)),
    "joint counts as one set": Expected("quorum", COMING_AND_GOING, seed=4),
    "votes twice": Expected("durable vote", CROWD, seed=3),
    "votes before durable": Expected("durable vote", FORGETFUL),
    "asks before own vote is durable": Expected("durable vote", FORGETFUL),
    "votes for shorter logs": Expected("leader completeness", RESTLESS, seed=29),
    "pre votes count as votes": Expected("elected", CROWD),
    "ignores quarantine": Expected("match", WORN),
    "does not match logs": Expected("state machine safety", LONG_TAILS),
    "truncates on any append": Expected("durable acknowledgment", RESTLESS, seed=8),
    "keeps a stale tail": Expected("match", RESTLESS, seed=111),
    "commits what the leader did not send": Expected("state machine safety", RESTLESS, seed=13),
    "heartbeats commit what is not matched": Expected("state machine safety", RESTLESS, seed=98),
    "remembers the match of another term": Expected(
        "durable acknowledgment", LONG_TAILS._replace(faults=("partition",)), seed=3
    ),
    "reads without a round": Expected("linearizability", CUT_OFF._replace(check_quorum=False), seed=1),
    "reads by answers to an earlier round": Expected("linearizability", DELAYED),
    "reads before the no op is committed": Expected("linearizability", HANDED_OVER),
    "begins without a no op": Expected("linearizability", HANDED_OVER),
    "lease longer than an election": Expected("linearizability", LEASED, seed=4),
    "lease that no clock ends": Expected(
        "linearizability", LEASED._replace(faults=("pause", "slow link", "partition")), seed=1
    ),
    "forgets a leader that has a lease": Expected("linearizability", LEASED._replace(faults=("reset",)), seed=6),
    "lease that others do not honour": Expected(
        "linearizability", LEASED._replace(faults=("partition", "slow link", "transfer"), patient=("n2",)), seed=4
    ),
    "lease outlives a hand over": Expected(
        "linearizability", LEASED._replace(faults=("transfer", "slow link")), seed=9
    ),
    "skips fsync": Expected("durability", FORGETFUL),
    "does not persist the vote": Expected("durable vote", FORGETFUL),
    "does not persist the term": Expected("durable vote", FORGETFUL),
    "drops the kind of entries": Expected("state machine safety", FORGETFUL),
    "cuts damage like a tear": Expected("no loss in silence", WORN),
    "does not make the found tail durable": Expected(
        "durable vote", Conditions(3, ("disk error", "power cut", "kill"), 400_000, 200_000)
    ),
    "applied index apart from the state": Expected("no damage by itself", BEHIND, seed=6),
    "snapshots have no members": Expected(
        "liveness", COMING_AND_GOING._replace(faults=("members", "snapshot", "kill"))
    ),
    "snapshots are not of one moment": Expected("equal states", BEHIND),
    "snapshots miss a bucket": Expected("equal states", SMALL_BUCKETS),
    "snapshots save one bucket of a changing slot": Expected(
        "equal states",
        SMALL_BUCKETS._replace(
            faults=("snapshot", "snapshot", "kill"), pause_us=10_000, fault_seconds=5, types=("string",)
        ),
    ),
    "snapshots leave out deadlines": Expected("equal states", BEHIND),
    "renames snapshots before they are durable": Expected(
        "no damage by itself", FORGETFUL._replace(faults=("snapshot", "power cut"))
    ),
    "expires by the local clock": Expected("equal states", Conditions(3, ("clock step", "kill"), 700_000, 200_000)),
    "time stands still while the clock is behind": Expected(
        "lifetimes", Conditions(3, ("clock step", "transfer"), 700_000, 200_000)
    ),
    "forgets entries while it loads a snapshot": Expected(
        "order of applying", BEHIND._replace(nodes=5, pause_us=30_000)
    ),
    "replays an entry twice": Expected("equal states", FORGETFUL, seed=2),
    "followers read their own state": Expected("linearizability", CUT_OFF),
    "forwards twice": Expected(REPEATED, Conditions(3, ("reset", "transfer", "slow link"), 400_000, 50_000)),
    "answers callers out of order": Expected("linearizability", FALLING),
    "concludes too early that nothing was applied": Expected(
        "linearizability", CUT_OFF._replace(nodes=5, fault_mean_us=400_000), seed=6
    ),
    "lets later calls overtake": Expected("linearizability", RESTLESS),
    "says ok to writes it lost": Expected("linearizability", CUT_OFF._replace(nodes=5, fault_mean_us=400_000)),
    "repeats writes of unknown outcome": Expected(REPEATED, CUT_OFF._replace(nodes=5, fault_mean_us=400_000), seed=40),
    "applies a transaction in part": Expected(("equal states", "linearizability"), TRANSACTIONS),
    "forgets watches at a failover": Expected("linearizability", TRANSACTIONS),
    "checks watches before the log is applied": Expected(MISSED_CHANGE, CONTENDED),
    "checks the watches of one entry apart": Expected(MISSED_CHANGE, CONTENDED),
    "checks watches apart from the draft": Expected(MISSED_CHANGE, CONTENDED._replace(scripters=8)),
    "retries an exec without its watch": Expected(
        MISSED_CHANGE, CONTENDED._replace(faults=("partition", "pause")), seed=2
    ),
    "gives scripts a clock of their own": Expected("time of scripts", SCRIPTS),
    "runs transactions whose keys changed": Expected("linearizability", TRANSACTIONS),
    "shows the writes of a paused script": Expected("linearizability", SCRIPTS._replace(readers=4, pause_us=20_000)),
    "answers scripts before their commit": Expected(
        "linearizability", CUT_OFF._replace(fault_mean_us=400_000, scripters=6)
    ),
    "runs scripts before the log is applied": Expected("linearizability", SCRIPTS),
    "keeps the writes of a killed script": Expected("linearizability", SCRIPTS, seed=1),
    "lets scripts change committed values": Expected("equal states", MIXED),
    "journals no expiry times": Expected("equal states", SCRIPTS, seed=2),
    "redoes scripts without their listeners": Expected(("equal states", "watched keys are unchanged"), MIXED, seed=2),
    "wakes no client after a script": Expected("equal states", MIXED._replace(mixers=5)),
    "keeps what came too late for a client": Expected("queue: lost", QUEUES),
    "lets clients wait twice after a failover": Expected("queue: lost", QUEUES),
    "confirms what came too late for a consumer": Expected("stream: lost", GROUPS),
    "applies a pop twice": Expected("linearizability", LISTS),
    "keeps what it moves": Expected("linearizability", LISTS),
    "increments a field from a stale value": Expected("linearizability", HASHES),
    "forgets a pop at a failover": Expected("linearizability", SORTED_SETS),
    "loses messages while it follows": Expected("one order of messages", MESSAGES),
    "tells messages as they are sent": Expected("writes come first", MESSAGES),
    "begins its history before its snapshot": Expected("one history of changes", EVENTS),
    "counts places of changes by itself": Expected("one history of changes", EVENTS),
    "counts tokens anew after a snapshot": Expected("equal states", LOCKS._replace(faults=("snapshot", "kill"))),
    "lets old tokens write": Expected("old holders write nothing", LOCKS),
    "gives a lock that is held": Expected("one holder a token", LOCKS),
    "ends no lease after a failover": Expected("leases end", LOCKS),
    "queries without catching up": Expected("linearizability", DOCUMENTS),
    "keeps its indexes when it installs a snapshot": Expected(
        ("linearizability", "indexes equal the keys"),
        DOCUMENTS._replace(faults=JOBS.faults, fault_mean_us=3_000_000, fault_seconds=30),
        seed=3,
    ),
    "changes a row under a view": Expected("linearizability", SLOW_QUERIES),
    "keeps the postings of old values": Expected("indexes equal the keys", DOCUMENTS, seed=8),
    "removes ranges by what a node still stores": Expected("equal states", RANGES),
    "keeps the deadline of an overwritten field": Expected("expiring fields", FIELDS),
    "loads fields without their deadlines": Expected(
        "equal states", FIELDS._replace(faults=("snapshot", "snapshot", "kill"))
    ),
    "logs one effect for a whole transaction": Expected("linearizability", MIXED),
    "reads behind an entry that was proposed before": Expected("linearizability", STALLED, seed=10),
    "revives a forgotten watch": Expected("watched keys are unchanged", ABSENT, seed=11),
    "evicts without looking again": Expected("only keys with a deadline are evicted", EVICTING),
    "pops again after a snapshot": Expected("jobs: lost", JOBS),
    "takes replies for commands when it comes to lead": Expected("TypeError: object of type", EVICTING),
    "drops a waiting call when it comes to lead": Expected("every call is answered", LISTS),
    "reads join a request that is sent": Expected("linearizability", DELAYED, seed=2),
    "reads before the read index is applied": Expected("linearizability", DELAYED),
    "confirms reads with two of five": Expected(
        "linearizability", LONG_TAILS._replace(faults=("partition",), pause_us=100_000, readers=4), seed=10
    ),
    "resends batches when the link ends": Expected("linearizability", RESET),
    "resends batches of unknown outcome": Expected(REPEATED, CUT_OFF._replace(nodes=5, fault_mean_us=400_000), seed=5),
    "retries a refused command batch twice": Expected(
        "linearizability", HANDED_OVER._replace(fronts=True, pause_us=20_000)
    ),
    "loses a command of an unfolded transaction": Expected(
        "AssertionError: one answer a command", TRANSACTIONS._replace(fronts=True)
    ),
    "lets later input overtake the rest of a divided pipeline": Expected(
        ("applied once", "linearizability", "invalid command", "AssertionError"),
        SHARED._replace(
            thresholds=(
                ("dispatch.limits.pipeline_parts.FIRST_OTHERS", 1),
                ("dispatch.connections.JOINED_BYTES_MAX", 0),
            )
        ),
    ),
    "drops a pop at its handover": Expected("queue", QUEUES._replace(fronts=True)),
    "expires keys inside a paused entry": Expected("AssertionError: slot", DIFFERING._replace(entry_pause_us=15_000)),
    "remembers what each node has read": Expected("a retry gets the first reply", DIFFERING),
    "applies entries by its own databases": Expected("equal states", DIFFERING),
    "replays entries by new databases": Expected(
        "equal states", DIFFERING._replace(nodes=1, faults=("kill",), pause_us=20_000), seed=1
    ),
    "returns a partly applied call": Expected(("applied once", *REPEATED), SHARED),
    "does not close a released connection": Expected(
        "AssertionError: a connection that has all its replies", SHARED._replace(faults=("partition",), cut_off_ms=300)
    ),
    "never sends the long reply of a paused entry": Expected(
        "every call is answered",
        SHARED._replace(nodes=1, entry_pause_us=200, thresholds=((LONG_REPLY, 2),), types=("set",)),
    ),
    "logs replies under an earlier call": Expected(
        ("applied once", "linearizability", "invalid command", "AssertionError"), SHARED._replace(faults=("reset",))
    ),
    "ignores unapplied entries": Expected("linearizability", HOLDING, seed=1),
    "ignores the keys of a transaction": Expected("linearizability", HOLDING._replace(transactors=4)),
    "commits without holders": Expected("read leases", HOLDING),
    "promise shorter than the lease": Expected(
        "read leases", HOLDING._replace(faults=("partition",), read_leases_ms=(250,))
    ),
    "read lease that never ends": Expected("read leases", HOLDING),
    "read lease counted from the grant": Expected(
        "read leases", HOLDING._replace(faults=("storm", "pause"), fault_mean_us=700_000), seed=7
    ),
    "reads after a release": Expected(
        "read leases", HOLDING._replace(faults=("slow link", "slow disk"), read_leases_ms=(500,)), seed=1
    ),
    "new leader does not wait for holders": Expected("read leases", SUCCEEDED),
    "ignores the promises in votes": Expected("read leases", SUCCEEDED._replace(read_leases_ms=(100, 500)), seed=4),
}


class Catch(NamedTuple):
    """The result of a search for a planted bug. ``failure`` is None if it was not found."""

    name: str
    runs: int
    seed: int
    virtual_seconds: float
    processor_seconds: float
    failure: Failure | None
    other_failure: Failure | None
    """The last failure that did not count, such as an exception in a planted bug that no longer fits the code."""


def catch(name: str, seeds: Iterable[int], virtual_seconds: float) -> Catch:
    """Run seeds with a bug until one fails with the expected violation."""
    expected = EXPECTED[name]
    runs = seed = 0
    virtual = 0.0
    started = process_time()
    found = other = None
    with PLANTED_BUGS[name]():
        for seed in seeds:
            report = simulate(seed, virtual_seconds, expected.conditions)
            runs += 1
            virtual += report.virtual_seconds
            if (failure := report.failure) is None:
                continue
            if failure.reason.startswith(expected.violation):
                found = failure
                break
            other = failure
    return Catch(name, runs, seed, virtual, process_time() - started, found, other)


def line_of(caught: Catch) -> str:
    """Return the result of a search as one line."""
    if caught.failure is None:
        instead = f"; instead {caught.other_failure.reason.splitlines()[0][:200]}" if caught.other_failure else ""
        return f"{caught.name:<48} NOT FOUND in {caught.runs} runs{instead}"
    return (
        f"{caught.name:<48} seed {caught.seed:>3}, {caught.virtual_seconds:>6.0f} virtual s,"
        f" {caught.processor_seconds:>6.2f} s: {caught.failure.reason.splitlines()[0][:90]}"
    )


if __name__ == "__main__":
    of_one_shard = {name: Bug(plant, EXPECTED[name].violation) for name, plant in PLANTED_BUGS.items()}
    sys.exit(main(of_one_shard | {name: Bug(each.plant, each.rules, shards=3) for name, each in MISTAKES.items()}))
