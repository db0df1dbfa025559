"""Translates a redis.conf into a node's settings.

Guarantees: every directive is applied, listed in a warning, or rejected. One that changes rights or results but cannot
    be honoured is rejected (cli/redis_conf_directives), and so is an unknown one. The last occurrence wins, as in
    Redis. No password is shown.
Leaves to the caller: printing the warnings. Values are validated like those of any other source (settings/sources).
"""

import difflib
import socket
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final

from kvservice.cli.redis_conf_directives import (
    BUILT_IN_MODULES,
    IGNORED,
    MODULES_OF_MISSING_TYPES,
    NO_PEER_TLS,
    PEER_TLS,
    PRIORITIES,
    REFUSED,
    WARNINGS,
    advice_against,
    is_ignored,
)
from kvservice.cli.redis_conf_syntax import Directive, RedisConf
from kvservice.node.config_names import OLD_NAMES, REPLICATED_ONLY
from kvservice.node.redis_files import REDIS_FILES
from kvservice.search.defaults import DEFAULT_DIALECT
from kvservice.security.protected_mode import is_loopback
from kvservice.settings.config import SETTINGS, Config
from kvservice.settings.redis_names import REDIS_SETTINGS
from kvservice.settings.sources import ConfigError, Given, Loaded, load_sources
from kvservice.settings.values import ANY_HOSTS, REDIS_WORDS, HostPort
from kvservice.settings.written_text import bare

REDIS_PORT: Final = 6379
MISSPELT_SIMILARITY_MIN: Final = 0.75
"""The similarity of the shortest name, `bind`, to itself with two letters swapped."""
MISSPELT_LETTERS_MAX: Final = 4
"""The largest length difference that counts as a misspelling, as in `requirepassword`."""
_OUTPUT_LIMITS: Final = "client-output-buffer-limit"
_WORDS: Final[Mapping[str, Mapping[str, str]]] = {"loglevel": REDIS_WORDS["log_level"]}
_VALKEY_NAMES: Final[Mapping[str, str]] = {
    "commandlog-execution-slower-than": "slowlog-log-slower-than",
    "commandlog-slow-execution-max-len": "slowlog-max-len",
}
_ANY_HOSTS: Final[Mapping[str, str]] = {"*": "0.0.0.0", "::*": "::"}
_PLAIN_PORTS: Final = ("resp_addr", "cluster_addr", "grpc_addr")
_TLS_PORTS: Final = ("resp_tls_addr", "cluster_tls_addr", "grpc_tls_addr")
_OWN_FSYNC: Final = "only --fsync changes when the log is synced; by default, before each write is acknowledged"


def load_redis_conf(path: Path, flags: Mapping[str, str], environ: Mapping[str, str]) -> tuple[Loaded, list[str]]:
    """Return the settings, and warnings about where they differ from the file. Raises ConfigError."""
    translation = _Translation(path, flags, environ)
    loaded = load_sources(flags, environ, translation.settings.values(), translation.problems)
    translation.check(loaded.config)
    return loaded._replace(redis_paths=translation.redis_paths()), list(translation.notes(loaded))


