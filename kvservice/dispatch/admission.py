"""Whether a command may run, decided once, in one place and one order, before anything is proposed.

Order (as in Redis's processCommand): known → arity → authentication → rights of the user → state of the node →
feature level → key sizes → memory.

Guarantees: what is refused here was not applied. Texts are those of Redis.
Reference: Redis ``server.c``, processCommand.
"""

from __future__ import annotations

from typing import Final

from kvservice.commands.base.lookup import raw_of
from kvservice.errors import NewerVersionNeeded, NoAuthentication, RedanError, RequestError
from kvservice.keyspace.database import TimestampNeeded
from kvservice.protocol.limits import CLUSTER_VALUE_BYTES_MAX
from kvservice.protocol.reply import Reply
from kvservice.protocol.session import Session
from kvservice.protocol.table import Args, CommandSpec
from kvservice.state_machine.machine import Machine

CARRIED_BYTES_MAX: Final = CLUSTER_VALUE_BYTES_MAX + 1024 * 1024
"""Longest command in a cluster: the longest value, with room for its key and options."""
ALONE_BYTES_MAX: Final = 960 * 1024 * 1024
"""Longest command of a node that is the only voter: one that joins later gets it in a message, of 1 GiB at most."""

QUEUED_BYTES_MAX: Final = 256 * 1024 * 1024
"""Writes are refused while more than this waits for the disk: two seconds of a disk that writes 128 MB/s."""


def _given(_context: object, args: list[Reply]) -> Reply:
    return args[0]


OF_SUBSCRIBERS: Final = frozenset(
    ["subscribe", "unsubscribe", "psubscribe", "punsubscribe", "ssubscribe", "sunsubscribe", "ping", "quit", "reset"]
)
"""What a subscriber in RESP2 may ask."""
ANSWERED: Final = CommandSpec("answered", _given, 1, frozenset({"fast"}))  # type: ignore[arg-type]
"""Row that stands in for a command whose reply is known when it is admitted, so that it is answered in order."""


def answered(reply: Reply) -> Args:
    """Return the one argument of ANSWERED."""
    return [reply]  # type: ignore[list-item]


def length_of(machine: Machine, now_ms: int, db: int, key: bytes) -> int:
    """Return how many bytes the string at a key has, without what is not applied yet; 0 if there is none."""
    machine.begin_read(now_ms)
    try:
        return len(raw_of(machine.databases[db].get(key)))
    except TimestampNeeded:
        return 0


def ping_of_subscriber(args: Args) -> Reply:
    """Return what PING answers a subscriber in RESP2, whose replies look like messages."""
    return [b"pong", args[1] if len(args) > 1 else b""]


def too_long(spec: CommandSpec, args: Args, *, is_alone: bool) -> RequestError | None:
    """Return why a command cannot travel between nodes, or None; ``is_alone``: no other node has to have it now."""
    name = spec.name if spec.counts_as is None else spec.counts_as.name
    size = sum(map(len, args))
    allowed = ALONE_BYTES_MAX if is_alone else CARRIED_BYTES_MAX
    if size <= allowed:
        return None
    nodes = "one node" if is_alone else "a cluster"
    return RequestError(f"'{name}' is {size} bytes long, and {nodes} takes commands of at most {allowed} bytes")


def refusal(
    spec: CommandSpec, args: Args, session: Session, node_refusal: RedanError | None, key_bytes_max: int, level: int
) -> RedanError | None:
    """Return why a known command may not run, or None; memory is checked by the service.

    ``level`` is the feature level of the cluster.
    """
    count = len(args)
    if count < spec.arity_min or count > spec.arity_max:
        return spec.arity_error()
    if not session.authenticated and "no_auth" not in spec.flags:
        return NoAuthentication()
    if session.forbids is not None and (forbidden := session.forbids(spec, args)) is not None:
        return forbidden
    if node_refusal is not None and not {"loading", "no_auth", "allow_busy"} & spec.flags:
        return node_refusal
    if session.is_confined and spec.name not in OF_SUBSCRIBERS:
        return RequestError(
            f"Can't execute '{spec.name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in "
            "this context"
        )
    if session.is_monitor and spec.needs_leader:
        return RequestError("Replica can't interact with the keyspace")
    if spec.level > level or (spec.find_level is not None and spec.find_level(args) > level):
        # A node that starts may still reach it before it serves.
        return node_refusal or NewerVersionNeeded(
            f"'{spec.name}' needs every member of the cluster to run a newer version; it works once the last is renewed"
        )
    keys = spec.keys_of(args)
    if keys and max(map(len, keys)) > key_bytes_max:
        length = next(len(key) for key in keys if len(key) > key_bytes_max)
        return RequestError(f"key is {length} bytes long, allowed are 0..{key_bytes_max} (key-bytes-max)")
    return None
