"""Unmodified BullMQ with its own prefix runs beside a cache through an operator's split."""

import pytest

from tests.integration.test_learned_split import cache_beside_queue
from tests.integration.test_programs_bullmq import packages  # noqa: F401
from tests.production.test_job_queue import job_queue
from tests.support.durable import ours, started
from tests.support.replicas import info
from tests.support.shardctl import shardctl
from tests.swarm.test_job_queue import await_jobs

pytestmark = [pytest.mark.extended, pytest.mark.usefixtures("ours_only")]


def test_no_job_is_lost_and_the_queue_stays_on_one_shard(packages, tmp_path, monkeypatch):  # noqa: F811
    monkeypatch.setenv("PROGRAM_PREFIX", "store")
    log, durable = tmp_path / "queue.log", ("--appendonly", "yes", "--appendfsync", "always")
    with (
        started(ours(tmp_path, *durable, shards=1)) as server,
        cache_beside_queue(server),
        job_queue(server, packages, log),
    ):
        done = shardctl(server, "shards", "add", 3)
        assert done.returncode == 0, done
        assert "key-group store:jobs: 2  (learned)" in done.stdout
        await_jobs(log, "confirmed")
        before = info(server, "batching")["dependent_requests"]
        await_jobs(log, "confirmed")
        assert info(server, "batching")["dependent_requests"] == before
    assert not {"error", "refused", "failed"} & set(log.read_text().split())
