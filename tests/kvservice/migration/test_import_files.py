"""`redan import` reads Redis files and lists what it cannot import, and redis-server can load an export."""

from __future__ import annotations

import gzip
import json
import random
import shutil
import time
from pathlib import Path
from typing import Any

import pytest

from tests.harness.cluster_processes import free_ports
from tests.kvservice.migration.servers import LIBRARY, RECORDED, Node, Server, logged, redis_server, scored, until

ALL_TYPES = RECORDED / "all-types-7.2.rdb"
RDB = ALL_TYPES.read_bytes()


def expected(name: str) -> dict[str, Any]:
    content = (RECORDED / name).read_bytes()
    found = json.loads(gzip.decompress(content) if name.endswith(".gz") else content)
    for keys in found["databases"].values():
        for key in keys.values():
            del key["encoding"]
            if key["type"] == "zset":
                key["value"] = scored(key["value"])
    return found


@pytest.mark.slow
@pytest.mark.parametrize(
    ("path", "answer"),
    [
        ("all-types-7.0.rdb", "all-types-7.0.expected.json.gz"),
        ("all-types-7.2.rdb", "all-types-7.2.expected.json.gz"),
        ("append-only-7.0/appendonlydir", "append-only-7.0/expected.json"),
        ("append-only-7.2/appendonlydir/appendonly.aof.manifest", "append-only-7.2/expected.json"),
        ("append-only-7.2-commands/appendonlydir", "append-only-7.2-commands/expected.json.gz"),
    ],
)
def test_files_saved_by_redis_can_be_imported_and_exported_back_to_redis(
    node: Node, tmp_path: Path, path: str, answer: str
) -> None:
    ended = node.redan("import", RECORDED / path)
    assert ended[:2] == (0, ""), ended
    assert node.content() == expected(answer)
    assert node.redan("export", "--rdb", tmp_path / "dump.rdb").code == 0
    with redis_server(tmp_path) as loaded:
        assert loaded.content() == expected(answer)


def test_redis_8_and_valkey_9_files_are_imported(node: Node) -> None:
    def imported(name: str) -> dict[str, Any]:
        ended = node.redan("import", RECORDED / name, "--flush")
        assert ended[:2] == (0, ""), ended
        return {key: each["value"] for key, each in node.content()["databases"].get("0", {}).items()}

    found = imported("redis-8.8-one-stream.rdb")
    assert (found["a"], found["s"]["entries"]) == ("1", [["1-1", ["f", "v"]]])
    assert imported("redis-8.8-hash-no-deadline-left.rdb") == {"hf": {"a": "1", "b": "2"}}
    assert node("HTTL hf FIELDS 2 a b") == [-1, -1]
    found = imported("redis-8.8-newer-commands.aof")
    assert (found["h"], found["s"]["entries"], found["t"]["entries"]) == ({"f": "1"}, [["1-1", ["f", "v"]]], [])
    imported("valkey-9.1-function-server-api.rdb")
    assert len(node("FUNCTION LIST")) == 1


def test_aof_import_does_not_expire_hash_fields_during_replay(node: Node, tmp_path: Path) -> None:
    later = 4_000_000_000_000
    commands = f"""MSETEX 2 one 1 two 2 NX PXAT {later}; HSETEX h FIELDS 4 a 1 b 1 c 1 d 1 PXAT 1000; HINCRBY h a 1;
        HPERSIST h FIELDS 1 a; HSETEX h FXX KEEPTTL FIELDS 1 b 5; HPEXPIREAT h {later} GT FIELDS 2 a b;
        HGETDEL h FIELDS 1 c; COPY h copy; HSETEX gone PXAT 1000 FIELDS 1 a 1; HPEXPIREAT copy {2**62} FIELDS 1 a"""
    (tmp_path / "a.aof").write_bytes(logged(commands))
    assert node.redan("import", tmp_path / "a.aof")[:2] == (0, "")
    until(lambda: node("EXISTS gone") == 0)
    assert (node("HMGET h a b c d"), node("PEXPIRETIME two")) == (["2", "5", None, None], later)
    assert node("HPEXPIRETIME h FIELDS 2 a b") == [-1, later]
    assert node("HPEXPIRETIME copy FIELDS 2 a b") == [2**46 - 1, later]


