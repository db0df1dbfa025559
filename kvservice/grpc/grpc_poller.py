"""What gRPC's core is told: to wait with the poller of its completion queue, to log nothing, and who knows names.

The default instead of that poller, the event engine, reads with threads of its own, which wake the thread of the
completion queue, which wakes the event loop. Without it there is one thread to wake. Measured here, ping-pong of 100
bytes on a stream between two processes: 215 us and 300 us of processor with the poller, 395 and 475 with the engine;
three nodes, 50 clients: SET at pipeline 16 13 % faster, GET without pipelining 5 to 15 %.

It logs nothing: its lines, one or more for each handshake that fails, are no JSON and say what is in our own log
(``peer_unreachable``), once for each reason.

Names are looked up as the system does it, /etc/hosts first. gRPC's own resolver waits for a DNS server also where the
name stands there, so nodes would not find each other while that server does not answer.

Guarantees: what the environment says itself stays. gRPC prints ``Unknown experiment`` should it drop the choice
(tests/kvservice/grpc/test_grpc_poller.py sees that first).
Leaves to the caller: to call it before gRPC is imported.
Reference: grpc/doc/environment_variables.md; grpc/src/core/lib/experiments/experiments.yaml.
"""

from __future__ import annotations

from collections.abc import MutableMapping
from typing import Final

VARIABLE: Final = "GRPC_EXPERIMENTS"
WITHOUT_ENGINE: Final = "-event_engine_client,-event_engine_listener"
VERBOSITY_VARIABLE: Final = "GRPC_VERBOSITY"
SILENT: Final = "NONE"


RESOLVER_VARIABLE: Final = "GRPC_DNS_RESOLVER"
OF_THE_SYSTEM: Final = "native"


def prefer_system_names(environ: MutableMapping[str, str]) -> None:
    """Have gRPC look names up as every other program on this machine."""
    environ.setdefault(RESOLVER_VARIABLE, OF_THE_SYSTEM)


def prefer_poller(environ: MutableMapping[str, str]) -> None:
    """Have gRPC do without its event engine in this process."""
    environ.setdefault(VARIABLE, WITHOUT_ENGINE)


def keep_quiet(environ: MutableMapping[str, str]) -> None:
    """Have gRPC's core write nothing to standard error of this process."""
    environ.setdefault(VERBOSITY_VARIABLE, SILENT)
