"""The gRPC migration service, which `redan import` uses to load keys and replay commands.

Guarantees: the same as grpc/kv. A replayed command that cannot run is reported and does not stop the others.
Leaves to the caller: decoding, admission, and mapping errors to a status (grpc/calls).
Reference: redan/migration/v1/migration.proto; commands/internal/importing.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Final

from kvservice.commands.generic.keys import destination_database
from kvservice.commands.internal.importing import FIRST, HOLD, KEYS, LAST, PIECE, RELEASE, REPLACE, REPLAY
from kvservice.commands.internal.shard_copies import HOLD as HOLD_PLAN
from kvservice.commands.internal.transactions import composed
from kvservice.errors import NewerVersionNeeded, RequestError
from kvservice.grpc.backend import Backend
from kvservice.grpc.calls import CallContext, Gate, UnaryCall, unary
from kvservice.grpc.commands import check_database, integer_of, list_of, refusal
from kvservice.grpc.status import InvalidField
from kvservice.grpc.txn import PARTS_MAX
from kvservice.keyspace.slots import SLOTS
from kvservice.protocol.reply import ErrorReply
from kvservice.protocol.table import QUOTED_BYTES_MAX, Args, CommandSpec
from kvservice.state_machine.tables.shards import ShardTable
from redan.migration.v1 import migration_pb2 as pb

SERVICE: Final = pb.DESCRIPTOR.services_by_name["MigrationService"]

HOLDER_CHARACTERS_MAX: Final = 64
HOLD_SECONDS_MAX: Final = 3600
MOVING: Final = frozenset({b"COPY", b"MOVE", b"RENAMENX"})
"""These answer 0 and no error if their key is missing. Redis propagates them only if they succeeded."""
MODULE_KEYS: Final = dict.fromkeys((b"JSON.MSET", b"TS.MADD"), slice(1, None, 3))
"""The keys of the commands that Redan lacks, unless the first argument is the only one."""


def migration_calls(gate: Gate, backend: Backend) -> Mapping[str, Any]:
    """Return a handler factory for each method."""
    service = MigrationService(backend)
    calls: dict[str, UnaryCall] = {
        "ImportKeys": service.import_keys,
        "ImportPiece": service.import_piece,
        "Replay": service.replay,
        "ReleaseDeadlines": service.release_deadlines,
        "HoldPlan": service.hold_plan,
    }
    return {name: partial(unary, gate, call=call) for name, call in calls.items()}


class MigrationService:
    """Implements redan.migration.v1.MigrationService."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._table = backend.replica.table

    @property
    def _has_shards(self) -> bool:
        return self._backend.replica.machine.tables.of(ShardTable).plan is not None

    async def import_keys(self, request: pb.ImportKeysRequest, context: CallContext) -> pb.ImportKeysResponse:
        """REDAN.IMPORT.KEYS."""
        expired, refusals = await self._store(request, context, KEYS, 0, request.records)
        level = self._backend.replica.machine.level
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
        """REDAN.IMPORT.PIECE."""
        flags = FIRST * request.first | LAST * request.last
        expired, refusals = await self._store(request, context, PIECE, flags, request.record)
        return pb.ImportPieceResponse(expired=expired, refusals=refusals)

    async def _store(
        self,
        request: pb.ImportKeysRequest | pb.ImportPieceRequest,
        context: CallContext,
        name: bytes,
        flags: int,
        records: bytes,
    ) -> tuple[int, list[pb.Refusal]]:
        config = self._backend.config
        flags |= REPLACE * request.replace | HOLD * request.hold_deadlines
        args = [name, b"%d" % flags, b"%d" % config.key_bytes_max, b"%d" % config.value_bytes_max, records]
        expired, refused = list_of(await self._backend.once(context, request, args))
        return expired, [pb.Refusal(database=request.database, key=key, reason=why.decode()) for key, why in refused]

    async def replay(self, request: pb.ReplayRequest, context: CallContext) -> pb.ReplayResponse:
        """REDAN.EXEC, or with shards REDAN.IMPORT.REPLAY."""
        if len(request.commands) > PARTS_MAX:
            raise InvalidField("commands", f"must have at most {PARTS_MAX} elements, got {len(request.commands)}")
        if not request.request_id:
            raise InvalidField("request_id", "is required")
        failed: list[tuple[int, Args, str]] = []
        specs: set[CommandSpec] = set()
        placed: list[tuple[int, Args]] = []
        for command in request.commands:
            database, args = command.database, command.args[:]
            try:
                check_database(database, self._backend.replica.machine)
                specs.add(self._spec_for(args))
            except RequestError as error:
                failed.append((database, args, error.text))
                continue
            if placed and database != placed[-1][0]:
                placed.append((database, [b"SELECT", b"%d" % database]))
            placed.append((database, args))
        if placed:
            name, *rest = composed(b"", specs, [args for _, args in placed]).args
            if self._has_shards and REPLAY.name_for(specs) in (REPLAY.writing, REPLAY.growing):
                name = REPLAY.name_for(specs)
            whole = self._backend.session(context).once([name, *rest], request.request_id)
            replies = list_of(await self._backend.one(context, placed[0][0], whole))
            for place, reply in zip(placed, replies, strict=True):
                if isinstance(reply, ErrorReply):
                    failed.append((*place, reply.cause.text))
                elif reply == 0 and place[1][0].upper() in MOVING:
                    failed.append((*place, "the key that it copies or moves was not imported"))
        refusals = [refusal for command in failed for refusal in self._refusals(*command)]
        return pb.ReplayResponse(refusals=refusals, failed=len(failed))

    def _spec_for(self, args: Args) -> CommandSpec:
        """Return the spec of a command that may be replayed. Raise RequestError otherwise."""
        # The usual error would quote the arguments, which are the user's values.
        if args and self._table.find(args[0]) is None:
            raise RequestError("Redan does not have this command")
        if (error := refusal(args, self._backend.config, self._table)) is not None:
            raise error
        spec = self._table.spec_for(args)
        if not spec.is_data or "no_multi" in spec.flags:
            raise RequestError("the command applies to a single node")
        if spec.level_for(args) > self._backend.replica.machine.level:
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
                named = destination_database(self._backend.replica.machine.context, args)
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
