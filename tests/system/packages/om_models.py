"""Redis OM for Python. The third argument is HashModel or JsonModel."""

import datetime
import os
import sys

from searching import URL, save_and_find

os.environ["REDIS_OM_URL"] = URL  # Redis OM reads this when it is imported.
from redis_om import EmbeddedJsonModel, Field, FindQuery, HashModel, JsonModel, Migrator

KIND = sys.argv[3]


class Address(EmbeddedJsonModel, index=True):
    city: str = Field(index=True)


class Customer({"HashModel": HashModel, "JsonModel": JsonModel}[KIND], index=True):
    name: str = Field(index=True)
    age: int = Field(index=True, sortable=True)
    joined: datetime.date = Field(index=True, default=datetime.date(2020, 1, 1))
    bio: str = Field(index=True, full_text_search=True, default="unknown")
    if KIND == "JsonModel":
        address: Address = Address(city="Oslo")
        skills: list[str] = Field(index=True, default=[])

    class Meta:
        global_key_prefix = KIND


def ages(query: FindQuery) -> list[int]:
    return [customer.age for customer in query.sort_by("age").all()]


ann = Customer(name="Ann O'Neil-Ray", age=38, joined=datetime.date(2024, 5, 1), bio="Runs marathons").save()
Migrator().run()
again = Migrator()
again.run()
assert again.migrations == []
Customer.add([Customer(name="Bob", age=age) for age in range(25)])

assert Customer.get(ann.pk) == Customer.find(Customer.name == ann.name).first() == ann
assert ages(Customer.find(Customer.bio % "running")) == [38]
assert ages(Customer.find(Customer.joined > datetime.date(2023, 1, 1))) == [38]
assert ages(Customer.find(~(Customer.name == "Bob"))) == [38]
assert ages(Customer.find((Customer.age < 2) | (Customer.age > 30))) == [0, 1, 38]
assert ages(Customer.find((Customer.name == "Bob") & (Customer.age >= 23))) == [23, 24]
assert [customer.age for customer in Customer.find().sort_by("-age").page(offset=2, limit=3)] == [23, 22, 21]
assert sorted(customer.pk for customer in Customer.find().all(batch_size=7)) == sorted(Customer.all_pks())
assert Customer.find().count() == 26
if KIND == "JsonModel":
    ann.update(address=Address(city="San Jose"), skills=["go", "c++"])
    assert ages(Customer.find(Customer.address.city == "San Jose", Customer.skills << ["c++"])) == [38]

save_and_find(
    KIND, lambda age: Customer(name="Cy", age=age).save(), lambda age: ages(Customer.find(Customer.age == age))
)

ann.update(age=39)
assert Customer.find(Customer.name == "Bob").delete() == 25
assert ages(Customer.find(Customer.age < 100)) == [39]
assert Customer.delete(ann.pk) == 1
assert Customer.find(Customer.age < 100).count() == 0
