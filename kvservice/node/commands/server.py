"""The commands about the node: snapshots, shutdown, its role, and waiting for replication.

SAVE, BGSAVE and BGREWRITEAOF all take a snapshot, which is what compacts the log. REPLICAOF, FAILOVER and PSYNC belong
to Redis's replication, which Raft replaces. They are refused with a reason, unless they ask for what is already the
case.

Reference: the Redis command pages of the server group; texts of redis-server 7.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from kvservice.commands.base.arguments import SYNTAX_ERROR, integer
from kvservice.commands.base.declare import CommandGroup
from kvservice.errors import NoPermission, RedanError, RequestError
from kvservice.node.cluster_shape import replicas_of
from kvservice.node.ports import ServerCall
from kvservice.node.redis_files import refusal_of_backup
from kvservice.protocol.modules import module_replies
from kvservice.protocol.reply import OK, ErrorReply, Pending, Reply, Status
from kvservice.protocol.session import CONNECTION, Session
from kvservice.protocol.table import Args, KeysAfter, KeySpec, Plane

SHUTDOWN_WORDS: Final = frozenset({b"NOSAVE", b"SAVE", b"NOW", b"FORCE", b"ABORT"})
_SAVING: Final = "admin noscript no_async_loading"
_COPIED: Final = "nodes replicate through the Raft log"
_NO_REPLICAS: Final = (
    "a Redis replica cannot follow Redan; copy the data with `redan export` or `redis-cli --rdb`, and see "
    "docs/guides/migrate.md to follow later writes"
)
_NO_MODULES: Final = "there are no modules; write functions in Lua"

command = CommandGroup("server", plane=Plane.SERVER)


def _take_snapshot(call: ServerCall, what: str, started: Status | None = None) -> Reply | Pending:
    """Start a snapshot unless a file of Redis exists, and answer ``started`` at once, or else the outcome."""
    node, pending = call.node, Pending()

    def start() -> Reply | Pending:
        if node.snapshots.in_progress:
            raise RequestError(f"Background {what} already in progress")
        outcome = node.save()
        return outcome if started is None else started

    def found(files: Mapping[Path, int]) -> None:
        node.fixed_lastsave_s = (node.fixed_lastsave_s or node.snapshots.last_saved_s) if files else 0
        try:
            reply = ErrorReply(refusal_of_backup(files)) if files else start()
        except RedanError as error:
            reply = ErrorReply(error)
        if isinstance(reply, Pending):
            reply.then(pending.resolve)
        else:
            pending.resolve(reply)

    # The console and the HTTP API take their snapshots with these commands too, and are no backup jobs.
    if call.session.kind is not CONNECTION:
        return start()
    node.find_redis_files(found)
    return pending


@command("save", "admin noscript no_async_loading no_multi", since="1.0.0")
def save(call: ServerCall, _args: Args) -> Reply | Pending:
    """Takes a snapshot and waits for it.

    Other commands keep running meanwhile.
    """
    return _take_snapshot(call, "save")


@command("bgsave [SCHEDULE@3.2.2]", _SAVING, since="1.0.0")
def bgsave(call: ServerCall, args: Args) -> Reply | Pending:
    """Starts a snapshot in the background."""
    if len(args) > 2 or (len(args) == 2 and args[1].upper() != b"SCHEDULE"):
        raise RequestError(SYNTAX_ERROR)
    # SCHEDULE waits for a rewrite of the AOF in Redis, never for another save; there is no such rewrite here.
    return _take_snapshot(call, "save", Status(b"Background saving started"))


@command("bgrewriteaof", _SAVING, since="1.0.0")
def bgrewriteaof(call: ServerCall, _args: Args) -> Reply | Pending:
    """Starts a snapshot, after which the log is compacted."""
    return _take_snapshot(call, "append only file rewriting", Status(b"Background append only file rewriting started"))


@command("lastsave", "loading stale fast", since="1.0.0", categories="admin dangerous", tips="nondeterministic_output")
def lastsave(call: ServerCall, _args: Args) -> Reply:
    """Returns the time of the last save."""
    return call.node.fixed_lastsave_s or call.node.snapshots.last_saved_s


@command(
    "shutdown [nosave_save<NOSAVE | SAVE>] [NOW@7.0.0] [FORCE@7.0.0] [ABORT@7.0.0]",
    "admin noscript loading stale no_multi allow_busy", since="1.0.0",
)  # fmt: skip
def shutdown(call: ServerCall, args: Args) -> Reply | Pending:
    """Stops the node.

    No acknowledged write is lost, with or without NOSAVE.
    """
    words = [word.upper() for word in args[1:]]
    if not SHUTDOWN_WORDS.issuperset(words) or {b"NOSAVE", b"SAVE"}.issubset(words):
        raise RequestError(SYNTAX_ERROR)
    if b"ABORT" in words:
        if len(words) > 1:
            raise RequestError(SYNTAX_ERROR)
        raise RequestError("No shutdown in progress.")
    call.node.must_save_at_shutdown = b"SAVE" in words
    call.node.shutdown()
    return Pending()


@command("role", "noscript loading stale fast", since="2.8.12", categories="admin dangerous")
def role(call: ServerCall, _args: Args) -> Reply:
    """Returns the node's role.

    A member answers master unless it is cut off, because each accepts writes. The offset is the position in the log.
    """
    if call.session.is_sentinel:
        return [b"sentinel", [call.node.config.sentinel_master_name.encode()]]
    if not call.node.group.is_master:
        return [b"slave", b"", 0, b"connect", -1]
    replicas: list[Reply] = [
        [endpoint.host.encode(), b"%d" % endpoint.port, b"%d" % offset]
        for endpoint, offset, _ in replicas_of(call.node, call.session)
    ]
    return [b"master", call.node.consensus.applied_index, replicas]


@command(
    "wait numreplicas:integer timeout:integer", "", since="3.0.0", group="generic", categories="connection",
    tips="request_policy:all_shards response_policy:agg_min", asked_of_leader=True,
)  # fmt: skip
def wait(call: ServerCall, args: Args) -> Reply | Pending:
    """Blocks until replicas have the connection's writes."""
    wanted = integer(args[1])
    timeout_ms = wait_timeout_ms(args)
    if len(call.node.group.members()) == 1:
        return 0
    return call.service.wait_for_copies(
        call.session,
        args,
        timeout_ms,
        lambda copies, _is_durable: copies,
        lambda reply: isinstance(reply, int) and reply >= wanted,
    )


