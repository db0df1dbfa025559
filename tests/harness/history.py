"""Clients that record their operations on a cluster of real processes, and the check of that history.

Each client (``Caller``) is a thread with one connection, to any node, and one command in flight. They use two kinds
of keys:

cells      Strings, lists, hashes, sets and sorted sets that all clients share, a few at a time. Each has a short
           history, which is checked for linearizability when it ends (kvservice/simulation/ledger).
journals   Strings to which one client appends numbers and which all clients read. They last for the whole run, so
           they reveal very stale reads, and writes that were applied twice.

A command with a normal reply was applied. One whose error prefix means "not applied" must never take effect. After
``UNKNOWN``, a broken connection or a timeout, it may or may not have been applied. Clients never retry a write.

Guarantees: leaving ``Load`` ends all threads; every wait has a timeout; a history that fails its check is saved in
build/, and the error names its path.
Leaves to the caller: listing the nodes to connect to, and calling ``settle`` once the cluster is healthy again.
"""

from __future__ import annotations

import socket
import threading
import time
from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path
from random import Random
from typing import Final, NamedTuple, Protocol

import hiredis

from kvservice.errors import NotAppliedError, OutcomeUnknownError, RedanError
from kvservice.simulation.answers import answers_of
from kvservice.simulation.history import Answer
from kvservice.simulation.ledger import Cell, Ledger, OpenOperation
from kvservice.simulation.rules import RuleBroken
from kvservice.simulation.workloads import WORKLOADS
from tests.harness.history_lines import encode_operation
from tests.harness.process import POLL_S, ROOT, TIMEOUT_S
from tests.harness.resp2 import encode_command

KEPT: Final = ROOT / "build" / "histories"
CALLERS: Final = 6
READERS: Final = 3
"""The number of clients that only read journals.

They never wait for a write, so they keep reading from a deposed leader, where a stale read would occur.
"""
READ_REPLY_S: Final = 0.2
"""The reply timeout of the read-only clients.

It is short so that they keep sending new reads to a paused leader, including after a new leader has been elected.
"""
PAUSE_S: Final = 0.012
"""The mean pause between a client's commands. It limits the load to a few hundred a second, to spare the CPU."""
REPLY_S: Final = 4.0
"""A client switches to another node after this long without a reply. It is longer than any failover should take."""
STAY_SHARE: Final = 0.97
"""The probability that a client keeps its connection after a reply. Otherwise it chooses a node again."""
JOURNAL_ENTRIES_MAX: Final = 300
"""After this many acknowledged appends, a client starts a new journal key, so that reading a journal stays cheap."""
NOT_APPLIED: Final = {
    NotAppliedError.resp_prefix,
    *(each.resp_prefix for each in NotAppliedError.__subclasses__() if each.resp_prefix != RedanError.resp_prefix),
}
UNKNOWN: Final = {OutcomeUnknownError.resp_prefix}
ERRORS_OF_MODELS: Final = ("not an integer or out of range", "no such key")
"""The only ERR replies that the workloads expect; they come from INCR and LSET."""


class Refused(Exception):  # noqa: N818 - says what is the case
    """The node reported that the command was not applied."""


class Lost(Exception):  # noqa: N818 - says what is the case
    """The outcome of a command is unknown.

    ``is_connected`` is true if the node replied with UNKNOWN, so that the connection is still usable.
    """

    def __init__(self, why: str, *, is_connected: bool = False) -> None:
        super().__init__(why)
        self.is_connected = is_connected


class Server(Protocol):
    """Any server that speaks RESP."""

    def connect(self) -> socket.socket:
        """Return a connected socket; raises OSError."""


