"""The key routes of the HTTP API, checked against the same node over the Redis protocol."""

from base64 import b64encode
from codecs import BOM_UTF8
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import quote

import pytest

from kvservice.http.api.listing import EXAMINED_MAX, PREFIXES
from tests.harness.cluster_processes import ClusterProcesses
from tests.kvservice.http.api.calling import command, http_of, refusal

KEY = "/v1/key?key=k"
JSON = {"content-type": "application/json"}


def pages(http, path, **params):
    cursor = "0"
    while cursor is not None:
        page = http.get(path, params={**params, "cursor": cursor}).raise_for_status().json()
        cursor = page["cursor"]
        yield page


@pytest.mark.parametrize("key", [b"", b"a/../b?c#d&e=f", b"a b+c%", "ключ".encode(), b"\xff\x00\r\n"])
def test_http_api_supports_binary_keys_and_values(http, resp, key):
    url = f"/v1/key?key={quote(key)}"
    http.put(url, json={"value": {"base64": "/wA="}})
    assert resp.get(key) == b"\xff\x00"
    assert http.get(url).json()["value"] == {"base64": "/wA="}
    assert [http.delete(url).json()["deleted"] for _ in range(2)] == [True, False]
    assert refusal(http.get(url)) == (404, "NO_SUCH_KEY")


def test_http_put_keeps_ttl_unless_request_sets_or_clears_it(http, resp):
    http.put(KEY, json={"value": "1", "expire_at_ms": 2**45})
    http.put(KEY, json={"value": "2"})
    assert resp.pexpiretime("k") == 2**45
    http.put(KEY, json={"value": "3", "ttl_ms": 10**7})
    assert 0 < http.get(KEY).json()["ttl_ms"] <= 10**7
    http.put(KEY, json={"value": "4", "ttl_ms": None})
    assert http.get(KEY).json()["ttl_ms"] is None


@pytest.mark.parametrize("return_previous", [False, True])
def test_http_put_returns_error_if_its_condition_fails(http, resp, return_previous):
    def put(value, only_if):
        return http.put(KEY, json={"value": value, "only_if": only_if, "return_previous": return_previous})

    assert refusal(put("1", "present")) == (404, "NO_SUCH_KEY")
    assert put("", "absent").is_success
    assert refusal(put("3", "absent")) == (409, "EXISTS")
    assert put("4", "present").json().get("previous") == ("" if return_previous else None)
    assert resp.get("k") == b"4"


def test_http_expiry_route_sets_ttl_conditionally_and_removes_it(http, resp):
    def changes(**body):
        return http.put("/v1/expiry?key=k", json=body).json()["changed"]

    assert not changes(ttl_ms=10**7)
    resp.set("k", "v")
    assert changes(expire_at_ms=2**45)
    assert not changes(ttl_ms=10**7, only_if="later")
    assert resp.pexpiretime("k") == 2**45
    assert changes(ttl_ms=None)
    assert resp.ttl("k") == -1


def test_concurrent_http_puts_conditional_on_checksum_of_value_lose_no_update(http, resp):
    resp.set("k", 0)

    def increment(_):
        seen = http.get(KEY).json()
        return http.put(KEY, json={"value": str(int(seen["value"]) + 1), "digest": seen["digest"]}).status_code

    with ThreadPoolExecutor(6) as pool:
        statuses = list(pool.map(increment, range(60)))
    assert set(statuses) <= {200, 409}
    assert int(resp.get("k")) == statuses.count(200) > 0


@pytest.mark.parametrize("length", [1, 5_000_000])
def test_http_put_and_delete_are_rejected_if_given_checksum_no_longer_matches_value(http, resp, length):
    digest = http.put(KEY, json={"value": "1" * length}).json()["digest"]
    resp.append("k", "0")
    assert refusal(http.put(KEY, json={"value": "2", "digest": digest})) == (409, "CHANGED")
    assert refusal(http.delete(f"{KEY}&digest={digest}")) == (409, "CHANGED")
    assert http.delete(f"{KEY}&digest={http.get(KEY).json()['digest']}").json() == {"deleted": True}


