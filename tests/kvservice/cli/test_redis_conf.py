"""Tests of which redis.conf directives are applied, reported or rejected, compared with redis-server."""

import os
import subprocess
import time
from pathlib import Path

import pytest
import redis
from msgspec import msgpack

from kvservice.cli.program import run_command
from kvservice.cli.redis_conf import load_redis_conf
from kvservice.cli.redis_conf_syntax import RedisConf
from kvservice.process.user_files import Kept
from kvservice.settings.config import MB, Config
from kvservice.settings.sources import ConfigError
from persistence.data_dir import USERS_COPY
from tests.harness.oracle import NEWER_SERVERS, VALKEY_9_1, Connection, Oracle, Server
from tests.harness.process import TIMEOUT_S, NodeProcess
from tests.harness.resp2 import bulk_of, parts_of
from tests.harness.waiting import until
from tests.helm.charts import program

DEBIAN = Path("/etc/redis/redis.conf")
FILE = Path("redis.conf")
TLS = "tls-port 6380\ntls-cert-file a.crt\ntls-key-file a.key\ntls-ca-cert-file /ca.crt\n"


@pytest.fixture(autouse=True)
def _in_a_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def load(text: str, **flags: str) -> tuple[Config, str]:
    FILE.write_bytes(text.encode())
    loaded, notes = load_redis_conf(FILE, flags, {})
    return loaded.config, "\n".join(notes)


@pytest.mark.root
@pytest.mark.tools
@pytest.mark.skipif(not os.access(DEBIAN, os.R_OK), reason="the redis.conf of Debian's redis-server cannot be read")
def test_every_directive_in_debian_redis_conf_is_applied_or_reported() -> None:
    loaded, notes = load_redis_conf(DEBIAN, {}, {})
    assert set(loaded.config.resp_addr.hosts) <= {"127.0.0.1", "::1"}
    assert (loaded.config.data_dir, loaded.config.fsync) == (Path("/var/lib/redis"), "always")
    said = " ".join([*notes, *loaded.places.values()]).replace(",", " ").replace(":", " ").split()
    assert {directive.name for directive in RedisConf(DEBIAN).directives} <= set(said)


def test_node_and_redis_server_read_same_values_from_same_redis_conf(tmp_path: Path) -> None:
    Path("conf.d").mkdir()
    Path("conf.d/1.conf").write_text("maxmemory 1gb\ntimeout 700\n")
    Path("conf.d/2.conf").write_text("MaxMemory 100M\r\n\tlua-time-limit '300'\r\n")
    FILE.write_text(
        f'dir "{tmp_path}"\nport 0\nunixsocket sock\nmaxmemory 1\ninclude conf.d/*.conf\ntimeout 900\n'
        'requirepass "a \\"b\\" #\\x41"\nmaxmemory-policy ALLKEYS-lru\nproto-max-bulk-len 512mb\n'
        "appendonly yes\nappendfsync always\nloglevel notice\ndatabases 4\n"
    )
    names = ("maxmemory", "maxmemory-policy", "timeout", "lua-time-limit", "proto-max-bulk-len", "appendfsync")

    def values() -> object:
        with redis.Redis(unix_socket_path="sock", password='a "b" #A') as client:
            return client.config_get(*names, "loglevel", "databases")

    with subprocess.Popen([program("redis-server"), FILE, "--logfile", "redis.log"]) as server:
        try:
            deadline = time.monotonic() + TIMEOUT_S
            while not (Path("redis.log").exists() and "ready to accept" in Path("redis.log").read_text().lower()):
                assert time.monotonic() < deadline
                time.sleep(0.01)
            expected = values()
        finally:
            server.terminate()
    for name in ("appendonlydir", "dump.rdb"):
        Path(name).rename(f"moved-{name}")
    with NodeProcess(tmp_path, str(tmp_path / FILE)):
        assert values() == expected


@pytest.mark.parametrize(
    ("text", "address"),
    [
        ("hz 10", "[::]:6379"),
        ("port 7000\nbind 127.0.0.2 127.0.0.3", "127.0.0.2:7000,127.0.0.3:7000"),
        ("bind * ::*", "[::]:6379"),
        ("bind *", "0.0.0.0:6379"),
        ("bind -127.0.0.2 -2001:db8::1", "127.0.0.2:6379"),
    ],
)
def test_redis_conf_bind_and_port_combine_into_listen_address(text: str, address: str) -> None:
    config, _ = load(text)
    assert (str(config.resp_addr), config.protected_mode) == (address, True)


def test_redis_conf_tls_paths_are_resolved_relative_to_dir() -> None:
    config, _ = load(f'{TLS}tls-protocols "TLSv1.2 TLSv1.3"\nbind 127.0.0.2\naclfile users.acl\ndir /srv')
    assert (str(config.resp_tls_addr), config.tls_auth_clients) == ("127.0.0.2:6380", "yes")
    assert (config.tls_cert, config.tls_ca) == (Path("/srv/a.crt"), Path("/ca.crt"))
    assert config.aclfile == Path("/srv/users.acl")


