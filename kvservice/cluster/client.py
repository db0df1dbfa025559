"""A client of ClusterService that tries several endpoints and follows redirects to the leader.

Guarantees: silent or cut-off endpoints are skipped and redirects are followed, all in one timeout. Without a leader, a
call waits up to LEADER_SECONDS for an election. Every call is safe to retry: add, promote and transfer are idempotent,
and a second remove reports that the member is gone. An error claims that nothing was changed, without a caveat, only if
that is true of every attempt. A redirect is followed only to a node of the cluster that sent it. Once a response has
told the cluster's id, every call but Status names it, so that no other cluster at a reused address runs the call.
Leaves to the caller: printing, and exit codes (cli/ctl).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from time import monotonic, sleep
from typing import Any, Final

import grpc
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass
from google.rpc import error_details_pb2  # type: ignore[import-untyped]
from grpc_status import rpc_status  # type: ignore[import-untyped]

from kvservice.errors import NotLeader, WrongCluster
from redan.backup.v1 import backup_pb2
from redan.cluster.v1 import cluster_pb2
from redan.kv.v1 import kv_pb2
from redan.repair.v1 import repair_pb2
from redan.shard.v1 import shard_pb2
from replication.feature_level import OLDEST_SERVING_LEVEL

NOT_LEADER: Final = NotLeader.reason
CLUSTER_ID: Final = "redan-cluster-id"
"""The metadata entry, or HTTP header, by which a call names its cluster (grpc/cluster_ids)."""
PAUSE_SECONDS: Final = 0.1
"""Pause before all endpoints are tried again."""
LEADER_SECONDS: Final = 5.0
"""How long to retry while no node knows a leader. At the defaults this is ten election timeouts."""
PROBE_SECONDS: Final = 2.0
"""Timeout for one endpoint when there are others to try."""
_OF_ANY_SHARD: Final = ("Execute", "Txn", "ListShards", "PlanShards", "ReadShards")
"""The other methods are about the shard of the node that gets them."""
_METHODS: Final = {
    **cluster_pb2.DESCRIPTOR.services_by_name["ClusterService"].methods_by_name,
    **{name: kv_pb2.DESCRIPTOR.services_by_name["KVService"].methods_by_name[name] for name in ("Execute", "Txn")},
    "ReadShards": backup_pb2.DESCRIPTOR.services_by_name["BackupService"].methods_by_name["ReadShards"],
    **repair_pb2.DESCRIPTOR.services_by_name["RepairService"].methods_by_name,
    **shard_pb2.DESCRIPTOR.services_by_name["ShardService"].methods_by_name,
}
ADVICE_FOR_OLD_CLUSTERS: Final = (
    f"This version needs a cluster of feature level {OLDEST_SERVING_LEVEL} or higher: upgrade the nodes and remove "
    "feature_level_max, or use the redan program of their release"
)
NO_SUCH_CALL: Final = (
    "not the gRPC address of a node, or the node is too old: what answers there knows no such call. "
    f"{ADVICE_FOR_OLD_CLUSTERS}"
)


class CallFailed(Exception):  # noqa: N818 - it says what happened
    """No endpoint carried out the call. The text is meant for the operator."""

    def __init__(self, text: str, reason: str = "") -> None:
        self.reason = reason
        """The reason in the ErrorInfo; "" if no node answered."""
        super().__init__(text)


def naming(cluster_id: str, metadata: tuple[tuple[str, str], ...]) -> tuple[tuple[str, str], ...]:
    """Return the metadata of a call that only the cluster with this id may run; any, if the id is empty."""
    return (*metadata, (CLUSTER_ID, cluster_id)) if cluster_id else metadata


def _plain_channel(endpoint: str) -> grpc.Channel:
    # Connect directly, ignoring the proxy variables of the environment.
    return grpc.insecure_channel(endpoint, options=[("grpc.enable_http_proxy", 0)])


class ClusterClient:
    """Calls ClusterService, RepairService and ShardService at one of several endpoints."""

    def __init__(
        self,
        endpoints: Sequence[str],
        *,
        open_channel: Callable[[str], grpc.Channel] = _plain_channel,
        metadata: tuple[tuple[str, str], ...] = (),
        timeout_seconds: float = 10.0,
    ) -> None:
        assert endpoints
        self._endpoints = list(dict.fromkeys(endpoints))
        self._timeout_seconds = timeout_seconds
        self._metadata = metadata
        self._open_channel = open_channel
        self._cluster_id = ""
        """The id in the first response that had one."""
        self._shard_id = ""
        """The id for the methods that any shard can answer, if it is another."""

    def ask(self, endpoint: str, method: str, request: Message, timeout_seconds: float) -> Any:
        """Call one endpoint. Raises grpc.RpcError."""
        with self._open_channel(endpoint) as channel:
            deadline = monotonic() + timeout_seconds
            try:
                return self._send(channel, method, request, timeout_seconds)
            except grpc.RpcError as error:
                if method not in _OF_ANY_SHARD or explained(endpoint, error)[0].reason != WrongCluster.reason:
                    raise
                if not (shard_id := self._other_shard_at(channel, deadline - monotonic())):
                    raise
            self._shard_id = shard_id
            return self._send(channel, method, request, deadline - monotonic())

    def _other_shard_at(self, channel: grpc.Channel, timeout_seconds: float) -> str:
        """Return a node's cluster id if it is another shard of the known cluster, as behind a load balancer."""
        try:
            found: str = self._exchange(channel, "Status", cluster_pb2.StatusRequest(), timeout_seconds).cluster_id
            shards = self._exchange(channel, "ListShards", shard_pb2.ListShardsRequest(), timeout_seconds, found).shards
        except grpc.RpcError:
            return ""
        return found if (self._shard_id or self._cluster_id) in [shard.cluster_id for shard in shards] else ""

    def _send(self, channel: grpc.Channel, method: str, request: Message, timeout_seconds: float) -> Any:
        """Make a call that names the cluster, and note the cluster's id if it is not known yet."""
        named = (self._shard_id if method in _OF_ANY_SHARD else "") or self._cluster_id
        response = self._exchange(channel, method, request, timeout_seconds, "" if method == "Status" else named)
        if method == "ListShards" and response.shards and not named:
            self._shard_id = response.shards[0].cluster_id
        elif not self._cluster_id and (method == "Status" or hasattr(response, "header")):
            self._cluster_id = (response if method == "Status" else response.header).cluster_id
        return response

    def _exchange(
        self, channel: grpc.Channel, method: str, request: Message, timeout_seconds: float, cluster_id: str = ""
    ) -> Any:
        described = _METHODS[method]
        call = channel.unary_unary(
            f"/{described.containing_service.full_name}/{method}",
            request_serializer=type(request).SerializeToString,
            response_deserializer=GetMessageClass(described.output_type).FromString,
        )
        return call(request, timeout=timeout_seconds, metadata=naming(cluster_id, self._metadata))

    def _ask_leader(self, leader: str, named_by: str, method: str, request: Message, timeout_seconds: float) -> Any:
        """Call the address that a redirect has named. Raises CallFailed if nothing was sent, else grpc.RpcError."""
        deadline = monotonic() + timeout_seconds
        with self._open_channel(leader) as channel:
            asked = named_by
            try:
                own = self.ask(named_by, "Status", cluster_pb2.StatusRequest(), deadline - monotonic())
                asked = leader
                found = self._send(channel, "Status", cluster_pb2.StatusRequest(), deadline - monotonic())
            except grpc.RpcError as error:
                raise CallFailed(f"the leader's cluster cannot be checked: {explained(asked, error)[0]}") from None
            if found.cluster_id != own.cluster_id:
                raise CallFailed(f"the leader's address {leader} leads to another cluster, {found.cluster_id}")
            return self._send(channel, method, request, deadline - monotonic())

    def best_endpoint(self, method: str) -> str:
        """Return the first endpoint that is ready, or else that knows a leader, or else that answers."""
        if len(self._endpoints) == 1:
            return self._endpoints[0]
        # Half of the time is left for the call itself.
        seconds = min(PROBE_SECONDS, self._timeout_seconds / 2 / len(self._endpoints))
        knows_leader: dict[str, bool] = {}
        for endpoint in self._endpoints:
            try:
                status = self.ask(endpoint, "Status", cluster_pb2.StatusRequest(), seconds)
            except grpc.RpcError as error:
                if error.code() in (grpc.StatusCode.PERMISSION_DENIED, grpc.StatusCode.UNAUTHENTICATED):
                    return next(iter(knows_leader), endpoint)
                continue
            if status.cluster_id == self._cluster_id or method in _OF_ANY_SHARD:
                if not status.not_ready:
                    return endpoint
                knows_leader[endpoint] = bool(status.leader)
        return max(knows_leader, key=knows_leader.__getitem__, default=self._endpoints[-1])

    def avoid(self, endpoint: str) -> None:
        """Move an endpoint to the end of the list."""
        self._endpoints.sort(key=endpoint.__eq__)

    def call_long(self, method: str, request: Message) -> Any:
        """Make a single call, with the full timeout, at the best endpoint. Raises CallFailed."""
        endpoint = self.best_endpoint(method)
        try:
            return self.ask(endpoint, method, request, self._timeout_seconds)
        except grpc.RpcError as error:
            raise explained(endpoint, error)[0] from None

    def call(self, method: str, request: Message) -> Any:
        """Call the best endpoint, then the others, or the leader that one names. Raises CallFailed."""
        deadline = monotonic() + self._timeout_seconds
        waiting = deque(dict.fromkeys([self.best_endpoint(method), *self._endpoints]))
        problem = CallFailed("no endpoint")
        is_open = False
        leaderless_s: float | None = None
        given = ""  # the last of the endpoints that was asked, to whose cluster a redirect must lead
        unfollowed: CallFailed | None = None
        while (left := deadline - monotonic()) > 0:
            if not waiting:
                sleep(min(PAUSE_SECONDS, left))
                waiting.extend(self._endpoints)
                continue
            endpoint = waiting.popleft()
            # An endpoint may silently drop packets, so only the last one in the queue gets the full timeout.
            seconds = left if not waiting else min(left, PROBE_SECONDS)
            try:
                if endpoint not in self._endpoints:
                    return self._ask_leader(endpoint, given, method, request, seconds)
                given = endpoint
                return self.ask(endpoint, method, request, seconds)
            except CallFailed as failure:
                # Go on, because the address may be right once DNS has caught up.
                unfollowed = unfollowed or failure
            except grpc.RpcError as error:
                problem, elsewhere = explained(endpoint, error)
                is_open = is_open or _may_have_happened(error, problem)
                if elsewhere:
                    waiting.appendleft(elsewhere)
                    leaderless_s = None
                elif not _may_pass(error, problem):
                    raise problem from None
                elif problem.reason == NOT_LEADER:
                    leaderless_s = leaderless_s or monotonic()
                    if monotonic() >= leaderless_s + LEADER_SECONDS:
                        unfollowed = None
                        break
        if unfollowed is not None:
            doubt = "; an attempt got no reply, so check the member list" if is_open else ""
            raise CallFailed(f"{unfollowed}; give --endpoint an address that reaches the leader{doubt}")
        if problem.reason == NOT_LEADER and is_open:
            raise CallFailed(f"{problem}; but an earlier attempt got no reply; check the member list", problem.reason)
        raise problem


