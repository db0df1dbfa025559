"""Settings: their values, their sources, what is refused and how, and the files generated from them."""

import tomllib
from pathlib import Path

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from pydantic import ValidationError

from kvservice.settings.config import CLUSTER_MEMBERS_MAX, MUTABLE_FIELDS, SETTINGS, Config
from kvservice.settings.examples import HIDDEN, example_environment, example_toml, print_json, print_toml
from kvservice.settings.redis_names import (
    REDIS_SETTINGS,
    ConfigSetError,
    change_redis_settings,
    redis_settings,
)
from kvservice.settings.sources import ConfigError, load_config
from kvservice.settings.values import HostPort, format_size, parse_address, parse_members, parse_size
from replication.core.membership import MEMBERS_MAX
from tests.harness.texts import texts

ROOT = Path(__file__).resolve().parents[3]


def refused(
    flags: dict[str, str] | None = None, environ: dict[str, str] | None = None, file: Path | None = None
) -> tuple[str, ...]:
    with pytest.raises(ConfigError) as caught:
        load_config(flags or {}, environ or {}, file)
    return caught.value.problems


@pytest.mark.parametrize(
    ("text", "size"),
    [("0", 0), ("1048576", 1048576), ("1k", 1000), ("1kb", 1024), ("64MB", 64 << 20), ("2g", 2 * 10**9), ("7b", 7)],
)
def test_size_settings_parse_units_like_redis(text: str, size: int) -> None:
    assert parse_size(text) == size


@pytest.mark.parametrize("text", ["", "kb", "-1", "1.5gb", "1tb", "1 kb x", "１", "9" * 20, True, 1.0, None])
def test_malformed_size_setting_is_rejected(text: object) -> None:
    with pytest.raises(ValueError, match="not a size"):
        parse_size(text)


@given(st.integers(0, 1 << 50))
def test_formatted_size_parses_back_to_same_value(size: int) -> None:
    assert parse_size(format_size(size)) == size


@pytest.mark.parametrize("text", ["127.0.0.1:0", "[::1]:6379", "node-1.redan.svc:7400", "localhost:65535"])
def test_parsed_address_formats_back_to_same_text(text: str) -> None:
    assert str(parse_address(text)) == text


@pytest.mark.parametrize(
    "text",
    [
        "6379",
        ":6379",
        "host:",
        "host:65536",
        "host:-1",
        "::1:6379",
        "[::1:6379",
        "[x]:1",
        "a b:1",
        "h\n:1",
        "h:１",
        6379,
    ],
)
def test_malformed_address_setting_is_rejected(text: object) -> None:
    with pytest.raises(ValueError, match="address"):
        parse_address(text)


def test_member_list_requires_unique_names_and_unique_connectable_addresses() -> None:
    assert [str(member) for member in parse_members("n1=a:1, n2=b:2")] == ["n1=a:1", "n2=b:2"]
    with pytest.raises(ValueError, match="twice"):
        parse_members("n1=a:1,n1=b:2")
    with pytest.raises(ValueError, match="the address a:1 is listed twice"):
        parse_members("n1=a:1,n2=a:1")
    for unreachable in ("n2=a:0", "n2=0.0.0.0:1", "n2=[::]:1"):
        with pytest.raises(ValueError, match="an address that others cannot connect to; name a host, and a port"):
            parse_members(f"n1=a:1,{unreachable}")
    with pytest.raises(ValueError, match="is not a member"):
        parse_members("a:1")


def test_initial_cluster_is_limited_to_64_members() -> None:
    assert CLUSTER_MEMBERS_MAX == MEMBERS_MAX
    members = [f"n{number}=127.0.0.1:{1000 + number}" for number in range(1, MEMBERS_MAX + 2)]
    assert len(Config(initial_cluster=parse_members(",".join(members[:-1]))).initial_cluster) == MEMBERS_MAX
    with pytest.raises(ValueError, match="names 65 members, and a cluster has at most 64"):
        Config(initial_cluster=parse_members(",".join(members)))


