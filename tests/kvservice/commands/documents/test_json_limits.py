"""No document or path can block a node or exhaust its memory, and input past a limit changes nothing."""

from __future__ import annotations

import json
import tracemalloc
from random import Random

import pytest

from kvservice.documents import limits, spelling
from kvservice.documents import text as texts
from kvservice.documents.limits import DOCUMENT_BYTES_MAX, MATCHES_MAX, Budget
from kvservice.documents.text import check_limits, document_of, laid_out
from kvservice.errors import RequestError
from kvservice.keyspace.pausing import Sliced
from kvservice.protocol.reply import OK
from tests.harness.inprocess import InProcess
from tests.kvservice.fake_clients import Clients

MIB = 1024 * 1024


def array(element: bytes, count: int) -> bytes:
    return b"[%b]" % ((element + b",") * count)[:-1]


def string(size: int) -> bytes:
    return b'"%b"' % (b"x" * size)


REPEATS = b"$" + array(b"0", 100)
PAST_A_LIMIT = {
    "length": (b"1", lambda: [b"SET", b"$", string(DOCUMENT_BYTES_MAX - 1)], b"longer than"),
    "values": (b"1", lambda: [b"SET", b"$", array(b"[]", DOCUMENT_BYTES_MAX // 3 - 1)], b"values and names"),
    "values by path": (array(b"0", 1000), lambda: [b"SET", b"$.*", array(b"0", 600)], b"values and names"),
    "depth": (b"1", lambda: [b"SET", b"$", b"[" * MIB], b"nested"),
    "depth by descent": (b"[" * 100 + b"]" * 100, lambda: [b"ARRAPPEND", b"$..*", b"[" * 28 + b"]" * 28], b"nested"),
    "digits": (b"1", lambda: [b"SET", b"$", b"1" * 310], b"digits"),
    "float in long text": (b"1", lambda: [b"SET", b"$", array(b"1e999", 10_000)], b"out of range"),
    "integer beyond floats": (b"9" * 309, lambda: [b"NUMINCRBY", b"$", b"1"], b"not a number"),
    "set copies": (array(b"0", 1000), lambda: [b"SET", b"$.*", string(MIB)], b"longer than"),
    "merge copies": (array(b"0", 1000), lambda: [b"MERGE", b"$.*", string(MIB)], b"longer than"),
    "array copies": (array(b"[]", 1000), lambda: [b"ARRAPPEND", b"$.*", string(MIB)], b"longer than"),
    "string copies": (array(b'""', 1000), lambda: [b"STRAPPEND", b"$.*", string(MIB)], b"longer than"),
    "last part of mset": (b"1", lambda: [b"MSET", b"$", b"2", b"j", b"$", b"[" * 200], b"nested"),
    "path length": (b"1", lambda: [b"GET", b"$" + b".a" * 2048], b"longer than"),
    "path nesting": (b"1", lambda: [b"GET", b"$" + b"[?@" * 17 + b"]" * 17], b"nest more"),
    "matches": (array(b"0", MATCHES_MAX + 1), lambda: [b"DEL", b"$.*"], b"match more"),
    "visits": (array(b"0", 5000), lambda: [b"DEL", b"$[?$[?$%b]]" % array(b"'a'", 900)], b"visit more"),
    "indent": (b"[" * 100 + b"]" * 100, lambda: [b"GET", b"INDENT", b" " * (MIB // 16)], b"produce more"),
    "repeated match": (array(string(MIB), 1), lambda: [b"GET", REPEATS], b"produce more"),
    "repeated reply": (array(string(MIB), 1), lambda: [b"RESP", REPEATS], b"produce more"),
    "many paths": (array(string(MIB), 1), lambda: [b"GET", *(b"$[:%d]" % end for end in range(99))], b"produce more"),
    "many keys": (string(MIB), lambda: [b"MGET", *[b"k"] * 1000, b"$"], b"produce more"),
}


@pytest.mark.slow
@pytest.mark.parametrize("case", PAST_A_LIMIT)
def test_json_command_past_a_limit_fails_in_bounded_memory_and_changes_nothing(case):
    document, make, error = PAST_A_LIMIT[case]
    node, (name, *arguments) = InProcess(), make()
    assert node.run(b"JSON.SET", b"k", b"$", document) == OK
    tracemalloc.start()
    try:
        reply = node.run(b"JSON." + name, b"k", *arguments)
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert error in reply.text
    assert peak_bytes < limits.OUTPUT_BYTES_MAX * 1.5
    assert (node.say("JSON.GET k") == document, node.say("DBSIZE")) == (True, 1)


def random_value(rng: Random, depth: int):
    def word() -> str:
        return "".join(rng.choices('\\"[]{},:0 é', k=rng.randrange(5)))

    if not depth or rng.random() < 0.2:
        return rng.choice([word(), word(), 12, -0.5, None, True])
    children = [random_value(rng, depth - 1) for _ in range(rng.randrange(4))]
    return rng.choice([children, {word(): child for child in children}])


def count_and_depth(value) -> tuple[int, int]:
    if not isinstance(value, (list, dict)):
        return 1, 0
    inner = [*map(count_and_depth, value if isinstance(value, list) else [*value, *value.values()])]
    return 1 + sum(count for count, _ in inner), 1 + max((depth for _, depth in inner), default=0)


def test_limits_and_layout_of_json_are_exact_wherever_its_pieces_end(monkeypatch):
    rng = Random(1)
    for _ in range(300):
        value = [random_value(rng, 4), "long enough"]
        text = json.dumps(value, indent=1, ensure_ascii=False).encode()
        exact = dict(zip(("VALUES_MAX", "DEPTH_MAX"), count_and_depth(value), strict=True))
        for name, limit in {**exact, "PIECE_BYTES": rng.randint(1, 9)}.items():
            monkeypatch.setattr(texts, name, limit)
        assert laid_out(document_of(text).text, Budget(), b" ", b"\n", b" ") == text
        lowered = rng.choice([*exact])
        monkeypatch.setattr(texts, lowered, exact[lowered] - 1)
        with pytest.raises(RequestError):
            check_limits(text)


def compact_or_none(text: bytes) -> bytes | None:
    try:
        return document_of(text).text
    except RequestError:
        return None


def test_json_parsed_in_pieces_equals_json_parsed_at_once_even_if_damaged(monkeypatch):
    rng = Random(2)
    for _ in range(2000):
        text = json.dumps(random_value(rng, 4)).encode().replace(b'{"', rng.choice([b'{"', b'{"":[1, 2],"']))
        at = rng.randint(0, len(text))
        text = (
            text[:at] + rng.choice([b"", b" " * 9, *b', [ ] { } " : [1,2,3]'.split()]) + text[at + rng.randrange(2) :]
        )
        expected = compact_or_none(text)
        with monkeypatch.context() as patch:
            patch.setattr(texts, "PIECE_BYTES", rng.randint(1, 20))
            assert compact_or_none(text) == expected, text


def test_opening_a_wide_json_object_pauses():
    node, pauses = InProcess(), []
    node.run(b"JSON.SET", b"k", b"$", json.dumps(dict.fromkeys(range(3000), "x" * 100)).encode())
    Sliced(lambda: pauses.append(True)).begin(lambda: node.say("JSON.DEL k $.7"))
    assert node.say("JSON.OBJLEN k") == 2999 <= len(pauses)


@pytest.mark.parametrize("line", ["GET k $..a", "GET k INDENT _", "DEL k $[?@>1]", "RESP k", "ARRINDEX k $ 1", "SET"])
def test_long_json_command_announces_itself_and_pauses(line):
    node, announced, pauses = InProcess(), [], []
    setting = [b"JSON.SET", b"k", b"$", array(b"0.123456789012345678901234567890", 10_000)]
    node.run(*setting)
    node.context.on_long = lambda: announced.append(True)
    Sliced(lambda: pauses.append(True)).begin(lambda: node.run(*setting) if line == "SET" else node.say(f"JSON.{line}"))
    assert announced
    assert len(pauses) >= 20


def test_document_of_1_kb_takes_little_more_memory_than_its_text():
    text = json.dumps({f"name{number}": "x" * 40 for number in range(20)}).encode()
    tracemalloc.start()
    documents = [document_of(text) for _ in range(200)]
    size_bytes = tracemalloc.get_traced_memory()[0] / len(documents)
    tracemalloc.stop()
    assert size_bytes == pytest.approx(documents[0].cost, rel=0.05)
    assert size_bytes < 1.15 * len(documents[0].text)


def test_short_and_long_json_have_the_expected_spelling():
    assert not spelling.DIFFERS
    for text, expected in spelling.CASES.items():
        assert isinstance(expected, str) or document_of(text + b" " * texts.PIECE_BYTES).text == expected


@pytest.mark.parametrize("text", [text for text, expected in spelling.CASES.items() if isinstance(expected, str)])
def test_invalid_json_has_the_expected_error(text):
    assert InProcess().run(b"JSON.SET", b"k", b"$", text).text == f"ERR {spelling.CASES[text]}".encode()


def test_node_with_another_json_spelling_refuses_writes_and_stops_at_a_logged_one(monkeypatch):
    node = Clients().node
    peer = node.peer()
    with monkeypatch.context() as patch:
        patch.setattr(spelling, "DIFFERS", True)
        for line in ("JSON.SET k $ 1", "EVAL return(redis.call('JSON.SET','k','$','1')) 0"):
            assert b"install msgspec" in node.run(peer, line)[0].text
    node.send(peer, "JSON.SET k $ 1")
    node.turn()
    monkeypatch.setattr(spelling, "DIFFERS", True)
    with pytest.raises(spelling.SpellingError):
        node.commit()
