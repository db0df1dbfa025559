"""Clients that stay on one node and wait for its log: a worker, a subscriber and a caching client on every member.

Checks, made while a fault lasts: each client gets its replies, messages and invalidations, or its connection is closed.
No job stays away from both the list and the workers, and none is delivered twice.

Leaves to the caller: sending ``next_writes`` through nodes that are able, and checking only while those are a majority.
"""

from __future__ import annotations

from collections.abc import Sequence
from random import Random
from typing import Final

from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.protocol.table import Args
from kvservice.simulation.clients import Client, ClientSession, Plan, Server
from kvservice.simulation.clock import VirtualClock
from kvservice.simulation.ledger import Ledger, OpenOperation
from kvservice.simulation.queues import Queue, Worker
from kvservice.simulation.rules import RuleBroken
from kvservice.state_machine.machine import Machine
from kvservice.structures import List

JOBS: Final = b"lasting jobs"
NEWS: Final = b"lasting news"
"""A channel, and a key."""
PAUSE_US: Final = 400_000
BURST_JOBS: Final = 8
"""Some pushes have this many jobs, so that workers also find jobs without blocking."""


class WaitingClient(Client):
    """A client that never gives up waiting by itself."""

    timeout_us = 3_600_000_000
    waiting_since_us: int | None = None

    @property
    def waited_us(self) -> int:
        """For how long its node has owed it something; 0 if that node is down."""
        if self.waiting_since_us is None or self._server is None or not self._server.is_listening:
            return 0
        return self._clock.now_us - self.waiting_since_us

    def stop(self) -> None:
        """Disconnect for good."""
        self.is_closing = True
        if self._session is not None:
            self._give_up()

    def _connects(self) -> bool:
        return not self.is_closing and super()._connects()

    def _later(self) -> None:
        if not self.is_closing:
            super()._later()

    def _send(self, plan: Plan) -> None:
        self.waiting_since_us = self._clock.now_us
        super()._send(plan)

    def _take(self, asked: OpenOperation | None, reply: Reply) -> bool:
        self.waiting_since_us = None
        return super()._take(asked, reply)

    def _leave(self) -> None:
        self.waiting_since_us = None
        super()._leave()


class WaitingWorker(WaitingClient, Worker):
    """Takes jobs with BLPOP."""

    timeouts = (b"0.5", b"1")


class Listener(WaitingClient):
    """Sends one command, and then expects a push for every write."""

    command: list[bytes]
    _listening: ClientSession | None = None

    def _plan(self) -> Plan:
        if self._session is None or self._listening is self._session:
            return []
        self._session.protocol = 3
        return [(None, self.command)]

    def _take(self, asked: OpenOperation | None, reply: Reply) -> bool:
        self._listening = None if isinstance(reply, ErrorReply) else self._session
        return super()._take(asked, reply)

    def expect_push(self) -> None:
        """Note that a write has been acknowledged."""
        if self._session is not None and self._listening is self._session and self.waiting_since_us is None:
            self.waiting_since_us = self._clock.now_us

    def pushed(self, session: ClientSession, _encoded: bytes) -> None:
        """Take a message or an invalidation."""
        if session is self._listening:
            self.waiting_since_us = None


class WaitingClients:
    """These clients on all members, for one phase of a run."""

    def __init__(self, servers: Sequence[Server], clock: VirtualClock, random: Random, ledger: Ledger) -> None:
        self._clock, self._random, self._ledger = clock, random, ledger
        # Jobs of an earlier phase may still be in the list.
        self._queue = Queue(b"%b %d" % (JOBS, clock.now_us))
        self._missing_since_us: dict[bytes, int] = {}
        self._listeners: list[Listener] = []
        self._clients: list[WaitingClient] = []
        for server in servers:
            self._add_clients(server)

    def _add_clients(self, server: Server) -> None:
        of_client = self._clock, Random(self._random.random()), self._ledger, lambda: [server], PAUSE_US
        worker = WaitingWorker(f"the worker of {server.name}", *of_client)
        subscriber = Listener(f"the subscriber of {server.name}", *of_client)
        cache = Listener(f"the caching client of {server.name}", *of_client)
        worker.queue = self._queue
        subscriber.command = [b"SUBSCRIBE", NEWS]
        cache.command = [b"CLIENT", b"TRACKING", b"ON", b"BCAST", b"PREFIX", NEWS]
        self._listeners += [subscriber, cache]
        self._clients += [worker, subscriber, cache]

    def next_writes(self) -> list[Args]:
        """Return commands that give each kind of client something."""
        first = self._queue.last + 1
        self._queue.last += BURST_JOBS if self._random.random() < 0.1 else 1
        jobs = [b"%d" % number for number in range(first, self._queue.last + 1)]
        return [[b"RPUSH", self._queue.key, *jobs], [b"PUBLISH", NEWS, b""], [b"SET", NEWS, b""]]

    def answered(self, commands: list[Args], replies: list[Reply]) -> None:
        """Take the replies to ``next_writes``."""
        if not any(isinstance(reply, ErrorReply) for reply in replies):
            self._queue.pushed.update(commands[0][2:])
            for listener in self._listeners:
                listener.expect_push()

    def check_answers(self, wait_us_max: int) -> None:
        """Raise RuleBroken if a client has waited for too long on an open connection."""
        for client in self._clients:
            if client.waited_us > wait_us_max:
                raise RuleBroken("serves or sends away", f"{client.name} gets nothing, and is not disconnected")

    def check_jobs(self, machine: Machine, wait_us_max: int) -> None:
        """Raise RuleBroken if a job was delivered twice, or has been missing from the leader's list for too long."""
        queue, now_us = self._queue, self._clock.now_us
        if twice := sorted(job for job, count in queue.taken.items() if count > 1):
            raise RuleBroken("taken once", f"workers got these jobs twice: {twice}")
        value = machine.databases[0].get(queue.key)
        missing = queue.pushed - queue.taken.keys() - set(value.items() if isinstance(value, List) else ())
        self._missing_since_us = {job: self._missing_since_us.get(job, now_us) for job in missing}
        if lost := sorted(job for job, since_us in self._missing_since_us.items() if now_us - since_us > wait_us_max):
            raise RuleBroken("no job is lost", f"these jobs have reached no worker, and are not in the list: {lost}")

    def stop(self) -> None:
        """Disconnect all clients."""
        for client in self._clients:
            client.stop()