@pytest.mark.parametrize("setting", ["join", "advertise_peer_addr", "advertise_resp_addr", "advertise_grpc_addr"])
def test_join_and_advertise_addresses_reject_wildcard_host_and_port_zero(setting: str) -> None:
    for unreachable in ("127.0.0.1:0", "0.0.0.0:7400"):
        with pytest.raises(ValueError, match="an address that others cannot connect to"):
            Config.model_validate({setting: unreachable})


def test_peer_alias_domain_setting_must_be_a_domain_and_needs_fully_qualified_peer_address() -> None:
    named = {"advertise_peer_addr": "n1.pods.test:7401"}
    config = Config.model_validate({**named, "peer_alias_domain": "services.test."})
    assert (config.peer_domain, config.peer_alias_domain) == ("pods.test", "services.test.")
    for wrong in (".test", "services.test:7401", "a b"):
        with pytest.raises(ValueError, match="not a domain"):
            Config.model_validate({**named, "peer_alias_domain": wrong})
    for address in ("", "n1:7401", "127.0.0.1:7401", "[::ffff:127.0.0.1]:7401"):
        with pytest.raises(ValueError, match="peer_alias_domain needs an advertise_peer_addr"):
            Config.model_validate({"advertise_peer_addr": address, "peer_alias_domain": "services.test"})


def test_joining_node_with_wildcard_peer_address_needs_advertise_peer_addr() -> None:
    joining = {"join": "127.0.0.1:7401", "peer_addr": "0.0.0.0:7401"}
    with pytest.raises(ValueError, match=r"this node is at 0\.0\.0\.0:7401; set advertise_peer_addr"):
        Config.model_validate(joining)
    assert Config.model_validate({**joining, "advertise_peer_addr": "n4:7401"}).advertise_peer_addr is not None


def test_setting_precedence_is_flag_then_environment_then_file_then_default(tmp_path: Path) -> None:
    file = tmp_path / "redan.toml"
    file.write_text('maxclients = 1\nmaxmemory = "1mb"\ntimeout = 1\n')
    loaded = load_config(
        {"maxclients": "3"}, {"REDAN_MAXCLIENTS": "2", "REDAN_MAXMEMORY": "2mb", "REDAN_CONFIG": str(file)}
    )
    config = loaded.config
    assert (config.maxclients, config.maxmemory, config.timeout, config.databases) == (3, 2 << 20, 1, 16)
    assert loaded.origins["maxclients"] == "flag --maxclients"
    assert loaded.origins["maxmemory"] == "environment REDAN_MAXMEMORY"
    assert loaded.origins["timeout"] == f"file {file}"
    assert loaded.origins["databases"] == "default"


def test_unknown_setting_is_rejected_with_closest_name_suggested(tmp_path: Path) -> None:
    file = tmp_path / "redan.toml"
    file.write_text("fsink = 'always'\n[disk]\nfsync = 'os'\n")
    problems = refused({"maxmemroy": "1"}, {"REDAN_MAXCLIENT": "5", "OTHER": "x"}, file)
    assert problems == (
        "--maxmemroy: no such setting; did you mean --maxmemory?",
        "REDAN_MAXCLIENT: no such setting; did you mean REDAN_MAXCLIENTS?",
        f"{file}: fsink: no such setting; did you mean fsync?",
        f"{file}: disk: no such setting",
    )


def test_invalid_setting_error_names_its_source_and_allowed_values() -> None:
    problems = refused({"maxmemory_samples": "100", "fsync": "never"}, {"REDAN_TIMEOUT": "-1"})
    assert set(problems) == {
        "--maxmemory-samples: '100' is refused; maxmemory_samples takes a whole number from 1 to 64",
        "--fsync: 'never' is refused; fsync takes one of always, interval, os",
        "REDAN_TIMEOUT: '-1' is refused; timeout takes a whole number from 0 to 2147483647 (seconds)",
    }


