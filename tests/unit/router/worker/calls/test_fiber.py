"""A fiber (the greenlet that runs a script) counts its running time, but not its waits.

This holds whether a wait ends with a result or with an exception.
"""

import asyncio
import contextlib
from types import SimpleNamespace

from router.worker.calls import fiber


def test_the_time_after_an_exception_counts_and_that_of_a_wait_does_not(monkeypatch):
    clock = SimpleNamespace(now=0, perf_counter_ns=lambda: clock.now)
    monkeypatch.setattr(fiber, "time", clock)

    async def pause(*, fails):
        clock.now += 1000
        if fails:
            raise KeyError

    def work():
        clock.now += 1
        with contextlib.suppress(KeyError):
            fiber.wait(pause(fails=True))
        clock.now += 20
        fiber.wait(pause(fails=False))
        return fiber.running_ns()

    assert asyncio.run(fiber.run_in_fiber(None, work)) == 21
