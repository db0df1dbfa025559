"""Where the values of settings come from: flags, environment, a file, defaults; the first that has one wins.

Guarantees: a name that is no setting is refused, never passed over, with the nearest name that is one; a value that is
    refused is named with its source and what is allowed; all problems are told at once. A secret is never shown.
    Blanks and line ends around a value are no part of it, wherever it comes from. Nor are quotes around it,
    unless it is a secret. Paths are read by settings/written_paths.
Leaves to the caller: splitting a command line into flags (kvservice.cli.settings) and printing `ConfigError.problems`.
Order: flag, then REDAN_… variable, then TOML file or file of variables (`--config` or REDAN_CONFIG), then default.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any, Final, NamedTuple

from pydantic import ValidationError

from kvservice.settings.config import SETTINGS, Config
from kvservice.settings.env_file import is_env_file, read_variables
from kvservice.settings.rows import ENVIRONMENT_PREFIX, Setting
from kvservice.settings.toml_file import read_table
from kvservice.settings.written_paths import path_of
from kvservice.settings.written_text import BYTE_ORDER_MARK, SECRET_FILE_BYTES_MAX, bare, read_written, unquoted

CONFIG_VARIABLE: Final = "REDAN_CONFIG"
# Read elsewhere, and by tests alone: kvservice.process.server kills itself at the named point.
CRASH_POINT_VARIABLE: Final = "REDAN_CRASH_POINT"
# Read when the program is imported, before there are settings: persistence.compiled.
COMPILED_VARIABLE: Final = "REDAN_COMPILED"
NO_SETTINGS: Final = frozenset({CONFIG_VARIABLE, CRASH_POINT_VARIABLE, COMPILED_VARIABLE})
# Their parsers say what is wrong, and not only that something is.
EXPLAINED_KINDS: Final = frozenset(
    {"listening", "optional listening", "optional address", "addresses", "host names", "members"}
    | {"name", "label", "directory", "file", "permissions"}
)

# How Python hands over bytes of flags and variables that it could not decode.
_NOT_UTF8 = re.compile("[\udc80-\udcff]")
# A shell takes a file whose lines end with CR alone for one line, so the first variable gets all the others.
_SWALLOWED_LINE = re.compile(r"\r(#|(export )?[A-Z][A-Z0-9_]*=)")
# Kubernetes puts variables of this form into each pod for a Service named "redan…"; they are not meant for us.
_SERVICE_LINK = re.compile(
    r"REDAN_([A-Z0-9_]+_)?(SERVICE_HOST|SERVICE_PORT(_[A-Z0-9_]+)?|PORT(_\d+_(TCP|UDP|SCTP)(_(PROTO|PORT|ADDR))?)?)"
)


class ConfigError(Exception):
    """The settings were refused; `problems` has one line for each reason."""

    def __init__(self, problems: list[str]) -> None:
        super().__init__("; ".join(problems))
        self.problems = tuple(problems)


class Given(NamedTuple):
    """One value as a source gave it."""

    name: str  # of the setting, with '_' for '-'
    value: object
    where: str  # for messages: "--maxmemory", "REDAN_MAXMEMORY", "redan.toml: maxmemory"
    origin: str  # for `config print --origin`: "flag --maxmemory", "environment REDAN_MAXMEMORY", "file redan.toml"
    spell: Callable[[str], str]  # writes the name of a setting as this source writes names


class Loaded(NamedTuple):
    """A config and, by field, where each value came from: as `config print` and as messages name it."""

    config: Config
    origins: Mapping[str, str]
    places: Mapping[str, str]
    """Without those that have their default."""
    notes: tuple[str, ...]
    """Values that are used although they look like a mistake."""


def _names() -> Mapping[str, tuple[Setting, bool]]:
    """Map every name that a source may write to its setting and to whether it names a file with the value."""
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
    if config_file is None and unquoted(bare(named := _unmarked(environ).get(CONFIG_VARIABLE, ""))):
        config_file = file_of_settings(CONFIG_VARIABLE, named)
    return load_sources(flags, environ, _from_file(config_file, problems), problems)


def file_of_settings(where: str, written: str) -> Path:
    """Return the path of the file that a flag or a variable names. Raise ConfigError."""
    try:
        return Path(path_of(written)[0])
    except ValueError as error:
        raise ConfigError([f"{where}: {written!r} is refused: {error}"]) from None


def load_sources(
    flags: Mapping[str, str], environ: Mapping[str, str], from_file: Iterable[Given], problems: list[str]
) -> Loaded:
    """Build the config with the values of a file in any format; `problems` has those of the file, and is added to."""
    chosen: dict[str, Given] = {}
    notes: list[str] = []
    for source in (_from_flags(flags), _from_environment(_unmarked(environ), problems), from_file):
        for field, given in _resolve(source, problems).items():
            chosen.setdefault(field, given)
    values: dict[str, object] = {}
    for field, given in chosen.items():
        try:
            values[field], note = _meaning(SETTINGS[field], given)
        except ValueError as error:
            problems.append(f"{given.where}: {error}")
        else:
            notes += [f"{given.where}: {note}"] if note else []
    is_complete = len(values) == len(chosen)
    try:
        config = Config.model_validate(values)
    except ValidationError as refused:
        # A value that is missing because it was refused would not fit together with the others either.
        details = [detail for detail in refused.errors(include_url=False) if detail["loc"] or is_complete]
        problems.extend(_explain(detail, chosen) for detail in details)
    if problems:
        raise ConfigError(problems)
    origins = {field: chosen[field].origin if field in chosen else "default" for field in SETTINGS}
    return Loaded(config, origins, {field: given.where for field, given in chosen.items()}, tuple(notes))


def unknown_name(where: str, name: str, known: Iterable[str]) -> str:
    """Say that a name is no setting, and which known name is nearest."""
    import difflib  # only a refusal needs it

    near = difflib.get_close_matches(name, list(known), n=1, cutoff=0.6)
    return f"{where}: no such setting" + (f"; did you mean {near[0]}?" if near else "")


def flag_of(name: str) -> str:
    """Write the flag for a name of a setting."""
    return "--" + name.replace("_", "-")


def _unmarked(environ: Mapping[str, str]) -> Mapping[str, str]:
    # What reads a file of variables may take its byte-order mark for the beginning of the first name.
    return {variable.removeprefix(BYTE_ORDER_MARK): value for variable, value in environ.items()}


def _variable_of(name: str) -> str:
    return ENVIRONMENT_PREFIX + name.upper()


def _from_flags(flags: Mapping[str, str]) -> Iterator[Given]:
    for name, value in flags.items():
        yield Given(name, value, flag_of(name), f"flag {flag_of(name)}", flag_of)


def _from_environment(environ: Mapping[str, str], problems: list[str]) -> Iterator[Given]:
    for variable, value in environ.items():
        if not variable.startswith(ENVIRONMENT_PREFIX) or variable in NO_SETTINGS:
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
    for name, value in read_table(path).items():
        yield Given(name.replace("-", "_"), value, f"{path}: {name}", f"file {path}", str)


def _from_env_file(path: Path, problems: list[str]) -> Iterator[Given]:
    variables = read_variables(path)
    for name in variables:
        if name in NO_SETTINGS:
            problems.append(f"{path}: {name}: it is read before this file; set it in the environment")
        elif not name.startswith(ENVIRONMENT_PREFIX):
            problems.append(f"{path}: {name}: no such setting; did you mean {name.upper()}?")
    for given in _from_environment(variables, problems):
        yield given._replace(where=f"{path}: {given.where}", origin=f"file {path}")


def _resolve(source: Iterable[Given], problems: list[str]) -> dict[str, Given]:
    """Map one source's values to fields; report names that are no setting and settings that stand twice."""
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


