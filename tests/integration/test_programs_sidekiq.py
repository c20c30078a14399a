"""Unmodified Sidekiq runs every job exactly once, while the server splits and merges again.

Its workers wait on three queues with one BRPOP, and move retries and scheduled jobs with a script.
"""

from __future__ import annotations

import shutil
import subprocess
from collections import Counter

import pytest
import redis

from tests.integration.programs.processes import WORK_SECONDS, Worker, running
from tests.integration.programs.reshaping import split_and_merge
from tests.support.durable import ours, started
from tests.support.patience import attempts
from tests.support.servers import ROOT

pytestmark = [
    pytest.mark.extended,
    pytest.mark.usefixtures("ours_only"),
    pytest.mark.skipif(shutil.which("sidekiq") is None, reason="sidekiq is not installed"),
]
JOBS = str(ROOT / "tests/integration/programs/sidekiq_jobs.rb")
OPTIONS = "-r", JOBS, "-c", "4", "-q", "default", "-q", "mail", "-q", "low"


@pytest.mark.parametrize(("how", "aof"), [("operator", "yes"), ("auto", "no")])
def test_retried_and_scheduled_jobs_run_once_through_a_split(tmp_path, monkeypatch, how, aof):
    record, sent = tmp_path / "record", tmp_path / "sent"
    record.touch()

    def runs():
        return record.read_text().splitlines()

    with started(ours(tmp_path, "--appendonly", aof, shards=int(how == "operator"))) as server:
        monkeypatch.setenv("PROGRAM_PORT", str(server.port))
        monkeypatch.setenv("PROGRAM_RECORD", str(record))
        workers = [Worker(server, *OPTIONS, program=["sidekiq"]) for _ in range(2)]
        with running(*workers), redis.Redis(port=server.port) as client:
            with (
                sent.open("w") as file,
                subprocess.Popen(["ruby", JOBS], stdin=subprocess.PIPE, stdout=file) as producer,
            ):
                split_and_merge(server, how, runs)
            assert producer.returncode == 0
            expected = sent.read_text().splitlines()
            doomed = sum(line.startswith("doomed") for line in expected)
            for _ in attempts(WORK_SECONDS, lambda: {*expected} - {*runs()}):
                if {*expected} <= {*runs()} and client.zcard("dead") >= doomed:
                    break
            assert not client.exists("retry", "schedule", *client.keys("queue:*"))
            assert Counter(runs()) == Counter(expected)
            assert client.zcard("dead") == doomed
            assert not [one for one in workers if "Redis::" in one.output()]
