"""The gRPC server for clients: key-value, cluster, shards, backup, migration, repair, health and reflection.

It runs on the compiled front (grpc/front_server), or on grpc.aio if the front is not built or is off. A grpc.aio server
accepts only one call or new stream per event-loop iteration, and an iteration of a busy node runs thousands of
commands, so several servers share the port. On three nodes with one connection per client, 50 clients make 1,250 unary
Sets per second with one server, 2,450 with 8, 3,150 with 32 and 3,200 with 64. Of 1,000 streams opened at once, one
server leaves 480 unanswered after 18 s, and 8 servers none.

Guarantees: an address in use raises OSError before anything is served, even if another Redan process has it. Clients
that ping every ten seconds stay connected. Connections have no maximum age, which would cut Pipeline streams. At
shutdown, no call that may have been applied ends as UNAVAILABLE. Health checks and reflection need no password: load
balancers have none, and neither reveals data. grpc/unauthenticated limits them.
Leaves to the caller: the definition of readiness, and stopping dispatch before the server.
Reference: gRPC core, grpc_types.h (channel arguments).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from functools import cache, partial
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final

import grpc
from google.protobuf import descriptor_pb2, descriptor_pool, text_format
from google.protobuf.descriptor import ServiceDescriptor
from grpc_health.v1 import health_pb2, health_pb2_grpc  # type: ignore[import-untyped]
from grpc_reflection.v1alpha import reflection, reflection_pb2  # type: ignore[import-untyped]

from kvservice.backup.own_snapshot import OwnData
from kvservice.cluster.members import Members
from kvservice.dispatch.connections import Connections
from kvservice.dispatch.execution.divergence import Divergence
from kvservice.dispatch.internal_client import InternalClient
from kvservice.dispatch.limits.backpressure import Backpressure
from kvservice.dispatch.limits.throttle import Throttle
from kvservice.dispatch.router import Router
from kvservice.dispatch.status import ReplicaStatus, Timers, UniqueIds
from kvservice.errors import Overloaded
from kvservice.grpc import migration, repair, shards
from kvservice.grpc.audited_methods import with_audit
from kvservice.grpc.backend import Backend, Declared
from kvservice.grpc.backup import BackupService
from kvservice.grpc.calls import Gate, bidirectional, server_streaming, unary
from kvservice.grpc.change_feed import ChangeFeedService
from kvservice.grpc.cluster import ClusterService
from kvservice.grpc.compare_and_swap import CompareAndSwap
from kvservice.grpc.convert import UNREAD
from kvservice.grpc.fast_path import FastPath
from kvservice.grpc.front_context import ending_of
from kvservice.grpc.front_server import FrontServer, as_server
from kvservice.grpc.hash_expiry import HashExpiryCalls
from kvservice.grpc.hashes import HashCalls
from kvservice.grpc.health import HealthService, NodeHealth
from kvservice.grpc.kv import KeyValueService
from kvservice.grpc.leases import LeaseCalls
from kvservice.grpc.lists import ListCalls
from kvservice.grpc.locks import LockCalls
from kvservice.grpc.ranges import RangeCalls
from kvservice.grpc.request_memory import RequestMemory
from kvservice.grpc.sets import SetCalls
from kvservice.grpc.sorted_sets import SortedSetCalls
from kvservice.grpc.steps import Declaration
from kvservice.grpc.unauthenticated import CALLS_MAX, UnauthenticatedCalls
from kvservice.grpc.unsent import UnsentAnswers
from kvservice.node.this_node import ThisNode
from kvservice.observability.logs import Event, Log
from kvservice.protocol.reply import Pending
from kvservice.settings.config import Config
from kvservice.settings.values import HostPort
from kvservice.sockets.listening import bound, grpc_addresses
from kvservice.sockets.open_files import grpc_connections_max
from kvservice.state_machine.machine import Machine
from redan.backup.v1 import backup_pb2
from redan.cluster.v1 import cluster_pb2
from redan.kv.v1 import kv_pb2
from replication.http2.libraries import HAS_HTTP2
from replication.peer_channel import METADATA_BYTES_MAX
from replication.peer_server import open_port

if TYPE_CHECKING:
    from kvservice.health.monitor import Vitals

SERVERS: Final = 32
"""The number of grpc.aio servers that share the port; the kernel spreads connections over them."""
CONNECTIONS_A_SERVER: Final = 32
"""The minimum connection limit per server. The spread is uneven, so a low open-file limit means fewer servers."""
HANDSHAKE_MS: Final = 20_000
"""A client that connects and sends nothing is disconnected after this time."""
STREAMS_MAX: Final = 1000
"""Calls on one connection to grpc.aio, as in grpc/front.pyx. A client's library queues the others."""
IDLE_MS: Final = 300_000
"""grpc.aio closes a connection that has had no call for this long, because it cannot tell which ones have
authenticated. A client's library connects again at its next call."""
STOP_SECONDS: Final = 2.0
"""The grace period for running calls at shutdown."""
KEY_VALUE: Final = kv_pb2.DESCRIPTOR.services_by_name["KVService"]
REFLECTION_V1: Final = "grpc.reflection.v1.ServerReflection"

