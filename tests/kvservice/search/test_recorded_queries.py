"""Random queries on realistic records find what Redis 8.8 with RediSearch 8.0.2 found, except as named here.

Each line of the recording is a kind of query, a command and Redis's reply, with one character for each byte.
"""

import json
import lzma
import re

import pytest

from tests.harness.module_answers import MODULES
from tests.kvservice.search.indexed_node import IndexedNode

# With these replacements in its query, Redan gives exactly the reply of Redis.
OTHER_WORDS = {
    "stems are those of Snowball 3": {
        "univers(al|ity)": "universal|university",
        "intern(ation)?al": "internal|international",
        "paste?": "past|paste",
    },
    "Redis stems identifiers": {"user_ids?": "user_id|user_ids"},
    "Redis matches suffixes and fuzzy words against stems": {
        r"\*ast": "*ast|paste",
        "%run%": "%run%|running",
        "%deliv%": "%deliv%|delivered",
    },
    "Redis lets a fuzzy word of two characters match them swapped": {"%10%": "%10%|01", "%50%": "%50%|05"},
    "in Redis, one occurrence matches a word that a phrase repeats": {'"large large"': "large"},
    "in Redis, a phrase spans fields": {
        '"1,200 blue"': '"1,200 blue"|(@body:"1,200" @notes:"blue orders")',
        '"run shoes"': '"run shoes"|(@body:"running run" @notes:"shoes 2024")',
    },
}
# For these queries Redan finds more keys, each of which has the text.
MORE_KEYS = {
    "an emoji is one character of a fuzzy word": {"%.%": "\N{SLIGHTLY SMILING FACE}"},
    "a dotted capital I has a lower case": {"i\N{COMBINING DOT ABOVE}pek": "İpek"},
    "a phrase is split like a stored text": {
        '"192.168.0.7"': "192.168.0.7",
        '"2024-05-01 shoes"': "2024-05-01",
        r'"\$25 blue"': "$25 blue",
    },
}
AS_ARRAY = "dialect 3 returns a SORTABLE value as an array"


def as_bytes(recorded):
    if isinstance(recorded, list):
        return [*map(as_bytes, recorded)]
    return recorded.encode("latin-1") if isinstance(recorded, str) else recorded


def comparable(command, reply):
    """Without SORTBY, Redis orders results by their scores."""
    assert isinstance(reply, list), (command, reply)
    parts = [dict(zip(part[::2], part[1::2], strict=True)) if isinstance(part, list) else part for part in reply]
    if b"SORTBY" in command:
        return [[*part.items()] if isinstance(part, dict) else part for part in parts]
    return sorted([sorted(part.items()) if isinstance(part, dict) else part for part in parts], key=repr)


def has_text(node, key, text):
    stored = node.say([b"JSON.GET", key]) if key.startswith(b"j") else b" ".join(node.say([b"HVALS", key]))
    return text.encode() in stored


def difference(node, command, redis, redan):
    """Return the name of what explains two different replies, or None."""
    query = command[2].decode()
    for name, replacements in OTHER_WORDS.items():
        for pattern, words in replacements.items():
            other = re.sub(pattern, f"({words})", query, flags=re.IGNORECASE)
            changed = [*command[:2], other.encode(), *command[3:]]
            if other != query and comparable(command, node.say(changed)) == comparable(command, redis):
                return name
    for name, texts in MORE_KEYS.items():
        for pattern, text in texts.items():
            has_more = re.search(pattern, query) and set(redan[1:]) > set(redis[1:])
            if has_more and all(has_text(node, key, text) for key in set(redan[1:]) - set(redis[1:])):
                return name
    if command[3:] == b"RETURN 1 id DIALECT 3".split() and redan == [*redis[:2], {b"id": b'["%b"]' % redis[2][1]}]:
        return AS_ARRAY
    return None


@pytest.mark.parametrize("one_in", [5, pytest.param(1, marks=pytest.mark.nightly)])
def test_random_queries_give_the_recorded_answers_of_redis(one_in):
    node, explained, unexplained = IndexedNode(), set(), []
    for number, line in enumerate(lzma.decompress((MODULES / "random-queries.jsonl.xz").read_bytes()).splitlines()):
        kind, command, redis = as_bytes(json.loads(line))
        if kind == b"write":
            node.say(command)
        elif number % one_in == 0:
            redan = node.say(command)
            # Redan accepts some queries that Redis refuses.
            if isinstance(redis, list) and comparable(command, redan) != comparable(command, redis):
                if name := difference(node, command, redis, redan):
                    explained.add(name)
                else:
                    unexplained.append(command)
    assert unexplained == []
    assert one_in > 1 or explained == {*OTHER_WORDS, *MORE_KEYS, AS_ARRAY}
