"""Generated calls of every data command, with the positions of the keys that its declaration names."""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache
from random import Random

from kvservice.errors import RequestError
from kvservice.node.commands.registry import TABLE
from tests.kvservice.commands.newer_calls import KIND_OF_NEWER
from tests.kvservice.commands.strategies import EVERY_COMMAND, stores, whole_pool_of

KINDS = {
    "list": "lists", "hash": "hashes", "set": "sets", "sorted-set": "sorted_sets", "stream": "groups", "geo": "places",
    "hyperloglog": "hyperloglogs",
}  # fmt: skip
SPECS = [
    leaf
    for spec in TABLE.specs
    for leaf in spec.subcommands.values() or [spec]
    if leaf.is_data and leaf.needs_leader and leaf.group not in ("scripting", "pubsub")
]
"""Every command that reads or changes keys."""


class _Placed(bytes):
    position: int


def key_positions(call) -> list[int]:
    """Return where the declaration finds keys in a call; nowhere if it refuses the call."""
    placed = [*map(_Placed, call)]
    for position, word in enumerate(placed):
        word.position = position
    try:
        return [key.position for key in TABLE.spec_for(call).keys_of(placed)]
    except RequestError:
        return []


def renamed(call, rename) -> list[bytes]:
    positions = key_positions(call)
    return [rename(word) if position in positions else word for position, word in enumerate(call)]


def _is_call_of(spec, call) -> bool:
    try:
        return TABLE.spec_for(call) is spec
    except RequestError:
        return False


@cache
def calls_of(spec) -> list[list[bytes]]:
    """Return distinct calls in a fixed random order. A command without a generator gets as few words as it takes."""
    name, words = spec.name.partition("|")[0], spec.name.upper().encode().split(b"|")
    pool = whole_pool_of(name) if name in EVERY_COMMAND else ()
    calls = [[*call] for call in dict.fromkeys(map(tuple, pool)) if _is_call_of(spec, call)]
    Random(spec.name).shuffle(calls)
    return calls or [[*words, *[b"a"] * (spec.arity_min - len(words))]]


def stores_before(spec, rng: Random, count: int = 8) -> list[list[bytes]]:
    """Return writes that give a command something to work on."""
    kind = KIND_OF_NEWER.get(spec.name) or KINDS.get(spec.group, "lists" if "sort" in spec.name else "strings")
    chosen = rng.sample(stores(kind), count)
    return [[*call] for call in chosen if call[0].upper() != b"SELECT" and TABLE.may_write(call)]


def option_words(arguments) -> Iterator[bytes]:
    for argument in arguments:
        if argument.token:
            yield argument.token.lower().encode()
        yield from option_words(argument.parts)


def spellings_of(number: bytes) -> list[bytes]:
    """Return variants of a number on which Redis's parsers, ``int`` and ``isdigit`` disagree."""
    return [form % number for form in (b"0%b", b"+%b", b" %b", b"%b\n", b"0_%b", b"%b.0", b"%b\0", b"0" * 5000 + b"%b")]


def respelled(call) -> Iterator[list[bytes]]:
    """Yield a call with each other spelling of each of its numbers."""
    for at, word in enumerate(call):
        if word.isdigit():
            yield from ([*call[:at], text, *call[at + 1 :]] for text in spellings_of(word))


def varies_in_one_build(spec) -> bool:
    """Return whether two nodes of the same build may reply differently."""
    return spec.reads_node_state and spec.name != "dump"
