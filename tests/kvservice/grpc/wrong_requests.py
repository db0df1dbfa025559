"""What is wrong in a request, and what its caller is told: for every field of every call, by its name or its type.

A new call or field has to be given something wrong here, or be named among those whose every value is right.
"""

from __future__ import annotations

import re
from base64 import urlsafe_b64encode
from collections.abc import Iterator
from typing import Final, NamedTuple

from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.duration_pb2 import Duration
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass
from google.protobuf.timestamp_pb2 import Timestamp

from redan.kv.v1 import kv_pb2
from redan.migration.v1.migration_pb2 import EncodedCommands, ImportProgress, ReplayedCommand
from redan.shard.v1.shard_pb2 import PlanShardsRequest
from tests.kvservice.grpc.every_call import METHODS, altered

KEY_BYTES_MAX: Final = 100
VALUE_BYTES_MAX: Final = 2000
LONG_KEY: Final = b"k" * (KEY_BYTES_MAX + 1)
LONG: Final = b"v" * (VALUE_BYTES_MAX + 1)
NO_LEASE: Final = 1 << 62

INVALID: Final = ("INVALID_ARGUMENT", "INVALID_FIELD")
WRONG_TYPE: Final = ("FAILED_PRECONDITION", "WRONG_TYPE")
LEASE_NOT_FOUND: Final = ("NOT_FOUND", "LEASE_NOT_FOUND")


class Row(NamedTuple):
    """A request and what its caller is told: code, reason, and the fields that are named."""

    call: str
    request: Message
    told: tuple[str, str]
    fields: tuple[str, ...] = ()


def _token(version: int, size: int = 13) -> str:
    return urlsafe_b64encode(bytes([version]) + b"\1" * (size - 1)).decode().rstrip("=")


