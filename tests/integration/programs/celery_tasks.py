"""The Celery application and tasks that test_programs_celery.py runs.

Some tasks push to the list `marks` in database 1, so that a test can see that they ran.

Environment variables:
  PROGRAM_PORT     the port of the server under test
  PROGRAM_LOGIN    if set, USER:PASSWORD of an ACL user who may use only the keys `app:*`
  PROGRAM_CONTROL  if set, enables Celery's remote control, which slows its workers' startup a bit
"""

from __future__ import annotations

import os

import redis
from celery import Celery

PORT = os.environ.get("PROGRAM_PORT", "6379")
LOGIN = os.environ.get("PROGRAM_LOGIN", "")
URL = f"redis://{LOGIN}{'@' if LOGIN else ''}127.0.0.1:{PORT}/"
app = Celery("programs", broker=URL + "0", backend=URL + "2")
app.conf.update(
    worker_enable_remote_control="PROGRAM_CONTROL" in os.environ,
    broker_connection_retry_on_startup=True,
    task_ignore_result=True,
    broker_transport_options={"priority_steps": list(range(3)), "queue_order_strategy": "priority"},
    worker_prefetch_multiplier=1,
)
if LOGIN:
    app.conf.broker_transport_options["global_keyprefix"] = "app:"
    app.conf.result_backend_transport_options = {"global_keyprefix": "app:"}


def marks() -> redis.Redis:
    return redis.Redis(port=int(PORT), db=1)


@app.task(ignore_result=False)
def total(left: int, right: int) -> int:
    return left + right


@app.task(ignore_result=False)
def add_up(numbers: list[int]) -> int:
    return sum(numbers)


@app.task
def note(name: str) -> int:
    return int(marks().rpush("marks", name))


@app.task
def add(left: int, right: int) -> int:
    return left + right


@app.task(bind=True, max_retries=3, acks_late=True)
def fail_twice(self) -> None:  # type: ignore[no-untyped-def]
    """Ask for a retry twice. On the third attempt, push "at last" to the list `marks`."""
    if marks().incr("tries") < 3:
        raise self.retry(countdown=0)
    marks().rpush("marks", "at last")


@app.task(acks_late=True, reject_on_worker_lost=True)
def die_once(name: str) -> None:
    """Kill the worker process on the first run. Later runs push `name` to the list "marks"."""
    if marks().incr("deaths") == 1:
        os.kill(os.getpid(), 9)
    marks().rpush("marks", name)
