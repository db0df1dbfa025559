"""Replicates a running Redis by acting as its replica: first its RDB snapshot, then every write until the cutover.

The source's INFO is polled every second, for the lag and for the end of the cutover (migration/switch). A later import
resumes with PSYNC at the offset in the cluster's record.

Guarantees: the offset acknowledged to the source is durable in the cluster, so WAIT on the source can be trusted. After
a broken connection, the stream resumes after the last complete transaction, or the import fails. A FAILOVER of
the source does not leave it waiting for the import to become its primary. The source buffers writes only while it makes
and sends its snapshot, and up to HELD_BYTES_MAX if TMPDIR is full: a slow cluster fills migration/drain instead.
Reference: redis/src/replication.c, syncWithMaster and slaveTryPartialResynchronization.
"""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from math import inf
from tempfile import gettempdir
from time import monotonic, sleep
from typing import BinaryIO, Final

from kvservice.migration.buffer import Buffer
from kvservice.migration.command_reader import CommandReader
from kvservice.migration.display import Display
from kvservice.migration.drain import FullError
from kvservice.migration.errors import CannotResumeError, MigrationError, TruncatedError
from kvservice.migration.loader import Loader
from kvservice.migration.rdb_reader import Part, RdbReader
from kvservice.migration.record import Progress
from kvservice.migration.source import CHANGES, Link, RefusedError, Source, check_server
from kvservice.migration.source_memory import SourceMemory
from kvservice.migration.switch import Switch
from kvservice.protocol.encoding import encode_command
from kvservice.rdb.file import fixed

SILENCE_SECONDS_MAX: Final = 60.0
"""Redis's repl-timeout. A primary sends a PING every 10 seconds."""
RECONNECTS_MAX: Final = 5
"""In a row, without getting further. A failover takes one or two; more mean that the same thing fails each time."""
HELD_BYTES_MAX: Final = 64 * 1024 * 1024
"""Of writes that wait in the source while TMPDIR is full. This is Redis's default soft limit for a replica."""
HEARTBEAT: Final = encode_command([b"REPLCONF", b"ACK", b"0"])
"""Acknowledges nothing. The source drops a silent replica, and after a diskless snapshot keeps writes until an ACK."""
POLL_SECONDS: Final = 0.2
QUIET_SECONDS: Final = 1.0
BATCH_SECONDS, GATHER_SECONDS = 0.05, 0.01
"""A batch costs as much as some hundred commands, so the stream is gathered for this long, looking this often."""
UNRECORDED_BYTES_MAX: Final = 8 * 1024
"""Of pings and messages without a write between them. Recording each would keep an idle cluster writing, and would put
the record beyond the last offset that a promoted replica has. This is half of the smallest backlog."""
POSITION: Final = re.compile(r"(\d+) (\d+)((?: \S+)*)")
"""The offset, the selected database, and ``Switch.seen``."""
FULL_SYNC: Final = re.compile(r"FULLRESYNC (\w+) (\d+)")
RDB_START: Final = re.compile(r"\$(?:(\d+)|EOF:(\w{40}))")
"""The RDB transfer starts with its length or, if it is diskless, with the marker that will end it."""
REAL_REPLICA: Final = re.compile(r",port=[1-9]\d*,state=online")
"""In INFO's line about a replica. An import announces no port."""


