# mypy: disable-error-code="type-arg"
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Refusal(_message.Message):
    __slots__ = ("database", "key", "reason")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    database: int
    key: bytes
    reason: str
    def __init__(self, database: _Optional[int] = ..., key: _Optional[bytes] = ..., reason: _Optional[str] = ...) -> None: ...

class ImportKeysRequest(_message.Message):
    __slots__ = ("database", "records", "replace", "hold_deadlines", "request_id")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    REPLACE_FIELD_NUMBER: _ClassVar[int]
    HOLD_DEADLINES_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    database: int
    records: bytes
    replace: bool
    hold_deadlines: bool
    request_id: str
    def __init__(self, database: _Optional[int] = ..., records: _Optional[bytes] = ..., replace: _Optional[bool] = ..., hold_deadlines: _Optional[bool] = ..., request_id: _Optional[str] = ...) -> None: ...

class ImportKeysResponse(_message.Message):
    __slots__ = ("refusals", "expired", "feature_level", "has_shards")
    REFUSALS_FIELD_NUMBER: _ClassVar[int]
    EXPIRED_FIELD_NUMBER: _ClassVar[int]
    FEATURE_LEVEL_FIELD_NUMBER: _ClassVar[int]
    HAS_SHARDS_FIELD_NUMBER: _ClassVar[int]
    refusals: _containers.RepeatedCompositeFieldContainer[Refusal]
    expired: int
    feature_level: int
    has_shards: bool
    def __init__(self, refusals: _Optional[_Iterable[_Union[Refusal, _Mapping]]] = ..., expired: _Optional[int] = ..., feature_level: _Optional[int] = ..., has_shards: _Optional[bool] = ...) -> None: ...

class ImportPieceRequest(_message.Message):
    __slots__ = ("database", "record", "replace", "hold_deadlines", "first", "last", "request_id")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    RECORD_FIELD_NUMBER: _ClassVar[int]
    REPLACE_FIELD_NUMBER: _ClassVar[int]
    HOLD_DEADLINES_FIELD_NUMBER: _ClassVar[int]
    FIRST_FIELD_NUMBER: _ClassVar[int]
    LAST_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    database: int
    record: bytes
    replace: bool
    hold_deadlines: bool
    first: bool
    last: bool
    request_id: str
    def __init__(self, database: _Optional[int] = ..., record: _Optional[bytes] = ..., replace: _Optional[bool] = ..., hold_deadlines: _Optional[bool] = ..., first: _Optional[bool] = ..., last: _Optional[bool] = ..., request_id: _Optional[str] = ...) -> None: ...

class ImportPieceResponse(_message.Message):
    __slots__ = ("refusals", "expired")
    REFUSALS_FIELD_NUMBER: _ClassVar[int]
    EXPIRED_FIELD_NUMBER: _ClassVar[int]
    refusals: _containers.RepeatedCompositeFieldContainer[Refusal]
    expired: int
    def __init__(self, refusals: _Optional[_Iterable[_Union[Refusal, _Mapping]]] = ..., expired: _Optional[int] = ...) -> None: ...

class ReplayedCommand(_message.Message):
    __slots__ = ("database", "args")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    ARGS_FIELD_NUMBER: _ClassVar[int]
    database: int
    args: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, database: _Optional[int] = ..., args: _Optional[_Iterable[bytes]] = ...) -> None: ...

class ReplayRequest(_message.Message):
    __slots__ = ("commands", "request_id")
    COMMANDS_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    commands: _containers.RepeatedCompositeFieldContainer[ReplayedCommand]
    request_id: str
    def __init__(self, commands: _Optional[_Iterable[_Union[ReplayedCommand, _Mapping]]] = ..., request_id: _Optional[str] = ...) -> None: ...

class ReplayResponse(_message.Message):
    __slots__ = ("refusals", "failed")
    REFUSALS_FIELD_NUMBER: _ClassVar[int]
    FAILED_FIELD_NUMBER: _ClassVar[int]
    refusals: _containers.RepeatedCompositeFieldContainer[Refusal]
    failed: int
    def __init__(self, refusals: _Optional[_Iterable[_Union[Refusal, _Mapping]]] = ..., failed: _Optional[int] = ...) -> None: ...

class ReleaseDeadlinesRequest(_message.Message):
    __slots__ = ("database", "slot")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    SLOT_FIELD_NUMBER: _ClassVar[int]
    database: int
    slot: int
    def __init__(self, database: _Optional[int] = ..., slot: _Optional[int] = ...) -> None: ...

class ReleaseDeadlinesResponse(_message.Message):
    __slots__ = ("next_slot",)
    NEXT_SLOT_FIELD_NUMBER: _ClassVar[int]
    next_slot: int
    def __init__(self, next_slot: _Optional[int] = ...) -> None: ...

class HoldPlanRequest(_message.Message):
    __slots__ = ("goal_version", "holder", "seconds")
    GOAL_VERSION_FIELD_NUMBER: _ClassVar[int]
    HOLDER_FIELD_NUMBER: _ClassVar[int]
    SECONDS_FIELD_NUMBER: _ClassVar[int]
    goal_version: int
    holder: str
    seconds: int
    def __init__(self, goal_version: _Optional[int] = ..., holder: _Optional[str] = ..., seconds: _Optional[int] = ...) -> None: ...

class HoldPlanResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...
