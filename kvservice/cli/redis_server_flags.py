"""What to type instead of a flag of redis-server, which has one for each directive of a redis.conf."""

from collections.abc import Mapping
from typing import Final

from kvservice.cli.redis_cli_flags import REDIS_CLI_ADVICE
from kvservice.cli.redis_conf_directives import PRIORITIES, REFUSED, WARNINGS, is_ignored
from kvservice.node.config_names import OLD_NAMES, REPLICATED_ONLY
from kvservice.settings.config import SETTINGS
from kvservice.settings.redis_names import REDIS_SETTINGS

_ADVICE: Final = {
    "--port --bind -p --host": "use --resp-addr HOST:PORT",
    "--tls-port": "use --resp-tls-addr HOST:PORT",
    "--save --appendonly": "leave it out; every write is logged, and --snapshot-every-seconds sets snapshots",
    "--appendfsync": "leave it out; every write is synced before it is acknowledged, unless --fsync says otherwise",
    "--dbfilename --appendfilename --appenddirname": "use --data-dir DIR; `redan import` loads the files of Redis",
    "--masterauth --masteruser": "nodes authenticate each other with --cluster-secret",
    "--replicaof --slaveof": "use --join to add a node to a cluster, or `redan import redis://…` to follow a Redis",
    "--sentinel": "leave it out; a cluster (--initial-cluster) elects its leader without a Sentinel",
    "--cluster-announce-ip --cluster-announce-port --cluster-announce-hostname --replica-announce-ip "
    "--replica-announce-port": "use --advertise-resp-addr HOST:PORT",
    "--cluster-port": "use --peer-addr HOST:PORT",
    "--cluster-node-timeout": "use --election-timeout-ms",
    "--loadmodule": "there are no modules other than JSON and search",
    "--user": "use --acl-users or --aclfile",
    "--include": "name a redis.conf as the first argument",
    "--tls-protocols": "leave it out; TLS 1.2 and 1.3 are both served",
    "--tls-ciphers --tls-ciphersuites": "leave it out; ciphers cannot be chosen",
    "--tls-ca-cert-dir": "put the authorities into one file, and use --tls-ca",
    "--version -v": "use `redan version`",
    "--test-memory --check-system": "there is no such check; `redan verify` checks a data directory",
}
_BY_FLAG: Final[Mapping[str, str]] = {flag: text for flags, text in _ADVICE.items() for flag in flags.split()}


def redis_server_advice(flag: str) -> str | None:
    """Return what to do instead, or None if redis-server has no such flag either."""
    name = flag.removeprefix("--")
    name = OLD_NAMES.get(name, name)
    if flag in _BY_FLAG:
        return _BY_FLAG[flag]
    if name in REDIS_SETTINGS:
        return f"use {SETTINGS[REDIS_SETTINGS[name].field].flag}"
    if name in REPLICATED_ONLY:
        return f"use --{name}"
    if name in REFUSED:
        return REFUSED[name].advice
    if is_ignored(name) or name in PRIORITIES:
        return WARNINGS.get(name) or "leave it out; Redan has no flag for this setting of Redis"
    return None


def advice_without_command(flag: str) -> str | None:
    """Return what to type instead of a flag that follows `redan` directly."""
    if any(flag == setting.flag for setting in SETTINGS.values()):
        return "it is a flag of `redan serve`"
    if flag.endswith("-completion"):
        return "use `redan completion SHELL`"
    if advice := redis_server_advice(flag):
        return f"`redan serve` runs a node: {advice}"
    if flag == "--endpoint" or flag in REDIS_CLI_ADVICE:
        return "`redan ctl` is the client; see `redan ctl get --help`"
    return None
