"""RQ and BullMQ lose no acknowledged job during failovers, restarts, upgrades and resizes.

They run against the servers that `shardctl demo ha` starts.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import re
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
import rq

from shardctl.lifecycle.demo import HOST, Demo, start_ha
from tests.integration.programs import rq_jobs
from tests.integration.test_programs_bullmq import SOURCE, packages  # noqa: F401
from tests.sentinel.test_one_address import PATIENCE_SECONDS, settled_primary
from tests.support.backups import covered_second, run
from tests.support.patience import until
from tests.support.servers import ROOT, free_ports
from tests.support.shardctl import command

pytestmark = [pytest.mark.distributed, pytest.mark.safety, pytest.mark.timeout(900)]
LIBRARIES = "rq", "bullmq"
RQ_BACKLOG_MAX = 20  # RQ forks for each job, so on a slow machine the producer would outrun it


class Application(contextlib.ExitStack):
    """Producers and workers of RQ and BullMQ, which know only the load balancer's address."""

    def __init__(self, port, folder, node_path):
        super().__init__()
        self.folder, self.port, self.worker_starts = folder, port, 0
        self._stop = threading.Event()
        self._environment = {**os.environ, "PROGRAM_PORT": str(port), "NODE_PATH": str(node_path)}
        self._node = self.spawn(
            "bullmq",
            ["node", SOURCE / "steady.cjs", folder / "hold"],
            env=self._environment,
            stdin=subprocess.PIPE,
        )
        (folder / "rq.log").touch()
        self._start_rq_worker()
        self._producer = self.enter_context(ThreadPoolExecutor(1)).submit(self._produce)
        self.callback(self._stop.set)
        self.callback((folder / "hold").unlink, missing_ok=True)

    def spawn(self, name, words, **options):
        with (self.folder / f"{name}.log").open("ab") as log:
            options |= {"cwd": ROOT, "stdout": log, "stderr": log}
            process = self.enter_context(subprocess.Popen([*map(str, words)], **options))
        self.callback(process.kill)
        return process

    def _start_rq_worker(self):
        words = "-m", "rq.cli", "worker", "-c", "tests.integration.programs.rq_settings"
        self._rq_worker = self.spawn("rq-worker", [sys.executable, *words], env=self._environment)
        self.worker_starts += 1

    def _produce(self):
        with redis.Redis(HOST, self.port) as client, (self.folder / "rq.log").open("a", 1) as log:
            queue = rq.Queue(connection=client)
            for name in itertools.takewhile(lambda _: not self._stop.wait(0.2), itertools.count()):
                try:
                    if len(queue) >= RQ_BACKLOG_MAX and not (self.folder / "hold").exists():
                        continue
                    queue.enqueue(rq_jobs.record, str(self.folder), str(name))
                except redis.RedisError as error:
                    log.write(f"refused {name} {error!r}\n")
                else:
                    log.write(f"added {name}\n")

    def jobs(self, library, state):
        text = (self.folder / f"{library}.log").read_text()
        return set(re.findall(rf"^{state} (\S+)\n", text, re.MULTILINE))

    def await_new_jobs(self, count):
        wanted = {one: len(self.jobs(one, "added")) + count for one in LIBRARIES}
        until(lambda: all(len(self.jobs(one, "added")) >= wanted[one] for one in LIBRARIES))

    def await_acknowledged_jobs(self, stage):
        """Wait for a few new jobs, then until all acknowledged jobs have run.

        `stage` names the preceding test step, for the output and the failure message.
        """
        self.await_new_jobs(2)
        added = {one: self.jobs(one, "added") for one in LIBRARIES}

        def missing():
            if self._rq_worker.poll() is not None:  # restart it, as a supervisor would
                self._start_rq_worker()
            return [(one, job) for one in LIBRARIES for job in added[one] - self.jobs(one, "ran")]

        until(lambda: not missing(), what=lambda: f"after {stage}: {missing()}")
        print(stage, {one: len(jobs) for one, jobs in added.items()}, self.worker_starts)


def routine_operations(demo):
    def on_primary(*words):
        return lambda: run(*words, "-p", settled_primary(demo).port)

    def failover():
        old = settled_primary(demo)
        run("failover", "-p", demo.members[3].port)
        assert settled_primary(demo) is not old

    def rolling_restart():
        for server in demo.supervised:
            settled_primary(demo)
            demo.restart(server)
            demo.wait_for_port(server)

    def save():
        primary = settled_primary(demo)
        for words, field in ((["BGSAVE"], "rdb_bgsave"), (["BGREWRITEAOF"], "aof_rewrite")):
            primary.call(*words)
            demo.wait_for(primary, ("INFO", "persistence"), f"{field}_in_progress:0")

    return {
        "failover": failover,
        "restart shard": on_primary("restart", "shard", 0, "--grace", 1),
        "restart worker": on_primary("restart", "worker", 0, "--grace", 1),
        "upgrade": on_primary("upgrade", "--grace", 1),
        "add shard": on_primary("shards", "add"),
        "remove shard": on_primary("shards", "remove"),
        "save": save,
        "rolling restart": rolling_restart,
    }


def flush_and_undo(demo, application, backup, prefix):
    """Run FLUSHALL while jobs are being added, undo it, and check that no job was lost.

    At the flush, some jobs are finished, some are running, and some are waiting.
    """
    covered_second(backup)
    (application.folder / "hold").touch()
    application.await_new_jobs(10)
    settled_primary(demo).call("FLUSHALL")
    (application.folder / "hold").unlink()
    application.await_new_jobs(10)
    for one in LIBRARIES:
        assert len(application.jobs(one, "added") - application.jobs(one, "ran")) >= 5
    options = "--merge", "--renumber", "bull:jobs:id", "--rename-conflicts", prefix, "--yes"
    assert "FLUSHALL" in until(lambda: run("undo", backup, "--list").partition("--flush")[2])
    print(run("undo", backup, "--before-flush", *options, "-p", application.port))
    application.await_acknowledged_jobs("the undo")


def test_job_queues_finish_every_acknowledged_job(packages, tmp_path):  # noqa: F811
    backup = tmp_path / "backup"
    with contextlib.closing(Demo(tmp_path, free_ports(10))) as demo:
        start_ha(demo)
        address = demo.first_port + 9
        with Application(address, tmp_path, packages) as application:
            follow = command(None, "backup", "--follow", backup, "--spool", tmp_path, "-p", address)
            follower = application.spawn("follower", follow)
            application.await_acknowledged_jobs("the start")
            flush_and_undo(demo, application, backup, "first:")  # new jobs reuse waiting jobs' IDs
            for name, operation in routine_operations(demo).items():
                operation()
                application.await_acknowledged_jobs(name)
            follower.terminate()
            follower.wait(PATIENCE_SECONDS)
            application.spawn("follower", follow)
            flush_and_undo(demo, application, backup, "second:")
    assert not [one.log for one in demo.members if "Traceback" in one.log.read_text()]
