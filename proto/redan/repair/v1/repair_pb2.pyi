# mypy: disable-error-code="type-arg"
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class CompareMembersRequest(_message.Message):
    __slots__ = ("limit",)
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    limit: int
    def __init__(self, limit: _Optional[int] = ...) -> None: ...

class CompareMembersResponse(_message.Message):
    __slots__ = ("index", "members", "not_compared", "keys", "has_more", "tables")
    INDEX_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    NOT_COMPARED_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    HAS_MORE_FIELD_NUMBER: _ClassVar[int]
    TABLES_FIELD_NUMBER: _ClassVar[int]
    index: int
    members: _containers.RepeatedScalarFieldContainer[str]
    not_compared: _containers.RepeatedScalarFieldContainer[str]
    keys: _containers.RepeatedCompositeFieldContainer[DifferentKey]
    has_more: bool
    tables: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, index: _Optional[int] = ..., members: _Optional[_Iterable[str]] = ..., not_compared: _Optional[_Iterable[str]] = ..., keys: _Optional[_Iterable[_Union[DifferentKey, _Mapping]]] = ..., has_more: _Optional[bool] = ..., tables: _Optional[_Iterable[str]] = ...) -> None: ...

class DifferentKey(_message.Message):
    __slots__ = ("database", "key", "values")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    VALUES_FIELD_NUMBER: _ClassVar[int]
    database: int
    key: bytes
    values: _containers.RepeatedCompositeFieldContainer[HeldValue]
    def __init__(self, database: _Optional[int] = ..., key: _Optional[bytes] = ..., values: _Optional[_Iterable[_Union[HeldValue, _Mapping]]] = ...) -> None: ...

class HeldValue(_message.Message):
    __slots__ = ("member", "type", "length", "beginning", "deadline_ms", "digest")
    MEMBER_FIELD_NUMBER: _ClassVar[int]
    TYPE_FIELD_NUMBER: _ClassVar[int]
    LENGTH_FIELD_NUMBER: _ClassVar[int]
    BEGINNING_FIELD_NUMBER: _ClassVar[int]
    DEADLINE_MS_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    member: str
    type: str
    length: int
    beginning: bytes
    deadline_ms: int
    digest: int
    def __init__(self, member: _Optional[str] = ..., type: _Optional[str] = ..., length: _Optional[int] = ..., beginning: _Optional[bytes] = ..., deadline_ms: _Optional[int] = ..., digest: _Optional[int] = ...) -> None: ...

class RepairMembersRequest(_message.Message):
    __slots__ = ("trusted",)
    TRUSTED_FIELD_NUMBER: _ClassVar[int]
    trusted: str
    def __init__(self, trusted: _Optional[str] = ...) -> None: ...

class RepairMembersResponse(_message.Message):
    __slots__ = ("repaired", "left")
    REPAIRED_FIELD_NUMBER: _ClassVar[int]
    LEFT_FIELD_NUMBER: _ClassVar[int]
    repaired: _containers.RepeatedScalarFieldContainer[str]
    left: _containers.RepeatedCompositeFieldContainer[LeftMember]
    def __init__(self, repaired: _Optional[_Iterable[str]] = ..., left: _Optional[_Iterable[_Union[LeftMember, _Mapping]]] = ...) -> None: ...

class LeftMember(_message.Message):
    __slots__ = ("name", "reason")
    NAME_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    name: str
    reason: str
    def __init__(self, name: _Optional[str] = ..., reason: _Optional[str] = ...) -> None: ...

class SetTimeBackRequest(_message.Message):
    __slots__ = ("cluster_id",)
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    cluster_id: str
    def __init__(self, cluster_id: _Optional[str] = ...) -> None: ...

class SetTimeBackResponse(_message.Message):
    __slots__ = ("by_ms", "now_ms")
    BY_MS_FIELD_NUMBER: _ClassVar[int]
    NOW_MS_FIELD_NUMBER: _ClassVar[int]
    by_ms: int
    now_ms: int
    def __init__(self, by_ms: _Optional[int] = ..., now_ms: _Optional[int] = ...) -> None: ...
