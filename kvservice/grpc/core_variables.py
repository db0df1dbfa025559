"""Configures gRPC's C core through environment variables: logging and DNS resolver.

A node uses that core, through grpc.aio, where the compiled transports are not built.

Logging: the core writes one or more non-JSON lines for each failed handshake. Redan logs ``peer_unreachable`` instead,
once per reason.

Resolver: the system resolver consults /etc/hosts first. gRPC's own waits for a DNS server even for names listed there,
so nodes would not find each other during a DNS outage.

Guarantees: variables that are already set are kept.
Leaves to the caller: calling these functions before gRPC is imported.
Reference: grpc/doc/environment_variables.md.
"""

from __future__ import annotations

from collections.abc import MutableMapping
from typing import Final

VERBOSITY_VARIABLE: Final = "GRPC_VERBOSITY"
SILENT: Final = "NONE"
RESOLVER_VARIABLE: Final = "GRPC_DNS_RESOLVER"
OF_THE_SYSTEM: Final = "native"


def prefer_system_names(environ: MutableMapping[str, str]) -> None:
    """Make gRPC use the system's DNS resolver."""
    environ.setdefault(RESOLVER_VARIABLE, OF_THE_SYSTEM)


def keep_quiet(environ: MutableMapping[str, str]) -> None:
    """Stop gRPC's core from logging to standard error."""
    environ.setdefault(VERBOSITY_VARIABLE, SILENT)
