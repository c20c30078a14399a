"""A distributed lock: it has at most one holder, and expires if that holder dies."""

import os
import threading

import redis

client = redis.Redis.from_url(
    os.environ.get("REDIS_URL", "redis://localhost:6379"), decode_responses=True
)


def withdraw(amount: int) -> None:
    """Withdraw `amount`, under a lock so that concurrent calls cannot read the same balance."""
    # The lock expires after `timeout` seconds in case its holder dies, so finish before then.
    with client.lock("lock:account", timeout=30, blocking_timeout=60):
        balance = int(client.get("account"))
        if balance >= amount:
            client.set("account", balance - amount)


if __name__ == "__main__":
    client.set("account", 100)
    threads = [threading.Thread(target=withdraw, args=(30,)) for _ in range(5)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    print(client.get("account"), "left")
