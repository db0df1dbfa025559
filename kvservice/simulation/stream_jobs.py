"""A job queue on a stream of Redis 8: idempotent XADD, XREADGROUP with CLAIM, XNACK, XACKDEL, XDELEX and ACKED.

A producer repeats the XADD of a job until it has a reply, and sometimes after that. A worker finishes a job, releases
it, or abandons it as if it had crashed; another worker then claims it.

Checks: each job has exactly one entry. An entry is new once, is claimed only when it has been idle for long enough, is
finished once, and is not delivered after that. No trim or XDELEX removes an unfinished job. At the end no worker is
blocked while a job is unfinished.
Leaves to the caller: a run without eviction; running the final check after all faults have healed.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from random import Random
from typing import Any, Final, cast

from kvservice.errors import OutcomeUnknownError
from kvservice.protocol.reply import OK, ErrorReply, Reply
from kvservice.simulation.clients import Client, Plan, Server
from kvservice.simulation.clock import VirtualClock
from kvservice.simulation.ledger import Ledger, OpenOperation
from kvservice.simulation.queues import settle
from kvservice.simulation.rules import RuleBroken
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables.blocked_clients import BlockedClientTable
from kvservice.structures import Stream
from kvservice.structures.streams import ID_MAX, parts_of_id

KEY: Final = b"stream:jobs"
GROUP: Final = b"workers"
IDLE_MS: Final = 500
PRODUCERS: Final = 2
ONE_ENTRY: Final = "one entry for each job"
DELIVERY: Final = "stream jobs"
IMPATIENT_SHARE: Final = 0.1
"""The share of XADDs whose producer gives up the connection before the reply can have come."""


class Jobs:
    """What the clients of a run know together."""

    def __init__(self) -> None:
        self.entries: dict[bytes, bytes] = {}
        """The entry id of each job that a client has seen."""
        self.delivered: set[bytes] = set()
        self.finishing: set[bytes] = set()
        """Ids for which an acknowledgement was sent."""
        self.finished: dict[bytes, int] = {}
        """Ids whose acknowledgement has succeeded, each with the number of those before it."""
        self.retries = 0
        self.claims = 0

    def note(self, job: bytes, entry_id: bytes) -> None:
        """Record which entry has a job. Raise RuleBroken if another one has it too."""
        if self.entries.setdefault(job, entry_id) != entry_id:
            raise RuleBroken(ONE_ENTRY, f"{job!r} has the entries {self.entries[job]!r} and {entry_id!r}")

    def check(self, machine: Machine, db: int) -> str:
        """Check the stream in the converged state; return the problem, or ""."""
        stream = machine.databases[db].get(KEY)
        if not isinstance(stream, Stream):
            return "the stream is lost" if self.entries else ""
        stored = {b"%d-%d" % parts_of_id(entry_id): texts[1] for entry_id, texts in stream.between(0, ID_MAX)}
        for entry_id, job in stored.items():
            self.note(job, entry_id)
        if stream.added != len(self.entries):
            return f"{stream.added} entries were added for {len(self.entries)} jobs"
        unfinished = set(self.entries.values()) - self.finishing
        if lost := unfinished - stored.keys():
            return f"lost are {sorted(lost)}"
        if unfinished and machine.tables.of(BlockedClientTable).is_awaited((db, KEY)):
            return f"workers wait, and {sorted(unfinished)} are unfinished"
        return ""


class Producer(Client):
    """Creates and configures the stream, then adds jobs."""

    jobs: Jobs
    _has_group = False
    _is_configured = False
    _number = 0
    """The number of the job that has no reply yet."""
    _job = b""
    _is_open = False
    """Whether the last XADD may have been applied without a reply."""

    def _plan(self) -> Plan:
        if self.is_closing:
            return []
        if not self._has_group:
            return [(None, [b"XGROUP", b"CREATE", KEY, GROUP, b"0", b"MKSTREAM"])]
        if not self._is_configured:
            # Clocks jump by hours. No id may expire, and the second producer's XCFGSET changes nothing.
            return [(None, [b"XCFGSET", KEY, b"IDMP-DURATION", b"86400", b"IDMP-MAXSIZE", b"10000"])]
        random, name = self._random, self.name.encode()
        number = random.randrange(self._number + 1) if random.random() < 0.2 else self._number
        self._job = b"%b/%d" % (name, number)
        self.jobs.retries += self._is_open
        self._is_open = True
        if random.random() < IMPATIENT_SHARE:
            self._clock.after(random.randrange(3000), self._timed_out, self._request_number + 1)
        idempotent = [b"IDMP", name, b"%d" % number] if number % 2 else [b"IDMPAUTO", name]
        trim = random.choice([[], [b"MAXLEN", b"1", b"ACKED"], [b"ACKED", b"MAXLEN", b"~", b"0"]])
        return [(None, [b"XADD", KEY, *idempotent, *trim, b"*", b"job", self._job])]

    def _take(self, asked: OpenOperation | None, reply: Reply) -> bool:
        is_well = super()._take(asked, reply)
        self._is_open &= isinstance(reply, ErrorReply) and isinstance(reply.cause, OutcomeUnknownError)
        if not self._has_group:
            self._has_group = is_well
        elif not self._is_configured:
            self._is_configured = reply == OK
        elif isinstance(reply, bytes):
            self.jobs.note(self._job, reply)
            self._number += self._job.endswith(b"/%d" % self._number)
        return is_well


class Worker(Client):
    """Takes new and idle jobs, and finishes, releases or abandons each."""

    jobs: Jobs
    _asked: Sequence[bytes] = ()
    _held: Sequence[bytes] = ()
    _finished_before = 0
    """How many jobs were finished when the last command was sent."""

    def _plan(self) -> Plan:
        if self.is_closing:
            return []
        self._asked = command = self._command()
        self._finished_before = len(self.jobs.finished)
        return [(None, command)]

    def _command(self) -> list[bytes]:
        random = self._random
        if not self._held:
            options = [b"COUNT", b"%d" % random.randint(1, 3), b"BLOCK", random.choice((b"0", b"2000"))]
            options += [b"CLAIM", b"%d" % IDLE_MS]
            return [b"XREADGROUP", b"GROUP", GROUP, self.name.encode(), *options, b"STREAMS", KEY, b">"]
        entry_id, self._held = self._held[0], self._held[1:]
        ids, kind = [b"IDS", b"1", entry_id], random.random()
        if kind < 0.15:
            return [b"XNACK", KEY, GROUP, random.choice((b"SILENT", b"FAIL", b"FATAL")), *ids]
        if kind < 0.3:
            # The job is abandoned, and ACKED must keep its entry.
            return [b"XDELEX", KEY, b"ACKED", *ids]
        self.jobs.finishing.add(entry_id)
        if kind < 0.6:
            return [b"XACK", KEY, GROUP, entry_id]
        return [b"XACKDEL", KEY, GROUP, random.choice((b"KEEPREF", b"DELREF", b"ACKED")), *ids]

    def _take(self, asked: OpenOperation | None, reply: Reply) -> bool:
        name, entry_id, jobs = self._asked[0], self._asked[-1], self.jobs
        if name == b"XREADGROUP" and isinstance(reply, list):
            self._held = [self._delivered(*entry) for entry in cast("list[Any]", reply[1])]
        elif name in (b"XACK", b"XACKDEL") and reply in (1, [1]):
            if entry_id in jobs.finished:
                raise RuleBroken(DELIVERY, f"{self.name} finishes {entry_id!r}, which was finished")
            jobs.finished[entry_id] = len(jobs.finished)
        elif name == b"XDELEX" and reply != [2] and isinstance(reply, list) and entry_id not in jobs.finishing:
            raise RuleBroken(DELIVERY, f"XDELEX ACKED answers {reply!r} for the unfinished {entry_id!r}")
        return super()._take(asked, reply)

    def _delivered(self, entry_id: bytes, fields: list[bytes], idle_ms: int, times: int) -> bytes:
        jobs = self.jobs
        jobs.note(fields[1], entry_id)
        if jobs.finished.get(entry_id, self._finished_before) < self._finished_before:
            raise RuleBroken(DELIVERY, f"{self.name} gets {entry_id!r}, which was finished")
        if idle_ms >= IDLE_MS:
            jobs.claims += 1
        elif (idle_ms, times) != (0, 0) or entry_id in jobs.delivered:
            raise RuleBroken(DELIVERY, f"{self.name} gets {entry_id!r} again after {idle_ms} ms")
        else:
            jobs.delivered.add(entry_id)
        return entry_id


def stream_job_clients(
    count: int, seed: int, clock: VirtualClock, ledger: Ledger, servers: Callable[[], list[Server]], pause_us: int
) -> list[Client]:
    """Return ``count`` workers and, unless that is 0, the producers. These are slower, so that workers block."""
    producers = [
        Producer(f"xp{at}", clock, Random(f"{seed} xp{at}"), ledger, servers, 4 * pause_us)
        for at in range(PRODUCERS if count else 0)
    ]
    workers = [Worker(f"xw{at}", clock, Random(f"{seed} xw{at}"), ledger, servers, pause_us) for at in range(count)]
    clients: list[Producer | Worker] = [*producers, *workers]
    jobs = Jobs()
    for client in clients:
        client.jobs = jobs
    return [*clients]


def check_stream_jobs(clients: Sequence[Client], clock: VirtualClock, machine: Callable[[], Machine | None]) -> None:
    """Raise RuleBroken if the stream's state stays wrong although all faults have healed."""
    worker = next((client for client in clients if isinstance(client, Worker)), None)
    if worker is not None:
        settle(DELIVERY, partial(worker.jobs.check, db=worker.db), clock, machine)