class Connection:
    """One connection to a node, one command at a time."""

    def __init__(self, server: Server, timeout_s: float = REPLY_S) -> None:
        """Connect; raises OSError."""
        self._socket = server.connect()
        self._socket.settimeout(timeout_s)
        self._reader = hiredis.Reader()

    def ask(self, args: Sequence[bytes]) -> Answer | list[Answer]:
        """Run a command. Raises Refused, Lost, or RuleBroken for an unexpected error."""
        try:
            self._socket.sendall(encode_command(list(args)))
            while (reply := self._reader.gets()) is False:
                received = self._socket.recv(1 << 16)
                if not received:
                    raise Lost("the connection ended")
                self._reader.feed(received)
        except OSError as error:
            raise Lost(str(error)) from error
        if isinstance(reply, hiredis.ReplyError):
            prefix = str(reply).split(" ", 1)[0]
            if prefix in NOT_APPLIED:
                raise Refused(str(reply))
            if prefix in UNKNOWN:
                raise Lost(str(reply), is_connected=True)
            if prefix != "ERR" or not str(reply).endswith(ERRORS_OF_MODELS):
                raise RuleBroken("no other errors", f"{b' '.join(args)!r} was answered {reply}")
            return b"ERR"
        return reply  # type: ignore[no-any-return]

    def close(self) -> None:
        """Close the connection."""
        self._socket.close()


class KeptLedger(Ledger):
    """Records operations, checks them for linearizability and saves failing histories. Callers must hold ``lock``."""

    def __init__(self, name: str, random: Random) -> None:
        self.lock = threading.Lock()
        self._name = name
        super().__init__(random, [*WORKLOADS.values()])

    def _judge(self, cell: Cell) -> None:
        try:
            super()._judge(cell)
        except RuleBroken as error:
            lines = [encode_operation(operation) for operation in cell.history.operations()]
            path = keep(f"{self._name}-cell{cell.number}.jsonl", "\n".join(lines) + "\n")
            raise RuleBroken("linearizability", f"the history is in {path}\n{error}") from error


class Entries(NamedTuple):
    """The outcomes of the numbers that one client appended to one key."""

    acknowledged: list[int]
    refused: list[int]

    def fault_of(self, value: bytes, known: int) -> str:
        """Check a journal's value; return a description of the violation, or ``""`` if there is none.

        ``known`` is the number of appends that had been acknowledged before the read was sent.
        """
        numbers = [int(part) for part in value.split(b",")[:-1]]
        seen = set(numbers)
        if len(seen) != len(numbers):
            return f"repeated: {sorted(one for one in seen if numbers.count(one) > 1)}"
        if gone := [one for one in self.acknowledged[:known] if one not in seen]:
            return f"acknowledged and missing: {gone}"
        if ghosts := seen.intersection(self.refused):
            return f"refused and there all the same: {sorted(ghosts)}"
        certain = set(self.acknowledged)
        order = [one for one in numbers if one in certain]
        return "" if order == sorted(order) else f"out of order: {order}"


class Journal:
    """The keys that one client appends to."""

    def __init__(self, caller: str) -> None:
        self.keys: dict[bytes, Entries] = {}
        self._caller = caller
        self._last = 0
        self.current = self._next_key()

    def _next_key(self) -> bytes:
        key = f"journal:{self._caller}:{len(self.keys)}".encode()
        self.keys[key] = Entries([], [])
        return key

    def next(self) -> tuple[bytes, int]:
        """Return the key and number to append."""
        if len(self.keys[self.current].acknowledged) >= JOURNAL_ENTRIES_MAX:
            self.current = self._next_key()
        self._last += 1
        return self.current, self._last


