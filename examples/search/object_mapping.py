"""Redis OM: store Python objects as JSON and query them by field."""

import os

from redis_om import EmbeddedJsonModel, Field, JsonModel, Migrator, get_redis_connection

DATABASE = get_redis_connection(url=os.environ.get("REDIS_URL", "redis://localhost:6379"))


class Address(EmbeddedJsonModel, index=True):
    city: str = Field(index=True)

    class Meta:
        database = DATABASE
        embedded = True


class Customer(JsonModel, index=True):
    name: str = Field(index=True)
    age: int = Field(index=True, sortable=True)
    bio: str = Field(index=True, full_text_search=True)
    address: Address

    class Meta:
        database = DATABASE


def names(query) -> str:
    return " ".join(customer.name for customer in query.sort_by("age").all())


if __name__ == "__main__":
    Migrator(conn=DATABASE).run()  # creates the index
    for name, age, bio, city in [
        ("Ada", 36, "writes programs", "London"),
        ("Bob", 52, "sells boats", "Oslo"),
        ("Cy", 29, "enjoys programming", "London"),
    ]:
        Customer(pk=name, name=name, age=age, bio=bio, address=Address(city=city)).save()

    print("over 30:", names(Customer.find(Customer.age > 30)))
    print("programmers:", names(Customer.find(Customer.bio % "program")))
    bob = Customer.get("Bob")
    bob.address.city = "London"
    bob.save()
    print("in London:", names(Customer.find(Customer.address.city == "London")))
    print("keys:", *sorted(Customer.all_pks()))
    print("deleted:", Customer.find().delete())
