"""Dramatiq actors on the server at PROGRAM_PORT. Each run appends a line to PROGRAM_RECORD.

The record is a file, so that it shows what ran even if the server loses a write.
"""

from __future__ import annotations

import os
import time

import dramatiq
from dramatiq.brokers.redis import RedisBroker
from dramatiq.middleware import CurrentMessage

# One call in 20 does maintenance, instead of one in 1,000. That path of the script touches the
# most keys.
broker = RedisBroker(
    host="127.0.0.1", port=int(os.environ["PROGRAM_PORT"]), maintenance_chance=50_000
)
broker.add_middleware(CurrentMessage())
dramatiq.set_broker(broker)


def record(line: str) -> None:
    with open(os.environ["PROGRAM_RECORD"], "a") as file:
        file.write(f"{line}\n")


@dramatiq.actor
def plain(number: int) -> None:
    record(f"plain {number}")


@dramatiq.actor(queue_name="mail", max_retries=2, min_backoff=20, max_backoff=100)
def flaky(number: int) -> None:
    """Fail twice, then succeed."""
    message = CurrentMessage.get_current_message()
    assert message is not None
    retries = message.options.get("retries", 0)
    record(f"flaky {number} try {retries}")
    if retries < 2:
        raise dramatiq.Retry


@dramatiq.actor
def scheduled(number: int, due: float) -> None:
    record(f"scheduled {number}" + " early" * (time.time() < due - 0.002))


@dramatiq.actor(queue_name="mail", max_retries=0)
def doomed(number: int) -> None:
    """End in the dead letter queue."""
    record(f"doomed {number}")
    raise dramatiq.Retry
