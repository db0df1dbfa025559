"""The CONFIG commands: settings under their Redis names.

Guarantees: CONFIG GET answers every name that Redis knows, with a value that is true of this server. CONFIG SET changes
all settings or none. It accepts whatever CONFIG GET returns, because tools write back what they read, and settings that
have no meaning here (node/config_names). Settings are changed by a log entry, and then override a node's own values
until those change (cluster/changed_settings). What is not stored is passed on to the nodes that are up
(node/setting_overrides), except the paths of TLS files, which belong to one machine.
Leaves to the caller: acting on changed settings (``config_changed``).
Reference: the Redis command pages of CONFIG; texts of redis-server 7.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from kvservice.commands.base.arguments import SYNTAX_ERROR
from kvservice.commands.base.declare import CommandGroup
from kvservice.errors import RedanError, RequestError
from kvservice.keyspace.encoding_limits import RANGES, THRESHOLDS
from kvservice.keyspace.events import NOTIFY, letters_of, shown
from kvservice.keyspace.lazy_free import reset_freed_count
from kvservice.node.acl.required import REQUIREPASS
from kvservice.node.cluster_shape import is_clustered
from kvservice.node.cluster_wide import change_for_cluster
from kvservice.node.commands.acl import set_password
from kvservice.node.commands.other_nodes import ask_others, covers_cluster, first_error
from kvservice.node.config_names import DECIDED_BY_LEADER, FIXED, OLD_NAMES, REPLICATED_ONLY, TUNING, WHY
from kvservice.node.ports import ServerCall
from kvservice.node.setting_overrides import APPLIED_BY_EACH_NODE, NEVER_STORED, PERCENTILES, stored_value
from kvservice.node.shared_password import is_new_password, shown_password
from kvservice.node.this_node import ThisNode
from kvservice.observability.shown_commands import redacted
from kvservice.protocol.auditing import Audit, State
from kvservice.protocol.glob import is_literal, matcher
from kvservice.protocol.reply import OK, ErrorReply, Pending, Reply
from kvservice.protocol.session import Session
from kvservice.protocol.table import Args, Plane
from kvservice.search.defaults import BM25, DEFAULT_SCORER, SEARCH_DEFAULTS, parse_default
from kvservice.security.client_tls import ClientTls
from kvservice.settings.config import SETTINGS, Config
from kvservice.settings.durations import in_unit
from kvservice.settings.redis_names import (
    REDIS_SETTINGS,
    ConfigSetError,
    change_redis_settings,
    is_same,
    redis_settings,
)
from kvservice.settings.values import format_switch, parse_size

PERCENTILES_MAX: Final = 8
"""Redis has no bound; this is more than any dashboard shows."""
TLS_FILES: Final = ("tls-cert-file", "tls-key-file", "tls-ca-cert-file")

HELP: Final = """
GET <pattern> [<pattern> ...]
    Return the settings whose names match, and their values.
SET <name> <value> [<name> <value> ...]
    Change settings while the node runs: all of them or none. All but the TLS files are changed on every node. All but
    those, loglevel and protected-mode are kept; an empty value lets the settings of each node count again.
RESETSTAT
    Set the counters of INFO to zero.
REWRITE
    Not in this version: settings come from flags, environment and a TOML file.
