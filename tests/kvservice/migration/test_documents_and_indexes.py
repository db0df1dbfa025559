"""Import, --verify and export of documents and the definitions of indexes."""

import json
from contextlib import closing
from copy import deepcopy

import pytest

from kvservice.errors import RequestError
from kvservice.migration.index_info import creation_words
from kvservice.migration.rewriting import rewritten
from kvservice.node.commands.registry import TABLE
from kvservice.search.definitions import parse_definition
from tests.harness.process import NodeProcess
from tests.kvservice.migration.search_source import INFOS, SNAPSHOT, search_source
from tests.kvservice.migration.servers import Following, Node, logged, run
from tests.kvservice.rdb.test_documents import body_of, record_of

pytestmark = pytest.mark.slow

EXPECTED = json.loads(SNAPSHOT.with_suffix(".expected.json").read_text())["databases"]["0"]
SAVED_NAMES = ["boats", "fleet", "ports"]
"""The two indexes in the snapshot, and an alias."""


@pytest.fixture
def source():
    with search_source() as server:
        yield server


def check_documents(node):
    assert sorted(node("KEYS *")) == sorted(EXPECTED)
    for key, expected in EXPECTED.items():
        assert (node("TYPE", key), node("PEXPIRETIME", key)) == (expected["type"], expected["pexpiretime"])
        assert expected["type"] == "hash" or node("JSON.GET", key) == expected["value"]


def names_in(listed):
    return [line.split('"')[1] for line in listed.splitlines()]


def with_filter():
    info = deepcopy(INFOS["o"]["info"])
    info[5] += ["filter", "@c>1"]
    return info


@pytest.mark.parametrize("name", INFOS)
def test_recorded_ft_info_gives_the_definition_that_was_created(name):
    created = INFOS[name]["created"].encode().split()
    assert parse_definition(creation_words(INFOS[name]["info"])) == parse_definition(created)


@pytest.mark.parametrize("field", [None, ["a"], ["identifier", "v", "attribute", "v", "type", "VECTOR"]])
def test_ft_info_in_an_unknown_form_is_refused(field):
    with pytest.raises(RequestError, match="known form"):
        creation_words(["index_definition", [], "attributes", [field]])


@pytest.mark.parametrize(
    ("replicated", "replayed"),
    [("_FT._DROPINDEXIFX i _FORCEKEEPDOCS", "i"), ("FT._DROPINDEXIFX i", "i"), ("FT._DROPINDEXIFX i dd", "i DD"),
     ("FT._DROPIFX i", "i DD"), ("FT._DROPIFX i KEEPDOCS", "i")],
)  # fmt: skip
def test_replayed_drop_of_an_index_deletes_keys_only_if_a_replica_would(replicated, replayed):
    assert rewritten(replicated.encode().split(), 0) == [[b"FT.DROPINDEX", *replayed.encode().split()]]


@pytest.mark.parametrize("kind", ["rdb", "aof"])
def test_documents_of_a_file_are_imported_and_exported_without_indexes(node, tmp_path, kind):
    code, listed, _ = node.redan("import", SNAPSHOT)
    assert (code, names_in(listed)) == (4, SAVED_NAMES)
    check_documents(node)
    node("FT.CREATE i SCHEMA t TAG")
    code, listed, said = node.redan("export", f"--{kind}", tmp_path / "out")
    assert (code, "JSON module" in said, names_in(listed)) == (4, True, ["i"])
    assert node.redan("import", tmp_path / "out", "--flush").code == 0
    check_documents(node)


def test_verify_compares_the_values_of_documents_and_not_the_order_of_names(node):
    node.redan("import", SNAPSHOT)
    node('JSON.SET nested $ {"a":1e100,"z":[1,"x",null,{"y":false}]}')
    assert names_in(node.redan("import", SNAPSHOT, "--verify").listed) == SAVED_NAMES
    node("JSON.SET nested $.z[0] true")
    code, listed, _ = node.redan("import", SNAPSHOT, "--verify")
    assert (code, listed.splitlines()[-1].partition(" (")[0]) == (4, 'db0 "nested": the content differs')


def test_document_past_a_limit_is_listed_and_empty_search_state_is_not(node, tmp_path):
    no_indexes = bytes.fromhex("f7 817edfe29dd7b1d018 0201 0200 00")
    texts = {b"deep": b"[" * 200 + b"]" * 200, b"fits": b"1"}
    records = b"".join(record_of(key, body_of(text)) for key, text in texts.items())
    (tmp_path / "in").write_bytes(b"REDIS0011" + no_indexes + records + b"\xff" + bytes(8))
    for options in ([], ["--verify"]):
        code, listed, said = node.redan("import", tmp_path / "in", *options)
        assert (code, len(listed.splitlines()), "indexes" in said, node("KEYS *")) == (4, 1, False, ["fits"])
        assert options or "levels deep" in listed