def test_http_db_parameter_selects_database(http, resp):
    http.put(f"{KEY}&db=3", json={"value": "v"})
    assert resp.dbsize() == 0
    assert [key["key"] for key in http.get("/v1/keys?db=3").json()["keys"]] == ["k"]


@pytest.mark.parametrize(
    ("query", "body", "named"),
    [
        ("", '{"value": "v"}', "`key`"),
        ("key=k&database=1", '{"value": "v"}', "`database`"),
        ("key=k&key=l", '{"value": "v"}', "twice"),
        ("key=k&db=16", '{"value": "v"}', "between 0 and 15"),
        ("key=k", '{"value": "v", "ttl": 1}', "`ttl`"),
        ("key=k", '{"value": "v", "ttl_ms": 0}', "ttl_ms"),
        ("key=k", '{"value": "v", "ttl_ms": 1, "expire_at_ms": 1}', "exclude"),
        ("key=k", '{"value": {"base64": "?"}}', "base64"),
        ("key=k", '{"value": "\\udc00"}', "surrogate"),
        ("key=k", b'{"value": "\xff"}', "it is not utf-8; convert it"),
        ("key=k", '{"value": {"name": "x"}}', '`value` is a string or {"base64": "…"}; send a number or a document as'),
        ("key=k", '{"value": 5}', "`value` is a string or"),
        ("key=k", '{"value": "v"}'.encode("utf-16"), "encoded in utf-16; send it as utf-8"),
        ("key=k", '{"value": "v"}'.encode("utf-16-le"), "encoded in utf-16; send it as utf-8"),
        ("key=k", "{value: 1}", "malformed"),
    ],
)
def test_invalid_http_put_is_rejected_with_message_naming_the_problem(http, resp, query, body, named):
    answer = http.put(f"/v1/key?{query}", content=body, headers={"content-type": "application/json"})
    assert refusal(answer) == (400, "ERR")
    assert named in answer.json()["error"]["message"].lower()
    assert resp.dbsize() == 0


@pytest.mark.parametrize(
    ("body", "named"),
    [
        ({"commands": [["SET", "k", {"name": "x"}]]}, "`commands[0][2]` is a string, a number or"),
        ({"commands": [], "compare": [{"key": "k", "value": [1]}]}, "`compare[0].value` is a string or"),
        ({"commands": [], "compare": [{"key": "k", "valeu": "v"}]}, "unknown field `valeu`"),
    ],
)
def test_http_transaction_error_names_field_with_wrong_json_type(http, body, named):
    assert named in http.post("/v1/transaction", json=body).json()["error"]["message"]


def test_http_body_with_byte_order_mark_and_crlf_is_accepted(http, resp):
    http.put(KEY, content='\ufeff{"value": "v"}\r\n', headers={"content-type": "Application/JSON; charset=utf-8"})
    assert resp.get("k") == b"v"


@pytest.mark.parametrize("asked", [{}, {"prefix": "[a]*"}, {"match": "{tag}*"}])
def test_http_key_listing_pages_contain_each_key_once(http, resp, asked):
    groups = {"prefix": [f"[a]*{n}" for n in range(300)], "match": [f"{{tag}}{n}" for n in range(300)], "": ["a1"]}
    resp.mset({key: 1 for group in groups.values() for key in group})
    found = list(pages(http, "/v1/keys", limit=70, **asked))
    expected = [key for name, group in groups.items() if name in asked or not asked for key in group]
    assert sorted(key["key"] for page in found for key in page["keys"]) == sorted(expected)
    assert max(len(page["keys"]) for page in found) == 70
    assert sum(page["examined"] for page in found) == 601


def test_http_key_search_examines_limited_number_of_keys_per_page(http, resp):
    resp.mset(dict.fromkeys(range(EXAMINED_MAX + 10), 1))
    for path in ("/v1/keys", "/v1/count"):
        assert [page["examined"] for page in pages(http, path, prefix="none")] == [EXAMINED_MAX, 10]


