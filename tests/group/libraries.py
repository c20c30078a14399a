"""A workload of unmodified client libraries, to run against a group of servers during failovers.

It uses redis-py with its default retries, redis-py's Lock, and the job queues RQ and BullMQ.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import re
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from random import Random

import redis
import rq

from tests.group.histories import plain_client
from tests.group.machines import PASSWORD, PORT, Program
from tests.integration.programs import rq_jobs
from tests.integration.test_programs_bullmq import SOURCE
from tests.support.patience import until

LOCK_SECONDS = 20


class Libraries(contextlib.ExitStack):
    def __init__(self, directory, node_path, pause):
        super().__init__()
        self._directory, self._stop, self._random = directory, threading.Event(), Random(0)
        self.written, self.enqueued, self.grants, self.worker_exits = set(), set(), [], 0
        self.stranded = set()
        variables = {"PROGRAM_PORT": str(PORT), "PROGRAM_PASSWORD": PASSWORD}
        variables |= {"NODE_PATH": str(node_path), "PROGRAM_PAUSE_MS": str(2000 * pause)}
        node = "sh", "-c", 'sleep infinity | node "$@"', "sh", SOURCE / "steady.cjs", "hold"
        worker = "-m", "rq.cli", "worker", "-c", "tests.integration.programs.rq_settings"
        self._bullmq = Program(node, directory / "bullmq.out", **variables)
        self._worker = Program([sys.executable, *worker], directory / "rq.out", **variables)
        (directory / "rq.log").touch()
        for program in self._bullmq, self._worker:
            self.callback(program.kill)
            program.start(may_log_tracebacks=True)
        jobs = (self._write, 1), (self._enqueue, 6), (self._lock, 4), (self._lock, 4)
        pool = self.enter_context(ThreadPoolExecutor(len(jobs)))
        self.callback(self._stop.set)
        self._running = [pool.submit(self._repeat, job, pause * turns) for job, turns in jobs]

    def _repeat(self, job, pause):
        with redis.Redis("127.0.0.1", PORT, password=PASSWORD) as client:
            for name in itertools.count():
                if self._stop.wait(pause):
                    return
                with contextlib.suppress(redis.RedisError):
                    job(client, str(name))

    def _write(self, client, name):
        client.sadd("written", name)
        self.written.add(name)

    def _enqueue(self, client, name):
        self._supervise_worker()
        arguments = rq_jobs.record, str(self._directory), name
        rq.Queue(connection=client).enqueue(*arguments, job_id=f"job-{name}", result_ttl=-1)
        self.enqueued.add(name)

    def _supervise_worker(self):
        if self._worker.process.poll() is not None:
            self.worker_exits += 1
            self._worker.kill()
            self._worker.start(may_log_tracebacks=True)

    def _lock(self, client, name):
        """Try to take the shared lock "mutex", and record in `grants` when it was held.

        It is sometimes held for longer than a failover takes. `name` is unused.
        """
        lock, expiry = client.lock("mutex", LOCK_SECONDS), time.monotonic() + LOCK_SECONDS
        if lock.acquire(blocking=False):
            granted = time.monotonic()
            self._stop.wait(self._random.choices([0.1, 10], [15, 1])[0])
            if granted < (end := min(time.monotonic(), expiry)):
                self.grants.append((granted, end))
            lock.release()

    def _logged(self, name, state):
        text = (self._directory / name).read_text()
        return set(re.findall(rf"^{state} (\d+)\n", text, re.MULTILINE))

    def violations(self):
        """Yield a message for each violation: a lock with two holders, or lost writes or jobs.

        Only acknowledged writes and jobs count. Call this only while the group is healthy.
        """
        assert not [client.result() for client in self._running if client.done()]
        for first, second in itertools.pairwise(sorted(self.grants)):
            if second[0] < first[1]:
                yield f"the lock was granted twice: {first} and {second}"
        written, enqueued = set(self.written), set(self.enqueued)
        added = self._logged("bullmq.out", "added")
        with plain_client() as client:
            stored = client.pipeline(transaction=False)
            for id in range(int(client.get("bull:jobs:id") or 0)):
                stored.hget(f"bull:jobs:{id + 1}", "data")
            names = {str(json.loads(data)["name"]) for data in stored.execute() if data}
            lost = {
                "writes": written - client.smembers("written"),
                "RQ jobs": enqueued - {key[11:] for key in client.keys("rq:job:job-*")},
                "BullMQ jobs": added - names,
            }
            for what, ids in lost.items():
                if ids:
                    yield f"{len(ids)} acknowledged {what} are lost: {sorted(ids)[:5]}"
            if not any(lost.values()):
                self._await_jobs(client, enqueued, added)

    def _await_jobs(self, client, enqueued, added):
        """Wait until the RQ jobs in `enqueued` and the BullMQ jobs in `added` have run.

        An RQ job need not have run if a worker has dequeued it and RQ still keeps track of it.
        """

        def missing():
            # RQ never runs a job if a worker dequeues it but misses the reply. The job then stays
            # in the intermediate queue, or in the registry of started or failed jobs.
            places = client.pipeline().lrange("rq:queue:default:intermediate", 0, -1)
            places.zrange("rq:wip:default", 0, -1).zrange("rq:failed:default", 0, -1)
            kept = re.findall(r"job-(\d+)", str(places.execute()))
            self.stranded = enqueued - self._logged("rq.log", "ran")
            return [*self.stranded - {*kept}], [*added - self._logged("bullmq.out", "ran")]

        until(lambda: not any(missing()), what=lambda: f"jobs that do not run: {missing()}")

    def __str__(self):
        return (
            f"{len(self.written)} writes, {len(self.grants)} locks, "
            f"{len(self._logged('bullmq.out', 'added'))} BullMQ jobs, "
            f"{len(self.enqueued)} RQ jobs ({len(self.stranded)} taken but not run; "
            f"{self.worker_exits} worker exits)"
        )
