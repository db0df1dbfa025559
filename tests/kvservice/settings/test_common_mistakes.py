"""Settings as people type them work, or are refused with the cause."""

from pathlib import Path

import pytest

from kvservice.settings.sources import ConfigError, Loaded, load_config


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        (b"\r\n\r\n\r\nmaxmemory = 64mb\r\n", "at line 4,"),
        (b'maxmemory = "64 MB"', "written as 64kb, 16mb, 1gb"),
        (b'maxmemory = "512 megs"', "written as 64kb, 16mb, 1gb"),
        (b"requirepass = 123456", "the value is refused: not a text; put it in quotes"),
    ],
)
def test_config_file_error_explains_common_syntax_mistakes(tmp_path: Path, text: bytes, cause: str) -> None:
    (tmp_path / "redan.toml").write_bytes(text)
    with pytest.raises(ConfigError, match=cause):
        load_config({}, {}, tmp_path / "redan.toml")


def test_config_path_variable_with_only_carriage_return_is_treated_as_unset() -> None:
    assert load_config({}, {"REDAN_CONFIG": "\r"}).places == {}


def test_non_utf8_environment_variable_is_rejected_with_encoding_error() -> None:
    password = "sécret".encode("cp1252").decode(errors="surrogateescape")
    with pytest.raises(ConfigError, match="the value is refused: it is not UTF-8"):
        load_config({}, {"REDAN_REQUIREPASS": password})


@pytest.fixture
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The home directory of a user who works in an empty folder."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    (tmp_path / "home").mkdir()
    return tmp_path / "home"


def from_file(name: str, text: str) -> Loaded:
    Path(name).write_bytes(text.encode())
    return load_config({}, {}, Path(name))


@pytest.mark.parametrize("written", ["~/data", '"~/data"', "'~/data'\r"])
def test_path_settings_expand_tilde_and_strip_quotes(home: Path, written: str) -> None:
    (home / "data").write_text("secret")
    (home / "data.toml").write_text("databases = 3")
    variables = dict.fromkeys(("REDAN_DATA_DIR", "REDAN_ACLFILE", "REDAN_REQUIREPASS_FILE"), written)
    loaded = load_config({}, variables | {"REDAN_CONFIG": written.replace("data", "data.toml")})
    config = loaded.config
    assert (config.data_dir, config.aclfile) == (home / "data", home / "data")
    assert (config.requirepass, config.databases, loaded.notes) == ("secret", 3, ())


@pytest.mark.parametrize("written", ["~/data", '"data"', "data\r"])
def test_data_dir_path_is_not_expanded_if_directory_with_that_literal_name_exists(home: Path, written: str) -> None:
    Path(written).mkdir(parents=True)
    loaded = load_config({}, {"REDAN_DATA_DIR": written})
    assert loaded.config.data_dir == Path(written)
    [note] = loaded.notes
    assert note.startswith(f"REDAN_DATA_DIR: {written!r} exists")


@pytest.mark.parametrize(
    "written",
    ["C:\temp\new", "\temp", r"C:\data", "C:/data", r".\data", "$HOME/d", "~nobody-here/d", '"d', "\u201cd\u201d"],
)
def test_path_that_is_probably_a_mistake_is_used_only_if_it_exists(home: Path, written: str) -> None:
    with pytest.raises(ConfigError, match=r"REDAN_DATA_DIR: .* is refused: a new path must be printable, and begin"):
        load_config({}, {"REDAN_DATA_DIR": written})
    Path(written).mkdir(parents=True)
    assert load_config({}, {"REDAN_DATA_DIR": written}).config.data_dir == Path(written)


@pytest.mark.parametrize("name", ["caf\udce9", "my\u00a0files", "\u0646\u200c\u0647"])
def test_only_the_new_part_of_a_path_must_be_printable(home: Path, name: str) -> None:
    path = home / name / "redan" / "data"
    with pytest.raises(ConfigError, match="a new path must be printable"):
        load_config({"data_dir": str(path)}, {})
    (home / name).mkdir()
    assert load_config({"data_dir": str(path)}, {}).config.data_dir == path


@pytest.mark.parametrize(
    "line",
    [r'data_dir = "C:\data"', 'name\u00a0= "a"', '\u200bname = "a"', "requirepass = \u201csecret\u201d", 'name = "a'],
)
def test_toml_syntax_error_names_its_place_but_no_value(home: Path, line: str) -> None:
    with pytest.raises(ConfigError, match=r"redan.toml: not a TOML file of settings: .*at line 2, column") as refusal:
        from_file("redan.toml", f"# Ours\n{line}")
    assert "secret" not in str(refusal.value)


