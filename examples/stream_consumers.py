"""A consumer group shares a stream of events. Each event stays pending until it is acknowledged."""

import os

import redis

STREAM, GROUP = "orders", "billing"

client = redis.Redis.from_url(
    os.environ.get("REDIS_URL", "redis://localhost:6379"), decode_responses=True
)


def handle(consumer: str, event: str, fields: dict[str, str]) -> None:
    """Process the event with ID `event`, then acknowledge it."""
    print(f"{consumer} bills {fields['amount']}")
    client.xack(STREAM, GROUP, event)


if __name__ == "__main__":
    client.delete(STREAM)
    client.xgroup_create(STREAM, GROUP, id="0", mkstream=True)
    for amount in (10, 20, 30):
        client.xadd(STREAM, {"amount": amount}, maxlen=100_000)

    # Ada reads the first event, and dies before acknowledging it.
    client.xreadgroup(GROUP, "ada", {STREAM: ">"}, count=1)

    # Bob reads the entries that no consumer has received yet ...
    for _, events in client.xreadgroup(GROUP, "bob", {STREAM: ">"}, count=10, block=1000):
        for event, fields in events:
            handle("bob", event, fields)

    # ... and claims entries that have been pending for too long (here, for any time at all).
    _, events, _ = client.xautoclaim(STREAM, GROUP, "bob", min_idle_time=0)
    for event, fields in events:
        handle("bob", event, fields)
    print(client.xpending(STREAM, GROUP)["pending"], "left")
