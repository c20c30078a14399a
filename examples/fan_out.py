"""Fan-out: a message reaches all current subscribers of its channel or of a matching pattern."""

import os

import redis

client = redis.Redis.from_url(
    os.environ.get("REDIS_URL", "redis://localhost:6379"), decode_responses=True
)


def next_message(subscriber: redis.client.PubSub) -> str:
    """Wait for a subscriber's next message. To iterate over messages, use `subscriber.listen()`."""
    while True:
        message = subscriber.get_message(ignore_subscribe_messages=True, timeout=10)
        if message is not None:
            return f"{message['channel']}: {message['data']}"


if __name__ == "__main__":
    with client.pubsub() as weather, client.pubsub() as everything:
        weather.subscribe("news:weather")
        everything.psubscribe("news:*")
        for subscriber in (weather, everything):
            subscriber.get_message(timeout=10)  # wait for the subscription to be confirmed

        print(client.publish("news:weather", "rain"), "have heard of the rain")
        print(client.publish("news:sports", "2:1"), "has heard of the match")

        print("weather", next_message(weather))
        print("everything", next_message(everything))
        print("everything", next_message(everything))
