"""LangGraph's store. The third argument is plain or embeddings."""

import sys
from typing import Any

from langgraph.store.redis import RedisStore
from searching import URL, save_and_find

KIND = sys.argv[3]
ANN, BOB = ("memories", "ann-1"), ("memories", "bob-2")


def embed(texts: list[str]) -> list[list[float]]:
    return [[text.count(word) + 0.01 for word in ("pizza", "jazz", "chess")] for text in texts]


def keys(namespace: tuple[str, ...], **options: Any) -> list[str]:
    return [item.key for item in store.search(namespace, **options)]


index = {"dims": 3, "embed": embed, "fields": ["text"]} if KIND == "embeddings" else None
with RedisStore.from_conn_string(URL, index=index, store_prefix=KIND, vector_prefix=f"vectors_{KIND}") as store:
    store.setup()
    store.setup()
    store.put(ANN, "food", {"text": "likes soup"})
    store.put(ANN, "food", {"text": "likes pizza", "stars": 5})
    store.put(ANN, "music", {"text": "likes jazz", "stars": 3})
    store.put(BOB, "food", {"text": "pizza and chess"})
    assert store.list_namespaces() == [ANN, BOB]

    save_and_find(
        f"store, {KIND}",
        lambda number: store.put(("games", f"user{number}"), str(number), {"text": "chess"}),
        lambda number: [int(key) for key in keys(("games", f"user{number}"), query="chess" if index else None)],
    )

    assert store.get(ANN, "food").value == {"text": "likes pizza", "stars": 5}
    assert sorted(keys(("memories",))) == ["food", "food", "music"]
    assert keys(ANN, filter={"stars": 3}) == ["music"]
    if index:
        assert keys(ANN, query="jazz") == ["music", "food"]
        nearest = store.search(("memories",), query="pizza", limit=2)
        assert [(item.namespace, round(item.score, 1)) for item in nearest] == [(ANN, 1.0), (BOB, 0.7)]
    store.delete(ANN, "food")
    assert (keys(ANN), keys(BOB)) == (["music"], ["food"])