def test_first_page_of_http_key_listing_has_total_only_if_user_may_run_dbsize(http, resp):
    resp.mset({"": 1, "a": 1, "b": 1})
    found = list(pages(http, "/v1/keys", limit=2))
    assert [(len(page["keys"]), page.get("total")) for page in found] == [(2, 3), (1, None)]
    resp.execute_command("ACL", "SETUSER", "app", "on", ">pw", "+scan")
    assert "total" not in http.get("/v1/keys", auth=("app", "pw")).raise_for_status().json()


def test_http_count_route_counts_keys_and_groups_them_by_prefix(http, resp):
    resp.mset({f"läden:user:{n}:cart": 1 for n in range(150)} | {"läden:tax/lv": 1, "läden:open": 1, "other:a:1": 1})
    [page] = pages(http, "/v1/count", prefix="läden:")
    assert (page["keys"], page["examined"], page["has_more_prefixes"]) == (152, 153, False)
    assert page["prefixes"] == [{"prefix": "läden:user:", "keys": 150}, {"prefix": "läden:tax/", "keys": 1}]
    [page] = pages(http, "/v1/count", prefix="läden:user:")
    assert (page["keys"], len(page["prefixes"]), page["has_more_prefixes"]) == (150, PREFIXES, True)
    assert http.get("/v1/count?match=*:1?:cart").json()["keys"] == len(resp.keys("*:1?:cart")) == 10
    [page] = pages(http, "/v1/count", prefix="läden:user:", prefix_limit=150)
    assert (len(page["prefixes"]), page["has_more_prefixes"]) == (150, False)


@pytest.mark.slow
def test_scans_issued_by_http_api_stay_out_of_slowlog_even_when_forwarded(tmp_path):
    with ClusterProcesses(tmp_path, 3, "--slowlog-log-slower-than", "0") as cluster:
        with cluster.leader().client() as client:
            # With keymiss notifications, a follower forwards reads too.
            client.config_set("notify-keyspace-events", "Em")
        for node in (cluster.leader(), cluster.followers()[0]):
            with http_of(node) as http:
                cluster.until(lambda: command(http, "HSET", "k", "f", "v").is_success, "the first write")
                for path in ("/v1/keys?prefix=k", "/v1/count", KEY):
                    http.get(path).raise_for_status()
                command(http, "SCAN", 0, "COUNT", 7)
        with cluster.leader().client() as client:
            logged = [entry["command"] for entry in client.slowlog_get(1000)]
        assert [line for line in logged if b"SCAN" in line or b"DBSIZE" in line] == [b"SCAN 0 COUNT 7"] * 2


@pytest.mark.parametrize(
    ("kind", "adding", "entry"),
    [
        ("hash", "HSET k f{n} v{n}", lambda n: {"field": f"f{n}", "value": f"v{n}"}),
        ("list", "RPUSH k v{n}", lambda n: {"index": n, "value": f"v{n}"}),
        ("set", "SADD k m{n}", lambda n: {"member": f"m{n}"}),
        ("zset", "ZADD k {n}.5 m{n}", lambda n: {"member": f"m{n}", "score": n + 0.5}),
        ("stream", "XADD k 1-{n} f v{n}", lambda n: {"id": f"1-{n}", "fields": [["f", f"v{n}"]]}),
    ],
)
def test_http_pages_of_collection_contain_each_element_once(http, resp, kind, adding, entry):
    with resp.pipeline() as pipeline:
        for n in range(600):
            pipeline.execute_command(*adding.format(n=n).split())
        pipeline.execute()
    found = list(pages(http, "/v1/key", key="k", limit=200))
    assert [(page["type"], page["length"]) for page in found] == [(kind, 600)] * 3
    entries = [{name: one[name] for name in one if name != "digest"} for page in found for one in page["entries"]]
    assert sorted(entries, key=str) == sorted(map(entry, range(600)), key=str)
    if kind in ("hash", "set"):
        assert sum(len(page["entries"]) for page in pages(http, "/v1/key", key="k", match="?59?")) == 10
    else:
        forwards = [
            {**one, "index": one["index"] - 600} if kind == "list" else one for page in found for one in page["entries"]
        ]
        backwards = pages(http, "/v1/key", key="k", limit=70, reverse=True)
        assert [one for page in backwards for one in page["entries"]] == forwards[::-1]


