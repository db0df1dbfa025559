"""The HTTP route behind the console's command line, with redis-cli as the reference for quoting and output."""

import subprocess

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvservice.http.api.command_line import DESTRUCTIVE
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.reply import MapReply, Status, Verbatim
from kvservice.protocol.reply_text import BYTES_MAX, DEPTH_MAX, LINES_MAX, printed
from kvservice.protocol.strict_parser import split_inline
from tests.harness.process import TIMEOUT_S
from tests.kvservice.http.api.calling import refusal

LINES = r"""
set "a b" "\x00\xff\r\n\t\a\b\"\\ \q"
GET 'a b'
ECHO 'it\'s \n'
ECHO a"b c"
ECHO ""
INCRBY n 9223372036854775807
MGET n none
RPUSH l 1 2 3 4 5 6 7 8 9 10
LRANGE l 0 -1
LRANGE none 0 -1
BLPOP none 0.01
HSET h f v g ""
HGETALL h
HGETALL none
SADD s 1 2
SMEMBERS s
SMEMBERS none
ZADD z 1.5 a inf b 3 c
ZRANGE z 0 -1 WITHSCORES
XADD x 1-1 f v
XRANGE x - +
EVAL "redis.setresp(3) return {true, false, {ok='FINE'}, {err='BAD thing'}, {{}}}" 0
SELECT 2
GET n
""".strip().splitlines()


def line(http, text, **more):
    return http.post("/v1/line", json={"line": text, **more})


def test_console_parses_commands_and_prints_replies_like_redis_cli(node, http, resp):
    host, port = node.addresses["resp"]
    command = ["redis-cli", "-3", "--no-raw", "-h", host, "-p", str(port)]
    typed = "\n".join(LINES) + "\n"
    expected = subprocess.run(command, input=typed, capture_output=True, text=True, timeout=TIMEOUT_S, check=True)
    resp.flushall()
    texts, db = [], 0
    for text in LINES:
        answer = line(http, text, db=db).raise_for_status().json()
        assert not answer["truncated"]
        texts += answer["text"].splitlines()
        db = answer["db"]
    # On a busy machine, redis-cli adds how long a command took.
    assert texts == [text for text in expected.stdout.splitlines() if not text.endswith("s)")]


@pytest.mark.slow
@given(st.binary() | st.text().map(str.encode))
def test_console_output_of_any_string_is_printable_and_parses_back_to_same_bytes(value):
    text, _ = printed(value)
    assert text.isprintable()
    assert split_inline(text.encode()) == [value]


def test_console_output_keeps_unicode_text_and_escapes_control_characters():
    assert printed("Rīga\u202e\u200b\x1b".encode()) == (r'"Rīga\xe2\x80\xae\xe2\x80\x8b\x1b"', False)
    assert printed(Verbatim(b"# a\r\nb\x1b\r\n")) == ("# a\nb\\x1b", False)
    assert printed(Status(b"a\xff")) == (r"a\xff", False)
    assert printed(MapReply([b"k", [1, 2]]))[0] == '1# "k" =>\n   1) (integer) 1\n   2) (integer) 2'


def test_console_truncates_large_reply_and_reports_omitted_amount(http, resp):
    resp.rpush("list", *range(30_000))
    answer = line(http, "LRANGE list 0 -1").json()
    assert (answer["truncated"], answer["text"].splitlines()[LINES_MAX:]) == (True, ["… (29,000 more)"])
    resp.set("string", b"\xff" * (BYTES_MAX + 5000))
    answer = line(http, "MGET string string").json()
    assert answer["text"] == '1) "' + r"\xff" * BYTES_MAX + '"… (5,000 more bytes)\n… (1 more)'


def test_console_output_is_limited_for_deeply_nested_and_very_long_replies():
    deep = []
    for _ in range(5000):
        deep = [deep, 1]
    for reply in (deep, [[]] * 5000, [b""] * 5000, dict.fromkeys(range(5000), 1), Verbatim(b"\n" * 10**6)):
        text, is_truncated = printed(reply)
        assert is_truncated
        assert text.count("\n") <= LINES_MAX + DEPTH_MAX


@pytest.mark.parametrize(
    ("text", "advice"),
    [
        ('SET k "v', "quote is not closed"),
        ('SET k "v"w', "no space after"),
        (" ", "empty"),
        ("DEL a\nGET k", "one command at a time"),
        ("multi", "MULTI needs a connection that stays open, and the console has none. Use redis-cli, or EVAL"),
        ("SUBSCRIBE c", "SUBSCRIBE needs a connection"),
        ("client setname me", "CLIENT SETNAME needs a connection"),
        ("AUTH secret", "Sign in"),
        ("SELECT 16", "out of range"),
        ("SELECT", "wrong number of arguments"),
        ("BLPOP jobs 0", "BLPOP could block forever. Give it a timeout of up to 15 s"),
        ("BLMPOP 16 1 jobs LEFT", "could block for too long"),
        ("BLPOP jobs soon", "timeout is not a float"),
        ("XREAD BLOCK 0 STREAMS s $", "XREAD could block forever"),
        ("WAIT 5 0", "WAIT could block forever"),
        ("REDAN.ONCE 1 SET k w", "unknown command"),
    ],
)
def test_console_rejects_invalid_or_unsupported_command_with_explanation(http, resp, text, advice):
    resp.set("k", "v")
    answer = line(http, text)
    assert refusal(answer) == (400, "ERR")
    assert advice in answer.json()["error"]["message"]
    assert resp.get("k") == b"v"


def test_console_runs_destructive_command_only_after_confirmation(http, resp):
    assert all(TABLE.named(name.encode()).name == name for name in DESTRUCTIVE)
    resp.set("k", "v")
    for text in ("flushall", r'"FLUSH\x44B" ASYNC', "config set maxmemory 1", "SHUTDOWN"):
        assert refusal(line(http, text)) == (409, "NOT_CONFIRMED")
    assert "database 3" in line(http, "FLUSHDB", db=3).json()["error"]["message"]
    assert resp.dbsize() == 1
    assert line(http, "FLUSHDB", confirmed=True).json()["text"] == "OK"
    assert resp.dbsize() == 0


def test_console_commands_are_limited_by_acl_permissions_of_user(http, resp):
    resp.mset({"app:1": "mine", "other": "theirs"})
    resp.execute_command("ACL", "SETUSER", "app", "on", ">pw", "~app:*", "+get", "+eval")
    http.auth = ("app", "pw")
    assert line(http, "GET app:1").json()["text"] == '"mine"'
    for text in ("GET other", "DEL app:1", "SELECT 1", "FLUSHALL"):
        for confirmed in (False, True):
            assert refusal(line(http, text, confirmed=confirmed)) == (403, "NOPERM")
    assert refusal(line(http, "GET app:1", db=1)) == (403, "NOPERM")
    assert "ACL" in line(http, """EVAL "return redis.call('GET', 'other')" 0""").json()["error"]["message"]
    assert resp.dbsize() == 2
