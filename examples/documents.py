"""Stores JSON documents and finds them by their fields, with Redis OM: `pip install redis-om`."""

from failover import connect, retry
from redis_om import Field, JsonModel, Migrator

client = connect()


class Boat(JsonModel, index=True):
    """A document. Each field with ``index=True`` can be queried."""

    name: str = Field(primary_key=True)
    kind: str = Field(index=True)
    seats: int = Field(index=True, sortable=True)

    class Meta:
        """Tells Redis OM where the documents are."""

        database = client
        model_key_prefix = "boat"


retry(lambda: Migrator(conn=client).run())  # creates the index

for name, kind, seats in ("Tern", "ferry", 120), ("Puffin", "ferry", 40), ("Ox", "tug", 4):
    # The key is fixed before the first attempt, so saving again after UNKNOWN makes no second document.
    retry(Boat(name=name, kind=kind, seats=seats).save)

# A query on any node sees every acknowledged write, also right after a failover.
for boat in retry(lambda: Boat.find(Boat.kind == "ferry", Boat.seats >= 100).all()):
    print(f"{boat.name} has {boat.seats} seats")
