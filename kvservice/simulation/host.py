"""One simulated machine: a disk that outlives its processes, a clock that may be wrong, and at most one process.

States: off → running ⇄ paused. A process ends by a kill (the disk keeps all writes), a power cut (the disk keeps what
was synced and part of the rest), or by stopping itself after a disk failure.

Guarantees: all of a process's code runs inside `enter`, so a crash point, power cut or disk failure ends it immediately
and nothing of it runs afterwards. Any other exception is a bug and ends the run.
Leaves to the caller: scheduling faults (simulation/faults), and the process itself (simulation/process).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from pathlib import Path
from random import Random
from typing import Any, NamedTuple, Protocol, get_args

from kvservice.settings.config import ReadMode
from kvservice.simulation.clients import Client, ClientSession
from kvservice.simulation.disk import DiskContent, PowerCut, SimulatedDisk
from kvservice.simulation.environment import Environment
from kvservice.simulation.rules import DurableLog, RuleBroken
from kvservice.simulation.timeline import EPOCH_MS
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables.history import Change, Position
from persistence.data_dir import DataDir
from persistence.errors import Damaged, StorageError
from replication.core.membership import Configuration
from replication.core.settings import Settings
from replication.feature_level import NEWEST_LEVEL


class Killed(BaseException):
    """The process is killed at a crash point."""


class DiskCopy(NamedTuple):
    """A copy of a host's disk, and the circumstances in which it was taken."""

    content: DiskContent
    generation: int
    configuration: Configuration
    has_rotted: bool


def _nothing() -> None:
    """An empty event, which only lets a process catch up on its ticks."""


class HostedProcess(Protocol):
    """What a machine needs of its process (simulation/process)."""

    incarnation: int
    machine: Machine

    def boot(self) -> None:
        """Begin to recover from the disk."""

    def catch_up(self) -> None:
        """Run the ticks that are due, before an event."""

    def settle(self) -> None:
        """Schedule the next write and the next tick, after an event."""

    def skip_ticks(self) -> None:
        """Drop the ticks that were missed during a pause."""

    def write_queued(self) -> int | None:
        """Write what is queued for the log."""

    def end(self, *, resets: bool) -> None:
        """End all sessions and streams."""

    def open_session(self, client: Client) -> ClientSession:
        """Accept a connection."""

    def read_from(self, session: ClientSession, data: bytes) -> None:
        """Take bytes from a connection."""

    def close_session(self, session: ClientSession) -> None:
        """Forget a connection that its client has closed."""


