"""RedisVL's SemanticRouter, which chooses a route with FT.AGGREGATE."""

from redisvl.extensions.router import Route, SemanticRouter
from redisvl.utils.vectorize import CustomVectorizer
from searching import URL, embedding_of, save_and_find

ROUTES = [
    Route(name="boats", references=["ferry harbour", "ferry ticket"], distance_threshold=0.6),
    Route(name="trains", references=["train ticket", "railway station"], distance_threshold=0.6),
    Route(name="orders", references=["order"], distance_threshold=0.01),
]
router = SemanticRouter(name="topics", routes=ROUTES, vectorizer=CustomVectorizer(embedding_of), redis_url=URL)

save_and_find(
    "RedisVL, SemanticRouter",
    lambda number: router.add_route_references("orders", str(number)),
    lambda number: [number] if router(str(number)).name == "orders" else [],
)

assert router("ferry").name == "boats"
assert router("weather").name is None
assert [match.name for match in router.route_many("train ticket ticket", max_k=3)] == ["trains", "boats"]
router.remove_route("boats")
assert router("ferry").name is None
