# mypy: disable-error-code="type-arg"
import datetime

from google.protobuf import duration_pb2 as _duration_pb2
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
    __slots__ = ("database", "records", "replace", "hold_deadlines", "importer", "request_id", "request_age")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    REPLACE_FIELD_NUMBER: _ClassVar[int]
    HOLD_DEADLINES_FIELD_NUMBER: _ClassVar[int]
    IMPORTER_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_AGE_FIELD_NUMBER: _ClassVar[int]
    database: int
    records: bytes
    replace: bool
    hold_deadlines: bool
    importer: str
    request_id: str
    request_age: _duration_pb2.Duration
    def __init__(self, database: _Optional[int] = ..., records: _Optional[bytes] = ..., replace: _Optional[bool] = ..., hold_deadlines: _Optional[bool] = ..., importer: _Optional[str] = ..., request_id: _Optional[str] = ..., request_age: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ...) -> None: ...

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
    __slots__ = ("database", "record", "replace", "hold_deadlines", "first", "last", "importer", "staging_key", "request_id", "request_age")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    RECORD_FIELD_NUMBER: _ClassVar[int]
    REPLACE_FIELD_NUMBER: _ClassVar[int]
    HOLD_DEADLINES_FIELD_NUMBER: _ClassVar[int]
    FIRST_FIELD_NUMBER: _ClassVar[int]
    LAST_FIELD_NUMBER: _ClassVar[int]
    IMPORTER_FIELD_NUMBER: _ClassVar[int]
    STAGING_KEY_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_AGE_FIELD_NUMBER: _ClassVar[int]
    database: int
    record: bytes
    replace: bool
    hold_deadlines: bool
    first: bool
    last: bool
    importer: str
    staging_key: bytes
    request_id: str
    request_age: _duration_pb2.Duration
    def __init__(self, database: _Optional[int] = ..., record: _Optional[bytes] = ..., replace: _Optional[bool] = ..., hold_deadlines: _Optional[bool] = ..., first: _Optional[bool] = ..., last: _Optional[bool] = ..., importer: _Optional[str] = ..., staging_key: _Optional[bytes] = ..., request_id: _Optional[str] = ..., request_age: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ...) -> None: ...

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
    __slots__ = ("commands", "request_id", "request_age")
    COMMANDS_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_AGE_FIELD_NUMBER: _ClassVar[int]
    commands: _containers.RepeatedCompositeFieldContainer[ReplayedCommand]
    request_id: str
    request_age: _duration_pb2.Duration
    def __init__(self, commands: _Optional[_Iterable[_Union[ReplayedCommand, _Mapping]]] = ..., request_id: _Optional[str] = ..., request_age: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ...) -> None: ...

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

class ImportProgress(_message.Message):
    __slots__ = ("source_id", "position")
    SOURCE_ID_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    source_id: str
    position: str
    def __init__(self, source_id: _Optional[str] = ..., position: _Optional[str] = ...) -> None: ...

class RunningImport(_message.Message):
    __slots__ = ("address", "progress", "refused", "evicted_keys_before")
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    PROGRESS_FIELD_NUMBER: _ClassVar[int]
    REFUSED_FIELD_NUMBER: _ClassVar[int]
    EVICTED_KEYS_BEFORE_FIELD_NUMBER: _ClassVar[int]
    address: str
    progress: ImportProgress
    refused: int
    evicted_keys_before: int
    def __init__(self, address: _Optional[str] = ..., progress: _Optional[_Union[ImportProgress, _Mapping]] = ..., refused: _Optional[int] = ..., evicted_keys_before: _Optional[int] = ...) -> None: ...

class GetImportRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class GetImportResponse(_message.Message):
    __slots__ = ("feature_level", "has_shards", "running", "evicted_keys", "used_bytes", "maxmemory_bytes", "evicts")
    FEATURE_LEVEL_FIELD_NUMBER: _ClassVar[int]
    HAS_SHARDS_FIELD_NUMBER: _ClassVar[int]
    RUNNING_FIELD_NUMBER: _ClassVar[int]
    EVICTED_KEYS_FIELD_NUMBER: _ClassVar[int]
    USED_BYTES_FIELD_NUMBER: _ClassVar[int]
    MAXMEMORY_BYTES_FIELD_NUMBER: _ClassVar[int]
    EVICTS_FIELD_NUMBER: _ClassVar[int]
    feature_level: int
    has_shards: bool
    running: RunningImport
    evicted_keys: int
    used_bytes: int
    maxmemory_bytes: int
    evicts: bool
    def __init__(self, feature_level: _Optional[int] = ..., has_shards: _Optional[bool] = ..., running: _Optional[_Union[RunningImport, _Mapping]] = ..., evicted_keys: _Optional[int] = ..., used_bytes: _Optional[int] = ..., maxmemory_bytes: _Optional[int] = ..., evicts: _Optional[bool] = ...) -> None: ...

class BeginImportRequest(_message.Message):
    __slots__ = ("importer", "address", "progress", "flush", "request_id", "request_age")
    IMPORTER_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    PROGRESS_FIELD_NUMBER: _ClassVar[int]
    FLUSH_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_AGE_FIELD_NUMBER: _ClassVar[int]
    importer: str
    address: str
    progress: ImportProgress
    flush: bool
    request_id: str
    request_age: _duration_pb2.Duration
    def __init__(self, importer: _Optional[str] = ..., address: _Optional[str] = ..., progress: _Optional[_Union[ImportProgress, _Mapping]] = ..., flush: _Optional[bool] = ..., request_id: _Optional[str] = ..., request_age: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ...) -> None: ...

class BeginImportResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class EncodedCommands(_message.Message):
    __slots__ = ("database", "resp")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    RESP_FIELD_NUMBER: _ClassVar[int]
    database: int
    resp: bytes
    def __init__(self, database: _Optional[int] = ..., resp: _Optional[bytes] = ...) -> None: ...

class ApplyCommandsRequest(_message.Message):
    __slots__ = ("importer", "commands", "progress", "refused", "request_id", "request_age")
    IMPORTER_FIELD_NUMBER: _ClassVar[int]
    COMMANDS_FIELD_NUMBER: _ClassVar[int]
    PROGRESS_FIELD_NUMBER: _ClassVar[int]
    REFUSED_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_AGE_FIELD_NUMBER: _ClassVar[int]
    importer: str
    commands: _containers.RepeatedCompositeFieldContainer[EncodedCommands]
    progress: ImportProgress
    refused: int
    request_id: str
    request_age: _duration_pb2.Duration
    def __init__(self, importer: _Optional[str] = ..., commands: _Optional[_Iterable[_Union[EncodedCommands, _Mapping]]] = ..., progress: _Optional[_Union[ImportProgress, _Mapping]] = ..., refused: _Optional[int] = ..., request_id: _Optional[str] = ..., request_age: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ...) -> None: ...

class ApplyCommandsResponse(_message.Message):
    __slots__ = ("refusals", "failed")
    REFUSALS_FIELD_NUMBER: _ClassVar[int]
    FAILED_FIELD_NUMBER: _ClassVar[int]
    refusals: _containers.RepeatedCompositeFieldContainer[Refusal]
    failed: int
    def __init__(self, refusals: _Optional[_Iterable[_Union[Refusal, _Mapping]]] = ..., failed: _Optional[int] = ...) -> None: ...

class EndImportRequest(_message.Message):
    __slots__ = ("importer", "request_id", "request_age")
    IMPORTER_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_AGE_FIELD_NUMBER: _ClassVar[int]
    importer: str
    request_id: str
    request_age: _duration_pb2.Duration
    def __init__(self, importer: _Optional[str] = ..., request_id: _Optional[str] = ..., request_age: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ...) -> None: ...

class EndImportResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...
