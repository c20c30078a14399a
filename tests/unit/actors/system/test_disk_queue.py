"""Tests DiskQueue, which runs file operations in order without blocking the event loop."""

import asyncio
import os
import threading

import pytest

from actors.system import disk_queue
from actors.system.disk_queue import DiskQueue


def test_jobs_run_in_order_even_after_a_failure_or_a_cancellation(caplog):
    async def scenario():
        queue, gate, ran = DiskQueue(), threading.Event(), []
        queue.post(gate.wait)
        queue.run(ran.append, 1).cancel()
        failing = queue.run(os.close, -1)
        queue.post(os.close, -1)
        queue.post(ran.append, 2)
        assert not await queue.drain(0.01)
        gate.set()
        assert await queue.run(ran.copy) == [1, 2]
        assert isinstance(failing.exception(), OSError)
        assert await queue.drain(0)

    asyncio.run(scenario())
    assert caplog.text.count("Bad file descriptor") == 1


def test_a_full_queue_refuses_jobs(monkeypatch):
    monkeypatch.setattr(disk_queue, "JOBS_MAX", 2)

    async def scenario():
        queue, gate = DiskQueue(), threading.Event()
        accepted = [queue.run(gate.wait), queue.run(gate.wait)]
        with pytest.raises(OSError, match="too many"):
            await queue.run(int)
        gate.set()
        assert await asyncio.gather(*accepted) == [True, True]

    asyncio.run(scenario())


@pytest.mark.filterwarnings("ignore:.*multi-threaded")
def test_a_child_forked_during_a_job_starts_with_an_empty_queue():
    queue, gate = DiskQueue(), threading.Event()

    async def child():
        return await asyncio.wait_for(queue.run(int, "7"), 60)

    async def scenario():
        hung = queue.run(gate.wait)
        if (pid := os.fork()) == 0:
            try:
                os._exit(asyncio.run(child()))
            finally:
                os._exit(1)
        gate.set()
        await hung
        return pid

    assert os.waitstatus_to_exitcode(os.waitpid(asyncio.run(scenario()), 0)[1]) == 7
