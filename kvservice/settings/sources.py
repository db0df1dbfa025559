"""Loads settings from flags, the environment and a file, and falls back to the defaults.

Guarantees: an unknown name is an error that suggests the closest known name. The error for an invalid value names its
    source and the allowed values. All problems are reported together, and secrets are never shown. Whitespace around a
    value is stripped in every source, and so are quotes, except around a secret. Paths are interpreted by
    settings/written_paths. A duration may have a unit in every source. A port without a host in cluster_addr gets the
    hosts of resp_addr.
Leaves to the caller: splitting a command line into flags (kvservice.cli.serve) and printing `ConfigError.problems`.
Precedence: flag, then REDAN_… variable, then TOML or environment file (`--config` or REDAN_CONFIG), then default.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, NamedTuple

from pydantic import ValidationError

from kvservice.settings.config import SETTINGS, Config
from kvservice.settings.durations import in_unit
from kvservice.settings.env_file import is_env_file, read_variables
from kvservice.settings.rows import ENVIRONMENT_PREFIX, Setting
from kvservice.settings.values import REDIS_WORDS, parse_listening
from kvservice.settings.written_paths import path_of
from kvservice.settings.written_text import (
    BYTE_ORDER_MARK,
    CONFIG_FILE_BYTES_MAX,
    bare,
    read_lines,
    read_secret,
    unquoted,
)

CONFIG_VARIABLE: Final = "REDAN_CONFIG"
# For tests only: kvservice.process.server reads it, and kills the process at the named crash point.
CRASH_POINT_VARIABLE: Final = "REDAN_CRASH_POINT"
LOCK_TOKEN_VARIABLE: Final = "REDAN_LOCK_TOKEN"  # `redan ctl lock` sets it for its command, which may start a node
NON_SETTING_VARIABLES: Final = frozenset({CONFIG_VARIABLE, CRASH_POINT_VARIABLE, LOCK_TOKEN_VARIABLE})
LIST_KINDS: Final = frozenset({"listening", "optional listening", "addresses", "host names", "members"})
# The parsers of these types explain what is wrong, so their own message is shown.
EXPLAINED_KINDS: Final = frozenset(
    {"listening", "optional listening", "optional address", "addresses", "host names", "members"}
    | {"name", "label", "directory", "file", "permissions"}
)

# Python represents undecodable bytes in arguments and variables as these surrogates.
_NOT_UTF8 = re.compile("[\udc80-\udcff]")
# A shell reads a file with CR-only line endings as one line, so the first variable's value contains all the others.
_SWALLOWED_LINE = re.compile(r"\r(#|(export )?[A-Z][A-Z0-9_]*=)")
# Kubernetes injects variables of this form into each pod for a Service named "redan…". They are not settings.
_SERVICE_LINK = re.compile(
    r"REDAN_([A-Z0-9_]+_)?(SERVICE_HOST|SERVICE_PORT(_[A-Z0-9_]+)?|PORT(_\d+_(TCP|UDP|SCTP)(_(PROTO|PORT|ADDR))?)?)"
)


class ConfigError(Exception):
    """The settings are invalid; `problems` has one line for each error."""

    def __init__(self, problems: list[str]) -> None:
        super().__init__("; ".join(problems))
        self.problems = tuple(problems)


class Given(NamedTuple):
    """One raw value, and the source that it came from."""

    name: str  # of the setting, with '_' for '-'
    value: object
    where: str  # for messages: "--maxmemory", "REDAN_MAXMEMORY", "redan.toml: maxmemory"
    origin: str  # for `config print --origin`: "flag --maxmemory", "environment REDAN_MAXMEMORY", "file redan.toml"
    spell: Callable[[str], str]  # formats a setting's name in the style of this source


class Loaded(NamedTuple):
    """A config, and the source of each field: `origins` for `config print`, `places` for messages."""

    config: Config
    origins: Mapping[str, str]
    places: Mapping[str, str]
    """Omits the fields that have their default value."""
    notes: tuple[str, ...]
    """Warnings about values that are used although they look like a mistake."""
    redis_paths: tuple[Path, ...] = ()
    """Where Redis keeps its data, if the settings come from a redis.conf."""


def _names() -> Mapping[str, tuple[Setting, bool]]:
    """Map every accepted name to its setting, and to whether the name is the `…_file` variant of a secret."""
    names: dict[str, tuple[Setting, bool]] = {}
    for setting in SETTINGS.values():
        for name in (setting.field, *(alias.replace("-", "_") for alias in setting.aliases)):
            names[name] = (setting, False)
        if setting.secret:
            names[setting.field + "_file"] = (setting, True)
    return names


NAMES: Final = _names()


def load_config(flags: Mapping[str, str], environ: Mapping[str, str], config_file: Path | None = None) -> Loaded:
    """Build the config of a node; raise ConfigError with every problem of every source.

    `flags` maps names with '_' for '-' and without the leading dashes to text.
    """
    problems: list[str] = []
    if config_file is None and unquoted(bare(named := _without_bom(environ).get(CONFIG_VARIABLE, ""))):
        config_file = file_of_settings(CONFIG_VARIABLE, named)
    return load_sources(flags, environ, _from_file(config_file, problems), problems)


def file_of_settings(where: str, written: str) -> Path:
    """Return the path of the config file that a flag or a variable names. Raises ConfigError."""
    try:
        return Path(path_of(written)[0])
    except ValueError as error:
        raise ConfigError([f"{where}: {written!r} is refused: {error}"]) from None


def load_sources(
    flags: Mapping[str, str], environ: Mapping[str, str], from_file: Iterable[Given], problems: list[str]
) -> Loaded:
    """Build the config, given the values of a file in any format. Appends to `problems`, the file's own errors."""
    chosen: dict[str, Given] = {}
    notes: list[str] = []
    for source in (_from_flags(flags), _from_environment(_without_bom(environ), problems), from_file):
        for field, given in _resolve(source, problems).items():
            chosen.setdefault(field, given)
    values: dict[str, object] = {}
    for field, given in chosen.items():
        try:
            values[field], note = _normalize(SETTINGS[field], given)
        except ValueError as error:
            problems.append(f"{given.where}: {error}")
        else:
            notes += [f"{given.where}: {note}"] if note else []
    is_complete = len(values) == len(chosen)
    try:
        config = Config.model_validate(_with_cluster_hosts(values))
    except ValidationError as refused:
        # If a value was rejected above, its default took its place, so cross-field errors would be misleading.
        details = [detail for detail in refused.errors(include_url=False) if detail["loc"] or is_complete]
        problems.extend(_explain(detail, chosen) for detail in details)
    if problems:
        raise ConfigError(problems)
    origins = {field: chosen[field].origin if field in chosen else "default" for field in SETTINGS}
    return Loaded(config, origins, {field: given.where for field, given in chosen.items()}, tuple(notes))