@command(
    "waitaof numlocal:integer numreplicas:integer timeout:integer", "", since="7.2.0", group="generic",
    categories="connection", tips="request_policy:all_shards response_policy:agg_min", asked_of_leader=True,
)  # fmt: skip
def waitaof(call: ServerCall, args: Args) -> Reply | Pending:
    """Blocks until the connection's writes are on disk.

    Writes are answered after their sync with ``fsync = always`` only; with the others nobody can tell here.
    """
    local = integer(args[1])
    if not 0 <= local <= 1:
        raise RequestError("value is out of range, value must between 0 and 1")
    if integer(args[2]) < 0:
        raise RequestError("value is out of range, must be positive")
    timeout_ms = wait_timeout_ms(args)
    if call.node.config.fsync != "always":
        return [0, 0]
    if len(call.node.group.members()) == 1:
        return [1, 0]
    wanted = [local, integer(args[2])]
    return call.service.wait_for_copies(
        call.session,
        args,
        timeout_ms,
        lambda copies, is_durable: [int(is_durable), copies],
        lambda reply: isinstance(reply, list) and all(got >= want for got, want in zip(reply, wanted, strict=True)),  # type: ignore[operator]
    )


def wait_timeout_ms(args: Args) -> int:
    """Return the timeout of a WAIT or WAITAOF; 0 means none. Raise RequestError."""
    timeout_ms = integer(args[-1], "timeout is not an integer or out of range")
    if timeout_ms < 0:
        raise RequestError("timeout is negative")
    return timeout_ms


@command(
    "replicaof args<host-port(host port:integer) | no-one(NO ONE)>", "admin noscript stale no_async_loading",
    since="5.0.0",
)  # fmt: skip
def replicaof(_call: ServerCall, args: Args) -> Reply:
    """Accepts NO ONE only."""
    if [word.upper() for word in args[1:]] == [b"NO", b"ONE"]:
        return OK
    raise RequestError(f"{args[0].decode().upper()} is not supported: nodes replicate through the Raft log")


