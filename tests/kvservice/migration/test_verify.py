"""`redan import --verify` finds every kind of difference, but ignores those caused only by encoding or timing."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from kvservice.migration import verifier
from tests.harness.oracle import REDIS_8_8, VALKEY_9_1
from tests.kvservice.migration.servers import LIBRARY, RECORDED, Node, Server, redis_server, run, until

FAR_MS = 4_000_000_000_000
STREAM = "XADD {0} 1-1 f a; XADD {0} 2-1 f b; XGROUP CREATE {0} g 0; XREADGROUP GROUP g ann COUNT 1 STREAMS {0} >"
# For each key: the commands that create it, the commands that change the cluster's copy, and the expected message.
CASES = {
    "missing": ("SET {0} 1", "DEL {0}", "only in the source (a string)"),
    "extra": ("PING", "SADD {0} 1", "only in the cluster (a set)"),
    "type": ("SADD {0} a", "DEL {0}; RPUSH {0} a", "a set in the source, a list in the cluster"),
    "string": ("SET {0} abc", "APPEND {0} d", "the content differs (3 bytes in the source, 4 bytes in the cluster)"),
    "order": ("RPUSH {0} a b", "LMOVE {0} {0} LEFT RIGHT", "the content differs"),
    "member": ("SADD {0} 1 2", "SREM {0} 1; SADD {0} 3", "the content differs"),
    "score": ("ZADD {0} -1 a", "ZADD {0} -2 a", "the content differs"),
    "fields": ("HSET {0} a 1 b 2", "HSET {0} a 2 b 1", "the content differs"),
    "registers": ("PFADD {0} a", "PFADD {0} b", "the content differs"),
    "persisted": (f"SET {{0}} 1 PXAT {FAR_MS}", "PERSIST {0}", "at 2096-10-02T07:06:40.000Z in the source, never in"),
    "later": (f"SET {{0}} 1 PXAT {FAR_MS}", f"PEXPIREAT {{0}} {FAR_MS + 1}", "40.001Z in the cluster"),
    "entry": (STREAM, "XDEL {0} 2-1", "(2 entries in the source, 1 entries in the cluster)"),
    "last-id": (STREAM, "XSETID {0} 9-9", "last id: 2-1 in the source, 9-9 in the cluster"),
    "group": (STREAM, "XGROUP DESTROY {0} g", 'group "g": only in the source'),
    "position": (STREAM, "XGROUP SETID {0} g 2-1", "delivered up to 2-1 in the cluster"),
    "consumer": (STREAM, "XGROUP CREATECONSUMER {0} g bob", 'group "g", consumer "bob": only in the cluster'),
    "acknowledged": (STREAM, "XACK {0} g 1-1", 'group "g", pending entries: the content differs (1 in'),
    "claimed": (STREAM, "XCLAIM {0} g bob 0 1-1 JUSTID", 'group "g", pending entries: the content differs'),
    "delivered": (STREAM, "XCLAIM {0} g ann 0 1-1", 'group "g", deliveries: the content differs (1 in the source, 2'),
}
FIELD = f"HSET {{0}} a 1 b 2; HPEXPIREAT {{0}} {FAR_MS} FIELDS 1 a"
FIELD_CASES = {
    "field-time": (FIELD, f"HPEXPIREAT {{0}} {FAR_MS + 1} FIELDS 1 a", 'expiring field "a": expires at'),
    "field-persisted": (FIELD, "HPERSIST {0} FIELDS 1 a", 'expiring field "a": only in the source'),
    "field-value": (FIELD, "HINCRBY {0} a 1", 'expiring field "a": the content differs'),
}
LARGE = """for i = 1, 12000 do
    local text = 'element of a large collection ' .. i
    redis.call('RPUSH', 'list', text) redis.call('SADD', 'set', text) redis.call('ZADD', 'zset', i / 7, text)
    redis.call('HSET', 'hash', text, i) redis.call('XADD', 'stream', i .. '-1', 'f', text)
