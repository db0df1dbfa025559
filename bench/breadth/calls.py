"""The cases of gRPC and HTTP, each with the same operation over RESP and in etcd.

Requests are in the text format of protobuf, or JSON for HTTP, with the marks of jobs.py. ``@lease`` is the id
that the connection's last LeaseGrant has returned.
"""

# ruff: noqa: E501 - one call, one line

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple

from bench.breadth.commands import COUNTERS, EXPIRING_FIELDS, FAMILIES, STRINGS, hashes, lists, sets, sorted_sets
from bench.breadth.jobs import COMMON, RARE, SOMETIMES, Case, Data, each


class Step(NamedTuple):
    """One call. Its response, as text without blanks, must contain ``expected``."""

    method: str
    request: str
    expected: str = ""
    is_lasting: bool = False
    """Whether its stream stays open."""


@dataclass(frozen=True)
class Calls:
    """What a client of call_load.go does."""

    steps: tuple[Step, ...]
    greeting: tuple[Step, ...] = ()
    watch: Step | None = None
    watchers: int = 0


class Row(NamedTuple):
    """An operation over gRPC or HTTP."""

    name: str
    use: str
    calls: Calls
    over_resp: Case
    """It also supplies the data, ``before`` and ``after``. Its job is empty if RESP has no such operation."""
    in_etcd: Calls | None = None


def kv(method: str, request: str, expected: str = "", *, is_lasting: bool = False) -> Step:
    return Step(f"redan.kv.v1.KVService.{method}", request, expected, is_lasting)


def etcd(method: str, request: str, expected: str = "", *, is_lasting: bool = False) -> Step:
    return Step(f"etcdserverpb.{method}", request, expected, is_lasting)


def one(step: Step) -> Calls:
    return Calls((step,))


def resp(job: str = "", reply: str = "", data: tuple[Data, ...] = STRINGS, **options: str) -> Case:
    return Case("", "", job, reply, data, **options)


def typed(
    method: str, use: str, request: str, expected: str, over_resp: Case | str, in_etcd: Step | None = None
) -> Row:
    """Return the row of one call. ``method`` may be followed by a remark, and ``over_resp`` may be the name of a case."""
    case = _CASES[over_resp] if isinstance(over_resp, str) else over_resp
    return Row(method, use, one(kv(method.split()[0], request, expected)), case, in_etcd and one(in_etcd))


def _args(command: str) -> str:
    return " ".join(f"args:'{argument}'" for argument in command.split())


def _execute(name: str, expected: str) -> Row:
    return typed(f"Execute {name}", SOMETIMES, _args(_CASES[name].job), expected, name)


def _watched(watchers: int) -> Row:
    in_redan = kv("Watch", "prefix:'str:'", is_lasting=True)
    in_etcd = etcd("Watch.Watch", "create_request{key:'str:' range_end:'str;'}", is_lasting=True)
    calls = Calls((kv("Set", SET, "applied:true"),), watch=in_redan, watchers=watchers)
    return Row(f"Set with Watch by {watchers}", COMMON, calls, resp(), Calls((PUT,), watch=in_etcd, watchers=watchers))


def _http(name: str, route: str, body: str, expected: str, case: str) -> Row:
    return Row(name, SOMETIMES, one(Step(route, body, expected)), _CASES[case])


_CASES = {case.name: case for cases in FAMILIES.values() for case in cases}
KEY, HOUR = "key:'str:@100000'", "ttl{seconds:3600}"
SET = f"{KEY} value:'<64>'"
HASH, LIST, MEMBERS, BOARD = "key:'hash:@10000'", "key:'list:@10000'", "key:'set:@10000'", "key:'zset:@1'"
FIELD = f"{HASH} fields:'f@10'"
PUT = etcd("KV.Put", SET, "revision")
GRANT, ETCD_GRANT = kv("LeaseGrant", HOUR, "lease_id"), etcd("Lease.LeaseGrant", "TTL:3600", "ID")
LOCK = kv("Lock", "name:'lock:@c' lease_id:@lease", "acquired:true")
# The two requests of concurrency.Mutex in etcd's Go client, when nobody else wants the lock.
ETCD_LOCK = """compare{key:'lock/@c/own' target:CREATE create_revision:0}
    success{request_put{key:'lock/@c/own' lease:@lease}}
    success{request_range{key:'lock/@c/' range_end:'lock/@c0' limit:1 sort_order:ASCEND sort_target:CREATE}}"""