ANY: Final = (
    "first flush last ordered refused replace "
    "batch_id count delta force highest if_all_absent if_absent if_present keep_ttl keys_only offset persist rank "
    "return_previous reverse stop with_attached with_previous with_values resume snapshot_index size_bytes log_index "
    "oldest_snapshot_index"
)
"""Fields whose every value is right by itself."""
BY_NAME: Final[dict[str, list[tuple[object, str]]]] = {
    "database": [(16, "database"), (2**32 - 1, "database")],
    "key": [(LONG_KEY, "key")],
    "source": [(LONG_KEY, "source")],
    "destination": [(LONG_KEY, "destination")],
    "prefix": [(LONG_KEY, "prefix")],
    "name": [(LONG_KEY, "name"), (b"", "name")],
    "match": [(LONG, "match")],
    "field": [(LONG, "field")],
    "member": [(LONG, "member")],
    "expected": [(LONG, "expected")],
    "value": [(LONG, "value")],
    "keys": [([], "keys"), ([b"", LONG_KEY], "keys[1]")],
    "fields": [([], "fields"), ([b"", LONG], "fields[1]")],
    "members": [([], "members"), ([b"", LONG], "members[1]")],
    "values": [([], "values"), ([b"", LONG], "values[1]")],
    "args": [([], "args"), ([b"ECHO", LONG], "args"), ([b"SELECT", b"1"], "args"), ([b"REDAN.ONCE"], "args")],
    "request_id": [("x" * 65, "request_id"), ("\u00e9" * 33, "request_id")],
    "request_age": [(Duration(seconds=-1), "request_age")],
    "importer": [("x" * 65, "importer")],
    "hold_deadlines": [(True, "hold_deadlines")],
    "progress": [
        (ImportProgress(source_id="x" * 4097), "progress.source_id"),
        (ImportProgress(position="x" * 4097), "progress.position"),
    ],
    "page_size": [(10_001, "page_size")],
    "page_token": [(token, "page_token") for token in ("not a token", "\u00fc", "A" * 500, "AQ", _token(99))],
}
"""Wrong values, each with the name under which it is refused."""
BY_TYPE: Final[dict[str, list[tuple[object, str]]]] = {
    "google.protobuf.Duration": [(Duration(seconds=5, nanos=-1), ""), (Duration(seconds=-1), "")],
    "google.protobuf.Timestamp": [(Timestamp(seconds=5, nanos=10**9), ""), (Timestamp(seconds=-1), "")],
    "redan.kv.v1.KeyRange": [
        (kv_pb2.KeyRange(first=LONG_KEY), ".first"),
        (kv_pb2.KeyRange(end=LONG_KEY), ".end"),
        (kv_pb2.KeyRange(first=b"b", end=b"b"), ".end"),
    ],
    "redan.kv.v1.KeyValue": [
        ([], ""),
        ([kv_pb2.KeyValue(key=LONG_KEY)], "[0].key"),
        ([kv_pb2.KeyValue(key=b"k", value=LONG)], "[0].value"),
    ],
    "redan.kv.v1.FieldValue": [
        ([], ""),
        ([kv_pb2.FieldValue(field=LONG)], "[0]"),
        ([kv_pb2.FieldValue(field=b"f", value=LONG)], "[0].value"),
    ],
    "redan.kv.v1.ScoredMember": [
        ([], ""),
        ([kv_pb2.ScoredMember(member=LONG)], "[0]"),
        ([kv_pb2.ScoredMember(member=b"m", score=float("nan"))], "[0].score"),
    ],
    "redan.kv.v1.ScoreRange": [(kv_pb2.ScoreRange(min=float("nan")), ".min")],
    "redan.kv.v1.TextRange": [(kv_pb2.TextRange(min=LONG), ".min"), (kv_pb2.TextRange(max=LONG), ".max")],
    "redan.kv.v1.Command": [
        ([kv_pb2.Command(args=[b"WATCH", b"k"])], "[0].args"),
        ([kv_pb2.Command(args=[b"INFO"])], "[0].args"),
        ([kv_pb2.Command()], "[0].args"),
        ([kv_pb2.Command(args=[b"DEL", b"k"], request_id="x")], "[0].request_id"),
        ([kv_pb2.Command(args=[b"PING"])] * 10_001, ""),
    ],
    "redan.kv.v1.Compare": [
        ([kv_pb2.Compare(key=b"k")], "[0].target"),
        ([kv_pb2.Compare(key=LONG_KEY, exists=True)], "[0].key"),
        ([kv_pb2.Compare(key=b"k", value=LONG)], "[0].value"),
        ([kv_pb2.Compare(key=b"k", value=b"", result=99)], "[0].result"),  # type: ignore[arg-type]
        ([kv_pb2.Compare(key=b"k", exists=True, result=kv_pb2.COMPARE_RESULT_LESS)], "[0].result"),
        ([kv_pb2.Compare(key=LONG_KEY, version=1)], "[0].key"),
        ([kv_pb2.Compare(key=b"k", version=1, result=kv_pb2.COMPARE_RESULT_GREATER)], "[0].result"),
        ([kv_pb2.Compare(key=b"k", version=1, result=kv_pb2.COMPARE_RESULT_LESS)], "[0].result"),
        ([kv_pb2.Compare(key=b"k", version=1, result=99)], "[0].result"),  # type: ignore[arg-type]
        ([kv_pb2.Compare(key=b"k", exists=True)] * 10_001, ""),
    ],
}
"""The same by the type of the field; the name follows that of the field."""
BY_CALL: Final[dict[tuple[str, str], list[tuple[object, str]]]] = {
    ("ReadSnapshot", "offset"): [(1, "offset")],
    ("ReadLog", "first_index"): [(0, "first_index")],
    ("RecordBackup", "target"): [("", "target"), ("a\nb", "target"), ("a" * 1025, "target")],
    ("ImportKeys", "records"): [],
    ("ImportPiece", "record"): [],
    ("ImportPiece", "staging_key"): [(b"x" * 4097, "staging_key")],
    ("Replay", "commands"): [([ReplayedCommand(args=[b"PING"])] * 10_001, "commands")],
    ("BeginImport", "address"): [("x" * 4097, "address")],
    ("ApplyCommands", "commands"): [
        ([EncodedCommands(resp=resp)], "commands") for resp in (b"*1\r\n$4\r\nPING\r\n" * 10_001, b"*2\r\n$1\r\na\r\n")
    ],
    ("ReleaseDeadlines", "slot"): [(16_384, "slot")],
    ("CompareMembers", "limit"): [(1001, "limit")],
    ("RepairMembers", "trusted"): [("", "trusted"), ("a b", "trusted")],
    ("SetTimeBack", "cluster_id"): [("another", "cluster_id")],
    ("PrepareShards", "undo"): [],
    ("ReadShards", "with_slots"): [],
    ("AdoptPlan", "version"): [],
    ("AdoptPlan", "plan"): [(b"rubbish", "plan")],
    ("HoldPlan", "goal_version"): [],
    ("HoldPlan", "holder"): [("", "holder"), ("a" * 65, "holder")],
    ("HoldPlan", "seconds"): [(3601, "seconds")],
    **{("PlanShards", name): [] for name in ("add", "remove", "rebalance", "move", "stop", "dry_run", "allow_pause")},
    ("AddMember", "name"): [("", "name"), ("a b", "name")],
    ("AddMember", "peer_address"): [("", "peer_address"), ("host:99999", "peer_address")],
    ("PromoteMember", "name"): [("", "name")],
    ("RemoveMember", "name"): [("", "name")],
    ("TransferLeadership", "name"): [("a b", "name")],
    ("Pipeline", "commands"): [([kv_pb2.Command(args=[b"PING"])] * 10_001, "commands")],
    ("SortedSetRemove", "members"): [([b"beside a range"], "members")],
    ("SortedSetIncrement", "delta"): [(float("nan"), "delta")],
    ("SortedSetRange", "limit"): [],
    ("Range", "limit"): [(10_001, "limit")],
    ("DeleteRange", "limit"): [(100_001, "limit")],
    ("ListRange", "start"): [],
    ("ListTrim", "start"): [],
    ("Watch", "start"): [],
    ("LeaseGrant", "ttl"): [(Duration(nanos=998_000_001), "ttl"), (Duration(seconds=30 * 86_400 + 1), "ttl")],
}
"""The same for one call, where its field is unlike others of the name; nothing where CONTRADICTIONS have it."""
CONTRADICTIONS: Final[list[Row]] = [
    Row("PlanShards", PlanShardsRequest(add={}), INVALID, ("add.numbers",)),
    Row("PlanShards", PlanShardsRequest(rebalance={"shards": 33}), INVALID, ("rebalance.shards",)),
    Row("PlanShards", PlanShardsRequest(move={"slots": [{"last": 16_384}]}), INVALID, ("move.slots",)),
    Row("PlanShards", PlanShardsRequest(add={"numbers": [1]}), ("FAILED_PRECONDITION", "PLAN_REFUSED")),
    Row("ImportKeys", altered("ImportKeys", records=b"rubbish"), ("INVALID_ARGUMENT", "INVALID_REQUEST")),
    Row("ImportPiece", altered("ImportPiece", record=b"rubbish"), ("INVALID_ARGUMENT", "INVALID_REQUEST")),
    Row("Get", altered("Get", versioning=kv_pb2.VERSIONING_WITH_CONTENT, database=16), INVALID, ("database",)),
    Row("Get", altered("Get", versioning=kv_pb2.VERSIONING_WITH_CONTENT, key=LONG_KEY), INVALID, ("key",)),
    Row("Get", altered("Get", versioning=kv_pb2.VERSIONING_WITH_CONTENT, read_mode=99), INVALID, ("read_mode",)),
    Row("Set", altered("Set", lease_id=NO_LEASE), LEASE_NOT_FOUND),
    Row("Expire", altered("Expire", persist=True, condition=kv_pb2.EXPIRE_CONDITION_IF_LATER), INVALID, ("condition",)),
    Row("Expire", altered("Expire", persist=False), INVALID, ("expiry",)),
    Row("HashSet", altered("HashSet", entries=[kv_pb2.FieldValue()] * 2, if_absent=True), INVALID, ("if_absent",)),
    Row(
        "HashExpire",
        altered("HashExpire", persist=True, condition=kv_pb2.EXPIRE_CONDITION_IF_LATER),
        INVALID,
        ("condition",),
    ),
    Row("HashExpire", altered("HashExpire", persist=False), INVALID, ("expiry",)),
    Row("HashSetWithExpiry", altered("HashSetWithExpiry", keep_ttl=False), INVALID, ("expiry",)),
    Row("HashGetAndExpire", altered("HashGetAndExpire", persist=False), INVALID, ("expiry",)),
    Row("SortedSetRemove", kv_pb2.SortedSetRemoveRequest(key=b"k", members=[LONG]), INVALID, ("members[0]",)),
    Row("SortedSetRange", altered("SortedSetRange", rank=kv_pb2.RankRange(), limit=1), INVALID, ("limit",)),
    Row("SortedSetRange", altered("SortedSetRange", rank=kv_pb2.RankRange(), offset=1), INVALID, ("offset",)),
    Row("CompareAndSwap", kv_pb2.CompareAndSwapRequest(key=b"k", ttl=Duration(seconds=1)), INVALID, ("expiry",)),
    Row("CompareAndSwap", altered("CompareAndSwap", lease_id=NO_LEASE), LEASE_NOT_FOUND),
    Row("Lock", altered("Lock", lease_id=NO_LEASE, wait=Duration(seconds=1)), LEASE_NOT_FOUND),
    Row("Watch", altered("Watch", start=kv_pb2.WatchPosition()), ("OUT_OF_RANGE", "COMPACTED")),
    Row("Watch", altered("Watch", start=kv_pb2.WatchPosition(index=1 << 40)), ("OUT_OF_RANGE", "NOT_REACHED")),
]
"""Fields that are right by themselves, and wrong beside others or in the state as it is."""
NEEDED: Final = {
    "key": "Set Increment CompareAndSwap HashIncrement ListTrim SetPop SortedSetIncrement",
    "keys": "Delete Exists MultiGet ListPop SetCombine SortedSetPop Watch DeleteRange",
    "members": "SetAdd SetRemove SetContains SortedSetRemove SortedSetScore",
    "entries": "MultiSet HashSet HashSetWithExpiry SortedSetAdd",
    "fields": "HashGet HashDelete HashExpire HashTtl HashGetAndExpire HashGetAndDelete",
    "values": "ListPush",
    "source": "ListMove",
    "args": "Execute",
    "expiry": "Expire",
    "ttl": "LeaseGrant",
    "lease_id": "LeaseKeepAlive LeaseRevoke LeaseGet",
    "name": "Lock Unlock LockGet PromoteMember RemoveMember",
    "peer_address": "AddMember",
    "first_index": "ReadLog",
    "request_id": "Replay EndImport",
    "importer": "BeginImport ApplyCommands",
    "target": "RecordBackup",
    "change": "PlanShards",
    "holder": "HoldPlan",
}
"""What a request without any field is refused for; the other calls take it, as an empty key is a key like others."""


