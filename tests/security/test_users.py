"""ACL permissions on a real node: the decisions match those of redis-server, and cannot be bypassed."""

from __future__ import annotations

import random
from base64 import b64encode
from collections.abc import Iterator
from pathlib import Path

import grpc
import httpx
import pytest

from kvservice.node.commands.registry import TABLE
from redan.kv.v1 import kv_pb2, kv_pb2_grpc
from tests.harness.oracle import REDIS_SERVER, Connection, Oracle
from tests.harness.process import NodeProcess
from tests.kvservice.commands.strategies import ARGUMENTS, pool_of
from tests.security.doors import channel_of

RULES = [
    *(f"{sign}@{name}" for sign in "+-" for name in ("all", "read", "write", "string", "dangerous", "pubsub", "slow")),
    *(f"{sign}{name}" for sign in "+-" for name in ("get", "set", "config", "config|get", "del", "publish", "xadd")),
    "+select|0", "~*", "allkeys", "resetkeys", "~a*", "%R~b*", "%W~c?", "%RW~d", "&*", "resetchannels", "&a*", "&b",
    "(+get ~s*)", "(+@all ~t &t)", "clearselectors", "reset", "on", "off", "nopass", ">secret", "<secret", "resetpass",
    "%X~a", "+nothing", "~a b", "+get|x", "+config|nothing", "bad",
]  # fmt: skip
COMMANDS = [
    "get a1", "get b1", "get s1", "set a1 x", "set b1 x", "set c1 x get", "set cx x", "del t1 a1", "config get port",
    "config set port 1", "publish a x", "publish t x", "subscribe a b", "psubscribe a*", "copy b1 c1", "rename d d",
    "select 0", "select 1", "xadd a1 * f v", "sort a1 by x*", "mget a1 b1 z", "lmove b1 c1 left left", "ping",
    "strlen z",
    "object encoding a1", "zunionstore c1 1 b1", "keys *", "bitfield b1 get u8 0", "bitfield b1 set u8 0 1",
]  # fmt: skip


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    with NodeProcess(tmp_path_factory.mktemp("users")) as process:
        yield process


@pytest.fixture
def ours(node: NodeProcess) -> Iterator[Connection]:
    with node.connect() as peer:
        yield Connection(peer)


def decision(reply: bytes) -> str:
    """Return "yes" if a command is allowed, or else what was denied. The exact texts differ between Redis versions."""
    if reply == b"+OK\r\n" or not reply.startswith((b"$", b"-")):
        return "yes"
    for word in (b"' command", b" key", b" channel"):
        if b"permissions" in reply and word in reply:
            return word.decode().strip("' ")
    return reply.decode().partition(" ")[0]


@pytest.mark.skipif(REDIS_SERVER is None, reason="redis-server is not installed")
@pytest.mark.parametrize("seed", range(6))
def test_random_acl_rules_give_same_decisions_as_redis(ours: Connection, seed: int) -> None:
    rng = random.Random(seed)
    with Oracle() as redis:
        for round_number in range(15):
            name = b"user%d-%d" % (seed, round_number)
            told: list[bytes] = []
            for _ in range(6):
                rules = [rule.encode() for rule in rng.choices(RULES, k=rng.randrange(1, 5))]
                told += rules
                command = [b"ACL", b"SETUSER", name, *rules]
                assert decision(ours.send([command])[0]) == decision(redis.send([command])[0]), (told, rules)
            questions = [[b"ACL", b"DRYRUN", name, *text.encode().split()] for text in COMMANDS]
            found = [decision(reply) for reply in ours.send(questions)]
            wanted = [decision(reply) for reply in redis.send(questions)]
            assert found == wanted, (told, ours.send([[b"ACL", b"LIST"]]), redis.send([[b"ACL", b"LIST"]]))


def example_of(name: str, arity: int) -> list[bytes]:
    """Return a call of a command with as many arguments as it needs."""
    words = name.encode().split(b"|")
    return [*words, *[b"1"] * (abs(arity) - len(words))]


