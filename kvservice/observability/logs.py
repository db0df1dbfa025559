"""Structured logging: named events with fields, as text on a terminal and as JSON elsewhere.

Guarantees: every event name is a member of `Event`, and every line has time, level, event, node and component. A line
below the level costs one comparison, and the level can change at run time. Values and secrets never appear: bytes are
shown as their length, fields named like a secret are hidden, and long fields are truncated. Messages from the standard
`logging` module get the same format. A full or closed stream stops nothing. Frequent events are rate-limited and
counted (log_limit).
Leaves to the caller: a non-blocking stream (log_stream); choosing the level (error: an operator must act; warning: may
have to; info: an infrequent change of state; debug: the rest); and never logging per command above debug.
"""

import logging
import sys
import threading
from collections.abc import Callable, Iterator, MutableMapping
from contextlib import contextmanager
from datetime import UTC, datetime
from enum import StrEnum
from io import StringIO
from typing import Any, Final, Self, TextIO

import structlog

from kvservice.observability.log_limit import LINES_MAX, Kind, LeftOut, LogLimit
from kvservice.settings.printable import printable

LEVELS: Final = {"debug": logging.DEBUG, "info": logging.INFO, "warning": logging.WARNING, "error": logging.ERROR}
FIELD_CHARACTERS_MAX: Final = 2000  # a traceback of usual depth; a longer field is cut, so that lines stay bounded
AUDIT_WINDOW_SECONDS: Final = 5.0
"""Short, so that the count of dropped events is in the log soon, and a job that flushes in a loop loses few."""
_HEAD: Final = ("timestamp", "level", "event", "node", "component")
_SECRET_WORDS: Final = ("password", "requirepass", "secret", "token", "auth")


