"""The gRPC server of the peer plane, for other nodes only.

Guarantees: an address that is taken is an OSError before anything is served, also when the process that has it is one
of ours. With TLS every caller has to show a certificate of the nodes' authority. Calls at one time, sizes of messages
and pings are bounded (`PeerOptions`).
Leaves to the caller: what is answered (replication/peer_servicer); start it before the directory is looked at: nodes
that start together ask each other who they are.
Reference: gRPC core, grpc_types.h (channel arguments).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

import grpc

from replication.peer_channel import PeerOptions, server_arguments, server_credentials
from replication.peer_pems import PeerTls
from replication.peer_servicer import PeerServicer

STOP_SECONDS: Final = 0.5
"""What calls get to end by themselves; streams are told first."""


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
        """Where it listens; the port is the true one once it has started."""
        self._servicer = servicer
        self._options = options
        self._tls = tls
        self._server: grpc.aio.Server | None = None

    async def start(self, addresses: Sequence[str] = ()) -> None:
        """Bind and serve. Raise OSError when an address cannot be had, or a certificate cannot be read.

        ``addresses`` are those behind ``address``, if that is a name or has several.
        """
        options, tls = self._options, self._tls
        addresses = addresses or [self.address]
        credentials = None if tls is None else [await asyncio.to_thread(server_credentials, tls) for _ in addresses]
        server = grpc.aio.server(options=server_arguments(options), maximum_concurrent_rpcs=options.rpcs_max)
        server.add_generic_rpc_handlers((self._servicer.handler(),))
        add = server.add_insecure_port if credentials is None else partial(_add_secure_port, server, credentials)
        port = open_port(add, addresses)
        await server.start()
        self._server = server
        self.address = f"{self.address.rpartition(':')[0]}:{port}"

    async def stop(self) -> None:
        """End every call and close; may be called twice, and without a start."""
        server, self._server = self._server, None
        if server is not None:
            self._servicer.stop()
            await server.stop(STOP_SECONDS)