def test_every_command_is_denied_without_permission_directly_in_multi_and_in_scripts(
    ours: Connection, node: NodeProcess
) -> None:
    specs = [spec for spec in TABLE.with_subcommands() if not spec.subcommands and "no_auth" not in spec.flags]
    ours.send([[b"ACL", b"SETUSER", b"nobody", b"on", b"nopass", b"~*", b"&*", b"+multi", b"+exec", b"+eval"]])
    free = {"multi", "exec", "eval"}
    with node.connect() as peer:
        theirs = Connection(peer)
        assert theirs.send([[b"AUTH", b"nobody", b"x"]]) == [b"+OK\r\n"]
        for spec in specs:
            if spec.name in free:
                continue
            command = example_of(spec.name, spec.arity)
            [alone] = theirs.send([command])
            assert alone.startswith(b"-NOPERM User nobody has no permissions to run the '"), (spec.name, alone)
            _, queued, ended = theirs.send([[b"MULTI"], command, [b"EXEC"]])
            assert queued.startswith(b"-NOPERM "), (spec.name, queued)
            assert ended.startswith(b"-EXECABORT "), (spec.name, ended)
            if "noscript" not in spec.flags and spec.is_data:
                script = b"return redis.pcall(unpack(ARGV))"
                [called] = theirs.send([[b"EVAL", script, b"0", *command]])
                assert called.startswith(b"-ERR ACL failure in script: User nobody has no"), (spec.name, called)


def test_acl_changes_apply_immediately_and_deleted_user_is_disconnected(ours: Connection, node: NodeProcess) -> None:
    ours.send([[b"ACL", b"SETUSER", b"ann", b"on", b">pw", b"~a*", b"+get", b"+set", b"+subscribe", b"&a"]])
    with node.connect() as peer:
        ann = Connection(peer)
        assert ann.send([[b"AUTH", b"ann", b"wrong"]])[0].startswith(b"-WRONGPASS ")
        assert ann.send([[b"AUTH", b"ann", b"pw"], [b"SET", b"a", b"1"]]) == [b"+OK\r\n", b"+OK\r\n"]
        ours.send([[b"ACL", b"SETUSER", b"ann", b"-set"]])
        assert ann.send([[b"SET", b"a", b"1"]])[0].startswith(b"-NOPERM ")
        assert ann.send([[b"GET", b"a"], [b"GET", b"b"]]) == [
            b"$1\r\n1\r\n",
            b"-NOPERM No permissions to access a key\r\n",
        ]
        assert ours.send([[b"ACL", b"DELUSER", b"ann", b"nobody-there"]]) == [b":1\r\n"]
        with pytest.raises(ConnectionResetError):
            ann.send([[b"PING"]])


def test_acl_users_survive_restart_and_no_file_contains_plaintext_password(tmp_path: Path) -> None:
    with NodeProcess(tmp_path) as node:
        with node.connect() as peer:
            ours = Connection(peer)
            ours.send([[b"ACL", b"SETUSER", b"bob", b"on", b">a-very-secret-word", b"~*", b"+@all"]])
            before = ours.send([[b"ACL", b"GETUSER", b"bob"]])
        node.kill()
        assert not [path for path in tmp_path.rglob("*") if path.is_file() and b"very-secret" in path.read_bytes()]
        node.start()
        with node.connect() as peer:
            again = Connection(peer)
            assert again.send([[b"ACL", b"GETUSER", b"bob"]]) == before
            assert again.send([[b"AUTH", b"bob", b"a-very-secret-word"]]) == [b"+OK\r\n"]


def test_sort_by_pattern_is_denied_for_user_with_restricted_keys(ours: Connection, node: NodeProcess) -> None:
    ours.send([[b"ACL", b"SETUSER", b"sorter", b"on", b"nopass", b"~l*", b"+@all"]])
    with node.connect() as peer:
        theirs = Connection(peer)
        replies = theirs.send([[b"AUTH", b"sorter", b""], [b"SORT", b"l"], [b"SORT", b"l", b"BY", b"w*"]])
        assert replies[:2] == [b"+OK\r\n", b"*0\r\n"]
        assert replies[2] == b"-ERR BY option of SORT denied due to insufficient ACL permissions.\r\n"


@pytest.mark.parametrize("command", [b"GET k", b"SET k v", b"MGET k", b"HGET h f", b"LPUSH l v"])
def test_revoked_permission_also_applies_to_commands_run_by_c_extension(
    ours: Connection, node: NodeProcess, command: bytes
) -> None:
    ours.send([b"ACL SETUSER fast on nopass ~* &* +@all".split()])
    with node.connect() as peer:
        theirs = Connection(peer)
        theirs.send([[b"AUTH", b"fast", b""]])
        assert not theirs.send([command.split()])[0].startswith(b"-")
        ours.send([b"ACL SETUSER fast -@all".split()])
        assert theirs.send([command.split()])[0].startswith(b"-NOPERM ")