"""
_ADMIN = "admin noscript loading stale"
_OF_SETTINGS: Final = "O(N) where N is the number of settings"

command = CommandGroup("server", plane=Plane.SERVER)

command.container("config", "Commands about settings.", HELP, since="2.0.0")


@command("config|get parameter(parameter)+", _ADMIN, since="2.0.0", complexity=_OF_SETTINGS)
def get(call: ServerCall, args: Args) -> Reply:
    """Returns settings by name or pattern."""
    names = [pattern.lower().decode("utf-8", "surrogateescape") for pattern in args[2:]]
    has_patterns = not all(map(is_literal, args[2:]))
    values = _current_settings(call.node, call.session, None if has_patterns else {*map(OLD_NAMES.get, names, names)})
    found: dict[Reply, Reply] = {}
    for pattern, lowered in zip(args[2:], names, strict=True):
        if lowered in values:
            found[pattern] = _encode(values[lowered])  # in the client's spelling, under which it looks it up
            continue
        matches = matcher(pattern.lower())
        found |= {name.encode(): _encode(value) for name, value in values.items() if matches(name.encode())}
    return found


def _encode(value: str) -> bytes:
    return value.encode("utf-8", "surrogateescape")


def _current_settings(node: ThisNode, session: Session, wanted: set[str] | None) -> dict[str, str]:
    """Return the names that CONFIG GET knows, with their values as Redis prints them: all, or at least the wanted."""
    percentiles = " ".join(f"{percentile:g}" for percentile in node.stats.percentiles)
    decided = node.decided_settings()
    shared = {name: decided.get(name, default) for name, default in REPLICATED_ONLY.items()}
    shared[NOTIFY] = shown(shared[NOTIFY])
    shared[DEFAULT_SCORER] = BM25
    values = {**TUNING, **FIXED, **shared, PERCENTILES: percentiles, **redis_settings(node.config, wanted)}
    if wanted is None or REQUIREPASS in wanted:
        values[REQUIREPASS] = shown_password(node)
    values["maxmemory"] = str(node.budget.maxmemory)
    values["cluster-enabled"] = format_switch(is_clustered(node, session))
    return values | {old: values[name] for old, name in OLD_NAMES.items() if name in values}


class _Wanted:
    """The changes of one CONFIG SET. The constructor validates each pair, and Redan's own settings in combination."""

    def __init__(self, node: ThisNode, pairs: Sequence[tuple[str, str]]) -> None:
        self._node = node
        self.of_cluster: dict[str, str] = {}
        """Cluster-wide values; an empty one removes an earlier value."""
        self.password: str | None = None
        """The cluster's new password; an empty one lets everybody in."""
        self._percentiles: tuple[float, ...] | None = None
        settings: list[tuple[str, str]] = []
        seen: set[str] = set()
        for name, value in pairs:
            name = OLD_NAMES.get(name, name)
            if name == REQUIREPASS:
                if not is_new_password(node, value):
                    continue
                self.password = value
            is_ended = not value and name in REDIS_SETTINGS and _is_for_cluster(node, name)
            if name in REDIS_SETTINGS and not is_ended:
                settings.append((name, value))
                continue
            if name in seen:
                raise _refusal(name, "duplicate parameter")
            seen.add(name)
            if is_ended:
                self.of_cluster[name] = ""
            elif name in THRESHOLDS:
                self.of_cluster[name] = _read_threshold(name, value)
            elif name == NOTIFY:
                self.of_cluster[name] = _read_letters(value)
            else:
                self._read(name, value)
        tried = node.config.model_copy()
        try:
            change_redis_settings(tried, settings)
        except ConfigSetError as refused:
            raise RequestError(str(refused)) from refused
        for name, _value in settings:
            if name in self.of_cluster:
                raise _refusal(name, "duplicate parameter")
            if _is_for_cluster(node, name):
                self.of_cluster[name] = stored_value(name, tried)
        self._tls = _load_tls(node, tried, [name for name, _value in settings if name in TLS_FILES])
        self._of_node = [(name, value) for name, value in settings if name not in self.of_cluster]
        self.for_peers = [pair for pair in pairs if pair[0] in NEVER_STORED]

    def _read(self, name: str, value: str) -> None:
        if name == PERCENTILES:
            percentiles = _read_percentiles(value)
            if _is_for_cluster(self._node, name):
                # To the cluster, an empty value means that it has none.
                self.of_cluster[name] = " ".join(map(str, percentiles)) or " "
            else:
                self._percentiles = percentiles
        elif name in SEARCH_DEFAULTS:
            self.of_cluster[name] = _read_search_default(name, value)
        elif name in FIXED:
            if not is_same(value, FIXED[name]):
                raise _refusal(name, WHY.get(name, "can't set immutable config"))
        elif name in TUNING:
            _check_tuning(name, value)
        else:
            raise RequestError(f"Unknown option or number of arguments for CONFIG SET - '{name}'")

    def change_node(self) -> Reply:
        """Change this node's settings, apart from those that the cluster stores."""
        node = self._node
        try:
            changed = change_redis_settings(node.config, self._of_node)
        except ConfigSetError as refused:  # another CONFIG SET came between
            return ErrorReply(RequestError(str(refused)))
        if self._tls is not None and node.client_tls is not None:
            node.client_tls.take_files_of(self._tls)
        if self._percentiles is not None:
            node.stats.percentiles = self._percentiles
        if changed:
            node.config_changed(changed)
        return OK


def _is_for_cluster(node: ThisNode, name: str) -> bool:
    """Return whether CONFIG SET stores a setting that a node can also have by itself in the cluster."""
    if name in DECIDED_BY_LEADER:
        return True
    if name not in APPLIED_BY_EACH_NODE and name != PERCENTILES:
        return False
    # The node's own value would have no effect beside a stored one.
    return node.config.client_scope != "node" or name in node.cluster_settings.values


def _load_tls(node: ThisNode, config: Config, names: list[str]) -> ClientTls | None:
    """Load the certificates if a node that uses some is given their settings. Raise RequestError."""
    if not names or node.client_tls is None or config.tls_cert is None:
        return None
    try:
        # Reading a pipe or a device could block the event loop for ever.
        if not all(path.is_file() for path in (config.tls_cert, config.tls_key, config.tls_ca) if path is not None):
            raise OSError("no such file")
        return ClientTls(config, lambda _file: None, lambda _error: None)
    except (OSError, ValueError) as error:
        raise _refusal(names[0], f"Unable to update TLS configuration: {error}") from error


