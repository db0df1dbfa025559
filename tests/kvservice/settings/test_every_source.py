"""A value means the same from every source. The list of settings comes from the program."""

import json
import shlex
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from kvservice.cli.serve import given_in
from kvservice.cli.setting_flags import load_given
from kvservice.settings.config import SETTINGS, Config
from kvservice.settings.durations import UNIT_SECONDS
from kvservice.settings.redis_names import REDIS_SETTINGS, ConfigSetError, change_redis_settings
from kvservice.settings.rows import Setting
from kvservice.settings.sources import ConfigError, Loaded

REFUSED = object()
LISTS = {
    "listening": "127.0.0.1:7000,127.0.0.2:7000",
    "optional listening": "127.0.0.1:7000,127.0.0.2:7000",
    "addresses": "a:1,b:2",
    "host names": "a.example,b.example",
    "members": "n1=127.0.0.1:7401",
}
# Redis's name stands for other values here, or for a path relative to `dir`.
DIFFERENT_IN_REDIS = {"bind", "port", "tls-port", "loglevel", "appendfsync", "client-output-buffer-limit", "dir"}
REDIS_NAMES = {row.field: name for name, row in REDIS_SETTINGS.items() if name not in DIFFERENT_IN_REDIS}


def load_arguments(arguments: list[str], environ: dict[str, str]) -> Loaded:
    return load_given(given_in(arguments), environ)


def duration_of(setting: Setting) -> str:
    """Return a valid value of a setting, in another unit than its own."""
    return f"{(setting.default or 1) * UNIT_SECONDS[setting.unit] * 1_000_000}us"


def spellings(setting: Setting) -> Iterator[tuple[str, object]]:
    """Yield values as text, and as TOML can also write them."""
    default = setting.format(setting.default)
    yield default, setting.default if isinstance(setting.default, int) else default
    yield "", ""
    if setting.unit in UNIT_SECONDS:
        yield from ((text, text) for text in (duration_of(setting), "soon"))
    elif setting.kind.startswith("size"):
        yield "32MiB", 32 * 2**20
    elif setting.kind == "switch":
        yield from (("no", False), ("ON", True))
    elif setting.kind in LISTS:
        yield LISTS[setting.kind], LISTS[setting.kind].split(",")
    elif setting.secret:
        yield (r"a long $secret # with \n", r"a long $secret # with \n")


def outcome(setting: Setting, load: Callable[[], Config]) -> object:
    try:
        return getattr(load(), setting.field)
    except ConfigError, ConfigSetError:
        return REFUSED


def from_file(setting: Setting, path: Path, text: str) -> object:
    path.write_text(text)
    return outcome(setting, lambda: load_arguments([str(path)], {}).config)


def from_config_set(setting: Setting, text: str) -> object:
    config = Config()
    return outcome(setting, lambda: (change_redis_settings(config, [(REDIS_NAMES[setting.field], text)]), config)[1])


def from_flag(setting: Setting, text: str) -> object:
    return outcome(setting, lambda: load_arguments([setting.flag, text], {}).config)


def from_variable(setting: Setting, text: str) -> object:
    return outcome(setting, lambda: load_arguments([], {setting.variable: text}).config)


def test_every_setting_means_the_same_as_flag_variable_and_in_each_kind_of_file(tmp_path: Path) -> None:
    for setting in SETTINGS.values():
        for text, typed in spellings(setting):
            found = [
                from_variable(setting, text),
                from_file(setting, tmp_path / "a.env", f"{setting.variable}={shlex.quote(text)}"),
                from_file(setting, tmp_path / "a.toml", f"{setting.field} = {json.dumps(text)}"),
                from_file(setting, tmp_path / "a.toml", f"{setting.field} = {json.dumps(typed)}"),
            ]
            assert found == [from_flag(setting, text)] * 4, (setting.field, text)


def test_redis_conf_and_config_set_give_the_value_of_the_flag_or_refuse(tmp_path: Path) -> None:
    for field, name in REDIS_NAMES.items():
        setting = SETTINGS[field]
        for text, _ in spellings(setting):
            expected = from_flag(setting, text)
            found = []
            if not name.startswith("tls-"):  # As in Redis, these have no effect without tls-port.
                found.append(from_file(setting, tmp_path / "redis.conf", f"{name} {shlex.quote(text)}"))
            if setting.mutable:
                found.append(from_config_set(setting, text))
            # Like Redis, they take fewer spellings of yes and no.
            allowed = [expected] if setting.unit in UNIT_SECONDS or text == "32MiB" else [expected, REFUSED]
            assert all(one in allowed for one in found), (name, text, found)


def test_every_duration_takes_a_unit() -> None:
    for setting in SETTINGS.values():
        if setting.field.endswith(("_ms", "seconds", "time", "timeout")) or setting.unit in UNIT_SECONDS:
            assert from_variable(setting, duration_of(setting)) == (setting.default or 1), setting.field
    with pytest.raises(ConfigError, match="REDAN_TIMEOUT: '1500ms' is not a whole number of seconds"):
        load_arguments([], {"REDAN_TIMEOUT": "1500ms"})
    with pytest.raises(ConfigError, match="--timeout: 'soon' is not a duration"):
        load_arguments(["--timeout", "soon"], {})