def _may_pass(error: Any, problem: CallFailed) -> bool:
    """Return whether a retry, here or at another endpoint, may succeed."""
    if problem.reason in (NOT_LEADER, WrongCluster.reason, "LOADING", "SHUTTING_DOWN", "CHANGE_IN_PROGRESS"):
        return True
    return error.code() in (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED) and not problem.reason


def _may_have_happened(error: Any, problem: CallFailed) -> bool:
    """Return whether a node may have received the call without reporting its outcome."""
    return not problem.reason and "failed to connect" not in (error.details() or "")


def explained(endpoint: str, error: Any) -> tuple[CallFailed, str]:
    """Return the error to show to the operator, and the leader's address if the error is a redirect."""
    status = rpc_status.from_call(error)
    for detail in status.details if status is not None else ():
        if detail.Is(error_details_pb2.ErrorInfo.DESCRIPTOR):
            info = error_details_pb2.ErrorInfo()
            detail.Unpack(info)
            elsewhere = str(info.metadata.get("leader_grpc_address", "")) if info.reason == NOT_LEADER else ""
            return CallFailed(f"{endpoint}: {error.details()}", str(info.reason)), elsewhere
    if error.code() is grpc.StatusCode.DEADLINE_EXCEEDED:
        return CallFailed(f"{endpoint}: timed out"), ""
    if error.code() is grpc.StatusCode.UNIMPLEMENTED:
        return CallFailed(f"{endpoint}: {NO_SUCH_CALL}"), ""
    if error.code() is grpc.StatusCode.UNAVAILABLE:
        if "Connection refused" in (error.details() or ""):
            return CallFailed(f"no node at {endpoint} (connection refused)"), ""
        return CallFailed(f"{endpoint}: cannot be reached ({_first_line(error.details())})"), ""
    return CallFailed(f"{endpoint}: {error.code().name}: {_first_line(error.details())}"), ""


def _first_line(text: str | None) -> str:
    return (text or "").partition("\n")[0]