ETCD_SWAP = f"compare{{{KEY} target:VALUE value:'<64>'}} success{{request_put{{{SET}}}}}"
ETCD_DATA = one(etcd("KV.Txn", each(100, "success{request_put{key:'str:@n+#' value:'<64>'}}"), "succeeded:true"))
"""The jobs 0, 100, 200 and so on give etcd the keys of ``STRINGS``."""

# Range comes last, since its index then makes all writes dearer.
# fmt: off
GRPC = [
    typed("Get", COMMON, KEY, "value:", "GET", etcd("KV.Range", KEY, "count:1")),
    typed("Set", COMMON, SET, "applied:true", "SET", PUT),
    typed("Set with request id", COMMON, f"{SET} request_id:'set-@n'", "applied:true", "SET", PUT),
    typed("MultiGet 10", COMMON, each(10, "keys:'str:@99000+#'"), "value:", "MGET 10"),
    typed("MultiSet 10", SOMETIMES, each(10, "entries{key:'str:@99000+#' value:'<64>'}"), "applied:true", "MSET 10"),
    typed("CompareAndSwap", COMMON, f"{SET} expected:'<64>'", "swapped:true", resp("SET str:@100000 <64> IFEQ <64>", "+OK"), etcd("KV.Txn", ETCD_SWAP, "succeeded:true")),
    typed("Txn", COMMON, f"compare{{{SET}}} success{{{_args('SET str:@100000 <64>')}}}", "succeeded:true", resp("SET str:@100000 <64> IFEQ <64>", "+OK"), etcd("KV.Txn", ETCD_SWAP, "succeeded:true")),
    _execute("GET", "bulk:"),
    _execute("SET", "OK"),
    Row("Pipeline of 16 GET", SOMETIMES, one(kv("Pipeline", each(16, f"commands{{{_args('GET str:@99000+#')}}}"), "bulk:", is_lasting=True)), resp(each(16, "GET str:@99000+#", " ; "), "$64")),
    Row("Pipeline of 16 SET", SOMETIMES, one(kv("Pipeline", each(16, f"commands{{{_args('SET str:@99000+# <64>')}}}"), "OK", is_lasting=True)), resp(each(16, "SET str:@99000+# <64>", " ; "), "+OK")),
    typed("Scan 100", SOMETIMES, "page_size:100", "entries", resp("SCAN 0 COUNT 100", "*2")),
    Row("LeaseGrant", SOMETIMES, one(GRANT), resp(), one(ETCD_GRANT)),
    Row("LeaseGrant and LeaseRevoke", SOMETIMES, Calls((GRANT, kv("LeaseRevoke", "lease_id:@lease"))), resp(), Calls((ETCD_GRANT, etcd("Lease.LeaseRevoke", "ID:@lease")))),
    Row("LeaseKeepAlive", COMMON, Calls((kv("LeaseKeepAlive", "lease_id:@lease", "ttl"),), (GRANT,)), resp(), Calls((etcd("Lease.LeaseKeepAlive", "ID:@lease", "TTL:3600", is_lasting=True),), (ETCD_GRANT,))),
    Row("LeaseGet", RARE, Calls((kv("LeaseGet", "lease_id:@lease", "remaining"),), (GRANT,)), resp(), Calls((etcd("Lease.LeaseTimeToLive", "ID:@lease", "grantedTTL"),), (ETCD_GRANT,))),
    typed("LeaseList 100", RARE, "page_size:100", "lease_ids", resp()),
    Row("Lock and Unlock", COMMON, Calls((LOCK, kv("Unlock", "name:'lock:@c' lease_id:@lease", "released:true")), (GRANT,)), resp(), Calls((etcd("KV.Txn", ETCD_LOCK, "succeeded:true"), etcd("KV.DeleteRange", "key:'lock/@c/own'", "deleted:1")), (ETCD_GRANT,))),
    Row("LockGet", RARE, Calls((kv("LockGet", "name:'lock:@c'", "token"),), (GRANT, LOCK)), resp()),
    typed("Set with ttl", COMMON, f"{SET} {HOUR}", "applied:true", "SET EX"),
    typed("Exists", COMMON, "keys:'str:@100000'", "count:1", "EXISTS"),
    typed("Expire", COMMON, f"{KEY} {HOUR}", "applied:true", "EXPIRE"),
    typed("Ttl", SOMETIMES, KEY, "seconds", "TTL"),
    typed("Delete", COMMON, "keys:'new:@n'", "deleted:1", "DEL"),
    typed("Increment", COMMON, "key:'count:@10000'", "value:", "INCR"),
    typed("Increment with request id", COMMON, "key:'count:@10000' request_id:'add-@n'", "value:", "INCR"),
    typed("ScanStream for 100 of 10,000", RARE, "match:'count:100000*' page_size:1000", "", resp("KEYS count:100000*", "*100", COUNTERS)),
    typed("HashGet", COMMON, FIELD, "value:", "HGET /10"),
    typed("HashGetAll", COMMON, HASH, "entries", "HGETALL /10"),
    _execute("HGETALL /10", "map"),
    typed("HashScan", RARE, HASH, "entries", resp("HSCAN hash:@10000 0", "*2", hashes(10))),
    typed("HashSet", COMMON, f"{HASH} entries{{field:'f@10' value:'<16>'}}", "", "HSET /10"),
    typed("HashDelete", SOMETIMES, f"{HASH} fields:'n@n'", "deleted:1", "HDEL /10"),
    typed("HashGetAndDelete", RARE, f"{HASH} fields:'n@n'", "value:", resp("HGETDEL hash:@10000 FIELDS 1 n@n", "*1", hashes(10), before="HSET hash:@10000 n@n <16>")),
    typed("HashIncrement", SOMETIMES, f"{HASH} field:'visits'", "value:", "HINCRBY /10"),
    typed("HashExpire", RARE, f"{FIELD} {HOUR}", "applied:true", "HEXPIRE /10"),
    typed("HashTtl", RARE, FIELD, "seconds", "HTTL /10"),
    typed("HashSetWithExpiry", RARE, f"{HASH} entries{{field:'f@10' value:'<16>'}} {HOUR}", "applied:true", "HSETEX /10"),
    typed("HashGetAndExpire", RARE, f"{FIELD} {HOUR}", "value:", resp("HGETEX hash:@10000 EX 3600 FIELDS 1 f@10", "*1", EXPIRING_FIELDS)),
    typed("ListLength", SOMETIMES, LIST, "length:10", "LLEN /10"),
    typed("ListRange 10", COMMON, LIST, "values", "LRANGE all /10"),
    typed("ListPush", COMMON, f"{LIST} values:'<64>' end:LIST_END_HEAD", "length", "LPUSH /10"),
    typed("ListPop", COMMON, "keys:'list:@10000' end:LIST_END_TAIL", "values", "RPOP /10"),
    typed("ListTrim", SOMETIMES, f"{LIST} stop:9", "", resp("LTRIM list:@10000 0 9", "+OK", lists(10), before="LPUSH list:@10000 <64>")),
    typed("ListMove", SOMETIMES, "source:'list:@10000' destination:'list:@10000' source_end:LIST_END_TAIL destination_end:LIST_END_HEAD", "value:", resp("LMOVE list:@10000 list:@10000 RIGHT LEFT", "$64", lists(10))),
    typed("SetContains", COMMON, f"{MEMBERS} members:'m@10'", "contained:true", "SISMEMBER /10"),
    typed("SetMembers 10", COMMON, MEMBERS, "members", "SMEMBERS /10"),
    typed("SetScan", RARE, MEMBERS, "members", resp("SSCAN set:@10000 0", "*2", sets(10))),
    typed("SetCombine", RARE, "keys:'set:@9999' keys:'set:@9999+1'", "count:10", resp("SUNION set:@9999 set:@9999+1", "*10", sets(10))),
    typed("SetAdd", COMMON, f"{MEMBERS} members:'n@n'", "added:1", "SADD /10"),
    typed("SetRemove", SOMETIMES, f"{MEMBERS} members:'n@n'", "removed:1", "SREM /10"),
    typed("SetPop", RARE, MEMBERS, "members", resp("SPOP set:@10000", "$9", sets(10), before="SADD set:@10000 n@n")),
    typed("SortedSetScore", SOMETIMES, f"{BOARD} members:'m@100000'", "score", "ZSCORE /100k"),
    typed("SortedSetRank", SOMETIMES, f"{BOARD} member:'m@100000' reverse:true", "rank", "ZREVRANK /100k"),
    typed("SortedSetRange 100", COMMON, f"{BOARD} score{{min:@99000}} limit:100", "entries", "ZRANGE BYSCORE 100 /100k"),
    typed("SortedSetCount", SOMETIMES, f"{BOARD} score{{min:@900 max:@900+99}}", "count:100", resp("ZCOUNT zset:@1 @900 @900+99", ":100", sorted_sets(100_000))),
    typed("SortedSetAdd", COMMON, f"{BOARD} entries{{member:'n@n' score:@100000}}", "changed:1", "ZADD /100k"),
    typed("SortedSetIncrement", SOMETIMES, f"{BOARD} member:'m@100000' delta:500", "score", "ZINCRBY /100k"),
    typed("SortedSetRemove", SOMETIMES, f"{BOARD} members:'n@n'", "removed:1", "ZREM /100k"),
    typed("SortedSetPop", SOMETIMES, "keys:'zset:@1'", "entries", "ZPOPMIN /100k"),
    _watched(1),
    _watched(100),
    typed("Range 1", COMMON, "prefix:'str:@100000'", "entries", resp(), etcd("KV.Range", "key:'str:@99000' range_end:'str:@99000+1'", "count:1")),
    typed("Range 100", COMMON, "range{first:'str:@99000' end:'str:@99000+100'}", "entries", resp(), etcd("KV.Range", "key:'str:@99000' range_end:'str:@99000+100'", "count:100")),
    typed("DeleteRange 1", SOMETIMES, "prefix:'new:@n'", "deleted:1", resp(before="SET new:@n <64>")),
]

HTTP = [
    _http("GET /v1/key", "GET /v1/key?key=str:@100000", "", '"length":64', "GET"),
    _http("PUT /v1/key", "PUT /v1/key?key=str:@100000", '{"value":"<64>"}', "digest", "SET"),
    _http("command GET", "POST /v1/command", '{"command":["GET","str:@100000"]}', '"reply":"', "GET"),
    _http("command SET", "POST /v1/command", '{"command":["SET","str:@100000","<64>"]}', "OK", "SET"),
    _http("GET /v1/key, hash of 10", "GET /v1/key?key=hash:@10000", "", '"length":10', "HGETALL /10"),
    _http("command HGETALL /100", "POST /v1/command", '{"command":["HGETALL","hash:@1000"]}', "f10000099", "HGETALL /100"),
    _http("transaction", "POST /v1/transaction", '{"commands":[["INCR","rate:@10000"],["EXPIRE","rate:@10000","3600"]]}', '"succeeded":true', "MULTI INCR EXPIRE"),
]
# fmt: on
