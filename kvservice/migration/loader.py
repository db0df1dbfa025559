"""Sends imported data to the cluster in batches, and counts the results.

Guarantees: each batch has a request id, so it is applied once even if it is retried after a failover. Batches of keys
are sent concurrently. Pieces and commands run in order. Commands run after all keys that precede them, and before
all that follow. The cluster's record has a position only while it has exactly what was added before that ``reach``.
Leaves to the caller: calling ``flush`` after the last part, and between two versions of one key. Beginning and ending
the record (migration/record).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from functools import cached_property
from itertools import chain, count, groupby
from operator import itemgetter
from time import time_ns
from typing import Any, Final
from uuid import uuid4

from kvservice import errors
from kvservice.commands.generic.dump import payload_of
from kvservice.commands.internal.importing import EXISTS
from kvservice.commands.scripting.shebang import library_name
from kvservice.keyspace.slots import slot_of
from kvservice.migration.command_reader import Write
from kvservice.migration.rdb_reader import BATCH_BYTES, BATCH_KEYS, Keys, Library, Part, Piece, Refusal
from kvservice.migration.record import Progress
from kvservice.migration.rewriting import is_harmless, is_unchanged, rewritten
from kvservice.migration.target import Target
from kvservice.protocol.encoding import encode_commands
from kvservice.rdb.file import FUNCTIONS, keys_in
from kvservice.rdb.strings import encoded_string
from redan.migration.v1 import migration_pb2 as pb
from redan_client.errors import RedanError, RequestError

IN_FLIGHT_MAX: Final = 3
"""One batch is being applied, one is being written to disk, and one is on the network."""
BATCH_COMMANDS: Final = 1000
"""About 20 ms of a node's time."""
PACKED_COMMANDS: Final = 5000
"""The same for an import with a record, whose simple commands are checked and run together."""
COMMANDS_BYTES: Final = 512 * 1024
DATABASE_OF, ARGS_OF = itemgetter(0), itemgetter(1)
NOWHERE: Final = Progress("", "")
NEWER_WEIGHT, NEWER_BYTES_MIN = 4, 512
"""A node takes 30 µs for a small hash with deadlines, so such keys count as larger, to keep a batch at about 15 ms.
So do documents, which it has to parse."""
NO_RESULTS: Final = "they have run, but the reply that lists those that failed was lost; check with --verify"


