"""The gRPC migration service, which `redan import` uses to load keys and replay commands.

Guarantees: the same as grpc/kv. A replayed command that cannot run is reported and does not stop the others.
Leaves to the caller: decoding, admission, and mapping errors to a status (grpc/calls).
Reference: redan/migration/v1/migration.proto; commands/internal/importing and import_record.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import partial
from itertools import chain, groupby
from typing import Any, Final, NamedTuple

from kvservice.commands.base.declare import REFUSED
from kvservice.commands.generic.keys import destination_database
from kvservice.commands.internal import import_record
from kvservice.commands.internal.import_record import BATCH, PACKED, failures_in, may_be_packed
from kvservice.commands.internal.importing import FIRST, KEYS, LAST, PIECE, RELEASE, REPLACE, REPLAY, STAGE
from kvservice.commands.internal.shard_copies import HOLD as HOLD_PLAN
from kvservice.commands.internal.transactions import composed
from kvservice.documents import spelling
from kvservice.errors import NewerVersionNeeded, RequestError
from kvservice.grpc import replayed_json
from kvservice.grpc.backend import Backend
from kvservice.grpc.calls import CallContext, Gate, UnaryCall, unary
from kvservice.grpc.commands import check_database, integer_of, list_of, refusal, succeeded
from kvservice.grpc.decoded_memory import FIELD_BYTES, DecodedMemory
from kvservice.grpc.status import InvalidField
from kvservice.grpc.steps import Identified
from kvservice.grpc.txn import PARTS_MAX
from kvservice.keyspace.slots import SLOTS
from kvservice.protocol.bulk_strings import leading_commands
from kvservice.protocol.encoding import encode_commands
from kvservice.protocol.payload import PIECE_BYTES
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.protocol.table import NAME_OF, QUOTED_BYTES_MAX, Args, CommandSpec
from kvservice.rdb.file import CBOR_DOCUMENT, TEXT_DOCUMENT
from kvservice.state_machine.tables.shards import ShardTable
from redan.kv.v1.kv_pb2 import READ_MODE_LINEARIZABLE
from redan.migration.v1 import migration_pb2 as pb

SERVICE: Final = pb.DESCRIPTOR.services_by_name["MigrationService"]

HOLDER_CHARACTERS_MAX: Final = 64
HOLD_SECONDS_MAX: Final = 3600
TEXT_BYTES_MAX: Final = 4096
MODULE_KEYS: Final = {b"TS.MADD": slice(1, None, 3)}
"""The keys of the commands that Redan lacks, unless the first argument is the only one."""


def migration_calls(gate: Gate, backend: Backend) -> Mapping[str, Any]:
    """Return a handler factory for each method."""
    service = MigrationService(backend, gate.requests.decoded)
    calls: dict[str, UnaryCall] = {
        "ImportKeys": service.import_keys,
        "ImportPiece": service.import_piece,
        "Replay": service.replay,
        "ReleaseDeadlines": service.release_deadlines,
        "HoldPlan": service.hold_plan,
        "GetImport": service.get_import,
        "BeginImport": service.begin_import,
        "ApplyCommands": service.apply_commands,
        "EndImport": service.end_import,
    }
    return {name: partial(unary, gate, call=call) for name, call in calls.items()}


class _Plan(NamedTuple):
    """The commands of one request."""

    placed: list[tuple[int, Args, list[Args]]]
    """Those for the log, each with its database and the commands of the request that it stands for."""
    failed: list[tuple[int, Args, str]]
    """Database, command and reason."""
    specs: set[CommandSpec]

    @property
    def commands(self) -> list[Args]:
        return [args for _, args, _ in self.placed]

    @property
    def first_database(self) -> int:
        return self.placed[0][0] if self.placed else 0

    def place(self, database: int, args: Args, originals: list[Args]) -> None:
        if self.placed and database != self.placed[-1][0]:
            self.placed.append((database, [b"SELECT", b"%d" % database], []))
        self.placed.append((database, args, originals))


def _runs_of(request: pb.ApplyCommandsRequest) -> list[tuple[int, list[Args]]]:
    """Decode the commands of each database, in pieces, so as to stop when there are too many. Raise InvalidField."""
    runs, count = list[tuple[int, list[Args]]](), 0
    for each in request.commands:
        resp, commands, start, piece_bytes = each.resp, list[Args](), 0, PIECE_BYTES
        while start < len(resp):
            stop = min(len(resp), start + piece_bytes)
            found, start = leading_commands(resp, start, stop)
            if not found and stop == len(resp):
                raise InvalidField("commands", f"have no valid command at byte {start}")
            if (count := count + len(found)) > PARTS_MAX:
                raise InvalidField("commands", f"must have at most {PARTS_MAX} commands")
            commands += found
            piece_bytes = PIECE_BYTES if found else 2 * piece_bytes
        runs.append((each.database, commands))
    return runs


def _text_of(text: str, field: str) -> bytes:
    if len(encoded := text.encode()) > TEXT_BYTES_MAX:
        raise InvalidField(field, f"must be at most {TEXT_BYTES_MAX} bytes long, got {len(encoded)}")
    return encoded


def _importer_of(importer: str) -> bytes:
    if not 0 < len(importer) <= HOLDER_CHARACTERS_MAX:
        raise InvalidField("importer", f"must have 1 to {HOLDER_CHARACTERS_MAX} characters")
    return importer.encode()


def _progress_of(progress: pb.ImportProgress) -> tuple[bytes, bytes]:
    return _text_of(progress.source_id, "progress.source_id"), _text_of(progress.position, "progress.position")


def _batch(importer: str, progress: pb.ImportProgress, refused: int, name: bytes, commands: list[Args]) -> Args:
    args = [name, _importer_of(importer), *_progress_of(progress), b"%d" % refused]
    for command in commands:
        args += b"%d" % len(command), *command
    return args


class MigrationService:
    """Implements redan.migration.v1.MigrationService."""

    def __init__(self, backend: Backend, decoded: DecodedMemory) -> None:
        self._backend = backend
        self._decoded = decoded
        self._table = backend.table

    @property
    def _has_shards(self) -> bool:
        return self._backend.machine.tables.of(ShardTable).plan is not None

    async def import_keys(self, request: pb.ImportKeysRequest, context: CallContext) -> pb.ImportKeysResponse:
        """REDAN.IMPORT.KEYS."""
        if spelling.DIFFERS and any(start in request.records for start in (TEXT_DOCUMENT, CBOR_DOCUMENT)):
            raise spelling.SpellingError  # this node would stop when it applies the entry
        expired, refusals = await self._store(request, context, KEYS, 0, request.records)
        level = self._backend.machine.level
        return pb.ImportKeysResponse(
            expired=expired, refusals=refusals, feature_level=level, has_shards=self._has_shards
        )

    async def hold_plan(self, request: pb.HoldPlanRequest, context: CallContext) -> pb.HoldPlanResponse:
        """REDAN.SHARD.HOLD."""
        if not 0 < len(request.holder) <= HOLDER_CHARACTERS_MAX:
            raise InvalidField("holder", f"must have 1 to {HOLDER_CHARACTERS_MAX} characters")
        if request.seconds > HOLD_SECONDS_MAX:
            raise InvalidField("seconds", f"must be between 0 and {HOLD_SECONDS_MAX}, got {request.seconds}")
        args = [HOLD_PLAN, b"%d" % request.goal_version, request.holder.encode(), b"%d" % (request.seconds * 1000)]
        if isinstance(reply := await self._backend.one(context, 0, args), ErrorReply):
            raise reply.cause
        return pb.HoldPlanResponse()

    async def import_piece(self, request: pb.ImportPieceRequest, context: CallContext) -> pb.ImportPieceResponse:
        """REDAN.IMPORT.PIECE or REDAN.IMPORT.STAGE."""
        flags = FIRST * request.first | LAST * request.last
        if not (staging := request.staging_key):
            expired, refusals = await self._store(request, context, PIECE, flags, request.record)
        elif len(staging) > TEXT_BYTES_MAX or request.importer:
            raise InvalidField("staging_key", f"must be at most {TEXT_BYTES_MAX} bytes long, and excludes importer")
        else:
            expired, refusals = await self._store(request, context, STAGE, flags, request.record, staging)
        return pb.ImportPieceResponse(expired=expired, refusals=refusals)

    async def _store(
        self,
        request: pb.ImportKeysRequest | pb.ImportPieceRequest,
        context: CallContext,
        name: bytes,
        flags: int,
        *data: bytes,
    ) -> tuple[int, list[pb.Refusal]]:
        if request.hold_deadlines:
            raise InvalidField("hold_deadlines", "is no longer supported; use `redan import` of the cluster's version")
        config = self._backend.config
        flags |= REPLACE * request.replace
        args = [name, b"%d" % flags, b"%d" % config.key_bytes_max, b"%d" % config.value_bytes_max, *data]
        if request.importer:
            batch = _batch(request.importer, pb.ImportProgress(), 0, BATCH.growing, [args])
            [reply] = list_of(await self._backend.once(context, request, batch))
        else:
            reply = await self._backend.once(context, request, args)
        expired, refused = list_of(reply)
        return expired, [pb.Refusal(database=request.database, key=key, reason=why.decode()) for key, why in refused]

    # -- the record of an import --------------------------------------------------------------------------------------

    async def get_import(self, _request: pb.GetImportRequest, context: CallContext) -> pb.GetImportResponse:
        """REDAN.IMPORT.GET."""
        machine, budget = self._backend.machine, self._backend.this_node.budget
        evicted, *record = list_of(await self._backend.one(context, 0, [import_record.GET], READ_MODE_LINEARIZABLE))
        running = None
        if record:
            _importer, address, source_id, position, refused, evicted_before = record
            running = pb.RunningImport(
                address=address.decode(), refused=refused, evicted_keys_before=evicted_before,
                progress=pb.ImportProgress(source_id=source_id.decode(), position=position.decode()),
            )  # fmt: skip
        return pb.GetImportResponse(
            feature_level=machine.level, has_shards=self._has_shards, running=running, evicted_keys=evicted,
            used_bytes=machine.memory.used_bytes, maxmemory_bytes=budget.maxmemory,
            evicts=budget.maxmemory_policy != "noeviction",
        )  # fmt: skip

    async def begin_import(self, request: pb.BeginImportRequest, context: CallContext) -> pb.BeginImportResponse:
        """REDAN.IMPORT.BEGIN or REDAN.IMPORT.RESUME."""
        source_id, position = _progress_of(request.progress)
        args = [_importer_of(request.importer), _text_of(request.address, "address"), source_id]
        if request.flush:
            self._backend.session(context).check(b"FLUSHALL")
            self._backend.session(context).check(b"FUNCTION", b"FLUSH")
            args = [import_record.BEGIN, *args, import_record.FLUSH]
        elif position:
            args = [import_record.RESUME, *args, position]
        else:
            args = [import_record.BEGIN, *args, import_record.EMPTY]
        await self._once(context, request, 0, args)
        return pb.BeginImportResponse()

    async def end_import(self, request: pb.EndImportRequest, context: CallContext) -> pb.EndImportResponse:
        """REDAN.IMPORT.END."""
        importer = _importer_of(request.importer) if request.importer else b""
        await self._once(context, request, 0, [import_record.END, importer])
        return pb.EndImportResponse()

    async def _once(self, context: CallContext, request: Identified, database: int, args: Args) -> Reply:
        """Run a write that must have a request id. Raise its error."""
        if not request.request_id:
            raise InvalidField("request_id", "is required")
        return succeeded(await self._backend.one(context, database, self._backend.wrapped(context, request, args)))

    # -- commands -----------------------------------------------------------------------------------------------------

    async def apply_commands(self, request: pb.ApplyCommandsRequest, context: CallContext) -> pb.ApplyCommandsResponse:
        """REDAN.IMPORT.BATCH."""
        if len(request.commands) > PARTS_MAX:
            raise InvalidField("commands", f"must have at most {PARTS_MAX} elements, got {len(request.commands)}")
        # Values may contain this text too, so the count is an upper bound, and no reason to refuse the request.
        arguments = sum(each.resp.count(b"\r\n$") for each in request.commands)
        async with self._decoded.taken(arguments * FIELD_BYTES):
            return await self._apply(request, context)

    async def _apply(self, request: pb.ApplyCommandsRequest, context: CallContext) -> pb.ApplyCommandsResponse:
        runs = _runs_of(request)
        session, names = self._backend.session(context), set[bytes]()
        # Even an empty batch changes the record, so it needs what reading that does.
        session.require_command(import_record.GET)
        for _, commands in runs:
            names.update(map(NAME_OF, commands))
        # A script's batch runs on a draft, which must see the keys of each command. FUNCTION LOAD counts as a script.
        may_pack = not any(spec.group == "scripting" for spec in map(self._table.find, names) if spec)
        specs = {name: self._table.by_name[name] for name in names & self._table.by_name.keys() if may_pack}
        packable = {name: spec for name, spec in specs.items() if may_be_packed(spec)}
        plan = _Plan([], [], set())
        for database, commands in runs:
            for is_packed, group in self._grouped(database, commands, packable):
                if not is_packed:
                    self._place_each(plan, database, group)
                    continue
                for args in group if session.forbids is not None else ():
                    session.check(*args)
                plan.place(database, [PACKED, encode_commands(group)], group)
                plan.specs.add(self._table.spec_for([PACKED, b""]))
        name = BATCH.name_for(plan.specs, is_write=True)
        args = _batch(request.importer, request.progress, request.refused + len(plan.failed), name, plan.commands)
        replies = list_of(await self._once(context, request, plan.first_database, args))
        return pb.ApplyCommandsResponse(refusals=self._settle(plan, replies), failed=len(plan.failed))

    def _grouped(
        self, database: int, commands: list[Args], packable: dict[bytes, CommandSpec]
    ) -> Iterator[tuple[bool, list[Args]]]:
        """Split commands into those that may be packed, which nothing checks later, and the others. Hot path."""
        machine, short_bytes = self._backend.machine, self._backend.config.key_bytes_max
        is_short = max(map(len, chain.from_iterable(commands)), default=0) <= short_bytes
        shapes = set(zip(map(NAME_OF, commands), map(len, commands), strict=True))
        valid = {
            (name, count)
            for name, count in shapes
            if (spec := packable.get(name)) is not None
            and spec.arity_min <= count <= spec.fast_path_args_max
            and spec.level_of_any_call <= machine.level
            and machine.context.may_select(database)
        }
        has_json = any(packable[name].group == "json" for name, _count in valid)

        def may_pack(args: Args) -> bool:
            if (args[0], len(args)) not in valid or (has_json and replayed_json.may_differ(args)):
                return False
            return is_short or max(map(len, args)) <= short_bytes

        if commands and is_short and valid == shapes and not has_json:
            yield True, commands
            return
        for is_packed, group in groupby(commands, may_pack):
            yield is_packed, [*group]

    async def replay(self, request: pb.ReplayRequest, context: CallContext) -> pb.ReplayResponse:
        """REDAN.EXEC, or with shards REDAN.IMPORT.REPLAY."""
        if len(request.commands) > PARTS_MAX:
            raise InvalidField("commands", f"must have at most {PARTS_MAX} commands, got {len(request.commands)}")
        if not request.request_id:
            raise InvalidField("request_id", "is required")
        plan, replies = _Plan([], [], set()), list[Reply]()
        for command in request.commands:
            self._place_each(plan, command.database, [command.args[:]])
        if plan.placed:
            name, *rest = composed(b"", plan.specs, plan.commands).args
            if self._has_shards and REPLAY.name_for(plan.specs) in (REPLAY.writing, REPLAY.growing):
                name = REPLAY.name_for(plan.specs)
            replies = list_of(await self._once(context, request, plan.first_database, [name, *rest]))
        return pb.ReplayResponse(refusals=self._settle(plan, replies), failed=len(plan.failed))

    def _place_each(self, plan: _Plan, database: int, commands: list[Args]) -> None:
        for args in commands:
            try:
                check_database(database, self._backend.machine)
                plan.specs.add(self._spec_for(args))
            except RequestError as error:
                plan.failed.append((database, args, error.text))
            else:
                plan.place(database, args, [args])

    def _settle(self, plan: _Plan, replies: list[Reply]) -> list[pb.Refusal]:
        """Add the commands that have failed when they ran to the plan, and return all keys that need listing."""
        for index, within, text in failures_in(plan.commands, replies):
            database, _args, originals = plan.placed[index]
            # A packed command fails as a whole only through a bug.
            failed = originals if isinstance(replies[index], ErrorReply) else [originals[within]]
            plan.failed.extend((database, args, text) for args in failed)
        refusals = [refusal for command in plan.failed for refusal in self._refusals(*command)]
        for (database, args, _originals), reply in zip(plan.placed, replies, strict=True):
            if not isinstance(reply, ErrorReply):
                for key, text in replayed_json.differences(args, reply).items():
                    refusals.append(
                        pb.Refusal(database=database, key=key, reason=f"{args[0].upper().decode()}: {text}")
                    )
        return refusals

    def _spec_for(self, args: Args) -> CommandSpec:
        """Return the spec of a command that may be replayed. Raise RequestError otherwise."""
        # The usual error would quote the arguments, which are the user's values.
        if args and self._table.find(args[0]) is None:
            raise RequestError("Redan does not have this command")
        if (error := refusal(args, self._backend.config, self._table)) is not None:
            raise error
        spec = self._table.spec_for(args)
        if spec.summary.startswith(REFUSED):
            raise RequestError(f"it is not supported: {spec.summary.removeprefix(REFUSED).removesuffix('.')}")
        if not spec.is_data or "no_multi" in spec.flags:
            raise RequestError("the command applies to a single node")
        if spec.level_for(args) > self._backend.machine.level:
            raise RequestError(NewerVersionNeeded.default_text)
        return spec

    def _refusals(self, database: int, args: Args, text: str) -> list[pb.Refusal]:
        """Return a refusal for each key that a failed command would have changed."""
        name = b"".join(args[:1])[:QUOTED_BYTES_MAX].upper()
        reason = f"{name.decode('utf-8', 'replace')}: {text}".encode("utf-8", "replace").decode()
        keys = self._changed_keys(args) or args[MODULE_KEYS.get(name, slice(1, 2))] or [b""]
        database = self._destination(args, database)
        return [pb.Refusal(database=database, key=key, reason=reason) for key in dict.fromkeys(keys)]

    def _destination(self, args: Args, selected: int) -> int:
        """Return the database that a command writes to."""
        with suppress(RequestError):
            if args and self._table.spec_for(args).crosses_databases:
                named = destination_database(self._backend.machine.context, args)
                return selected if named is None else named
        return selected

    def _changed_keys(self, args: Args) -> list[bytes]:
        if not args or self._table.find(args[0]) is None:
            return []
        try:
            spec = self._table.spec_for(args)
            keys = list(spec.keys_of(args))
        except RequestError:
            return []
        flags = spec.key_access or ("",)
        return [key for at, key in enumerate(keys) if not flags[min(at, len(flags) - 1)].startswith("RO")]

    async def release_deadlines(
        self, request: pb.ReleaseDeadlinesRequest, context: CallContext
    ) -> pb.ReleaseDeadlinesResponse:
        """REDAN.IMPORT.RELEASE."""
        if request.slot >= SLOTS:
            raise InvalidField("slot", f"must be between 0 and {SLOTS - 1}, got {request.slot}")
        reply = await self._backend.one(context, request.database, [RELEASE, b"%d" % request.slot])
        return pb.ReleaseDeadlinesResponse(next_slot=integer_of(reply))