end"""


def check_cases(node: Node, source: Server, cases: dict[str, tuple[str, str, str]]) -> None:
    source("SELECT 3")
    for key, (making, _change, _text) in cases.items():
        run(source, making.format(key))
    assert node.redan("import", source.url, "--no-follow").code == 0
    ended = node.redan("import", source.url, "--verify")
    assert (ended.code, ended.listed, ended.said.endswith("no difference\n")) == (0, "", True), ended
    node("SELECT 3")
    for key, (_making, change, _text) in cases.items():
        run(node, change.format(key))
    before = node.content(), source.content()
    ended = node.redan("import", source.url, "--verify")
    assert (ended.code, ended.said.endswith(f"different: {len(cases)}\n")) == (4, True), ended
    listed = dict(line.split(": ", 1) for line in ended.listed.splitlines())
    for key, (_making, _change, text) in cases.items():
        assert text in listed[f'db3 "{key}"']
    assert (node.content(), source.content()) == before


def test_verifying_import_lists_every_kind_of_difference_from_source_and_changes_nothing(
    node: Node, source: Server
) -> None:
    check_cases(node, source, CASES)


@pytest.mark.tools
@pytest.mark.parametrize("program", [REDIS_8_8.path, VALKEY_9_1.path], ids=["redis", "valkey"])
def test_verifying_import_lists_differences_from_redis_8_and_valkey_9(
    node: Node, tmp_path: Path, program: Path
) -> None:
    with redis_server(tmp_path, program=program) as source:
        check_cases(node, source, CASES | FIELD_CASES)


def test_verifying_import_tolerates_consumer_group_state_that_redis_does_not_replicate(
    node: Node, source: Server
) -> None:
    run(source, STREAM.format("jobs"))
    assert node.redan("import", source.url, "--no-follow").code == 0
    run(source, "XREADGROUP GROUP g ann STREAMS jobs 0; XREADGROUP GROUP g bob STREAMS jobs 0")
    source("XGROUP SETID jobs g 1-1 ENTRIESREAD 0")
    ended = node.redan("import", source.url, "--verify")
    assert (ended[:2], "consumer): 1\n" in ended.said, "no other difference" in ended.said) == ((0, ""), True, True)


def test_verifying_import_compares_function_libraries_with_source(node: Node, source: Server) -> None:
    source("FUNCTION LOAD", LIBRARY)
    assert node.redan("import", source.url, "--verify")[:2] == (4, '"shop": only in the source (a library)\n')
    node("FUNCTION LOAD", LIBRARY.replace("1", "2"))
    assert node.redan("import", source.url, "--verify")[:2] == (4, '"shop": the content differs\n')
    node("FUNCTION LOAD REPLACE", LIBRARY)
    assert node.redan("import", source.url, "--verify")[:2] == (0, "")
    source("ACL SETUSER reader on >secret ~* +@read +@connection +info +time")
    ended = node.redan("import", source.url.replace("//", "//reader:secret@"), "--verify")
    assert (ended.code, "libraries cannot be read" in ended.listed) == (4, True), ended


def test_verifying_import_ignores_encoding_differences(node: Node, source: Server) -> None:
    for name in ("hash-max-listpack-entries", "zset-max-listpack-entries", "set-max-intset-entries"):
        source("CONFIG SET", name, 0)
    source("CONFIG SET hll-sparse-max-bytes 0 list-max-listpack-size 1 stream-node-max-entries 1")
    for server in (source, node):
        run(server, "HSET h a 1 b 2; ZADD z -0 a 1.5 b; SADD s 3 1 2; RPUSH l 1 b; PFADD p a b; SET n 12")
        run(server, "XADD x 1-1 f a; XADD x 2-1 f b; XADD x 3-1 g c; XDEL x 2-1; PFCOUNT p")
    assert all(source("DUMP", key) != node("DUMP", key) for key in "hzslpx")
    assert node.redan("import", source.url, "--verify")[:2] == (0, "")


def test_verifying_import_finds_one_changed_element_in_large_collection(node: Node, source: Server) -> None:
    source("EVAL", LARGE, 0)
    assert node.redan("import", source.url, "--no-follow").code == 0
    assert node.redan("import", source.url, "--verify")[:2] == (0, "")
    first = "element of a large collection 1"
    run(source, "LSET list 0 x; SPOP set; SADD set x; XDEL stream 1-1")
    source("ZINCRBY zset 1", first)
    source("HINCRBY hash", first, 1)
    ended = node.redan("import", source.url, "--verify")
    assert (ended.code, ended.listed.count(": the content differs\n"), "different: 5" in ended.said) == (4, 4, True)


@pytest.mark.tools
def test_verifying_import_ignores_keys_and_fields_that_expire_meanwhile(
    node: Node, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write_file = verifier.write_file

    def after_expiry(*arguments: Any) -> Any:
        until(lambda: not node("EXISTS key whole"))
        return write_file(*arguments)

    with redis_server(tmp_path, program=REDIS_8_8.path) as source:
        due_ms = (int(source("TIME")[0]) + 2) * 1000
        for server in (source, node):
            run(server, f"SET key 1 PXAT {due_ms}; HSETEX whole PXAT {due_ms} FIELDS 1 a 1")
            run(server, f"HSET part b 2; HSETEX part PXAT {due_ms} FIELDS 1 a 1")
        monkeypatch.setattr(verifier, "write_file", after_expiry)
        assert node.redan("import", source.url, "--verify")[:2] == (0, "")


def test_verifying_import_tolerates_small_ttl_difference_if_source_lacks_pexpiretime(
    node: Node, tmp_path: Path
) -> None:
    with redis_server(tmp_path, "--rename-command", "PEXPIRETIME", "") as source:
        run(source, f"SET same 1 PXAT {FAR_MS}; SET other 1 PXAT {FAR_MS}")
        run(node, f"SET same 1 PXAT {FAR_MS + 1}; SET other 1 PXAT {FAR_MS + 5000}")
        [line] = node.redan("import", source.url, "--verify").listed.splitlines()
        assert line.startswith('db0 "other": expires')


def test_import_can_be_verified_against_rdb_file_but_not_against_aof_with_commands(node: Node) -> None:
    path = RECORDED / "all-types-7.2.rdb"
    refused = node.redan("import", path).listed.count("\n")
    ended = node.redan("import", path, "--verify")
    assert ended.listed.count("only in the source") == ended.listed.count("\n") == refused, ended
    node("SET extra 1")
    assert 'db0 "extra": only in the cluster' in node.redan("import", path, "--verify").listed
    ended = node.redan("import", RECORDED / "append-only-7.2/appendonlydir", "--verify")
    assert (ended.code, "it has commands" in ended.said) == (1, True), ended


def test_verifying_import_fails_without_full_read_access_or_with_conflicting_options(
    node: Node, source: Server
) -> None:
    source("ACL SETUSER some on >secret ~mine:* +@all")
    ended = node.redan("import", source.url.replace("//", "//some:secret@"), "--verify")
    assert (ended.code, "refuses DUMP" in ended.said, "no difference" in ended.said) == (1, True, False), ended
    for option in ("--flush", "--replace", "--no-follow"):
        assert node.redan("import", source.url, "--verify", option).code == 2
