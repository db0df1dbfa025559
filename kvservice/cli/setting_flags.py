"""The flags of `redan serve` and `redan config print`, and loading the settings that they name.

Guarantees: each setting has one flag, whose help is the setting's description, so `redan serve --help` is complete.
Leaves to the caller: reporting a ConfigError, and the exit code (kvservice.cli.serve).
"""

import os
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

import click

from kvservice.cli.complaint import complain
from kvservice.cli.options import Option
from kvservice.settings.config import SECTIONS, SETTINGS
from kvservice.settings.durations import UNIT_SECONDS
from kvservice.settings.env_file import is_env_file
from kvservice.settings.rows import Setting
from kvservice.settings.sources import (
    CONFIG_VARIABLE,
    NAMES,
    ConfigError,
    Loaded,
    file_of_settings,
    load_config,
    unknown_name,
)

COMMON_SETTINGS: Final = (
    *("data_dir", "resp_addr", "grpc_addr", "admin_addr", "requirepass"),
    *("maxmemory", "maxmemory_policy", "name", "peer_addr", "initial_cluster"),
)
"""The settings that the help lists first."""
# The settings check their paths themselves. This type only makes a shell complete the names of files.
_PATH: Final = click.Path(readable=False)
_METAVARS: Final[Mapping[str, str]] = {
    "size": "SIZE",
    "size or auto": "SIZE",
    "event classes": "LETTERS",
    "scorer": "NAME",
    "whole": "N",
    "switch": "yes|no",
    "listening": "HOST:PORT,…",
    "optional listening": "HOST:PORT,…",
    "optional address": "HOST:PORT",
    "host names": "NAME,…",
    "label": "TEXT",
    "addresses": "HOST:PORT,…",
    "file": "FILE",
    "permissions": "MODE",
    "members": "NAME=HOST:PORT,…",
    "name": "NAME",
    "directory": "DIR",
    "secret": "TEXT",
}


def _parameters() -> Iterator[click.Parameter]:
    yield click.Argument(["words"], nargs=-1, type=_PATH, metavar="[FILE]", help="A redis.conf, a *.toml, or a .env.")
    for field in COMMON_SETTINGS:
        yield from _flags(SETTINGS[field], "The ten settings that most nodes need")
    text = f"TOML or .env config file; or set {CONFIG_VARIABLE}."
    yield Option(["--config"], type=_PATH, metavar="FILE", help=text)
    for section, title in SECTIONS.items():
        for setting in SETTINGS.values():
            if setting.section == section and setting.field not in COMMON_SETTINGS:
                yield from _flags(setting, title)


def _flags(setting: Setting, section: str) -> Iterator[Option]:
    metavar = "|".join(setting.choices) if setting.choices and len(setting.choices) < 4 else _METAVARS.get(setting.kind)
    if setting.unit in UNIT_SECONDS:
        metavar = "DURATION"
    default = "" if setting.secret else f" [default: {setting.format(setting.default) or 'empty'}]"
    choices = ("yes", "no") if setting.kind == "switch" else setting.choices
    yield Option(
        [setting.flag, *(f"--{alias}" for alias in setting.aliases), setting.field],
        section,
        type=_PATH if setting.kind in ("file", "directory") else click.STRING,
        metavar=metavar or "WORD",
        help=f"{setting.doc} Takes {setting.allowed}.{default}",
        shell_complete=(lambda _ctx, _option, start: [one for one in choices if one.startswith(start)])
        if choices
        else None,
    )
    if setting.secret:
        text = f"Read the secret from a file. Unlike {setting.flag}, this hides it from ps."
        yield Option([f"{setting.flag}-file"], section, type=_PATH, metavar="FILE", help=text)


PARAMETERS: Final = tuple(_parameters())
FLAGS: Final = frozenset(flag for each in PARAMETERS if isinstance(each, Option) for flag in each.opts)


def load_given(given: Mapping[str, Any], environ: Mapping[str, str], own_flags: Sequence[str] = ()) -> Loaded:
    """Load the settings from the values of PARAMETERS and the other sources, and print warnings. Raises ConfigError.

    ``own_flags`` are the command's other options. They are suggested for a misspelt flag too.
    """
    flags = {name: value for name, value in given.items() if name in NAMES and value is not None}
    file: str | None = None
    problems: list[str] = []
    for word in given["words"]:
        if word.startswith("-"):
            problems.append(unknown_flag(word, own_flags))
        elif file is None and not problems:
            file = word
        elif not problems:  # what follows an unknown flag is most likely its value
            problems.append(f"unexpected argument '{word}'")
    if problems:
        raise ConfigError(problems)
    config = given.get("config")
    if file is None:
        loaded = load_config(flags, environ, None if config is None else file_of_settings("--config", config))
    elif config is not None:
        raise ConfigError([f"unexpected argument '{file}': --config names the file of settings already"])
    else:
        loaded = _load_file(file_of_settings("FILE", file), flags, environ)
    for note in loaded.notes:
        complain(note)
    return loaded


def unknown_flag(word: str, own_flags: Sequence[str]) -> str:
    """Return the error for a word that looks like a flag but was not taken as one. It shows no value."""
    from kvservice.cli.redis_server_flags import redis_server_advice  # imported late, because only this error needs it

    flag, known = word.partition("=")[0], [*FLAGS, *own_flags]
    if flag in known:
        return f"{flag}: a flag cannot follow --"
    advice = redis_server_advice(flag)
    return f"{flag}: no such setting; {advice}" if advice else unknown_name(flag, flag, known)


def _load_file(path: Path, flags: Mapping[str, str], environ: Mapping[str, str]) -> Loaded:
    """Load the settings from a config file given as a positional argument; its name determines the format."""
    if not (path.suffix or is_env_file(path) or os.path.exists(path)):
        raise ConfigError([f"unexpected argument '{path}'"])
    if environ.get(CONFIG_VARIABLE):
        complain(f"{path} is read instead of the file that {CONFIG_VARIABLE} names")
    if path.suffix.lower() == ".toml" or is_env_file(path):
        return load_config(flags, environ, path)
    from kvservice.cli.redis_conf import load_redis_conf

    loaded, notes = load_redis_conf(path, flags, environ)
    for note in notes:
        complain(note)
    return loaded
