"""The calls of the client as values: which method, with what request, and what its response means in Python.

Guarantees: every write carries a request id of its own, unless the caller wants none; the same value sent again is the
same write. A call says whether it is idempotent (``runs_once``).
Leaves to the caller: sending, and whether to repeat.
Reference: proto/redan/kv/v1/kv.proto.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from math import inf
from typing import Any, Final, Literal, NamedTuple

from redan_client.calls import (
    READ_MODES,
    Argument,
    Call,
    Choices,
    ReadMode,
    Seconds,
    Text,
    duration,
    encoded,
    timestamp,
)
from redan_client.collection_requests import CollectionRequests
from redan_client.coordination_requests import CoordinationRequests
from redan_client.errors import error_of_command
from redan_client.range_requests import RangeRequests
from redan_client.stubs import kv_pb2

type SetCondition = Literal["always", "if_absent", "if_present"]
type ExpireCondition = Literal["always", "if_none", "if_some", "if_later", "if_sooner"]

NEVER: Final = inf
"""The TTL of a key that does not expire."""

DATA_COMMANDS: Final = frozenset(
    """
    APPEND BITCOUNT BITFIELD BITFIELD_RO BITOP BITPOS COPY DBSIZE DECR DECRBY DEL DELEX DELIFEQ DIGEST DUMP ECHO
    EVAL EVALSHA EVALSHA_RO EVAL_RO EXISTS EXPIRE EXPIREAT EXPIRETIME FCALL FCALL_RO FLUSHALL FLUSHDB FT.AGGREGATE
    FT.ALIASADD FT.ALIASDEL FT.ALIASUPDATE FT.ALTER FT.CREATE FT.DROPINDEX FT.INFO FT.SEARCH FT.TAGVALS FT._LIST
    FUNCTION GEOADD GEODIST GEOHASH GEOPOS GEORADIUS GEORADIUSBYMEMBER GEORADIUSBYMEMBER_RO GEORADIUS_RO GEOSEARCH
    GEOSEARCHSTORE GET GETBIT GETDEL GETEX GETRANGE GETSET HDEL HEXISTS HEXPIRE HEXPIREAT HEXPIRETIME HGET HGETALL
    HGETDEL HGETEX HINCRBY HINCRBYFLOAT HKEYS HLEN HMGET HMSET HPERSIST HPEXPIRE HPEXPIREAT HPEXPIRETIME HPTTL
    HRANDFIELD HSCAN HSET HSETEX HSETNX HSTRLEN HTTL HVALS INCR INCRBY INCRBYFLOAT INCREX JSON.ARRAPPEND
    JSON.ARRINDEX JSON.ARRINSERT JSON.ARRLEN JSON.ARRPOP JSON.ARRTRIM JSON.CLEAR JSON.DEBUG JSON.DEL JSON.FORGET
    JSON.GET JSON.MERGE JSON.MGET JSON.MSET JSON.NUMINCRBY JSON.NUMMULTBY JSON.OBJKEYS JSON.OBJLEN JSON.RESP
    JSON.SET JSON.STRAPPEND JSON.STRLEN JSON.TOGGLE JSON.TYPE KEYS LCS LINDEX LINSERT LLEN LMOVE LMPOP LPOP LPOS
    LPUSH LPUSHX LRANGE LREM LSET LTRIM MGET MOVE MSET MSETEX MSETNX OBJECT PERSIST PEXPIRE PEXPIREAT PEXPIRETIME
    PFADD PFCOUNT PFDEBUG PFMERGE PFSELFTEST PING PSETEX PTTL PUBLISH PUBSUB RANDOMKEY RENAME RENAMENX RESTORE RPOP
    RPOPLPUSH RPUSH RPUSHX SADD SCAN SCARD SCRIPT SDIFF SDIFFSTORE SET SETBIT SETEX SETNX SETRANGE SINTER SINTERCARD
    SINTERSTORE SISMEMBER SMEMBERS SMISMEMBER SMOVE SORT SORT_RO SPOP SPUBLISH SRANDMEMBER SREM SSCAN STRLEN SUBSTR
    SUNION SUNIONSTORE SWAPDB TIME TOUCH TTL TYPE UNLINK XACK XACKDEL XADD XAUTOCLAIM XCFGSET XCLAIM XDEL XDELEX
    XGROUP XIDMPRECORD XINFO XLEN XNACK XPENDING XRANGE XREVRANGE XSETID XTRIM ZADD ZCARD ZCOUNT ZDIFF ZDIFFSTORE
    ZINCRBY ZINTER ZINTERCARD ZINTERSTORE ZLEXCOUNT ZMPOP ZMSCORE ZPOPMAX ZPOPMIN ZRANDMEMBER ZRANGE ZRANGEBYLEX
    ZRANGEBYSCORE ZRANGESTORE ZRANK ZREM ZREMRANGEBYLEX ZREMRANGEBYRANK ZREMRANGEBYSCORE ZREVRANGE ZREVRANGEBYLEX
    ZREVRANGEBYSCORE ZREVRANK ZSCAN ZSCORE ZUNION ZUNIONSTORE
    """.split()  # noqa: SIM905 - a list of words
)
"""Commands that read, or that a request id makes run once. Others wait, as BLPOP does, or are about one node, such as
SHUTDOWN: never repeated when it is not known whether they were done."""

READ_COMMANDS: Final = frozenset(
    """
    BITCOUNT BITFIELD_RO BITPOS DBSIZE DIGEST DUMP ECHO EVALSHA_RO EVAL_RO EXISTS EXPIRETIME FCALL_RO FT.AGGREGATE
    FT.INFO FT.SEARCH FT.TAGVALS FT._LIST GEODIST GEOHASH GEOPOS GEORADIUSBYMEMBER_RO GEORADIUS_RO GEOSEARCH GET
    GETBIT GETRANGE HEXISTS HEXPIRETIME HGET HGETALL HKEYS HLEN HMGET HPEXPIRETIME HPTTL HRANDFIELD HSCAN HSTRLEN
    HTTL HVALS JSON.ARRINDEX JSON.ARRLEN JSON.DEBUG JSON.GET JSON.MGET JSON.OBJKEYS JSON.OBJLEN JSON.RESP
    JSON.STRLEN JSON.TYPE KEYS LCS LINDEX LLEN LPOS LRANGE MGET OBJECT PEXPIRETIME PFCOUNT PFSELFTEST PING PTTL
    PUBSUB RANDOMKEY SCAN SCARD SDIFF SINTER SINTERCARD SISMEMBER SMEMBERS SMISMEMBER SORT_RO SRANDMEMBER SSCAN
    STRLEN SUBSTR SUNION TIME TOUCH TTL TYPE XINFO XLEN XPENDING XRANGE XREVRANGE ZCARD ZCOUNT ZDIFF ZINTER
    ZINTERCARD ZLEXCOUNT ZMSCORE ZRANDMEMBER ZRANGE ZRANGEBYLEX ZRANGEBYSCORE ZRANK ZREVRANGE ZREVRANGEBYLEX
    ZREVRANGEBYSCORE ZREVRANK ZSCAN ZSCORE ZUNION
    """.split()  # noqa: SIM905 - a list of words
)
"""Those among them that change nothing, whatever the outcome of the call."""

_SET_CONDITIONS: Final[Choices[SetCondition, kv_pb2.SetCondition]] = Choices(
    "condition",
    {
        "always": kv_pb2.SET_CONDITION_UNSPECIFIED,
        "if_absent": kv_pb2.SET_CONDITION_IF_ABSENT,
        "if_present": kv_pb2.SET_CONDITION_IF_PRESENT,
    },
)
_EXPIRE_CONDITIONS: Final[Choices[ExpireCondition, kv_pb2.ExpireCondition]] = Choices(
    "condition",
    {
        "always": kv_pb2.EXPIRE_CONDITION_UNSPECIFIED,
        "if_none": kv_pb2.EXPIRE_CONDITION_IF_NONE,
        "if_some": kv_pb2.EXPIRE_CONDITION_IF_SOME,
        "if_later": kv_pb2.EXPIRE_CONDITION_IF_LATER,
        "if_sooner": kv_pb2.EXPIRE_CONDITION_IF_SOONER,
    },
)


class Entry(NamedTuple):
    """A key that a scan found."""

    key: bytes
    value: bytes | None
    """The string, if values were asked for; None if the key holds another type or has just been removed."""
    value_omitted: bool
    """Whether the value was left out because the response would be too large. Use `get` to read it."""


class Versioned(NamedTuple):
    """A key's version, type and content, read atomically."""

    version: int
    """The key's version, for `transaction().expect_version`; 0 if the key does not exist."""
    type: str
    """string, hash, list, set, zset, stream, ReJSON-RL, or none."""
    value: bytes | None
    """The value of a string key; None for other types."""
    collection: Any
    """The whole content of a non-string key, as `execute` returns it for HGETALL, LRANGE and similar commands."""