def test_kubernetes_service_link_variables_are_not_treated_as_settings() -> None:
    links = {
        "REDAN_SERVICE_HOST": "10.0.0.1",
        "REDAN_SERVICE_PORT": "6379",
        "REDAN_SERVICE_PORT_RESP": "6379",
        "REDAN_PORT": "tcp://10.0.0.1:6379",
        "REDAN_PORT_6379_TCP": "tcp://10.0.0.1:6379",
        "REDAN_PORT_6379_TCP_ADDR": "10.0.0.1",
        "REDAN_HEADLESS_SERVICE_HOST": "None",
    }
    assert load_config({}, links).config == Config()


def test_secret_is_read_from_file_without_trailing_newline(tmp_path: Path) -> None:
    secret = tmp_path / "password"
    secret.write_text("open sesame\n")
    assert load_config({}, {"REDAN_REQUIREPASS_FILE": str(secret)}).config.requirepass == "open sesame"
    assert "is set already by" in refused({}, {"REDAN_REQUIREPASS_FILE": str(secret), "REDAN_REQUIREPASS": "x"})[0]
    assert "cannot be read" in refused({"requirepass_file": str(tmp_path / "absent")})[0]
    assert "longer than" in refused({"requirepass_file": "/dev/zero"})[0]


def test_settings_ignore_byte_order_mark_and_trailing_whitespace(tmp_path: Path) -> None:
    plain = {"requirepass": "open sesame", "data_dir": "kept here", "name": "n7", "maxmemory": "1gb"}
    expected = load_config(plain, {}).config
    toml = "".join(f'{name} = "{value}"\n' for name, value in plain.items() if name != "requirepass")
    for mark in ("", "\ufeff"):
        for end in ("", "\n", "\r\n", "\r\n\r\n", " \t\n", "\n\n"):
            secret, settings = tmp_path / "secret", tmp_path / "redan.toml"
            secret.write_bytes(f"{mark}open sesame{end}".encode())
            settings.write_bytes((mark + toml.replace("\n", "\r\n") + end).encode())
            named = {f"{mark}REDAN_CONFIG": f"{settings}{end}", "REDAN_REQUIREPASS_FILE": f"{secret}{end}"}
            assert load_config({}, named).config == expected
            spoken = {f"REDAN_{name.upper()}": f"{mark}{value}{end}" for name, value in plain.items()}
            assert load_config({}, spoken).config == expected
            assert load_config({name: value + end for name, value in plain.items()}, {}).config == expected


def test_multiline_secret_is_same_with_lf_and_crlf_line_endings(tmp_path: Path) -> None:
    secret = tmp_path / "secret"
    for end in ("\n", "\r\n"):
        secret.write_bytes(f"first half of it{end}second half{end}".encode())
        config = load_config({"cluster_secret_file": str(secret)}, {}).config
        assert config.cluster_secret == "first half of it\nsecond half"


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be", "utf-32", "latin-1"])
def test_non_utf8_config_or_secret_file_is_rejected_with_encoding_error(tmp_path: Path, encoding: str) -> None:
    file = tmp_path / "written"
    file.write_bytes('name = "n1"\ndata_dir = "Börse"\n'.encode(encoding))
    for problems in (refused(file=file), refused({"requirepass_file": str(file)})):
        (problem,) = problems
        assert problem.endswith(": it is not UTF-8 text; save it as UTF-8")
        assert "rse" not in problem


@pytest.mark.parametrize("name", ["requirepass", "cluster_secret"])
@pytest.mark.parametrize("content", ["", "\n", "\r\n", "\ufeff \n"])
def test_empty_secret_file_is_rejected(tmp_path: Path, name: str, content: str) -> None:
    file = tmp_path / "empty"
    file.write_text(content, encoding="utf-8")
    assert f"{file} does not hold a secret: it is empty" in refused({f"{name}_file": str(file)})[0]


def test_too_short_cluster_secret_is_rejected_without_being_shown() -> None:
    (problem,) = refused({"cluster_secret": "hunter2-hunter2"})
    assert problem.endswith("cluster_secret has 15 characters, but needs at least 16")
    assert "hunter2" not in problem
    assert load_config({"cluster_secret": "hunter2-hunter2-"}, {}).config.cluster_secret == "hunter2-hunter2-"


