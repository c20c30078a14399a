"""Unmodified RQ on three shards: queues, retries, dependencies and its scheduler."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path

import pytest
import redis
import rq
from rq.job import JobStatus

from tests.integration.programs import rq_jobs
from tests.integration.programs.processes import WORK_SECONDS, Worker, running
from tests.support.durable import LOGGED, ours, started
from tests.support.patience import until
from tests.support.servers import Configuration, Server, ServerPool

pytestmark = pytest.mark.extended

JOBS = 40
EXIT_SECONDS = 60
"""RQ unsubscribes before it stops its pub/sub thread, so it may wait out one more poll."""


@pytest.fixture
def server(server_pool: ServerPool) -> Server:
    return server_pool.get(Configuration(shards=3, workers=2))


@pytest.fixture
def connection(server: Server) -> Iterator[redis.Redis]:
    with redis.Redis(port=server.port) as client:
        yield client


def worker(server: Server, *words: str) -> Worker:
    url = f"redis://127.0.0.1:{server.port}"
    command = "rq.cli", "worker", "--url", url, "--path", ".", *words
    return Worker(server, *command, exit_seconds=EXIT_SECONDS)


def test_jobs_of_two_queues_are_done_once_each(server: Server, connection: redis.Redis) -> None:
    high, low = rq.Queue("high", connection=connection), rq.Queue("low", connection=connection)
    jobs = [(high, low)[n % 2].enqueue(rq_jobs.add, n, 1000) for n in range(JOBS)]
    low.enqueue_many([rq.Queue.prepare_data(rq_jobs.note, (str(n),)) for n in range(JOBS)])
    workers = [worker(server, "--burst", "high", "low") for _ in range(2)]
    with running(*workers):
        for one in workers:
            one.wait()
        assert [job.return_value() for job in jobs] == [1000 + n for n in range(JOBS)]
        marks = connection.lrange("marks", 0, -1)
        assert sorted(marks, key=int) == [b"%d" % n for n in range(JOBS)]
        assert high.finished_job_registry.count + low.finished_job_registry.count == 2 * JOBS
        assert high.count == low.count == 0


@pytest.mark.parametrize("queues", [["one"], ["one", "two"]], ids=["a-queue", "two-queues"])
def test_a_worker_that_waits_is_woken(
    queues: list[str], server: Server, connection: redis.Redis
) -> None:
    """A new job wakes an idle RQ worker, which waits in BLMOVE (one queue) or BLPOP (several)."""
    one = worker(server, *queues)
    with running(one):
        until(
            lambda: rq.Worker.count(connection=connection) == 1,
            WORK_SECONDS,
            "the worker's registration",
        )
        queue = rq.Queue(queues[-1], connection=connection)
        for number in range(5):
            job = queue.enqueue(rq_jobs.add, number, 1)
            until(
                lambda job=job: job.get_status(refresh=True) == JobStatus.FINISHED,
                WORK_SECONDS,
                "the job",
            )
            assert job.return_value() == number + 1


def test_what_fails_is_tried_again(server: Server, connection: redis.Redis) -> None:
    queue = rq.Queue("retries", connection=connection)
    job = queue.enqueue(rq_jobs.fail_until, 3, retry=rq.Retry(max=3))
    hopeless = queue.enqueue(rq_jobs.fail_until, 1000, retry=rq.Retry(max=2))
    one = worker(server, "--burst", "retries")
    with running(one):
        one.wait()
        assert job.get_status(refresh=True) == JobStatus.FINISHED
        assert hopeless.get_status(refresh=True) == JobStatus.FAILED
        assert queue.failed_job_registry.get_job_ids() == [hopeless.id]
        queue.failed_job_registry.requeue(hopeless.id)
        assert queue.job_ids == [hopeless.id]
        assert len(queue.failed_job_registry) == 0


def test_jobs_wait_for_those_that_they_depend_on(server: Server, connection: redis.Redis) -> None:
    queue = rq.Queue("chain", connection=connection)
    first = [queue.enqueue(rq_jobs.note, f"first {n}") for n in range(3)]
    second = queue.enqueue(rq_jobs.note, "second", depends_on=first)
    third = queue.enqueue(rq_jobs.note, "third", depends_on=second)
    dropped = queue.enqueue(rq_jobs.note, "dropped", depends_on=first)
    dropped.cancel()
    assert second.get_status() == third.get_status() == JobStatus.DEFERRED
    one = worker(server, "--burst", "chain")
    with running(one):
        one.wait()
        marks = connection.lrange("marks", 0, -1)
        assert sorted(marks[:3]) == [b"first 0", b"first 1", b"first 2"]
        assert marks[3:] == [b"second", b"third"]
        assert dropped.get_status(refresh=True) == JobStatus.CANCELED


def test_jobs_for_later_are_scheduled(server: Server, connection: redis.Redis) -> None:
    """Two RQ workers start with --with-scheduler, and only one of them becomes the scheduler."""
    queue = rq.Queue("later", connection=connection)
    jobs = [queue.enqueue_in(timedelta(seconds=1), rq_jobs.add, n, 1) for n in range(5)]
    assert {job.get_status() for job in jobs} == {JobStatus.SCHEDULED}
    with running(*(worker(server, "--with-scheduler", "later") for _ in range(2))):
        for job in jobs:
            until(
                lambda job=job: job.get_status(refresh=True) == JobStatus.FINISHED,
                WORK_SECONDS,
                "the job",
            )
        assert [job.return_value() for job in jobs] == [1, 2, 3, 4, 5]


@pytest.mark.parametrize(("shards", "workers"), [(2, 1), (3, 2)])
def test_a_queue_survives_kill_9_of_the_whole_server(
    shards: int, workers: int, tmp_path: Path
) -> None:
    """All RQ jobs complete after the server is killed and restarted.

    At the kill, some jobs are finished, one is running, and the rest are queued or deferred.
    """
    first, second = (ours(tmp_path, *LOGGED, shards=shards, workers=workers) for _ in range(2))
    second.port = first.port
    gate = tmp_path / "gate"
    with started(first), redis.Redis(port=first.port) as connection:
        queue = rq.Queue("durable", connection=connection)
        jobs = [queue.enqueue(rq_jobs.note, str(n)) for n in range(5)]
        in_flight = queue.enqueue(rq_jobs.wait_for, str(gate))
        jobs += [queue.enqueue(rq_jobs.note, str(n)) for n in range(5, 10)]
        consumer = worker(first, "--burst", "durable")
        with running(consumer):
            until(
                lambda: in_flight.get_status() == JobStatus.STARTED, WORK_SECONDS, "the job's start"
            )
            jobs.append(queue.enqueue(rq_jobs.note, "10", depends_on=in_flight))
            first.kill()
            with started(second):
                second.wait_until_loaded()
                gate.touch()
                consumer.wait()
                assert connection.lrange("marks", 0, -1) == [b"%d" % n for n in range(11)]
                assert [job.return_value() for job in jobs] == list(range(1, 12))
                assert in_flight.get_status() == JobStatus.FINISHED