@pytest.mark.parametrize("line_end", ["\r\n", "\r", " \t\n", "\n\ufeff"])
def test_redis_conf_accepts_byte_order_marks_and_any_line_ending(line_end: str) -> None:
    config, _ = load(line_end.join(["\ufeff# ours", "requirepass hunter2", "maxmemory 2MB", ""]))
    assert (config.requirepass, config.maxmemory) == ("hunter2", 2 * MB)


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("\n\nrequirpass hunter2", "redis.conf:3: requirpass: no such directive; did you mean requirepass?"),
        ("", "has no directive"),
        ("bnid 127.0.0.1", "did you mean bind?"),
        ("requirepass=hunter2", "not a directive"),
        ("requirepass\u00a0hunter2", "a plain space"),
        ("requirepass = hunter2", "has no '='"),
        ('requirepass "hunter2', "unbalanced quotes"),
        ("requirepass hunter2 # ours", "takes one value"),
        ('requirepass " "', "cannot begin or end with a space"),
        ('requirepass "hunter2\\xff"', "not UTF-8"),
        ("user default on >hunter2\naclfile users.acl", "both name the users"),
        ("user app on hunter2", "redis.conf:1: user: rule 2: Syntax error"),
        ("user app on >hunter2 +@all -flushal", "rule 4: Unknown command"),
        ("user app on >hunter2 db=1 +@all", "cannot be limited to databases"),
        ("user app on >hunter2 (resetdbs +get)", "cannot be limited to databases"),
        ("user app\nuser app on >hunter2", "redis.conf:2: user: the user 'app' is declared twice"),
        ('user "app on" >hunter2', "cannot be empty or contain spaces"),
        ("usre app on >hunter2", "did you mean user?"),
        ('rename-command FLUSHALL ""', "cannot be renamed or hidden"),
        ("replicaof primary 6379", "redan import"),
        (f"{TLS}port 0", "cannot be closed"),
        (f"{TLS}tls-protocols TLSv1.3", "both served"),
        (f"{TLS}tls-key-file-pass hunter2", "without a passphrase"),
        ("bind ::*", "includes all IPv4 addresses"),
        ("port many", "takes a number"),
        ("maxmemory 1.5gb", "redis.conf:1: maxmemory: '1.5gb' is refused"),
        ("include secrets.conf", "secrets.conf: cannot be read"),
        ("include redis.conf", "does one include itself?"),
    ],
)
def test_invalid_redis_conf_is_rejected_without_revealing_password(text: str, said: str) -> None:
    with pytest.raises(ConfigError) as refused:
        load(text)
    assert said in str(refused.value)
    assert "hunter2" not in str(refused.value)


def passwords_accepted(node: NodeProcess, *logins: str) -> list[str]:
    with node.connect() as peer:
        replies = Connection(peer).send([[b"AUTH", *login.encode().split(b":")] for login in logins])
    return [login for login, reply in zip(logins, replies, strict=True) if reply == b"+OK\r\n"]


def test_default_user_line_written_by_config_rewrite_is_treated_as_requirepass(tmp_path: Path) -> None:
    text = (Path(__file__).parent / "redis-7.2-rewritten.conf").read_text()
    assert load(f"{text}aclfile users.acl")[0].acl_users == ""
    FILE.write_text(text)
    with NodeProcess(tmp_path, str(tmp_path / FILE)) as node:
        assert passwords_accepted(node, "pw", "other") == ["pw"]
        with redis.Redis(*node.addresses["resp"], password="pw") as client:
            client.config_set("requirepass", "other")
        assert passwords_accepted(node, "pw", "other") == ["other"]


def test_redis_conf_with_only_default_user_removes_users_loaded_from_file_but_not_from_acl_setuser(
    tmp_path: Path,
) -> None:
    rewritten = "requirepass pw\nuser default on >pw ~* &* +@all\n"
    assert "nopass" not in load(f"{rewritten}user app on >x")[0].acl_users
    kept = tmp_path / "data" / USERS_COPY
    FILE.write_text("requirepass pw")
    with NodeProcess(tmp_path, str(tmp_path / FILE)) as node, redis.Redis(*node.addresses["resp"], password="pw") as it:
        it.execute_command("ACL SETUSER made on >x")
    for text, accepted in ((rewritten, ["made:x"]), (f"{rewritten}user app on >x", ["app:x"]), (rewritten, [])):
        FILE.write_text(text)
        with NodeProcess(tmp_path, str(tmp_path / FILE)) as node:
            with redis.Redis(*node.addresses["resp"], password="pw") as client:
                client.execute_command("ACL SETUSER other")  # answered once the file's users are in the log
            assert passwords_accepted(node, "made:x", "app:x") == accepted
            # The node notes in the background that it has read users from a file.
            if text != rewritten:
                until(lambda: kept.exists() and msgpack.decode(kept.read_bytes(), type=Kept).seen)