def test_append_only_file_replays_json_and_index_commands_and_lists_refused_ones(node, tmp_path):
    commands = """JSON.SET d $ {"n":1}; _FT._CREATEIFNX i ON JSON SCHEMA $.t AS t TAG; JSON.NUMINCRBY d $.n 2;
        FT._ALTERIFNX i SCHEMA ADD $.n AS n NUMERIC; FT._ALIASADDIFNX a i; JSON.NUMPOWBY d $.n 2;
        FT._CREATEIFNX shapes SCHEMA s GEOSHAPE; FT._DROPINDEXIFX shapes DD"""
    (tmp_path / "in").write_bytes(logged(commands))
    node("FT.CREATE mine SCHEMA t TAG")
    assert "the cluster has indexes" in node.redan("import", tmp_path / "in").said
    code, listed, said = node.redan("import", tmp_path / "in", "--flush")
    assert "search-default-dialect" in said
    refused = sorted(line.split(": ")[1] for line in listed.splitlines())
    assert (code, refused) == (4, ["FT.CREATE", "FT.DROPINDEX", "JSON.NUMPOWBY"])
    assert node("FT.SEARCH a", "@n:[3 3]", "NOCONTENT") == [1, "d"]


ARRAYS = '{"a":[1,2],"b":[[1],[2]],"c":[{},{}],"s":["x","y"],"t":[true,true]}'
AT_A_POSITION = {
    "json.del": "$.a[N]", "json.forget": "$.a[N]", "json.clear": "$.a[N]", "json.toggle": "$.t[N]",
    "json.set": "$.c[N].x 1", "json.merge": "$.c[N].x 1", "json.mset": "$.c[N].x 1", "json.numincrby": "$.a[N] 1",
    "json.nummultby": "$.a[N] 2", "json.strappend": '$.s[N] "z"', "json.arrappend": "$.b[N] 1",
    "json.arrinsert": "$.b[N] 0 1", "json.arrpop": "$.b[N]", "json.arrtrim": "$.b[N] 0 0",
}  # fmt: skip
AS_IN_REDIS = [
    "JSON.DEL KEY $.b[*][-1]", "JSON.DEL KEY $.a[0,1]", "JSON.DEL KEY $.a[-5:]", "JSON.DEL KEY $.none",
    "JSON.MSET KEY $.x 1 KEY $.a[0] 2 KEY $.a[1] 3", "JSON.MSET KEY $.x {} KEY $.x.y 1 KEY $ 2",
]  # fmt: skip
UNLIKE_REDIS = [
    "JSON.DEL KEY $..[-2]", "JSON.DEL KEY $.b[?(@[-2]==1)]", "JSON.DEL KEY $.a[0,0]", "JSON.DEL KEY $.a[0,-2]",
    "JSON.MSET KEY $.x {} KEY $.x.y 1 other $ 1", "JSON.MSET KEY $.a[0] 2 KEY $.a[?(@==2)] 3",
    "JSON.MSET KEY $.c[-1].x {} KEY $.c[1].x.y 1", "JSON.NUMPOWBY KEY $.a[1] 2",
]  # fmt: skip


@pytest.mark.parametrize("option", ["--flush", "--replace"])
def test_replayed_json_write_is_listed_only_if_redis_may_have_treated_it_otherwise(node, tmp_path, option):
    writes = [spec.name for spec in TABLE.with_subcommands() if spec.group == "json" and spec.is_data and spec.is_write]

    def at(position):
        return [f"{name.upper()} KEY {AT_A_POSITION[name].replace('N', position)}" for name in writes]

    unlike = UNLIKE_REDIS + at("-3")
    lines = {f"k{number}": line for number, line in enumerate(unlike + AS_IN_REDIS + at("-2"))}
    commands = [f"JSON.SET KEY $ {ARRAYS}; {line}".replace("KEY", key) for key, line in lines.items()]
    (tmp_path / "in").write_bytes(logged("; ".join(commands)))
    code, listed, _ = node.redan("import", tmp_path / "in", option)
    assert (code, {lines[row.split('"')[1]] for row in listed.splitlines()}) == (4, set(unlike))
    assert "JSON.NUMPOWBY: it is not supported: nodes could round" in listed


def test_verify_allows_for_the_rounding_of_redis_and_for_no_other_change_of_a_number(node, tmp_path):
    rounded = {
        "[-0.4147779051490339]": "[-0.41477790514903395]", "0.97625510559292": "0.9762551055929201",
        "[0.1]": "[0.10000000149011612]", "[0.3333]": "[0.333251953125]",
        "1.8446744073709552e19": "18446744073709551616", '{"a":0.5,"b":1.5}': '{"b":1.5,"a":0.5}',
    }  # fmt: skip
    changed = {
        "[0.1234]": "[0.1235]", "1700000000.000001": "1700000000.000002", "[0.5001]": "[0.5]", "4110.0": "4112.0",
        "9007199254740993": "9007199254740992", "[0.5,1.5]": "[1.5,0.5]", "[1.0]": "[1]", "[1e300]": "[2e300]",
    }  # fmt: skip
    records = b"".join(record_of(text.encode(), body_of(text.encode())) for text in rounded | changed)
    (tmp_path / "in").write_bytes(b"REDIS0011" + records + b"\xff" + bytes(8))
    for in_redis, sent in (rounded | changed).items():
        node("JSON.SET", in_redis, "$", sent)
    listed = node.redan("import", tmp_path / "in", "--verify").listed
    assert {row.split('"')[1] for row in listed.splitlines()} == set(changed)