class Host[P: HostedProcess]:
    """A simulated machine. ``has_log``: a log was created on its disk. ``is_damaged``: the disk has lost data."""

    def __init__(
        self, name: str, world: Environment[Host[P]], random: Random, new_process: Callable[[Host[P]], P]
    ) -> None:
        self._new_process = new_process
        self.name = name
        self.world = world
        self.random = random
        self.disk = SimulatedDisk()
        self.directory = Path("/") / name
        self.durable = DurableLog()
        self.process: P | None = None
        self.incarnation = 0
        self.feature_level = 0
        """The highest feature level that the installed version supports; 0 before the first start."""
        self.more_databases = 0
        """How many databases its process has beyond those that every node has. A start never takes one away."""
        self.databases = 0
        """The setting that its last process was started with."""
        self.leader_priority = 0
        """Likewise."""
        self.read_modes: list[str] = []
        """The ``read_mode`` of each of its processes so far."""
        self._promised_until_us = 0
        """Until when a leader's lease may depend on an ended process that had ``read_mode`` lease."""
        self.has_log = False
        self.is_damaged = False
        self.has_rotted = False
        """Whether bytes on its disk were corrupted, which a process may detect at any later time."""
        self.was_member = False
        self.is_wiped = False
        """Its disk was replaced by an empty one."""
        self.starts_alone = False
        """Its disk is empty, and its settings name no other member."""
        self.data_dir: DataDir | None = None
        """The directory as its last process has opened it."""
        self.disk_copy: DiskCopy | None = None
        self.is_old_copy = False
        """Its disk was replaced by a copy, and it has not begun a quarantine yet."""
        self.is_retired = False
        """Removed from the cluster: it is not started again."""
        self.is_paused = False
        self._is_waiting = False
        """Whether the process is blocked on its disk, so that incoming events are queued."""
        self.offset_ms = 0
        """The error of the wall clock."""
        self.drift = 1.0 + (2 * random.random() - 1) * world.drift
        self.disk_factor = 1
        self.sync_us = 0
        """Added to each write of the log."""
        self.slowness = 1.0
        """How many times as long a costly write takes here (simulation/work)."""
        self.command_us = 0
        """What applying any other command takes."""
        self.is_disk_hung = False
        self.drops_entries = False
        """Whether appends with entries are lost on their way here, while heartbeats arrive."""
        self.crash_point: tuple[str, int] | None = None
        """(name, n): kill the process the nth time it reaches that crash point."""
        self.pause_at_write_us = 0
        """How long to pause the process after it has issued its next log write; 0 for no pause."""
        self._inbox: deque[tuple[Callable[..., object], tuple[Any, ...]]] = deque()
        self._starts = 0
        """A generation counter, so that a scheduled start is ignored if the host has started or crashed since."""

    @property
    def settings(self) -> Settings:
        """The Raft settings of this host's processes."""
        settings = self.world.settings._replace(leader_lease=self.read_modes[-1] == "lease")
        if self.name not in self.world.patient:
            return settings
        return settings._replace(
            election_ticks_min=2 * settings.election_ticks_min, election_ticks_max=2 * settings.election_ticks_max
        )

    @property
    def is_sound(self) -> bool:
        """Whether the host can be relied on in a majority: its disk has lost nothing, or has recovered it."""
        return not self.is_damaged and not self.durable.is_doubtful

    # ---- time

    def wall_clock_ms(self) -> int:
        """Return the host's wall-clock time, which may be wrong."""
        return EPOCH_MS + self.world.clock.now_us // 1000 + self.offset_ms

    def monotonic_clock_ms(self) -> int:
        """Return the host's monotonic time. The wall clock runs at the same rate, plus its offset."""
        return self.world.clock.now_us // 1000

    # ---- process lifecycle

    @property
    def is_running(self) -> bool:
        """Whether there is a process, paused or not."""
        return self.process is not None

    def start(self) -> None:
        """Start a process, unless one runs."""
        if self.process is not None or self.is_retired:
            return
        self._starts += 1
        self.incarnation += 1
        # In upgrade runs, the initial members start with an older version and get the current one on restart.
        is_first = self.name in self.world.founders and self.incarnation == 1
        self.feature_level = self.world.first_level if is_first else NEWEST_LEVEL
        self.is_paused = False
        self.read_modes.append(self._next_read_mode())
        self.world.trace("%s starts, incarnation %d, %s", self.name, self.incarnation, self.read_modes[-1])
        self.process = process = self._new_process(self)
        self.enter(process, process.boot)

    def _next_read_mode(self) -> str:
        wanted = self.world.conditions.read_mode
        modes: tuple[str, ...] = get_args(ReadMode) if wanted == "mixed" else (wanted,)
        if self.world.clock.now_us < self._promised_until_us:
            # A node has to stay down for an election timeout before it changes from lease to another mode.
            modes = ("lease",)
        if wanted:
            return self.random.choice(modes)
        return "lease" if self.world.settings.leader_lease else "linearizable"

    def start_later(self, delay_us: int) -> None:
        """Start a process after a while, unless one was started or ended meanwhile."""
        self._starts += 1
        self.world.clock.after(delay_us, self._start_if, self._starts)

    def _start_if(self, starts: int) -> None:
        if starts == self._starts:
            self.start()

    def enter(self, process: P, act: Callable[..., object], *arguments: object) -> None:
        """Run one event in a process, turning crashes and disk failures into its end. Hot path."""
        # The event was scheduled for a process that has ended since.
        if self.process is not process:
            return
        if self.is_paused or self._is_waiting:
            self._inbox.append((act, arguments))
            return
        self.world.acting = self
        try:
            process.catch_up()
            act(*arguments)
            process.settle()
        except PowerCut:
            self.lose_power(is_off=True)
        except Killed:
            self.world.count("killed at a crash point")
            self.kill()
        except StorageError as error:
            if isinstance(error, Damaged):
                self.finds_damage(str(error))
            self.world.trace("%s stops: %s", self.name, error)
            self.world.count("stopped by its disk")
            self.kill()

    def finds_damage(self, error: str) -> None:
        """Record that the process found a damaged file. Raises RuleBroken unless corruption was injected here."""
        if not self.has_rotted:
            raise RuleBroken("no damage by itself", f"{self.name}: {error}")
        self.world.count("damage found")

    def kill(self) -> None:
        """End the process; its disk keeps everything that was written."""
        self._end(resets=True)
        self.disk.close_all()
        self.world.trace("%s is killed", self.name)
        self.start_later(self._pause_us())

    def lose_power(self, *, is_off: bool = False) -> None:
        """Cut the power: in the middle of a write if one is due, and keep any part of what was not synced."""
        process = self.process
        if process is not None and not is_off:
            self._tear(process)
        draw = self.random.random
        self._end(resets=False)
        share = self.random.choice((0.0, 0.5, 0.9, 1.0))
        self.disk.power_returns(lambda: draw() < share, self.random.randrange(self.disk.names_pending + 1))
        self.world.trace("%s loses power", self.name)
        self.start_later(self._pause_us())

    def _tear(self, process: P) -> None:
        """Start writing the queued log records, and cut the power during one of the disk calls."""
        self.disk.cut_power_at(1 + self.random.randrange(3), after=self.random.random() < 0.5)
        try:
            process.write_queued()
        except PowerCut, StorageError:
            return

    def _end(self, *, resets: bool) -> None:
        process, self.process = self.process, None
        self._starts += 1
        self.is_paused = self._is_waiting = False
        self._inbox.clear()
        self.crash_point = None
        if process is not None:
            if self.settings.leader_lease:
                timeout_us = int(self.settings.election_ticks_min * self.world.tick_us * self.drift)
                self._promised_until_us = self.world.clock.now_us + timeout_us
            self.world.network.detach(self.name, resets=resets)
            process.end(resets=resets)

    def _pause_us(self) -> int:
        return 20_000 + self.random.randrange(self.random.choice((300_000, 3_000_000, 20_000_000)))

    def wipe(self) -> None:
        """Replace the disk with an empty one. No process may be running."""
        assert self.process is None
        self.disk.wipe()
        self.has_log = self.has_rotted = False
        self.is_wiped = True
        self.is_old_copy = False
        self.data_dir = None
        self.durable.is_doubtful = True

    def put_back(self, copy: DiskCopy) -> None:
        """Replace the disk with a copy. No process may be running."""
        self.wipe()
        self.disk.put_back(copy.content)
        self.has_log = self.is_old_copy = True
        self.has_rotted, self.starts_alone = copy.has_rotted, False
        self.durable.hard_state = self.disk_copy = None

    def retire(self) -> None:
        """Take the machine away for good."""
        self.is_retired = True
        self._end(resets=True)

    def pause(self) -> None:
        """Stop the process as SIGSTOP does: what arrives waits."""
        if self.process is not None:
            self.enter(self.process, _nothing)
        self.is_paused = self.process is not None

    def resume(self) -> None:
        """Let a paused process go on."""
        if self.is_paused:
            self.is_paused = False
            if self.process is not None:
                self.process.skip_ticks()
                if self.random.random() < 0.5:
                    # An event loop handles ready sockets in any order; here, clients go before peers.
                    read_from = self.process.read_from
                    self._inbox = deque(sorted(self._inbox, key=lambda waiting: waiting[0] != read_from))
            self._take_inbox()

    def wait_for_disk(self, process: P, delay_us: int, act: Callable[[], object]) -> None:
        """Block a process for ``delay_us``, then run ``act`` before any queued event."""
        self.world.count("waits for a disk")
        self._is_waiting = True
        self.world.clock.after(delay_us, self._go_on, process, act)

    def _go_on(self, process: P, act: Callable[[], object]) -> None:
        if self.process is process:
            self._is_waiting = False
            self._inbox.appendleft((act, ()))
            if not self.is_paused:
                self._take_inbox()

    def _take_inbox(self) -> None:
        """Run the events that were queued while the process was paused or blocked."""
        inbox, self._inbox = self._inbox, deque()
        process = self.process
        for act, arguments in inbox:
            if process is not None:
                self.enter(process, act, *arguments)

    def reach(self, point: str) -> None:
        """Called at each crash point: pause or kill the process if that was scheduled."""
        if self.pause_at_write_us and point == "persisting":
            # The current event still runs to its end.
            self.is_paused = True
            self.world.clock.after(self.pause_at_write_us, self.resume)
            self.pause_at_write_us = 0
        wanted = self.crash_point
        if wanted is not None and wanted[0] == point:
            if wanted[1] <= 1:
                self.crash_point = None
                raise Killed
            self.crash_point = point, wanted[1] - 1

    # ---- clients

    @property
    def is_listening(self) -> bool:
        """Whether a process would accept a connection."""
        return self.process is not None

    @property
    def cluster_level(self) -> int:
        """The cluster feature level that the process has applied; 0 if the host is down."""
        return self.process.machine.tables.level if self.process is not None else 0

    def has_ended(self, incarnation: int) -> bool:
        """Return whether one of the host's processes has ended, or has been removed from the cluster."""
        return self.process is None or self.incarnation != incarnation or self not in self.world.members()

    def number_at(self, key: bytes) -> int:
        """Return the integer stored at a key on this host, or 0."""
        value = self.process.machine.databases[0].get(key) if self.process is not None else None
        return value if isinstance(value, int) else 0

    def changes_since(self, position: Position, count: int) -> tuple[Position, list[Change]]:
        """Return the oldest position in the host's change history, and up to ``count`` changes from ``position``."""
        if self.process is None:
            return position, []
        history = self.process.machine.notifications.history
        return history.first, history.since(position, count) if history.is_on and position >= history.first else []

    def connect(self, client: Client) -> ClientSession:
        """Open a session on the running process."""
        assert self.process is not None
        return self.process.open_session(client)

    def receive(self, session: ClientSession, data: bytes) -> None:
        """Deliver bytes to a session's process, now or when it resumes."""
        process = self.process
        if process is not None and process.incarnation == session.incarnation:
            self.enter(process, process.read_from, session, data)

    def disconnect(self, session: ClientSession) -> None:
        """Notify a session's node that the client has closed the session."""
        process = self.process
        if process is not None and process.incarnation == session.incarnation:
            self.enter(process, process.close_session, session)