@pytest.mark.parametrize(
    ("options", "header", "said"),
    [
        ("--rdb", b"REDIS0012", "--for valkey"),
        ("--for valkey --rdb", b"VALKEY080", "Valkey 9"),
        ("--aof", b"REDIS0010", ""),
    ],
)
def test_every_export_format_preserves_hash_field_ttls(
    node: Node, tmp_path: Path, options: str, header: bytes, said: str
) -> None:
    node("HSETEX small EX 9000 FIELDS 1 a 1")
    node("SELECT 2")
    node("HSET large kept 1")
    node("HSETEX large EX 9000 FIELDS 3000", *(text for number in range(3000) for text in (number, f"{number:060}")))
    wanted = node.content()
    ended = node.redan("export", *options.split(), tmp_path / "file")
    assert (ended.code, said in ended.said, (tmp_path / "file").read_bytes()[:9]) == (0, True, header)
    assert node.redan("import", tmp_path / "file", "--flush")[:2] == (0, "")
    assert node.content() == wanted


@pytest.mark.slow
def test_collections_larger_than_value_size_limit_are_imported_and_exported(
    node: Node, source: Server, tmp_path: Path
) -> None:
    fill = """for i = 1, 8000 do local text = redis.sha1hex(i)
        redis.call('RPUSH', 'list', text) redis.call('SADD', 'set', text) redis.call('HSET', 'hash', text, i)
        redis.call('ZADD', 'zset', i % 100, text) redis.call('XADD', 'stream', i, 'f', text) end"""
    source("EVAL", fill, 0)
    source("XGROUP CREATE stream readers 0")
    source("XREADGROUP GROUP readers ann COUNT 3000 STREAMS stream >")
    source("EXPIRE hash 100000")
    source("SAVE")
    assert min(len(source("DUMP", key)) for key in source("KEYS *")) > 200 * 1024
    node("RPUSH list mine")

    assert node.redan("import", tmp_path / "dump.rdb").listed.startswith('db0 "list": the key exists')
    assert node("LRANGE list 0 -1") == ["mine"]
    assert "keys: 5," in node.redan("import", tmp_path / "dump.rdb", "--replace").said
    assert node.content() == source.content()

    assert node.redan("export", "--rdb", tmp_path / "dump.rdb", "--force").code == 0
    with redis_server(tmp_path) as loaded:
        assert loaded.content() == source.content()


def test_import_lists_rejected_keys_and_imports_the_rest(node: Node, source: Server, tmp_path: Path) -> None:
    source("MSET fine 1 long", "v" * 300_000, "k" * 70_000, 1, 'a"\n\x1b', "theirs")
    source("SET huge", random.Random(1).randbytes(3_000_000))
    source("FUNCTION LOAD", LIBRARY)
    source("COPY fine far DB 19")
    source("SAVE")
    node("SET", 'a"\n\x1b', "mine")
    node("FUNCTION LOAD", LIBRARY)

    ended = node.redan("import", tmp_path / "dump.rdb")

    reasons = dict(line.split(": ", 1) for line in ended.listed.splitlines())
    assert (ended.code, len(reasons)) == (4, 6), ended
    assert "value-bytes-max" in reasons['db0 "long"']
    assert "key-bytes-max" in reasons[f'db0 "{"k" * 70_000}"']
    assert "max" in reasons['db0 "huge"']
    assert "between 0 and 15" in reasons['db19 "far"']
    assert "exists" in reasons[r'db0 "a\"\n\x1b"']
    assert "exists" in reasons['"shop"']
    assert node("MGET fine", 'a"\n\x1b') == ["1", "mine"]


