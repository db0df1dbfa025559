# mypy: disable-error-code="type-arg"
import datetime

from google.protobuf import duration_pb2 as _duration_pb2
from redan.kv.v1 import kv_pb2 as _kv_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Role(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    ROLE_UNSPECIFIED: _ClassVar[Role]
    ROLE_LEADER: _ClassVar[Role]
    ROLE_FOLLOWER: _ClassVar[Role]
    ROLE_CANDIDATE: _ClassVar[Role]
    ROLE_LEARNER: _ClassVar[Role]

class PeerState(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    PEER_STATE_UNSPECIFIED: _ClassVar[PeerState]
    PEER_STATE_PROBE: _ClassVar[PeerState]
    PEER_STATE_REPLICATE: _ClassVar[PeerState]
    PEER_STATE_SNAPSHOT: _ClassVar[PeerState]

class DigestState(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    DIGEST_STATE_UNSPECIFIED: _ClassVar[DigestState]
    DIGEST_STATE_EQUAL: _ClassVar[DigestState]
    DIGEST_STATE_DIVERGED: _ClassVar[DigestState]
ROLE_UNSPECIFIED: Role
ROLE_LEADER: Role
ROLE_FOLLOWER: Role
ROLE_CANDIDATE: Role
ROLE_LEARNER: Role
PEER_STATE_UNSPECIFIED: PeerState
PEER_STATE_PROBE: PeerState
PEER_STATE_REPLICATE: PeerState
PEER_STATE_SNAPSHOT: PeerState
DIGEST_STATE_UNSPECIFIED: DigestState
DIGEST_STATE_EQUAL: DigestState
DIGEST_STATE_DIVERGED: DigestState

class StatusRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class StatusResponse(_message.Message):
    __slots__ = ("cluster_id", "node", "version", "uptime", "role", "term", "leader", "last_index", "commit_index", "applied_index", "members", "peers", "not_ready", "quarantined", "snapshot_index", "log_bytes", "header", "verdict")
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    UPTIME_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    LEADER_FIELD_NUMBER: _ClassVar[int]
    LAST_INDEX_FIELD_NUMBER: _ClassVar[int]
    COMMIT_INDEX_FIELD_NUMBER: _ClassVar[int]
    APPLIED_INDEX_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    PEERS_FIELD_NUMBER: _ClassVar[int]
    NOT_READY_FIELD_NUMBER: _ClassVar[int]
    QUARANTINED_FIELD_NUMBER: _ClassVar[int]
    SNAPSHOT_INDEX_FIELD_NUMBER: _ClassVar[int]
    LOG_BYTES_FIELD_NUMBER: _ClassVar[int]
    HEADER_FIELD_NUMBER: _ClassVar[int]
    VERDICT_FIELD_NUMBER: _ClassVar[int]
    cluster_id: str
    node: str
    version: str
    uptime: _duration_pb2.Duration
    role: Role
    term: int
    leader: str
    last_index: int
    commit_index: int
    applied_index: int
    members: _containers.RepeatedCompositeFieldContainer[Member]
    peers: _containers.RepeatedCompositeFieldContainer[Peer]
    not_ready: _containers.RepeatedScalarFieldContainer[str]
    quarantined: bool
    snapshot_index: int
    log_bytes: int
    header: _kv_pb2.ResponseHeader
    verdict: Verdict
    def __init__(self, cluster_id: _Optional[str] = ..., node: _Optional[str] = ..., version: _Optional[str] = ..., uptime: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., role: _Optional[_Union[Role, str]] = ..., term: _Optional[int] = ..., leader: _Optional[str] = ..., last_index: _Optional[int] = ..., commit_index: _Optional[int] = ..., applied_index: _Optional[int] = ..., members: _Optional[_Iterable[_Union[Member, _Mapping]]] = ..., peers: _Optional[_Iterable[_Union[Peer, _Mapping]]] = ..., not_ready: _Optional[_Iterable[str]] = ..., quarantined: _Optional[bool] = ..., snapshot_index: _Optional[int] = ..., log_bytes: _Optional[int] = ..., header: _Optional[_Union[_kv_pb2.ResponseHeader, _Mapping]] = ..., verdict: _Optional[_Union[Verdict, _Mapping]] = ...) -> None: ...

class Verdict(_message.Message):
    __slots__ = ("state", "headline", "spare", "speed", "may_fail", "alarms")
    STATE_FIELD_NUMBER: _ClassVar[int]
    HEADLINE_FIELD_NUMBER: _ClassVar[int]
    SPARE_FIELD_NUMBER: _ClassVar[int]
    SPEED_FIELD_NUMBER: _ClassVar[int]
    MAY_FAIL_FIELD_NUMBER: _ClassVar[int]
    ALARMS_FIELD_NUMBER: _ClassVar[int]
    state: str
    headline: str
    spare: str
    speed: str
    may_fail: int
    alarms: _containers.RepeatedCompositeFieldContainer[Alarm]
    def __init__(self, state: _Optional[str] = ..., headline: _Optional[str] = ..., spare: _Optional[str] = ..., speed: _Optional[str] = ..., may_fail: _Optional[int] = ..., alarms: _Optional[_Iterable[_Union[Alarm, _Mapping]]] = ...) -> None: ...

class Alarm(_message.Message):
    __slots__ = ("kind", "node", "level", "title", "text", "commands", "since_seconds")
    KIND_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    TITLE_FIELD_NUMBER: _ClassVar[int]
    TEXT_FIELD_NUMBER: _ClassVar[int]
    COMMANDS_FIELD_NUMBER: _ClassVar[int]
    SINCE_SECONDS_FIELD_NUMBER: _ClassVar[int]
    kind: str
    node: str
    level: str
    title: str
    text: str
    commands: _containers.RepeatedScalarFieldContainer[str]
    since_seconds: int
    def __init__(self, kind: _Optional[str] = ..., node: _Optional[str] = ..., level: _Optional[str] = ..., title: _Optional[str] = ..., text: _Optional[str] = ..., commands: _Optional[_Iterable[str]] = ..., since_seconds: _Optional[int] = ...) -> None: ...

class Member(_message.Message):
    __slots__ = ("name", "voter", "peer_address", "resp_address", "grpc_address", "leader", "leader_priority")
    NAME_FIELD_NUMBER: _ClassVar[int]
    VOTER_FIELD_NUMBER: _ClassVar[int]
    PEER_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    RESP_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    GRPC_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    LEADER_FIELD_NUMBER: _ClassVar[int]
    LEADER_PRIORITY_FIELD_NUMBER: _ClassVar[int]
    name: str
    voter: bool
    peer_address: str
    resp_address: str
    grpc_address: str
    leader: bool
    leader_priority: int
    def __init__(self, name: _Optional[str] = ..., voter: _Optional[bool] = ..., peer_address: _Optional[str] = ..., resp_address: _Optional[str] = ..., grpc_address: _Optional[str] = ..., leader: _Optional[bool] = ..., leader_priority: _Optional[int] = ...) -> None: ...

class Peer(_message.Message):
    __slots__ = ("name", "match_index", "lag_entries", "state", "active", "digest", "digest_index")
    NAME_FIELD_NUMBER: _ClassVar[int]
    MATCH_INDEX_FIELD_NUMBER: _ClassVar[int]
    LAG_ENTRIES_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    ACTIVE_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    DIGEST_INDEX_FIELD_NUMBER: _ClassVar[int]
    name: str
    match_index: int
    lag_entries: int
    state: PeerState
    active: bool
    digest: DigestState
    digest_index: int
    def __init__(self, name: _Optional[str] = ..., match_index: _Optional[int] = ..., lag_entries: _Optional[int] = ..., state: _Optional[_Union[PeerState, str]] = ..., active: _Optional[bool] = ..., digest: _Optional[_Union[DigestState, str]] = ..., digest_index: _Optional[int] = ...) -> None: ...

class ListMembersRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ListMembersResponse(_message.Message):
    __slots__ = ("members", "configuration_index", "header")
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    CONFIGURATION_INDEX_FIELD_NUMBER: _ClassVar[int]
    HEADER_FIELD_NUMBER: _ClassVar[int]
    members: _containers.RepeatedCompositeFieldContainer[Member]
    configuration_index: int
    header: _kv_pb2.ResponseHeader
    def __init__(self, members: _Optional[_Iterable[_Union[Member, _Mapping]]] = ..., configuration_index: _Optional[int] = ..., header: _Optional[_Union[_kv_pb2.ResponseHeader, _Mapping]] = ...) -> None: ...

class AddMemberRequest(_message.Message):
    __slots__ = ("name", "peer_address")
    NAME_FIELD_NUMBER: _ClassVar[int]
    PEER_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    name: str
    peer_address: str
    def __init__(self, name: _Optional[str] = ..., peer_address: _Optional[str] = ...) -> None: ...

class AddMemberResponse(_message.Message):
    __slots__ = ("members", "header")
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    HEADER_FIELD_NUMBER: _ClassVar[int]
    members: _containers.RepeatedCompositeFieldContainer[Member]
    header: _kv_pb2.ResponseHeader
    def __init__(self, members: _Optional[_Iterable[_Union[Member, _Mapping]]] = ..., header: _Optional[_Union[_kv_pb2.ResponseHeader, _Mapping]] = ...) -> None: ...

class PromoteMemberRequest(_message.Message):
    __slots__ = ("name", "catch_up_timeout")
    NAME_FIELD_NUMBER: _ClassVar[int]
    CATCH_UP_TIMEOUT_FIELD_NUMBER: _ClassVar[int]
    name: str
    catch_up_timeout: _duration_pb2.Duration
    def __init__(self, name: _Optional[str] = ..., catch_up_timeout: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ...) -> None: ...

class PromoteMemberResponse(_message.Message):
    __slots__ = ("members", "header")
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    HEADER_FIELD_NUMBER: _ClassVar[int]
    members: _containers.RepeatedCompositeFieldContainer[Member]
    header: _kv_pb2.ResponseHeader
    def __init__(self, members: _Optional[_Iterable[_Union[Member, _Mapping]]] = ..., header: _Optional[_Union[_kv_pb2.ResponseHeader, _Mapping]] = ...) -> None: ...

class RemoveMemberRequest(_message.Message):
    __slots__ = ("name", "force")
    NAME_FIELD_NUMBER: _ClassVar[int]
    FORCE_FIELD_NUMBER: _ClassVar[int]
    name: str
    force: bool
    def __init__(self, name: _Optional[str] = ..., force: _Optional[bool] = ...) -> None: ...

class RemoveMemberResponse(_message.Message):
    __slots__ = ("members", "header")
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    HEADER_FIELD_NUMBER: _ClassVar[int]
    members: _containers.RepeatedCompositeFieldContainer[Member]
    header: _kv_pb2.ResponseHeader
    def __init__(self, members: _Optional[_Iterable[_Union[Member, _Mapping]]] = ..., header: _Optional[_Union[_kv_pb2.ResponseHeader, _Mapping]] = ...) -> None: ...

class TransferLeadershipRequest(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class TransferLeadershipResponse(_message.Message):
    __slots__ = ("leader", "term", "header", "preferred")
    LEADER_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    HEADER_FIELD_NUMBER: _ClassVar[int]
    PREFERRED_FIELD_NUMBER: _ClassVar[int]
    leader: str
    term: int
    header: _kv_pb2.ResponseHeader
    preferred: str
    def __init__(self, leader: _Optional[str] = ..., term: _Optional[int] = ..., header: _Optional[_Union[_kv_pb2.ResponseHeader, _Mapping]] = ..., preferred: _Optional[str] = ...) -> None: ...

class TakeSnapshotRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class TakeSnapshotResponse(_message.Message):
    __slots__ = ("last_index", "bytes", "header")
    LAST_INDEX_FIELD_NUMBER: _ClassVar[int]
    BYTES_FIELD_NUMBER: _ClassVar[int]
    HEADER_FIELD_NUMBER: _ClassVar[int]
    last_index: int
    bytes: int
    header: _kv_pb2.ResponseHeader
    def __init__(self, last_index: _Optional[int] = ..., bytes: _Optional[int] = ..., header: _Optional[_Union[_kv_pb2.ResponseHeader, _Mapping]] = ...) -> None: ...