class _Translation:
    """The directives of one file, sorted into settings, errors, warnings and unused directives."""

    def __init__(self, path: Path, flags: Mapping[str, str], environ: Mapping[str, str]) -> None:
        self.settings: dict[str, Given] = {}
        self.problems: list[str] = []
        self._path = path
        self._flags = flags
        self._environ = environ
        self._conf = RedisConf(path)
        aliases = {**OLD_NAMES, **_VALKEY_NAMES}
        self._last = {aliases.get(directive.name, directive.name): directive for directive in self._conf.directives}
        has_users = self._last.pop("user", None) is not None
        self._unused: list[str] = []
        self._notes: list[str] = []
        # Without `port` and `bind`, Redis listens on 6379 of every address.
        self._last.setdefault("port", Directive("port", (str(REDIS_PORT),), str(path)))
        for name, directive in self._last.items():
            try:
                self._sort(name, directive)
            except ConfigError as error:
                self.problems += error.problems
        if has_users:
            self._take_users([directive for directive in self._conf.directives if directive.name == "user"])

    def check(self, config: Config) -> None:
        """Raise ConfigError if flags, variables or other lines undo a restriction of the file."""
        if not (config.peer_tls_cert or _is_on_loopback(config.peer_addr)):
            for name in PEER_TLS:
                if self._text(name, "").lower() == "yes":
                    raise self._last[name].refusal(f"{NO_PEER_TLS}; give these, or remove this line")
        if config.log_level == "debug" and self._text("hide-user-data-from-log", "").lower() == "yes":
            raise self._last["hide-user-data-from-log"].refusal("the log level debug shows keys; choose another level")
        if "bind" in self._last and not set(self._hosts()) & set(ANY_HOSTS):
            self._check_variables(config, self._last["bind"], (*_PLAIN_PORTS, *_TLS_PORTS))
        if not int(self._last["port"].value):
            self._check_variables(config, self._last["port"], _PLAIN_PORTS)
        if self._text("aclfile", ""):
            self._check_password(config)

    def _check_password(self, config: Config) -> None:
        """Refuse a `requirepass` that Redis ignores because of the aclfile, if it would be one more way to log in."""
        from kvservice.cli.redis_conf_users import has_other_password  # imported late, because it needs all commands

        is_from_here = config.requirepass and config.requirepass == self._text("requirepass", "")
        if is_from_here and config.aclfile and has_other_password(config.aclfile, config.requirepass):
            raise self._last["requirepass"].refusal(
                "Redis ignores it beside an aclfile, whose user default does not have this password; remove this "
                "line, and add the password to that user if clients use it"
            )

    def _check_variables(self, config: Config, directive: Directive, fields: tuple[str, ...]) -> None:
        """Refuse to open ports that a directive closes only because the variables of the image name every address."""
        if config.protected_mode and not (config.requirepass or config.acl_users or config.aclfile):
            return
        opened = [
            SETTINGS[field]
            for field in fields
            # A port without a host follows resp_addr.
            if field not in self._flags and ":" in self._overridden(field)
            if set(getattr(config, field).hosts) & set(ANY_HOSTS)
        ]
        if opened:
            raise directive.refusal(
                f"{' and '.join(setting.variable for setting in opened)} would serve the keys on every address; "
                f"remove this line to accept that, or give {' and '.join(setting.flag for setting in opened)}"
            )

    def notes(self, loaded: Loaded) -> Iterator[str]:
        """Yield the warnings about how the node will behave differently from Redis with this file."""
        config = loaded.config
        if self._unused:
            yield f"{self._path}: not taken: {', '.join(dict.fromkeys(self._unused))}"
        yield from self._notes
        for field, given in self.settings.items():
            if loaded.places[field] != given.where:
                yield f"{given.where}: overridden by {loaded.places[field]}"
        yield (
            f"{self._path}: bind, port and tls-port are for Redis clients only. Also open: gRPC {config.grpc_addr} "
            f"and HTTP {config.admin_addr} without TLS, and {config.peer_addr} for other nodes"
        )

    def redis_paths(self) -> tuple[Path, ...]:
        """Return where Redis keeps its data with this file."""
        names = (self._text(directive, default) for directive, default in REDIS_FILES.items())
        return tuple(self._conf.directory / name for name in names if name)

    def _text(self, name: str, default: str) -> str:
        return " ".join(self._last[name].arguments) if name in self._last else default

    def _set(self, field: str, value: object, directive: Directive) -> None:
        self.settings[field] = Given(field, value, directive.where, f"file {directive.place}", str)

    def _sort(self, name: str, directive: Directive) -> None:
        text = " ".join(directive.arguments)
        known = (REDIS_SETTINGS, REPLICATED_ONLY, REFUSED, PRIORITIES, ("loadmodule",))
        if not (is_ignored(name) or any(name in names for names in known)):
            raise _unknown(directive)
        if self._is_switched_off(name):
            self._unused.append(name)
        elif name == "appendfsync":
            # The stock file has everysec, so the line does not show that somebody chose to risk acknowledged writes.
            self._notes.append(f"{directive.where}: not taken: {_OWN_FSYNC}")
        elif name in ("port", "tls-port"):
            self._take_port(directive)
        elif name in (_OUTPUT_LIMITS, "loadmodule"):  # one line for each class of clients, or each module
            take = self._take_output_limits if name == _OUTPUT_LIMITS else self._take_module
            for line in self._conf.directives:
                if line.name == name:
                    take(line)
        elif name in REPLICATED_ONLY:
            self._take(name.replace("-", "_"), directive)
        elif name in REDIS_SETTINGS:
            if name != "bind":  # `bind` is applied together with the ports
                self._take(REDIS_SETTINGS[name].field, directive)
        elif advice := advice_against(name, text):
            raise directive.refusal(f"remove this line: {advice}")
        elif name in WARNINGS and text.lower() not in ("", "no"):
            self._notes.append(f"{directive.where}: not taken: {WARNINGS[name]}")
        else:
            self._unused.append(directive.name)

    def _is_switched_off(self, name: str) -> bool:
        """Return whether Redis would ignore this directive because of another one."""
        has_port = self._text("tls-port", "0") != "0" or any(
            self._overridden(field) for field in SETTINGS if field.endswith("_tls_addr")
        )
        return name.startswith("tls-") and name not in WARNINGS and not has_port

    def _overridden(self, field: str) -> str:
        """Return the value that a flag or a variable gives a setting; empty if there is none."""
        return self._flags.get(field) or self._environ.get(SETTINGS[field].variable, "")

    def _take(self, field: str, directive: Directive) -> None:
        setting, value = SETTINGS[field], directive.value
        if setting.secret and value != bare(value):
            raise directive.refusal("a password cannot begin or end with a space")
        if setting.kind == "choice":
            value = _WORDS.get(directive.name, {}).get(value.lower(), value.lower())
            if value.endswith("-lrm"):
                value = value.removesuffix("m") + "u"
                self._notes.append(f"{directive.where}: taken as {value}: reading a key counts as a use too")
        elif setting.kind == "directory":
            value = str(self._conf.directory)
        elif setting.kind == "file" and value:
            value = str(self._conf.directory / value)
        self._set(field, value, directive)

    def _take_users(self, lines: list[Directive]) -> None:
        from kvservice.cli.redis_conf_users import declared_users  # imported late, because it needs all commands

        password = self.settings.get("requirepass")
        channels = self._overridden("acl_pubsub_default") or self._text("acl-pubsub-default", "")
        try:
            users = declared_users(lines, "" if password is None else str(password.value), channels.strip().lower())
        except ConfigError as error:
            self.problems += error.problems
            return
        if password is not None and users.overrides_password:
            del self.settings["requirepass"]
            self._notes.append(f"{password.where}: not taken: as in Redis, `user default` has replaced this password")
        if not (users.are_default and self._text("aclfile", "")):
            self._set("acl_users", users.text, lines[0])

    def _take_port(self, directive: Directive) -> None:
        text = directive.value
        if not text.isdecimal() or len(text) > 5:
            raise directive.refusal("takes a number from 0 to 65535")
        port = int(text)
        if not port and directive.name == "tls-port":
            return
        # `port 0` needs an explicit flag. A variable is not enough, because the image sets one that listens on every
        # address.
        if not port and "resp_addr" not in self._flags:
            raise directive.refusal(
                "the port without TLS cannot be closed; --resp-addr 127.0.0.1:PORT opens it to this machine only"
            )
        host, *others = self._hosts()
        named = directive._replace(name=f"{directive.name} and bind") if "bind" in self._last else directive
        self._set(REDIS_SETTINGS[directive.name].field, str(HostPort(host, port, tuple(others))), named)

    def _hosts(self) -> list[str]:
        if (bind := self._last.get("bind")) is None:
            return ["::"]
        hosts = []
        for word in bind.arguments:
            host = word.removeprefix("-")  # the dash marks an optional address
            host = _ANY_HOSTS.get(host, host)
            if host and (not word.startswith("-") or _is_local(host)):
                hosts.append(host)
        if not hosts:
            raise bind.refusal("names no address of this machine")
        if "::" not in hosts:
            return hosts
        if "0.0.0.0" not in hosts:
            raise bind.refusal(
                "listening on all IPv6 addresses includes all IPv4 addresses; add *, or list the addresses"
            )
        return ["::"]

    def _take_output_limits(self, directive: Directive) -> None:
        if len(directive.arguments) % 4:
            raise directive.refusal("takes a class, a hard limit, a soft limit and seconds")
        for start in range(0, len(directive.arguments), 4):
            clients, hard, soft, seconds = (word.lower() for word in directive.arguments[start : start + 4])
            if clients == "pubsub":
                self._set("pubsub_buffer_bytes_max", hard, directive)
                self._set("pubsub_buffer_bytes_soft", soft, directive)
                self._set("pubsub_buffer_seconds", seconds, directive)
            elif clients == "normal" and hard.rstrip("kmgb") != "0":
                self._set("output_buffer_bytes_max", hard, directive)
                if soft != "0":
                    self._unused.append(f"{_OUTPUT_LIMITS} normal (the soft limit)")
            else:
                self._unused.append(f"{_OUTPUT_LIMITS} {clients}")

    def _take_module(self, directive: Directive) -> None:
        path, *options = directive.arguments or ("",)
        file_name = Path(path).name.lower()
        if any(part in file_name for part in MODULES_OF_MISSING_TYPES):
            self._notes.append(f"{directive.where}: not taken: there are no modules other than JSON and search")
            return
        if not any(part in file_name for part in BUILT_IN_MODULES):
            raise directive.refusal(
                "remove this line: there are no modules other than JSON and search; if this one checks logins or "
                "commands, use ACL users instead"
            )
        names = [option.upper() for option in options[:-1]]
        if "DEFAULT_DIALECT" in names and DEFAULT_DIALECT not in self._last:
            at = names.index("DEFAULT_DIALECT")
            self._set("search_default_dialect", options[at + 1], directive)
            del options[at : at + 2]
        note = f"{directive.where}: not needed: JSON and search are built in"
        self._notes.append(f"{note}; of the module's options, only DEFAULT_DIALECT is taken" if options else note)


def _unknown(directive: Directive) -> ConfigError:
    """Return the error for a name that Redan does not know. It may be misspelt, or restrict access in a newer Redis."""
    names = [*REDIS_SETTINGS, *REPLICATED_ONLY, *REFUSED, *IGNORED, *WARNINGS, "include", "user"]
    names = [name for name in names if abs(len(name) - len(directive.name)) <= MISSPELT_LETTERS_MAX]
    if near := difflib.get_close_matches(directive.name, names, n=1, cutoff=MISSPELT_SIMILARITY_MIN):
        return directive.refusal(f"no such directive; did you mean {near[0]}? Otherwise remove this line")
    return directive.refusal("no such directive, so it cannot be honoured; remove this line if you can do without it")


def _is_on_loopback(address: HostPort) -> bool:
    return all(host == "localhost" or is_loopback(f"{host}:0") for host in address.hosts)


def _is_local(host: str) -> bool:
    try:
        with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as probe:
            probe.bind((host, 0))
    except OSError, TypeError:  # TypeError: not a host name
        return False
    return True
