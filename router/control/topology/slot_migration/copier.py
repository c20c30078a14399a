"""Copies the keys of migrating slots from the source shard to the target shard."""

from __future__ import annotations

import asyncio
import contextlib
import math
import time
from itertools import cycle
from typing import Any, Final

from actors.ipc.messages import PutSlots, ReadSlots
from actors.ipc.passage import PLACES
from protocol.knobs import knob
from router.control.supervisor.child import Child
from router.control.topology.retry import Again, Immovable, Lost, MoveError, Refused, ask
from router.control.topology.slot_migration.limits import too_slow
from router.control.topology.slot_migration.move_job import Job
from router.control.topology.slot_pauses import HELD_SECONDS_MAX, SlotPauses

LATE_SECONDS: Final = 0.01
"""How long to wait for a reply after its request's deadline. A shard ignores an expired request."""
REMAINING_BYTES_MAX: Final = knob("move-rest-bytes", 256 << 10, lowest=256)
"""The cutover starts once fewer bytes than this remain to be resent."""
REST_FACTOR: Final = 3.0
WORK_SECONDS_MAX: Final = 0.003
"""When throttled, copying sleeps REST_FACTOR times as long as a step took, up to WORK_SECONDS_MAX.

Beyond that, the step has mostly waited for the clients' commands.
"""
REST_SECONDS_MAX: Final = 0.2
"""The longest sleep of a rate-limited job between checks for cancellation."""
LOCKED_SECONDS: Final = 0.001
"""The delay before retrying locked keys."""
LOCKED_POLLS_MAX: Final = 20
LOCKED_BYTES_MAX: Final = 4 << 20
"""Keys that stay locked are left for the cutover's pause, if their total size is at most this.

A hot key may never be unlocked while clients are running.
"""
ROUND_SECONDS: Final = 0.25
ROUND_GAIN_MIN: Final = 0.05
"""Each round of recopying must reduce the changed keys by this share."""
EMPTIED: Final = "a database was flushed or swapped"


class Outrun(Exception):
    """Clients change a batch's keys faster than they are copied, so it needs fewer slots."""


def _require_small_pieces(found: dict[str, Any]) -> None:
    """Raise Immovable if the source has met a huge piece that measuring did not find."""
    if "oversized" in found:
        slot, size = found["oversized"]
        raise Immovable([slot], too_slow(slot, size))


def _yields(job: Job, giver: Child) -> bool:
    """Whether to throttle the copy while the source is busy (shards/lane/pace).

    An automatic merge is not throttled, because its clients are slowed down until it ends.
    """
    return not (job.is_automatic and giver.leaving)