@pytest.mark.slow
def test_every_command_is_denied_over_grpc_and_http_without_permission(ours: Connection, node: NodeProcess) -> None:
    ours.send([b"ACL SETUSER nothing on >word ~* &*".split()])
    headers = {"authorization": "Basic " + b64encode(b"nothing:word").decode()}
    url = "http://{}:{}/v1/command".format(*node.addresses["admin"])
    others = {}
    with channel_of(node.addresses["grpc"]) as channel, httpx.Client(headers=headers, trust_env=False) as web:
        execute = kv_pb2_grpc.KVServiceStub(channel).Execute
        for spec in TABLE.with_subcommands():
            if spec.subcommands or "no_auth" in spec.flags:
                continue
            command = example_of(spec.name, spec.arity)
            try:
                by_grpc = str(execute(kv_pb2.ExecuteRequest(args=command), 60, [*headers.items()]))
            except grpc.RpcError as error:
                by_grpc = "NOPERM" if error.code() is grpc.StatusCode.PERMISSION_DENIED else error.details()
            by_http = web.post(url, json={"command": [word.decode() for word in command]}, timeout=60)
            if "NOPERM" not in by_grpc or (by_http.status_code, by_http.json()["error"]["code"]) != (403, "NOPERM"):
                others[spec.name] = by_grpc, by_http.text
    # Commands that need a connection, such as SUBSCRIBE and SELECT, are rejected for every user on these APIs.
    assert {name: texts for name, texts in others.items() if not all(" connection" in text for text in texts)} == {}
    assert not any(TABLE.named(name.encode()).is_write for name in others)


@pytest.mark.slow
@pytest.mark.skipif(REDIS_SERVER is None, reason="redis-server is not installed")
@pytest.mark.parametrize("patterns", [b"%R~*", b"%W~*", b"~a %R~b", b"~b %W~a"])
def test_every_command_requires_same_key_permissions_as_in_redis(ours: Connection, patterns: bytes) -> None:
    rule = b"ACL SETUSER some reset on nopass &* +@all " + patterns
    calls = [list(call) for name in ARGUMENTS for call in pool_of(name)[:40]]
    # Redis does not match the empty key with *, and 7.0 forgets the key of a PFMERGE without sources.
    calls = [call for call in calls if b"" not in call and (call[0].upper(), len(call)) != (b"PFMERGE", 2)]
    with Oracle() as redis:
        # Malformed commands are left out, because the positions of their keys are undefined.
        calls = [
            call
            for call in calls
            if not redis.send([[b"MULTI"], call, [b"EXEC"]])[-1].startswith((b"-", b"*1\r\n-ERR"))
        ]
        questions = [rule.split(), *([b"ACL", b"DRYRUN", b"some", *call] for call in calls)]
        answers = [
            (question[3:], decision(ours.send([question])[0]), decision(redis.send([question])[0]))
            for question in questions
        ]
    assert {each[0][0].upper(): each for each in answers if each[1] != each[2]} == {}
    assert {each[1] for each in answers} == {"yes", "key"}


def test_acl_getuser_and_dryrun_replies_match_redis_7_2(ours: Connection) -> None:
    _, user, unknown = ours.send(
        [line.split() for line in (b"ACL SETUSER shown on nopass", b"ACL GETUSER shown", b"ACL DRYRUN shown config no")]
    )
    assert user.startswith(b"*12\r\n$5\r\nflags\r\n*3\r\n$2\r\non\r\n$6\r\nnopass\r\n$16\r\nsanitize-payload\r\n")
    assert unknown == b"-ERR Command 'config' not found\r\n"


def test_acl_log_names_hello_as_command_that_failed_authentication(ours: Connection) -> None:
    _, _, newest = ours.send([line.split() for line in (b"ACL LOG RESET", b"HELLO 2 AUTH nobody? x", b"ACL LOG 1")])
    assert b"$6\r\nobject\r\n$5\r\nHELLO\r\n" in newest