def test_redis_conf_users_are_loaded_and_removed_when_their_line_is_deleted(tmp_path: Path) -> None:
    text = 'requirepass old\nuser default on >new ~* &* +@all\nuser app on ">a b" ~app:* +@read (+set ~log:*)\n'
    logins = ("old", "new", "app:a b", "made:x")
    FILE.write_text(text)
    with NodeProcess(tmp_path, str(tmp_path / FILE)) as node:
        with redis.Redis(*node.addresses["resp"], password="new") as client:
            client.execute_command("ACL SETUSER made on >x")
            assert client.acl_dryrun("app", "SET", "log:1", "v") == b"OK"
            assert client.acl_dryrun("app", "SET", "app:1", "v") != b"OK"
        assert passwords_accepted(node, *logins) == ["new", "app:a b", "made:x"]
    FILE.write_text(text.partition("user app")[0])
    with NodeProcess(tmp_path, str(tmp_path / FILE)) as node:
        assert passwords_accepted(node, *logins) == ["new"]


def test_directives_of_newer_redis_versions_are_applied_or_reported_with_explanation() -> None:
    text = "commandlog-slow-execution-max-len 7\nmaxmemory-policy allkeys-lrm"
    config, notes = load(text)
    assert (config.slowlog_max_len, config.maxmemory_policy) == (7, "allkeys-lru")
    assert "taken as allkeys-lru" in notes


@pytest.mark.tools
@pytest.mark.parametrize("server", NEWER_SERVERS, ids=lambda server: server.name)
def test_redis_conf_with_every_setting_of_newer_redis_version_can_be_loaded(server: Server) -> None:
    with Oracle(server=server) as oracle:
        texts = [bulk_of(part).decode() for part in parts_of(oracle.send([[b"CONFIG", b"GET", b"*"]])[0])]
    lines = [f"{name} {value or repr('')}" for name, value in zip(texts[::2], texts[1::2], strict=True)]
    assert load("\n".join([*lines, "port 7000"]))[0].resp_addr.port == 7000
    if server is not VALKEY_9_1:  # whose package has no valkey.conf
        assert load((server.path.parents[1] / "etc/redis.conf").read_text())[0].protected_mode


def test_redis_conf_port_0_is_rejected_even_with_address_in_environment() -> None:
    FILE.write_text(f"{TLS}port 0")
    with pytest.raises(ConfigError, match="cannot be closed"):
        load_redis_conf(FILE, {}, {"REDAN_RESP_ADDR": "[::]:6379"})


def test_loading_redis_conf_warns_of_directives_that_are_ignored_or_overridden() -> None:
    text = "masterauth hunter2\nlookahead 1\nbind 127.0.0.1\nappendonly yes\nappendfsync no\nloadmodule bloom.so"
    _, notes = load(text, resp_addr="127.0.0.2:1")
    assert "not taken: masterauth, lookahead, appendonly\n" in notes
    assert "port and bind: overridden by --resp-addr" in notes
    assert "redis.conf:5: appendfsync: not taken: only --fsync changes" in notes
    assert "there are no modules" in notes
    assert "hunter2" not in notes


@pytest.mark.parametrize("appendonly", ["yes", "no"])
@pytest.mark.parametrize("appendfsync", ["everysec", "no", "always", "interval", "os"])
def test_only_the_setting_fsync_weakens_durability(appendonly: str, appendfsync: str) -> None:
    text = f"appendonly {appendonly}\nappendfsync {appendfsync}\nno-appendfsync-on-rewrite yes\n"
    assert load(text)[0].fsync == "always"
    assert load(text, fsync="interval")[0].fsync == "interval"


def test_redis_conf_notes_each_module_and_takes_the_default_dialect() -> None:
    modules = ["/lib/rejson.so", "/search/redisbloom.so", "redisearch.so DEFAULT_DIALECT 2"]
    config, notes = load("".join(f"loadmodule {module}\n" for module in modules))
    assert ":1: loadmodule: not needed: JSON and search are built in\n" in notes
    assert ":2: loadmodule: not taken: there are no modules other than JSON and search" in notes
    assert config.search_default_dialect == 2


def test_config_file_format_is_chosen_by_file_name(capsys: pytest.CaptureFixture[str]) -> None:
    Path("redan.toml").write_text('maxmemory = "3mb"')
    FILE.write_text("maxmemory 3mb")
    for name in ("redan.toml", "redis.conf"):
        assert run_command(["config", "print", name]) == 0
        assert 'maxmemory = "3mb"' in capsys.readouterr().out
    assert run_command(["config", "print", "--config", "redis.conf"]) == 2
    assert "`redan serve redis.conf`" in capsys.readouterr().err