@pytest.mark.parametrize(
    ("forbidden", "advice"),
    [("", "run CONFIG SET search-default-dialect 2"), ("CONFIG", "if the source has changed search-default-dialect")],
)
def test_import_of_indexes_names_the_settings_that_give_the_answers_of_the_source(node, source, forbidden, advice):
    source.forbidden = {forbidden}
    _, listed, said = node.redan("import", source.url, "--no-follow")
    assert (names_in(listed), advice in said, "search-default-scorer" in said) == (["fleet"], True, False)


def test_followed_server_gives_its_indexes_after_the_copy_and_at_the_switch(node, source, tmp_path):
    source.indexes["filtered"] = with_filter()
    with Following(tmp_path, node, source.url) as following:
        following.until_it_says("in sync")
        check_documents(node)
        assert sorted(node("FT._LIST")) == sorted(INFOS)
        # The copied definitions already show the first four of these.
        source.replicate(
            """_FT._CREATEIFNX o SCHEMA a TAG; _FT._ALTERIFNX o SCHEMA ADD b TEXT; _FT._ALIASDELIFX old;
            _FT._DROPINDEXIFX gone _FORCEKEEPDOCS; _FT._ALIASADDIFNX fleet i; JSON.SET b:1 $ {"kind":"tug"}"""
        )
        source.indexes["late"] = source.indexes["COSINE"] = source.indexes.pop("L2")
        following.terminate()
        following.ends_with(4, "not imported: 2\n")
        assert following.said.count("FILTER") == 1
    assert sorted(node("FT._LIST")) == ["COSINE", "i", "late", "o"]
    assert creation_words(node("FT.INFO COSINE")) == creation_words(node("FT.INFO late"))
    assert node("FT.SEARCH fleet @kind:{tug} NOCONTENT") == [1, "b:1"]


def test_scan_copies_documents_and_indexes_and_verify_compares_them(node, source):
    source.forbidden = {"PSYNC"}
    code, listed, _ = node.redan("import", source.url, "--no-follow")
    assert (code, listed.count("in a scan its aliases, synonyms")) == (4, len(INFOS))
    assert node("DBSIZE") == len(source.payloads)
    assert node.redan("import", source.url, "--verify")[:2] == (0, "")
    run(node, "FT.DROPINDEX L2; FT.ALTER o SCHEMA ADD d TAG; FT.CREATE mine SCHEMA t TAG")
    only_here = '"mine": an index: only in the cluster\n'
    listed = f'"L2": an index: only in the source\n{only_here}"o": an index: the definition differs\n'
    assert node.redan("import", source.url, "--verify")[:2] == (4, listed)
    assert '"o": an index: it exists already' in node.redan("import", source.url, "--no-follow").listed
    assert "exists already" not in node.redan("import", source.url, "--no-follow", "--replace").listed
    assert node.redan("import", source.url, "--verify").listed == only_here


@pytest.mark.parametrize("command", ["FT._LIST", "FT.INFO"])
def test_missing_permission_for_the_indexes_of_the_source_is_listed(node, source, command):
    source.forbidden = {command}
    for option, action in (("--no-follow", "imported"), ("--verify", "compared")):
        code, listed, _ = node.redan("import", source.url, option)
        assert (code, f'"indexes": not {action}, because the source refuses {command}' in listed) == (4, True)


def test_missing_permission_is_not_listed_if_the_source_counts_no_indexes(node, source):
    source.forbidden, source.indexes = {"FT._LIST", "PSYNC"}, {}
    assert node.redan("import", source.url, "--no-follow")[:2] == (0, "")


@pytest.mark.parametrize("rule", ["-@search", "-ft.create"])
def test_missing_permission_for_the_indexes_of_the_cluster_is_listed(node, source, tmp_path, rule):
    node("ACL SETUSER mover reset on >secret ~* +@all", rule)
    (tmp_path / "password").write_text("secret")
    with Following(tmp_path, node, source.url, "--user=mover", f"--password-file={tmp_path}/password") as following:
        following.until_it_says("in sync")
        following.terminate()
        following.ends_with(4, '"indexes": not imported, because the cluster refuses')


def test_cluster_with_shards_takes_documents_and_lists_indexes(source, tmp_path):
    with NodeProcess(tmp_path) as process, closing(Node(process)) as node:
        assert (prepared := node.redan("ctl", "shard", "prepare")).code == 0, prepared
        code, listed, _ = node.redan("import", source.url, "--no-follow")
        assert (code, listed.count("a cluster with shards cannot have indexes")) == (4, len(INFOS))
        check_documents(node)