def _meaning(setting: Setting, given: Given) -> tuple[object, str]:
    """Return a value without what stands around it, and a note if it looks like a mistake. Raise ValueError."""
    if not isinstance(given.value, str):
        return given.value, ""
    if setting.kind in ("directory", "file"):
        try:
            return path_of(given.value)
        except ValueError as error:
            raise ValueError(f"{given.value!r} is refused: {error}") from None
    text = bare(given.value)
    if not setting.secret:
        return unquoted(text), ""
    return text, "" if unquoted(text) == text else "the quotes around the value are a part of the secret"


def _read_secret(given: Given, problems: list[str]) -> str | None:
    """Read a secret from the file that was named."""
    path = str(given.value)
    try:
        path = path_of(path)[0]
        secret = read_written(path, SECRET_FILE_BYTES_MAX)
        if not secret:
            raise ValueError("it is empty")
        return secret
    except OSError as error:
        problems.append(f"{given.where}: {path} cannot be read: {error.strerror}")
    except ValueError as error:
        problems.append(f"{given.where}: {path} does not hold a secret: {error}")
    return None


def _explain(detail: Mapping[str, Any], chosen: Mapping[str, Given]) -> str:
    """Say in one line what pydantic refused: the source, the value, and what is allowed."""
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
    if setting.kind == "size" and detail["type"] == "value_error":
        return f"{given.where}: {shown} is refused; {setting.field} takes {setting.allowed}, written as 64kb, 16mb, 1gb"
    if setting.kind in EXPLAINED_KINDS:
        return f"{given.where}: {shown} is refused: {reason}"
    return f"{given.where}: {shown} is refused; {setting.field} takes {setting.allowed}"