command.add(
    replicaof, "slaveof args<host-port(host port:integer) | no-one(NO ONE)>", "admin noscript stale no_async_loading",
    since="1.0.0", summary="Accepts NO ONE only.",
)  # fmt: skip
command.refuse(
    "failover [TO=target(host port:integer [FORCE])] [ABORT] [TIMEOUT=milliseconds:integer]", "admin noscript stale",
    f"{_COPIED}; `redan ctl transfer` moves the leadership", since="6.2.0",
)  # fmt: skip
command.refuse(
    "psync replicationid offset:integer", "admin noscript no_async_loading no_multi", _NO_REPLICAS, since="2.8.0",
    arity=-3, needs_connection=True,
)  # fmt: skip


@command("replconf", "admin noscript loading stale allow_busy", since="3.0.0", arity=-1, needs_connection=True)
def replconf(call: ServerCall, args: Args) -> Reply:
    """Prepares the connection for the SYNC of `redis-cli --rdb`."""
    words = [word.lower() for word in args[1:]]
    if words == [b"rdb-only", b"1"]:
        call.session.wants_only_rdb = True
    elif words[:1] == [b"rdb-filter-only"]:
        raise RequestError("REPLCONF rdb-filter-only is not supported: use FUNCTION DUMP")
    elif words[:1] != [b"capa"]:
        raise RequestError(f"REPLCONF is not supported: {_NO_REPLICAS}")
    return OK


@command("sync", "admin noscript no_async_loading no_multi", since="1.0.0", needs_connection=True)
def sync(call: ServerCall, _args: Args) -> Pending:
    """Sends an RDB file of all keys and functions, for `redis-cli --rdb`."""
    # A replica whose PSYNC was refused tries SYNC, and would then wait for writes that never come.
    if not call.session.wants_only_rdb:
        raise RequestError(f"SYNC is not supported: {_NO_REPLICAS}")
    if call.session.forbids is not None:
        raise NoPermission("an RDB file holds everything, so it needs a user with the rules +@all ~* &*")
    call.session.add_recheck(_end_restricted_sync)
    return call.node.send_rdb(call.session)


def _end_restricted_sync(session: Session) -> None:
    if session.forbids is not None and session.awaited is not None and session.last_command == "sync":
        session.close(after_replies=False)


def _migrated_keys(args: Args) -> Sequence[bytes]:
    """Return the key of MIGRATE, or the keys after its option KEYS, which requires an empty key."""
    at = 6
    while at < len(args):
        word = args[at].upper()
        if word == b"KEYS":
            return () if args[3] else args[at + 1 :]
        at += 1 + (word == b"AUTH") + 2 * (word == b"AUTH2")
    return args[3:4]


command.refuse(
    "migrate", "write", "nodes do not connect to other servers; use DUMP here, and RESTORE on the other server",
    since="2.6.0", arity=-6, group="generic", categories="keyspace dangerous", tips="nondeterministic_output",
    positions=KeySpec(3, 3), keys="RW access delete, RW access delete incomplete", find_keys=_migrated_keys,
    more_keys=(KeysAfter("KEYS", -2, last=-1),),
)  # fmt: skip


@command(
    "restore-asking key:0 ttl:integer serialized-value [REPLACE@3.0.0] [ABSTTL@5.0.0] [IDLETIME=seconds:integer@5.0.0] "
    "[FREQ=frequency:integer@5.0.0]", "write denyoom asking", since="3.0.0", group="generic",
    categories="keyspace dangerous", keys="OW update", runs_as=b"RESTORE",
)  # fmt: skip
def restore_asking(_call: ServerCall, _args: Args) -> Reply:
    """Same as RESTORE; a Redis Cluster node sends it during MIGRATE.

    Admission and scripts replace the command with RESTORE before it runs.
    """
    raise RequestError("RESTORE-ASKING cannot be used here; use RESTORE")


command.container("module", "Commands about modules.", "LIST\n    Return the built-in modules.", since="4.0.0")


@command("module|list", "admin noscript", since="4.0.0", tips="nondeterministic_output_order")
def module_list(call: ServerCall, _args: Args) -> Reply:
    """Lists the modules of Redis whose commands are built in."""
    return module_replies()


command.refuse("module|load path [arg+]", _SAVING, _NO_MODULES, since="4.0.0")
command.refuse(
    "module|loadex path [CONFIG=configs(name value)++] [ARGS=args(arg)+]", _SAVING, _NO_MODULES, since="7.0.0"
)
command.refuse("module|unload name", _SAVING, _NO_MODULES, since="4.0.0")
