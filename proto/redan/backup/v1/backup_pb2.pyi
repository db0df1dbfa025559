# mypy: disable-error-code="type-arg"
from redan.kv.v1 import kv_pb2 as _kv_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class BeginBackupRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class BeginBackupResponse(_message.Message):
    __slots__ = ("index", "header")
    INDEX_FIELD_NUMBER: _ClassVar[int]
    HEADER_FIELD_NUMBER: _ClassVar[int]
    index: int
    header: _kv_pb2.ResponseHeader
    def __init__(self, index: _Optional[int] = ..., header: _Optional[_Union[_kv_pb2.ResponseHeader, _Mapping]] = ...) -> None: ...

class SnapshotFile(_message.Message):
    __slots__ = ("index", "term", "stamp_ms", "keys", "size_bytes", "sha256")
    INDEX_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    STAMP_MS_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    SHA256_FIELD_NUMBER: _ClassVar[int]
    index: int
    term: int
    stamp_ms: int
    keys: int
    size_bytes: int
    sha256: str
    def __init__(self, index: _Optional[int] = ..., term: _Optional[int] = ..., stamp_ms: _Optional[int] = ..., keys: _Optional[int] = ..., size_bytes: _Optional[int] = ..., sha256: _Optional[str] = ...) -> None: ...

class ReadSnapshotRequest(_message.Message):
    __slots__ = ("resume", "offset")
    RESUME_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    resume: SnapshotFile
    offset: int
    def __init__(self, resume: _Optional[_Union[SnapshotFile, _Mapping]] = ..., offset: _Optional[int] = ...) -> None: ...

class ReadSnapshotResponse(_message.Message):
    __slots__ = ("keys_saved", "file", "content", "crc32c", "header")
    KEYS_SAVED_FIELD_NUMBER: _ClassVar[int]
    FILE_FIELD_NUMBER: _ClassVar[int]
    CONTENT_FIELD_NUMBER: _ClassVar[int]
    CRC32C_FIELD_NUMBER: _ClassVar[int]
    HEADER_FIELD_NUMBER: _ClassVar[int]
    keys_saved: int
    file: SnapshotFile
    content: bytes
    crc32c: int
    header: _kv_pb2.ResponseHeader
    def __init__(self, keys_saved: _Optional[int] = ..., file: _Optional[_Union[SnapshotFile, _Mapping]] = ..., content: _Optional[bytes] = ..., crc32c: _Optional[int] = ..., header: _Optional[_Union[_kv_pb2.ResponseHeader, _Mapping]] = ...) -> None: ...

class ReadLogRequest(_message.Message):
    __slots__ = ("first_index",)
    FIRST_INDEX_FIELD_NUMBER: _ClassVar[int]
    first_index: int
    def __init__(self, first_index: _Optional[int] = ...) -> None: ...

class LogEntry(_message.Message):
    __slots__ = ("index", "term", "stamp_ms", "kind", "payload", "crc32c", "continues")
    INDEX_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    STAMP_MS_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    PAYLOAD_FIELD_NUMBER: _ClassVar[int]
    CRC32C_FIELD_NUMBER: _ClassVar[int]
    CONTINUES_FIELD_NUMBER: _ClassVar[int]
    index: int
    term: int
    stamp_ms: int
    kind: int
    payload: bytes
    crc32c: int
    continues: bool
    def __init__(self, index: _Optional[int] = ..., term: _Optional[int] = ..., stamp_ms: _Optional[int] = ..., kind: _Optional[int] = ..., payload: _Optional[bytes] = ..., crc32c: _Optional[int] = ..., continues: _Optional[bool] = ...) -> None: ...

class ReadLogResponse(_message.Message):
    __slots__ = ("entries", "header")
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    HEADER_FIELD_NUMBER: _ClassVar[int]
    entries: _containers.RepeatedCompositeFieldContainer[LogEntry]
    header: _kv_pb2.ResponseHeader
    def __init__(self, entries: _Optional[_Iterable[_Union[LogEntry, _Mapping]]] = ..., header: _Optional[_Union[_kv_pb2.ResponseHeader, _Mapping]] = ...) -> None: ...