class Event(StrEnum):
    """Names of everything that is logged, with what an operator should know; see docs/reference/metrics.md.

    A name never changes its meaning: alerts match on it.
    """

    meaning: str

    def __new__(cls, name: str, meaning: str) -> Self:
        """Create a member whose value is the event's name."""
        event = str.__new__(cls, name)
        event._value_ = name
        event.meaning = meaning
        return event

    NODE_STARTING = "node_starting", "The process has read its settings and is starting."
    USING_GRPC_AIO = (
        "using_grpc_aio",
        "grpc.aio serves gRPC clients and peers, for this `reason`. It is slower, and has "
        "[weaker limits](../../SECURITY.md#grpc-port) for strangers. `advice` names the packages to install.",
    )
    TIMEOUTS_CONFLICT = "timeouts_conflict", "The configured timeouts weaken a guarantee; `advice` says what to change."
    NODE_READY = "node_ready", "The node is ready to serve clients."
    NODE_STOPPED = "node_stopped", "The process is exiting with this exit code."
    LISTENING = "listening", "A port is open."
    LISTEN_FAILED = (
        "listen_failed",
        "An address is in use, or does not belong to this machine. Exit code 1.",
    )
    ACCEPT_FAILED = "accept_failed", "No file descriptor is left for a new client, which waits until one is free."
    BUFFERS_FULL = (
        "buffers_full",
        "The input and output buffers of all clients together took too much memory. A client with large buffers was "
        "disconnected, or its gRPC calls were ended.",
    )
    CLIENT_TOO_SLOW = (
        "client_too_slow",
        "A client stopped reading with more than `output_buffer_bytes_max` unread, or with `query_buffer_bytes_max` of "
        "commands behind unread replies. It was disconnected, or its gRPC calls were ended.",
    )
    REPLY_FAILED = (
        "reply_failed",
        "A reply or message could not be encoded or sent, for example for lack of memory. The client got an error or "
        "was disconnected.",
    )
    SUBSCRIBER_TOO_SLOW = (
        "subscriber_too_slow",
        "A subscriber exceeded `client-output-buffer-limit` and was disconnected.",
    )
    SETTINGS_CHANGED = "settings_changed", "These settings have changed while the node runs."
    SETTINGS_APPLIED = (
        "settings_applied",
        "The cluster has taken these settings, which had changed since this node's last start.",
    )
    SETTINGS_CONFLICT = (
        "settings_conflict",
        "A size limit from `CONFIG SET` conflicts with this node's other limits, so the node keeps its present one.",
    )
    SETTINGS_RECORD_FAILED = (
        "settings_record_failed",
        "META cannot be written, so the next start may give the cluster this node's changed settings again.",
    )
    MEMORY_LIMIT = (
        "memory_limit",
        "The node fits its [memory budget](limits.md#the-memory-budget) to these `bytes`. `system_bytes` is what its "
        "cgroup and machine allow.",
    )
    MEMORY_LIMIT_CHANGED = (
        "memory_limit_changed",
        "The cgroup's limit has changed, and the budget with it. The `text` names the shares that need a restart.",
    )
    SCRIPT_WRITES_TOO_MUCH = (
        "script_writes_too_much",
        "A script was refused because it wrote more than `script_write_bytes_max`. It had no effect.",
    )
    CERTIFICATE_TAKEN = (
        "certificate_taken",
        "The TLS files for client connections were replaced, and the new ones are in use.",
    )
    AUDIT = (
        "audit",
        "`user` at `address` has deleted in bulk, or changed users, settings, functions, indexes or members, in the "
        "entry `index`. See [the audit trail](../guides/security.md#audit-trail).",
    )
    USERS_LOADED = "users_loaded", "The users in `aclfile` have replaced the cluster's users."
    ADMIN_RESET = "admin_reset", "`redan reset-admin` has given this user a new password and all permissions."
    USERS_NOT_LOADED = "users_not_loaded", "A file of users is unreadable or invalid. The users are unchanged."
    USER_RULES_DAMAGED = (
        "user_rules_damaged",
        "An earlier version stored rules for this user that cannot be parsed. The user keeps only the permissions "
        "that are certain. `ACL SETUSER` repairs it.",
    )
    USERS_NOT_KEPT = (
        "users_not_kept",
        "The file `USERS` cannot be written. The next start uses outdated users until it has read its log.",
    )

    IMPORT_ABANDONED = (
        "import_abandoned",
        "The leader has ended an import of files whose process was silent, so keys expire again. The imported data is "
        "incomplete; repeat the import with `--flush`.",
    )

    DATA_DIRECTORY_OPENED = "data_directory_opened", "The log was opened or created."
    DATA_DIRECTORY_REFUSED = (
        "data_directory_refused",
        "The data directory cannot be used; `error` names the file and the reason. Exit code 3, or 2 if `databases` "
        "is too small for the data.",
    )
    LOG_TAIL_CUT = (
        "log_tail_cut",
        "An incomplete last write was cut from the log. Its bytes are in the file `kept`, unless the disk was full.",
    )
    LOG_SEALED = "log_sealed", "The log was closed cleanly."
    DISK_FAILED = "disk_failed", "A write or sync failed, or the log was deleted. The node exits with code 3."
    SNAPSHOT_MISSING = "snapshot_missing", "Somebody has deleted the newest snapshot, so the node writes another."
    DATA_RESCUED = "data_rescued", "The node lost its log and saved its keys in `directory`. Each start repeats this."
    DISK_FULL = "disk_full", "The node needs all its free space for the next snapshot and for deletes."
    DISK_HAS_ROOM = "disk_has_room", "The disk is no longer full."
    LOG_WAITS_FOR_SPACE = "log_waits_for_space", "The log cannot grow until a snapshot or an operator frees space."
    DAMAGE_FOUND = (
        "damage_found",
        "A snapshot or an old part of the log is damaged, and the node uses other data instead. Run `redan verify`.",
    )
    REPLAY_STARTED = "replay_started", "The node is replaying the log entries after its snapshot."
    REPLAY_PROGRESS = "replay_progress", "The progress of loading a snapshot or replaying the log, once a second."
    REPLAY_FINISHED = "replay_finished", "The data is loaded."
    SNAPSHOT_LOADED = "snapshot_loaded", "The node loaded its newest snapshot."
    SNAPSHOT_STARTED = "snapshot_started", "A snapshot is being written."
    SNAPSHOT_FINISHED = "snapshot_finished", "A snapshot is on disk."
    SNAPSHOT_ABANDONED = "snapshot_abandoned", "A snapshot took too long for a shutdown. The log holds all data."
    SNAPSHOT_FAILED = (
        "snapshot_failed",
        "A snapshot could not be written. The log still holds all data, and the next snapshot is tried when it is due.",
    )
    KEYSPACE_RELOADED = "keyspace_reloaded", "DEBUG RELOAD has replaced the keys with those loaded from disk."
    KEYSPACE_NOT_RELOADED = (
        "keyspace_not_reloaded",
        "DEBUG RELOAD found a difference or could not load, and kept the keys. Please report a difference.",
    )

    CLUSTER_AWAITED = (
        "cluster_awaited",
        "A starting node is waiting for other members. Says for which ones and why, every 5 s.",
    )
    CLUSTER_ENTERED = "cluster_entered", "The node founded a cluster, joined one, or restarted as a member."
    CLUSTER_REFUSED = "cluster_refused", "The settings contradict what other members report. Exit code 2."
    CLUSTER_MISTAKEN = (
        "cluster_mistaken",
        "This node has founded a cluster on an empty directory, but is a member of another. It stops serving.",
    )
    OLD_COPY_FOUND = "old_copy_found", "A member has seen a later state of this data directory. A quarantine begins."
    LOG_CONTRADICTED = (
        "log_contradicted",
        "The leader lacks entries that this node has committed. If the same voters follow it, this node starts anew.",
    )
    VOTE_WITHHELD = "vote_withheld", "This learner has too little memory, so it does not ask to be promoted."
    CUT_OFF = "cut_off", "This node has had no leader, or has been behind it, for seconds. It sends its clients away."
    REMOVED_FROM_CLUSTER = "removed_from_cluster", "This node was removed from the cluster. Stop it."
    QUARANTINE_BEGUN = (
        "quarantine_begun",
        "This node may lack entries that it had acknowledged. It does not vote until it has caught up.",
    )
    FEATURE_LEVEL_AWAITED = (
        "feature_level_awaited",
        "A starting node does not serve, because its cluster's feature level is too low. Says what to do, every 5 s.",
    )
    FEATURE_LEVEL_REACHED = (
        "feature_level_reached",
        "The cluster now uses the features of this level, and refuses versions that do not support it.",
    )
    QUARANTINE_ENDED = "quarantine_ended", "This node has caught up, and its quarantine is over."
    DAMAGE_SET_ASIDE = (
        "damage_set_aside",
        "Files were moved into `damaged/` because some are damaged. They may be the last copy of the data, so keep "
        "them until the node is ready again. Check the disk.",
    )
    LEADER_CHANGED = "leader_changed", "The leader or the term has changed."
    LEADER_UNFIT = (
        "leader_unfit",
        "The leader asks `successor` to take over, because that node is far better; `reason` says why.",
    )
    LEADER_PREFERRED = (
        "leader_preferred",
        "The leader asks `successor` to take over, because that node has a higher `leader_priority`.",
    )
    WRITES_SLOWED = (
        "writes_slowed",
        "The leader slows writes to the speed at which `member`, which a majority needs, applies them.",
    )
    WRITES_STALLED = (
        "writes_stalled",
        "The leader has committed nothing for `seconds`, and refuses writes until it does.",
    )
    LEADERSHIP_HANDED_OVER = (
        "leadership_handed_over",
        "A stopping node asked another one to take over; `leader` is the leader now.",
    )
    MEMBERS_CHANGED = "members_changed", "The new voters and learners."
    PEER_CONNECTED = "peer_connected", "The connection to another node is open."
    PEER_LOST = "peer_lost", "The connection to another node ended; `text` says why."
    PEER_UNREACHABLE = (
        "peer_unreachable",
        "Another node cannot be reached; `text` says why. Logged once for each reason.",
    )
    SNAPSHOT_SENT = (
        "snapshot_sent",
        "This node sent a snapshot to a node that was far behind, or that is being repaired.",
    )
    SNAPSHOT_NOT_SENT = "snapshot_not_sent", "A snapshot transfer failed, and will be retried."
    PEER_PORT_OPEN = (
        "peer_port_open",
        "`cluster_secret_optional` is set with neither a secret nor TLS, so anyone who reaches the peer port can join.",
    )
    PEER_REFUSED = (
        "peer_refused",
        "A caller on the peer port had the wrong cluster id, name or secret. Check whether it is one of your nodes.",
    )
    SHARD_CONNECTED = "shard_connected", "The link to a node of another shard is open."
    SHARD_UNREACHABLE = (
        "shard_unreachable",
        "Several attempts to reach another shard have failed or were refused; `text` says why. They go on.",
    )
    SHARD_PLAN_REFUSED = "shard_plan_refused", "This shard could not copy the plan, or update its addresses in it."
    LEASE_NOT_HONOURED = (
        "lease_not_honoured",
        "Reads use ReadIndex instead of a lease, because this peer's `read_mode` or `election_timeout_ms` differs.",
    )
    SNAPSHOT_RECEIVED = "snapshot_received", "This node was far behind and received a snapshot from the leader."
    TICKS_LATE = (
        "ticks_late",
        "The Raft timer was 100 ms or more late: the machine lacks CPU, the disk stalled, or there is a bug.",
    )
    STATE_DIVERGED = "state_diverged", "A peer holds other data: [divergence](alarms.md#divergence)."
    STATE_AGREES_AGAIN = "state_agrees_again", "A peer that had diverged has the right data again."
    SERVING_STOPPED = "serving_stopped", "This node's data [differs](alarms.md#divergence): it refuses data commands."
    SERVING_RESUMED = "serving_resumed", "This node's data matches the other members' again, and it serves clients."
    REPAIR_STARTED = "repair_started", "This node has requested the state of `source`, to replace its own."
    REPAIR_FINISHED = (
        "repair_finished",
        "This node has loaded the state of `source`. Its old snapshots are in the directory `kept`.",
    )
    REPAIR_FAILED = (
        "repair_failed",
        "A repair was abandoned or will be retried; `error` says why. No data was replaced.",
    )

    TIME_SET_BACK = "time_set_back", "`redan ctl set-time-back` has set the cluster's time to that of the clocks."
    CLOCK_STEPPED = (
        "clock_stepped",
        "The wall clock jumped. Check time synchronization.",
    )

    CLIENTS_LIMITED = (
        "clients_limited",
        "The system allows fewer open files than `maxclients` needs. Raise `ulimit -n`.",
    )
    PROTOCOL_BROKEN = (
        "protocol_broken",
        "A client sent malformed input, or a value longer than `value_bytes_max`. It got an error and was "
        "disconnected.",
    )
    AUTHENTICATION_FAILED = "authentication_failed", "A client at this address gave a wrong password."
    HANDSHAKE_FAILED = "handshake_failed", "A TLS handshake with a client failed; `error` says why."
    CERTIFICATE_REFUSED = (
        "certificate_refused",
        "The TLS files for client connections were replaced with unusable ones. The previous ones stay in use.",
    )
    CERTIFICATE_ENDS = (
        "certificate_ends",
        "A certificate or CA for clients or for peers (`purpose`) expires within 30 days. Replace it in `file`. "
        "Logged once a day.",
    )
    ALARM_RAISED = "alarm_raised", "One of the [alarms](alarms.md) has begun."
    ALARM_ENDED = "alarm_ended", "The cause of an alarm is gone."
    CRASH_POINT_ARMED = (
        "crash_point_armed",
        "`REDAN_CRASH_POINT` is set, for tests: the process will kill itself there.",
    )

    DRAIN_STARTED = "drain_started", "A graceful shutdown has begun."
    STOP_TIMED_OUT = "stop_timed_out", "The shutdown hung, probably on the disk. The node exits with code 3."
    DRAIN_TIMED_OUT = (
        "drain_timed_out",
        "Commands were still waiting for the disk or the leader at `shutdown_timeout_seconds`.",
    )
    COMMAND_DEFECT = "command_defect", "A command hit a bug and returned an error. Please report it with the traceback."
    CLIENT_CONNECTED = "client_connected", "A client has connected to a Redis port, or to Redan's own gRPC server."
    CLIENT_DISCONNECTED = "client_disconnected", "The connection of a Redis client has ended."
    COMMAND_RECEIVED = (
        "command_received",
        "A client of this node, or a script, has sent a command. Only its first `keys` are shown, and no other "
        "argument. `refused` is the first word of the error if it was not admitted.",
    )
    KEYS_EVICTED = "keys_evicted", "The leader has evicted `count` keys; `chosen` names the first that it proposed."
    KEYS_EXPIRED = "keys_expired", "How many expired `keys` and hash `fields` were removed since the last such line."
    SCRIPT_LOGGED = "script_logged", "A script's message to `redis.log`."
    DEFECT_FOUND = (
        "defect_found",
        "A bug outside a command. Its client gets `UNKNOWN` or is disconnected. If it interrupted Raft, the applying "
        "of an entry or work for several clients, the node exits with code 1. Please report it.",
    )
    EVENT_LOOP_STALLED = (
        "event_loop_stalled",
        "The event loop was blocked for half a second or more: the machine lacks CPU, the disk stalled, or there is a "
        "bug.",
    )
    LOG_LINES_DROPPED = "log_lines_dropped", "`count` lines are missing from the log; `reason` says why."
    LIBRARY_MESSAGE = "library_message", "A message from the library that `component` names."


