"""Tests that a replica's uninterrupted work outlives a cancellation, and how its end is logged."""

import asyncio

import pytest

from replication.replica.errors import LinkError
from replication.replica.tasks import uninterrupted


@pytest.mark.parametrize(("error", "is_bug"), [(LinkError("lost"), False), (KeyError(1), True)])
def test_a_failure_after_a_cancellation_is_logged_once(caplog, error, is_bug):
    async def main():
        started, released = asyncio.Event(), asyncio.Event()

        async def work():
            started.set()
            await released.wait()
            raise error

        caller = asyncio.create_task(uninterrupted(work()))
        await started.wait()
        caller.cancel()
        done, _ = await asyncio.wait([caller], timeout=0.01)
        assert not done
        released.set()
        await asyncio.wait([caller])
        assert caller.cancelled()

    asyncio.run(main())
    (record,) = caplog.records
    assert (record.getMessage(), bool(record.exc_info)) == (str(error), is_bug)


def test_the_outcome_reaches_a_caller_that_waits():
    async def succeed():
        return "done"

    async def fail():
        raise LinkError("lost")

    assert asyncio.run(uninterrupted(succeed())) == "done"
    with pytest.raises(LinkError, match="lost"):
        asyncio.run(uninterrupted(fail()))
