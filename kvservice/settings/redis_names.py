"""Maps Redis's configuration parameters to Redan's settings, for CONFIG GET and CONFIG SET.

Guarantees: values are formatted as in Redis (sizes in bytes, yes and no). CONFIG SET applies all of its arguments or
    none, and its errors have the text of Redis 7. Unlike in Redis, a duration may have a unit.
Leaves to the caller: parameters with a fixed value, glob patterns, encoding the reply, and acting on the changed fields
    that `change_redis_settings` returns.
Reference: Redis `config.c`; the texts and formats are those that redis-server 7.0.15 replies with.
"""

from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from pydantic import ValidationError

from kvservice.settings.config import SETTINGS, Config
from kvservice.settings.durations import in_unit
from kvservice.settings.rows import SECRET_CHARACTERS_MAX
from kvservice.settings.values import format_switch, parse_integer, parse_size, parse_switch

# Redis and Redan each have four log levels, but not the same four. Each direction maps to the nearest level.
_REDIS_LOG_LEVELS: Final[Mapping[str, str]] = {
    "debug": "debug", "verbose": "info", "notice": "info", "warning": "warning"
}  # fmt: skip
_LEVELS_PRINTED: Final[Mapping[object, str]] = {
    "debug": "debug", "info": "notice", "warning": "warning", "error": "warning"
}  # fmt: skip
_FSYNC_PRINTED: Final[Mapping[object, str]] = {"always": "always", "interval": "everysec", "os": "no"}
_WORDS: Final = frozenset({"yes", "no", "local", "off", "CN", "resetchannels", "allchannels", *_FSYNC_PRINTED.values()})


class ConfigSetError(Exception):
    """CONFIG SET failed and changed nothing. The message is Redis's error text without the ERR prefix."""


class RedisSetting(NamedTuple):
    """A Redis parameter, the `Config` field behind it, and the function that formats its value."""

    name: str
    field: str
    write: Callable[[Config], str]

    @property
    def mutable(self) -> bool:
        """Whether CONFIG SET may change it."""
        return SETTINGS[self.field].mutable


_OUTPUT_LIMITS: Final = "client-output-buffer-limit"


def _plain(name: str, field: str = "") -> RedisSetting:
    field = field or name.replace("-", "_")
    return RedisSetting(name, field, lambda config: str(getattr(config, field)))


_PUBSUB_LIMIT_FIELDS: Final = ("pubsub_buffer_bytes_max", "pubsub_buffer_bytes_soft", "pubsub_buffer_seconds")


def _write_output_limit(config: Config) -> str:
    # Replicas never connect as clients, so their class repeats the limit of normal clients. A node stops reading from a
    # normal client before its replies exceed that limit.
    hard, limits = config.output_buffer_bytes_max, [getattr(config, field) for field in _PUBSUB_LIMIT_FIELDS]
    return f"normal {hard} 0 0 slave {hard} 0 0 pubsub {' '.join(map(str, limits))}"


_PARAMETERS: Final = (
    _plain("acl-pubsub-default"),
    _plain("acllog-max-len"),
    _plain("databases"),
    _plain("enable-debug-command"),
    _plain("lfu-decay-time"),
    _plain("lfu-log-factor"),
    _plain("latency-monitor-threshold"),
    _plain("maxclients"),
    # For auto, CONFIG GET shows the limit that results, which only a running node knows.
    RedisSetting("maxmemory", "maxmemory", lambda config: str(config.maxmemory or 0)),
    _plain("maxmemory-policy"),
    _plain("maxmemory-samples"),
    _plain("requirepass"),
    _plain("shutdown-timeout", "shutdown_timeout_seconds"),
    _plain("slowlog-log-slower-than"),
    _plain("slowlog-max-len"),
    _plain("tcp-keepalive"),
    _plain("timeout"),
    _plain("tracking-table-max-keys"),
    _plain("proto-max-bulk-len", "value_bytes_max"),
    _plain("busy-reply-threshold"),
    _plain("client-query-buffer-limit", "query_buffer_bytes_max"),
    RedisSetting(_OUTPUT_LIMITS, "output_buffer_bytes_max", _write_output_limit),
    RedisSetting("cluster-enabled", "cluster_enabled", lambda config: format_switch(config.cluster_enabled == "yes")),
    # Redis has no such setting.
    RedisSetting("flow-control", "flow_control", lambda config: format_switch(config.flow_control)),
    RedisSetting("latency-tracking", "latency_tracking", lambda config: format_switch(config.latency_tracking)),
    RedisSetting("protected-mode", "protected_mode", lambda config: format_switch(config.protected_mode)),
    RedisSetting("loglevel", "log_level", lambda config: _LEVELS_PRINTED[config.log_level]),
    RedisSetting("appendfsync", "fsync", lambda config: _FSYNC_PRINTED[config.fsync]),
    RedisSetting("dir", "data_dir", lambda config: str(Path.cwd() / config.data_dir)),
    RedisSetting("unixsocket", "unixsocket", lambda config: str(config.unixsocket or "")),
    _plain("unixsocketperm"),
    RedisSetting("bind", "resp_addr", lambda config: " ".join(config.resp_addr.hosts)),
    RedisSetting("port", "resp_addr", lambda config: str(config.resp_addr.port)),
    RedisSetting(
        "tls-port", "resp_tls_addr", lambda config: str(config.resp_tls_addr.port if config.resp_tls_addr else 0)
    ),
    RedisSetting("tls-cert-file", "tls_cert", lambda config: str(config.tls_cert or "")),
    RedisSetting("tls-key-file", "tls_key", lambda config: str(config.tls_key or "")),
    RedisSetting("tls-ca-cert-file", "tls_ca", lambda config: str(config.tls_ca or "")),
    _plain("tls-auth-clients"),
    _plain("tls-auth-clients-user"),
    RedisSetting("aclfile", "aclfile", lambda config: str(config.aclfile or "")),
)
REDIS_SETTINGS: Final[Mapping[str, RedisSetting]] = {row.name: row for row in _PARAMETERS}