log = Log("grpc")


def options(config: Config, connections_max: int) -> list[tuple[str, int]]:
    """Return the options of a grpc.aio server."""
    return [
        ("grpc.so_reuseport", 1),
        ("grpc.max_receive_message_length", config.grpc_max_message_bytes),
        # The reply to a write is sent however long it is.
        ("grpc.max_send_message_length", -1),
        ("grpc.max_allowed_incoming_connections", connections_max),
        ("grpc.server_handshake_timeout_ms", HANDSHAKE_MS),
        ("grpc.max_connection_idle_ms", IDLE_MS),
        ("grpc.max_concurrent_streams", STREAMS_MAX),
        ("grpc.absolute_max_metadata_size", METADATA_BYTES_MAX),
        # Otherwise the window of every stream grows to megabytes, which arrive before the node asks for them.
        ("grpc.http2.bdp_probe", 0),
        ("grpc.keepalive_time_ms", 60_000),
        ("grpc.keepalive_timeout_ms", 20_000),
        # This is the real timeout of a ping. Without it a ping waits a minute, whatever keepalive_timeout_ms says.
        ("grpc.http2.ping_timeout_ms", 20_000),
        ("grpc.keepalive_permit_without_calls", 1),
        # Clients often ping every 10 to 30 s; the default of 5 minutes answers that with GOAWAY too_many_pings.
        ("grpc.http2.min_ping_interval_without_data_ms", 5_000),
    ]


