"""The sorted-set calls of KVService, each translated to a Redis command.

Guarantees: the same as grpc/kv.
Leaves to the caller: decoding, admission, and mapping errors to a status (grpc/calls).
Reference: redan/kv/v1/kv.proto.
"""

from __future__ import annotations

from collections.abc import Sequence
from math import isnan
from typing import Any, Final

from kvservice.grpc.backend import Backend
from kvservice.grpc.calls import CallContext
from kvservice.grpc.commands import (
    check_key,
    check_keys,
    check_not_empty,
    check_value,
    check_values,
    integer_of,
    known,
    list_of,
    succeeded,
)
from kvservice.grpc.status import InvalidField
from kvservice.grpc.waits import seconds_of
from kvservice.settings.config import Config
from redan.kv.v1 import kv_pb2

CONDITIONS: Final[dict[kv_pb2.ScoreCondition, list[bytes]]] = {
    kv_pb2.SCORE_CONDITION_UNSPECIFIED: [],
    kv_pb2.SCORE_CONDITION_IF_ABSENT: [b"NX"],
    kv_pb2.SCORE_CONDITION_IF_PRESENT: [b"XX"],
    kv_pb2.SCORE_CONDITION_IF_GREATER: [b"GT"],
    kv_pb2.SCORE_CONDITION_IF_LESS: [b"LT"],
}
REMOVALS: Final = {"rank": b"ZREMRANGEBYRANK", "score": b"ZREMRANGEBYSCORE", "text": b"ZREMRANGEBYLEX"}
COUNTS: Final = {"score": b"ZCOUNT", "text": b"ZLEXCOUNT"}