def test_aof_import_does_not_expire_keys_during_replay(node: Node, tmp_path: Path) -> None:
    later = int(time.time()) + 100_000
    base = b"REDIS0009\xfc" + (1000).to_bytes(8, "little") + b"\x00\x04base\xc0\x05\xff" + bytes(8)
    commands = f"""INCR base; PERSIST base; SET gone 1 PXAT 1000; INCR gone; RPUSH renewed a; EXPIREAT renewed 1;
        RPUSH renewed b; EXPIREAT renewed {later} GT; SADD old a; PEXPIREAT old 5; SUNIONSTORE copy old;
        RENAME old moved; MOVE moved 3; SET far 1 PXAT {2**53}"""
    (tmp_path / "appendonly.aof").write_bytes(base + b"#TS:1700000000\r\n" + logged(commands))
    assert node.redan("import", tmp_path / "appendonly.aof").code == 0
    assert sorted(node("KEYS *")) == ["base", "copy", "far", "renewed"]
    with redis_server(tmp_path, "--appendonly", "yes") as loaded:
        assert node.content() == loaded.content()
    (tmp_path / "dump.rdb").write_bytes(base)
    assert "already expired: 1" in node.redan("import", tmp_path / "dump.rdb").said


def test_many_expired_keys_in_one_slot_are_removed_when_aof_import_ends(node: Node, tmp_path: Path) -> None:
    (tmp_path / "a.aof").write_bytes(logged(";".join(f"SET {{tag}}{number} v PXAT 5" for number in range(6000))))
    assert node.redan("import", tmp_path / "a.aof").code == 0
    assert node("KEYS *") == []
    until(lambda: node("DBSIZE") == 0)


def test_aof_import_replays_pops_with_a_count_as_redis_does(node: Node, tmp_path: Path) -> None:
    commands = [
        f"RPUSH l{end}{count} a b c; {end}POP l{end}{count} {count}; ZADD z{side}{count} 1 a 2 b 2 c;"
        f" ZPOP{side} z{side}{count} {count}"
        for end, side in (("L", "MIN"), ("R", "MAX"))
        for count in ("", 0, 1, 2, 3, 2**62)
    ]
    (tmp_path / "appendonly.aof").write_bytes(logged(";".join(commands)))
    assert node.redan("import", tmp_path / "appendonly.aof")[:2] == (0, "")
    with redis_server(tmp_path, "--appendonly", "yes") as loaded:
        assert node.content() == loaded.content()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("add", "pop", "length"),
    [
        ("RPUSH jobs", "LPOP jobs 320", "LLEN"),
        ("ZADD jobs 1", "ZPOPMAX jobs 320", "ZCARD"),
        ("HSET jobs {}", f"HGETDEL jobs FIELDS 320 {' '.join(map(str, range(320)))}", "HLEN"),
    ],
    ids=["list", "sorted set", "hash"],
)
def test_aof_import_replays_a_pop_that_is_too_long_for_a_reply(
    node: Node, tmp_path: Path, add: str, pop: str, length: str
) -> None:
    commands = [f"{add.format(number)} {number:0200000}" for number in range(321)]
    (tmp_path / "a.aof").write_bytes(logged(";".join([*commands, pop])))
    assert node.redan("import", tmp_path / "a.aof")[:2] == (0, "")
    assert node(f"{length} jobs") == 1


def test_aof_import_lists_failed_commands_by_key(node: Node, tmp_path: Path) -> None:
    commands = "INCR n; JSON.SET doc $ secret; LPUSH n x; SETRANGE wide 300000 x; CONFIG RESETSTAT; REDAN.WATCH w k"
    (tmp_path / "a.aof").write_bytes(logged(commands + "; SELECT 19; SET far 1; SELECT 0; INCR n"))
    ended = node.redan("import", tmp_path / "a.aof")
    assert ended.code == 4
    listed = [line.split('"')[1] for line in ended.listed.splitlines()]
    assert sorted(listed) == ["RESETSTAT", "doc", "far", "n", "w", "wide"]
    assert "secret" not in ended.listed
    assert (node("KEYS *"), node("GET n")) == (["n"], "2")