class Log:
    """The logger of one component. Create it once per module."""

    __slots__ = ("_component",)

    def __init__(self, component: str) -> None:
        self._component = component

    def debug(self, event: Event, **fields: object) -> None:
        """Log a detail that matters only for debugging."""
        if _state.threshold <= logging.DEBUG:
            _state.emit("debug", self._component, event, fields)

    def info(self, event: Event, **fields: object) -> None:
        """Log a change of state."""
        if _state.threshold <= logging.INFO:
            _state.emit("info", self._component, event, fields)

    def warning(self, event: Event, **fields: object) -> None:
        """Log what may need an operator."""
        if _state.threshold <= logging.WARNING:
            _state.emit("warning", self._component, event, fields)

    def error(self, event: Event, **fields: object) -> None:
        """Log what needs an operator; pass `exc_info=error` for the traceback."""
        _state.emit("error", self._component, event, fields)


def log_audit(fields: dict[str, object]) -> None:
    """Log an audit event, whatever the level is: a client that can raise the level must not hide by that.

    Each command, user, host, shard and database has its own rate limit, so that a flood hides only its like.
    """
    if _state.divert is not None:
        _state.divert(Event.AUDIT, fields)
        return
    address = str(fields["address"])
    source = (fields["command"], fields["user"], address.rpartition(":")[0] or address, fields.get("shard"))
    index = fields["index"]
    if _state.audit_limit.admits((*source, fields.get("db")), index if isinstance(index, int) else None):
        _state.write_urgent("info", "audit", Event.AUDIT, fields)