class SortedSetCalls:
    """The calls of KVService whose names begin with SortedSet."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._config = backend.config

    async def add(self, request: kv_pb2.SortedSetAddRequest, context: CallContext) -> kv_pb2.SortedSetAddResponse:
        """ZADD."""
        key = check_key(request.key, "key", self._config)
        check_values([entry.member for entry in request.entries], "entries", self._config)
        args = [b"ZADD", key, *known(CONDITIONS, request.condition, "condition"), b"CH"]
        for position, entry in enumerate(request.entries):
            args += (_number(entry.score, f"entries[{position}].score"), entry.member)
        changed = integer_of(await self._backend.once(context, request, args))
        return kv_pb2.SortedSetAddResponse(header=self._backend.header_for(context), changed=changed)

    async def increment(
        self, request: kv_pb2.SortedSetIncrementRequest, context: CallContext
    ) -> kv_pb2.SortedSetIncrementResponse:
        """ZINCRBY."""
        check_not_empty(request, "key")
        key = check_key(request.key, "key", self._config)
        member = check_value(request.member, "member", self._config)
        delta = _number(request.delta, "delta") if request.HasField("delta") else b"1"
        score = succeeded(await self._backend.once(context, request, [b"ZINCRBY", key, delta, member]))
        return kv_pb2.SortedSetIncrementResponse(header=self._backend.header_for(context), score=score)  # type: ignore[arg-type]

    async def remove(
        self, request: kv_pb2.SortedSetRemoveRequest, context: CallContext
    ) -> kv_pb2.SortedSetRemoveResponse:
        """ZREM, or ZREMRANGEBYRANK, ZREMRANGEBYSCORE or ZREMRANGEBYLEX."""
        key = check_key(request.key, "key", self._config)
        by = request.WhichOneof("range")
        if by is None:
            args = [b"ZREM", key, *check_values(request.members[:], "members", self._config)]
        elif request.members:
            raise InvalidField("members", "cannot be combined with a range")
        else:
            args = [REMOVALS[by], key, *_bounds(request, self._config)]
        removed = integer_of(await self._backend.once(context, request, args))
        return kv_pb2.SortedSetRemoveResponse(header=self._backend.header_for(context), removed=removed)

    async def score(self, request: kv_pb2.SortedSetScoreRequest, context: CallContext) -> kv_pb2.SortedSetScoreResponse:
        """ZMSCORE."""
        key = check_key(request.key, "key", self._config)
        args = [b"ZMSCORE", key, *check_values(request.members[:], "members", self._config)]
        scores = list_of(await self._backend.read(context, request, args))
        lookups = [kv_pb2.ScoreLookup(score=score) for score in scores]
        return kv_pb2.SortedSetScoreResponse(header=self._backend.header_for(context), lookups=lookups)

    async def rank(self, request: kv_pb2.SortedSetRankRequest, context: CallContext) -> kv_pb2.SortedSetRankResponse:
        """ZRANK or ZREVRANK."""
        key = check_key(request.key, "key", self._config)
        member = check_value(request.member, "member", self._config)
        command = b"ZREVRANK" if request.reverse else b"ZRANK"
        rank = succeeded(await self._backend.read(context, request, [command, key, member]))
        assert rank is None or isinstance(rank, int)
        return kv_pb2.SortedSetRankResponse(header=self._backend.header_for(context), rank=rank)

    async def range(self, request: kv_pb2.SortedSetRangeRequest, context: CallContext) -> kv_pb2.SortedSetRangeResponse:
        """ZRANGE."""
        key = check_key(request.key, "key", self._config)
        by = request.WhichOneof("range")
        if by is None:
            last = request.offset + request.limit - 1 if request.limit else -1
            args = [b"ZRANGE", key, b"%d" % request.offset, b"%d" % last]
        else:
            bounds = _bounds(request, self._config)
            # With REV, Redis expects the higher score or lexical bound first. Ranks just count from the other end.
            args = [b"ZRANGE", key, *(bounds[::-1] if request.reverse and by != "rank" else bounds)]
            if by != "rank":
                args += [b"BYSCORE" if by == "score" else b"BYLEX", b"LIMIT", b"%d" % request.offset]
                args.append(b"%d" % (request.limit or -1))
            elif request.limit or request.offset:
                raise InvalidField("limit" if request.limit else "offset", "cannot be combined with a range by rank")
        if request.reverse:
            args.append(b"REV")
        if by == "text":
            members = list_of(await self._backend.read(context, request, args))
            self._backend.check_size(members)
            entries = [kv_pb2.ScoredMember(member=member) for member in members]
        else:
            entries = self._scored(list_of(await self._backend.read(context, request, [*args, b"WITHSCORES"])))
        return kv_pb2.SortedSetRangeResponse(header=self._backend.header_for(context), entries=entries)

    async def count(self, request: kv_pb2.SortedSetCountRequest, context: CallContext) -> kv_pb2.SortedSetCountResponse:
        """ZCARD, ZCOUNT or ZLEXCOUNT."""
        key = check_key(request.key, "key", self._config)
        by = request.WhichOneof("range")
        args = [b"ZCARD", key] if by is None else [COUNTS[by], key, *_bounds(request, self._config)]
        count = integer_of(await self._backend.read(context, request, args))
        return kv_pb2.SortedSetCountResponse(header=self._backend.header_for(context), count=count)

    async def pop(self, request: kv_pb2.SortedSetPopRequest, context: CallContext) -> kv_pb2.SortedSetPopResponse:
        """ZMPOP or BZMPOP."""
        keys = check_keys(request.keys[:], self._config)
        end = b"MAX" if request.highest else b"MIN"
        args = [b"%d" % len(keys), *keys, end, b"COUNT", b"%d" % (request.count or 1)]
        args = [b"BZMPOP", seconds_of(request.wait), *args] if request.HasField("wait") else [b"ZMPOP", *args]
        key, members = list_of(await self._backend.once(context, request, args)) or (None, [])
        return kv_pb2.SortedSetPopResponse(
            header=self._backend.header_for(context), key=key, entries=self._scored(members)
        )

    def _scored(self, reply: Sequence[Any]) -> list[kv_pb2.ScoredMember]:
        """Convert a reply of members and scores, given either as a flat list or as pairs."""
        self._backend.check_size([*reply])
        pairs = reply if reply and isinstance(reply[0], list) else zip(reply[::2], reply[1::2], strict=True)
        return [kv_pb2.ScoredMember(member=member, score=score) for member, score in pairs]


def _number(number: float, field: str) -> bytes:
    if isnan(number):
        raise InvalidField(field, "is not a number")
    return repr(number).encode()


def _bounds(
    request: kv_pb2.SortedSetRemoveRequest | kv_pb2.SortedSetRangeRequest | kv_pb2.SortedSetCountRequest, config: Config
) -> list[bytes]:
    """Return the two bounds of a request's range as command arguments. Raise InvalidField."""
    by = request.WhichOneof("range")
    if by == "rank":
        assert not isinstance(request, kv_pb2.SortedSetCountRequest)
        ranks = request.rank
        return [b"%d" % ranks.start, b"%d" % (ranks.stop if ranks.HasField("stop") else -1)]
    if by == "score":
        scores = request.score
        least = _number(scores.min, "score.min") if scores.HasField("min") else b"-inf"
        most = _number(scores.max, "score.max") if scores.HasField("max") else b"+inf"
        return [b"(" * scores.min_excluded + least, b"(" * scores.max_excluded + most]
    texts = request.text
    first, last = (check_value(getattr(texts, bound), f"text.{bound}", config) for bound in ("min", "max"))
    return [
        (b"(" if texts.min_excluded else b"[") + first if texts.HasField("min") else b"-",
        (b"(" if texts.max_excluded else b"[") + last if texts.HasField("max") else b"+",
    ]