class Copier:
    """Copies the keys of migrating slots to the target shard.

    Copying is limited to the migration's `Job.bytes_per_second`, except while client commands are
    paused.
    """

    def __init__(self, holds: SlotPauses) -> None:
        self._holds = holds

    async def catch_up(
        self, job: Job, giver: Child, taker: Child, slots: list[int], seconds: float
    ) -> int:
        """Like `copy`, but raise Outrun if it gains nothing on writes that span all of `slots`."""
        if len(slots) > 1 and not (job.is_optional or job.bytes_per_second):
            before, left = math.inf, await self.copy(job, giver, taker, 0)
            while job.state == "moving" and left > REMAINING_BYTES_MAX:
                if len(await ask(giver, {"op": "slots-left"})) < len(slots):
                    break  # a few large values, which a smaller batch would not help
                if left > before * (1 - ROUND_GAIN_MIN):
                    raise Outrun
                before, left = left, await self.copy(job, giver, taker, ROUND_SECONDS)
            else:
                return left
        return await self.copy(job, giver, taker, seconds)

    async def copy(
        self, job: Job, giver: Child, taker: Child, seconds: float, *, rests: bool = True
    ) -> int:
        """Copy the migrating keys from shard `giver` to `taker`. Return the estimated bytes left.

        After one full pass, keys that have changed are copied again, until few remain or `seconds`
        have passed. With `rests`, copying slows down while `giver` is busy with clients. Raises
        Lost if the migration must start over, and MoveError if it has failed.
        """
        deadline = time.monotonic() + seconds
        left = 0
        kept: asyncio.Task[bool] | None = None
        places = cycle(range(PLACES))
        locked_polls, hurries = 0, False
        try:
            while job.state == "moving":
                # Sleep before each step, as changes would pile up in a sleep after the last one.
                await self._pace(job)
                began = time.monotonic()
                size = job.step_bytes if rests and not hurries else 0
                found = await ask(giver, {"op": "slots-read", "place": next(places), "bytes": size})
                _require_small_pieces(found)
                if kept is not None and not await kept:
                    found["void"] = True
                kept = None
                if found["void"]:
                    raise Lost(EMPTIED)
                if found["bytes"]:
                    if job.shortage:
                        raise Refused(job.shortage)
                    self._charge(job, found["bytes"])
                    kept = asyncio.ensure_future(self._keep(job, taker, found))
                left, hurries = found["left"], found["hurries"]
                if found["done"] or (
                    found["listed"] and (left <= REMAINING_BYTES_MAX or time.monotonic() > deadline)
                ):
                    break
                if found["listed"] and not found["bytes"]:  # the remaining keys are locked
                    locked_polls += 1
                    if locked_polls >= LOCKED_POLLS_MAX and left <= LOCKED_BYTES_MAX:
                        break
                    await asyncio.sleep(LOCKED_SECONDS)
                elif rests and not hurries and found["busy"] and _yields(job, giver):
                    await asyncio.sleep(
                        REST_FACTOR * min(time.monotonic() - began, WORK_SECONDS_MAX)
                    )
            if kept is not None and not await kept:
                raise Lost(EMPTIED)
            return left
        finally:
            if kept is not None:
                with contextlib.suppress(Lost, MoveError):
                    await kept

    async def copy_rest(self, job: Job, giver: Child, taker: Child, deadline: float) -> None:
        while True:
            found = await self._ask_in_time(giver, {"op": "slots-read", "place": 0, "seals": True})
            _require_small_pieces(found)
            # Send the final message even without keys, to verify that the earlier ones survived.
            if found["void"] or (
                (found["bytes"] or found["sealed"])
                and not await self._keep(job, taker, found, in_time=True)
            ):
                raise Lost(EMPTIED)
            if found["sealed"]:
                return
            if (found["done"] or not found["bytes"]) and time.monotonic() > deadline:
                raise Again("timed out waiting for locked keys")

    async def _keep(
        self, job: Job, taker: Child, found: dict[str, Any], *, in_time: bool = False
    ) -> bool:
        job.keys += found["keys"]
        job.bytes += found["bytes"]
        if 0 < job.bytes_max < job.bytes and job.is_under_way:
            job.state = "cancelled"
        part = PutSlots(
            op="slots-put",
            place=found["place"],
            bytes=found["bytes"],
            cut=found["cut"],
            sealed=found["sealed"],
            indexed=not in_time and self._holds.held is None,
        )
        job.step_bytes = await (self._ask_in_time if in_time else ask)(taker, part)
        return bool(job.step_bytes)

    def _charge(self, job: Job, copied: int) -> None:
        """Count `copied` bytes against the job's rate limit.

        Bytes that are copied while client commands are paused do not count.
        """
        if job.bytes_per_second and self._holds.held is None:
            now = asyncio.get_running_loop().time()
            job.copied_until = max(job.copied_until, now) + copied / job.bytes_per_second

    async def _pace(self, job: Job) -> None:
        """Sleep until the job is back within its rate limit, or is cancelled."""
        clock = asyncio.get_running_loop().time
        left = job.copied_until - clock()
        while job.state == "moving" and self._holds.held is None and left > 0:
            await asyncio.sleep(min(left, REST_SECONDS_MAX))
            left = job.copied_until - clock()

    async def _ask_in_time(self, shard: Child, message: ReadSlots | PutSlots) -> Any:
        """Send a request to a shard while clients are paused, and wait briefly for its reply.

        Raises Lost if the request times out, so the migration must start over. Raises Again if
        there was no time left to start a read, so only the pause must be retried.
        """
        if not (seconds := self._holds.timeout(HELD_SECONDS_MAX)) and message["op"] == "slots-read":
            # No data is in transit, so the keys copied so far remain valid.
            raise Again("the pause has lasted too long")
        until = message["until"] = asyncio.get_running_loop().time() + seconds
        try:
            async with asyncio.timeout_at(until + LATE_SECONDS):
                answer = await ask(shard, message)
        except TimeoutError:
            answer = None
        if answer is None:
            raise Lost(f"{shard.name} is busy")
        return answer