@pytest.mark.parametrize("cursor", ["01", "-1", "1" * 5000], ids=["leading zero", "negative", "long"])
def test_http_read_of_list_rejects_invalid_cursor(http, resp, cursor):
    resp.rpush("k", "a", "b")
    answer = http.get("/v1/key", params={"key": "k", "cursor": cursor, "reverse": "true"})
    assert refusal(answer) == (400, "ERR")


@pytest.mark.parametrize("value", ['"ключ"\n'.encode() * 50_000, b"\xff\x00" * 200_000], ids=["text", "binary"])
def test_http_streams_a_large_string_in_the_same_json_as_a_short_one(http, resp, value):
    resp.set("k", value)
    expected = {"base64": b64encode(value).decode()} if value.startswith(b"\xff") else value.decode()
    response = http.get(KEY)
    assert response.headers["transfer-encoding"] == "chunked"
    key = response.json()
    assert (key.pop("value"), key["length"]) == (expected, len(value))
    truncated = http.get(f"{KEY}&truncate=1").json()
    assert key == {name: field for name, field in truncated.items() if name not in ("value", "truncated")}
    replaced = http.put(KEY, content=BOM_UTF8 + b'{"value": "new", "return_previous": true}', headers=JSON).json()
    assert replaced == {"digest": http.get(KEY).json()["digest"], "previous": expected}


def test_http_collection_page_has_fewer_elements_when_they_are_large(http, resp):
    resp.rpush("k", *["v" * 1_500_000] * 5)
    assert [len(page["entries"]) for page in pages(http, "/v1/key", key="k", truncate=1)] == [2, 2, 1]


def test_http_put_delete_and_expire_are_rejected_if_key_changed_since_given_version(http, resp):
    assert http.put(KEY, json={"value": "1", "version": 0}).status_code == 200
    assert "version" not in http.get(KEY).json()
    old = http.get(f"{KEY}&with_version=true").json()["version"]
    resp.set("k", "1")
    assert refusal(http.put(KEY, json={"value": "2", "version": old})) == (409, "CHANGED")
    assert refusal(http.put(KEY, json={"value": "2", "version": 0})) == (409, "CHANGED")
    assert refusal(http.put("/v1/expiry?key=k", json={"ttl_ms": 10**7, "version": old})) == (409, "CHANGED")
    assert refusal(http.delete(f"{KEY}&version={old}")) == (409, "CHANGED")
    assert (resp.get("k"), resp.ttl("k")) == (b"1", -1)
    new = http.get(f"{KEY}&with_version=true").json()["version"]
    assert http.put("/v1/expiry?key=k", json={"ttl_ms": 10**7, "version": new}).json() == {"changed": True}


def test_http_transaction_and_delete_can_be_conditional_on_collection_version(http, resp):
    resp.hset("k", "f", "v")
    version = http.get(f"{KEY}&with_version=true").json()["version"]
    body = {"compare": [{"key": "k", "version": version}], "commands": [["HSET", "k", "g", "v"]]}
    assert [http.post("/v1/transaction", json=body).json()["succeeded"] for _ in range(2)] == [True, False]
    body["compare"][0]["exists"] = True
    assert refusal(http.post("/v1/transaction", json=body))[0] == 400
    version = http.get(f"{KEY}&with_version=true").json()["version"]
    assert http.delete(f"{KEY}&version={version}").json() == {"deleted": True}


