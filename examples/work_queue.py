"""A job queue. Workers wait for jobs without polling, and no job is lost when a worker dies."""

import os

import redis

client = redis.Redis.from_url(
    os.environ.get("REDIS_URL", "redis://localhost:6379"), decode_responses=True
)


def work(name: str) -> None:
    """Run jobs until none arrives for a second. A real worker would wait forever (timeout=0)."""
    mine = f"jobs:{name}"
    # First requeue the jobs that this worker held when it last died.
    while client.lmove(mine, "jobs", "RIGHT", "RIGHT"):
        print(f"{name} tries again")
    # BLMOVE is atomic, so an unfinished job is always in the queue or in this worker's list.
    while job := client.blmove("jobs", mine, timeout=1, src="RIGHT", dest="LEFT"):
        print(f"{name} does {job}")
        client.lrem(mine, 1, job)


if __name__ == "__main__":
    client.delete("jobs", "jobs:worker")
    client.lpush("jobs", "send mail", "resize image", "make report")
    client.lmove("jobs", "jobs:worker", "RIGHT", "LEFT")  # simulate a worker that died mid-job
    work("worker")
