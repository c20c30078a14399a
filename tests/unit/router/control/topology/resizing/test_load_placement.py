"""A placement by load outlasts a restart only once its slots have moved."""

import asyncio

from router.control.topology.resizing.load_placement import LoadPlacement
from router.shape.busy_slots import Unit

FIRST, SECOND = (Unit(0.5, (7,)),), (Unit(0.25, (8,)),)


def test_an_interrupted_placement_is_not_restored(tmp_path):
    async def restored():
        placement = LoadPlacement({"dir": str(tmp_path)})
        await placement.restore(3)
        return placement.busy

    async def run():
        placement = LoadPlacement({"dir": str(tmp_path)})
        for busy in FIRST, SECOND:
            await placement.change(3, busy)
            assert (placement.busy, await restored()) == (busy, ())
            await placement.complete(3)
            assert await restored() == busy

    asyncio.run(run())