def _read_threshold(name: str, value: str) -> str:
    """Parse an encoding limit and return it as Redis prints it. An empty value removes an earlier one."""
    if not value:
        return value
    least = -(2**31) if name == "list-max-listpack-size" else 0
    try:
        value = in_unit(value, SETTINGS[name.replace("-", "_")].unit)
        number = parse_size(value.removeprefix("-")) * (-1 if value.startswith("-") else 1)
    except ValueError as error:
        raise _refusal(name, "argument couldn't be parsed into an integer") from error
    if name in RANGES and number not in RANGES[name]:
        raise _refusal(name, f"argument must be between {RANGES[name][0]} and {RANGES[name][-1]} inclusive")
    if number < least:
        raise _refusal(name, f"argument must be between {least} and {2**63 - 1} inclusive")
    return str(number)


def _read_search_default(name: str, value: str) -> str:
    try:
        return parse_default(name, value)
    except ValueError as error:
        raise _refusal(name, str(error)) from error


def _read_letters(value: str) -> str:
    """Parse the classes of keyspace notifications and return them as Redis prints them."""
    try:
        return letters_of(value)
    except ValueError as error:
        raise _refusal(NOTIFY, str(error)) from error


def _check_tuning(name: str, value: str) -> None:
    """Raise RequestError if a value is not of the type that the setting has in Redis."""
    present = TUNING[name]
    if name == "save":
        words = value.split()
        if len(words) % 2 or not all(map(str.isdigit, words)):
            raise _refusal(name, "Invalid save parameters")
    elif present in ("yes", "no") and name != "oom-score-adj":
        if value.lower() not in ("yes", "no"):
            raise _refusal(name, "argument must be 'yes' or 'no'")
    elif present.lstrip("-").isdigit():
        try:
            parse_size(value.removeprefix("-"))
        except ValueError as error:
            raise _refusal(name, "argument couldn't be parsed into an integer") from error


def _refusal(name: str, reason: str) -> RequestError:
    return RequestError(f"CONFIG SET failed (possibly related to argument '{name}') - {reason}")


def _read_percentiles(text: str) -> tuple[float, ...]:
    try:
        percentiles = tuple(float(word) for word in text.split())
    except ValueError as error:
        raise _refusal(PERCENTILES, f"{PERCENTILES} parameters should be floating point values") from error
    if not all(0 <= percentile <= 100 for percentile in percentiles):
        raise _refusal(PERCENTILES, f"{PERCENTILES} parameters should sit between [0.0,100.0]")
    if len(percentiles) > PERCENTILES_MAX:
        raise _refusal(PERCENTILES, f"at most {PERCENTILES_MAX} percentiles are tracked")
    return percentiles


@command("config|resetstat", _ADMIN, since="2.0.0")
def resetstat(call: ServerCall, _args: Args) -> Reply:
    """Resets the statistics."""
    call.node.stats.reset()
    call.node.buffers.evicted = 0
    context = call.node.machine.context
    context.hits = 0
    context.misses = 0
    context.expired_fields = 0
    for database in call.node.machine.databases:
        reset_freed_count(database)
    return OK


@command("config|rewrite", _ADMIN, since="2.8.0")
def rewrite(_call: ServerCall, _args: Args) -> Reply:
    """Always fails, because a node never writes its configuration file."""
    raise RequestError("The server is running without a config file")


@command(
    "config|set parameter_value(parameter value)+", _ADMIN, since="2.0.0", complexity=_OF_SETTINGS,
    tips="request_policy:all_nodes response_policy:all_succeeded",
    audit=Audit(shown=lambda args: redacted(args)[2:], through=State.SETTINGS | State.USERS),
)  # fmt: skip
def set_(call: ServerCall, args: Args) -> Reply | Pending:
    """Changes settings while the node runs.

    It changes all of them or none. Those for the cluster go first, through the log.
    """
    if len(args) % 2:
        raise RequestError(SYNTAX_ERROR)
    texts = [arg.decode("utf-8", "surrogateescape") for arg in args[2:]]
    wanted = _Wanted(call.node, [(name.lower(), value) for name, value in zip(texts[::2], texts[1::2], strict=True)])
    if not wanted.of_cluster and wanted.password is None:
        return _change_nodes(call, wanted)
    pending = Pending()

    def ended(error: RedanError | None) -> None:
        if error is None and wanted.password is not None:
            set_password(call, wanted.password).then(finish)
        else:
            finish(OK if error is None else ErrorReply(error))

    def finish(outcome: Reply) -> None:
        reply = outcome if isinstance(outcome, ErrorReply) else _change_nodes(call, wanted)
        if isinstance(reply, Pending):
            reply.then(pending.resolve)
        else:
            pending.resolve(reply)

    if wanted.of_cluster:
        change_for_cluster(call.node, wanted.of_cluster, call.service.after, ended, stores_all=True)
    else:
        ended(None)
    return pending


def _change_nodes(call: ServerCall, wanted: _Wanted) -> Reply | Pending:
    """Change the settings that the cluster does not store, here and then on the other nodes."""
    reply = wanted.change_node()
    if isinstance(reply, ErrorReply) or not wanted.for_peers or not covers_cluster(call, is_repeatable=True):
        return reply
    args = [b"CONFIG", b"SET", *(_encode(text) for pair in wanted.for_peers for text in pair)]
    return ask_others(call, args, lambda replies: first_error(replies) or OK)