class RecordBackupRequest(_message.Message):
    __slots__ = ("target", "snapshot_index", "size_bytes", "log_index", "oldest_snapshot_index")
    TARGET_FIELD_NUMBER: _ClassVar[int]
    SNAPSHOT_INDEX_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    LOG_INDEX_FIELD_NUMBER: _ClassVar[int]
    OLDEST_SNAPSHOT_INDEX_FIELD_NUMBER: _ClassVar[int]
    target: str
    snapshot_index: int
    size_bytes: int
    log_index: int
    oldest_snapshot_index: int
    def __init__(self, target: _Optional[str] = ..., snapshot_index: _Optional[int] = ..., size_bytes: _Optional[int] = ..., log_index: _Optional[int] = ..., oldest_snapshot_index: _Optional[int] = ...) -> None: ...

class RecordBackupResponse(_message.Message):
    __slots__ = ("header",)
    HEADER_FIELD_NUMBER: _ClassVar[int]
    header: _kv_pb2.ResponseHeader
    def __init__(self, header: _Optional[_Union[_kv_pb2.ResponseHeader, _Mapping]] = ...) -> None: ...

class ReadShardsRequest(_message.Message):
    __slots__ = ("with_slots",)
    WITH_SLOTS_FIELD_NUMBER: _ClassVar[int]
    with_slots: bool
    def __init__(self, with_slots: _Optional[bool] = ...) -> None: ...

class ShardNodes(_message.Message):
    __slots__ = ("cluster_id", "grpc_addresses")
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    GRPC_ADDRESSES_FIELD_NUMBER: _ClassVar[int]
    cluster_id: str
    grpc_addresses: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, cluster_id: _Optional[str] = ..., grpc_addresses: _Optional[_Iterable[str]] = ...) -> None: ...

class SlotRange(_message.Message):
    __slots__ = ("first", "last", "epoch", "owned", "in_outbox")
    FIRST_FIELD_NUMBER: _ClassVar[int]
    LAST_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    OWNED_FIELD_NUMBER: _ClassVar[int]
    IN_OUTBOX_FIELD_NUMBER: _ClassVar[int]
    first: int
    last: int
    epoch: int
    owned: bool
    in_outbox: bool
    def __init__(self, first: _Optional[int] = ..., last: _Optional[int] = ..., epoch: _Optional[int] = ..., owned: _Optional[bool] = ..., in_outbox: _Optional[bool] = ...) -> None: ...

class ReadShardsResponse(_message.Message):
    __slots__ = ("shard", "plan", "shards", "slots", "header")
    SHARD_FIELD_NUMBER: _ClassVar[int]
    PLAN_FIELD_NUMBER: _ClassVar[int]
    SHARDS_FIELD_NUMBER: _ClassVar[int]
    SLOTS_FIELD_NUMBER: _ClassVar[int]
    HEADER_FIELD_NUMBER: _ClassVar[int]
    shard: int
    plan: bytes
    shards: _containers.RepeatedCompositeFieldContainer[ShardNodes]
    slots: _containers.RepeatedCompositeFieldContainer[SlotRange]
    header: _kv_pb2.ResponseHeader
    def __init__(self, shard: _Optional[int] = ..., plan: _Optional[bytes] = ..., shards: _Optional[_Iterable[_Union[ShardNodes, _Mapping]]] = ..., slots: _Optional[_Iterable[_Union[SlotRange, _Mapping]]] = ..., header: _Optional[_Union[_kv_pb2.ResponseHeader, _Mapping]] = ...) -> None: ...

class AdoptPlanRequest(_message.Message):
    __slots__ = ("version", "plan")
    VERSION_FIELD_NUMBER: _ClassVar[int]
    PLAN_FIELD_NUMBER: _ClassVar[int]
    version: int
    plan: bytes
    def __init__(self, version: _Optional[int] = ..., plan: _Optional[bytes] = ...) -> None: ...

class AdoptPlanResponse(_message.Message):
    __slots__ = ("header",)
    HEADER_FIELD_NUMBER: _ClassVar[int]
    header: _kv_pb2.ResponseHeader
    def __init__(self, header: _Optional[_Union[_kv_pb2.ResponseHeader, _Mapping]] = ...) -> None: ...
