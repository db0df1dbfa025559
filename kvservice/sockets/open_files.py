"""Divides the process's limit of open files among the kinds of connections.

Otherwise clients could use up all descriptors, and the log, unable to open a new segment, would stop the node.

Guarantees: ``RESERVED_FILES`` remain for the log, snapshots, peers and HTTP, however many clients connect. The soft
limit is raised to the hard limit, and never lowered.
Reference: getrlimit(2); redis/src/server.c (adjustOpenFilesLimit).
"""

from __future__ import annotations

from typing import Final

from persistence.portable import raise_open_files_limit

RESERVED_FILES: Final = 512
"""256 connections of other nodes, 64 of HTTP and as many handshakes, some 60 files of an idle node, and the log's."""
GRPC_CONNECTIONS_MAX: Final = 10_000
GRPC_SHARE: Final = 4
"""gRPC clients get a quarter of the remaining descriptors, and Redis clients the rest."""


def clients_within_open_files(clients_max: int) -> int:
    """Return how many Redis clients of ``clients_max`` the limit allows, at least 1."""
    return max(1, min(clients_max, raise_open_files_limit() - RESERVED_FILES - grpc_connections_max()))


def grpc_connections_max() -> int:
    """Return how many connections gRPC clients may have, at least 1."""
    return max(1, min(GRPC_CONNECTIONS_MAX, (raise_open_files_limit() - RESERVED_FILES) // GRPC_SHARE))
