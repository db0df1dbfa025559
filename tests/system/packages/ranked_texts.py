"""RedisVL's queries that rank or aggregate."""

from redisvl.index import SearchIndex
from redisvl.query import AggregateHybridQuery, CountQuery, MultiVectorQuery, TextQuery, Vector
from redisvl.query.filter import Num, Tag
from searching import DIMENSIONS, URL, embedding_of, save_and_find

VECTOR = {"dims": DIMENSIONS, "distance_metric": "cosine", "algorithm": "flat"}
FIELDS = [
    {"name": "number", "type": "numeric"},
    {"name": "shelf", "type": "tag"},
    {"name": "text", "type": "text"},
    {"name": "of_text", "type": "vector", "attrs": VECTOR},
    {"name": "of_shelf", "type": "vector", "attrs": VECTOR},
]


def load(number: int, text: str, shelf: str = "low") -> None:
    vectors = {"of_text": embedding_of(text), "of_shelf": embedding_of(shelf)}
    index.load([{"number": number, "shelf": shelf, "text": text, **vectors}], id_field="number")


def numbers(query: TextQuery | AggregateHybridQuery | MultiVectorQuery) -> list[int]:
    return [int(found["number"]) for found in index.query(query)]


schema = {"index": {"name": "texts", "prefix": "texts", "storage_type": "json"}, "fields": FIELDS}
index = SearchIndex.from_dict(schema, redis_url=URL)
index.create()
load(1, "rye loaf with a thin layer of plum jam")
load(2, "plum tart", "high")
load(3, "plum cake with plums")
ONLY_NUMBER = {"return_fields": ["number"]}

save_and_find(
    "RedisVL, TextQuery",
    lambda number: load(number, f"recipe r{number}"),
    lambda number: numbers(TextQuery(f"r{number}", "text", **ONLY_NUMBER)),
)

assert numbers(TextQuery("the plum", "text", **ONLY_NUMBER)) == [3, 2, 1]
assert numbers(TextQuery("plum", "text", filter_expression=Tag("shelf") == "low", **ONLY_NUMBER)) == [3, 1]
assert numbers(TextQuery("jam tart", "text", text_weights={"jam": 9}, **ONLY_NUMBER)) == [1, 2]
assert numbers(AggregateHybridQuery("tart", "text", embedding_of("plum"), "of_text", **ONLY_NUMBER))[0] == 2
both = [
    Vector(vector=embedding_of(text), field_name=name) for text, name in (("plum", "of_text"), ("high", "of_shelf"))
]
assert numbers(MultiVectorQuery(both, **ONLY_NUMBER))[0] == 2
index.update_by_filter(Num("number") < 10, {"shelf": "sold"}, batch_size=2)
assert index.query(CountQuery(Tag("shelf") == "sold")) == 3