def redis_settings(config: Config, wanted: set[str] | None = None) -> dict[str, str]:
    """Return the wanted Redis parameters that map to a setting, by default all, with values formatted as in Redis."""
    return {row.name: row.write(config) for row in _PARAMETERS if wanted is None or row.name in wanted}


def change_redis_settings(config: Config, pairs: Sequence[tuple[str, str]]) -> frozenset[str]:
    """Apply the name-value pairs of CONFIG SET, and return the fields whose value changed.

    Raises ConfigSetError and changes nothing if a name is unknown, repeated or immutable, or a value is invalid.
    """
    rows: list[tuple[RedisSetting, str]] = []
    for name, value in pairs:
        row = REDIS_SETTINGS.get(name.lower())
        if row is None:
            raise ConfigSetError(f"Unknown option or number of arguments for CONFIG SET - '{name}'")
        if any(row is other for other, _ in rows):
            raise _refusal(row.name, "duplicate parameter")
        if not row.mutable and not is_same(value, row.write(config)):
            raise _refusal(row.name, "can't set immutable config")
        rows.append((row, value))
    rows = [(row, value) for row, value in rows if row.mutable]
    changes: dict[str, object] = {}
    for row, value in rows:
        if row.name == _OUTPUT_LIMITS:
            changes |= _read_output_limits(value, row.write(config))
        else:
            changes[row.field] = _read(row, value)
    before = {field: getattr(config, field) for field in changes}
    try:
        config.change(changes)
    except ValidationError as refused:
        # Each value was valid on its own, so the values must conflict with each other.
        reason = str(refused.errors()[0].get("ctx", {}).get("error", refused.errors()[0]["msg"]))
        raise _refusal(rows[0][0].name, reason) from refused
    return frozenset(field for field, old in before.items() if getattr(config, field) != old)


def is_same(value: str, present: str) -> bool:
    """Return whether a value equals the current one, ignoring the case of keywords and the unit of sizes."""
    if present.isdigit():
        try:
            return parse_size(value) == int(present)
        except ValueError:
            return False
    return value == present or (present in _WORDS and value.lower() == present.lower())


def _read_output_limits(text: str, present: str) -> dict[str, object]:
    """Parse ``class hard soft seconds …`` and return the changed fields. Only the pubsub class can be changed.

    Limits for replicas are ignored. The limit for normal clients is the node's output_buffer_bytes_max.
    """
    asked, known = text.lower().split(), present.split()
    if len(asked) % 4:
        raise _refusal(_OUTPUT_LIMITS, "Wrong number of arguments in buffer limit configuration.")
    changes: dict[str, object] = {}
    for at in range(0, len(asked), 4):
        client_class, limits = asked[at], asked[at + 1 : at + 4]
        if client_class not in ("normal", "slave", "replica", "pubsub"):
            raise _refusal(_OUTPUT_LIMITS, "Invalid client class specified in buffer limit configuration.")
        try:
            hard, soft = parse_size(limits[0]), parse_size(limits[1])
            seconds = parse_integer(in_unit(limits[2], "seconds"))
        except ValueError as error:
            raise _refusal(
                _OUTPUT_LIMITS, "Error in hard, soft or soft_seconds setting in buffer limit configuration."
            ) from error
        if client_class == "pubsub":
            changes |= dict(zip(_PUBSUB_LIMIT_FIELDS, (hard, soft, seconds), strict=True))
        elif client_class == "normal" and [hard, soft, seconds] != list(map(int, known[1:4])):
            raise _refusal(_OUTPUT_LIMITS, "the limit of normal clients is output_buffer_bytes_max of the node")
    return changes


def _refusal(name: str, reason: str) -> ConfigSetError:
    return ConfigSetError(f"CONFIG SET failed (possibly related to argument '{name}') - {reason}")


def _read(row: RedisSetting, text: str) -> object:
    """Parse one value, or raise ConfigSetError with Redis's error text."""
    setting = SETTINGS[row.field]
    if setting.field == "log_level":
        if text.lower() not in _REDIS_LOG_LEVELS:
            raise _refusal(row.name, "argument(s) must be one of the following: " + ", ".join(_REDIS_LOG_LEVELS))
        return _REDIS_LOG_LEVELS[text.lower()]
    if setting.kind == "choice":
        if text.lower() not in setting.choices:
            raise _refusal(row.name, "argument(s) must be one of the following: " + ", ".join(setting.choices))
        return text.lower()
    if setting.kind == "switch":
        if text.lower() not in ("yes", "no"):
            raise _refusal(row.name, "argument must be 'yes' or 'no'")
        return parse_switch(text)
    if setting.kind in ("size", "size or auto", "whole"):
        return _read_number(row, text)
    if setting.secret and len(text) > SECRET_CHARACTERS_MAX:
        raise _refusal(row.name, f"argument must be {setting.allowed}")
    return text


def _read_number(row: RedisSetting, text: str) -> int:
    setting = SETTINGS[row.field]
    try:
        number = parse_integer(in_unit(text, setting.unit)) if setting.kind == "whole" else parse_size(text)
    except ValueError as error:
        what = (
            "argument couldn't be parsed into an integer"
            if setting.kind == "whole"
            else "argument must be a memory value"
        )
        raise _refusal(row.name, what) from error
    least, most = setting.least or 0, 2**63 - 1 if setting.most is None else setting.most
    if not least <= number <= most:
        raise _refusal(row.name, f"argument must be between {least} and {most} inclusive")
    return number