def _wrong_values(call: str, field: FieldDescriptor) -> list[tuple[object, str]]:
    """Return wrong values for a field, each with the name under which it is refused. Raise KeyError if none is said."""
    if (call, field.name) in BY_CALL:
        return BY_CALL[call, field.name]
    if field.enum_type is not None:
        return [(99, field.name), (-1, field.name)]
    if field.message_type is not None and field.message_type.full_name in BY_TYPE:
        return [(value, field.name + rest) for value, rest in BY_TYPE[field.message_type.full_name]]
    return [] if field.name in ANY.split() else BY_NAME[field.name]


def with_a_wrong_field(call: str) -> Iterator[Row]:
    """Yield requests for a call in which one field is wrong."""
    for field in METHODS[call].input_type.fields:
        if field.name == "lease_id":
            yield Row(call, altered(call, lease_id=0), INVALID, ("lease_id",))
            continue
        for value, name in _wrong_values(call, field):
            yield Row(call, altered(call, **{field.name: value}), INVALID, (name,))


def without_a_field() -> Iterator[Row]:
    """Yield empty requests."""
    for field, calls in NEEDED.items():
        for call in calls.split():
            yield Row(call, GetMessageClass(METHODS[call].input_type)(), INVALID, (field,))


def with_a_wrong_type() -> Iterator[Row]:
    """Yield requests for calls that want a value of their type, with a key that holds another."""
    for call, method in METHODS.items():
        field = next((name for name in ("key", "keys", "source") if name in method.input_type.fields_by_name), None)
        if field is not None and re.match("Get$|Increment$|Hash|List|Set[A-Z]|SortedSet", call):
            other = b"text" if call.startswith("Hash") else b"hash"
            yield Row(call, altered(call, **{field: [other] if field == "keys" else other}), WRONG_TYPE)
