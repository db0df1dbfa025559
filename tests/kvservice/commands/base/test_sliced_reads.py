"""Large collections are read in pieces. The reply matches Redis and shows the data as it was when the read began."""

from __future__ import annotations

import random
from collections.abc import Iterator
from typing import Any

import hiredis
import pytest

from kvservice.commands.base.random_members import picked
from kvservice.commands.base.random_members_sliced import picked_later
from kvservice.commands.base.sliced_reads import LONG_FROM, at_once
from kvservice.errors import RequestError
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.encoding import encode_resp2, encode_resp3
from kvservice.protocol.long_reply import EncodedPart, LongReply
from kvservice.protocol.reply import Reply
from kvservice.protocol.reply_codec import decode_replies, encode_replies
from kvservice.protocol.reply_forms import choose_pieces, made_for
from kvservice.protocol.session import Kind, Session
from kvservice.structures import Set
from tests.harness.inprocess import InProcess
from tests.harness.oracle import REDIS_SERVER, Oracle
from tests.kvservice.commands.long_calls import BY_CHANCE, IN_ANY_ORDER, IN_ORDER, NEWER, SIZE, filling, short


def test_every_read_command_that_builds_its_reply_in_steps_has_a_test_case() -> None:
    tried = {line.split()[0].lower() for line in IN_ORDER + IN_ANY_ORDER + NEWER}
    # The oracle lacks the JSON commands, so see test_long_document_reads.
    assert tried == {spec.name for spec in TABLE.specs if spec.start is not None and spec.group != "json"}
    assert not any(spec.is_quick or spec.is_write for spec in TABLE.specs if spec.start), "the runner times each alone"


@pytest.fixture(scope="module")
def filled() -> InProcess:
    ours = InProcess()
    ours.send(filling())
    return ours


@pytest.fixture(scope="module")
def redis() -> Iterator[Oracle]:
    """A redis-server that no other test changes."""
    if REDIS_SERVER is None:
        pytest.skip("redis-server is not installed, so there is nothing to compare with")
    with Oracle() as own:
        own.send(filling())
        yield own


def started(ours: InProcess, line: str) -> Any:
    """Return the result of the command's ``start`` function."""
    args = line.encode().split()
    start = TABLE.spec_for(args).start
    assert start is not None
    return start(ours.context, args)


def texts_in(encoded: bytes) -> list[bytes]:
    """Return the sorted strings of a RESP2 reply. For a scan, the cursor is left out."""
    reader = hiredis.Reader()
    reader.feed(encoded)
    reply: Any = reader.gets()
    return sorted(reply[1] if reply and isinstance(reply[-1], list) else reply)


@pytest.mark.parametrize("line", IN_ORDER + IN_ANY_ORDER, ids=short)
def test_incrementally_built_large_reply_matches_redis(filled: InProcess, redis: Oracle, line: str) -> None:
    reply = started(filled, line)
    assert isinstance(reply, LongReply)
    ours, [theirs] = encode_resp2([reply.whole()]), redis.send([line.encode().split()])
    assert ours == theirs if line in IN_ORDER else texts_in(ours) == texts_in(theirs)


def test_large_reply_is_unaffected_by_writes_made_after_read_began(filled: InProcess) -> None:
    ours = InProcess()
    ours.send(filling())
    replies = {line: started(ours, line) for line in IN_ORDER + IN_ANY_ORDER + NEWER}
    for key in ("zset", "zset2", "zeros", "lex", "geo"):
        ours.say(f"ZREMRANGEBYRANK {key} 9 1500")
    for line in (
        "HSET hash m5 other", "HDEL hash m6", "LSET list 500 1", "LTRIM heavy 9 99", "SPOP set 1500", "SPOP set2 1500",
        "SADD ints 9", "XDEL stream 300-1", "XADD stream 9999-0 f v", "HEXPIRE hash 9 FIELDS 1 m77",
    ):  # fmt: skip
        ours.say(line)
    for line, reply in replies.items():
        assert reply.whole() == filled.say(line), line


def caller(kind: Kind, protocol: int = 2, fd: int = -1) -> Session:
    """Return a session of some kind."""
    session = Session(1, "", "", 0.0)
    session.kind, session.protocol, session.fd = kind, protocol, fd
    return session


@pytest.mark.slow
@pytest.mark.parametrize("line", IN_ORDER + IN_ANY_ORDER + NEWER, ids=short)
def test_large_reply_is_same_for_local_forwarded_and_internal_callers(filled: InProcess, line: str) -> None:
    def made(session: Session, reply: Reply) -> Reply:
        if not isinstance(reply, LongReply):
            return reply
        choose_pieces(session, reply)
        result = at_once(made_for(session, reply))
        for copy in reply.copies:
            while copy.free(1000):
                pass
        return result

    whole = filled.say(line)
    for protocol, encode in ((2, encode_resp2), (3, encode_resp3)):
        client = caller(Kind.CONNECTION, protocol, fd=9)
        assert encode([made(client, started(filled, line))]) == encode([whole])
        [passed_on] = decode_replies(encode_replies([made(caller(Kind.REMOTE), started(filled, line))]))
        assert encode([made(client, passed_on)]) == encode([whole])
    assert encode_resp3([started(filled, line)]) == encode_resp3([whole])
    assert encode_replies([started(filled, line)]) == encode_replies([whole])
    values = made(caller(Kind.CONNECTION), started(filled, line))
    assert (type(values), values) == (type(whole), whole)