class ApiServer:
    """The server and its services."""

    def __init__(
        self,
        machine: Machine,
        this_node: ThisNode,
        status: ReplicaStatus,
        ids: UniqueIds,
        timers: Timers,
        client: InternalClient,
        router: Router,
        throttle: Throttle,
        backpressure: Backpressure,
        divergence: Divergence,
        connections: Connections,
        catch_up: Callable[[], Pending],
        health: NodeHealth,
        members: Members,
        vitals: Vitals | None = None,
    ) -> None:
        self._config = this_node.config
        self._machine = machine
        self._this_node = this_node
        self._status = status
        self._ids = ids
        self._timers = timers
        self._client = client
        self._backpressure = backpressure
        self._divergence = divergence
        self._connections = connections
        self.address: HostPort = this_node.config.grpc_addr
        """The listening address. After ``start`` it has the port that was actually bound."""
        self.tls_address: HostPort | None = None
        """The TLS listening address, set by ``start``."""
        unsent = UnsentAnswers(this_node.config, this_node.buffers, this_node.replies)
        self.gate = Gate(this_node.config, this_node.permissions, catch_up, unsent, _log_defect)
        """Counts of calls, by method."""
        self.gate.cluster_id = lambda: members.cluster_id
        self.gate.requests = RequestMemory(
            this_node.budget,
            backpressure,
            lambda: machine.is_paused or throttle.rate > 0,
        )
        self.unauthenticated = UnauthenticatedCalls(
            this_node.config, this_node.permissions, this_node.budget, router, catch_up, self.gate
        )
        self._node_health = health
        self._health = HealthService(health, lambda: status.node.is_leader)
        self._members = members
        self._vitals = vitals
        self._servers: list[grpc.aio.Server | FrontServer] = []
        self._backend: Backend | None = None
        self._declared: list[Declared] = []
        self._fast_path: FastPath | None = None
        status.on_removed.append(self._removed)
        status.on_cut_off.append(self._ask_clients_to_reconnect)

    async def start(self) -> None:
        """Bind and serve. Raise OSError if the address cannot be bound."""
        config = self._config
        loop = asyncio.get_running_loop()
        backend = self._backend = Backend(
            self._machine,
            self._this_node,
            self._status,
            self._ids,
            self._timers,
            self._connections,
            self._members,
            self.gate.unsent,
            loop,
        )
        self.gate.open_call = backend.open_call
        key_value = KeyValueService(backend, self.gate, loop)
        self._declared = _declared_calls(key_value, backend)
        change_feed = ChangeFeedService(self._status, self._client, self._divergence, backend, loop)
        cluster = ClusterService(
            self._config,
            self._machine,
            self._this_node,
            self._status,
            self._divergence,
            self._node_health,
            self._members,
            self._vitals,
        )

        def register(server: grpc.aio.Server) -> None:
            self._register_all(server, backend, key_value, change_feed, cluster)

        served_by = self._this_node.grpc_server = "compiled" if config.grpc_front and HAS_HTTP2 else "grpc.aio"
        if served_by == "grpc.aio":
            _check_certificates_are_read(config)
        port = await (self._start_front(register) if served_by == "compiled" else self._start_servers(register))
        self.address = config.grpc_addr._replace(port=port)
        log.info(Event.LISTENING, plane="grpc", address=str(self.address), server=served_by)
        tls = self._this_node.client_tls
        if config.grpc_tls_addr is not None and tls is not None:

            def opener(server: grpc.aio.Server) -> Callable[[str], int]:
                return lambda address: server.add_secure_port(address, tls.credentials())

            if isinstance(front := self._servers[0], FrontServer):
                listeners = await bound("grpc_tls_addr", config.grpc_tls_addr)
                front.start_tls(listeners, tls)
                port = listeners[0].getsockname()[1]
            else:
                port = await self._start_servers(register, "grpc_tls_addr", opener)
            self.tls_address = config.grpc_tls_addr._replace(port=port)
            log.info(Event.LISTENING, plane="grpc_tls", address=str(self.tls_address))

    async def _start_front(self, register: Callable[[grpc.aio.Server], None]) -> int:
        """Start the compiled front and return its port."""
        listeners = await bound("grpc_addr", self._config.grpc_addr)
        server = FrontServer(grpc_connections_max(), self.unauthenticated)
        register(as_server(server))
        assert self._backend is not None
        self._fast_path = FastPath(
            server,
            self._backend,
            self.gate,
            self._declared,
            self._ids,
            self._timers,
            self._connections,
            asyncio.get_running_loop(),
        )
        server.take_fast_path, server.end_batches = self._fast_path.take, self._fast_path.batches.end_all
        server.front.hold = self._this_node.replies.hold
        server.front.may_read, server.front.on_resumed = self.gate.requests.may_read, self.gate.requests.expect
        server.front.on_ended = self._backpressure.forget
        self._limit(server)
        self._this_node.on_config_changed.append(lambda _fields: self._limit(server))
        self._this_node.on_config_changed.append(lambda _fields: server.front.forget_credentials())
        self._this_node.permissions.on_revision[server.front.forget_credentials] = None
        server.start(listeners)
        self._servers.append(server)
        return int(listeners[0].getsockname()[1])

    def _limit(self, server: FrontServer) -> None:
        """Configure the front's limits on incomplete requests and unsent responses."""
        config, front = self._config, server.front
        front.message_bytes_max = config.grpc_max_message_bytes
        front.request_bytes_max = self._this_node.budget.request_bytes_max
        front.requests_max = config.maxclients
        front.overloaded = ending_of(Overloaded("too much is on its way already (maxclients, query-buffer-bytes-max)"))
        front.unsent_bytes_max = config.output_buffer_bytes_max
        front.unread = ending_of(Overloaded(UNREAD))

    async def _start_servers(
        self,
        register: Callable[[grpc.aio.Server], None],
        setting: str = "grpc_addr",
        opens: Callable[[grpc.aio.Server], Callable[[str], int]] = attrgetter("add_insecure_port"),
    ) -> int:
        """Start grpc.aio servers on the address in ``setting`` and return the port."""
        config = self._config
        address: HostPort = getattr(config, setting)
        addresses = await grpc_addresses(setting, address)
        # The plaintext port and the TLS port share the open-file limit.
        connections_max = max(1, grpc_connections_max() // (1 if config.grpc_tls_addr is None else 2))
        servers = min(SERVERS, max(1, connections_max // CONNECTIONS_A_SERVER))
        port = address.port
        for _ in range(servers):
            server = grpc.aio.server(
                options=options(config, connections_max // servers),
                interceptors=[self.unauthenticated],
                # The Gate and the three quotas have better errors. Beyond them, this leaves maxclients for the calls
                # that they do not see: those whose request is incomplete, or whose status is unread.
                maximum_concurrent_rpcs=4 * config.maxclients + CALLS_MAX,
            )
            register(server)
            port = open_port(opens(server), addresses, port)
            await server.start()
            self._servers.append(server)
        return port

    def _register_all(
        self,
        server: grpc.aio.Server,
        backend: Backend,
        key_value: KeyValueService,
        change_feed: ChangeFeedService,
        cluster: ClusterService,
    ) -> None:
        names = [
            _register(
                server,
                KEY_VALUE,
                _key_value_calls(self.gate, self._declared, key_value, change_feed, backend),
            ),
            _register(
                server,
                cluster_pb2.DESCRIPTOR.services_by_name["ClusterService"],
                _cluster_calls(self.gate, cluster, backend),
            ),
            _register(
                server,
                backup_pb2.DESCRIPTOR.services_by_name["BackupService"],
                _backup_calls(
                    self.gate, BackupService(backend, OwnData(self._this_node, self._status, self._divergence)), backend
                ),
            ),
            _register(server, migration.SERVICE, migration.migration_calls(self.gate, backend)),
            _register(server, repair.SERVICE, repair.repair_calls(self._status, self.gate, backend, self._vitals)),
            _register(server, shards.SERVICE, shards.shard_calls(self._status, self._client, self.gate, backend)),
        ]
        health_pb2_grpc.add_HealthServicer_to_server(self._health, server)
        names.append(health_pb2.DESCRIPTOR.services_by_name["Health"].full_name)
        if self._config.grpc_reflection:
            _register_reflection(server, names)

    def _removed(self, _is_repeated: bool) -> None:
        self._ask_clients_to_reconnect()
        self._end_calls()

    def _end_calls(self) -> None:
        if self._backend is not None:
            self._backend.end_all()
        if self._fast_path is not None:
            self._fast_path.batches.end_all()

    def _ask_clients_to_reconnect(self) -> None:
        """Let a load balancer choose a node again; running calls go on. grpc.aio cannot do this."""
        for server in self._servers:
            if isinstance(server, FrontServer):
                server.front.announce_stop()

    async def stop(self) -> None:
        """End every call and close; may be called twice, and without a start."""
        servers, self._servers = self._servers, []
        if not servers:
            return
        self._health.stop()
        stopped = asyncio.gather(*(server.stop(STOP_SECONDS) for server in servers))
        self._end_calls()
        await stopped


def _declared_calls(service: KeyValueService, backend: Backend) -> list[Declared]:
    """Return the unary methods of KVService."""
    hash_expiry = HashExpiryCalls(backend)
    hashes, lists, sets, sorted_sets = (
        HashCalls(backend),
        ListCalls(backend),
        SetCalls(backend),
        SortedSetCalls(backend),
    )
    ranges = RangeCalls(backend)
    leases, locks = LeaseCalls(backend), LockCalls(backend)
    calls: dict[str, Declaration] = {
        "Get": service.get,
        "Set": service.set,
        "Delete": service.delete,
        "Exists": service.exists,
        "Expire": service.expire,
        "Ttl": service.ttl,
        "Increment": service.increment,
        "MultiGet": service.multi_get,
        "MultiSet": service.multi_set,
        "Scan": service.scan,
        "HashSet": hashes.set,
        "HashGet": hashes.get,
        "HashGetAll": hashes.get_all,
        "HashDelete": hashes.delete,
        "HashIncrement": hashes.increment,
        "HashScan": hashes.scan,
        "HashExpire": hash_expiry.expire,
        "HashTtl": hash_expiry.ttl,
        "HashSetWithExpiry": hash_expiry.set_with_expiry,
        "HashGetAndExpire": hash_expiry.get_and_expire,
        "HashGetAndDelete": hash_expiry.get_and_delete,
        "ListPush": lists.push,
        "ListPop": lists.pop,
        "ListMove": lists.move,
        "ListRange": lists.range,
        "ListLength": lists.length,
        "ListTrim": lists.trim,
        "SetAdd": sets.add,
        "SetRemove": sets.remove,
        "SetContains": sets.contains,
        "SetMembers": sets.members,
        "SetScan": sets.scan,
        "SetPop": sets.pop,
        "SetCombine": sets.combine,
        "SortedSetAdd": sorted_sets.add,
        "SortedSetIncrement": sorted_sets.increment,
        "SortedSetRemove": sorted_sets.remove,
        "SortedSetScore": sorted_sets.score,
        "SortedSetRank": sorted_sets.rank,
        "SortedSetRange": sorted_sets.range,
        "SortedSetCount": sorted_sets.count,
        "SortedSetPop": sorted_sets.pop,
        "LeaseGrant": leases.grant,
        "LeaseKeepAlive": leases.keep_alive,
        "LeaseRevoke": leases.revoke,
        "LeaseGet": leases.get,
        "LeaseList": leases.list,
        "Lock": locks.lock,
        "Unlock": locks.unlock,
        "LockGet": locks.get,
        "Execute": service.execute,
        "Txn": service.txn,
        "CompareAndSwap": CompareAndSwap(backend),
        "Range": ranges.range,
        "DeleteRange": ranges.delete_range,
    }
    return [Declared(KEY_VALUE.methods_by_name[name], steps) for name, steps in calls.items()]


def _key_value_calls(
    gate: Gate, declared: list[Declared], service: KeyValueService, change_feed: ChangeFeedService, backend: Backend
) -> Mapping[str, Any]:
    """Return a handler factory for each method of KVService."""
    handlers: dict[str, Any] = {
        each.method.name: partial(unary, gate, call=partial(backend.serve, each)) for each in declared
    }
    handlers["ScanStream"] = lambda method: server_streaming(gate, method, service.scan_stream)
    handlers["Watch"] = lambda method: server_streaming(gate, method, change_feed.watch)
    handlers["Pipeline"] = lambda method: bidirectional(gate, method, service.pipeline)
    return handlers


def _cluster_calls(gate: Gate, service: ClusterService, backend: Backend) -> Mapping[str, Any]:
    """Return a handler factory for each method of ClusterService."""
    calls = {
        "Status": service.status,
        "ListMembers": service.list_members,
        "AddMember": service.add_member,
        "PromoteMember": service.promote_member,
        "RemoveMember": service.remove_member,
        "TransferLeadership": service.transfer_leadership,
        "TakeSnapshot": service.take_snapshot,
    }
    return {
        name: lambda method, call=call: unary(
            gate, method, backend.guarded(method.name, with_audit(backend, method.name, call))
        )
        for name, call in calls.items()
    }


def _backup_calls(gate: Gate, service: BackupService, backend: Backend) -> Mapping[str, Any]:
    """Return a handler factory for each method of BackupService."""
    return {
        "BeginBackup": lambda method: unary(gate, method, service.begin_backup),
        "ReadSnapshot": lambda method: server_streaming(gate, method, service.read_snapshot),
        "ReadLog": lambda method: server_streaming(gate, method, service.read_log),
        "RecordBackup": lambda method: unary(gate, method, service.record_backup),
        "ReadShards": lambda method: unary(gate, method, backend.guarded(method.name, service.read_shards)),
        "AdoptPlan": lambda method: unary(gate, method, with_audit(backend, method.name, service.adopt_plan)),
    }


def _register(server: grpc.aio.Server, service: ServiceDescriptor, handlers: Mapping[str, Any]) -> str:
    """Register the methods of a service and return its full name."""
    by_name = {method.name: handlers[method.name](method) for method in service.methods if method.name in handlers}
    server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler(service.full_name, by_name),))
    return service.full_name


@cache
def _describe_reflection_v1() -> None:
    """Register the descriptor of reflection v1, derived from v1alpha. Cached, because it takes 5 ms."""
    v1alpha = descriptor_pb2.FileDescriptorProto()
    reflection_pb2.DESCRIPTOR.CopyToProto(v1alpha)
    described = text_format.MessageToString(v1alpha).replace("v1alpha", "v1")
    v1 = text_format.Parse(described, descriptor_pb2.FileDescriptorProto())
    descriptor_pool.Default().AddSerializedFile(v1.SerializeToString())


class _PoolWithMethods:
    """The default descriptor pool, which does not find a method by its full name, as `grpcurl describe` asks."""

    def __getattr__(self, name: str) -> Any:
        return getattr(descriptor_pool.Default(), name)

    def FindFileContainingSymbol(self, symbol: str) -> Any:  # noqa: N802 - the pool's name
        """Return the descriptor of the file that defines a symbol. Raise KeyError."""
        pool = descriptor_pool.Default()
        try:
            return pool.FindFileContainingSymbol(symbol)
        except KeyError:
            return pool.FindMethodByName(symbol).containing_service.file


def _register_reflection(server: grpc.aio.Server, names: list[str]) -> None:
    """Add reflection under both of its names: v1 has the messages of v1alpha, and new clients ask for v1 only."""
    _describe_reflection_v1()
    servicer = reflection.aio.ReflectionServicer([*names, reflection.SERVICE_NAME, REFLECTION_V1], _PoolWithMethods())
    for name in (reflection.SERVICE_NAME, REFLECTION_V1):
        handler = grpc.stream_stream_rpc_method_handler(
            servicer.ServerReflectionInfo,
            request_deserializer=reflection_pb2.ServerReflectionRequest.FromString,
            response_serializer=reflection_pb2.ServerReflectionResponse.SerializeToString,
        )
        by_name = {"ServerReflectionInfo": handler}
        server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler(name, by_name),))


def _log_defect(method: str, error: BaseException) -> None:
    log.error(Event.COMMAND_DEFECT, command=method, error=repr(error), exc_info=error)


def _check_certificates_are_read(config: Config) -> None:
    """Raise OSError if grpc.aio would treat a client with the certificate of a user as the default user."""
    if config.grpc_tls_addr and config.tls_auth_clients_user == "CN" and config.tls_auth_clients == "optional":
        raise OSError(
            "tls_auth_clients_user needs the certificates of clients, and grpc.aio asks for no optional ones: set "
            "tls_auth_clients to yes, or use the compiled server (grpc_front)"
        )
