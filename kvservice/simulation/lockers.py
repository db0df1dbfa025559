"""Simulated clients that take locks and make writes guarded by fencing tokens, including stale ones.

Each client has a lease and renews it at random times. It ignores the clock, so it may keep writing long after its lease
has expired. Each lock protects one key, which holds the token of the last writer.

Checks: a token belongs to one lease and one lock. A request made after a token was returned gets a greater token, or
the same one for the same lease. No write succeeds with a token smaller than the last writer's. Once faults have healed
and renewals stop, all leases expire.

Guarantees: a reply counts as received once a server has sent it on an open connection.
Leaves to the caller: running the final check.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from random import Random
from typing import Final

from kvservice.commands.internal import leases, locks
from kvservice.commands.internal.txn import GROWING, HELD
from kvservice.errors import LeaseNotFound
from kvservice.node.commands.lock_waits import WAIT
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.simulation.clients import Client, ClientSession, Plan, Server
from kvservice.simulation.clock import VirtualClock
from kvservice.simulation.ledger import Ledger
from kvservice.simulation.queues import IMPATIENT_SHARE, PATIENCE_US, settle
from kvservice.simulation.rules import RuleBroken
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables.leases import LeaseTable

NAMES: Final = (b"lock 1", b"lock 2")
TTL_MS: Final = (1_000, 4_000)
"""The range of lease TTLs, all shorter than the final check waits."""


class Register:
    """What all clients together know about the locks."""

    def __init__(self) -> None:
        self.holders: dict[int, tuple[bytes, int]] = {}
        """Lock and lease of each token."""
        self.newest: dict[bytes, int] = dict.fromkeys(NAMES, 0)
        """The greatest token that any client has received for each lock."""
        self.writes = 0
        """The number of guarded writes that succeeded."""
        self.refused = 0
        """The number of guarded writes that were refused because the token no longer held the lock."""

    def record(self, who: str, name: bytes, lease: int, token: int, floor: int) -> None:
        """Check and record a received token; ``floor`` was the newest when it was requested. Raise RuleBroken."""
        if self.holders.setdefault(token, (name, lease)) != (name, lease):
            raise RuleBroken("one holder a token", f"{who} gets {token} for {lease}, which {self.holders[token]} has")
        if token < floor:
            raise RuleBroken("tokens only grow", f"{who} gets {token}, and somebody had {floor} before it asked")
        self.newest[name] = max(self.newest[name], token)

    def check(self, machine: Machine) -> str:
        """Check that no lease or lock remains in the converged state; return the problem, or ""."""
        table = machine.tables.of(LeaseTable)
        left = [lease.number for lease in table.behind(0)]
        return f"leases do not end: {left}" if left else "locks are left" if table.locks.digest else ""


class Locker(Client):
    """A client that takes locks."""

    register: Register
    tag = b""
    """Begins the keys that are used with leases and tokens."""
    _lease = 0
    _asked: Sequence[bytes] = ()
    """The last command sent."""
    _floor = 0
    """The newest known token of the requested lock at the time of the request."""
    _last: tuple[bytes, int] = (NAMES[0], 0)
    """The name and token of the lock that this client acquired last."""

    is_trusted = True

    def _plan(self) -> Plan:
        if self.is_closing:
            self._lease = 0
            return []
        command = self._command()
        self._asked = command
        return [(None, command)]

    def _command(self) -> list[bytes]:
        random = self._random
        if not self._lease:
            return [leases.GRANT, b"%d" % random.randrange(*TTL_MS), self.name.encode()]
        lease, name, (held, token) = b"%d" % self._lease, random.choice(NAMES), self._last
        kind = random.random()
        if kind < 0.3 and token:
            text = b"%d" % token
            return [GROWING, b"1", HELD, held, text, b"1", b"3", b"GETSET", self.tag + b"by " + held, text]
        if kind < 0.55:
            return [leases.BORROW if kind > 0.54 else leases.KEEP, lease]
        if kind < 0.65:
            return [leases.SET, lease, self.tag + b"{c}%d" % random.randrange(8), self.name.encode()]
        if kind < 0.75 and token:
            return [locks.UNLOCK, held, lease]
        if kind < 0.77:
            return [leases.REVOKE, lease]
        self._floor = self.register.newest[name]
        if kind < 0.85:
            return [locks.LOCK, name, lease, b""]
        if random.random() < IMPATIENT_SHARE:
            self._clock.after(random.randrange(PATIENCE_US), self._timed_out, self._request_number + 1)
        return [WAIT, name, lease]

    def on_replies_sent(self, session: ClientSession, replies: list[Reply]) -> None:
        """Check and record the replies that a server has sent."""
        for reply in replies:
            name = self._asked[0]
            if isinstance(reply, ErrorReply):
                if isinstance(reply.cause, LeaseNotFound):
                    self._lease = 0
            elif name == leases.GRANT and isinstance(reply, int):
                self._lease = reply
            elif name == leases.REVOKE:
                self._lease = 0
            elif name in (locks.LOCK, WAIT) and isinstance(reply, int) and reply:
                self.register.record(self.name, self._asked[1], int(self._asked[2]), reply, self._floor)
                self._last = self._asked[1], reply
            elif name == GROWING and isinstance(reply, list):
                self._note_write(reply)
        super().on_replies_sent(session, replies)

    def _note_write(self, reply: list[Reply]) -> None:
        has_held, answers = reply
        if not has_held:
            self.register.refused += 1
            return
        assert isinstance(answers, list)
        [before] = answers
        self.register.writes += 1
        if isinstance(before, bytes) and int(before) > int(self._asked[4]):
            raise RuleBroken("old holders write nothing", f"{self.name} writes {self._asked[4]!r} after {before!r}")


def locking_clients(
    count: int,
    seed: int,
    clock: VirtualClock,
    ledger: Ledger,
    servers: Callable[[], list[Server]],
    pause_us: int,
    tag: bytes = b"",
) -> list[Client]:
    """Return ``count`` clients that take locks."""
    register = Register()
    lockers = [Locker(f"k{at}", clock, Random(f"{seed} k{at}"), ledger, servers, pause_us) for at in range(count)]
    for locker in lockers:
        locker.register, locker.tag = register, tag
    return [*lockers]


def register_of(clients: Sequence[Client]) -> Register | None:
    """Return the clients' shared Register, or None if none of them takes locks."""
    return next((client.register for client in clients if isinstance(client, Locker)), None)


def check_locks(clients: Sequence[Client], clock: VirtualClock, machine: Callable[[], Machine | None]) -> None:
    """Raise RuleBroken if a lease does not expire although no client renews it."""
    register = register_of(clients)
    if register is not None:
        settle("leases end", register.check, clock, machine)
