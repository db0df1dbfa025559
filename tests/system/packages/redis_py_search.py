"""The JSON and search calls of redis-py. The third argument is the version of RESP."""

import sys

import redis
from redis.commands.search.field import NumericField, TagField, TextField
from redis.commands.search.index_definition import IndexDefinition, IndexType
from redis.commands.search.query import Query
from searching import URL, save_and_find

PROTOCOL = int(sys.argv[3])
NAME = f"resp{PROTOCOL}"
PAUL, EDEN = f"{NAME}:paul", f"{NAME}:eden"
client = redis.Redis.from_url(URL, protocol=PROTOCOL, decode_responses=True)
documents, index = client.json(), client.ft(NAME)


def ages(text: str, **parameters: int) -> list[int]:
    found = index.search(Query(text).sort_by("age").return_field("age"), parameters or None)
    rows = found.docs if PROTOCOL == 2 else [row["extra_attributes"] for row in found["results"]]
    return [int(row["age"]) for row in rows]


fields = [TextField("$.name", as_name="name"), NumericField("$.age", as_name="age")]
index.create_index(fields, definition=IndexDefinition(prefix=[f"{NAME}:"], index_type=IndexType.JSON))
index.alter_schema_add([TagField("$.cities[*]", as_name="city")])
assert documents.set(PAUL, "$", {"name": "Paul John", "age": 42, "cities": ["London"]})
assert documents.set(PAUL, "$", {}, nx=True) is None
assert documents.numincrby(PAUL, "$.age", 1) == [43]
assert documents.arrappend(PAUL, "$.cities", "Tel Aviv") == [2]
assert documents.type(PAUL, "$.age") == (["integer"] if PROTOCOL == 2 else [["integer"]])
assert documents.pipeline().set(EDEN, "$", {"name": "Eden"}).merge(EDEN, "$", {"age": 29}).execute() == [True, True]
assert int(index.info()["num_docs"]) == 2

save_and_find(
    NAME, lambda age: documents.set(f"{NAME}:{age}", "$", {"age": age}), lambda age: ages("@age:[$n $n]", n=age)
)

assert documents.get(EDEN) == {"name": "Eden", "age": 29}
assert documents.mget([PAUL, EDEN, "missing"], "$.age") == [[43], [29], None]
assert ages("paul | eden") == [29, 43]
assert ages("@city:{Tel Aviv} @age:[40 50]") == [43]
assert documents.delete(PAUL, "$.cities[1]") == 1
assert ages("@city:{Tel Aviv}") == []
index.dropindex(delete_documents=True)
assert client.keys(f"{NAME}:*") == []
