"""BullMQ on a server near maxmemory, through admin operations, a power failure and a restore."""

import contextlib
import os
import re
import shutil
import subprocess
import time

import pytest

from tests.integration.test_programs_bullmq import SOURCE, packages  # noqa: F401
from tests.production import dataset
from tests.production.servers import PATIENCE_SECONDS, await_replication, ctl, production
from tests.swarm.test_job_queue import await_jobs

pytestmark = [pytest.mark.slow, pytest.mark.timeout(0), pytest.mark.usefixtures("ours_only")]
HEADROOM_SHARE, HEADROOM_BYTES = 0.03, 16 << 20  # for the jobs and the replication backlog


@contextlib.contextmanager
def job_queue(node, modules, log, inherited=()):
    """Run a BullMQ producer and worker against the server `node` during the `with` block.

    On exit, assert that every job that WAITAOF confirmed gets completed.

    - `modules` is the node_modules directory that has BullMQ.
    - `log` is the file for the program's output.
    - `inherited` names jobs from an earlier run, which must get completed too.
    """
    environment = {**os.environ, "NODE_PATH": str(modules), "PROGRAM_PORT": str(node.port)}
    command = ["node", SOURCE / "confirmed.cjs"]
    with (
        log.open("wb") as output,
        subprocess.Popen(
            command, env=environment, stdin=subprocess.PIPE, stdout=output, stderr=output
        ) as program,
    ):
        try:
            await_jobs(log, "confirmed")
            yield
            program.communicate(" ".join(inherited).encode(), PATIENCE_SECONDS)
            assert program.returncode == 0, log.read_text()[-3000:]
        finally:
            program.kill()


def test_no_confirmed_job_is_lost_and_nothing_is_evicted(packages, tmp_path):  # noqa: F811
    log, began = tmp_path / "queue.log", time.monotonic()

    def survived(event):
        await_jobs(log, "confirmed")
        await_jobs(log, "completed")
        assert primary.fields("stats")["evicted_keys"] == "0", f"{event} evicted keys"
        print(f"{time.monotonic() - began:6.1f} s: jobs flow after {event}")

    def check_dataset():
        primary.insist("DEL", *primary.insist("KEYS", "bull:*"))
        dataset.check(primary)
        assert primary.digest() == digest

    with production("primary") as primary, production("replica") as replica:
        backup = primary.directory / "backup"
        primary.boot()
        dataset.load(primary)
        digest, used = primary.digest(), int(primary.fields("memory")["used_memory"])
        primary.configure("maxmemory-policy", "allkeys-lru")
        primary.configure("maxmemory", used + int(used * HEADROOM_SHARE) + HEADROOM_BYTES)
        primary.configure("appendonly", "yes")
        primary.await_complete_aof()
        with job_queue(primary, packages, log):
            primary.insist("SAVE")
            survived("the save")
            replica.boot()
            replica.insist("REPLICAOF", "127.0.0.1", primary.port)
            replica.await_fields("replication", master_link_status="up")
            survived("the full sync")
            ctl(primary, "shards", "add", 2)
            primary.insist("CONFIG", "REWRITE")
            survived("the resize")
            backed_up = re.findall(r"^confirmed (\S+)\n", log.read_text(), re.MULTILINE)
            ctl(primary, "backup", backup)
            survived("the backup")
            primary.disk.cut_power(primary, primary.data)
            primary.boot()
            survived("the power failure")
        check_dataset()
        await_replication(primary, replica)
        assert replica.digest() == digest
        replica.crash()

        primary.crash()
        shutil.rmtree(primary.data)
        ctl(None, "restore", backup, primary.data)
        primary.boot()
        with job_queue(primary, packages, log, inherited=backed_up):
            survived("the restore")
        check_dataset()
