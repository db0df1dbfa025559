"""The leader's estimate of what a JSON write adds is high enough to protect memory, and admits ordinary work."""

import json

import pytest

from kvservice.node.commands.registry import TABLE
from tests.harness.inprocess import InProcess
from tests.kvservice.search.indexed_node import IndexedNode

EXPONENTS = "[" + "1e15," * 50 + "1e15]"
CALLS = {
    "json.set": ("0", EXPONENTS), "json.mset": ("0", EXPONENTS), "json.merge": ("0", EXPONENTS),
    "json.numincrby": ("0", "1e15"), "json.nummultby": ("3", "0.1"), "json.strappend": ('""', f'"{"x" * 100}"'),
    "json.arrappend": ("[]", EXPONENTS), "json.arrinsert": ("[]", f"0 {EXPONENTS}"),
}  # fmt: skip
DOCUMENTS = {
    "$.*": "[" + "@," * 200 + "@]",
    "$..a": "[" + '{"a":@},' * 200 + "0]",
    "$" + "[0,0,0]" * 6: "[" * 6 + "@" + "]" * 6,
    "$..*..*..*": "[" * 20 + "@" + "]" * 20,
}


@pytest.mark.parametrize("name", [spec.name for spec in TABLE.specs if spec.group == "json" and spec.deny_oom])
def test_json_write_with_many_matches_adds_no_more_than_is_predicted(name):
    node, (leaf, values) = InProcess(), CALLS[name]
    for path, shape in DOCUMENTS.items():
        text, args = shape.replace("@", leaf).encode(), f"{name.upper()} k {path} {values}".encode().split()
        node.run(b"JSON.SET", b"k", b"$", text)
        node.run(*args)
        added = len(node.say("JSON.GET k")) - len(text)
        # The leader does not see a document that an unapplied write creates.
        for size in (len(text), 0):
            assert 0 < added <= TABLE.spec_for(args).sizes_after(args, {b"k": size}.get)[b"k"] - size, path


def test_transaction_of_small_json_writes_through_filters_is_admitted():
    text = json.dumps([{"id": number, "count": 1, "state": "x" * 1000} for number in range(10)]).encode()
    node = IndexedNode(*([b"JSON.SET", b"k%d" % key, b"$", text] for key in range(20)), maxmemory=32 << 20)
    node.eviction.refresh()
    writes = [f"JSON.SET k{key} $[?(@.id==1)].{name} 12" for key in range(20) for name in ("count", "state")]
    assert node.say("MULTI", *writes, "EXEC") == ["OK"] * len(writes)
