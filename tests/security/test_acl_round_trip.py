"""ACL users are stored as text. Rules that would be misread from it are rejected, and stored ones do no harm."""

import random

import pytest
import redis

from kvservice.errors import RequestError
from kvservice.node.acl.file import BadUserFile, read_users
from kvservice.node.acl.rules import BadRule, User, joined
from kvservice.node.commands.registry import TABLE
from tests.harness.server_plane import Caller
from tests.harness.waiting import until
from tests.released.programs import TODAY, released_node

HEAD = b"on nopass sanitize-payload "


@pytest.mark.parametrize(
    "rules",
    [
        [b"(+get ~a))"],
        [b"(+get &a))"],
        [b"(~a)", b"(~b) +select|0))"],
        [b"+select|0 +@all ~*"],
        [b"+select|0 +get"],
        [b"+select|0\nuser\tother\ton\tnopass\t+@all"],
        [b"%RW~*", b"~a"],
        [b"%R~*", b"%W~*", b"~a"],
    ],
)
def test_acl_setuser_rejects_rule_that_would_not_round_trip_through_stored_text(rules):
    caller = Caller()
    reply = caller.answer([b"ACL", b"SETUSER", b"v", *rules])
    assert reply.text.startswith(b"ERR Error in ACL SETUSER")
    assert caller.service.asked == []


def state_of(user):
    selectors = [{**vars(selector), "_table": None} for selector in user.selectors]
    return user.flags, user.passwords, selectors


@pytest.mark.slow
def test_every_accepted_acl_user_round_trips_through_log_and_aclfile(tmp_path):
    parts = [b"(", b")", b"~", b"%R~", b"%W~", b"&", b"*", b"a", b" ", b"\n", b"+get", b"-get", b"+select|", b"+@all"]
    rng, taken = random.Random(1), {}
    for number in range(6000):
        rules = [b"".join(rng.choices(parts, k=rng.randint(1, 4))) for _ in range(rng.randint(1, 2))]
        user = User(TABLE)
        try:
            user.follow(joined([b"(%b)" % rule if rng.random() < 0.3 else rule for rule in rules]))
            text = taken[b"%d" % number] = user.stored_text()
        except RequestError, BadRule:
            continue
        assert state_of(User.read_stored(TABLE, text)) == state_of(user), rules
    assert len(taken) > 300
    path = tmp_path / "users.acl"
    path.write_bytes(b"".join(b"user %b %b\n" % each for each in taken.items()))
    assert read_users(TABLE, path).full == taken


@pytest.mark.parametrize(
    ("stored", "kept"),
    [
        (b"~k resetchannels -@all +set (~a) resetchannels -@all +get)", b"~k resetchannels -@all +set"),
        (b"resetchannels -@all +select|0 +@all ~*", b"resetchannels -@all +select|0"),
        (b"~* &* +@all +select|0 (x -flushall", b"~* &* +@all +select|0 -flushall"),
        (b"~* &* +@all +select|0 x -flushal", b"~* &* -@all"),
        (b"resetchannels -@all +get +select|0\nuser other on ~* +@all", b"resetchannels -@all +get"),
        (b"~* ~a resetchannels -@all +get", b"~* resetchannels -@all +get"),
    ],
)
def test_damaged_stored_acl_rules_keep_only_unambiguous_permissions(stored, kept):
    user = User.read_stored(TABLE, HEAD + stored)
    assert (user.text(), user.is_damaged) == (HEAD + kept, True)


@pytest.mark.parametrize(
    ("rules", "starts"),
    [
        (HEAD + b"resetchannels -@all (~a) resetchannels -@all +get)", True),
        (HEAD + b"resetchannels -@all +select|0 x", True),
        (b"on nopass (+get ~a))", True),
        (HEAD + b"~* &* +@all -flushal", False),
        (HEAD + b"~* &* +@all (~a +get) -flushal", False),
        (HEAD + b"resetchannels -@all +select|0 x >password", False),
    ],
)
def test_aclfile_with_damaged_rules_loads_only_at_startup_and_one_with_typos_never_loads(tmp_path, rules, starts):
    path = tmp_path / "users.acl"
    path.write_bytes(b"user v %b\n" % rules)
    with pytest.raises(BadUserFile):
        read_users(TABLE, path)
    if starts:
        assert User.read_stored(TABLE, read_users(TABLE, path, takes_damaged=True).full[b"v"]).is_damaged
    else:
        with pytest.raises(BadUserFile):
            read_users(TABLE, path, takes_damaged=True)


@pytest.mark.slow
def test_damaged_acl_rules_from_old_release_allow_startup_and_can_be_repaired(tmp_path):
    path = tmp_path / "users.acl"
    path.write_text("")
    with released_node("b11048f", tmp_path, "--aclfile", str(path)) as node, node.client() as client:
        client.execute_command("ACL SETUSER", "v", "on", ">word", "~k", "+set", "(+get ~a))")
        client.execute_command("ACL SAVE")
        client.execute_command("ACL SETUSER", "w", "on", ">word", "+select|0 +@all ~*")
        copy = node.data_dir / "USERS"
        until(lambda: copy.exists() and b"+select|0" in copy.read_bytes())
        with pytest.raises(redis.RedisError):
            client.execute_command("ACL SETUSER", "default", "(+get ~a))")
    TODAY.is_run_by(node)
    with node, node.client() as client:
        assert client.acl_dryrun("v", "SET", "k", "1") == b"OK"
        assert client.acl_dryrun("v", "GET", "a") != b"OK"
        assert client.acl_dryrun("w", "GET", "a") != b"OK"
        until(lambda: {line.get("user") for line in node.events()} >= {"default", "v", "w"})
        client.execute_command("ACL SETUSER", "v", "(+get ~a)")
        client.execute_command("ACL SETUSER", "default", "clearselectors")
        assert client.acl_dryrun("v", "GET", "a") == b"OK"
        client.execute_command("ACL SAVE")
        listed = client.acl_list()
        client.execute_command("ACL LOAD")
        assert client.acl_list() == listed