def log_lost_lines(count: int, audit_count: int, reason: str) -> None:
    """Log how many lines the stream has dropped, and how many of them belonged to the audit trail."""
    fields: dict[str, object] = {"count": count, "reason": reason}
    if audit_count:
        _state.write_urgent("warning", "log", Event.LOG_LINES_DROPPED, fields | {"audit_lines": audit_count})
    else:
        Log("log").warning(Event.LOG_LINES_DROPPED, **fields)


def is_writing_urgent() -> bool:
    """Return whether the line that this thread is writing belongs to the audit trail."""
    return getattr(_state.thread, "is_urgent", False)


def configure(*, node: str, level: str, form: str, stream: TextIO | None = None) -> None:
    """Send the log to a stream (stderr by default) in a form: auto, text or json; level by its name.

    Also takes over the standard `logging`, so that libraries do not write in forms of their own.
    """
    stream = stream or sys.stderr
    as_text = form == "text" or (form == "auto" and stream.isatty())
    render: structlog.typing.Processor = (
        structlog.dev.ConsoleRenderer(colors=stream.isatty(), exception_formatter=_plain_traceback)
        if as_text
        else structlog.processors.JSONRenderer()
    )
    processors = [_guard_fields, _escape_fields if as_text else structlog.processors.format_exc_info]
    _state.limit = LogLimit(_log_rate_limited)
    _state.audit_limit = LogLimit(_log_audit_limited, AUDIT_WINDOW_SECONDS)
    _state.node = node
    _state.stream = stream
    _state.logger = structlog.wrap_logger(
        structlog.WriteLogger(stream), processors=[*processors, render], wrapper_class=structlog.BoundLogger
    )
    root = logging.getLogger()
    root.handlers[:] = [_LibraryHandler()]
    set_level(level)


