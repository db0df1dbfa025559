"""The calls about hashes, lists, sets and sorted sets as values.

Guarantees and what is left to the caller: as redan_client.requests.
Reference: proto/redan/kv/v1/kv.proto.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, Literal

from redan_client.calls import Argument, Call, Choices, RequestIds, Seconds, Text, encoded
from redan_client.stubs import kv_pb2
from redan_client.stubs.kv_pb2 import RankRange, ScoreRange, TextRange

type ListEnd = Literal["head", "tail"]
type SetOperation = Literal["union", "intersection", "difference"]
type ScoreCondition = Literal["always", "if_absent", "if_present", "if_greater", "if_less"]
type Range = RankRange | ScoreRange | TextRange

_ENDS: Final[Choices[ListEnd, kv_pb2.ListEnd]] = Choices(
    "end", {"head": kv_pb2.LIST_END_HEAD, "tail": kv_pb2.LIST_END_TAIL}
)
_OPERATIONS: Final[Choices[SetOperation, kv_pb2.SetOperation]] = Choices(
    "operation",
    {
        "union": kv_pb2.SET_OPERATION_UNSPECIFIED,
        "intersection": kv_pb2.SET_OPERATION_INTERSECTION,
        "difference": kv_pb2.SET_OPERATION_DIFFERENCE,
    },
)
_SCORE_CONDITIONS: Final[Choices[ScoreCondition, kv_pb2.ScoreCondition]] = Choices(
    "condition",
    {
        "always": kv_pb2.SCORE_CONDITION_UNSPECIFIED,
        "if_absent": kv_pb2.SCORE_CONDITION_IF_ABSENT,
        "if_present": kv_pb2.SCORE_CONDITION_IF_PRESENT,
        "if_greater": kv_pb2.SCORE_CONDITION_IF_GREATER,
        "if_less": kv_pb2.SCORE_CONDITION_IF_LESS,
    },
)
type Scored = list[tuple[bytes, float]]


class CollectionRequests(RequestIds):
    """Makes them for one client."""

    def hash_set(self, key: Text, fields: Mapping[Any, Argument], if_absent: bool) -> Call[int]:
        """Set fields of a hash."""
        entries = [kv_pb2.FieldValue(field=encoded(field), value=encoded(value)) for field, value in fields.items()]
        request = kv_pb2.HashSetRequest(key=encoded(key), entries=entries, if_absent=if_absent)
        return self._write("HashSet", request, lambda response: int(response.added))

    def hash_get(self, key: Text, fields: tuple[Text, ...]) -> Call[list[bytes | None]]:
        """Read fields of a hash."""
        request = kv_pb2.HashGetRequest(key=encoded(key), fields=map(encoded, fields))
        return self._read("HashGet", request, _values)

    def hash_get_all(self, key: Text) -> Call[dict[bytes, bytes]]:
        """Read all fields of a hash."""
        return self._read("HashGetAll", kv_pb2.HashGetAllRequest(key=encoded(key)), lambda found: dict(_fields(found)))

    def hash_delete(self, key: Text, fields: tuple[Text, ...]) -> Call[int]:
        """Remove fields of a hash."""
        request = kv_pb2.HashDeleteRequest(key=encoded(key), fields=map(encoded, fields))
        return self._write("HashDelete", request, lambda response: int(response.deleted))

    def hash_increment(self, key: Text, field: Text, delta: int) -> Call[int]:
        """Add to an integer in a field."""
        request = kv_pb2.HashIncrementRequest(key=encoded(key), field=encoded(field), delta=delta)
        return self._write("HashIncrement", request, lambda response: int(response.value))

    def hash_scan(self, key: Text, match: Text, size: int, token: str) -> Call[tuple[list[tuple[bytes, bytes]], str]]:
        """Read a page of fields."""
        request = kv_pb2.HashScanRequest(key=encoded(key), match=encoded(match), page_size=size, page_token=token)
        return self._read("HashScan", request, lambda page: (_fields(page), page.next_page_token))

    def list_push(self, key: Text, values: tuple[Argument, ...], end: ListEnd, if_present: bool) -> Call[int]:
        """Put values into a list."""
        request = kv_pb2.ListPushRequest(
            key=encoded(key), values=map(encoded, values), end=_ENDS[end], if_present=if_present
        )
        return self._write("ListPush", request, lambda response: int(response.length))

    def list_pop(
        self, keys: tuple[Text, ...], end: ListEnd, count: int, wait: Seconds | None
    ) -> Call[tuple[bytes, list[bytes]] | None]:
        """Take values out of a list."""
        request = kv_pb2.ListPopRequest(keys=map(encoded, keys), end=_ENDS[end], count=count)
        return self._write(
            "ListPop", request, lambda got: (got.key, list(got.values)) if got.HasField("key") else None, wait
        )

    def list_move(
        self, source: Text, destination: Text, source_end: ListEnd, destination_end: ListEnd, wait: Seconds | None
    ) -> Call[bytes | None]:
        """Move a value between lists."""
        request = kv_pb2.ListMoveRequest(
            source=encoded(source),
            destination=encoded(destination),
            source_end=_ENDS[source_end],
            destination_end=_ENDS[destination_end],
        )
        return self._write("ListMove", request, lambda got: got.value if got.HasField("value") else None, wait)

    def list_range(self, key: Text, start: int, stop: int) -> Call[list[bytes]]:
        """Read values of a list."""
        request = kv_pb2.ListRangeRequest(key=encoded(key), start=start, stop=stop)
        return self._read("ListRange", request, lambda response: list(response.values))

    def list_length(self, key: Text) -> Call[int]:
        """Count the values of a list."""
        return self._read("ListLength", kv_pb2.ListLengthRequest(key=encoded(key)), lambda got: int(got.length))

    def list_trim(self, key: Text, start: int, stop: int) -> Call[None]:
        """Shorten a list."""
        request = kv_pb2.ListTrimRequest(key=encoded(key), start=start, stop=stop)
        return self._write("ListTrim", request, lambda _response: None)

    def set_add(self, key: Text, members: tuple[Argument, ...]) -> Call[int]:
        """Add members to a set."""
        request = kv_pb2.SetAddRequest(key=encoded(key), members=map(encoded, members))
        return self._write("SetAdd", request, lambda response: int(response.added))

    def set_remove(self, key: Text, members: tuple[Argument, ...]) -> Call[int]:
        """Remove members of a set."""
        request = kv_pb2.SetRemoveRequest(key=encoded(key), members=map(encoded, members))
        return self._write("SetRemove", request, lambda response: int(response.removed))

    def set_contains(self, key: Text, members: tuple[Argument, ...]) -> Call[list[bool]]:
        """Look for members of a set."""
        request = kv_pb2.SetContainsRequest(key=encoded(key), members=map(encoded, members))
        return self._read("SetContains", request, lambda response: list(response.contained))

    def set_members(self, key: Text) -> Call[set[bytes]]:
        """Read all members of a set."""
        return self._read("SetMembers", kv_pb2.SetMembersRequest(key=encoded(key)), lambda got: set(got.members))

    def set_scan(self, key: Text, match: Text, size: int, token: str) -> Call[tuple[list[bytes], str]]:
        """Read a page of members."""
        request = kv_pb2.SetScanRequest(key=encoded(key), match=encoded(match), page_size=size, page_token=token)
        return self._read("SetScan", request, lambda page: (list(page.members), page.next_page_token))

    def set_pop(self, key: Text, count: int) -> Call[set[bytes]]:
        """Take random members out of a set."""
        request = kv_pb2.SetPopRequest(key=encoded(key), count=count)
        return self._write("SetPop", request, lambda response: set(response.members))

    def set_combine(self, keys: tuple[Text, ...], operation: SetOperation) -> Call[set[bytes]]:
        """Combine sets and read the result."""
        request = kv_pb2.SetCombineRequest(keys=map(encoded, keys), operation=_OPERATIONS[operation])
        return self._read("SetCombine", request, lambda response: set(response.members))

    def set_store(self, destination: Text, keys: tuple[Text, ...], operation: SetOperation) -> Call[int]:
        """Combine sets and store the result."""
        request = kv_pb2.SetCombineRequest(
            keys=map(encoded, keys), operation=_OPERATIONS[operation], destination=encoded(destination)
        )
        return self._write("SetCombine", request, lambda response: int(response.count))

    def sorted_set_add(self, key: Text, scores: Mapping[Any, float], condition: ScoreCondition) -> Call[int]:
        """Set the scores of members."""
        entries = [kv_pb2.ScoredMember(member=encoded(member), score=score) for member, score in scores.items()]
        request = kv_pb2.SortedSetAddRequest(key=encoded(key), entries=entries, condition=_SCORE_CONDITIONS[condition])
        return self._write("SortedSetAdd", request, lambda response: int(response.changed))

    def sorted_set_increment(self, key: Text, member: Argument, delta: float) -> Call[float]:
        """Add to a score."""
        request = kv_pb2.SortedSetIncrementRequest(key=encoded(key), member=encoded(member), delta=delta)
        return self._write("SortedSetIncrement", request, lambda response: float(response.score))

    def sorted_set_remove(self, key: Text, members: tuple[Argument, ...], within: Range | None) -> Call[int]:
        """Remove members by name or range."""
        request = kv_pb2.SortedSetRemoveRequest(key=encoded(key), members=map(encoded, members), **_range(within))
        return self._write("SortedSetRemove", request, lambda response: int(response.removed))

    def sorted_set_score(self, key: Text, members: tuple[Argument, ...]) -> Call[list[float | None]]:
        """Read scores."""
        request = kv_pb2.SortedSetScoreRequest(key=encoded(key), members=map(encoded, members))
        return self._read(
            "SortedSetScore",
            request,
            lambda response: [one.score if one.HasField("score") else None for one in response.lookups],
        )

    def sorted_set_rank(self, key: Text, member: Argument, reverse: bool) -> Call[int | None]:
        """Tell the place of a member."""
        request = kv_pb2.SortedSetRankRequest(key=encoded(key), member=encoded(member), reverse=reverse)
        return self._read("SortedSetRank", request, lambda got: int(got.rank) if got.HasField("rank") else None)

    def sorted_set_range(self, key: Text, within: Range | None, reverse: bool, limit: int, offset: int) -> Call[Scored]:
        """Read members in order."""
        request = kv_pb2.SortedSetRangeRequest(
            key=encoded(key), reverse=reverse, limit=limit, offset=offset, **_range(within)
        )
        return self._read("SortedSetRange", request, _scored)

    def sorted_set_count(self, key: Text, within: ScoreRange | TextRange | None) -> Call[int]:
        """Count members."""
        request = kv_pb2.SortedSetCountRequest(key=encoded(key), **_range(within))
        return self._read("SortedSetCount", request, lambda response: int(response.count))

    def sorted_set_pop(
        self, keys: tuple[Text, ...], highest: bool, count: int, wait: Seconds | None
    ) -> Call[tuple[bytes, Scored] | None]:
        """Take members with the lowest or highest scores."""
        request = kv_pb2.SortedSetPopRequest(keys=map(encoded, keys), highest=highest, count=count)
        return self._write(
            "SortedSetPop", request, lambda got: (got.key, _scored(got)) if got.HasField("key") else None, wait
        )


def _range(within: Range | None) -> dict[str, Any]:
    """Return the request field for a range."""
    if within is None:
        return {}
    return {"rank" if isinstance(within, RankRange) else "score" if isinstance(within, ScoreRange) else "text": within}


def _values(response: kv_pb2.HashGetResponse) -> list[bytes | None]:
    return [lookup.value if lookup.HasField("value") else None for lookup in response.lookups]


def _fields(response: kv_pb2.HashGetAllResponse | kv_pb2.HashScanResponse) -> list[tuple[bytes, bytes]]:
    return [(entry.field, entry.value) for entry in response.entries]


def _scored(response: kv_pb2.SortedSetRangeResponse | kv_pb2.SortedSetPopResponse) -> Scored:
    return [(entry.member, entry.score) for entry in response.entries]