class Load:
    """Client threads that send commands to all nodes; use it as a context manager."""

    def __init__(self, name: str, nodes: Callable[[], Sequence[Server]], seed: int, callers: int = CALLERS) -> None:
        self.ledger = KeptLedger(name, Random(seed))
        self.failure: BaseException | None = None
        self.acknowledged_at = time.monotonic()
        self.gap_s = 0.0
        """The longest time without an acknowledged write, since it was last set to 0."""
        self.acknowledged = 0
        """Writes that were acknowledged."""
        self.name = name
        self._nodes = nodes
        self._stopping = threading.Event()
        self.callers = [
            Caller(self, number, Random(seed * 100 + number), is_reader=number >= callers)
            for number in range(callers + READERS)
        ]
        self.writers = self.callers[:callers]

    def __enter__(self) -> Load:
        for caller in self.callers:
            caller.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    @property
    def is_stopping(self) -> bool:
        """Whether the clients should stop."""
        return self._stopping.is_set()

    def nodes(self) -> Sequence[Server]:
        """Return the nodes that a client may connect to."""
        return self._nodes()

    def emptiest(self, random: Random, *, of_readers: bool) -> Server | None:
        """Return the node with the fewest readers, or the fewest writers, so that no one fault stalls all of them."""
        taken = Counter(id(caller.server) for caller in self.callers if caller.is_reader == of_readers)
        return min(self.nodes(), key=lambda node: (taken[id(node)], random.random()), default=None)

    def direct(self, nodes: Callable[[], Sequence[Server]]) -> None:
        """Replace the list of nodes. Each client uses the new list when it next connects."""
        self._nodes = nodes

    def note_acknowledged(self) -> None:
        """Record that a write was acknowledged now. Call this with the ledger's lock held."""
        now = time.monotonic()
        self.gap_s = max(self.gap_s, now - self.acknowledged_at)
        self.acknowledged_at = now
        self.acknowledged += 1

    def wait_for(self, count: int) -> None:
        """Wait until this many more writes are acknowledged; raises any violation that a client found."""
        goal = self.acknowledged + count
        deadline = time.monotonic() + TIMEOUT_S
        while self.acknowledged < goal:
            self.raise_failure()
            if time.monotonic() > deadline:
                raise TimeoutError(f"{goal - self.acknowledged} of {count} writes were not acknowledged")
            time.sleep(POLL_S)

    def raise_failure(self) -> None:
        """Raise the violation that a client found, if any."""
        if self.failure is not None:
            raise self.failure

    def stop(self) -> None:
        """Stop all clients."""
        self._stopping.set()
        for caller in self.callers:
            caller.join(TIMEOUT_S)
            assert not caller.is_alive(), "a caller hangs"

    def settle(self) -> None:
        """Stop the clients, read all keys a last time, and check the remaining histories and the journals.

        The cluster must be healthy. Raises RuleBroken on a violation.
        """
        self.stop()
        self.raise_failure()
        deadline = time.monotonic() + TIMEOUT_S
        reader = self.callers[0]
        self.ledger.close_all()
        while not self.ledger.is_settled:
            assert time.monotonic() < deadline, "the last reads are not answered"
            asked = self.ledger.last_read("last")
            assert asked is not None, "something waits although no caller does"
            reader.run_asked(asked)
        for caller in self.writers:
            for key in caller.journal.keys:
                while not reader.read_journal(caller, key):
                    assert time.monotonic() < deadline, "the journals are not read"
        reader.leave()
        assert self.ledger.undecided * 100 <= self.ledger.judged, "too many histories were left undecided"

    def __str__(self) -> str:
        ledger = self.ledger
        calls, refused, lost = (sum(counts) for counts in zip(*(caller.counts for caller in self.callers), strict=True))
        refusals = sum((caller.refusals for caller in self.callers), Counter[str]())
        told = "".join(f"; {count} {text}" for text, count in refusals.most_common())
        return (
            f"{calls} calls ({self.acknowledged} writes acknowledged, {refused} refused{told}, {lost} unknown), "
            f"{ledger.judged} histories of {ledger.operations} operations judged, {ledger.undecided} undecided"
        )


