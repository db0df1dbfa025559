# mypy: disable-error-code="type-arg"
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class SlotRange(_message.Message):
    __slots__ = ("first", "last")
    FIRST_FIELD_NUMBER: _ClassVar[int]
    LAST_FIELD_NUMBER: _ClassVar[int]
    first: int
    last: int
    def __init__(self, first: _Optional[int] = ..., last: _Optional[int] = ...) -> None: ...

class ListShardsRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ListShardsResponse(_message.Message):
    __slots__ = ("shards", "goal_version", "is_done", "slots_to_move")
    SHARDS_FIELD_NUMBER: _ClassVar[int]
    GOAL_VERSION_FIELD_NUMBER: _ClassVar[int]
    IS_DONE_FIELD_NUMBER: _ClassVar[int]
    SLOTS_TO_MOVE_FIELD_NUMBER: _ClassVar[int]
    shards: _containers.RepeatedCompositeFieldContainer[Shard]
    goal_version: int
    is_done: bool
    slots_to_move: int
    def __init__(self, shards: _Optional[_Iterable[_Union[Shard, _Mapping]]] = ..., goal_version: _Optional[int] = ..., is_done: _Optional[bool] = ..., slots_to_move: _Optional[int] = ...) -> None: ...

class Shard(_message.Message):
    __slots__ = ("number", "state", "cluster_id", "slots", "goal_slots", "keys", "used_bytes", "leader", "problem")
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    SLOTS_FIELD_NUMBER: _ClassVar[int]
    GOAL_SLOTS_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    USED_BYTES_FIELD_NUMBER: _ClassVar[int]
    LEADER_FIELD_NUMBER: _ClassVar[int]
    PROBLEM_FIELD_NUMBER: _ClassVar[int]
    number: int
    state: str
    cluster_id: str
    slots: _containers.RepeatedCompositeFieldContainer[SlotRange]
    goal_slots: int
    keys: int
    used_bytes: int
    leader: str
    problem: str
    def __init__(self, number: _Optional[int] = ..., state: _Optional[str] = ..., cluster_id: _Optional[str] = ..., slots: _Optional[_Iterable[_Union[SlotRange, _Mapping]]] = ..., goal_slots: _Optional[int] = ..., keys: _Optional[int] = ..., used_bytes: _Optional[int] = ..., leader: _Optional[str] = ..., problem: _Optional[str] = ...) -> None: ...

class PrepareShardsRequest(_message.Message):
    __slots__ = ("undo",)
    UNDO_FIELD_NUMBER: _ClassVar[int]
    undo: bool
    def __init__(self, undo: _Optional[bool] = ...) -> None: ...

class PrepareShardsResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class PlanShardsRequest(_message.Message):
    __slots__ = ("add", "remove", "rebalance", "move", "stop", "dry_run", "allow_pause")
    ADD_FIELD_NUMBER: _ClassVar[int]
    REMOVE_FIELD_NUMBER: _ClassVar[int]
    REBALANCE_FIELD_NUMBER: _ClassVar[int]
    MOVE_FIELD_NUMBER: _ClassVar[int]
    STOP_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    ALLOW_PAUSE_FIELD_NUMBER: _ClassVar[int]
    add: ShardNumbers
    remove: ShardNumbers
    rebalance: Rebalance
    move: MoveSlots
    stop: StopPlan
    dry_run: bool
    allow_pause: bool
    def __init__(self, add: _Optional[_Union[ShardNumbers, _Mapping]] = ..., remove: _Optional[_Union[ShardNumbers, _Mapping]] = ..., rebalance: _Optional[_Union[Rebalance, _Mapping]] = ..., move: _Optional[_Union[MoveSlots, _Mapping]] = ..., stop: _Optional[_Union[StopPlan, _Mapping]] = ..., dry_run: _Optional[bool] = ..., allow_pause: _Optional[bool] = ...) -> None: ...

class ShardNumbers(_message.Message):
    __slots__ = ("numbers",)
    NUMBERS_FIELD_NUMBER: _ClassVar[int]
    numbers: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, numbers: _Optional[_Iterable[int]] = ...) -> None: ...

class Rebalance(_message.Message):
    __slots__ = ("shards",)
    SHARDS_FIELD_NUMBER: _ClassVar[int]
    shards: int
    def __init__(self, shards: _Optional[int] = ...) -> None: ...

class MoveSlots(_message.Message):
    __slots__ = ("slots", "to")
    SLOTS_FIELD_NUMBER: _ClassVar[int]
    TO_FIELD_NUMBER: _ClassVar[int]
    slots: _containers.RepeatedCompositeFieldContainer[SlotRange]
    to: int
    def __init__(self, slots: _Optional[_Iterable[_Union[SlotRange, _Mapping]]] = ..., to: _Optional[int] = ...) -> None: ...

class StopPlan(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class PlanShardsResponse(_message.Message):
    __slots__ = ("goal_version", "transfers", "large_slots")
    GOAL_VERSION_FIELD_NUMBER: _ClassVar[int]
    TRANSFERS_FIELD_NUMBER: _ClassVar[int]
    LARGE_SLOTS_FIELD_NUMBER: _ClassVar[int]
    goal_version: int
    transfers: _containers.RepeatedCompositeFieldContainer[Transfer]
    large_slots: _containers.RepeatedCompositeFieldContainer[LargeSlot]
    def __init__(self, goal_version: _Optional[int] = ..., transfers: _Optional[_Iterable[_Union[Transfer, _Mapping]]] = ..., large_slots: _Optional[_Iterable[_Union[LargeSlot, _Mapping]]] = ...) -> None: ...

class Transfer(_message.Message):
    __slots__ = ("source", "target", "slots", "keys", "bytes")
    SOURCE_FIELD_NUMBER: _ClassVar[int]
    TARGET_FIELD_NUMBER: _ClassVar[int]
    SLOTS_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    BYTES_FIELD_NUMBER: _ClassVar[int]
    source: int
    target: int
    slots: _containers.RepeatedCompositeFieldContainer[SlotRange]
    keys: int
    bytes: int
    def __init__(self, source: _Optional[int] = ..., target: _Optional[int] = ..., slots: _Optional[_Iterable[_Union[SlotRange, _Mapping]]] = ..., keys: _Optional[int] = ..., bytes: _Optional[int] = ...) -> None: ...

class LargeSlot(_message.Message):
    __slots__ = ("slot", "keys", "bytes", "is_moved")
    SLOT_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    BYTES_FIELD_NUMBER: _ClassVar[int]
    IS_MOVED_FIELD_NUMBER: _ClassVar[int]
    slot: int
    keys: int
    bytes: int
    is_moved: bool
    def __init__(self, slot: _Optional[int] = ..., keys: _Optional[int] = ..., bytes: _Optional[int] = ..., is_moved: _Optional[bool] = ...) -> None: ...

class ServeShardRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ServeShardResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...
