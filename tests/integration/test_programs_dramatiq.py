"""Unmodified Dramatiq runs every job exactly once, while the server splits and merges again.

Dramatiq's one script declares only its namespace as a key, and derives all others. Without key
groups, nearly every call therefore spans shards that it did not announce.
"""

from __future__ import annotations

import contextlib
import importlib
import itertools
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.integration.programs.processes import WORK_SECONDS, Worker, running
from tests.integration.programs.reshaping import split_and_merge
from tests.support.durable import ours, started
from tests.support.patience import attempts

pytestmark = [pytest.mark.extended, pytest.mark.usefixtures("ours_only")]
ACTORS = "tests.integration.programs.dramatiq_actors"
DELAY_MS = 200


@contextlib.contextmanager
def producing(actors):
    """Send jobs of every kind until the block ends. Yield the lines that they must record."""
    is_over, expected = threading.Event(), []

    def produce():
        for number in itertools.count():
            if is_over.wait(0.005):
                return
            actors.plain.send(number)
            expected.append(f"plain {number}")
            if number % 3 == 0:
                due = time.time() + DELAY_MS / 1000
                actors.scheduled.send_with_options(args=(number, due), delay=DELAY_MS)
                expected.append(f"scheduled {number}")
            if number % 5 == 0:
                actors.flaky.send(number)
                expected.extend(f"flaky {number} try {retries}" for retries in range(3))
            if number % 50 == 0:
                actors.doomed.send(number)
                expected.append(f"doomed {number}")

    with ThreadPoolExecutor(1) as pool:
        producer = pool.submit(produce)
        try:
            yield expected
        finally:
            is_over.set()
            producer.result()


@pytest.mark.parametrize(
    ("how", "rules", "aof"),
    [
        ("operator", "auto", "yes"),
        ("operator", "none", "yes"),
        ("operator", "none", "no"),
        ("auto", "auto", "no"),
    ],
)
def test_retried_and_scheduled_jobs_run_once_through_a_split(
    tmp_path, monkeypatch, how, rules, aof
):
    record = tmp_path / "record"
    record.touch()

    def runs():
        return record.read_text().splitlines()

    options = "--key-group", rules, "--appendonly", aof
    with started(ours(tmp_path, *options, shards=int(how == "operator"))) as server:
        monkeypatch.setenv("PROGRAM_PORT", str(server.port))
        monkeypatch.setenv("PROGRAM_RECORD", str(record))
        actors = importlib.reload(importlib.import_module(ACTORS))
        worker = Worker(server, "dramatiq", ACTORS, "--processes", "2", "--threads", "4")
        with running(worker), contextlib.closing(actors.broker.client) as client:
            with producing(actors) as expected:
                split_and_merge(server, how, runs)

            def leftovers():
                keys = {key.decode() for key in client.keys("*")}
                return {key for key in keys if "XQ" not in key and "heartbeats" not in key}

            for _ in attempts(WORK_SECONDS, lambda: (leftovers(), {*expected} - {*runs()})):
                if not leftovers():  # no job is queued, delayed or unacknowledged
                    break
            assert Counter(runs()) == Counter(expected)
            doomed = sum(line.startswith("doomed") for line in expected)
            assert client.zcard("dramatiq:mail.XQ") == doomed
            assert client.hlen("dramatiq:mail.XQ.msgs") == doomed
            assert "redis.exceptions" not in worker.output()
            print(f"{len(expected)} runs")
