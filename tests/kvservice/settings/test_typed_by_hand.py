"""Settings as people type them work, or are refused with the cause."""

from pathlib import Path

import pytest

from kvservice.settings.sources import ConfigError, load_config


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        (b"\r\n\r\n\r\nmaxmemory = 64mb\r\n", "at line 4,"),
        (b'maxmemory = "64 MB"', "written as 64kb, 16mb, 1gb"),
        (b'maxmemory = "512Mi"', "written as 64kb, 16mb, 1gb"),
        (b"requirepass = 123456", "the value is refused: not a text; put it in quotes"),
    ],
)
def test_a_refusal_names_the_cause(tmp_path: Path, text: bytes, cause: str) -> None:
    (tmp_path / "redan.toml").write_bytes(text)
    with pytest.raises(ConfigError, match=cause):
        load_config({}, {}, tmp_path / "redan.toml")


def test_an_empty_variable_of_a_windows_file_names_no_config_file() -> None:
    assert load_config({}, {"REDAN_CONFIG": "\r"}).places == {}


def test_a_variable_in_another_encoding_is_refused_for_that() -> None:
    password = "sécret".encode("cp1252").decode(errors="surrogateescape")
    with pytest.raises(ConfigError, match="the value is refused: it is not UTF-8"):
        load_config({}, {"REDAN_REQUIREPASS": password})
