"""Enqueue N Celery tasks if run with the argument N. Without an argument, run a Celery worker."""

import os
import sys

from celery import Celery  # type: ignore[import-untyped]


def job() -> None:
    os.write(1, b"done\n")


if __name__ == "__main__":
    app = Celery(broker=os.environ["REDIS_URL"], backend=os.environ["REDIS_URL"])
    task = app.task(job)
    if sys.argv[1:]:
        for _ in range(int(sys.argv[1])):
            task.delay()
    else:
        app.worker_main(["worker"])
