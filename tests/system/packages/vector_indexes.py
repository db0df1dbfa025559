"""RedisVL. The third argument is the storage type, hash or json."""

import sys

from redisvl.index import SearchIndex
from redisvl.query import BaseQuery, CountQuery, FilterQuery, VectorQuery, VectorRangeQuery
from redisvl.query.filter import Num, Tag, Text
from redisvl.redis.utils import array_to_buffer
from searching import URL, save_and_find

KIND = sys.argv[3]
FIELDS = [
    {"name": "age", "type": "numeric"},
    {"name": "credit", "type": "tag"},
    {"name": "job", "type": "text"},
    {"name": "embedding", "type": "vector", "attrs": {"dims": 2, "distance_metric": "l2", "algorithm": "hnsw"}},
]


def load(age: int, credit: str = "none", job: str = "retired") -> None:
    embedding = [age, 0.5] if KIND == "json" else array_to_buffer([age, 0.5], "float32")
    index.load([{"age": age, "credit": credit, "job": job, "embedding": embedding}], id_field="age")


def ages(query: BaseQuery) -> list[int]:
    return [int(found["age"]) for found in index.query(query)]


schema = {"index": {"name": KIND, "prefix": KIND, "storage_type": KIND}, "fields": FIELDS}
index = SearchIndex.from_dict(schema, redis_url=URL)
index.create()
load(20, "high", "software engineer")
load(30, "low", "doctor")
load(40, "high", "dentist")
index.create(overwrite=True)

save_and_find(f"RedisVL, {KIND}", load, lambda age: ages(VectorQuery([age, 0], "embedding", ["age"], num_results=1)))

created, index = index, SearchIndex.from_existing(KIND, redis_url=URL)
assert index.schema.to_dict() == created.schema.to_dict()
nearest = index.query(VectorQuery([32, 0], "embedding", ["job"], num_results=2))
assert [(found["job"], found["vector_distance"]) for found in nearest] == [("doctor", "4.25"), ("dentist", "64.25")]
assert ages(VectorQuery([32, 0], "embedding", ["age"], Tag("credit") == "high")) == [40, 20]
assert ages(VectorRangeQuery([27, 0], "embedding", ["age"], distance_threshold=50)) == [30, 20]
assert ages(FilterQuery((Text("job") % "engine*") | (Tag("credit") == "low"), ["age"], sort_by="age")) == [20, 30]
assert index.drop_documents("30") == 1
assert index.query(CountQuery(Num("age") < 100)) == 2
index.delete()
assert not index.exists()
assert index.client.keys(f"{KIND}:*") == []