def set_level(level: str) -> None:
    """Change the least level that is logged, at once and for libraries too; raise KeyError for an unknown name."""
    _state.threshold = LEVELS[level]
    # At info, libraries repeat what Redan logs itself (uvicorn's "started"), so they start at warning.
    logging.getLogger().setLevel(logging.DEBUG if level == "debug" else max(LEVELS[level], logging.WARNING))


def report_rate_limited() -> None:
    """Log the counts of rate-limited lines now."""
    _state.limit.end_all()
    _state.audit_limit.end_all()


@contextmanager
def diverted(receive: Callable[[str, dict[str, object]], None]) -> Iterator[None]:
    """Pass every event and its fields to a function instead of writing it. The simulator checks them."""
    before, _state.divert = _state.divert, receive
    try:
        yield
    finally:
        _state.divert = before


class _LogState:
    """The log's destination and level. There is one per process, as with the standard `logging`."""

    def __init__(self) -> None:
        self.threshold = logging.WARNING
        self.limit = LogLimit(_log_rate_limited)
        self.audit_limit = LogLimit(_log_audit_limited, AUDIT_WINDOW_SECONDS)
        self.thread = threading.local()
        self.divert: Callable[[str, dict[str, object]], None] | None = None
        self.node = ""
        self.stream: TextIO = sys.stderr
        self.logger: Any = structlog.wrap_logger(
            structlog.WriteLogger(sys.stderr), processors=[_guard_fields, structlog.processors.JSONRenderer()]
        )

    def emit(self, level: str, component: str, event: str, fields: dict[str, object]) -> None:
        """Write one line, unless it is rate-limited. Errors of the stream are ignored."""
        if self.divert is not None:
            self.divert(event, fields)
            return
        if level != "debug" and not self.limit.admits((component, event)):
            return
        self._write(level, component, event, fields)

    def write_urgent(self, level: str, component: str, event: str, fields: dict[str, object]) -> None:
        """Write a line of the audit trail, for which the stream keeps room (log_stream)."""
        self.thread.is_urgent = True
        try:
            self._write(level, component, event, fields)
        finally:
            self.thread.is_urgent = False

    def _write(self, level: str, component: str, event: str, fields: dict[str, object]) -> None:
        time = datetime.now(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
        head = {"timestamp": time, "level": level, "node": self.node, "component": component}
        try:
            getattr(self.logger, level)(str(event), **{**fields, **head})  # head is not to be replaced
            self.stream.flush()
        except OSError, ValueError:  # ValueError: the stream is closed
            return


def _log_audit_limited(kind: Kind, left_out: LeftOut) -> None:
    fields = dict(zip(("command", "user", "host", "shard", "db"), kind, strict=True)) | {
        "count": left_out.count, "dropped": Event.AUDIT, "first_index": left_out.first, "last_index": left_out.last,
        "reason": f"more than {LINES_MAX} in {AUDIT_WINDOW_SECONDS:g} s",
    }  # fmt: skip
    if fields["shard"] is None:
        del fields["shard"]
    _state.write_urgent("warning", "audit", Event.LOG_LINES_DROPPED, fields)


def _log_rate_limited(kind: Kind, left_out: LeftOut) -> None:
    component, event, count = str(kind[0]), kind[1], left_out.count
    reason = f"more than {LINES_MAX} a minute"
    _state.emit("warning", component, Event.LOG_LINES_DROPPED, {"count": count, "dropped": event, "reason": reason})


def _guard_fields(_logger: object, _method: str, fields: MutableMapping[str, Any]) -> MutableMapping[str, Any]:
    """Hide values and secrets, truncate long fields, and put the standard fields first."""
    fields = {**{name: fields[name] for name in _HEAD if name in fields}, **fields}
    for name, field in fields.items():
        if name == "exc_info":
            continue
        if any(word in name for word in _SECRET_WORDS) and name != "event":
            fields[name] = "[hidden]"
        elif isinstance(field, (bytes, bytearray, memoryview)):
            fields[name] = f"<{len(field)} bytes>"
        elif isinstance(field, bool) or field is None or isinstance(field, (int, float)):
            continue
        else:
            text = str(field)
            fields[name] = text if len(text) <= FIELD_CHARACTERS_MAX else text[:FIELD_CHARACTERS_MAX] + "…"
    return fields


def _escape_fields(_logger: object, _method: str, fields: MutableMapping[str, Any]) -> MutableMapping[str, Any]:
    """Escape terminal control characters. The JSON renderer does that itself."""
    return {name: printable(field) if isinstance(field, str) else field for name, field in fields.items()}


def _plain_traceback(out: TextIO, exc_info: structlog.typing.ExcInfo) -> None:
    """Write a traceback with terminal control characters escaped."""
    text = StringIO()
    structlog.dev.plain_traceback(text, exc_info)
    out.write("\n".join(map(printable, text.getvalue().split("\n"))))


class _LibraryHandler(logging.Handler):
    """Logs the records of libraries in Redan's format."""

    def emit(self, record: logging.LogRecord) -> None:
        level = next((name for name, number in reversed(LEVELS.items()) if record.levelno >= number), "debug")
        fields: dict[str, object] = {"message": record.getMessage()}
        if record.exc_info and (error := record.exc_info[1]) is not None:
            fields["exc_info"] = error
            # A call ended while grpc.aio was sending its response. grpc.aio ignores this if it has already seen the
            # cancellation, and logs an error if not. No operator can act on a client that leaves.
            if type(error).__name__ == "ExecuteBatchError":
                level = "debug"
        if LEVELS[level] >= _state.threshold:
            _state.emit(level, record.name, Event.LIBRARY_MESSAGE, fields)


_state: Final = _LogState()