class Caller(threading.Thread):
    """One client of the cluster."""

    def __init__(self, load: Load, number: int, random: Random, *, is_reader: bool) -> None:
        super().__init__(daemon=True, name=f"c{number}")
        self.is_reader = is_reader
        self.journal = Journal(self.name)
        self.counts = [0, 0, 0]
        """The numbers of commands [sent, refused, with unknown outcome]. The last stays 0 for a read-only client."""
        self.refusals: Counter[str] = Counter()
        self._load = load
        self._random = random
        self._connection: Connection | None = None
        self.server: Server | None = None
        """The node that this client is connected or connecting to."""

    def run(self) -> None:
        """Send commands until stopped."""
        try:
            while not self._load.is_stopping:
                self._call()
                # This sleep only limits the request rate.
                time.sleep(PAUSE_S * 2 * self._random.random())
        except BaseException as error:
            self._load.failure = self._load.failure or error
        finally:
            self.leave()

    def _call(self) -> None:
        rng = self._random.random()
        if self._connected() is None:
            return
        if self.is_reader:
            writer = self._random.choice(self._load.writers)
            self.read_journal(writer, writer.journal.current)
        elif rng < 0.1:
            writer = self._random.choice(self._load.writers)
            self.read_journal(writer, self._random.choice(list(writer.journal.keys)))
        elif rng < 0.25:
            self._append()
        else:
            with self._load.ledger.lock:
                asked = self._load.ledger.last_read(self.name) or self._load.ledger.next(self.name)
            self.run_asked(asked)

    def _connected(self) -> Connection | None:
        """Return the connection, after opening one if needed; None if no connection can be opened."""
        if self._connection is None:
            self.server = self._load.emptiest(self._random, of_readers=self.is_reader)
            if self.server is None:
                return None
            try:
                self._connection = Connection(self.server, READ_REPLY_S if self.is_reader else REPLY_S)
            except OSError, KeyError:
                # KeyError: the node has not logged its address yet.
                return None
        return self._connection

    def leave(self) -> None:
        """Close the connection."""
        self.server = None
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.close()

    def _ask(self, args: Sequence[bytes]) -> Answer | list[Answer]:
        connection = self._connected()
        if connection is None:
            raise Refused("no connection")
        self.counts[0] += 1
        try:
            answer = connection.ask(args)
        except Refused as refused:
            self.counts[1] += 1
            self.refusals[str(refused)] += 1
            self.leave()
            raise
        except Lost as lost:
            self.counts[2] += not self.is_reader
            if not lost.is_connected:
                self.leave()
            raise
        if self._random.random() > STAY_SHARE:
            self.leave()
        return answer

    def run_asked(self, asked: OpenOperation) -> None:
        """Send a command that the ledger generated, and record its outcome for the linearizability check."""
        ledger = self._load.ledger
        try:
            answer = self._ask(asked.args)
        except Refused:
            with ledger.lock:
                ledger.not_applied(asked)
        except Lost:
            with ledger.lock:
                ledger.lost(asked)
        else:
            with ledger.lock:
                ledger.answered(asked, [answer] if answer == b"ERR" else answers_of(asked.commands, answer))
                if not asked.is_read:
                    self._load.note_acknowledged()

    def _append(self) -> None:
        key, number = self.journal.next()
        entries = self.journal.keys[key]
        try:
            self._ask([b"APPEND", key, b"%d," % number])
        except Refused:
            entries.refused.append(number)
        except Lost:
            pass
        else:
            entries.acknowledged.append(number)
            with self._load.ledger.lock:
                self._load.note_acknowledged()

    def read_journal(self, caller: Caller, key: bytes) -> bool:
        """Read and check a client's journal; return whether the read succeeded. Raises RuleBroken on a violation."""
        entries = caller.journal.keys[key]
        known = len(entries.acknowledged)
        try:
            value = self._ask([b"GET", key])
        except Refused, Lost:
            return False
        assert value is None or isinstance(value, bytes)
        fault = entries.fault_of(value or b"", known)
        if fault:
            told = f"{key!r} {fault}\nvalue {value!r}\nacknowledged {entries.acknowledged}\nrefused {entries.refused}\n"
            path = keep(f"{self._load.name}-{caller.name}.txt", told)
            raise RuleBroken("journals", f"{key.decode()}, {fault}; all of it is in {path}")
        return True


def keep(name: str, text: str) -> Path:
    """Save a file for later analysis in build/; return its path."""
    KEPT.mkdir(parents=True, exist_ok=True)
    path = KEPT / name
    path.write_text(text)
    return path