def test_http_read_omits_key_version_for_user_without_get_permission(http, resp):
    resp.hset("k", "f", "v")
    resp.execute_command("ACL", "SETUSER", "app", "on", ">pw", "~*", "+@all", "-get")
    key = http.get(f"{KEY}&with_version=true", auth=("app", "pw")).json()
    assert (key["length"], "version" in key) == (1, False)
    assert refusal(http.delete(f"{KEY}&version=0", auth=("app", "pw"))) == (403, "NOPERM")


def test_value_truncated_by_http_api_is_valid_utf8_and_has_checksum_of_whole_value(http):
    digest = http.put(KEY, json={"value": "äöü"}).json()["digest"]
    key = http.get(f"{KEY}&truncate=3").json()
    assert (key["value"], key["truncated"], key["length"], key["digest"]) == ("ä", True, 6, digest)


def test_http_shows_hash_field_ttl_only_to_user_with_hpttl_permission(http, resp):
    resp.hset("k", mapping={"stays": "1", "expires": "2"})
    resp.execute_command("HPEXPIRE", "k", 9_000_000, "FIELDS", 1, "expires")
    ttls_ms = {entry["field"]: entry.get("ttl_ms") for entry in http.get(KEY).json()["entries"]}
    assert ttls_ms == {"stays": None, "expires": pytest.approx(8_500_000, abs=500_000)}
    resp.execute_command("ACL", "SETUSER", "app", "on", ">secret", "~*", "+@all", "-hpttl")
    entries = http.get(KEY, auth=("app", "secret")).json()["entries"]
    assert [sorted(entry) for entry in entries] == [["digest", "field", "value"]] * 2


ONE_OF_EACH_TYPE = {
    "string": "SET {} v",
    "hash": "HSET {} f v g v",
    "list": "RPUSH {} a b",
    "set": "SADD {} a b",
    "zset": "ZADD {} 1 a 2 b",
    "stream": "XADD {} * f v",
}


def test_http_key_list_filters_by_type_and_returns_collection_lengths(http, resp):
    for kind, line in ONE_OF_EACH_TYPE.items():
        for number in range(3):
            resp.execute_command(*line.format(f"{kind}:{number}").split())
    for kind in ONE_OF_EACH_TYPE:
        found = list(pages(http, "/v1/keys", type=kind, limit=2))
        length = {"string": None, "stream": 1}.get(kind, 2)
        listed = sorted((key["key"], key.get("length")) for page in found for key in page["keys"])
        assert listed == [(f"{kind}:{number}", length) for number in range(3)]
        assert sum(page["examined"] for page in found) == resp.dbsize()
        assert http.get(f"/v1/count?type={kind}&match=*:[01]").json()["keys"] == 2
    assert refusal(http.get("/v1/keys?type=queue")) == (400, "ERR")


def test_http_key_list_omits_length_without_permission_to_read_key(http, resp):
    for line in ("RPUSH app:list a", "RPUSH other a", "SADD app:set a"):
        resp.execute_command(*line.split())
    resp.execute_command("ACL", "SETUSER", "app", "on", ">pw", "~app:*", "+@all", "-scard")
    keys = http.get("/v1/keys", auth=("app", "pw")).json()["keys"]
    assert {key["key"]: key.get("length") for key in keys} == {"app:list": 1, "other": None, "app:set": None}
    assert resp.acl_log() == []


def test_http_search_in_sorted_set_returns_same_entries_as_filtering_the_full_listing(http, resp):
    resp.zadd("k", {f"m{n}": n / 3 for n in range(600)} | {"m-59": "-inf", "m+59": 1e300})
    expected = [one for page in pages(http, "/v1/key", key="k") for one in page["entries"] if "59" in one["member"]]
    found = [one for page in pages(http, "/v1/key", key="k", match="*59*") for one in page["entries"]]
    assert sorted(found, key=lambda one: float(one["score"])) == expected
    assert refusal(http.get(f"{KEY}&match=m*&reverse=true")) == (400, "ERR")
