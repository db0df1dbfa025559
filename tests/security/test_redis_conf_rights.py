"""A redis.conf grants the same rights as on Redis, or is refused with the line and the remedy."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from kvservice.cli.redis_conf import load_redis_conf
from kvservice.cli.redis_conf_directives import IGNORED, PEER_TLS, PRIORITIES, REFUSED, WARNINGS
from kvservice.node.config_names import FIXED, TUNING
from kvservice.settings.config import Config
from kvservice.settings.sources import ConfigError
from tests.harness.oracle import NEWER_SERVERS, REDIS_7_0, REDIS_8_8, Connection, Oracle, Server
from tests.harness.process import NodeProcess
from tests.harness.resp2 import bulk_of, parts_of

FILE = Path("redis.conf")
TLS = "tls-port 6380\ntls-cert-file a.crt\ntls-key-file a.key\ntls-ca-cert-file ca.crt\n"
IMAGE = {"REDAN_RESP_ADDR": "[::]:6379", "REDAN_GRPC_ADDR": "[::]:7400"}
USERS = ["user app on nopass +@all", "user some on nopass resetchannels &a +@all (+get)", "user anew &* reset on"]


@pytest.fixture(autouse=True)
def _in_a_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def load(text: str, environ: dict[str, str] | None = None, **flags: str) -> Config:
    FILE.write_text(text)
    return load_redis_conf(FILE, flags, environ or {})[0].config


def refusal(text: str, environ: dict[str, str] | None = None, **flags: str) -> str:
    with pytest.raises(ConfigError) as refused:
        load(text, environ, **flags)
    return str(refused.value)


def test_every_setting_that_config_get_only_shows_is_either_ignored_or_refused_in_a_redis_conf() -> None:
    tables = (IGNORED, WARNINGS, REFUSED, PRIORITIES)
    assert [name for name in (*FIXED, *TUNING) if sum(name in table for table in tables) != 1] == []


def test_ignored_directives_change_no_setting() -> None:
    assert load(TLS + "".join(f"{name} 1\n" for name in (*IGNORED, *WARNINGS, *PRIORITIES))) == load(TLS)


def test_directive_that_cannot_be_honoured_is_refused_with_its_line_and_remedy_also_in_an_included_file() -> None:
    for name, (advice, harmless) in REFUSED.items():
        Path("more.conf").write_text(f"\n{name.upper()} hunter2\n")
        assert refusal(f"{TLS}include more.conf") == f"more.conf:2: {name}: remove this line: {advice}"
        for value in harmless:
            assert load(f'{TLS}{name} "{value.upper()}"') == load(TLS)


@pytest.mark.parametrize(
    ("line", "said"),
    [
        ("tls-allowlist app.example.com", "no such directive, so it cannot be honoured; remove this line"),
        ("search-max-search-results 10", "remove this line"),
        ("tls-auth-client-user CN", "did you mean tls-auth-clients-user?"),
        ("tls-auth-clients-user URI", "one of off, CN"),
        ("acl-pubsub-default all", "one of resetchannels, allchannels"),
        ("loadmodule /lib/libvalkey_ldap.so", "use ACL users instead"),
        ("min-replicas-to-write 1", "run three nodes"),
        ("replica-priority 0", "--read-replica"),
        ("enable-module-command local", "modules cannot be loaded"),
        ("hide-user-data-from-log yes\nloglevel debug", "choose another level"),
    ],
)
def test_line_that_would_change_rights_or_results_unnoticed_is_refused(line: str, said: str) -> None:
    text = refusal(TLS + line)
    assert f"redis.conf:5: {line.split()[0]}: " in text
    assert said in text


@pytest.mark.parametrize("name", PEER_TLS)
def test_tls_between_servers_needs_peer_tls_once_the_peer_port_is_open_to_other_machines(name: str) -> None:
    text, opened = f"{name} yes", {"peer_addr": "0.0.0.0:7401"}
    assert "--peer-tls-cert" in refusal(text, **opened)
    assert load(text, **opened, peer_tls_cert="a", peer_tls_key="b", peer_tls_ca="c").peer_tls_cert
    assert load(text).peer_tls_cert is None


@pytest.mark.parametrize("line", ["protected-mode no", "requirepass pw", "user default on >pw +@all"])
def test_variables_of_the_image_do_not_open_the_addresses_that_bind_leaves_closed(line: str) -> None:
    text = f"bind 127.0.0.1\n{line}"
    assert "redis.conf:1: bind: REDAN_RESP_ADDR and REDAN_GRPC_ADDR would serve" in refusal(text, IMAGE)
    assert "give --grpc-addr" in refusal(text, IMAGE, resp_addr="127.0.0.1:6379")
    assert load(text, IMAGE, resp_addr="[::]:6379", grpc_addr="[::]:7400")
    assert load(f"bind 0.0.0.0\n{line}", IMAGE)
    assert load("bind 127.0.0.1", IMAGE).protected_mode


def test_variables_of_the_image_do_not_open_a_port_without_tls_beside_port_0() -> None:
    text, local = f"{TLS}port 0\nprotected-mode no", "127.0.0.1:6379"
    assert "redis.conf:5: port: REDAN_GRPC_ADDR would serve" in refusal(text, IMAGE, resp_addr=local)
    assert load(text, IMAGE, resp_addr=local, grpc_addr="127.0.0.1:7400").resp_tls_addr


def test_requirepass_does_not_open_a_default_user_to_which_the_aclfile_gives_other_passwords() -> None:
    text, users = "requirepass hunter2\naclfile users.acl", Path("users.acl")
    for rules in ("on >other +@all", "on +@all"):
        users.write_text(f"user default {rules}")
        said = refusal(text)
        assert "redis.conf:1: requirepass: Redis ignores it beside an aclfile" in said
        assert "hunter2" not in said
        assert load(text, requirepass="chosen").requirepass == "chosen"
    for line in ("user default on >other >hunter2", "user default on nopass", "user default off", "user app on >other"):
        users.write_text(line)
        assert load(text).requirepass == "hunter2"


@pytest.mark.tools
@pytest.mark.parametrize("server", NEWER_SERVERS, ids=lambda server: server.name)
def test_default_of_every_setting_that_a_server_leaves_out_of_config_get_is_accepted(server: Server) -> None:
    # Such a setting is found only by its exact name, which is among the strings of the program.
    words = sorted(set(re.findall(rb"\0([a-z]+(?:-[a-z0-9]+)+)(?=\0)", server.path.read_bytes())))
    with Oracle(server=server) as oracle:
        listed, *replies = oracle.send([[b"CONFIG", b"GET", word] for word in (b"*", *words)])
    shown = {bulk_of(name) for name in parts_of(listed)[::2]}
    pairs = [[bulk_of(part) for part in parts_of(reply)] for reply in replies]
    hidden = [b'%b "%b"' % tuple(pair) for pair in pairs if pair and pair[0] not in shown]
    assert hidden
    assert load(b"\n".join(hidden).decode()) == load("hz 10")


def test_tls_lines_apply_to_a_tls_port_that_a_flag_opens() -> None:
    text = TLS.replace("tls-port 6380", "tls-auth-clients-user CN")
    assert load(text).tls_auth_clients_user == "off"
    assert load(text, grpc_tls_addr="127.0.0.1:7410").tls_auth_clients_user == "CN"


def test_flag_overrides_acl_pubsub_default_for_the_users_of_the_file() -> None:
    assert "&*" not in load(f"acl-pubsub-default allchannels\n{USERS[0]}", acl_pubsub_default="resetchannels").acl_users


def channels_at(server: Oracle | Connection) -> list[object]:
    """Make some more users, and return the channels of all users and their selectors."""
    changes = ("made on (+get)", "bad &a", "some (+set)", "again resetchannels", "again reset", "default (+get)")
    replies = server.send([f"ACL SETUSER {change}".encode().split() for change in changes])
    lines = [bulk_of(line).replace(b"(", b"( ").split() for line in parts_of(server.send([[b"ACL", b"LIST"]])[0])]
    channels = [[words[1], *(word for word in words if word.startswith((b"&", b"(")))] for words in lines]
    return [*replies, *channels, *server.send([[b"CONFIG", b"GET", b"acl-pubsub-default"]])]


@pytest.mark.parametrize("server", [REDIS_7_0, pytest.param(REDIS_8_8, marks=[pytest.mark.tools, pytest.mark.nightly])])
@pytest.mark.parametrize("value", ["allchannels", "resetchannels"])
@pytest.mark.parametrize("has_aclfile", [False, True])
def test_acl_pubsub_default_gives_users_the_same_channels_as_in_redis(tmp_path, server, value, has_aclfile) -> None:
    Path("users.acl").write_text("\n".join(USERS))
    lines = [f"aclfile {tmp_path}/users.acl"] if has_aclfile else USERS
    FILE.write_text("\n".join([*lines, f"acl-pubsub-default {value}"]))
    with Oracle("--include", str(tmp_path / FILE), server=server) as oracle:
        expected = channels_at(oracle)
    with NodeProcess(tmp_path, str(tmp_path / FILE)) as node, node.connect() as peer:
        assert channels_at(Connection(peer)) == expected