class Requests(CollectionRequests, RangeRequests, CoordinationRequests):
    """Makes the calls of one client."""

    def get(self, key: Text) -> Call[bytes | None]:
        """Read a string."""
        request = kv_pb2.GetRequest(database=self.database, key=encoded(key))
        return Call("Get", request, _value_or_none, runs_once=True, only_reads=True)

    def get_versioned(self, key: Text) -> Call[Versioned]:
        """Read a key of any type with its version."""
        request = kv_pb2.GetRequest(key=encoded(key), versioning=kv_pb2.VERSIONING_WITH_CONTENT)
        return self._read("Get", request, _versioned)

    def version(self, key: Text) -> Call[int]:
        """Read the version of a key."""
        request = kv_pb2.GetRequest(key=encoded(key), versioning=kv_pb2.VERSIONING_WITHOUT_CONTENT)
        return self._read("Get", request, lambda response: int(response.version))

    def set(self, key: Text, value: Argument, condition: SetCondition, expires: Mapping[str, Any]) -> Call[bool]:
        """Store a string; when it expires is as `expiry` returns it."""
        request = kv_pb2.SetRequest(
            key=encoded(key), value=encoded(value), condition=_SET_CONDITIONS[condition], **expires
        )
        return self._write("Set", request, lambda response: bool(response.applied))

    def swap(self, key: Text, value: Argument, expires: Mapping[str, Any]) -> Call[bytes | None]:
        """Store a string and read the one before."""
        request = kv_pb2.SetRequest(key=encoded(key), value=encoded(value), return_previous=True, **expires)
        return self._write("Set", request, _previous_or_none)

    def delete(self, keys: tuple[Text, ...]) -> Call[int]:
        """Remove keys."""
        request = kv_pb2.DeleteRequest(
            database=self.database, keys=[encoded(key) for key in keys], request_id=self.new_id()
        )
        return Call("Delete", request, lambda response: int(response.deleted), self._request_ids)

    def exists(self, keys: tuple[Text, ...]) -> Call[int]:
        """Count keys that exist."""
        request = kv_pb2.ExistsRequest(database=self.database, keys=[encoded(key) for key in keys])
        return Call("Exists", request, lambda response: int(response.count), runs_once=True, only_reads=True)

    def expire(self, key: Text, ttl: Seconds | None, at: datetime | None, condition: ExpireCondition) -> Call[bool]:
        """Give a key a deadline; take it away if neither ttl nor at is given."""
        request = kv_pb2.ExpireRequest(
            database=self.database,
            key=encoded(key),
            condition=_EXPIRE_CONDITIONS[condition],
            request_id=self.new_id(),
        )
        if ttl is not None and at is not None:
            raise ValueError("ttl and at exclude each other")
        if ttl is not None:
            request.ttl.CopyFrom(duration(ttl))
        elif at is not None:
            request.expire_at.CopyFrom(timestamp(at))
        else:
            request.persist = True
        return Call("Expire", request, lambda response: bool(response.applied), self._request_ids)

    def ttl(self, key: Text) -> Call[float | None]:
        """Tell how long a key lives."""
        request = kv_pb2.TtlRequest(database=self.database, key=encoded(key))
        return Call("Ttl", request, _seconds_left, runs_once=True, only_reads=True)

    def hash_expire(
        self, key: Text, fields: tuple[Text, ...], expires: Mapping[str, Any], condition: ExpireCondition
    ) -> Call[list[bool]]:
        """Set or remove the expiry times of fields."""
        request = kv_pb2.HashExpireRequest(
            key=encoded(key), fields=map(encoded, fields), condition=_EXPIRE_CONDITIONS[condition], **expires
        )
        return self._write("HashExpire", request, lambda response: list(response.applied))

    def hash_ttl(self, key: Text, fields: tuple[Text, ...]) -> Call[list[float | None]]:
        """Read how long fields live."""
        request = kv_pb2.HashTtlRequest(key=encoded(key), fields=map(encoded, fields))
        return self._read("HashTtl", request, lambda response: list(map(_seconds_left, response.ttls)))

    def hash_set_with_expiry(
        self, key: Text, fields: Mapping[Any, Argument], expires: Mapping[str, Any], condition: SetCondition
    ) -> Call[bool]:
        """Set fields of a hash and their expiry time."""
        entries = [kv_pb2.FieldValue(field=encoded(field), value=encoded(value)) for field, value in fields.items()]
        request = kv_pb2.HashSetWithExpiryRequest(
            key=encoded(key), entries=entries, condition=_SET_CONDITIONS[condition], **expires
        )
        return self._write("HashSetWithExpiry", request, lambda response: bool(response.applied))

    def hash_get_and_expire(
        self, key: Text, fields: tuple[Text, ...], expires: Mapping[str, Any]
    ) -> Call[list[bytes | None]]:
        """Read fields, and set or remove their expiry times."""
        request = kv_pb2.HashGetAndExpireRequest(key=encoded(key), fields=map(encoded, fields), **expires)
        return self._write("HashGetAndExpire", request, _lookups)

    def hash_get_and_delete(self, key: Text, fields: tuple[Text, ...]) -> Call[list[bytes | None]]:
        """Read and remove fields."""
        request = kv_pb2.HashGetAndDeleteRequest(key=encoded(key), fields=map(encoded, fields))
        return self._write("HashGetAndDelete", request, _lookups)

    def increment(self, key: Text, delta: int) -> Call[int]:
        """Add to an integer."""
        request = kv_pb2.IncrementRequest(
            database=self.database, key=encoded(key), delta=delta, request_id=self.new_id()
        )
        return Call("Increment", request, lambda response: int(response.value), self._request_ids)

    def get_many(self, keys: tuple[Text, ...]) -> Call[list[bytes | None]]:
        """Read several strings."""
        request = kv_pb2.MultiGetRequest(database=self.database, keys=[encoded(key) for key in keys])
        return Call("MultiGet", request, _lookups, runs_once=True, only_reads=True)

    def set_many(self, entries: Mapping[Any, Argument], if_all_absent: bool) -> Call[bool]:
        """Store several strings."""
        request = kv_pb2.MultiSetRequest(
            database=self.database,
            entries=[kv_pb2.KeyValue(key=encoded(key), value=encoded(value)) for key, value in entries.items()],
            if_all_absent=if_all_absent,
            request_id=self.new_id(),
        )
        return Call("MultiSet", request, lambda response: bool(response.applied), self._request_ids)

    def scan(self, match: Text, with_values: bool, page_size: int, token: str) -> Call[tuple[list[Entry], str]]:
        """Read a page of keys, and what to ask the next one with."""
        request = kv_pb2.ScanRequest(
            database=self.database,
            match=encoded(match),
            with_values=with_values,
            page_size=page_size,
            page_token=token,
        )
        return Call("Scan", request, _page, runs_once=True, only_reads=True)

    def scan_stream(
        self, match: Text, with_values: bool, page_size: int, read_mode: ReadMode | None
    ) -> kv_pb2.ScanStreamRequest:
        """Return what to ask for a stream of keys with."""
        return kv_pb2.ScanStreamRequest(
            database=self.database,
            match=encoded(match),
            with_values=with_values,
            page_size=page_size,
            read_mode=READ_MODES[read_mode],
        )

    def execute(self, args: tuple[Argument, ...]) -> Call[Any]:
        """Run a command."""
        command = [encoded(arg) for arg in args]
        runs_once = self.runs_once(command)
        request = kv_pb2.ExecuteRequest(
            database=self.database, args=command, request_id=self.new_id() if runs_once else ""
        )
        return Call(
            "Execute",
            request,
            lambda response: python_value(response.value),
            runs_once,
            only_reads(command),
            may_block=not _is_data_command(command),
        )

    def runs_once(self, command: list[bytes]) -> bool:
        """Return whether a command is one that a request id makes run once, and gets one; or reads."""
        return self._request_ids and _is_data_command(command)