def test_password_is_hidden_in_config_errors_and_printed_config(tmp_path: Path) -> None:
    assert "hunter2" not in refused({"requirepass": "hunter2" * 100})[0]
    loaded = load_config({"requirepass": "hunter2"}, {})
    for text in (print_toml(loaded, with_origin=True), print_json(loaded, with_origin=False)):
        assert "hunter2" not in text
        assert HIDDEN in text


@pytest.mark.parametrize("text", ["maxclients = ", "= 1", "\xff", "maxclients = 1\nmaxclients = 2\n"])
def test_invalid_toml_config_file_is_rejected_with_one_line_error(text: str, tmp_path: Path) -> None:
    file = tmp_path / "redan.toml"
    file.write_bytes(text.encode("latin-1"))
    (problem,) = refused(file=file)
    assert problem.startswith(f"{file}: not a TOML file of settings")
    assert "\n" not in problem


def test_missing_config_file_is_rejected(tmp_path: Path) -> None:
    assert refused(file=tmp_path / "absent.toml") == (
        f"{tmp_path}/absent.toml: cannot be read: No such file or directory",
    )


def test_initial_members_come_from_initial_cluster_or_default_to_this_node() -> None:
    members = load_config({"name": "n2", "initial_cluster": "n1=a:1,n2=b:2,n3=c:3"}, {}).config.members
    assert [str(member) for member in members] == ["n1=a:1", "n2=b:2", "n3=c:3"]
    (problem,) = refused({"initial_cluster": "n2=a:1"})
    assert "this node's name is 'n1'" in problem
    assert load_config({"initial_cluster": "n1=a:1"}, {}).config.members[0].address == HostPort("a", 1)
    assert Config().members[0].address == Config().peer_addr
    advertised = load_config({"advertise_peer_addr": "redan-0.redan:7401"}, {}).config
    assert advertised.members[0].address == HostPort("redan-0.redan", 7401)


@pytest.mark.parametrize(
    ("flags", "text"),
    [
        ({"join": "a:1", "initial_cluster": "n1=a:1,n2=b:2"}, "join and initial_cluster"),
        ({"election_timeout_ms": "150"}, "election_timeout_ms (150) is less than twice heartbeat_interval_ms (100)"),
        ({"peer_tls_cert": "node.pem"}, "must be set together"),
    ],
)
def test_conflicting_cluster_settings_are_rejected(flags: dict[str, str], text: str) -> None:
    (problem,) = refused(flags)
    assert text in problem


def test_join_address_list_is_deduplicated() -> None:
    assert load_config({"join": "a:1, b:2,a:1"}, {}).config.join == (HostPort("a", 1), HostPort("b", 2))
    assert "write host:port" in refused({"join": "a"})[0]


def test_conflicting_size_limit_settings_are_rejected() -> None:
    assert "the longest value would not fit" in refused({"value_bytes_max": "2mb", "output_buffer_bytes_max": "1mb"})[0]
    assert "bounds every argument" in refused({"value_bytes_max": "1kb"})[0]


def test_every_setting_is_documented_and_has_valid_default() -> None:
    for setting in SETTINGS.values():
        assert setting.doc.endswith("."), setting.field
        assert setting.allowed, setting.field
        text = setting.format(setting.default)
        assert getattr(load_config({setting.field: text}, {}).config, setting.field) == setting.default, setting.field


@pytest.mark.slow
@example({"initial_cluster": "0\n0"})
@given(st.dictionaries(st.sampled_from(sorted(SETTINGS)), texts(20)))
def test_arbitrary_setting_values_either_load_or_raise_config_error(flags: dict[str, str]) -> None:
    try:
        loaded = load_config(flags, {})
    except ConfigError as error:
        problems = error.problems
    else:
        problems = ()
        assert flags.keys() == {field for field, origin in loaded.origins.items() if origin != "default"}
    assert not any("\n" in problem for problem in problems)


def test_runtime_config_change_is_atomic() -> None:
    config = Config()
    config.change({"maxmemory": "1gb", "timeout": 5})
    assert (config.maxmemory, config.timeout) == (1 << 30, 5)
    with pytest.raises(ValidationError):
        config.change({"timeout": 9, "key_bytes_max": 512 << 20})
    assert (config.timeout, config.key_bytes_max) == (5, 64 << 10)
    with pytest.raises(ValidationError):
        config.timeout = 1


