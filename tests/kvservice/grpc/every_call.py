"""One right request for every call of the services, found by their descriptors."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Final

import grpc
from google.protobuf.descriptor import MethodDescriptor
from google.protobuf.duration_pb2 import Duration
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass

from redan.backup.v1 import backup_pb2
from redan.cluster.v1 import cluster_pb2
from redan.kv.v1 import kv_pb2
from redan.migration.v1 import migration_pb2
from redan.repair.v1 import repair_pb2
from redan.shard.v1 import shard_pb2

SERVICES: Final = (
    kv_pb2.DESCRIPTOR.services_by_name["KVService"],
    cluster_pb2.DESCRIPTOR.services_by_name["ClusterService"],
    backup_pb2.DESCRIPTOR.services_by_name["BackupService"],
    migration_pb2.DESCRIPTOR.services_by_name["MigrationService"],
    repair_pb2.DESCRIPTOR.services_by_name["RepairService"],
    shard_pb2.DESCRIPTOR.services_by_name["ShardService"],
)
METHODS: Final[dict[str, MethodDescriptor]] = {
    method.name: method for service in SERVICES for method in service.methods
}
TTL: Final = Duration(seconds=5)
LEASE: Final = 1
"""The first lease of a cluster."""

RIGHT: Final[dict[str, Message]] = {
    "Get": kv_pb2.GetRequest(key=b"text"),
    "Set": kv_pb2.SetRequest(key=b"k", value=b"v"),
    "Delete": kv_pb2.DeleteRequest(keys=[b"k"]),
    "Exists": kv_pb2.ExistsRequest(keys=[b"k"]),
    "Expire": kv_pb2.ExpireRequest(key=b"k", ttl=TTL),
    "Ttl": kv_pb2.TtlRequest(key=b"k"),
    "Increment": kv_pb2.IncrementRequest(key=b"number"),
    "MultiGet": kv_pb2.MultiGetRequest(keys=[b"k"]),
    "MultiSet": kv_pb2.MultiSetRequest(entries=[kv_pb2.KeyValue(key=b"k", value=b"v")]),
    "Scan": kv_pb2.ScanRequest(),
    "ScanStream": kv_pb2.ScanStreamRequest(),
    "HashSet": kv_pb2.HashSetRequest(key=b"hash", entries=[kv_pb2.FieldValue(field=b"f", value=b"v")]),
    "HashGet": kv_pb2.HashGetRequest(key=b"hash", fields=[b"f"]),
    "HashGetAll": kv_pb2.HashGetAllRequest(key=b"hash"),
    "HashDelete": kv_pb2.HashDeleteRequest(key=b"hash", fields=[b"f"]),
    "HashIncrement": kv_pb2.HashIncrementRequest(key=b"hash", field=b"number"),
    "HashScan": kv_pb2.HashScanRequest(key=b"hash"),
    "HashExpire": kv_pb2.HashExpireRequest(key=b"hash", fields=[b"none"], ttl=TTL),
    "HashTtl": kv_pb2.HashTtlRequest(key=b"hash", fields=[b"f"]),
    "HashSetWithExpiry": kv_pb2.HashSetWithExpiryRequest(
        key=b"hash", entries=[kv_pb2.FieldValue(field=b"f", value=b"v")], keep_ttl=True
    ),
    "HashGetAndExpire": kv_pb2.HashGetAndExpireRequest(key=b"hash", fields=[b"none"], ttl=TTL),
    "HashGetAndDelete": kv_pb2.HashGetAndDeleteRequest(key=b"hash", fields=[b"f"]),
    "ListPush": kv_pb2.ListPushRequest(key=b"list", values=[b"v"]),
    "ListPop": kv_pb2.ListPopRequest(keys=[b"list"]),
    "ListMove": kv_pb2.ListMoveRequest(source=b"list", destination=b"other list"),
    "ListRange": kv_pb2.ListRangeRequest(key=b"list"),
    "ListLength": kv_pb2.ListLengthRequest(key=b"list"),
    "ListTrim": kv_pb2.ListTrimRequest(key=b"list"),
    "SetAdd": kv_pb2.SetAddRequest(key=b"set", members=[b"m"]),
    "SetRemove": kv_pb2.SetRemoveRequest(key=b"set", members=[b"m"]),
    "SetContains": kv_pb2.SetContainsRequest(key=b"set", members=[b"m"]),
    "SetMembers": kv_pb2.SetMembersRequest(key=b"set"),
    "SetScan": kv_pb2.SetScanRequest(key=b"set"),
    "SetPop": kv_pb2.SetPopRequest(key=b"set"),
    "SetCombine": kv_pb2.SetCombineRequest(keys=[b"set"]),
    "SortedSetAdd": kv_pb2.SortedSetAddRequest(key=b"zset", entries=[kv_pb2.ScoredMember(member=b"m", score=1)]),
    "SortedSetIncrement": kv_pb2.SortedSetIncrementRequest(key=b"zset", member=b"m"),
    "SortedSetRemove": kv_pb2.SortedSetRemoveRequest(key=b"zset", rank=kv_pb2.RankRange()),
    "SortedSetScore": kv_pb2.SortedSetScoreRequest(key=b"zset", members=[b"m"]),
    "SortedSetRank": kv_pb2.SortedSetRankRequest(key=b"zset", member=b"m"),
    "SortedSetRange": kv_pb2.SortedSetRangeRequest(key=b"zset"),
    "SortedSetCount": kv_pb2.SortedSetCountRequest(key=b"zset"),
    "SortedSetPop": kv_pb2.SortedSetPopRequest(keys=[b"zset"]),
    "Execute": kv_pb2.ExecuteRequest(args=[b"GET", b"text"]),
    "Pipeline": kv_pb2.PipelineRequest(commands=[kv_pb2.Command(args=[b"GET", b"text"])]),
    "Txn": kv_pb2.TxnRequest(),
    "Watch": kv_pb2.WatchRequest(prefix=b""),
    "CompareAndSwap": kv_pb2.CompareAndSwapRequest(key=b"new", value=b"v"),
    "LeaseGrant": kv_pb2.LeaseGrantRequest(ttl=TTL),
    "LeaseKeepAlive": kv_pb2.LeaseKeepAliveRequest(lease_id=LEASE),
    "LeaseRevoke": kv_pb2.LeaseRevokeRequest(lease_id=LEASE),
    "LeaseGet": kv_pb2.LeaseGetRequest(lease_id=LEASE),
    "LeaseList": kv_pb2.LeaseListRequest(),
    "Lock": kv_pb2.LockRequest(name=b"lock", lease_id=LEASE),
    "Unlock": kv_pb2.UnlockRequest(name=b"lock", lease_id=LEASE),
    "LockGet": kv_pb2.LockGetRequest(name=b"lock"),
    "Range": kv_pb2.RangeRequest(),
    "DeleteRange": kv_pb2.DeleteRangeRequest(prefix=b"none"),
    "Status": cluster_pb2.StatusRequest(),
    "ListMembers": cluster_pb2.ListMembersRequest(),
    "TakeSnapshot": cluster_pb2.TakeSnapshotRequest(),
    "AddMember": cluster_pb2.AddMemberRequest(name="n2", peer_address="127.0.0.1:7379"),
    "PromoteMember": cluster_pb2.PromoteMemberRequest(name="n2"),
    "RemoveMember": cluster_pb2.RemoveMemberRequest(name="n2"),
    "TransferLeadership": cluster_pb2.TransferLeadershipRequest(name="n2"),
    "BeginBackup": backup_pb2.BeginBackupRequest(),
    "ReadSnapshot": backup_pb2.ReadSnapshotRequest(),
    "ReadLog": backup_pb2.ReadLogRequest(first_index=1),
    "RecordBackup": backup_pb2.RecordBackupRequest(target="/backups"),
    "ReadShards": backup_pb2.ReadShardsRequest(),
    "AdoptPlan": backup_pb2.AdoptPlanRequest(),
    "HoldPlan": migration_pb2.HoldPlanRequest(holder="import"),
    "ImportKeys": migration_pb2.ImportKeysRequest(records=b"\x00\x08imported\x01v", replace=True),
    "ImportPiece": migration_pb2.ImportPieceRequest(record=b"\x01\x06pieces\x01\x01v", replace=True, first=True),
    "Replay": migration_pb2.ReplayRequest(commands=[{"args": [b"SET", b"replayed", b"v"]}], request_id="replay"),
    "ReleaseDeadlines": migration_pb2.ReleaseDeadlinesRequest(),
    "GetImport": migration_pb2.GetImportRequest(),
    "BeginImport": migration_pb2.BeginImportRequest(importer="import", request_id="begin"),
    "ApplyCommands": migration_pb2.ApplyCommandsRequest(importer="import", request_id="apply"),
    "EndImport": migration_pb2.EndImportRequest(request_id="end"),
    "CompareMembers": repair_pb2.CompareMembersRequest(),
    "RepairMembers": repair_pb2.RepairMembersRequest(trusted="n1"),
    "SetTimeBack": repair_pb2.SetTimeBackRequest(),
    "ListShards": shard_pb2.ListShardsRequest(),
    "PrepareShards": shard_pb2.PrepareShardsRequest(undo=True),
    "ServeShard": shard_pb2.ServeShardRequest(),
    "PlanShards": shard_pb2.PlanShardsRequest(rebalance={"shards": 1}),
}
"""By the name of the call."""


def altered(name: str, /, **fields: object) -> Message:
    """Return the right request for a call with some fields changed."""
    request = GetMessageClass(METHODS[name].input_type)()
    request.CopyFrom(RIGHT[name])
    changes = GetMessageClass(METHODS[name].input_type)(**fields)
    for field in fields:
        request.ClearField(field)
    request.MergeFrom(changes)
    return request


async def call(channel: grpc.aio.Channel, name: str, request: Message, seconds: float | None = None) -> Message:
    """Make a call of any kind and return its first response."""
    method = METHODS[name]
    path = f"/{method.containing_service.full_name}/{name}"
    read = GetMessageClass(method.output_type).FromString
    if method.client_streaming:

        async def requests() -> AsyncIterator[bytes]:
            yield request.SerializeToString()

        responses = channel.stream_stream(path, None, read)(requests(), timeout=seconds)
    elif method.server_streaming:
        responses = channel.unary_stream(path, None, read)(request.SerializeToString(), timeout=seconds)
    else:
        return await channel.unary_unary(path, None, read)(request.SerializeToString(), timeout=seconds)
    async for response in responses:
        responses.cancel()
        return response
    raise AssertionError(f"{name} has answered nothing")
