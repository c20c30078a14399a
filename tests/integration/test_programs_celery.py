"""Tests unmodified Celery with a three-shard server as its broker and result backend.

This exercises the Redis features that Celery relies on:

- BRPOP on several lists, to fetch tasks by priority.
- MULTI, to acknowledge a task, and to store and publish its result.
- Pub/sub, to wait for a result.
- A lock that a Lua script releases, to redeliver the tasks of dead processes.
"""

from __future__ import annotations

import contextlib
import importlib
import re
import shlex
from collections.abc import Iterator
from types import ModuleType

import celery
import pytest
from celery.exceptions import TaskRevokedError

from tests.integration.programs.processes import WORK_SECONDS, Worker, running
from tests.support.patience import until
from tests.support.servers import ROOT, Configuration, Server, ServerPool

pytestmark = pytest.mark.extended

TASKS = 40
APPLICATION = "tests.integration.programs.celery_tasks"


@pytest.fixture
def server(server_pool: ServerPool) -> Server:
    return server_pool.get(Configuration(shards=3, workers=2))


@pytest.fixture
def tasks(server: Server, monkeypatch: pytest.MonkeyPatch) -> Iterator[ModuleType]:
    """The module with the Celery application, configured for `server`."""
    monkeypatch.setenv("PROGRAM_PORT", str(server.port))
    module = importlib.reload(importlib.import_module(APPLICATION))
    yield module
    module.app.close()


def worker(server: Server, *words: str) -> Worker:
    quiet = ("--without-gossip", "--without-mingle", "--without-heartbeat", "--loglevel=INFO")
    command = ("celery", "--app", APPLICATION, "worker", *quiet, *words)
    return Worker(server, *command)


def test_tasks_are_done_once_each(server: Server, tasks: ModuleType) -> None:
    """Two Celery workers run each task exactly once.

    Half of the tasks are queued before the workers start. The rest arrive when they are idle.
    """
    for number in range(TASKS):
        tasks.note.delay(str(number))
    marks = tasks.marks()
    workers = [worker(server, "--concurrency=1", f"--hostname=w{n}@here") for n in range(2)]
    with running(*workers):
        until(lambda: marks.llen("marks") == TASKS, WORK_SECONDS, "all marks")
        for number in range(TASKS, 2 * TASKS):
            tasks.note.delay(str(number))
        until(lambda: marks.llen("marks") >= 2 * TASKS, WORK_SECONDS, "all marks")
        found = sorted(marks.lrange("marks", 0, -1), key=int)
        assert found == [b"%d" % number for number in range(2 * TASKS)]
        # All tasks are acknowledged.
        with server.client() as client:
            until(
                lambda: client.call("HLEN", "unacked") == b":0\r\n", WORK_SECONDS, "acknowledgement"
            )
            assert client.call("ZCARD", "unacked_index") == b":0\r\n"


def test_retries_chains_and_dead_workers(server: Server, tasks: ModuleType) -> None:
    marks = tasks.marks()
    with running(worker(server, "--concurrency=2")):
        tasks.fail_twice.delay()
        until(lambda: marks.lrange("marks", 0, -1) == [b"at last"], WORK_SECONDS, "the third try")
        (tasks.add.s(1, 2) | tasks.add.s(10) | tasks.note.s()).delay()
        until(lambda: marks.lindex("marks", -1) == b"13", WORK_SECONDS, "the end of the chain")
        tasks.die_once.delay("again")
        until(lambda: marks.lindex("marks", -1) == b"again", WORK_SECONDS, "the second delivery")


def test_priorities_are_kept(server: Server, tasks: ModuleType) -> None:
    for number in range(5):
        tasks.note.apply_async((f"low {number}",), priority=2)
        tasks.note.apply_async((f"high {number}",), priority=0)
    marks = tasks.marks()
    with running(worker(server, "--concurrency=1", "--pool=solo")):
        until(lambda: marks.llen("marks") == 10, WORK_SECONDS, "all ten marks")
        found = marks.lrange("marks", 0, -1)
        assert found == [
            *(b"high %d" % number for number in range(5)),
            *(b"low %d" % number for number in range(5)),
        ]


def test_results_are_published(server: Server, tasks: ModuleType) -> None:
    """A client that waits for a result uses pub/sub, not polling."""
    with running(worker(server, "--concurrency=2")):
        results = [tasks.total.delay(number, 1) for number in range(TASKS)]
        assert [result.get(timeout=30) for result in results] == list(range(1, TASKS + 1))


def test_chords_groups_and_tasks_for_later(server: Server, tasks: ModuleType) -> None:
    """A chord's callback runs once, after all of its tasks have finished."""
    with running(worker(server, "--concurrency=2")):
        chords = [
            celery.chord(tasks.total.s(n, number) for n in range(10))(tasks.add_up.s())
            for number in range(5)
        ]
        later = tasks.total.apply_async((1, 2), countdown=1)
        group = celery.group(tasks.total.s(n, n) for n in range(10))()
        assert [chord.get(timeout=30) for chord in chords] == [45 + 10 * n for n in range(5)]
        assert group.get(timeout=30) == [2 * n for n in range(10)]
        assert later.get(timeout=30) == 3


def test_what_is_revoked_does_not_run(
    server: Server, tasks: ModuleType, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A Celery worker does not run a task that has been revoked.

    Celery sends the revocation through pub/sub, and the worker confirms it through a queue.
    """
    monkeypatch.setenv("PROGRAM_CONTROL", "yes")
    control = tasks.app.control
    with running(worker(server, "--concurrency=1", "--pool=solo")):
        until(lambda: control.ping(timeout=10, limit=1), WORK_SECONDS, "an answer")
        answers = control.revoke("unwanted", reply=True, timeout=30, limit=1)
        assert "ok" in next(iter(answers[0].values()))
        unwanted = tasks.total.apply_async((1, 2), task_id="unwanted")
        wanted = tasks.total.delay(3, 4)
        with pytest.raises(TaskRevokedError):
            unwanted.get(timeout=30)
        assert wanted.get(timeout=30) == 7


def test_the_guides_users_can_do_their_jobs_and_read_no_password(own_server, monkeypatch) -> None:
    server = own_server()
    with server.client() as client:
        for page in "configure", "monitor":
            line = re.search(r"ACL SETUSER .*", (ROOT / f"docs/guide/{page}.md").read_text())[0]
            assert client.call(*shlex.split(line)) == b"+OK\r\n"
        for user in "app", "metrics":
            reply = client.call("ACL", "DRYRUN", user, "CONFIG", "GET", "requirepass")
            assert b"has no permissions" in reply
            assert client.call("ACL", "DRYRUN", user, "INFO") == b"+OK\r\n"  # BullMQ asks too
    monkeypatch.setenv("PROGRAM_PORT", str(server.port))
    monkeypatch.setenv("PROGRAM_LOGIN", "app:APP-PASSWORD")
    monkeypatch.setenv("PROGRAM_CONTROL", "1")  # as by default; it subscribes to a pattern
    tasks = importlib.reload(importlib.import_module(APPLICATION))
    with contextlib.closing(tasks.app), running(worker(server, "--concurrency=1")):
        assert tasks.total.delay(1, 2).get(timeout=WORK_SECONDS) == 3
        assert tasks.app.control.ping(timeout=WORK_SECONDS, limit=1)
    with server.client() as client:
        assert client.call("ACL", "LOG") == b"*0\r\n"
