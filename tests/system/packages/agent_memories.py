"""mem0's Redis store. The rest of mem0 needs a language model.

Run it with MEM0_TELEMETRY=False and MEM0_DIR, or mem0 reports its use and writes to the home directory.
"""

from mem0.vector_stores.redis import RedisDB
from searching import DIMENSIONS, URL, embedding_of, save_and_find

store = RedisDB(URL, "memories", DIMENSIONS)
ANN = {"user_id": "ann"}


def remember(number: int, text: str, user: str) -> None:
    store.insert([embedding_of(text)], [{"data": text, "hash": str(number), "user_id": user}], [str(number)])


def by_words(text: str, user: str) -> list[int]:
    return [int(found.id) for found in store.keyword_search(text, filters={"user_id": user})]


remember(1, "drinks green tea on long winter evenings", "ann")
remember(2, "likes tea", "ann")
remember(3, "rides a bicycle", "ann")
remember(4, "hates tea", "bo")

save_and_find("mem0", lambda number: remember(number, f"m{number}", "bo"), lambda number: by_words(f"m{number}", "bo"))

assert by_words("Which tea is it?", "ann") == [2, 1]
assert [found.id for found in store.search("bicycle", embedding_of("bicycle"), 1, ANN)] == ["3"]
store.update("2", embedding_of("likes coffee"), {"data": "likes coffee", **ANN})
store.delete("1")
assert (by_words("tea", "ann"), by_words("coffee", "ann")) == ([], [2])
assert sorted(found.id for found in store.list(ANN)[0]) == ["2", "3"]
store.reset()
assert store.list() == [[]]