def unknown_name(where: str, name: str, known: Iterable[str]) -> str:
    """Return the error message for an unknown setting, with the closest known name as a suggestion."""
    import difflib  # imported late, because only this error needs it

    near = difflib.get_close_matches(name, list(known), n=1, cutoff=0.6)
    return f"{where}: no such setting" + (f"; did you mean {near[0]}?" if near else "")


def flag_of(name: str) -> str:
    """Return the command-line flag for the name of a setting."""
    return "--" + name.replace("_", "-")


def _without_bom(environ: Mapping[str, str]) -> Mapping[str, str]:
    # A program that loads an environment file may treat its byte-order mark as part of the first name.
    return {variable.removeprefix(BYTE_ORDER_MARK): value for variable, value in environ.items()}


def _variable_of(name: str) -> str:
    return ENVIRONMENT_PREFIX + name.upper()


def _from_flags(flags: Mapping[str, str]) -> Iterator[Given]:
    for name, value in flags.items():
        yield Given(name, value, flag_of(name), f"flag {flag_of(name)}", flag_of)


def _from_environment(environ: Mapping[str, str], problems: list[str]) -> Iterator[Given]:
    for variable, value in environ.items():
        if not variable.startswith(ENVIRONMENT_PREFIX) or variable in NON_SETTING_VARIABLES:
            continue
        name = variable.removeprefix(ENVIRONMENT_PREFIX)
        if name == name.upper() and name.lower() in NAMES:
            name = name.lower()
        elif _SERVICE_LINK.fullmatch(variable):
            continue
        if _SWALLOWED_LINE.search(value):
            problems.append(
                f"{variable}: it holds further lines of a file whose lines end with CR alone, which a shell cannot "
                "read; `redan serve .env` can"
            )
            continue
        yield Given(name, value, variable, f"environment {variable}", _variable_of)


def _from_file(path: Path | None, problems: list[str]) -> Iterator[Given]:
    if path is None:
        return
    try:
        yield from _from_env_file(path, problems) if is_env_file(path) else _from_toml_file(path)
    except OSError as error:
        problems.append(f"{path}: cannot be read: {error.strerror}")
    except ValueError as error:  # not UTF-8, not of this format, too long
        hint = f"; a redis.conf is given as `redan serve {path}`" if path.suffix == ".conf" else ""
        kind = "file of variables" if is_env_file(path) else "TOML file of settings"
        problems.append(f"{path}: not a {kind}: {error}{hint}")


def _from_toml_file(path: Path) -> Iterator[Given]:
    import tomllib  # imported late, because it would slow down the start of a node without such a file

    # The final newline makes the parser report a line number for an unclosed quote too.
    for name, value in tomllib.loads("\n".join([*read_lines(path, CONFIG_FILE_BYTES_MAX), ""])).items():
        yield Given(name.replace("-", "_"), value, f"{path}: {name}", f"file {path}", str)


