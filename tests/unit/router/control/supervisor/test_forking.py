"""Children are reaped without blocking, and leak no descriptors."""

import asyncio
import gc
import os
import signal
import socket
import sys
from unittest.mock import Mock

import pytest

from router.control.supervisor.forking import fork_process

PLAN = Mock(keep_descriptors=(), title=lambda role, index: b"")


def fork(main, *kept):
    return fork_process(PLAN, "test", 0, main, kept)


@pytest.mark.parametrize(
    ("main", "code"), [(lambda: None, 0), (sys.exit, 0), (lambda: sys.exit(7), 7), ([].pop, 1)]
)
def test_a_child_is_reaped_and_leaves_no_descriptor(main, code):
    async def scenario():
        before = set(os.listdir("/proc/self/fd"))
        assert await fork(main).wait(60) == code
        assert set(os.listdir("/proc/self/fd")) == before

    gc.collect()
    asyncio.run(scenario())


def test_a_child_that_outlives_its_sentinel_does_not_block_the_loop():
    def main():
        os.closerange(3, 1 << 16)
        signal.pause()

    async def scenario():
        child = fork(main)
        assert await child.wait(0.2) is None
        child.kill()
        assert await child.wait(60) == -signal.SIGKILL

    asyncio.run(scenario())


def test_inherited_garbage_does_not_close_a_reused_descriptor():
    def main(number):
        os.dup2(1, number)
        gc.collect()
        os.fstat(number)

    async def scenario():
        with socket.socket() as owner:
            number = owner.fileno()
            cycle = type("Owner", (), {"__del__": lambda _: owner.close()})()
            cycle.itself = cycle
            del cycle
            assert await fork(lambda: main(number)).wait(60) == 0

    asyncio.run(scenario())