def test_aof_import_requires_empty_cluster_or_flush_option(node: Node, tmp_path: Path) -> None:
    (tmp_path / "a.aof").write_bytes(logged("FLUSHALL"))
    node("SELECT 15")
    node("SET mine 1")
    ended = node.redan("import", tmp_path / "a.aof", "--replace")
    assert (ended.code, "--flush" in ended.said, node("GET mine")) == (1, True, "1")
    assert node.redan("import", ALL_TYPES, "--flush").code == 0
    assert node("GET mine") is None


WRONG_FILES = {
    "it is empty": b"",
    "it is truncated": RDB[:30_000],
    "checksum": RDB.replace(b"price", b"prize"),
    "gunzip": gzip.compress(RDB),
    'the key "k" at byte 9 has the unknown type 60': b"REDIS0012\x3c\x01k",
    "not an RDB file, an append-only file": b"# redis.conf\nport 6379\n",
    "ends inside a record": logged("SET a 1")[:-3],
    "MULTI has no EXEC": logged("MULTI; SET b 2"),
    "no valid command at byte 27": logged("SET a 1") + b"rubbish\r\n",
}


@pytest.mark.parametrize("cause", WRONG_FILES)
def test_import_of_invalid_file_reports_cause_and_changes_nothing(node: Node, tmp_path: Path, cause: str) -> None:
    (tmp_path / "file").write_bytes(WRONG_FILES[cause])
    node("SET mine 1")
    ended = node.redan("import", tmp_path / "file", "--flush")
    assert cause in ended.said.partition(f"redan: {tmp_path}/file: ")[2]
    assert (ended.code, node("KEYS *")) == (1, ["mine"])


@pytest.mark.parametrize("tail", [logged("SET b 2")[:-3], logged("MULTI; SET b 2"), b"*", b"#TS:17"])
def test_aof_import_tolerates_truncated_write_only_at_end_of_last_file(node: Node, tmp_path: Path, tail: bytes) -> None:
    (tmp_path / "1.aof").write_bytes(logged("SET a 1") + tail)
    (tmp_path / "2.aof").write_bytes(logged("SET c 3"))
    (tmp_path / "a.manifest").write_text("file 1.aof seq 1 type i\nfile 2.aof seq 2 type i startoffset 0\n")
    ended = node.redan("import", tmp_path / "1.aof")
    assert (ended.code, f"its last {len(tail)} bytes are an unfinished write" in ended.listed) == (4, True), ended
    assert node("KEYS *") == ["a"]
    ended = node.redan("import", tmp_path, "--flush")
    assert (ended.code, "1.aof: it is truncated" in ended.said, node("KEYS *")) == (1, True, ["a"])


def test_aof_import_lists_every_key_affected_by_failed_command(node: Node, tmp_path: Path) -> None:
    commands = f"""ARSET array 0 x; COPY array copy REPLACE DB 2; RENAME array renamed; MOVE renamed 3; SET text 1;
        TS.MADD one 1 1 two 1 2; MSET short 1 long {"v" * 300_000}; ZUNIONSTORE union 1 text"""
    (tmp_path / "a.aof").write_bytes(logged(commands))
    ended = node.redan("import", tmp_path / "a.aof")
    assert {line.split(":")[0].replace('"', "") for line in ended.listed.splitlines()} == {
        *(f"db0 {key}" for key in ("array", "renamed", "one", "two", "short", "long", "union")),
        *("db2 copy", "db3 renamed"),
    }
    assert "commands: 1," in ended.said


@pytest.mark.parametrize(
    ("header", "record", "listed"),
    [
        (b"REDIS0014", b"\x1c\x01k\x02\x01\x00\x00\x03\x01x\x01\x02" + bytes(8), 'db0 "k": an array'),
        (b"REDIS0014", b"\x07\x01k\x81" + bytes(8) + b"\x02\x05\x05\x01x\x00", 'db0 "k": a value of the module'),
        (b"REDIS0014", b"\xfc" + b"\x01" * 8 + b"\xf3\x01meta\x02\x05\x00", 'db0 "last": what a module'),
        (b"VALKEY080", b"\xf3\x03job\x01\x00\x05", '"job": an unfinished slot migration'),
    ],
    ids=["array", "module", "metadata", "slots"],
)
def test_rdb_import_lists_unsupported_record_and_continues_with_next_key(
    node: Node, tmp_path: Path, header: bytes, record: bytes, listed: str
) -> None:
    (tmp_path / "dump.rdb").write_bytes(header + record + b"\x00\x04last\x01v\xff" + bytes(8))
    ended = node.redan("import", tmp_path / "dump.rdb")
    assert (ended.code, ended.listed.startswith(listed), node("KEYS *")) == (4, True, ["last"]), ended