@pytest.mark.parametrize("line", IN_ORDER + IN_ANY_ORDER + NEWER + BY_CHANCE, ids=short)
def test_large_reply_is_built_in_small_pieces(filled: InProcess, line: str) -> None:
    lengths = [len(piece) for piece in started(filled, line).pieces]
    assert max(lengths) < SIZE // 2


@pytest.mark.parametrize("line", ["HGETALL hash", "LRANGE list 0 -1", "SMEMBERS set", "ZRANGE zset 0 -1 WITHSCORES"])
def test_large_range_is_encoded_in_several_steps_without_objects(filled: InProcess, line: str) -> None:
    reply = started(filled, line)
    choose_pieces(caller(Kind.CONNECTION, fd=9), reply)
    _head, *pieces = reply.pieces
    assert len(pieces) > 1
    assert {type(part) for piece in pieces for part in piece} == {EncodedPart}


def test_large_list_elements_are_not_concatenated_into_one_buffer_for_reply(filled: InProcess) -> None:
    client, reply = caller(Kind.CONNECTION, fd=9), started(filled, "LRANGE heavy 0 -1")
    choose_pieces(client, reply)
    parts: Any = at_once(made_for(client, reply))
    assert parts[1:] == filled.say("LRANGE heavy 0 -1")


@pytest.mark.parametrize("count", [-SIZE, SIZE - 100, SIZE + 1])
def test_random_members_picked_in_several_steps_match_those_picked_in_one_step(count: int) -> None:
    members = Set()
    members.extend([b"%d" % number for number in range(SIZE)])
    later = picked_later(list, random.Random(7), members, count, list)
    assert later.whole() == picked(random.Random(7), members, count)


@pytest.mark.parametrize(
    "line",
    [
        f"LRANGE list 1 {LONG_FROM - 1}", "ZRANGE zset 0 9", "XRANGE stream - + COUNT 10", "XREVRANGE stream 9 -",
        "HSCAN hash 0", "SINTER set ints", "ZINTER 2 zset ints", "SRANDMEMBER set 5", "SRANDMEMBER ints 100000",
        "GEOSEARCH geo FROMLONLAT 13.5 52.1 BYRADIUS 1 km", "GEORADIUS_RO geo 13.5 52.1 500 km COUNT 3 ANY",
    ],
)  # fmt: skip
def test_small_read_of_large_collection_is_answered_in_one_step(filled: InProcess, line: str) -> None:
    assert not isinstance(started(filled, line), LongReply)


@pytest.mark.parametrize("line", ["SORT_RO set", "SORT_RO set LIMIT 0 0"])
def test_sort_split_into_steps_fails_on_non_numeric_element(filled: InProcess, line: str) -> None:
    reply = started(filled, line)
    with pytest.raises(RequestError, match="converted into double"):
        reply.whole()


@pytest.mark.parametrize(
    "line",
    [
        "ZUNIONSTORE to 3 zset zset2 set WEIGHTS 2 1 3", "ZINTERSTORE to 2 zset2 zset", "ZDIFFSTORE to 2 zset2 set",
        "ZRANGESTORE to zset 5 -5 REV", "SORT list DESC STORE to", "SORT zset BY nosort STORE to",
        "SUNIONSTORE to set set2", "SINTERSTORE to set set2", "SDIFFSTORE to set2 set",
    ],
)  # fmt: skip
def test_commands_that_store_their_result_match_redis_on_large_collections(
    filled: InProcess, redis: Oracle, line: str
) -> None:
    asked = {"Z": "ZRANGE to 0 -1 WITHSCORES", "S": "SORT_RO to ALPHA"}[line[0]]
    commands = [each.encode().split() for each in (line, "LRANGE to 0 -1" if "SORT" in line else asked, "DEL to")]
    assert filled.send(commands) == redis.send(commands)


def test_sort_alpha_compares_past_zero_byte_only_with_store_as_in_redis(redis: Oracle) -> None:
    texts = [b"a\0c", b"b", b"a\0a", b"a", b"\0z", b"a\0b"]
    commands = [[b"RPUSH", b"zero", *texts], [b"RPUSH", b"by", b"0", b"1", b"2", b"3", b"4", b"5"]]
    commands += [[b"SET", b"w%d" % at, text] for at, text in enumerate(texts)]
    for line in ("SORT zero ALPHA", "SORT zero ALPHA DESC", "SORT by BY w* ALPHA"):
        commands += [each.encode().split() for each in (line, f"{line} STORE to", "LRANGE to 0 -1", "DEL to")]
    assert InProcess().send(commands) == redis.send(commands)
