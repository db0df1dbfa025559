"""The methods of the client for asyncio about hashes, lists, sets and sorted sets.

Guarantees and what is left to the caller: as redan_client.aio, whose client has them.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import AsyncIterator, Mapping
from datetime import datetime
from typing import Any

from redan_client.calls import Argument, Call, ReadMode, Seconds, Text, expiry
from redan_client.collection_requests import ListEnd, Range, ScoreCondition, Scored, SetOperation
from redan_client.requests import ExpireCondition, Requests, SetCondition
from redan_client.stubs.kv_pb2 import ScoreRange, TextRange


class AsyncCollections:
    """The client's methods for collections. A collection is deleted with its last element."""

    _requests: Requests

    @abstractmethod
    async def _run[T](self, call: Call[T]) -> T: ...

    async def hash_set(self, key: Text, fields: Mapping[Any, Argument], *, if_absent: bool = False) -> int:
        """Set fields of a hash atomically; return how many are new. With if_absent, pass exactly one field."""
        return await self._run(self._requests.hash_set(key, fields, if_absent))

    async def hash_get(self, key: Text, field: Text, *, read_mode: ReadMode | None = None) -> bytes | None:
        """Return the value of a field, or None if there is none."""
        return (await self._run(self._requests.hash_get(key, (field,)).reading(read_mode)))[0]

    async def hash_get_many(self, key: Text, *fields: Text, read_mode: ReadMode | None = None) -> list[bytes | None]:
        """Return the values of several fields, read atomically."""
        return await self._run(self._requests.hash_get(key, fields).reading(read_mode))

    async def hash_get_all(self, key: Text, *, read_mode: ReadMode | None = None) -> dict[bytes, bytes]:
        """Return all fields of a hash, read atomically."""
        return await self._run(self._requests.hash_get_all(key).reading(read_mode))

    async def hash_delete(self, key: Text, *fields: Text) -> int:
        """Remove fields atomically; return how many were removed."""
        return await self._run(self._requests.hash_delete(key, fields))

    async def hash_increment(self, key: Text, field: Text, delta: int = 1) -> int:
        """Increment the integer in a field (0 if missing); return the new value."""
        return await self._run(self._requests.hash_increment(key, field, delta))

    async def hash_expire(
        self,
        key: Text,
        *fields: Text,
        ttl: Seconds | None = None,
        at: datetime | None = None,
        condition: ExpireCondition = "always",
    ) -> list[bool]:
        """Set the TTL of fields in seconds, or their expiry time; return for each whether it was set."""
        if (ttl is None) == (at is None):
            raise ValueError("either ttl or at is needed")
        return await self._run(self._requests.hash_expire(key, fields, expiry(ttl, at, False, None), condition))

    async def hash_persist(self, key: Text, *fields: Text) -> list[bool]:
        """Remove the expiry times of fields; return for each whether it had one."""
        return await self._run(self._requests.hash_expire(key, fields, {"persist": True}, "always"))

    async def hash_ttl(self, key: Text, *fields: Text, read_mode: ReadMode | None = None) -> list[float | None]:
        """Return each field's TTL in seconds: NEVER if it has none, and None if the field does not exist."""
        return await self._run(self._requests.hash_ttl(key, fields).reading(read_mode))

    async def hash_set_with_expiry(
        self,
        key: Text,
        fields: Mapping[Any, Argument],
        *,
        ttl: Seconds | None = None,
        expire_at: datetime | None = None,
        keep_ttl: bool = False,
        condition: SetCondition = "always",
    ) -> bool:
        """Set fields and their expiry time atomically; return whether they were set.

        With the condition "if_absent" none of the fields may exist, and with "if_present" all must.
        """
        if not (expires := expiry(ttl, expire_at, keep_ttl, None)):
            raise ValueError("one of ttl, expire_at and keep_ttl is needed")
        return await self._run(self._requests.hash_set_with_expiry(key, fields, expires, condition))

    async def hash_get_and_expire(
        self, key: Text, *fields: Text, ttl: Seconds | None = None, at: datetime | None = None, persist: bool = False
    ) -> list[bytes | None]:
        """Return the values of fields, and atomically set their TTL or, with persist, remove it."""
        if (ttl is not None) + (at is not None) + persist != 1:
            raise ValueError("one of ttl, at and persist is needed")
        expires = {"persist": True} if persist else expiry(ttl, at, False, None)
        return await self._run(self._requests.hash_get_and_expire(key, fields, expires))

    async def hash_get_and_delete(self, key: Text, *fields: Text) -> list[bytes | None]:
        """Remove fields and return their values."""
        return await self._run(self._requests.hash_get_and_delete(key, fields))

    async def hash_scan(
        self, key: Text, match: Text = "", *, page_size: int = 0, read_mode: ReadMode | None = None
    ) -> AsyncIterator[tuple[bytes, bytes]]:
        """Yield the fields that match a Redis glob pattern, with their values, like HSCAN."""
        token = ""
        while True:
            entries, token = await self._run(self._requests.hash_scan(key, match, page_size, token).reading(read_mode))
            for entry in entries:
                yield entry
            if not token:
                return

    async def list_push(self, key: Text, *values: Argument, end: ListEnd = "tail", if_present: bool = False) -> int:
        """Push values onto one end of a list, in order; return its new length."""
        return await self._run(self._requests.list_push(key, values, end, if_present))

    async def list_pop(
        self, *keys: Text, end: ListEnd = "head", count: int = 1, wait: Seconds | None = None
    ) -> tuple[bytes, list[bytes]] | None:
        """Pop up to count values from the first non-empty list; return its key and the values, or None.

        If all lists are empty and wait is given, block for up to wait seconds, like BLPOP. A blocking call is not
        retried if its outcome is unknown.
        """
        return await self._run(self._requests.list_pop(keys, end, count, wait))

    async def list_move(
        self,
        source: Text,
        destination: Text,
        *,
        source_end: ListEnd = "head",
        destination_end: ListEnd = "tail",
        wait: Seconds | None = None,
    ) -> bytes | None:
        """Move a value between lists and return it, or None if the source is empty.

        With wait, block as list_pop does.
        """
        return await self._run(self._requests.list_move(source, destination, source_end, destination_end, wait))

    async def list_range(
        self, key: Text, start: int = 0, stop: int = -1, *, read_mode: ReadMode | None = None
    ) -> list[bytes]:
        """Return the values between two indexes, inclusive; -1 is the last."""
        return await self._run(self._requests.list_range(key, start, stop).reading(read_mode))

    async def list_length(self, key: Text, *, read_mode: ReadMode | None = None) -> int:
        """Return how many values a list has."""
        return await self._run(self._requests.list_length(key).reading(read_mode))

    async def list_trim(self, key: Text, start: int, stop: int) -> None:
        """Keep only the values from index start to stop, inclusive, like LTRIM."""
        await self._run(self._requests.list_trim(key, start, stop))

    async def set_add(self, key: Text, *members: Argument) -> int:
        """Add members to a set atomically; return how many are new."""
        return await self._run(self._requests.set_add(key, members))

    async def set_remove(self, key: Text, *members: Argument) -> int:
        """Remove members of a set atomically; return how many were removed."""
        return await self._run(self._requests.set_remove(key, members))

    async def set_contains(self, key: Text, *members: Argument, read_mode: ReadMode | None = None) -> list[bool]:
        """Return for each member whether it is in the set."""
        return await self._run(self._requests.set_contains(key, members).reading(read_mode))

    async def set_members(self, key: Text, *, read_mode: ReadMode | None = None) -> set[bytes]:
        """Return all members of a set, read atomically."""
        return await self._run(self._requests.set_members(key).reading(read_mode))

    async def set_scan(
        self, key: Text, match: Text = "", *, page_size: int = 0, read_mode: ReadMode | None = None
    ) -> AsyncIterator[bytes]:
        """Yield the members of a set that match a Redis glob pattern, like SSCAN."""
        token = ""
        while True:
            entries, token = await self._run(self._requests.set_scan(key, match, page_size, token).reading(read_mode))
            for entry in entries:
                yield entry
            if not token:
                return

    async def set_pop(self, key: Text, count: int = 1) -> set[bytes]:
        """Remove and return up to count random members of a set."""
        return await self._run(self._requests.set_pop(key, count))

    async def set_combine(
        self, *keys: Text, operation: SetOperation = "union", read_mode: ReadMode | None = None
    ) -> set[bytes]:
        """Return the union of sets, their intersection, or their difference."""
        return await self._run(self._requests.set_combine(keys, operation).reading(read_mode))

    async def set_store(self, destination: Text, *keys: Text, operation: SetOperation = "union") -> int:
        """Store the union, intersection or difference of sets at destination; return its number of members."""
        return await self._run(self._requests.set_store(destination, keys, operation))

    async def sorted_set_add(
        self,
        key: Text,
        scores: Mapping[Any, float],
        *,
        condition: ScoreCondition = "always",
    ) -> int:
        """Set the scores of members atomically; return how many were added or changed."""
        return await self._run(self._requests.sorted_set_add(key, scores, condition))

    async def sorted_set_increment(self, key: Text, member: Argument, delta: float = 1.0) -> float:
        """Increment the score of a member (0 if missing); return the new value."""
        return await self._run(self._requests.sorted_set_increment(key, member, delta))

    async def sorted_set_remove(self, key: Text, *members: Argument, within: Range | None = None) -> int:
        """Remove members, or those within a RankRange, ScoreRange or TextRange; return how many were removed."""
        return await self._run(self._requests.sorted_set_remove(key, members, within))

    async def sorted_set_score(
        self,
        key: Text,
        *members: Argument,
        read_mode: ReadMode | None = None,
    ) -> list[float | None]:
        """Return the score of each member, or None if there is none."""
        return await self._run(self._requests.sorted_set_score(key, members).reading(read_mode))

    async def sorted_set_rank(
        self, key: Text, member: Argument, *, reverse: bool = False, read_mode: ReadMode | None = None
    ) -> int | None:
        """Return the rank of a member, counted from 0 at the lowest score, or None if it is missing."""
        return await self._run(self._requests.sorted_set_rank(key, member, reverse).reading(read_mode))

    async def sorted_set_range(
        self,
        key: Text,
        within: Range | None = None,
        *,
        reverse: bool = False,
        limit: int = 0,
        offset: int = 0,
        read_mode: ReadMode | None = None,
    ) -> Scored:
        """Return all members, or those within a range, with their scores and ordered by score.

        A limit of 0 means no limit.
        """
        return await self._run(self._requests.sorted_set_range(key, within, reverse, limit, offset).reading(read_mode))

    async def sorted_set_count(
        self, key: Text, within: ScoreRange | TextRange | None = None, *, read_mode: ReadMode | None = None
    ) -> int:
        """Return the number of members of a sorted set, or of those within a range."""
        return await self._run(self._requests.sorted_set_count(key, within).reading(read_mode))

    async def sorted_set_pop(
        self, *keys: Text, highest: bool = False, count: int = 1, wait: Seconds | None = None
    ) -> tuple[bytes, Scored] | None:
        """Pop up to count members with the lowest or highest scores from the first non-empty sorted set.

        Return its key and the members, or None. With wait, block as list_pop does.
        """
        return await self._run(self._requests.sorted_set_pop(keys, highest, count, wait))