def test_aof_import_accepts_edited_manifest_but_rejects_missing_or_outside_files(node: Node, tmp_path: Path) -> None:
    folder = shutil.copytree(RECORDED / "append-only-7.2/appendonlydir", tmp_path / "appendonlydir")
    manifest = folder / "appendonly.aof.manifest"
    manifest.write_text(f"# mine\n\nfile old seq 1 type h\n{manifest.read_text()}", "utf-8-sig", newline="\r\n")
    assert node.redan("import", folder).code == 0
    assert "name one of these in it: appendonlydir" in node.redan("import", tmp_path).said
    for line, cause in (("file ../a seq 1 type b", "line 1 is not"), ("file lost seq 1 type i", "lost: No such file")):
        manifest.write_text(line)
        assert cause in node.redan("import", folder).said


def test_import_and_export_fail_for_user_without_required_permissions(node: Node, tmp_path: Path) -> None:
    node("ACL SETUSER some on nopass +@all ~app:*")
    node("ACL SETUSER most on nopass +@all ~* -flushall")
    (tmp_path / "a.aof").write_bytes(logged("SET a 1; FLUSHALL"))
    for cause, *arguments in (
        ("No permissions", "import", ALL_TYPES, "--user", "some"),
        ("'flushall'", "import", tmp_path / "a.aof", "--user", "most"),
        ("+@all", "export", "--rdb", tmp_path / "dump.rdb", "--user", "some"),
    ):
        ended = node.redan(*arguments)
        assert (ended.code, cause in ended.said) == (1, True), ended
    assert node("DBSIZE") == 0
    assert [path.name for path in tmp_path.iterdir()] == ["a.aof"]


def test_import_fails_if_cluster_is_out_of_memory_or_unreachable(node: Node, source: Server, tmp_path: Path) -> None:
    source("DEBUG POPULATE 50000")
    source("SAVE")
    node("CONFIG SET maxmemory", int(node("INFO memory").split("used_memory:")[1].split()[0]) + 1_000_000)
    ended = node.redan("import", tmp_path / "dump.rdb")
    assert (ended.code, "maxmemory" in ended.said, "incomplete" in ended.said) == (1, True, True), ended
    node.endpoint = f"127.0.0.1:{free_ports(1)[0]}"
    ended = node.redan("import", ALL_TYPES, "--timeout", "0.2")
    assert (ended.code, node.endpoint in ended.said) == (1, True)


def test_export_warns_about_function_library_that_only_valkey_can_load(node: Node, tmp_path: Path) -> None:
    node("FUNCTION LOAD", LIBRARY.replace("redis.", "server."))
    ended = node.redan("export", "--rdb", tmp_path / "redis.rdb")
    assert (ended.code, ended.listed.startswith('"shop": exported, but Redis refuses')) == (4, True), ended
    assert node.redan("export", "--rdb", tmp_path / "valkey.rdb", "--for", "valkey")[:2] == (0, "")


def test_export_does_not_overwrite_file_without_force_and_rejects_invalid_paths(node: Node, tmp_path: Path) -> None:
    (tmp_path / "dump.rdb").write_text("mine")
    for name, cause in (("dump.rdb", "--force"), ("", "not a regular file"), ("no/dump.rdb", "not a directory")):
        ended = node.redan("export", "--rdb", tmp_path / name)
        assert (ended.code, cause in ended.said) == (2, True)
    assert "without the deadlines" in node.redan("export", "--aof", tmp_path / "dump.rdb", "--force").said
    assert node.redan("export").code == 2
    assert (tmp_path / "dump.rdb").read_text() == "mine"
