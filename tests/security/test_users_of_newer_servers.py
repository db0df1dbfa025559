"""ACL users saved by Redis 8.8 and Valkey 9.1 can be loaded, and get no more permissions than they had there."""

from __future__ import annotations

import random
from pathlib import Path

import pytest

from kvservice.cli.redis_conf import load_redis_conf
from kvservice.node.acl.file import BadUserFile, read_users, users_of
from kvservice.node.acl.rules import User
from kvservice.node.commands.registry import TABLE
from tests.harness.oracle import NEWER_SERVERS, Oracle, Server
from tests.harness.resp2 import bulk_of, parts_of
from tests.kvservice.fake_node import FakeNode

OK = b"+OK\r\n"


def rules(text: str) -> bytes:
    return users_of(TABLE, [f"user a {text}"], "file")[b"a"]


def test_acl_rules_for_features_that_redan_lacks_are_ignored() -> None:
    saved = "on ~* db=1 alldbs +@all -@array -@BLOOM -TS.DEL -client|capa (alldbs +get +bf.add +@topk)"
    assert rules(saved) == rules("on ~* +@all (+get)")


@pytest.mark.parametrize("rule", ["-flushal", "-@dangerus", "-config|sett", "-redan.nothing", "db=0", "resetdbs"])
def test_aclfile_rejects_misspelled_deny_rules_and_database_restrictions(rule: str) -> None:
    with pytest.raises(BadUserFile, match="file:1: "):
        rules(f"on ~* +@all {rule}")


def test_setuser_accepts_alldbs_and_explains_that_it_cannot_limit_databases():
    node = FakeNode()
    peer = node.peer()
    node.run(peer, "ACL SETUSER app on nopass ~* alldbs +@all (ALLDBS +get)")
    rules = b"user app on nopass sanitize-payload ~* resetchannels +@all (resetchannels -@all +get)"
    assert rules in node.run(peer, "ACL LIST")[0]
    for rule in ("db=1", "resetdbs"):
        assert "cannot be limited to databases" in node.run(peer, f"ACL SETUSER app {rule}")[0].cause.text


@pytest.mark.tools
@pytest.mark.parametrize("server", NEWER_SERVERS, ids=lambda server: server.name)
def test_users_saved_by_newer_redis_or_valkey_gain_no_extra_commands(server: Server, tmp_path: Path) -> None:
    path, rng = tmp_path / "users.acl", random.Random(1)
    path.touch()
    with Oracle("--aclfile", str(path), server=server) as oracle:
        commands, categories = (
            sorted(bulk_of(part).lower() for part in parts_of(reply))
            for reply in oracle.send([[b"COMMAND", b"LIST"], [b"ACL", b"CAT"]])
        )
        categories = [b"@" + category for category in categories]
        wanted = {b"every": [b"+@all", *(b"-" + name for name in commands + categories)]}
        wanted |= {b"without" + name: [b"+@all", b"-" + name] for name in categories}
        wanted |= {b"only" + name: [b"+" + name] for name in categories}
        for number in range(10):
            names = rng.sample(categories, 4) + rng.sample(commands, 30)
            wanted[b"random%d" % number] = [rng.choice([b"+", b"-"]) + name for name in names]
        setting = [[b"ACL", b"SETUSER", name, b"on", b"~*", b"&*", *words] for name, words in wanted.items()]
        assert set(oracle.send([*setting, [b"ACL", b"SAVE"]])) == {OK}
        users = read_users(TABLE, path).full
        specs = [spec for spec in TABLE.with_subcommands() if spec.name.encode() in commands and not spec.subcommands]
        calls = [(spec.name.encode().split(b"|") + [b"1"] * 20)[: abs(spec.arity)] for spec in specs]
        differing = set()
        for name in wanted:
            allowed = User.read(TABLE, users[name]).selectors[0].allowed
            replies = oracle.send([[b"ACL", b"DRYRUN", name, *call] for call in calls])
            differing |= {
                (name, spec.name)
                for spec, reply in zip(specs, replies, strict=True)
                if spec.name in allowed and b"no permissions" in reply
            }
        # The categories are those of Redis 7.2, and a file does not say which version has written it.
        assert differing <= {(b"without@blocking", "wait"), (b"without@blocking", "waitaof")}

    # CONFIG REWRITE writes the same lines into a redis.conf.
    (tmp_path / "redis.conf").write_bytes(path.read_bytes())
    config = load_redis_conf(tmp_path / "redis.conf", {}, {})[0].config
    assert users_of(TABLE, config.acl_users.split("\n"), "") == users
