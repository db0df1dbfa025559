"""The gRPC server on the peer port: the compiled one (replication/http2), or that of grpc.aio.

Guarantees: an address in use raises OSError before anything is served, even if another Redan process holds it. With TLS
every caller must present a certificate from the nodes' CA. Concurrent calls, message sizes and pings are bounded
(`PeerOptions`).
Leaves to the caller: the handlers (replication/peer_servicer), and starting the server before the data directory is
read, since nodes that start together query each other.
Reference: gRPC core, grpc_types.h (channel arguments).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

import grpc

from replication.http2.server import Server
from replication.peer_channel import PeerOptions, server_arguments, server_credentials
from replication.peer_pems import PeerTls
from replication.peer_servicer import SERVICE, PeerServicer

STOP_SECONDS: Final = 0.5
"""The grace period for running calls at shutdown. Streams are cancelled first."""


def open_port(add: Callable[[str], int], addresses: Sequence[str], port: int = 0) -> int:
    """Add addresses (host:port) to a server of gRPC, all with one port, and return it. Raise OSError.

    ``port`` stands for a port of 0 in them.
    """
    for address in addresses:
        host, _, given = address.rpartition(":")
        try:
            port = add(f"{host}:{int(given) or port}")
        except RuntimeError as error:
            raise OSError(f"cannot listen on {address}: {error}") from error
    return port


def _add_secure_port(server: grpc.aio.Server, unused: list[grpc.ServerCredentials], address: str) -> int:
    return server.add_secure_port(address, unused.pop())


class PeerServer:
    """The server of one node."""

    def __init__(self, address: str, servicer: PeerServicer, options: PeerOptions, tls: PeerTls | None = None) -> None:
        # address: host:port; port 0 lets the system choose.
        self.address = address
        """The listening address, with the actual port once the server has started."""
        self._servicer = servicer
        self._options = options
        self._tls = tls
        self._server: Server | grpc.aio.Server | None = None

    async def start(self, addresses: Sequence[str] = ()) -> None:
        """Bind and serve. Raise OSError if an address is unavailable or a certificate is unreadable.

        ``addresses`` are the resolved addresses of ``address``, if that is a host name or a list.
        """
        start = self._start_compiled if self._options.is_compiled else self._start_grpc_aio
        self._server, port = await start(addresses or [self.address])
        self.address = f"{self.address.rpartition(':')[0]}:{port}"

    async def _start_compiled(self, addresses: Sequence[str]) -> tuple[Server, int]:
        methods = {f"/{SERVICE}/{name}": method for name, method in self._servicer.methods().items()}
        server = Server(methods, self._options, self._tls)
        return server, await server.start(addresses)

    async def _start_grpc_aio(self, addresses: Sequence[str]) -> tuple[grpc.aio.Server, int]:
        options, tls = self._options, self._tls
        credentials = None if tls is None else [await asyncio.to_thread(server_credentials, tls) for _ in addresses]
        server = grpc.aio.server(options=server_arguments(options), maximum_concurrent_rpcs=options.calls_max)
        handlers: dict[str, grpc.RpcMethodHandler[bytes, bytes]] = {
            name: grpc.stream_stream_rpc_method_handler(method) for name, method in self._servicer.methods().items()
        }
        server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler(SERVICE, handlers),))
        add = server.add_insecure_port if credentials is None else partial(_add_secure_port, server, credentials)
        port = open_port(add, addresses)
        await server.start()
        return server, port

    async def stop(self) -> None:
        """End every call and close; may be called twice, and without a start."""
        server, self._server = self._server, None
        if server is not None:
            self._servicer.stop()
            await server.stop(STOP_SECONDS)
