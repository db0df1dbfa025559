"""Simulated clients of a stream's consumer group: producers use XADD, consumers XREADGROUP, XACK and XAUTOCLAIM.

Checks: every acknowledged entry is undelivered, pending or confirmed with XACK. An entry is delivered as new once, and
confirmed once. Consumers drop some entries without confirming them, as crashing consumers do.

Guarantees: a reply counts as received once a server has sent it on an open connection.
Leaves to the caller: running the final check after all faults have healed.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from random import Random
from typing import Final, cast

from kvservice.protocol.reply import Reply
from kvservice.simulation.clients import Client, ClientSession, Plan, Server
from kvservice.simulation.clock import VirtualClock
from kvservice.simulation.ledger import Ledger, OpenOperation
from kvservice.simulation.queues import IMPATIENT_SHARE, PATIENCE_US, settle
from kvservice.simulation.rules import RuleBroken
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables.blocked_clients import BlockedClientTable
from kvservice.structures import Stream
from kvservice.structures.streams import parts_of_id

KEY: Final = b"stream"
GROUP: Final = b"readers"
BLOCK_MS: Final = (b"0", b"500", b"3000")
FORGOTTEN_SHARE: Final = 0.2
"""The share of delivered entries that a consumer never confirms."""
CLAIM_SHARE: Final = 0.2
IDLE_MS: Final = b"2000"
"""The idle time after which another consumer may claim an entry."""


class Shared:
    """What all clients together know about the stream."""

    def __init__(self) -> None:
        self.added: set[bytes] = set()
        """Ids of the entries whose XADD was acknowledged."""
        self.given: set[bytes] = set()
        """Ids of the entries that were delivered as new."""
        self.asked: Counter[bytes] = Counter()
        """How often XACK was sent for each id."""
        self.confirmed: set[bytes] = set()

    def check(self, machine: Machine, db: int) -> str:
        """Check the stream in the converged state; return the problem, or ""."""
        stream = machine.databases[db].get(KEY)
        group = stream.groups.shared.get(GROUP) if isinstance(stream, Stream) else None
        if not isinstance(stream, Stream) or group is None:
            return "the stream or its group is lost" if self.added else ""
        pending = {_text_of(entry_id) for entry_id, _ in group.pending}
        of_consumers = [_text_of(entry_id) for each in group.consumers.shared.values() for entry_id, _ in each.pending]
        if sorted(of_consumers) != sorted(pending):
            return f"pending are {sorted(pending)}, and with consumers {sorted(of_consumers)}"
        new = {_text_of(entry_id) for entry_id, _ in stream.entries.between(group.last_id + 1, stream.last_id)}
        if lost := self.added - new - pending - self.asked.keys():
            return f"lost are {sorted(lost)}"
        if new and machine.context.tables.of(BlockedClientTable).key_count:
            return f"clients wait, and there are {sorted(new)}"
        return ""


def _text_of(entry_id: int) -> bytes:
    return b"%d-%d" % parts_of_id(entry_id)


class Adder(Client):
    """Creates the consumer group, then adds entries."""

    shared: Shared
    _has_group = False

    def _plan(self) -> Plan:
        if self.is_closing:
            return []
        if not self._has_group:
            return [(None, [b"XGROUP", b"CREATE", KEY, GROUP, b"0", b"MKSTREAM"])]
        return [(None, [b"XADD", KEY, b"*", b"by", self.name.encode()])]

    def _take(self, asked: OpenOperation | None, reply: Reply) -> bool:
        is_well = super()._take(asked, reply)
        if type(reply) is bytes:
            self.shared.added.add(reply)
        elif is_well:
            self._has_group = True
        return is_well


class Consumer(Client):
    """Reads, claims and confirms entries as a member of the group."""

    shared: Shared
    _asked: Sequence[bytes] = ()
    """The last command sent."""

    def __init__(self, *arguments: object, **options: object) -> None:
        self._unconfirmed: list[bytes] = []
        super().__init__(*arguments, **options)  # type: ignore[arg-type]  # as every client

    def _plan(self) -> Plan:
        if self.is_closing:
            return []
        command = self._command()
        self._asked = command
        return [(None, command)]

    def _command(self) -> list[bytes]:
        random, name = self._random, self.name.encode()
        if self._unconfirmed:
            entry_id = self._unconfirmed.pop()
            self.shared.asked[entry_id] += 1
            return [b"XACK", KEY, GROUP, entry_id]
        if random.random() < CLAIM_SHARE:
            return [b"XAUTOCLAIM", KEY, GROUP, name, IDLE_MS, b"0", b"COUNT", b"3"]
        if random.random() < IMPATIENT_SHARE:
            self._clock.after(random.randrange(PATIENCE_US), self._timed_out, self._request_number + 1)
        count, block_ms = b"%d" % random.randrange(1, 4), random.choice(BLOCK_MS)
        return [b"XREADGROUP", b"GROUP", GROUP, name, b"COUNT", count, b"BLOCK", block_ms, b"STREAMS", KEY, b">"]

    def on_replies_sent(self, session: ClientSession, replies: list[Reply]) -> None:
        """Check and record the replies that a server has sent."""
        for reply in replies:
            if type(reply) is int:
                self._note_confirmed(self._asked[3], reply)
            elif isinstance(reply, list):
                self._note_got(reply)
        super().on_replies_sent(session, replies)

    def _note_confirmed(self, entry_id: bytes, count: int) -> None:
        shared = self.shared
        if count and entry_id in shared.confirmed:
            raise RuleBroken("confirmed once", f"{self.name} confirms {entry_id!r}, which was confirmed")
        if not count and shared.asked[entry_id] == 1:
            raise RuleBroken("pending until confirmed", f"{self.name} cannot confirm {entry_id!r}")
        if count:
            shared.confirmed.add(entry_id)

    def _note_got(self, reply: list[Reply]) -> None:
        is_new = self._asked[0] == b"XREADGROUP"
        entries = cast("list[list[bytes]]", reply[1])
        for entry_id, _ in entries:
            if is_new and entry_id in self.shared.given:
                raise RuleBroken("given once", f"{self.name} gets {entry_id!r} as new, which somebody got before")
            if is_new:
                self.shared.given.add(entry_id)
            if self._random.random() >= FORGOTTEN_SHARE:
                self._unconfirmed.append(entry_id)


def consumer_clients(
    count: int, seed: int, clock: VirtualClock, ledger: Ledger, servers: Callable[[], list[Server]], pause_us: int
) -> list[Client]:
    """Return ``count`` consumers and, unless that is 0, two producers."""
    shared = Shared()
    clients: list[Adder | Consumer] = [
        *(
            Adder(f"a{at}", clock, Random(f"{seed} a{at}"), ledger, servers, pause_us)
            for at in range(2 if count else 0)
        ),
        *(Consumer(f"g{at}", clock, Random(f"{seed} g{at}"), ledger, servers, pause_us) for at in range(count)),
    ]
    for client in clients:
        client.shared = shared
    return [*clients]


def check_stream(clients: Sequence[Client], clock: VirtualClock, machine: Callable[[], Machine | None]) -> None:
    """Raise RuleBroken if the stream's state stays wrong although all faults have healed."""
    consumer = next((client for client in clients if isinstance(client, Consumer)), None)
    if consumer is not None:
        settle("stream", partial(consumer.shared.check, db=consumer.db), clock, machine)