class Loader:
    """Loads the data of one import. Its methods raise RedanError if the cluster stops accepting data."""

    def __init__(
        self,
        target: Target,
        report: Callable[[Refusal], None],
        *,
        replaces: bool,
        importer: str = "",
        restores: bool = False,
    ) -> None:
        # importer: the id in the cluster's record; empty if the import has no record.
        # restores: whether the keys return to a cluster in use, where it is normal that some of them exist.
        self._stages = not importer
        """Whether large collections go through a staging key (commands/internal/importing)."""
        self._restores = restores
        self._staging_key = b""
        self._target = target
        self._report = report
        self._replaces = replaces
        self._importer = importer
        self._options: dict[str, Any] = {"replace": replaces, "importer": importer}
        self._batch_commands = PACKED_COMMANDS if importer else BATCH_COMMANDS
        self._threads = ThreadPoolExecutor(IN_FLIGHT_MAX)
        self._in_flight: deque[tuple[Keys, Future[Any]]] = deque()
        self._open: dict[int, Keys] = {}
        """The batch that is being filled for each database. A file may alternate between databases."""
        self._writes: list[Write] = []
        self._write_bytes = 0
        self._skips_pieces = False
        self._progress = NOWHERE
        """Where the cluster is once it has all that was added."""
        self.recorded = NOWHERE
        """What the cluster's record holds."""
        self.keys = self.libraries = self.commands = self.expired = self.kept = self.refused = 0

    @cached_property
    def databases(self) -> int:
        """How many databases the cluster has."""
        return len(self._target.key_counts())

    def add(self, part: Part | list[Write]) -> None:
        """Send a part of an RDB file or a transaction, now or with a later batch."""
        if isinstance(part, list):
            self._add_writes(part)
            return
        if self._writes:
            self.flush()
        if isinstance(part, Refusal):
            self._refuse(part)
            return
        self._progress = NOWHERE
        match part:
            case Keys(is_newer=True) | Keys(is_document=True):
                self._add_keys(part._replace(expanded_bytes=max(NEWER_BYTES_MIN, NEWER_WEIGHT * part.expanded_bytes)))
            case Keys():
                self._add_keys(part)
            case Piece():
                self._send_piece(part)
            case Library():
                self._load(part.source)

    def run_in_place(self, writes: list[Write]) -> None:
        """Run commands that are not from the source's stream now, and keep the position from which to resume."""
        self.flush()
        self._replay(writes, self._progress)

    def reach(self, progress: Progress) -> None:
        """Note that the cluster will be at ``progress`` once it has all that was added."""
        self._progress = progress

    def flush(self) -> None:
        """Return when the cluster has all that was added."""
        while self._open:
            self._send_keys(self._open.popitem()[1])
        while self._in_flight:
            self._await_keys()
        writes, self._writes, self._write_bytes = self._writes, [], 0
        while len(writes) > self._batch_commands:
            self._replay(writes[: self._batch_commands], NOWHERE)
            del writes[: self._batch_commands]
        if writes or (self._importer and self._progress not in (NOWHERE, self.recorded)):
            self._replay(writes, self._progress)

    def close(self) -> None:
        """Wait for the batches in flight, and send no more."""
        self._threads.shutdown()

    def _refuse(self, refusal: Refusal | pb.Refusal) -> None:
        self.refused += 1
        self._report(Refusal(refusal.database, refusal.key, refusal.reason))

    def _count(self, response: pb.ImportKeysResponse | pb.ImportPieceResponse) -> int:
        """Count and return how many keys the cluster has left out."""
        self.expired += response.expired
        for refusal in response.refusals:
            if self._restores and refusal.reason == EXISTS:
                self.kept += 1
            else:
                self._refuse(refusal)
        return response.expired + len(response.refusals)

    # -- keys ---------------------------------------------------------------------------------------------------------

    def _add_keys(self, keys: Keys) -> None:
        if (batch := self._open.pop(keys.database, None)) is not None:
            total, size = batch.key_count + keys.key_count, batch.expanded_bytes + keys.expanded_bytes
            if total > BATCH_KEYS or size > BATCH_BYTES:
                self._send_keys(batch)
            else:
                keys = Keys(keys.database, batch.records + keys.records, total, size)
        if keys.expanded_bytes > BATCH_BYTES:
            self._send_keys(keys)
        else:
            self._open[keys.database] = keys

    def _send_keys(self, keys: Keys) -> None:
        # Send a long string alone: several in one log entry would delay the leader's heartbeats.
        while len(self._in_flight) >= (1 if keys.expanded_bytes > BATCH_BYTES else IN_FLIGHT_MAX):
            self._await_keys()
        request = pb.ImportKeysRequest(
            database=keys.database, records=keys.records, request_id=uuid4().hex, **self._options
        )
        self.recorded = NOWHERE
        self._in_flight.append((keys, self._threads.submit(self._target.call, "ImportKeys", request)))

    def _await_keys(self) -> None:
        keys, future = self._in_flight.popleft()
        try:
            self.keys += keys.key_count - self._count(future.result())
        except RedanError as error:
            if error.reason == "REPLY_NOT_KEPT":
                self._refuse(Refusal(None, b"%d keys" % keys.key_count, NO_RESULTS))
                return
            reason = _reason_of(error)
            # With these limits no value is decoded.
            for _expiry_ms, key, _body in keys_in(keys.records, keys.key_count, -1, 0)[1]:
                self._refuse(Refusal(keys.database, key, reason))

    def _send_piece(self, piece: Piece) -> None:
        if self._skips_pieces and not piece.is_first:
            return
        if self._stages and piece.is_first:
            self._staging_key = _staging_key_for(piece.key)
        request = pb.ImportPieceRequest(
            database=piece.database, record=piece.record, first=piece.is_first, last=piece.is_last,
            staging_key=self._staging_key, request_id=uuid4().hex, **self._options,
        )  # fmt: skip
        self.recorded = NOWHERE
        try:
            self._skips_pieces = self._count(self._target.call("ImportPiece", request)) > 0
        except RedanError as error:
            self._refuse(Refusal(piece.database, piece.key, _reason_of(error)))
            self._skips_pieces = True
            if not (piece.is_first or self._stages):
                # Do not leave a partly imported collection behind. A staging key expires.
                self._run([Write(piece.database, [b"UNLINK", piece.key])])
        self.keys += piece.is_last and not self._skips_pieces

    def _load(self, source: bytes) -> None:
        name = b""
        with suppress(errors.RequestError):
            name = library_name(source)
        # Unlike LOAD, RESTORE takes every library that an earlier version has accepted.
        payload = payload_of(bytes((FUNCTIONS,)) + encoded_string(source))
        policy = b"REPLACE" if self._replaces else b"APPEND"
        refusals = self._run([Write(0, [b"FUNCTION", b"RESTORE", payload, policy])]).refusals
        self.libraries += not refusals
        for refusal in refusals:
            self._refuse(Refusal(None, name, refusal.reason))

    # -- commands -----------------------------------------------------------------------------------------------------

    def _add_writes(self, writes: list[Write]) -> None:
        if not writes:
            return
        if len(self._writes) + len(writes) > self._batch_commands or self._write_bytes > COMMANDS_BYTES:
            self.flush()
        self._progress = NOWHERE
        commands = [*map(ARGS_OF, writes)]
        self._write_bytes += sum(map(len, chain.from_iterable(commands)))
        if all(map(is_unchanged, commands)):
            self._writes += writes
            return
        now_ms = time_ns() // 1_000_000
        for write in writes:
            if is_unchanged(write.args):
                self._writes.append(write)
            else:
                self._writes += [Write(write.database, each) for each in rewritten(write.args, now_ms)]

    def _replay(self, writes: list[Write], progress: Progress) -> None:
        response = self._run(writes, progress)
        self.commands += len(writes) - response.failed
        for refusal in response.refusals:
            if not is_harmless(refusal.key, refusal.reason, map(ARGS_OF, writes)):
                self._refuse(refusal)

    def _send(self, writes: list[Write], progress: Progress, refused: int) -> pb.ReplayResponse:
        if not self._importer:
            replay = pb.ReplayRequest(request_id=uuid4().hex)
            for database, args in writes:
                replay.commands.add(database=database, args=args)
            response = self._target.call("Replay", replay)
        else:
            request = pb.ApplyCommandsRequest(
                importer=self._importer, progress=progress.message, refused=refused, request_id=uuid4().hex
            )
            for database, alike in groupby(writes, DATABASE_OF):
                request.commands.add(database=database, resp=encode_commands([*map(ARGS_OF, alike)]))
            response = self._target.call("ApplyCommands", request)
            self.recorded = progress
        return pb.ReplayResponse(refusals=response.refusals, failed=response.failed)

    def _run(self, writes: list[Write], progress: Progress = NOWHERE, failed: int = 0) -> pb.ReplayResponse:
        """Run commands and return those that failed. A batch refused as a whole is split in half and retried.

        ``failed``: how many commands of its earlier halves have failed, which ``refused`` does not include yet.
        """
        try:
            return self._send(writes, progress, self.refused + failed)
        except RedanError as error:
            # An earlier attempt has run the batch. Its command was another one if `shard prepare` came in between.
            if error.reason in ("REPLY_NOT_KEPT", "REQUEST_ID_REUSED"):
                if writes:
                    self._refuse(Refusal(None, b"%d commands" % len(writes), NO_RESULTS))
                return pb.ReplayResponse()
            if not writes:
                raise
            reason = _reason_of(error)
        if half := len(writes) // 2:
            first = self._run(writes[:half], NOWHERE, failed)
            second = self._run(writes[half:], progress, failed + first.failed)
            return pb.ReplayResponse(refusals=[*first.refusals, *second.refusals], failed=first.failed + second.failed)
        [(database, args)] = writes
        name = args[0].decode("utf-8", "replace")
        keys = args[1::2] if args[0] in (b"MSET", b"MSETNX") else [b"".join(args[1:2])]
        refusals = [pb.Refusal(database=database, key=key, reason=f"{name}: {reason}") for key in keys]
        return pb.ReplayResponse(refusals=refusals, failed=1)


def _staging_key_for(key: bytes) -> bytes:
    """Return a new name in the slot of a key. The key's own tag may be too long, or impossible to write in braces."""
    slot = slot_of(key)
    tag = next(number for number in count() if slot_of(b"%d" % number) == slot)
    return b"redan-import:{%d}:%b" % (tag, uuid4().hex.encode())


def _reason_of(error: RedanError) -> str:
    """Return the message of an error that is caused by the data sent. Re-raise any other error."""
    is_too_long = error.code == "RESOURCE_EXHAUSTED" and error.reason in ("", "MESSAGE_TOO_LONG")
    if error.reason == errors.PlanRefused.reason:
        raise error
    if not (is_too_long or (isinstance(error, RequestError) and error.code == "INVALID_ARGUMENT")):
        raise error
    return str(error)