def _is_data_command(command: list[bytes]) -> bool:
    return bool(command) and command[0].decode("latin-1").upper() in DATA_COMMANDS


def only_reads(command: list[bytes]) -> bool:
    """Return whether a command changes nothing."""
    return bool(command) and command[0].decode("latin-1").upper() in READ_COMMANDS


def python_value(value: kv_pb2.Value) -> Any:
    """Return a reply as Python has it; an error is returned as an exception, and not raised."""
    kind = value.WhichOneof("kind")
    if kind is None or kind == "null":
        return None
    if kind in ("array", "set"):
        items = value.array.values if kind == "array" else value.set.values
        return [python_value(item) for item in items]
    if kind == "map":
        return {_hashable(python_value(entry.key)): python_value(entry.value) for entry in value.map.entries}
    if kind == "error":
        return error_of_command(value.error)
    if kind == "verbatim":
        return value.verbatim.text
    return getattr(value, kind)


def _value_or_none(response: kv_pb2.GetResponse) -> bytes | None:
    return response.value if response.HasField("value") else None


def _versioned(response: kv_pb2.GetResponse) -> Versioned:
    return Versioned(response.version, response.type, _value_or_none(response), python_value(response.collection))


def _previous_or_none(response: kv_pb2.SetResponse) -> bytes | None:
    return response.previous if response.HasField("previous") else None


def _seconds_left(response: kv_pb2.TtlResponse | kv_pb2.FieldTtl) -> float | None:
    if not response.exists:
        return None
    return response.ttl.seconds + response.ttl.nanos / 1e9 if response.HasField("ttl") else NEVER


def _lookups(
    response: kv_pb2.MultiGetResponse | kv_pb2.HashGetAndExpireResponse | kv_pb2.HashGetAndDeleteResponse,
) -> list[bytes | None]:
    return [lookup.value if lookup.HasField("value") else None for lookup in response.lookups]


def entry_of(entry: kv_pb2.ScanEntry) -> Entry:
    """Return a key that a scan found as Python has it."""
    return Entry(entry.key, entry.value if entry.HasField("value") else None, entry.value_omitted)


def _page(response: kv_pb2.ScanResponse) -> tuple[list[Entry], str]:
    return [entry_of(entry) for entry in response.entries], response.next_page_token


def _hashable(key: Any) -> Any:
    return tuple(key) if isinstance(key, list) else key
