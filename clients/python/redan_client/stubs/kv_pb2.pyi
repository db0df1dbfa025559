# mypy: disable-error-code="type-arg"
import datetime

from google.protobuf import duration_pb2 as _duration_pb2
from google.protobuf import struct_pb2 as _struct_pb2
from google.protobuf import timestamp_pb2 as _timestamp_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class ReadMode(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    READ_MODE_UNSPECIFIED: _ClassVar[ReadMode]
    READ_MODE_LINEARIZABLE: _ClassVar[ReadMode]
    READ_MODE_STALE: _ClassVar[ReadMode]

class Versioning(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    VERSIONING_UNSPECIFIED: _ClassVar[Versioning]
    VERSIONING_WITH_CONTENT: _ClassVar[Versioning]
    VERSIONING_WITHOUT_CONTENT: _ClassVar[Versioning]

class SetCondition(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    SET_CONDITION_UNSPECIFIED: _ClassVar[SetCondition]
    SET_CONDITION_IF_ABSENT: _ClassVar[SetCondition]
    SET_CONDITION_IF_PRESENT: _ClassVar[SetCondition]

class ExpireCondition(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    EXPIRE_CONDITION_UNSPECIFIED: _ClassVar[ExpireCondition]
    EXPIRE_CONDITION_IF_NONE: _ClassVar[ExpireCondition]
    EXPIRE_CONDITION_IF_SOME: _ClassVar[ExpireCondition]
    EXPIRE_CONDITION_IF_LATER: _ClassVar[ExpireCondition]
    EXPIRE_CONDITION_IF_SOONER: _ClassVar[ExpireCondition]

class ListEnd(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    LIST_END_UNSPECIFIED: _ClassVar[ListEnd]
    LIST_END_HEAD: _ClassVar[ListEnd]
    LIST_END_TAIL: _ClassVar[ListEnd]

class SetOperation(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    SET_OPERATION_UNSPECIFIED: _ClassVar[SetOperation]
    SET_OPERATION_INTERSECTION: _ClassVar[SetOperation]
    SET_OPERATION_DIFFERENCE: _ClassVar[SetOperation]

class ScoreCondition(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    SCORE_CONDITION_UNSPECIFIED: _ClassVar[ScoreCondition]
    SCORE_CONDITION_IF_ABSENT: _ClassVar[ScoreCondition]
    SCORE_CONDITION_IF_PRESENT: _ClassVar[ScoreCondition]
    SCORE_CONDITION_IF_GREATER: _ClassVar[ScoreCondition]
    SCORE_CONDITION_IF_LESS: _ClassVar[ScoreCondition]

class CompareResult(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    COMPARE_RESULT_UNSPECIFIED: _ClassVar[CompareResult]
    COMPARE_RESULT_NOT_EQUAL: _ClassVar[CompareResult]
    COMPARE_RESULT_GREATER: _ClassVar[CompareResult]
    COMPARE_RESULT_LESS: _ClassVar[CompareResult]

class Outcome(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    OUTCOME_UNSPECIFIED: _ClassVar[Outcome]
    OUTCOME_REJECTED: _ClassVar[Outcome]
    OUTCOME_NOT_APPLIED: _ClassVar[Outcome]
    OUTCOME_UNKNOWN: _ClassVar[Outcome]

class ChangeKind(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    CHANGE_KIND_UNSPECIFIED: _ClassVar[ChangeKind]
    CHANGE_KIND_STORED: _ClassVar[ChangeKind]
    CHANGE_KIND_REMOVED: _ClassVar[ChangeKind]
    CHANGE_KIND_FLUSHED: _ClassVar[ChangeKind]
    CHANGE_KIND_SWAPPED: _ClassVar[ChangeKind]
READ_MODE_UNSPECIFIED: ReadMode
READ_MODE_LINEARIZABLE: ReadMode
READ_MODE_STALE: ReadMode
VERSIONING_UNSPECIFIED: Versioning
VERSIONING_WITH_CONTENT: Versioning
VERSIONING_WITHOUT_CONTENT: Versioning
SET_CONDITION_UNSPECIFIED: SetCondition
SET_CONDITION_IF_ABSENT: SetCondition
SET_CONDITION_IF_PRESENT: SetCondition
EXPIRE_CONDITION_UNSPECIFIED: ExpireCondition
EXPIRE_CONDITION_IF_NONE: ExpireCondition
EXPIRE_CONDITION_IF_SOME: ExpireCondition
EXPIRE_CONDITION_IF_LATER: ExpireCondition
EXPIRE_CONDITION_IF_SOONER: ExpireCondition
LIST_END_UNSPECIFIED: ListEnd
LIST_END_HEAD: ListEnd
LIST_END_TAIL: ListEnd
SET_OPERATION_UNSPECIFIED: SetOperation
SET_OPERATION_INTERSECTION: SetOperation
SET_OPERATION_DIFFERENCE: SetOperation
SCORE_CONDITION_UNSPECIFIED: ScoreCondition
SCORE_CONDITION_IF_ABSENT: ScoreCondition
SCORE_CONDITION_IF_PRESENT: ScoreCondition
SCORE_CONDITION_IF_GREATER: ScoreCondition
SCORE_CONDITION_IF_LESS: ScoreCondition
COMPARE_RESULT_UNSPECIFIED: CompareResult
COMPARE_RESULT_NOT_EQUAL: CompareResult
COMPARE_RESULT_GREATER: CompareResult
COMPARE_RESULT_LESS: CompareResult
OUTCOME_UNSPECIFIED: Outcome
OUTCOME_REJECTED: Outcome
OUTCOME_NOT_APPLIED: Outcome
OUTCOME_UNKNOWN: Outcome
CHANGE_KIND_UNSPECIFIED: ChangeKind
CHANGE_KIND_STORED: ChangeKind
CHANGE_KIND_REMOVED: ChangeKind
CHANGE_KIND_FLUSHED: ChangeKind
CHANGE_KIND_SWAPPED: ChangeKind

class ResponseHeader(_message.Message):
    __slots__ = ("cluster_id", "node", "term", "index", "feature_level")
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    FEATURE_LEVEL_FIELD_NUMBER: _ClassVar[int]
    cluster_id: str
    node: str
    term: int
    index: int
    feature_level: int
    def __init__(self, cluster_id: _Optional[str] = ..., node: _Optional[str] = ..., term: _Optional[int] = ..., index: _Optional[int] = ..., feature_level: _Optional[int] = ...) -> None: ...

class GetRequest(_message.Message):
    __slots__ = ("database", "key", "versioning", "read_mode")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    VERSIONING_FIELD_NUMBER: _ClassVar[int]
    READ_MODE_FIELD_NUMBER: _ClassVar[int]
    database: int
    key: bytes
    versioning: Versioning
    read_mode: ReadMode
    def __init__(self, database: _Optional[int] = ..., key: _Optional[bytes] = ..., versioning: _Optional[_Union[Versioning, str]] = ..., read_mode: _Optional[_Union[ReadMode, str]] = ...) -> None: ...

class GetResponse(_message.Message):
    __slots__ = ("header", "value", "version", "type", "collection")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    TYPE_FIELD_NUMBER: _ClassVar[int]
    COLLECTION_FIELD_NUMBER: _ClassVar[int]
    header: ResponseHeader
    value: bytes
    version: int
    type: str
    collection: Value
    def __init__(self, header: _Optional[_Union[ResponseHeader, _Mapping]] = ..., value: _Optional[bytes] = ..., version: _Optional[int] = ..., type: _Optional[str] = ..., collection: _Optional[_Union[Value, _Mapping]] = ...) -> None: ...

class SetRequest(_message.Message):
    __slots__ = ("database", "key", "value", "ttl", "expire_at", "keep_ttl", "lease_id", "condition", "return_previous", "request_id", "request_age")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    TTL_FIELD_NUMBER: _ClassVar[int]
    EXPIRE_AT_FIELD_NUMBER: _ClassVar[int]
    KEEP_TTL_FIELD_NUMBER: _ClassVar[int]
    LEASE_ID_FIELD_NUMBER: _ClassVar[int]
    CONDITION_FIELD_NUMBER: _ClassVar[int]
    RETURN_PREVIOUS_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_AGE_FIELD_NUMBER: _ClassVar[int]
    database: int
    key: bytes
    value: bytes
    ttl: _duration_pb2.Duration
    expire_at: _timestamp_pb2.Timestamp
    keep_ttl: bool
    lease_id: int
    condition: SetCondition
    return_previous: bool
    request_id: str
    request_age: _duration_pb2.Duration
    def __init__(self, database: _Optional[int] = ..., key: _Optional[bytes] = ..., value: _Optional[bytes] = ..., ttl: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., expire_at: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., keep_ttl: _Optional[bool] = ..., lease_id: _Optional[int] = ..., condition: _Optional[_Union[SetCondition, str]] = ..., return_previous: _Optional[bool] = ..., request_id: _Optional[str] = ..., request_age: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ...) -> None: ...

class SetResponse(_message.Message):
    __slots__ = ("header", "applied", "previous")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    APPLIED_FIELD_NUMBER: _ClassVar[int]
    PREVIOUS_FIELD_NUMBER: _ClassVar[int]
    header: ResponseHeader
    applied: bool
    previous: bytes
    def __init__(self, header: _Optional[_Union[ResponseHeader, _Mapping]] = ..., applied: _Optional[bool] = ..., previous: _Optional[bytes] = ...) -> None: ...

class DeleteRequest(_message.Message):
    __slots__ = ("database", "keys", "request_id", "request_age")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_AGE_FIELD_NUMBER: _ClassVar[int]
    database: int
    keys: _containers.RepeatedScalarFieldContainer[bytes]
    request_id: str
    request_age: _duration_pb2.Duration
    def __init__(self, database: _Optional[int] = ..., keys: _Optional[_Iterable[bytes]] = ..., request_id: _Optional[str] = ..., request_age: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ...) -> None: ...

class DeleteResponse(_message.Message):
    __slots__ = ("header", "deleted")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    DELETED_FIELD_NUMBER: _ClassVar[int]
    header: ResponseHeader
    deleted: int
    def __init__(self, header: _Optional[_Union[ResponseHeader, _Mapping]] = ..., deleted: _Optional[int] = ...) -> None: ...

class ExistsRequest(_message.Message):
    __slots__ = ("database", "keys", "read_mode")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    READ_MODE_FIELD_NUMBER: _ClassVar[int]
    database: int
    keys: _containers.RepeatedScalarFieldContainer[bytes]
    read_mode: ReadMode
    def __init__(self, database: _Optional[int] = ..., keys: _Optional[_Iterable[bytes]] = ..., read_mode: _Optional[_Union[ReadMode, str]] = ...) -> None: ...

class ExistsResponse(_message.Message):
    __slots__ = ("header", "count")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    header: ResponseHeader
    count: int
    def __init__(self, header: _Optional[_Union[ResponseHeader, _Mapping]] = ..., count: _Optional[int] = ...) -> None: ...

class ExpireRequest(_message.Message):
    __slots__ = ("database", "key", "ttl", "expire_at", "persist", "condition", "request_id", "request_age")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    TTL_FIELD_NUMBER: _ClassVar[int]
    EXPIRE_AT_FIELD_NUMBER: _ClassVar[int]
    PERSIST_FIELD_NUMBER: _ClassVar[int]
    CONDITION_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_AGE_FIELD_NUMBER: _ClassVar[int]
    database: int
    key: bytes
    ttl: _duration_pb2.Duration
    expire_at: _timestamp_pb2.Timestamp
    persist: bool
    condition: ExpireCondition
    request_id: str
    request_age: _duration_pb2.Duration
    def __init__(self, database: _Optional[int] = ..., key: _Optional[bytes] = ..., ttl: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., expire_at: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., persist: _Optional[bool] = ..., condition: _Optional[_Union[ExpireCondition, str]] = ..., request_id: _Optional[str] = ..., request_age: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ...) -> None: ...

class ExpireResponse(_message.Message):
    __slots__ = ("header", "applied")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    APPLIED_FIELD_NUMBER: _ClassVar[int]
    header: ResponseHeader
    applied: bool
    def __init__(self, header: _Optional[_Union[ResponseHeader, _Mapping]] = ..., applied: _Optional[bool] = ...) -> None: ...

class TtlRequest(_message.Message):
    __slots__ = ("database", "key", "read_mode")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    READ_MODE_FIELD_NUMBER: _ClassVar[int]
    database: int
    key: bytes
    read_mode: ReadMode
    def __init__(self, database: _Optional[int] = ..., key: _Optional[bytes] = ..., read_mode: _Optional[_Union[ReadMode, str]] = ...) -> None: ...

class TtlResponse(_message.Message):
    __slots__ = ("header", "exists", "ttl")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    EXISTS_FIELD_NUMBER: _ClassVar[int]
    TTL_FIELD_NUMBER: _ClassVar[int]
    header: ResponseHeader
    exists: bool
    ttl: _duration_pb2.Duration
    def __init__(self, header: _Optional[_Union[ResponseHeader, _Mapping]] = ..., exists: _Optional[bool] = ..., ttl: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ...) -> None: ...

class IncrementRequest(_message.Message):
    __slots__ = ("database", "key", "delta", "request_id", "request_age")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    DELTA_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_AGE_FIELD_NUMBER: _ClassVar[int]
    database: int
    key: bytes
    delta: int
    request_id: str
    request_age: _duration_pb2.Duration
    def __init__(self, database: _Optional[int] = ..., key: _Optional[bytes] = ..., delta: _Optional[int] = ..., request_id: _Optional[str] = ..., request_age: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ...) -> None: ...

class IncrementResponse(_message.Message):
    __slots__ = ("header", "value")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    header: ResponseHeader
    value: int
    def __init__(self, header: _Optional[_Union[ResponseHeader, _Mapping]] = ..., value: _Optional[int] = ...) -> None: ...

class MultiGetRequest(_message.Message):
    __slots__ = ("database", "keys", "read_mode")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    READ_MODE_FIELD_NUMBER: _ClassVar[int]
    database: int
    keys: _containers.RepeatedScalarFieldContainer[bytes]
    read_mode: ReadMode
    def __init__(self, database: _Optional[int] = ..., keys: _Optional[_Iterable[bytes]] = ..., read_mode: _Optional[_Union[ReadMode, str]] = ...) -> None: ...

class Lookup(_message.Message):
    __slots__ = ("value",)
    VALUE_FIELD_NUMBER: _ClassVar[int]
    value: bytes
    def __init__(self, value: _Optional[bytes] = ...) -> None: ...

class MultiGetResponse(_message.Message):
    __slots__ = ("header", "lookups")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    LOOKUPS_FIELD_NUMBER: _ClassVar[int]
    header: ResponseHeader
    lookups: _containers.RepeatedCompositeFieldContainer[Lookup]
    def __init__(self, header: _Optional[_Union[ResponseHeader, _Mapping]] = ..., lookups: _Optional[_Iterable[_Union[Lookup, _Mapping]]] = ...) -> None: ...

class KeyValue(_message.Message):
    __slots__ = ("key", "value")
    KEY_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    value: bytes
    def __init__(self, key: _Optional[bytes] = ..., value: _Optional[bytes] = ...) -> None: ...

class MultiSetRequest(_message.Message):
    __slots__ = ("database", "entries", "if_all_absent", "request_id", "request_age")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    IF_ALL_ABSENT_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_AGE_FIELD_NUMBER: _ClassVar[int]
    database: int
    entries: _containers.RepeatedCompositeFieldContainer[KeyValue]
    if_all_absent: bool
    request_id: str
    request_age: _duration_pb2.Duration
    def __init__(self, database: _Optional[int] = ..., entries: _Optional[_Iterable[_Union[KeyValue, _Mapping]]] = ..., if_all_absent: _Optional[bool] = ..., request_id: _Optional[str] = ..., request_age: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ...) -> None: ...

class MultiSetResponse(_message.Message):
    __slots__ = ("header", "applied")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    APPLIED_FIELD_NUMBER: _ClassVar[int]
    header: ResponseHeader
    applied: bool
    def __init__(self, header: _Optional[_Union[ResponseHeader, _Mapping]] = ..., applied: _Optional[bool] = ...) -> None: ...

class ScanRequest(_message.Message):
    __slots__ = ("database", "match", "page_size", "page_token", "with_values", "read_mode")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    MATCH_FIELD_NUMBER: _ClassVar[int]
    PAGE_SIZE_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    WITH_VALUES_FIELD_NUMBER: _ClassVar[int]
    READ_MODE_FIELD_NUMBER: _ClassVar[int]
    database: int
    match: bytes
    page_size: int
    page_token: str
    with_values: bool
    read_mode: ReadMode
    def __init__(self, database: _Optional[int] = ..., match: _Optional[bytes] = ..., page_size: _Optional[int] = ..., page_token: _Optional[str] = ..., with_values: _Optional[bool] = ..., read_mode: _Optional[_Union[ReadMode, str]] = ...) -> None: ...

class ScanEntry(_message.Message):
    __slots__ = ("key", "value", "value_omitted")
    KEY_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    VALUE_OMITTED_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    value: bytes
    value_omitted: bool
    def __init__(self, key: _Optional[bytes] = ..., value: _Optional[bytes] = ..., value_omitted: _Optional[bool] = ...) -> None: ...

class ScanResponse(_message.Message):
    __slots__ = ("header", "entries", "next_page_token")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    header: ResponseHeader
    entries: _containers.RepeatedCompositeFieldContainer[ScanEntry]
    next_page_token: str
    def __init__(self, header: _Optional[_Union[ResponseHeader, _Mapping]] = ..., entries: _Optional[_Iterable[_Union[ScanEntry, _Mapping]]] = ..., next_page_token: _Optional[str] = ...) -> None: ...

class ScanStreamRequest(_message.Message):
    __slots__ = ("database", "match", "page_size", "page_token", "with_values", "read_mode")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    MATCH_FIELD_NUMBER: _ClassVar[int]
    PAGE_SIZE_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    WITH_VALUES_FIELD_NUMBER: _ClassVar[int]
    READ_MODE_FIELD_NUMBER: _ClassVar[int]
    database: int
    match: bytes
    page_size: int
    page_token: str
    with_values: bool
    read_mode: ReadMode
    def __init__(self, database: _Optional[int] = ..., match: _Optional[bytes] = ..., page_size: _Optional[int] = ..., page_token: _Optional[str] = ..., with_values: _Optional[bool] = ..., read_mode: _Optional[_Union[ReadMode, str]] = ...) -> None: ...

class ScanStreamResponse(_message.Message):
    __slots__ = ("header", "entries", "next_page_token")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    header: ResponseHeader
    entries: _containers.RepeatedCompositeFieldContainer[ScanEntry]
    next_page_token: str
    def __init__(self, header: _Optional[_Union[ResponseHeader, _Mapping]] = ..., entries: _Optional[_Iterable[_Union[ScanEntry, _Mapping]]] = ..., next_page_token: _Optional[str] = ...) -> None: ...

class FieldValue(_message.Message):
    __slots__ = ("field", "value")
    FIELD_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    field: bytes
    value: bytes
    def __init__(self, field: _Optional[bytes] = ..., value: _Optional[bytes] = ...) -> None: ...

class HashSetRequest(_message.Message):
    __slots__ = ("database", "key", "entries", "if_absent", "request_id", "request_age")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    IF_ABSENT_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_AGE_FIELD_NUMBER: _ClassVar[int]
    database: int
    key: bytes
    entries: _containers.RepeatedCompositeFieldContainer[FieldValue]
    if_absent: bool
    request_id: str
    request_age: _duration_pb2.Duration
    def __init__(self, database: _Optional[int] = ..., key: _Optional[bytes] = ..., entries: _Optional[_Iterable[_Union[FieldValue, _Mapping]]] = ..., if_absent: _Optional[bool] = ..., request_id: _Optional[str] = ..., request_age: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ...) -> None: ...

class HashSetResponse(_message.Message):
    __slots__ = ("header", "added")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    ADDED_FIELD_NUMBER: _ClassVar[int]
    header: ResponseHeader
    added: int
    def __init__(self, header: _Optional[_Union[ResponseHeader, _Mapping]] = ..., added: _Optional[int] = ...) -> None: ...

class HashGetRequest(_message.Message):
    __slots__ = ("database", "key", "fields", "read_mode")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    FIELDS_FIELD_NUMBER: _ClassVar[int]
    READ_MODE_FIELD_NUMBER: _ClassVar[int]
    database: int
    key: bytes
    fields: _containers.RepeatedScalarFieldContainer[bytes]
    read_mode: ReadMode
    def __init__(self, database: _Optional[int] = ..., key: _Optional[bytes] = ..., fields: _Optional[_Iterable[bytes]] = ..., read_mode: _Optional[_Union[ReadMode, str]] = ...) -> None: ...

class HashGetResponse(_message.Message):
    __slots__ = ("header", "lookups")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    LOOKUPS_FIELD_NUMBER: _ClassVar[int]
    header: ResponseHeader
    lookups: _containers.RepeatedCompositeFieldContainer[Lookup]
    def __init__(self, header: _Optional[_Union[ResponseHeader, _Mapping]] = ..., lookups: _Optional[_Iterable[_Union[Lookup, _Mapping]]] = ...) -> None: ...

class HashGetAllRequest(_message.Message):
    __slots__ = ("database", "key", "read_mode")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    READ_MODE_FIELD_NUMBER: _ClassVar[int]
    database: int
    key: bytes
    read_mode: ReadMode
    def __init__(self, database: _Optional[int] = ..., key: _Optional[bytes] = ..., read_mode: _Optional[_Union[ReadMode, str]] = ...) -> None: ...

class HashGetAllResponse(_message.Message):
    __slots__ = ("header", "entries")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    header: ResponseHeader
    entries: _containers.RepeatedCompositeFieldContainer[FieldValue]
    def __init__(self, header: _Optional[_Union[ResponseHeader, _Mapping]] = ..., entries: _Optional[_Iterable[_Union[FieldValue, _Mapping]]] = ...) -> None: ...

class HashDeleteRequest(_message.Message):
    __slots__ = ("database", "key", "fields", "request_id", "request_age")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    FIELDS_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_AGE_FIELD_NUMBER: _ClassVar[int]
    database: int
    key: bytes
    fields: _containers.RepeatedScalarFieldContainer[bytes]
    request_id: str
    request_age: _duration_pb2.Duration
    def __init__(self, database: _Optional[int] = ..., key: _Optional[bytes] = ..., fields: _Optional[_Iterable[bytes]] = ..., request_id: _Optional[str] = ..., request_age: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ...) -> None: ...

class HashDeleteResponse(_message.Message):
    __slots__ = ("header", "deleted")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    DELETED_FIELD_NUMBER: _ClassVar[int]
    header: ResponseHeader
    deleted: int
    def __init__(self, header: _Optional[_Union[ResponseHeader, _Mapping]] = ..., deleted: _Optional[int] = ...) -> None: ...

class HashIncrementRequest(_message.Message):
    __slots__ = ("database", "key", "field", "delta", "request_id", "request_age")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    FIELD_FIELD_NUMBER: _ClassVar[int]
    DELTA_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_AGE_FIELD_NUMBER: _ClassVar[int]
    database: int
    key: bytes
    field: bytes
    delta: int
    request_id: str
    request_age: _duration_pb2.Duration
    def __init__(self, database: _Optional[int] = ..., key: _Optional[bytes] = ..., field: _Optional[bytes] = ..., delta: _Optional[int] = ..., request_id: _Optional[str] = ..., request_age: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ...) -> None: ...

class HashIncrementResponse(_message.Message):
    __slots__ = ("header", "value")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    header: ResponseHeader
    value: int
    def __init__(self, header: _Optional[_Union[ResponseHeader, _Mapping]] = ..., value: _Optional[int] = ...) -> None: ...

class HashScanRequest(_message.Message):
    __slots__ = ("database", "key", "match", "page_size", "page_token", "read_mode")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    MATCH_FIELD_NUMBER: _ClassVar[int]
    PAGE_SIZE_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    READ_MODE_FIELD_NUMBER: _ClassVar[int]
    database: int
    key: bytes
    match: bytes
    page_size: int
    page_token: str
    read_mode: ReadMode
    def __init__(self, database: _Optional[int] = ..., key: _Optional[bytes] = ..., match: _Optional[bytes] = ..., page_size: _Optional[int] = ..., page_token: _Optional[str] = ..., read_mode: _Optional[_Union[ReadMode, str]] = ...) -> None: ...

class HashScanResponse(_message.Message):
    __slots__ = ("header", "entries", "next_page_token")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    header: ResponseHeader
    entries: _containers.RepeatedCompositeFieldContainer[FieldValue]
    next_page_token: str
    def __init__(self, header: _Optional[_Union[ResponseHeader, _Mapping]] = ..., entries: _Optional[_Iterable[_Union[FieldValue, _Mapping]]] = ..., next_page_token: _Optional[str] = ...) -> None: ...

class HashExpireRequest(_message.Message):
    __slots__ = ("database", "key", "fields", "ttl", "expire_at", "persist", "condition", "request_id", "request_age")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    FIELDS_FIELD_NUMBER: _ClassVar[int]
    TTL_FIELD_NUMBER: _ClassVar[int]
    EXPIRE_AT_FIELD_NUMBER: _ClassVar[int]
    PERSIST_FIELD_NUMBER: _ClassVar[int]
    CONDITION_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_AGE_FIELD_NUMBER: _ClassVar[int]
    database: int
    key: bytes
    fields: _containers.RepeatedScalarFieldContainer[bytes]
    ttl: _duration_pb2.Duration
    expire_at: _timestamp_pb2.Timestamp
    persist: bool
    condition: ExpireCondition
    request_id: str
    request_age: _duration_pb2.Duration
    def __init__(self, database: _Optional[int] = ..., key: _Optional[bytes] = ..., fields: _Optional[_Iterable[bytes]] = ..., ttl: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., expire_at: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., persist: _Optional[bool] = ..., condition: _Optional[_Union[ExpireCondition, str]] = ..., request_id: _Optional[str] = ..., request_age: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ...) -> None: ...

class HashExpireResponse(_message.Message):
    __slots__ = ("header", "applied")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    APPLIED_FIELD_NUMBER: _ClassVar[int]
    header: ResponseHeader
    applied: _containers.RepeatedScalarFieldContainer[bool]
    def __init__(self, header: _Optional[_Union[ResponseHeader, _Mapping]] = ..., applied: _Optional[_Iterable[bool]] = ...) -> None: ...

class HashTtlRequest(_message.Message):
    __slots__ = ("database", "key", "fields", "read_mode")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    FIELDS_FIELD_NUMBER: _ClassVar[int]
    READ_MODE_FIELD_NUMBER: _ClassVar[int]
    database: int
    key: bytes
    fields: _containers.RepeatedScalarFieldContainer[bytes]
    read_mode: ReadMode
    def __init__(self, database: _Optional[int] = ..., key: _Optional[bytes] = ..., fields: _Optional[_Iterable[bytes]] = ..., read_mode: _Optional[_Union[ReadMode, str]] = ...) -> None: ...

class FieldTtl(_message.Message):
    __slots__ = ("exists", "ttl")
    EXISTS_FIELD_NUMBER: _ClassVar[int]
    TTL_FIELD_NUMBER: _ClassVar[int]
    exists: bool
    ttl: _duration_pb2.Duration
    def __init__(self, exists: _Optional[bool] = ..., ttl: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ...) -> None: ...

class HashTtlResponse(_message.Message):
    __slots__ = ("header", "ttls")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    TTLS_FIELD_NUMBER: _ClassVar[int]
    header: ResponseHeader
    ttls: _containers.RepeatedCompositeFieldContainer[FieldTtl]
    def __init__(self, header: _Optional[_Union[ResponseHeader, _Mapping]] = ..., ttls: _Optional[_Iterable[_Union[FieldTtl, _Mapping]]] = ...) -> None: ...

class HashSetWithExpiryRequest(_message.Message):
    __slots__ = ("database", "key", "entries", "ttl", "expire_at", "keep_ttl", "condition", "request_id", "request_age")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    TTL_FIELD_NUMBER: _ClassVar[int]
    EXPIRE_AT_FIELD_NUMBER: _ClassVar[int]
    KEEP_TTL_FIELD_NUMBER: _ClassVar[int]
    CONDITION_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_AGE_FIELD_NUMBER: _ClassVar[int]
    database: int
    key: bytes
    entries: _containers.RepeatedCompositeFieldContainer[FieldValue]
    ttl: _duration_pb2.Duration
    expire_at: _timestamp_pb2.Timestamp
    keep_ttl: bool
    condition: SetCondition
    request_id: str
    request_age: _duration_pb2.Duration
    def __init__(self, database: _Optional[int] = ..., key: _Optional[bytes] = ..., entries: _Optional[_Iterable[_Union[FieldValue, _Mapping]]] = ..., ttl: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., expire_at: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., keep_ttl: _Optional[bool] = ..., condition: _Optional[_Union[SetCondition, str]] = ..., request_id: _Optional[str] = ..., request_age: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ...) -> None: ...

class HashSetWithExpiryResponse(_message.Message):
    __slots__ = ("header", "applied")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    APPLIED_FIELD_NUMBER: _ClassVar[int]
    header: ResponseHeader
    applied: bool
    def __init__(self, header: _Optional[_Union[ResponseHeader, _Mapping]] = ..., applied: _Optional[bool] = ...) -> None: ...

class HashGetAndExpireRequest(_message.Message):
    __slots__ = ("database", "key", "fields", "ttl", "expire_at", "persist", "request_id", "request_age")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    FIELDS_FIELD_NUMBER: _ClassVar[int]
    TTL_FIELD_NUMBER: _ClassVar[int]
    EXPIRE_AT_FIELD_NUMBER: _ClassVar[int]
    PERSIST_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_AGE_FIELD_NUMBER: _ClassVar[int]
    database: int
    key: bytes
    fields: _containers.RepeatedScalarFieldContainer[bytes]
    ttl: _duration_pb2.Duration
    expire_at: _timestamp_pb2.Timestamp
    persist: bool
    request_id: str
    request_age: _duration_pb2.Duration
    def __init__(self, database: _Optional[int] = ..., key: _Optional[bytes] = ..., fields: _Optional[_Iterable[bytes]] = ..., ttl: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., expire_at: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., persist: _Optional[bool] = ..., request_id: _Optional[str] = ..., request_age: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ...) -> None: ...

class HashGetAndExpireResponse(_message.Message):
    __slots__ = ("header", "lookups")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    LOOKUPS_FIELD_NUMBER: _ClassVar[int]
    header: ResponseHeader
    lookups: _containers.RepeatedCompositeFieldContainer[Lookup]
    def __init__(self, header: _Optional[_Union[ResponseHeader, _Mapping]] = ..., lookups: _Optional[_Iterable[_Union[Lookup, _Mapping]]] = ...) -> None: ...

class HashGetAndDeleteRequest(_message.Message):
    __slots__ = ("database", "key", "fields", "request_id", "request_age")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    FIELDS_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_AGE_FIELD_NUMBER: _ClassVar[int]
    database: int
    key: bytes
    fields: _containers.RepeatedScalarFieldContainer[bytes]
    request_id: str
    request_age: _duration_pb2.Duration
    def __init__(self, database: _Optional[int] = ..., key: _Optional[bytes] = ..., fields: _Optional[_Iterable[bytes]] = ..., request_id: _Optional[str] = ..., request_age: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ...) -> None: ...

class HashGetAndDeleteResponse(_message.Message):
    __slots__ = ("header", "lookups")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    LOOKUPS_FIELD_NUMBER: _ClassVar[int]
    header: ResponseHeader
    lookups: _containers.RepeatedCompositeFieldContainer[Lookup]
    def __init__(self, header: _Optional[_Union[ResponseHeader, _Mapping]] = ..., lookups: _Optional[_Iterable[_Union[Lookup, _Mapping]]] = ...) -> None: ...

class ListPushRequest(_message.Message):
    __slots__ = ("database", "key", "values", "end", "if_present", "request_id", "request_age")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    VALUES_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    IF_PRESENT_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_AGE_FIELD_NUMBER: _ClassVar[int]
    database: int
    key: bytes
    values: _containers.RepeatedScalarFieldContainer[bytes]
    end: ListEnd
    if_present: bool
    request_id: str
    request_age: _duration_pb2.Duration
    def __init__(self, database: _Optional[int] = ..., key: _Optional[bytes] = ..., values: _Optional[_Iterable[bytes]] = ..., end: _Optional[_Union[ListEnd, str]] = ..., if_present: _Optional[bool] = ..., request_id: _Optional[str] = ..., request_age: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ...) -> None: ...

class ListPushResponse(_message.Message):
    __slots__ = ("header", "length")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    LENGTH_FIELD_NUMBER: _ClassVar[int]
    header: ResponseHeader
    length: int
    def __init__(self, header: _Optional[_Union[ResponseHeader, _Mapping]] = ..., length: _Optional[int] = ...) -> None: ...

class ListPopRequest(_message.Message):
    __slots__ = ("database", "keys", "end", "count", "wait", "request_id", "request_age")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    WAIT_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_AGE_FIELD_NUMBER: _ClassVar[int]
    database: int
    keys: _containers.RepeatedScalarFieldContainer[bytes]
    end: ListEnd
    count: int
    wait: _duration_pb2.Duration
    request_id: str
    request_age: _duration_pb2.Duration
    def __init__(self, database: _Optional[int] = ..., keys: _Optional[_Iterable[bytes]] = ..., end: _Optional[_Union[ListEnd, str]] = ..., count: _Optional[int] = ..., wait: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., request_id: _Optional[str] = ..., request_age: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ...) -> None: ...

class ListPopResponse(_message.Message):
    __slots__ = ("header", "key", "values")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    VALUES_FIELD_NUMBER: _ClassVar[int]
    header: ResponseHeader
    key: bytes
    values: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, header: _Optional[_Union[ResponseHeader, _Mapping]] = ..., key: _Optional[bytes] = ..., values: _Optional[_Iterable[bytes]] = ...) -> None: ...

class ListMoveRequest(_message.Message):
    __slots__ = ("database", "source", "destination", "source_end", "destination_end", "wait", "request_id", "request_age")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    SOURCE_FIELD_NUMBER: _ClassVar[int]
    DESTINATION_FIELD_NUMBER: _ClassVar[int]
    SOURCE_END_FIELD_NUMBER: _ClassVar[int]
    DESTINATION_END_FIELD_NUMBER: _ClassVar[int]
    WAIT_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_AGE_FIELD_NUMBER: _ClassVar[int]
    database: int
    source: bytes
    destination: bytes
    source_end: ListEnd
    destination_end: ListEnd
    wait: _duration_pb2.Duration
    request_id: str
    request_age: _duration_pb2.Duration
    def __init__(self, database: _Optional[int] = ..., source: _Optional[bytes] = ..., destination: _Optional[bytes] = ..., source_end: _Optional[_Union[ListEnd, str]] = ..., destination_end: _Optional[_Union[ListEnd, str]] = ..., wait: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., request_id: _Optional[str] = ..., request_age: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ...) -> None: ...

class ListMoveResponse(_message.Message):
    __slots__ = ("header", "value")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    header: ResponseHeader
    value: bytes
    def __init__(self, header: _Optional[_Union[ResponseHeader, _Mapping]] = ..., value: _Optional[bytes] = ...) -> None: ...

class ListRangeRequest(_message.Message):
    __slots__ = ("database", "key", "start", "stop", "read_mode")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    STOP_FIELD_NUMBER: _ClassVar[int]
    READ_MODE_FIELD_NUMBER: _ClassVar[int]
    database: int
    key: bytes
    start: int
    stop: int
    read_mode: ReadMode
    def __init__(self, database: _Optional[int] = ..., key: _Optional[bytes] = ..., start: _Optional[int] = ..., stop: _Optional[int] = ..., read_mode: _Optional[_Union[ReadMode, str]] = ...) -> None: ...

class ListRangeResponse(_message.Message):
    __slots__ = ("header", "values")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    VALUES_FIELD_NUMBER: _ClassVar[int]
    header: ResponseHeader
    values: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, header: _Optional[_Union[ResponseHeader, _Mapping]] = ..., values: _Optional[_Iterable[bytes]] = ...) -> None: ...

class ListLengthRequest(_message.Message):
    __slots__ = ("database", "key", "read_mode")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    READ_MODE_FIELD_NUMBER: _ClassVar[int]
    database: int
    key: bytes
    read_mode: ReadMode
    def __init__(self, database: _Optional[int] = ..., key: _Optional[bytes] = ..., read_mode: _Optional[_Union[ReadMode, str]] = ...) -> None: ...

class ListLengthResponse(_message.Message):
    __slots__ = ("header", "length")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    LENGTH_FIELD_NUMBER: _ClassVar[int]
    header: ResponseHeader
    length: int
    def __init__(self, header: _Optional[_Union[ResponseHeader, _Mapping]] = ..., length: _Optional[int] = ...) -> None: ...

class ListTrimRequest(_message.Message):
    __slots__ = ("database", "key", "start", "stop", "request_id", "request_age")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    STOP_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_AGE_FIELD_NUMBER: _ClassVar[int]
    database: int
    key: bytes
    start: int
    stop: int
    request_id: str
    request_age: _duration_pb2.Duration
    def __init__(self, database: _Optional[int] = ..., key: _Optional[bytes] = ..., start: _Optional[int] = ..., stop: _Optional[int] = ..., request_id: _Optional[str] = ..., request_age: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ...) -> None: ...

class ListTrimResponse(_message.Message):
    __slots__ = ("header",)
    HEADER_FIELD_NUMBER: _ClassVar[int]
    header: ResponseHeader
    def __init__(self, header: _Optional[_Union[ResponseHeader, _Mapping]] = ...) -> None: ...

class SetAddRequest(_message.Message):
    __slots__ = ("database", "key", "members", "request_id", "request_age")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_AGE_FIELD_NUMBER: _ClassVar[int]
    database: int
    key: bytes
    members: _containers.RepeatedScalarFieldContainer[bytes]
    request_id: str
    request_age: _duration_pb2.Duration
    def __init__(self, database: _Optional[int] = ..., key: _Optional[bytes] = ..., members: _Optional[_Iterable[bytes]] = ..., request_id: _Optional[str] = ..., request_age: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ...) -> None: ...

class SetAddResponse(_message.Message):
    __slots__ = ("header", "added")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    ADDED_FIELD_NUMBER: _ClassVar[int]
    header: ResponseHeader
    added: int
    def __init__(self, header: _Optional[_Union[ResponseHeader, _Mapping]] = ..., added: _Optional[int] = ...) -> None: ...

class SetRemoveRequest(_message.Message):
    __slots__ = ("database", "key", "members", "request_id", "request_age")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_AGE_FIELD_NUMBER: _ClassVar[int]
    database: int
    key: bytes
    members: _containers.RepeatedScalarFieldContainer[bytes]
    request_id: str
    request_age: _duration_pb2.Duration
    def __init__(self, database: _Optional[int] = ..., key: _Optional[bytes] = ..., members: _Optional[_Iterable[bytes]] = ..., request_id: _Optional[str] = ..., request_age: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ...) -> None: ...

class SetRemoveResponse(_message.Message):
    __slots__ = ("header", "removed")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    REMOVED_FIELD_NUMBER: _ClassVar[int]
    header: ResponseHeader
    removed: int
    def __init__(self, header: _Optional[_Union[ResponseHeader, _Mapping]] = ..., removed: _Optional[int] = ...) -> None: ...

class SetContainsRequest(_message.Message):
    __slots__ = ("database", "key", "members", "read_mode")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    READ_MODE_FIELD_NUMBER: _ClassVar[int]
    database: int
    key: bytes
    members: _containers.RepeatedScalarFieldContainer[bytes]
    read_mode: ReadMode
    def __init__(self, database: _Optional[int] = ..., key: _Optional[bytes] = ..., members: _Optional[_Iterable[bytes]] = ..., read_mode: _Optional[_Union[ReadMode, str]] = ...) -> None: ...

class SetContainsResponse(_message.Message):
    __slots__ = ("header", "contained")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    CONTAINED_FIELD_NUMBER: _ClassVar[int]
    header: ResponseHeader
    contained: _containers.RepeatedScalarFieldContainer[bool]
    def __init__(self, header: _Optional[_Union[ResponseHeader, _Mapping]] = ..., contained: _Optional[_Iterable[bool]] = ...) -> None: ...

class SetMembersRequest(_message.Message):
    __slots__ = ("database", "key", "read_mode")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    READ_MODE_FIELD_NUMBER: _ClassVar[int]
    database: int
    key: bytes
    read_mode: ReadMode
    def __init__(self, database: _Optional[int] = ..., key: _Optional[bytes] = ..., read_mode: _Optional[_Union[ReadMode, str]] = ...) -> None: ...

class SetMembersResponse(_message.Message):
    __slots__ = ("header", "members")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    header: ResponseHeader
    members: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, header: _Optional[_Union[ResponseHeader, _Mapping]] = ..., members: _Optional[_Iterable[bytes]] = ...) -> None: ...

class SetScanRequest(_message.Message):
    __slots__ = ("database", "key", "match", "page_size", "page_token", "read_mode")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    MATCH_FIELD_NUMBER: _ClassVar[int]
    PAGE_SIZE_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    READ_MODE_FIELD_NUMBER: _ClassVar[int]
    database: int
    key: bytes
    match: bytes
    page_size: int
    page_token: str
    read_mode: ReadMode
    def __init__(self, database: _Optional[int] = ..., key: _Optional[bytes] = ..., match: _Optional[bytes] = ..., page_size: _Optional[int] = ..., page_token: _Optional[str] = ..., read_mode: _Optional[_Union[ReadMode, str]] = ...) -> None: ...

class SetScanResponse(_message.Message):
    __slots__ = ("header", "members", "next_page_token")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    header: ResponseHeader
    members: _containers.RepeatedScalarFieldContainer[bytes]
    next_page_token: str
    def __init__(self, header: _Optional[_Union[ResponseHeader, _Mapping]] = ..., members: _Optional[_Iterable[bytes]] = ..., next_page_token: _Optional[str] = ...) -> None: ...

class SetPopRequest(_message.Message):
    __slots__ = ("database", "key", "count", "request_id", "request_age")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_AGE_FIELD_NUMBER: _ClassVar[int]
    database: int
    key: bytes
    count: int
    request_id: str
    request_age: _duration_pb2.Duration
    def __init__(self, database: _Optional[int] = ..., key: _Optional[bytes] = ..., count: _Optional[int] = ..., request_id: _Optional[str] = ..., request_age: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ...) -> None: ...

class SetPopResponse(_message.Message):
    __slots__ = ("header", "members")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    header: ResponseHeader
    members: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, header: _Optional[_Union[ResponseHeader, _Mapping]] = ..., members: _Optional[_Iterable[bytes]] = ...) -> None: ...

class SetCombineRequest(_message.Message):
    __slots__ = ("database", "keys", "operation", "destination", "read_mode", "request_id", "request_age")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    OPERATION_FIELD_NUMBER: _ClassVar[int]
    DESTINATION_FIELD_NUMBER: _ClassVar[int]
    READ_MODE_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_AGE_FIELD_NUMBER: _ClassVar[int]
    database: int
    keys: _containers.RepeatedScalarFieldContainer[bytes]
    operation: SetOperation
    destination: bytes
    read_mode: ReadMode
    request_id: str
    request_age: _duration_pb2.Duration
    def __init__(self, database: _Optional[int] = ..., keys: _Optional[_Iterable[bytes]] = ..., operation: _Optional[_Union[SetOperation, str]] = ..., destination: _Optional[bytes] = ..., read_mode: _Optional[_Union[ReadMode, str]] = ..., request_id: _Optional[str] = ..., request_age: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ...) -> None: ...

class SetCombineResponse(_message.Message):
    __slots__ = ("header", "count", "members")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    header: ResponseHeader
    count: int
    members: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, header: _Optional[_Union[ResponseHeader, _Mapping]] = ..., count: _Optional[int] = ..., members: _Optional[_Iterable[bytes]] = ...) -> None: ...

class ScoredMember(_message.Message):
    __slots__ = ("member", "score")
    MEMBER_FIELD_NUMBER: _ClassVar[int]
    SCORE_FIELD_NUMBER: _ClassVar[int]
    member: bytes
    score: float
    def __init__(self, member: _Optional[bytes] = ..., score: _Optional[float] = ...) -> None: ...

class SortedSetAddRequest(_message.Message):
    __slots__ = ("database", "key", "entries", "condition", "request_id", "request_age")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    CONDITION_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_AGE_FIELD_NUMBER: _ClassVar[int]
    database: int
    key: bytes
    entries: _containers.RepeatedCompositeFieldContainer[ScoredMember]
    condition: ScoreCondition
    request_id: str
    request_age: _duration_pb2.Duration
    def __init__(self, database: _Optional[int] = ..., key: _Optional[bytes] = ..., entries: _Optional[_Iterable[_Union[ScoredMember, _Mapping]]] = ..., condition: _Optional[_Union[ScoreCondition, str]] = ..., request_id: _Optional[str] = ..., request_age: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ...) -> None: ...

class SortedSetAddResponse(_message.Message):
    __slots__ = ("header", "changed")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    CHANGED_FIELD_NUMBER: _ClassVar[int]
    header: ResponseHeader
    changed: int
    def __init__(self, header: _Optional[_Union[ResponseHeader, _Mapping]] = ..., changed: _Optional[int] = ...) -> None: ...

class SortedSetIncrementRequest(_message.Message):
    __slots__ = ("database", "key", "member", "delta", "request_id", "request_age")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    MEMBER_FIELD_NUMBER: _ClassVar[int]
    DELTA_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_AGE_FIELD_NUMBER: _ClassVar[int]
    database: int
    key: bytes
    member: bytes
    delta: float
    request_id: str
    request_age: _duration_pb2.Duration
    def __init__(self, database: _Optional[int] = ..., key: _Optional[bytes] = ..., member: _Optional[bytes] = ..., delta: _Optional[float] = ..., request_id: _Optional[str] = ..., request_age: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ...) -> None: ...

class SortedSetIncrementResponse(_message.Message):
    __slots__ = ("header", "score")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    SCORE_FIELD_NUMBER: _ClassVar[int]
    header: ResponseHeader
    score: float
    def __init__(self, header: _Optional[_Union[ResponseHeader, _Mapping]] = ..., score: _Optional[float] = ...) -> None: ...

class RankRange(_message.Message):
    __slots__ = ("start", "stop")
    START_FIELD_NUMBER: _ClassVar[int]
    STOP_FIELD_NUMBER: _ClassVar[int]
    start: int
    stop: int
    def __init__(self, start: _Optional[int] = ..., stop: _Optional[int] = ...) -> None: ...

class ScoreRange(_message.Message):
    __slots__ = ("min", "max", "min_excluded", "max_excluded")
    MIN_FIELD_NUMBER: _ClassVar[int]
    MAX_FIELD_NUMBER: _ClassVar[int]
    MIN_EXCLUDED_FIELD_NUMBER: _ClassVar[int]
    MAX_EXCLUDED_FIELD_NUMBER: _ClassVar[int]
    min: float
    max: float
    min_excluded: bool
    max_excluded: bool
    def __init__(self, min: _Optional[float] = ..., max: _Optional[float] = ..., min_excluded: _Optional[bool] = ..., max_excluded: _Optional[bool] = ...) -> None: ...

class TextRange(_message.Message):
    __slots__ = ("min", "max", "min_excluded", "max_excluded")
    MIN_FIELD_NUMBER: _ClassVar[int]
    MAX_FIELD_NUMBER: _ClassVar[int]
    MIN_EXCLUDED_FIELD_NUMBER: _ClassVar[int]
    MAX_EXCLUDED_FIELD_NUMBER: _ClassVar[int]
    min: bytes
    max: bytes
    min_excluded: bool
    max_excluded: bool
    def __init__(self, min: _Optional[bytes] = ..., max: _Optional[bytes] = ..., min_excluded: _Optional[bool] = ..., max_excluded: _Optional[bool] = ...) -> None: ...

class SortedSetRemoveRequest(_message.Message):
    __slots__ = ("database", "key", "members", "rank", "score", "text", "request_id", "request_age")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    RANK_FIELD_NUMBER: _ClassVar[int]
    SCORE_FIELD_NUMBER: _ClassVar[int]
    TEXT_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_AGE_FIELD_NUMBER: _ClassVar[int]
    database: int
    key: bytes
    members: _containers.RepeatedScalarFieldContainer[bytes]
    rank: RankRange
    score: ScoreRange
    text: TextRange
    request_id: str
    request_age: _duration_pb2.Duration
    def __init__(self, database: _Optional[int] = ..., key: _Optional[bytes] = ..., members: _Optional[_Iterable[bytes]] = ..., rank: _Optional[_Union[RankRange, _Mapping]] = ..., score: _Optional[_Union[ScoreRange, _Mapping]] = ..., text: _Optional[_Union[TextRange, _Mapping]] = ..., request_id: _Optional[str] = ..., request_age: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ...) -> None: ...

class SortedSetRemoveResponse(_message.Message):
    __slots__ = ("header", "removed")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    REMOVED_FIELD_NUMBER: _ClassVar[int]
    header: ResponseHeader
    removed: int
    def __init__(self, header: _Optional[_Union[ResponseHeader, _Mapping]] = ..., removed: _Optional[int] = ...) -> None: ...

class SortedSetScoreRequest(_message.Message):
    __slots__ = ("database", "key", "members", "read_mode")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    READ_MODE_FIELD_NUMBER: _ClassVar[int]
    database: int
    key: bytes
    members: _containers.RepeatedScalarFieldContainer[bytes]
    read_mode: ReadMode
    def __init__(self, database: _Optional[int] = ..., key: _Optional[bytes] = ..., members: _Optional[_Iterable[bytes]] = ..., read_mode: _Optional[_Union[ReadMode, str]] = ...) -> None: ...

class ScoreLookup(_message.Message):
    __slots__ = ("score",)
    SCORE_FIELD_NUMBER: _ClassVar[int]
    score: float
    def __init__(self, score: _Optional[float] = ...) -> None: ...

class SortedSetScoreResponse(_message.Message):
    __slots__ = ("header", "lookups")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    LOOKUPS_FIELD_NUMBER: _ClassVar[int]
    header: ResponseHeader
    lookups: _containers.RepeatedCompositeFieldContainer[ScoreLookup]
    def __init__(self, header: _Optional[_Union[ResponseHeader, _Mapping]] = ..., lookups: _Optional[_Iterable[_Union[ScoreLookup, _Mapping]]] = ...) -> None: ...

class SortedSetRankRequest(_message.Message):
    __slots__ = ("database", "key", "member", "reverse", "read_mode")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    MEMBER_FIELD_NUMBER: _ClassVar[int]
    REVERSE_FIELD_NUMBER: _ClassVar[int]
    READ_MODE_FIELD_NUMBER: _ClassVar[int]
    database: int
    key: bytes
    member: bytes
    reverse: bool
    read_mode: ReadMode
    def __init__(self, database: _Optional[int] = ..., key: _Optional[bytes] = ..., member: _Optional[bytes] = ..., reverse: _Optional[bool] = ..., read_mode: _Optional[_Union[ReadMode, str]] = ...) -> None: ...

class SortedSetRankResponse(_message.Message):
    __slots__ = ("header", "rank")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    RANK_FIELD_NUMBER: _ClassVar[int]
    header: ResponseHeader
    rank: int
    def __init__(self, header: _Optional[_Union[ResponseHeader, _Mapping]] = ..., rank: _Optional[int] = ...) -> None: ...

class SortedSetRangeRequest(_message.Message):
    __slots__ = ("database", "key", "rank", "score", "text", "reverse", "limit", "offset", "read_mode")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    RANK_FIELD_NUMBER: _ClassVar[int]
    SCORE_FIELD_NUMBER: _ClassVar[int]
    TEXT_FIELD_NUMBER: _ClassVar[int]
    REVERSE_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    READ_MODE_FIELD_NUMBER: _ClassVar[int]
    database: int
    key: bytes
    rank: RankRange
    score: ScoreRange
    text: TextRange
    reverse: bool
    limit: int
    offset: int
    read_mode: ReadMode
    def __init__(self, database: _Optional[int] = ..., key: _Optional[bytes] = ..., rank: _Optional[_Union[RankRange, _Mapping]] = ..., score: _Optional[_Union[ScoreRange, _Mapping]] = ..., text: _Optional[_Union[TextRange, _Mapping]] = ..., reverse: _Optional[bool] = ..., limit: _Optional[int] = ..., offset: _Optional[int] = ..., read_mode: _Optional[_Union[ReadMode, str]] = ...) -> None: ...

class SortedSetRangeResponse(_message.Message):
    __slots__ = ("header", "entries")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    header: ResponseHeader
    entries: _containers.RepeatedCompositeFieldContainer[ScoredMember]
    def __init__(self, header: _Optional[_Union[ResponseHeader, _Mapping]] = ..., entries: _Optional[_Iterable[_Union[ScoredMember, _Mapping]]] = ...) -> None: ...

class SortedSetCountRequest(_message.Message):
    __slots__ = ("database", "key", "score", "text", "read_mode")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    SCORE_FIELD_NUMBER: _ClassVar[int]
    TEXT_FIELD_NUMBER: _ClassVar[int]
    READ_MODE_FIELD_NUMBER: _ClassVar[int]
    database: int
    key: bytes
    score: ScoreRange
    text: TextRange
    read_mode: ReadMode
    def __init__(self, database: _Optional[int] = ..., key: _Optional[bytes] = ..., score: _Optional[_Union[ScoreRange, _Mapping]] = ..., text: _Optional[_Union[TextRange, _Mapping]] = ..., read_mode: _Optional[_Union[ReadMode, str]] = ...) -> None: ...

class SortedSetCountResponse(_message.Message):
    __slots__ = ("header", "count")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    header: ResponseHeader
    count: int
    def __init__(self, header: _Optional[_Union[ResponseHeader, _Mapping]] = ..., count: _Optional[int] = ...) -> None: ...

class SortedSetPopRequest(_message.Message):
    __slots__ = ("database", "keys", "highest", "count", "wait", "request_id", "request_age")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    HIGHEST_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    WAIT_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_AGE_FIELD_NUMBER: _ClassVar[int]
    database: int
    keys: _containers.RepeatedScalarFieldContainer[bytes]
    highest: bool
    count: int
    wait: _duration_pb2.Duration
    request_id: str
    request_age: _duration_pb2.Duration
    def __init__(self, database: _Optional[int] = ..., keys: _Optional[_Iterable[bytes]] = ..., highest: _Optional[bool] = ..., count: _Optional[int] = ..., wait: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., request_id: _Optional[str] = ..., request_age: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ...) -> None: ...

class SortedSetPopResponse(_message.Message):
    __slots__ = ("header", "key", "entries")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    header: ResponseHeader
    key: bytes
    entries: _containers.RepeatedCompositeFieldContainer[ScoredMember]
    def __init__(self, header: _Optional[_Union[ResponseHeader, _Mapping]] = ..., key: _Optional[bytes] = ..., entries: _Optional[_Iterable[_Union[ScoredMember, _Mapping]]] = ...) -> None: ...

class Command(_message.Message):
    __slots__ = ("args", "request_id")
    ARGS_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    args: _containers.RepeatedScalarFieldContainer[bytes]
    request_id: str
    def __init__(self, args: _Optional[_Iterable[bytes]] = ..., request_id: _Optional[str] = ...) -> None: ...

class ExecuteRequest(_message.Message):
    __slots__ = ("database", "args", "read_mode", "request_id", "request_age")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    ARGS_FIELD_NUMBER: _ClassVar[int]
    READ_MODE_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_AGE_FIELD_NUMBER: _ClassVar[int]
    database: int
    args: _containers.RepeatedScalarFieldContainer[bytes]
    read_mode: ReadMode
    request_id: str
    request_age: _duration_pb2.Duration
    def __init__(self, database: _Optional[int] = ..., args: _Optional[_Iterable[bytes]] = ..., read_mode: _Optional[_Union[ReadMode, str]] = ..., request_id: _Optional[str] = ..., request_age: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ...) -> None: ...

class ExecuteResponse(_message.Message):
    __slots__ = ("header", "value")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    header: ResponseHeader
    value: Value
    def __init__(self, header: _Optional[_Union[ResponseHeader, _Mapping]] = ..., value: _Optional[_Union[Value, _Mapping]] = ...) -> None: ...

class PipelineRequest(_message.Message):
    __slots__ = ("batch_id", "database", "commands", "ordered", "request_age", "read_mode")
    BATCH_ID_FIELD_NUMBER: _ClassVar[int]
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    COMMANDS_FIELD_NUMBER: _ClassVar[int]
    ORDERED_FIELD_NUMBER: _ClassVar[int]
    REQUEST_AGE_FIELD_NUMBER: _ClassVar[int]
    READ_MODE_FIELD_NUMBER: _ClassVar[int]
    batch_id: int
    database: int
    commands: _containers.RepeatedCompositeFieldContainer[Command]
    ordered: bool
    request_age: _duration_pb2.Duration
    read_mode: ReadMode
    def __init__(self, batch_id: _Optional[int] = ..., database: _Optional[int] = ..., commands: _Optional[_Iterable[_Union[Command, _Mapping]]] = ..., ordered: _Optional[bool] = ..., request_age: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., read_mode: _Optional[_Union[ReadMode, str]] = ...) -> None: ...

class PipelineResponse(_message.Message):
    __slots__ = ("header", "batch_id", "values")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    BATCH_ID_FIELD_NUMBER: _ClassVar[int]
    VALUES_FIELD_NUMBER: _ClassVar[int]
    header: ResponseHeader
    batch_id: int
    values: _containers.RepeatedCompositeFieldContainer[Value]
    def __init__(self, header: _Optional[_Union[ResponseHeader, _Mapping]] = ..., batch_id: _Optional[int] = ..., values: _Optional[_Iterable[_Union[Value, _Mapping]]] = ...) -> None: ...

class Compare(_message.Message):
    __slots__ = ("key", "exists", "value", "lock_token", "version", "result")
    KEY_FIELD_NUMBER: _ClassVar[int]
    EXISTS_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    LOCK_TOKEN_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    RESULT_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    exists: bool
    value: bytes
    lock_token: int
    version: int
    result: CompareResult
    def __init__(self, key: _Optional[bytes] = ..., exists: _Optional[bool] = ..., value: _Optional[bytes] = ..., lock_token: _Optional[int] = ..., version: _Optional[int] = ..., result: _Optional[_Union[CompareResult, str]] = ...) -> None: ...

class TxnRequest(_message.Message):
    __slots__ = ("database", "compare", "success", "failure", "request_id", "request_age")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    COMPARE_FIELD_NUMBER: _ClassVar[int]
    SUCCESS_FIELD_NUMBER: _ClassVar[int]
    FAILURE_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_AGE_FIELD_NUMBER: _ClassVar[int]
    database: int
    compare: _containers.RepeatedCompositeFieldContainer[Compare]
    success: _containers.RepeatedCompositeFieldContainer[Command]
    failure: _containers.RepeatedCompositeFieldContainer[Command]
    request_id: str
    request_age: _duration_pb2.Duration
    def __init__(self, database: _Optional[int] = ..., compare: _Optional[_Iterable[_Union[Compare, _Mapping]]] = ..., success: _Optional[_Iterable[_Union[Command, _Mapping]]] = ..., failure: _Optional[_Iterable[_Union[Command, _Mapping]]] = ..., request_id: _Optional[str] = ..., request_age: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ...) -> None: ...

class TxnResponse(_message.Message):
    __slots__ = ("header", "succeeded", "values")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    SUCCEEDED_FIELD_NUMBER: _ClassVar[int]
    VALUES_FIELD_NUMBER: _ClassVar[int]
    header: ResponseHeader
    succeeded: bool
    values: _containers.RepeatedCompositeFieldContainer[Value]
    def __init__(self, header: _Optional[_Union[ResponseHeader, _Mapping]] = ..., succeeded: _Optional[bool] = ..., values: _Optional[_Iterable[_Union[Value, _Mapping]]] = ...) -> None: ...

class Value(_message.Message):
    __slots__ = ("null", "status", "bulk", "integer", "double", "boolean", "array", "set", "map", "error", "verbatim")
    NULL_FIELD_NUMBER: _ClassVar[int]
    STATUS_FIELD_NUMBER: _ClassVar[int]
    BULK_FIELD_NUMBER: _ClassVar[int]
    INTEGER_FIELD_NUMBER: _ClassVar[int]
    DOUBLE_FIELD_NUMBER: _ClassVar[int]
    BOOLEAN_FIELD_NUMBER: _ClassVar[int]
    ARRAY_FIELD_NUMBER: _ClassVar[int]
    SET_FIELD_NUMBER: _ClassVar[int]
    MAP_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    VERBATIM_FIELD_NUMBER: _ClassVar[int]
    null: _struct_pb2.NullValue
    status: str
    bulk: bytes
    integer: int
    double: float
    boolean: bool
    array: ArrayValue
    set: ArrayValue
    map: MapValue
    error: CommandError
    verbatim: Verbatim
    def __init__(self, null: _Optional[_Union[_struct_pb2.NullValue, str]] = ..., status: _Optional[str] = ..., bulk: _Optional[bytes] = ..., integer: _Optional[int] = ..., double: _Optional[float] = ..., boolean: _Optional[bool] = ..., array: _Optional[_Union[ArrayValue, _Mapping]] = ..., set: _Optional[_Union[ArrayValue, _Mapping]] = ..., map: _Optional[_Union[MapValue, _Mapping]] = ..., error: _Optional[_Union[CommandError, _Mapping]] = ..., verbatim: _Optional[_Union[Verbatim, _Mapping]] = ...) -> None: ...

class ArrayValue(_message.Message):
    __slots__ = ("values",)
    VALUES_FIELD_NUMBER: _ClassVar[int]
    values: _containers.RepeatedCompositeFieldContainer[Value]
    def __init__(self, values: _Optional[_Iterable[_Union[Value, _Mapping]]] = ...) -> None: ...

class MapValue(_message.Message):
    __slots__ = ("entries",)
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    entries: _containers.RepeatedCompositeFieldContainer[MapEntry]
    def __init__(self, entries: _Optional[_Iterable[_Union[MapEntry, _Mapping]]] = ...) -> None: ...

class MapEntry(_message.Message):
    __slots__ = ("key", "value")
    KEY_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    key: Value
    value: Value
    def __init__(self, key: _Optional[_Union[Value, _Mapping]] = ..., value: _Optional[_Union[Value, _Mapping]] = ...) -> None: ...

class Verbatim(_message.Message):
    __slots__ = ("format", "text")
    FORMAT_FIELD_NUMBER: _ClassVar[int]
    TEXT_FIELD_NUMBER: _ClassVar[int]
    format: str
    text: bytes
    def __init__(self, format: _Optional[str] = ..., text: _Optional[bytes] = ...) -> None: ...

class CommandError(_message.Message):
    __slots__ = ("code", "reason", "outcome", "prefix", "message")
    CODE_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    code: int
    reason: str
    outcome: Outcome
    prefix: str
    message: str
    def __init__(self, code: _Optional[int] = ..., reason: _Optional[str] = ..., outcome: _Optional[_Union[Outcome, str]] = ..., prefix: _Optional[str] = ..., message: _Optional[str] = ...) -> None: ...

class KeyRange(_message.Message):
    __slots__ = ("first", "end")
    FIRST_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    first: bytes
    end: bytes
    def __init__(self, first: _Optional[bytes] = ..., end: _Optional[bytes] = ...) -> None: ...

class WatchPosition(_message.Message):
    __slots__ = ("index", "place")
    INDEX_FIELD_NUMBER: _ClassVar[int]
    PLACE_FIELD_NUMBER: _ClassVar[int]
    index: int
    place: int
    def __init__(self, index: _Optional[int] = ..., place: _Optional[int] = ...) -> None: ...

class RangeRequest(_message.Message):
    __slots__ = ("database", "prefix", "range", "limit", "page_token", "reverse", "keys_only", "read_mode")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    RANGE_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    REVERSE_FIELD_NUMBER: _ClassVar[int]
    KEYS_ONLY_FIELD_NUMBER: _ClassVar[int]
    READ_MODE_FIELD_NUMBER: _ClassVar[int]
    database: int
    prefix: bytes
    range: KeyRange
    limit: int
    page_token: str
    reverse: bool
    keys_only: bool
    read_mode: ReadMode
    def __init__(self, database: _Optional[int] = ..., prefix: _Optional[bytes] = ..., range: _Optional[_Union[KeyRange, _Mapping]] = ..., limit: _Optional[int] = ..., page_token: _Optional[str] = ..., reverse: _Optional[bool] = ..., keys_only: _Optional[bool] = ..., read_mode: _Optional[_Union[ReadMode, str]] = ...) -> None: ...

class RangeEntry(_message.Message):
    __slots__ = ("key", "type", "value", "value_omitted")
    KEY_FIELD_NUMBER: _ClassVar[int]
    TYPE_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    VALUE_OMITTED_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    type: str
    value: bytes
    value_omitted: bool
    def __init__(self, key: _Optional[bytes] = ..., type: _Optional[str] = ..., value: _Optional[bytes] = ..., value_omitted: _Optional[bool] = ...) -> None: ...

class RangeResponse(_message.Message):
    __slots__ = ("header", "entries", "next_page_token")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    header: ResponseHeader
    entries: _containers.RepeatedCompositeFieldContainer[RangeEntry]
    next_page_token: str
    def __init__(self, header: _Optional[_Union[ResponseHeader, _Mapping]] = ..., entries: _Optional[_Iterable[_Union[RangeEntry, _Mapping]]] = ..., next_page_token: _Optional[str] = ...) -> None: ...

class DeleteRangeRequest(_message.Message):
    __slots__ = ("database", "prefix", "range", "limit", "request_id", "request_age")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    RANGE_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_AGE_FIELD_NUMBER: _ClassVar[int]
    database: int
    prefix: bytes
    range: KeyRange
    limit: int
    request_id: str
    request_age: _duration_pb2.Duration
    def __init__(self, database: _Optional[int] = ..., prefix: _Optional[bytes] = ..., range: _Optional[_Union[KeyRange, _Mapping]] = ..., limit: _Optional[int] = ..., request_id: _Optional[str] = ..., request_age: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ...) -> None: ...

class DeleteRangeResponse(_message.Message):
    __slots__ = ("header", "deleted")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    DELETED_FIELD_NUMBER: _ClassVar[int]
    header: ResponseHeader
    deleted: int
    def __init__(self, header: _Optional[_Union[ResponseHeader, _Mapping]] = ..., deleted: _Optional[int] = ...) -> None: ...

class CompareAndSwapRequest(_message.Message):
    __slots__ = ("database", "key", "expected", "value", "ttl", "expire_at", "keep_ttl", "lease_id", "request_id", "request_age")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    EXPECTED_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    TTL_FIELD_NUMBER: _ClassVar[int]
    EXPIRE_AT_FIELD_NUMBER: _ClassVar[int]
    KEEP_TTL_FIELD_NUMBER: _ClassVar[int]
    LEASE_ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_AGE_FIELD_NUMBER: _ClassVar[int]
    database: int
    key: bytes
    expected: bytes
    value: bytes
    ttl: _duration_pb2.Duration
    expire_at: _timestamp_pb2.Timestamp
    keep_ttl: bool
    lease_id: int
    request_id: str
    request_age: _duration_pb2.Duration
    def __init__(self, database: _Optional[int] = ..., key: _Optional[bytes] = ..., expected: _Optional[bytes] = ..., value: _Optional[bytes] = ..., ttl: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., expire_at: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., keep_ttl: _Optional[bool] = ..., lease_id: _Optional[int] = ..., request_id: _Optional[str] = ..., request_age: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ...) -> None: ...

class CompareAndSwapResponse(_message.Message):
    __slots__ = ("header", "swapped", "current")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    SWAPPED_FIELD_NUMBER: _ClassVar[int]
    CURRENT_FIELD_NUMBER: _ClassVar[int]
    header: ResponseHeader
    swapped: bool
    current: bytes
    def __init__(self, header: _Optional[_Union[ResponseHeader, _Mapping]] = ..., swapped: _Optional[bool] = ..., current: _Optional[bytes] = ...) -> None: ...

class LeaseGrantRequest(_message.Message):
    __slots__ = ("ttl", "request_id", "request_age")
    TTL_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_AGE_FIELD_NUMBER: _ClassVar[int]
    ttl: _duration_pb2.Duration
    request_id: str
    request_age: _duration_pb2.Duration
    def __init__(self, ttl: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., request_id: _Optional[str] = ..., request_age: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ...) -> None: ...

class LeaseGrantResponse(_message.Message):
    __slots__ = ("header", "lease_id", "ttl")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    LEASE_ID_FIELD_NUMBER: _ClassVar[int]
    TTL_FIELD_NUMBER: _ClassVar[int]
    header: ResponseHeader
    lease_id: int
    ttl: _duration_pb2.Duration
    def __init__(self, header: _Optional[_Union[ResponseHeader, _Mapping]] = ..., lease_id: _Optional[int] = ..., ttl: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ...) -> None: ...

class LeaseKeepAliveRequest(_message.Message):
    __slots__ = ("lease_id",)
    LEASE_ID_FIELD_NUMBER: _ClassVar[int]
    lease_id: int
    def __init__(self, lease_id: _Optional[int] = ...) -> None: ...

class LeaseKeepAliveResponse(_message.Message):
    __slots__ = ("header", "ttl")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    TTL_FIELD_NUMBER: _ClassVar[int]
    header: ResponseHeader
    ttl: _duration_pb2.Duration
    def __init__(self, header: _Optional[_Union[ResponseHeader, _Mapping]] = ..., ttl: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ...) -> None: ...

class LeaseRevokeRequest(_message.Message):
    __slots__ = ("lease_id", "request_id", "request_age")
    LEASE_ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_AGE_FIELD_NUMBER: _ClassVar[int]
    lease_id: int
    request_id: str
    request_age: _duration_pb2.Duration
    def __init__(self, lease_id: _Optional[int] = ..., request_id: _Optional[str] = ..., request_age: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ...) -> None: ...

class LeaseRevokeResponse(_message.Message):
    __slots__ = ("header", "deleted")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    DELETED_FIELD_NUMBER: _ClassVar[int]
    header: ResponseHeader
    deleted: int
    def __init__(self, header: _Optional[_Union[ResponseHeader, _Mapping]] = ..., deleted: _Optional[int] = ...) -> None: ...

class LeaseGetRequest(_message.Message):
    __slots__ = ("lease_id", "with_attached", "read_mode")
    LEASE_ID_FIELD_NUMBER: _ClassVar[int]
    WITH_ATTACHED_FIELD_NUMBER: _ClassVar[int]
    READ_MODE_FIELD_NUMBER: _ClassVar[int]
    lease_id: int
    with_attached: bool
    read_mode: ReadMode
    def __init__(self, lease_id: _Optional[int] = ..., with_attached: _Optional[bool] = ..., read_mode: _Optional[_Union[ReadMode, str]] = ...) -> None: ...

class KeyPlace(_message.Message):
    __slots__ = ("database", "key")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    database: int
    key: bytes
    def __init__(self, database: _Optional[int] = ..., key: _Optional[bytes] = ...) -> None: ...

class LeaseGetResponse(_message.Message):
    __slots__ = ("header", "remaining", "ttl", "keys", "locks")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    REMAINING_FIELD_NUMBER: _ClassVar[int]
    TTL_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    LOCKS_FIELD_NUMBER: _ClassVar[int]
    header: ResponseHeader
    remaining: _duration_pb2.Duration
    ttl: _duration_pb2.Duration
    keys: _containers.RepeatedCompositeFieldContainer[KeyPlace]
    locks: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, header: _Optional[_Union[ResponseHeader, _Mapping]] = ..., remaining: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., ttl: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., keys: _Optional[_Iterable[_Union[KeyPlace, _Mapping]]] = ..., locks: _Optional[_Iterable[bytes]] = ...) -> None: ...

class LeaseListRequest(_message.Message):
    __slots__ = ("page_size", "page_token", "read_mode")
    PAGE_SIZE_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    READ_MODE_FIELD_NUMBER: _ClassVar[int]
    page_size: int
    page_token: str
    read_mode: ReadMode
    def __init__(self, page_size: _Optional[int] = ..., page_token: _Optional[str] = ..., read_mode: _Optional[_Union[ReadMode, str]] = ...) -> None: ...

class LeaseListResponse(_message.Message):
    __slots__ = ("header", "lease_ids", "next_page_token")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    LEASE_IDS_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    header: ResponseHeader
    lease_ids: _containers.RepeatedScalarFieldContainer[int]
    next_page_token: str
    def __init__(self, header: _Optional[_Union[ResponseHeader, _Mapping]] = ..., lease_ids: _Optional[_Iterable[int]] = ..., next_page_token: _Optional[str] = ...) -> None: ...

class LockRequest(_message.Message):
    __slots__ = ("name", "lease_id", "wait")
    NAME_FIELD_NUMBER: _ClassVar[int]
    LEASE_ID_FIELD_NUMBER: _ClassVar[int]
    WAIT_FIELD_NUMBER: _ClassVar[int]
    name: bytes
    lease_id: int
    wait: _duration_pb2.Duration
    def __init__(self, name: _Optional[bytes] = ..., lease_id: _Optional[int] = ..., wait: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ...) -> None: ...

class LockResponse(_message.Message):
    __slots__ = ("header", "acquired", "token")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    ACQUIRED_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    header: ResponseHeader
    acquired: bool
    token: int
    def __init__(self, header: _Optional[_Union[ResponseHeader, _Mapping]] = ..., acquired: _Optional[bool] = ..., token: _Optional[int] = ...) -> None: ...

class UnlockRequest(_message.Message):
    __slots__ = ("name", "lease_id")
    NAME_FIELD_NUMBER: _ClassVar[int]
    LEASE_ID_FIELD_NUMBER: _ClassVar[int]
    name: bytes
    lease_id: int
    def __init__(self, name: _Optional[bytes] = ..., lease_id: _Optional[int] = ...) -> None: ...

class UnlockResponse(_message.Message):
    __slots__ = ("header", "released")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    RELEASED_FIELD_NUMBER: _ClassVar[int]
    header: ResponseHeader
    released: bool
    def __init__(self, header: _Optional[_Union[ResponseHeader, _Mapping]] = ..., released: _Optional[bool] = ...) -> None: ...

class LockGetRequest(_message.Message):
    __slots__ = ("name", "read_mode")
    NAME_FIELD_NUMBER: _ClassVar[int]
    READ_MODE_FIELD_NUMBER: _ClassVar[int]
    name: bytes
    read_mode: ReadMode
    def __init__(self, name: _Optional[bytes] = ..., read_mode: _Optional[_Union[ReadMode, str]] = ...) -> None: ...

class LockGetResponse(_message.Message):
    __slots__ = ("header", "lease_id", "token", "waiting")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    LEASE_ID_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    WAITING_FIELD_NUMBER: _ClassVar[int]
    header: ResponseHeader
    lease_id: int
    token: int
    waiting: int
    def __init__(self, header: _Optional[_Union[ResponseHeader, _Mapping]] = ..., lease_id: _Optional[int] = ..., token: _Optional[int] = ..., waiting: _Optional[int] = ...) -> None: ...

class WatchRequest(_message.Message):
    __slots__ = ("database", "key", "prefix", "range", "start", "with_previous", "progress_interval")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    RANGE_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    WITH_PREVIOUS_FIELD_NUMBER: _ClassVar[int]
    PROGRESS_INTERVAL_FIELD_NUMBER: _ClassVar[int]
    database: int
    key: bytes
    prefix: bytes
    range: KeyRange
    start: WatchPosition
    with_previous: bool
    progress_interval: _duration_pb2.Duration
    def __init__(self, database: _Optional[int] = ..., key: _Optional[bytes] = ..., prefix: _Optional[bytes] = ..., range: _Optional[_Union[KeyRange, _Mapping]] = ..., start: _Optional[_Union[WatchPosition, _Mapping]] = ..., with_previous: _Optional[bool] = ..., progress_interval: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ...) -> None: ...

class KeyChange(_message.Message):
    __slots__ = ("index", "place", "kind", "event", "key", "type", "value", "previous_type", "previous_value")
    INDEX_FIELD_NUMBER: _ClassVar[int]
    PLACE_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    EVENT_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    TYPE_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    PREVIOUS_TYPE_FIELD_NUMBER: _ClassVar[int]
    PREVIOUS_VALUE_FIELD_NUMBER: _ClassVar[int]
    index: int
    place: int
    kind: ChangeKind
    event: str
    key: bytes
    type: str
    value: bytes
    previous_type: str
    previous_value: bytes
    def __init__(self, index: _Optional[int] = ..., place: _Optional[int] = ..., kind: _Optional[_Union[ChangeKind, str]] = ..., event: _Optional[str] = ..., key: _Optional[bytes] = ..., type: _Optional[str] = ..., value: _Optional[bytes] = ..., previous_type: _Optional[str] = ..., previous_value: _Optional[bytes] = ...) -> None: ...

class WatchResponse(_message.Message):
    __slots__ = ("header", "changes", "next")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    CHANGES_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    header: ResponseHeader
    changes: _containers.RepeatedCompositeFieldContainer[KeyChange]
    next: WatchPosition
    def __init__(self, header: _Optional[_Union[ResponseHeader, _Mapping]] = ..., changes: _Optional[_Iterable[_Union[KeyChange, _Mapping]]] = ..., next: _Optional[_Union[WatchPosition, _Mapping]] = ...) -> None: ...