def _from_env_file(path: Path, problems: list[str]) -> Iterator[Given]:
    variables = read_variables(path)
    for name in variables:
        if name in NON_SETTING_VARIABLES:
            problems.append(f"{path}: {name}: it is read before this file; set it in the environment")
        elif not name.startswith(ENVIRONMENT_PREFIX):
            problems.append(f"{path}: {name}: no such setting; did you mean {name.upper()}?")
    for given in _from_environment(variables, problems):
        yield given._replace(where=f"{path}: {given.where}", origin=f"file {path}")


def _resolve(source: Iterable[Given], problems: list[str]) -> dict[str, Given]:
    """Map one source's values to fields, and report unknown names and settings that are given twice."""
    found: dict[str, Given] = {}
    for given in source:
        known = NAMES.get(given.name)
        if known is None:
            problems.append(unknown_name(given.where, given.spell(given.name), map(given.spell, NAMES)))
            continue
        setting, is_file = known
        if setting.field in found:
            problems.append(f"{given.where}: {setting.field} is set already by {found[setting.field].where}")
            continue
        if is_file:
            secret = _read_secret(given, problems)
            if secret is None:
                continue
            given = given._replace(value=secret)
        found[setting.field] = given
    return found


def _normalize(setting: Setting, given: Given) -> tuple[object, str]:
    """Return a value of any source as Config takes it, and a warning if it looks wrong. Raises ValueError."""
    if isinstance(given.value, list) and setting.kind in LIST_KINDS:
        return ",".join(map(str, given.value)), ""
    if not isinstance(given.value, str):
        return given.value, ""
    if setting.kind in ("directory", "file"):
        try:
            return path_of(given.value)
        except ValueError as error:
            raise ValueError(f"{given.value!r} is refused: {error}") from None
    text = bare(given.value)
    if not setting.secret:
        return in_unit(unquoted(text), setting.unit), ""
    if not text:  # as from a template or a shell variable that was not filled in
        return text, "the value is empty, so this secret is not required; leave the setting out if that is intended"
    return text, "" if unquoted(text) == text else "the quotes around the value are a part of the secret"


def _with_cluster_hosts(values: dict[str, object]) -> dict[str, object]:
    """Complete a lone port in cluster_addr. So an image can set it, and opens no host that resp_addr keeps closed."""
    port = str(values.get("cluster_addr"))
    if not re.fullmatch(r"[0-9]{1,5}", port):
        return values
    plain = Config.model_fields["resp_addr"].default
    with suppress(ValueError):  # Config reports an invalid resp_addr
        plain = parse_listening(values.get("resp_addr", plain))
    return values | {"cluster_addr": str(plain._replace(port=int(port)))}


def _read_secret(given: Given, problems: list[str]) -> str | None:
    """Read a secret from the file that a `…_file` setting names, or append the error to `problems`."""
    path = str(given.value)
    try:
        path = path_of(path)[0]
        secret = read_secret(path)
        if not secret:
            raise ValueError("it is empty")
        return secret
    except OSError as error:
        problems.append(f"{given.where}: {path} cannot be read: {error.strerror}")
    except ValueError as error:
        problems.append(f"{given.where}: {path} does not hold a secret: {error}")
    return None


def _explain(detail: Mapping[str, Any], chosen: Mapping[str, Given]) -> str:
    """Turn a pydantic error into one line that names the source, the value, and the allowed values."""
    reason = str(detail.get("ctx", {}).get("error", detail["msg"]))
    if not detail["loc"]:
        return f"settings do not fit together: {reason}"
    setting = SETTINGS[str(detail["loc"][0])]
    given = chosen[setting.field]
    shown = "the value" if setting.secret else repr(bare(given.value) if isinstance(given.value, str) else given.value)
    if setting.secret and not isinstance(given.value, str):
        return f"{given.where}: {shown} is refused: not a text; put it in quotes"
    if isinstance(given.value, str) and _NOT_UTF8.search(given.value):
        return f"{given.where}: {shown} is refused: it is not UTF-8; save the file that sets it as UTF-8"
    if setting.kind.startswith("size") and detail["type"] == "value_error":
        return f"{given.where}: {shown} is refused; {setting.field} takes {setting.allowed}, written as 64kb, 16mb, 1gb"
    if meant := REDIS_WORDS.get(setting.field, {}).get(str(detail["input"])):
        return f"{given.where}: {shown} is Redis's word; write {meant}. {setting.field} takes {setting.allowed}"
    if setting.kind in EXPLAINED_KINDS or (setting.choices and detail["type"] == "value_error"):
        return f"{given.where}: {shown} is refused: {reason}"
    return f"{given.where}: {shown} is refused; {setting.field} takes {setting.allowed}"