def test_quotes_are_stripped_from_environment_values_except_secrets() -> None:
    loaded = load_config({}, {"REDAN_MAXMEMORY": '"1kb"', "REDAN_ACLFILE": '""', "REDAN_REQUIREPASS": '"word"'})
    assert (loaded.config.maxmemory, loaded.config.aclfile, loaded.config.requirepass) == (1024, None, '"word"')
    assert loaded.notes == ("REDAN_REQUIREPASS: the quotes around the value are a part of the secret",)


@pytest.mark.parametrize("variable", ["REDAN_REQUIREPASS", "REDAN_CLUSTER_SECRET"])
def test_empty_secret_variable_produces_warning(home: Path, variable: str) -> None:
    (home / ".env").write_text(f"{variable}=\n")
    for loaded in (load_config({}, {variable: " "}), load_config({}, {}, home / ".env")):
        [note] = loaded.notes
        assert f"{variable}: the value is empty" in note


VARIABLES = """\
REDAN_REQUIREPASS='pa$$ #word' # the first line
# A comment
export REDAN_DATA_DIR="~/my data"
COMPOSE_PROJECT_NAME="$USER"-test
URL="redis://$REDAN_RESP_ADDR"/0
REDAN_MAXMEMORY = 1kb # little
REDAN_CLUSTER_NAME=shop#1
REDAN_CLUSTER_SECRET= # none
"""


@pytest.mark.parametrize("mark", ["", "\ufeff"])
@pytest.mark.parametrize("line_end", ["\n", "\r\n", "\r"])
def test_env_file_parses_the_same_with_any_line_ending_or_byte_order_mark(home: Path, mark: str, line_end: str) -> None:
    config = from_file(".env", mark + VARIABLES.replace("\n", line_end)).config
    assert (config.requirepass, config.data_dir) == ("pa$$ #word", home / "my data")
    assert (config.maxmemory, config.cluster_name, config.cluster_secret) == (1024, "shop#1", "")


@pytest.mark.parametrize(
    ("line", "cause"),
    [
        ("REDAN_REQUIREPASS=secret${HOME}", "line 1: the value of REDAN_REQUIREPASS has $"),
        (r'REDAN_REQUIREPASS="secret\n"', "line 1: the value of REDAN_REQUIREPASS has $"),
        ("REDAN_REQUIREPASS='secret'#1", "line 1: the value of REDAN_REQUIREPASS has $"),
        ("REDAN_REQUIREPASS='secret\nREDAN_NAME=a'", "line 1 is not NAME=value"),
        ("\u200bREDAN_REQUIREPASS=secret", "line 1 is not NAME=value"),
        ("REDAN_REQUIREPASS= ''#secret", "line 1: the value of REDAN_REQUIREPASS has $"),
        ("REDAN_REQUIREPASS", "line 1 is not NAME=value"),
        ("REDAN-REQUIREPASS=secret", "line 1 is not NAME=value"),
        ("REDAN REQUIREPASS=secret", "line 1 is not NAME=value"),
        ("--requirepass=secret", "line 1 is not NAME=value"),
        ("REDAN_REQUIREPASS=secret$1", "line 1: the value of REDAN_REQUIREPASS has $"),
        ('REDAN_REQUIREPASS="secret', "has a quote that is not closed"),
        ("\nREDAN_REQUIREPASS secret", "line 2 is not NAME=value"),
        ("REDAN_REQUIREPAS=secret", "did you mean REDAN_REQUIREPASS?"),
        ("redan_requirepass=secret", "did you mean REDAN_REQUIREPASS?"),
        ("REDAN_CRASH_POINT=x", "set it in the environment"),
    ],
)
def test_malformed_or_ambiguous_env_file_line_is_rejected(home: Path, line: str, cause: str) -> None:
    with pytest.raises(ConfigError) as refusal:
        from_file("redan.env", line)
    assert cause in str(refusal.value)
    assert "secret" not in str(refusal.value)


@pytest.mark.parametrize("password", [r"a\\b", "a\\", r"a\nb", "${HOME}", 'a"b', "a #b", "`a`"])
def test_value_between_single_quotes_in_env_file_is_literal(home: Path, password: str) -> None:
    assert from_file(".env", f"REDAN_REQUIREPASS='{password}' # it's ours\n").config.requirepass == password


def test_variable_that_holds_further_lines_of_its_file_is_rejected() -> None:
    with pytest.raises(ConfigError, match="REDAN_REQUIREPASS: it holds further lines"):
        load_config({}, {"REDAN_REQUIREPASS": "secret\rREDAN_NAME=a\r"})
