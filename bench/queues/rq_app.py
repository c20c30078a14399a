"""The RQ application for the job queue benchmark.

`rq_app.py N` enqueues N jobs. Without an argument, it runs a worker, which forks for each job.
"""

import os
import sys

from redis import Redis
from rq import Queue, Worker

if __name__ == "__main__":
    queue = Queue(connection=Redis.from_url(os.environ["REDIS_URL"]))
    if sys.argv[1:]:
        for _ in range(int(sys.argv[1])):
            queue.enqueue("os.write", 1, b"done\n")  # RQ refuses functions of the main module
    else:
        Worker([queue]).work(logging_level="WARNING")