class Replica:
    """One replication from a source. Its methods raise MigrationError, OSError, and the loader's errors."""

    def __init__(self, source: Source, memory: SourceMemory, display: Display) -> None:
        self._source = source
        self._memory = memory
        self._display = display
        self._link = Link(source)
        self._commands = CommandReader()
        self._replication_id = ""
        self._offset = 0
        """The replication offset after the last complete transaction that was given to the loader."""
        self._source_offset = inf
        """The source's replication offset at the last INFO poll."""
        self._received_s = self._polled_s = 0.0
        self._reached_offset = 0
        self._switch = Switch(source, display)
        self._is_done = self._has_seen_request = self._has_named_failover = False
        self._has_real_replica = False
        self.is_switching = False
        """Set by the caller to request the cutover, possibly from a signal handler."""

    def close(self) -> None:
        """Close the connection."""
        self._link.close()

    @property
    def progress(self) -> Progress:
        """The replication id, and the position after all that was given to the loader."""
        return Progress(
            self._replication_id, " ".join([f"{self._offset} {self._commands.database}", *self._switch.seen])
        )

    def begin(self, recorded: Progress | None) -> bool:
        """Ask the source to continue at the recorded offset, or else for a full synchronization."""
        fields = self._source.info()
        check_server(self._source, fields)
        self._watch_failover(fields)
        self._switch.note(fields)
        if fields.get("repl_backlog_active") == "0" and (size := fields.get("repl_backlog_size", "")).isdecimal():
            self._memory.admit("the backlog for a first replica (repl-backlog-size)", int(size))
        if recorded is not None and (position := POSITION.fullmatch(recorded.position)):
            word, _, new_id = (reply := self._psync(recorded.source_id, int(position[1]) + 1)).partition(" ")
            if word == "CONTINUE":
                self._replication_id = new_id or recorded.source_id
                self._offset, self._commands.database = int(position[1]), int(position[2])
                self._switch.recall(position[3].split())
                return True
        else:
            self._display.say(f"waiting for the snapshot of {self._source}")
            reply = self._psync("?", -1)
        answer = FULL_SYNC.match(reply)
        if answer is None:
            raise RefusedError("PSYNC", "it does not answer as Redis does")
        self._replication_id, self._offset = answer[1], int(answer[2])
        return False

    def _psync(self, replication_id: str, offset: int) -> str:
        self._link.ask("REPLCONF", "capa", "eof", "capa", "psync2")
        # Valkey 9 sends its newest types only to a replica that names a version. Other servers refuse this option.
        with suppress(MigrationError):
            self._link.ask("REPLCONF", "version", "9.0.0")
        self._link.socket.settimeout(SILENCE_SECONDS_MAX)
        reply = self._link.ask("PSYNC", replication_id, str(offset))
        self._link.drain(HEARTBEAT, self._holds_little)
        return reply

    def _holds_little(self) -> bool:
        """Return whether the source has few writes that the loader lacks. Runs in the thread of the drain."""
        try:
            return int(self._source.info()["master_repl_offset"]) - self._offset <= HELD_BYTES_MAX
        except OSError, MigrationError, KeyError, ValueError:
            return False

    def first_copy(self, spool: BinaryIO | None) -> Iterator[Part]:
        """Return the source's snapshot. With ``spool``, it is read to its end first."""
        return self._snapshot("copying") if spool is None else self._checked_snapshot(spool)

    def _snapshot(self, title: str, keep: Callable[[bytes], object] | None = None) -> Iterator[Part]:
        """Yield the source's snapshot as it arrives, and pass its bytes to ``keep``."""
        buffer = self._link.buffer
        try:
            start = RDB_START.fullmatch(line := self._link.line())
            if start is None:
                raise MigrationError(f"it did not send a snapshot: {line}")
            reader = RdbReader(buffer, keep)
            yield from self._with_progress(reader, buffer, title, int(start[1]) if start[1] else None)
            buffer.take(fixed(len(start[2] or "")))
        except TruncatedError, ConnectionResetError:
            raise MigrationError(
                "it closed the connection during the copy; its log says why (client-output-buffer-limit?)"
            ) from None
        self._commands.database = reader.stream_database

    def _checked_snapshot(self, file: BinaryIO) -> Iterator[Part]:
        """Read the whole snapshot into a file now, which validates it; return an iterator over that copy."""

        def keep(content: bytes) -> None:
            try:
                file.write(content)
            except OSError as error:
                raise MigrationError(
                    f"its snapshot cannot be kept in {gettempdir()}: {error.strerror}; TMPDIR names another directory"
                ) from None

        deque(self._snapshot("checking", keep), maxlen=0)
        size_bytes = file.tell()
        file.seek(0)
        buffer = Buffer(file.read)
        return self._with_progress(RdbReader(buffer), buffer, "copying", size_bytes)

    def _with_progress(self, reader: RdbReader, buffer: Buffer, title: str, size_bytes: int | None) -> Iterator[Part]:
        shown = buffer.offset
        with self._display.bar(title, size_bytes) as advance:
            for part in reader.parts():
                yield part
                advance(buffer.offset - shown)
                shown = buffer.offset

    def follow(self, loader: Loader) -> None:
        """Replay the source's writes. Return when the cutover has been requested and no write is left."""
        losses = 0
        while True:
            buffer, first_offset = self._link.buffer, self._offset
            buffer.read = lambda size: self._receive(loader, size)
            self._link.socket.settimeout(POLL_SECONDS)
            self._received_s, origin = monotonic(), self._offset - buffer.offset
            with suppress(TruncatedError):
                for writes in self._commands.transactions(buffer):
                    loader.add(writes)
                    self._offset = origin + buffer.offset
                    if writes or self._offset - self._reached_offset > UNRECORDED_BYTES_MAX:
                        self._reach(loader)
            if self._is_done:
                return
            losses = losses + 1 if self._offset == first_offset else 1
            if losses > RECONNECTS_MAX:
                raise MigrationError(
                    f"the connection was lost {losses} times in a row; its log says why (client-output-buffer-limit?)"
                )
            self._reconnect()

    def _reach(self, loader: Loader) -> None:
        self._reached_offset = self._offset
        loader.reach(self.progress)

    def _receive(self, loader: Loader, size: int) -> bytes:
        """Apply the commands read so far, then wait for more. Return b"" after the cutover or a disconnect."""
        due_s = monotonic() + BATCH_SECONDS
        while True:
            loader.flush()
            self._poll_if_due(loader)
            if self._is_done:
                return b""
            try:
                # FAILOVER promotes the first replica whose offset equals the source's. One byte more never does, and
                # means the same to WAIT, because no command ends there.
                self._link.send("REPLCONF", "ACK", str(self._offset + self._has_real_replica))
                received = self._link.socket.recv(size)
            except OSError as error:
                if isinstance(error, FullError):
                    self._display.say(f"{self._source}: {error}")
                if not isinstance(error, TimeoutError) or monotonic() - self._received_s > SILENCE_SECONDS_MAX:
                    return b""
            else:
                self._received_s = monotonic()
                return received and received + self._gather(size - len(received), due_s)

    def _gather(self, size: int, due_s: float) -> bytes:
        """Return up to ``size`` further bytes that arrive until ``due_s``. The next read reports any error."""
        parts: list[bytes] = []
        self._link.socket.settimeout(0)
        with suppress(OSError):
            while size > 0:
                try:
                    parts.append(self._link.socket.recv(size))
                except TimeoutError:
                    if monotonic() >= due_s:
                        break
                    sleep(GATHER_SECONDS)
                else:
                    size = size - len(parts[-1]) if parts[-1] else 0
        self._link.socket.settimeout(POLL_SECONDS)
        return b"".join(parts)

    def _poll_if_due(self, loader: Loader) -> None:
        """Once a second, show the replication lag and check whether the cutover is complete."""
        is_switching = self.is_switching
        # The clients are down from the request on, so its first poll does not wait.
        is_new = is_switching and not self._has_seen_request
        if monotonic() - self._polled_s < QUIET_SECONDS and not is_new:
            return
        self._has_seen_request = is_switching
        try:
            fields = self._source.info()
        except (OSError, MigrationError) as error:
            self._display.status(f"following: the source's INFO cannot be read: {error}")
            return
        finally:
            self._polled_s = monotonic()
        self._memory.note(fields)
        self._watch_failover(fields)
        if fields.get("master_replid") != self._replication_id:
            return  # the source has restarted or failed over, which also ends the connection
        source_offset = int(fields["master_repl_offset"])
        self._display.status(
            f"following: {loader.commands:,} commands replayed, {source_offset - self._offset:,} bytes behind"
        )
        # Under load the lag is never zero, so compare with the source's offset at the previous poll.
        has_caught_up = self._offset >= min(source_offset, self._source_offset)
        self._source_offset = source_offset
        if has_caught_up:
            self._switch.announce()
        if self._commands.has_seen_sentinel:
            self._switch.note_sentinel()
        seen = self._switch.seen
        # Where INFO does not count the writes, the replayed commands stand for them.
        fields = {CHANGES: str(loader.commands)} | fields
        self._is_done = self._switch.poll(fields, is_switching=is_switching, has_caught_up=has_caught_up)
        if self._switch.seen != seen:
            self._reach(loader)

    def _watch_failover(self, fields: dict[str, str]) -> None:
        """Abort a FAILOVER that has chosen the import: the source would refuse writes forever."""
        self._has_real_replica = any(map(REAL_REPLICA.search, fields.values()))
        if (fields.get("master_failover_state"), fields.get("master_port")) != ("failover-in-progress", "0"):
            self._has_named_failover = False
            return
        try:
            with closing(Link(self._source)) as link:
                link.ask("FAILOVER", "ABORT")
            self._display.say("FAILOVER on the source chose this import, which cannot be a primary; aborted it")
        except OSError, MigrationError:
            if not self._has_named_failover:
                self._display.say("FAILOVER on the source chose this import; it takes no writes until FAILOVER ABORT")
            self._has_named_failover = True

    def _reconnect(self) -> None:
        self._display.say(f"lost the connection to {self._source}; trying again for {SILENCE_SECONDS_MAX:.0f} s")
        deadline_s = monotonic() + SILENCE_SECONDS_MAX
        while True:
            self._link.close()
            sleep(POLL_SECONDS)
            try:
                self._link = Link(self._source)
                answer, _, new_id = self._psync(self._replication_id, self._offset + 1).partition(" ")
                break
            except (OSError, MigrationError) as error:
                if monotonic() > deadline_s:
                    raise MigrationError(f"it is gone, so its last writes may be missing: {error}") from None
        if answer != "CONTINUE":
            raise CannotResumeError("it no longer has the writes that were missed; raise its repl-backlog-size")
        self._replication_id = new_id or self._replication_id
        self._display.say("connected again; no write was missed")