def test_generated_example_config_files_are_up_to_date() -> None:
    assert (ROOT / "deploy/.env.example").read_text() == example_environment()
    assert (ROOT / "deploy/redan.toml").read_text() == example_toml()


def test_uncommented_example_config_files_equal_the_defaults() -> None:
    toml = "\n".join(line.removeprefix("#") for line in example_toml().splitlines() if not line.startswith("# "))
    table = {name: value for name, value in tomllib.loads(toml).items() if not name.endswith("_file")}
    assert table.keys() == SETTINGS.keys()
    assert Config.model_validate(table) == Config()
    lines = [line for line in example_environment().splitlines() if line.startswith("#REDAN_") and "_FILE=" not in line]
    environ = dict(line.removeprefix("#").split("=", 1) for line in lines)
    assert len(environ) == len(SETTINGS)
    assert load_config({}, environ).config == Config()


def test_printed_config_loads_back_to_same_settings(tmp_path: Path) -> None:
    loaded = load_config({"maxmemory": "123456", "data_dir": 'a "b"\\c', "initial_cluster": "n1=[::1]:1"}, {})
    file = tmp_path / "printed.toml"
    for with_origin in (False, True):
        file.write_text(print_toml(loaded, with_origin=with_origin))
        assert load_config({}, {}, file).config == loaded.config


def test_config_get_formats_values_like_redis() -> None:
    shown = redis_settings(load_config({"maxmemory": "100mb", "resp_addr": "127.0.0.2:7000"}, {}).config)
    assert shown["maxmemory"] == "104857600"
    assert shown["latency-tracking"] == "yes"
    assert shown["appendfsync"] == "always"
    assert (shown["bind"], shown["port"]) == ("127.0.0.2", "7000")
    assert Path(shown["dir"]).is_absolute()
    assert shown.keys() == REDIS_SETTINGS.keys()


def test_config_set_applies_values_and_returns_changed_fields() -> None:
    config = Config()
    changed = change_redis_settings(config, [("MaxMemory", "10mb"), ("loglevel", "warning"), ("timeout", "0")])
    assert changed == {"maxmemory", "log_level"}
    assert (config.maxmemory, config.log_level) == (10 << 20, "warning")
    mutable = {row.field for row in REDIS_SETTINGS.values() if row.mutable}
    assert mutable
    assert mutable <= MUTABLE_FIELDS


FAILED = "CONFIG SET failed (possibly related to argument '{}') - {}"


@pytest.mark.parametrize(
    ("pairs", "text"),
    [
        ([("maxmemory", "lots")], FAILED.format("maxmemory", "argument must be a memory value")),
        ([("maxmemory", "1mb"), ("MAXMEMORY", "2mb")], FAILED.format("maxmemory", "duplicate parameter")),
        ([("databases", "3")], FAILED.format("databases", "can't set immutable config")),
        ([("nosuch", "1")], "Unknown option or number of arguments for CONFIG SET - 'nosuch'"),
        ([("timeout", "-1")], FAILED.format("timeout", "argument must be between 0 and 2147483647 inclusive")),
        ([("timeout", "1x")], FAILED.format("timeout", "argument couldn't be parsed into an integer")),
        ([("latency-tracking", "maybe")], FAILED.format("latency-tracking", "argument must be 'yes' or 'no'")),
        (
            [("loglevel", "loud")],
            FAILED.format("loglevel", "argument(s) must be one of the following: debug, verbose, notice, warning"),
        ),
        ([("maxclients", "7"), ("nosuch", "1")], "Unknown option or number of arguments for CONFIG SET - 'nosuch'"),
    ],
)
def test_invalid_config_set_returns_redis_error_text_and_changes_nothing(
    pairs: list[tuple[str, str]], text: str
) -> None:
    config = Config()
    with pytest.raises(ConfigSetError) as caught:
        change_redis_settings(config, pairs)
    assert str(caught.value) == text
    assert config == Config()
