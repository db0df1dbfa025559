"""Parses the flags of `redan serve` and `redan config print`, and loads the config file that they name.

Guarantees: each setting has one flag, whose help is the setting's description, so `redan serve --help` is complete.
Leaves to the caller: reporting a ConfigError, and the exit code (kvservice.cli.settings).
"""

import argparse
import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final, NoReturn

from kvservice.cli.complaint import complain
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
_SERVE: Final = """\
Run one node of a cluster until SIGTERM or SIGINT.

Examples:
  redan serve --data-dir ./data --maxmemory 1gb
  redan serve --resp-addr 0.0.0.0:6379 --requirepass-file ./password
  redan serve .env
  redan serve /etc/redis/redis.conf
"""
_CONFIG_PRINT: Final = """\
Show the settings that `redan serve` would use with the same arguments.

Examples:
  redan config print --origin
  redan config print /etc/redis/redis.conf
"""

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


class _SettingsParser(argparse.ArgumentParser):
    """A parser that raises ConfigError for bad usage, instead of printing a forty-line usage message."""

    def error(self, message: str) -> NoReturn:
        raise ConfigError([message])


def serve_parser() -> argparse.ArgumentParser:
    """Return the parser of `redan serve`."""
    return _parser("redan serve", _SERVE)


def config_print_parser() -> argparse.ArgumentParser:
    """Return the parser of `redan config print`."""
    parser = _parser("redan config print", _CONFIG_PRINT)
    parser.add_argument("--origin", action="store_true", default=False, help="also show the source of each value")
    parser.add_argument(
        "-o", "--output", choices=("toml", "json"), metavar="toml|json", default="toml", help="format (default: toml)"
    )
    return parser


def _parser(program: str, description: str) -> argparse.ArgumentParser:
    parser = _SettingsParser(
        prog=program,
        usage=f"{program} [FILE] [--SETTING VALUE]...",
        description=description,
        epilog="Precedence: flag, then REDAN_… variable, then file, then default.\n"
        "Sizes take kb, mb, gb; durations take ms, s, m, h, d.",
        formatter_class=argparse.RawDescriptionHelpFormatter,
        allow_abbrev=False,
        argument_default=argparse.SUPPRESS,
        add_help=False,
    )
    common = parser.add_argument_group("The ten settings that most nodes need")
    for field in COMMON_SETTINGS:
        _add_flags(common, SETTINGS[field])
    files = parser.add_argument_group("Config files and help")
    files.add_argument("file", nargs="?", default=None, metavar="FILE", help="a redis.conf, a *.toml, or a .env")
    files.add_argument("--config", metavar="FILE", help=f"TOML or .env config file (also: {CONFIG_VARIABLE})")
    files.add_argument("-h", "--help", action="help", help="show this help and exit")
    for section, title in SECTIONS.items():
        group = parser.add_argument_group(title)
        for setting in SETTINGS.values():
            if setting.section == section and setting.field not in COMMON_SETTINGS:
                _add_flags(group, setting)
    return parser


def _add_flags(group: argparse._ArgumentGroup, setting: Setting) -> None:
    names = (setting.flag, *(f"--{alias}" for alias in setting.aliases))
    metavar = "|".join(setting.choices) if setting.choices and len(setting.choices) < 4 else _METAVARS.get(setting.kind)
    if setting.unit in UNIT_SECONDS:
        metavar = "DURATION"
    default = "" if setting.secret else f" [default: {setting.format(setting.default) or 'empty'}]"
    text = f"{setting.doc} Takes {setting.allowed}.{default}".replace("%", "%%")
    group.add_argument(*names, dest=setting.field, metavar=metavar or "WORD", help=text)
    if setting.secret:
        file_flag = f"{setting.flag}-file"
        group.add_argument(
            file_flag,
            metavar="FILE",
            help=f"Read the secret from a file. Unlike {setting.flag}, this hides it from ps.",
        )


def parse(
    parser: argparse.ArgumentParser, arguments: Sequence[str], environ: Mapping[str, str], own_flags: Sequence[str] = ()
) -> tuple[Loaded, argparse.Namespace]:
    """Parse the arguments, load the settings and print any warnings. Raises ConfigError.

    ``own_flags`` are those that the caller has parsed already. They are suggested for a misspelt flag too.
    """
    chosen, rest = parser.parse_known_args(arguments)
    flags = {name: value for name, value in vars(chosen).items() if name in NAMES}
    problems: list[str] = []
    known = [option for action in parser._actions for option in action.option_strings if option.startswith("--")]
    for argument in rest:
        if argument.startswith("-"):
            flag = argument.partition("=")[0]
            problems.append(_unknown_flag(flag, [*known, *own_flags]))
        elif not problems:  # what follows an unknown flag is most likely its value
            problems.append(f"unexpected argument '{argument}'")
    if problems:
        raise ConfigError(problems)
    if chosen.file is None:
        path = file_of_settings("--config", chosen.config) if "config" in chosen else None
        loaded = load_config(flags, environ, path)
    elif "config" in chosen:
        raise ConfigError([f"unexpected argument '{chosen.file}': --config names the file of settings already"])
    else:
        loaded = _load_file(file_of_settings("FILE", chosen.file), flags, environ)
    for note in loaded.notes:
        complain(note)
    return loaded, chosen


def _unknown_flag(flag: str, known: Sequence[str]) -> str:
    from kvservice.cli.redis_server_flags import redis_server_advice  # imported late, because only this error needs it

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
