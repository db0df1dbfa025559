"""The sorted-set calls of KVService, each translated to a Redis command.

Guarantees: the same as grpc/kv.
Leaves to the caller: decoding, admission, and mapping errors to a status (grpc/calls).
Reference: redan/kv/v1/kv.proto.
"""

from __future__ import annotations

from collections.abc import Iterable
from math import isnan
from typing import Any, Final

from kvservice.grpc.backend import Backend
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
from kvservice.grpc.session import Steps
from kvservice.grpc.status import InvalidField
from kvservice.grpc.steps import Caller, Fields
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

    def add(self, request: kv_pb2.SortedSetAddRequest, caller: Caller) -> Steps[Fields]:
        """ZADD."""
        key = check_key(request.key, "key", self._config)
        entries = request.entries[:]
        members = check_values([entry.member for entry in entries], "entries", self._config)
        args = [b"ZADD", key, *known(CONDITIONS, request.condition, "condition"), b"CH"]
        for position, entry in enumerate(entries):
            args += (_number(entry.score, f"entries[{position}].score"), members[position])
        changed = integer_of((yield caller.once(request, args)))
        return {"changed": changed}

    def increment(self, request: kv_pb2.SortedSetIncrementRequest, caller: Caller) -> Steps[Fields]:
        """ZINCRBY."""
        check_not_empty(request, "key")
        key = check_key(request.key, "key", self._config)
        member = check_value(request.member, "member", self._config)
        delta = _number(request.delta, "delta") if request.HasField("delta") else b"1"
        score = succeeded((yield caller.once(request, [b"ZINCRBY", key, delta, member])))
        return {"score": score}

    def remove(self, request: kv_pb2.SortedSetRemoveRequest, caller: Caller) -> Steps[Fields]:
        """ZREM, or ZREMRANGEBYRANK, ZREMRANGEBYSCORE or ZREMRANGEBYLEX."""
        key = check_key(request.key, "key", self._config)
        by = request.WhichOneof("range")
        if by is None:
            args = [b"ZREM", key, *check_values(request.members[:], "members", self._config)]
        elif request.members:
            raise InvalidField("members", "cannot be combined with a range")
        else:
            args = [REMOVALS[by], key, *_bounds(request, self._config)]
        removed = integer_of((yield caller.once(request, args)))
        return {"removed": removed}

    def score(self, request: kv_pb2.SortedSetScoreRequest, caller: Caller) -> Steps[Fields]:
        """ZMSCORE."""
        key = check_key(request.key, "key", self._config)
        args = [b"ZMSCORE", key, *check_values(request.members[:], "members", self._config)]
        scores = list_of((yield caller.read(request, args)))
        return {"lookups": scores}

    def rank(self, request: kv_pb2.SortedSetRankRequest, caller: Caller) -> Steps[Fields]:
        """ZRANK or ZREVRANK."""
        key = check_key(request.key, "key", self._config)
        member = check_value(request.member, "member", self._config)
        command = b"ZREVRANK" if request.reverse else b"ZRANK"
        rank = succeeded((yield caller.read(request, [command, key, member])))
        assert rank is None or isinstance(rank, int)
        return {"rank": rank}

    def range(self, request: kv_pb2.SortedSetRangeRequest, caller: Caller) -> Steps[Fields]:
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
            members = list_of((yield caller.read(request, args)))
            return {"entries": members}
        entries = self._scored(list_of((yield caller.read(request, [*args, b"WITHSCORES"]))))
        return {"entries": entries}

    def count(self, request: kv_pb2.SortedSetCountRequest, caller: Caller) -> Steps[Fields]:
        """ZCARD, ZCOUNT or ZLEXCOUNT."""
        key = check_key(request.key, "key", self._config)
        by = request.WhichOneof("range")
        args = [b"ZCARD", key] if by is None else [COUNTS[by], key, *_bounds(request, self._config)]
        count = integer_of((yield caller.read(request, args)))
        return {"count": count}

    def pop(self, request: kv_pb2.SortedSetPopRequest, caller: Caller) -> Steps[Fields]:
        """ZMPOP or BZMPOP."""
        keys = check_keys(request.keys[:], self._config)
        end = b"MAX" if request.highest else b"MIN"
        args = [b"%d" % len(keys), *keys, end, b"COUNT", b"%d" % (request.count or 1)]
        args = [b"BZMPOP", seconds_of(request.wait), *args] if request.HasField("wait") else [b"ZMPOP", *args]
        key, members = list_of((yield caller.once(request, args))) or (None, [])
        return {"key": key, "entries": self._scored(members)}

    def _scored(self, reply: list[Any]) -> Iterable[tuple[bytes, float]]:
        """Return the members and scores of a reply, which has them either as a flat list or as pairs."""
        if reply and isinstance(reply[0], list):
            return [(member, score) for member, score in reply]
        return zip(reply[::2], reply[1::2], strict=True)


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
